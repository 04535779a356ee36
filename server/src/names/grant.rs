//! A grant on a space or bucket is stored as adjacent grants on key ranges, which nodes of every release enforce.
//! One of them is the key of the name's record, so the name can be read back without the directory.
//!
//! ```text
//! space    entries · record
//! bucket   entries · record in the common directory · record in its account's · the account's record · indexes
//! ```
//!
//! Records are only ever readable. The entries are those of one id, so the grant ends with its space.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use nokv_proto::accesspb::{Grant, KeySpaces, Operation};
use nokv_proto::nokvpb::SpaceName;
use nokv_spaces::{AccountId, Directory, Kind, Space};

/// Characters of a name that are reported. An account's user can write anything to its directory.
pub(super) const NAME_CHARS_MAX: usize = 1_024;

/// The name of a space or a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Empty for a space.
    pub account: String,
    pub name: String,
}

impl Target {
    pub fn is(&self, found: &SpaceName) -> bool {
        self.account == found.account && self.name.chars().take(NAME_CHARS_MAX).eq(found.name.chars())
    }

    /// The key of its record in the directory of `part`. Buckets from before accounts had parts are in the common one.
    pub(crate) fn key_in(&self, part: AccountId) -> Bytes {
        let account = if part == AccountId::NONE { self.account.as_str() } else { "" };
        Directory { part, kind: Kind::Space, account }.key(&self.name)
    }
}

/// `space orders` or `bucket shop/carts`. A name that could be misread is quoted.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (noun, name) = match self.account.as_str() {
            "" => ("space", self.name.clone()),
            account => ("bucket", format!("{account}/{}", self.name)),
        };
        let is_plain = name.chars().all(|it| it.is_alphanumeric() || "-_./:".contains(it));
        if is_plain { write!(f, "{noun} {name}") } else { write!(f, "{noun} {name:?}") }
    }
}

/// A permission on the space that had this name when it was granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedGrant {
    pub operation: Operation,
    pub target: Target,
    pub space: Space,
    /// The part of the bucket's account, if it has one.
    pub part: AccountId,
}

impl NamedGrant {
    /// What a role stores.
    pub fn ranges(&self) -> Vec<Grant> {
        let grant = |operation: Operation, (start, end)| Grant {
            operation: operation.into(),
            spaces: KeySpaces::Txn.into(),
            start,
            end,
        };
        let all = |kind| grant(self.operation, Space { kind, ..self.space }.prefix_range(&[]));
        let record = |key: Bytes| grant(Operation::Read, (key.clone(), [&key[..], &[0]].concat().into()));
        let mut ranges = vec![all(Kind::Space), record(self.target.key_in(AccountId::NONE))];
        // In place of indexes, a space may have the records of a replicator.
        if !self.target.account.is_empty() {
            let of_account = Directory::ACCOUNTS.key(&self.target.account);
            ranges.extend([record(self.target.key_in(self.part)), record(of_account), all(Kind::Index)]);
        }
        ranges
    }

    /// Those among the grants of a role, each with its positions.
    pub fn among(grants: &[Grant]) -> impl Iterator<Item = (Range<usize>, Self)> {
        (0..grants.len()).filter_map(|at| {
            let rest = grants.get(at..)?;
            let [entries, record, more @ ..] = rest else { return None };
            let (account, name) = Directory::account_and_name(&record.start)?;
            let part = if account.is_empty() { AccountId::NONE } else { AccountId::of_key(&more.first()?.start) };
            let (target, space) = (Target { account, name }, Space::containing(&entries.start)?);
            let named = Self { operation: entries.operation(), target, space, part };
            let ranges = named.ranges();
            rest.starts_with(&ranges).then_some((at..at + ranges.len(), named))
        })
    }
}

#[cfg(test)]
mod tests {
    use nokv_spaces::SpaceId;

    use super::*;

    #[test]
    fn a_grant_is_read_back_only_from_all_its_ranges() {
        for (account, lies_in, part) in [("", 0, 0), ("shop", 3, 3), ("shop", 0, 3), ("shop", 0, 0)] {
            let named = NamedGrant {
                operation: Operation::Write,
                target: Target { account: account.to_owned(), name: "a\0b".to_owned() },
                space: Space { account: AccountId(lies_in), ..Space::new(SpaceId(255)) },
                part: AccountId(part),
            };
            let (ranges, count) = (named.ranges(), named.ranges().len());
            let twice = [&[Grant::default()], &ranges[..], &ranges[..]].concat();
            let expected = [1, 1 + count].map(|at| (at..at + count, named.clone()));
            assert_eq!(Vec::from_iter(NamedGrant::among(&twice)), expected);
            for at in 0..count {
                let mut wider = ranges.clone();
                wider[at].end.clear();
                assert_eq!(NamedGrant::among(&wider).next(), None);
            }
        }
    }
}

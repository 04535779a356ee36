//! The choice of a new id, for embedded stores and clusters.
//! The counter alone is not enough: it can be lost or go back, while names, entries or grants of later ids survive.

use bytes::Bytes;

use crate::Result;
use crate::directory::{Directory, Dropped, FOREIGN};
use crate::space::{AccountId, Kind, SpaceId};

/// Most ids that one step passes.
const STEP_MAX: u32 = 1 << 10;

/// The search for an unused id in one part of the key space.
///
/// The caller takes candidates until it finds one without keys or grants, and writes its counter in the transaction
/// that read the previous one.
#[derive(Debug)]
pub struct IdSearch {
    last: u32,
    step: u32,
}

impl IdSearch {
    /// Begins behind the record under [`Directory::last_id_key`].
    ///
    /// # Errors
    /// [`crate::Damage`].
    pub fn after(counter: Option<&Bytes>) -> Result<Self> {
        let last = counter.map_or(Ok([0; 4]), |bytes| bytes[..].try_into().map_err(|_| FOREIGN))?;
        Ok(Self { last: u32::from_be_bytes(last), step: 1 })
    }

    /// The ranges of the records that hold ids: names of all kinds, and dropped spaces.
    pub fn records(part: AccountId) -> [(Bytes, Bytes); 2] {
        [(Directory::all_spaces(part).0, Directory::of(part, Kind::Account).names().1), Dropped::all(part)]
    }

    /// Passes the id in one of [`Self::records`], which a counter that may have gone back does not cover.
    pub fn pass_record(&mut self, key: &Bytes, record: &Bytes) {
        // The id precedes the options, which may be those of a later release.
        let named = |_| Directory::SPACES.space(&record.slice(..record.len().min(1 + size_of::<u32>())));
        if let Ok(space) = Dropped::decode(key, record).map(|dropped| dropped.space).or_else(named) {
            self.last = self.last.max(space.id.0);
        }
    }

    /// Passes ids that may have been given out without leaving a trace here.
    pub fn skip(&mut self, ids: u32) {
        self.last = self.last.saturating_add(ids);
    }

    /// The next candidate, and the counter to write if it is taken. The steps grow, so that many used ids take few.
    ///
    /// # Errors
    /// [`crate::Damage`] if all ids have been used.
    pub fn candidate(&mut self) -> Result<(SpaceId, Bytes)> {
        self.last = self.last.checked_add(self.step).ok_or(FOREIGN)?;
        self.step = (self.step * 2).min(STEP_MAX);
        Ok((SpaceId(self.last), Bytes::copy_from_slice(&self.last.to_be_bytes())))
    }
}

/// Whether the keys from `start` to before `end` can include names or their counter. An empty `end` is no bound.
pub fn may_hold_names(start: &[u8], end: &[u8]) -> bool {
    let account = AccountId::of_key(start);
    [AccountId::NONE, account, AccountId(account.0.saturating_add(1))].into_iter().any(|part| {
        let [(_, behind), _] = IdSearch::records(part);
        *start < *behind && (end.is_empty() || *Directory::last_id_key(part) < *end)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Space;

    #[test]
    fn names_and_dropped_spaces_count_without_the_counter() {
        let dropped = Dropped { space: Space::new(SpaceId(7)), dropped_at_ms: u64::MAX };
        let newer = Bytes::from([&Directory::record(SpaceId(7))[..], &[99]].concat());
        for (key, record) in [
            (dropped.key(), dropped.record()),
            (Directory::SPACES.key("a"), newer),
            (Directory::ACCOUNTS.key("z"), Directory::record(SpaceId(7))),
        ] {
            assert!(IdSearch::records(AccountId::NONE).iter().any(|(start, end)| (start..end).contains(&&key)));
            let mut search = IdSearch::after(None).unwrap();
            search.pass_record(&key, &record);
            assert_eq!(search.candidate().unwrap().0, SpaceId(8));
        }
    }

    #[test]
    fn only_ranges_that_meet_a_directory_hold_names() {
        let entry = |account, key: &[u8]| Space { account: AccountId(account), ..Space::new(SpaceId(1)) }.key(key);
        assert!(may_hold_names(b"a", &entry(0, b"a")) && may_hold_names(&entry(0, b"a"), b""));
        assert!(may_hold_names(&entry(3, b"a"), &entry(4, b"a")));
        assert!(!may_hold_names(b"", b"z") && !may_hold_names(&entry(0, b"a"), &entry(0, b"z")));
        assert!(!may_hold_names(&entry(3, b"a"), &entry(3, b"z")));
    }
}

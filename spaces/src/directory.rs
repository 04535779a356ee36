//! The directory of spaces: names, the ids that they stand for, and spaces whose data is still to be removed.
//! Changes are made in a transaction that reads and writes the records that are made here.

use bytes::Bytes;
use nokv_percolator::Timestamp;

use crate::ids::IdSearch;
use crate::index::Index;
use crate::options::SpaceOptions;
use crate::space::{AccountId, Kind, Space, SpaceId};
use crate::{Damage, Result};

/// Version of the records.
const VERSION: u8 = 1;
/// Beginnings of keys; those of names are their kind.
const LAST_ID: u8 = 0;
const DROPPED: u8 = 0xff;

pub(crate) const RECORD: &str = "space directory record";
pub(crate) const FOREIGN: Damage = Damage::Foreign { what: RECORD };

/// The spaces of one kind, by name. They lie in the same part of the key space as their directory, so that whoever may
/// write there gets at nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Directory<'a> {
    /// The account in whose part it lies.
    pub part: AccountId,
    /// The kind.
    pub kind: Kind,
    /// Empty; but for buckets that an account had before it had a part of its own: its name, which has no byte 0.
    pub account: &'a str,
}

/// A name, and the space that it stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// The name.
    pub name: String,
    /// The space.
    pub space: Space,
}

/// A space that was dropped, and whose data is to be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// The space.
    pub space: Space,
    /// The time of that, in milliseconds.
    pub dropped_at_ms: u64,
}

impl Directory<'static> {
    /// The spaces that belong to no account.
    pub const SPACES: Self = Self::of(AccountId::NONE, Kind::Space);
    /// The accounts that have a part of their own, which is their space.
    pub const ACCOUNTS: Self = Self::of(AccountId::NONE, Kind::Account);

    /// Those of an account's part, or of the common one.
    pub const fn of(part: AccountId, kind: Kind) -> Self {
        Self { part, kind, account: "" }
    }

    /// The range of the keys of all names of spaces in a part: the first, and the first one behind.
    pub fn all_spaces(part: AccountId) -> (Bytes, Bytes) {
        Space::directory(part).prefix_range(&[Kind::Space as u8])
    }

    /// The account and the name that a key in [`Self::all_spaces`] has. Within an account's part none is named.
    pub fn account_and_name(key: &Bytes) -> Option<(String, String)> {
        let key = Space::directory(AccountId::of_key(key)).strip(key)?;
        let (account, name) = std::str::from_utf8(key.get(1..)?).ok()?.split_once('\0')?;
        Some((account.to_owned(), name.to_owned()))
    }
}

impl Directory<'_> {
    /// Bytes that a name's key has besides the name.
    pub fn overhead_bytes(self) -> usize {
        Space::directory(self.part).prefix_bytes() + 2 + self.account.len()
    }

    /// The key under which the id of `name` is.
    pub fn key(self, name: &str) -> Bytes {
        let key = [&[self.kind as u8], self.account.as_bytes(), &[0], name.as_bytes()].concat();
        Space::directory(self.part).key(&key)
    }

    /// The range of the keys of all names: the first, and the first one behind.
    pub fn names(self) -> (Bytes, Bytes) {
        Space::directory(self.part).prefix_range(&[&[self.kind as u8], self.account.as_bytes(), &[0]].concat())
    }

    /// The key of the highest id given out in a part. Whoever draws one reads and writes it in the transaction that
    /// uses it.
    pub fn last_id_key(part: AccountId) -> Bytes {
        Space::directory(part).key(&[LAST_ID])
    }

    /// The next id after what is under [`Self::last_id_key`], and what is to be there from now on.
    ///
    /// # Errors
    /// [`Damage`]; also if all ids have been used.
    pub fn next_id(last: Option<&Bytes>) -> Result<(SpaceId, Bytes)> {
        IdSearch::after(last)?.candidate()
    }

    /// The record of a new space.
    pub fn record(id: SpaceId) -> Bytes {
        Self::record_with(id, &[])
    }

    /// The record of a space with `indexes`, which whoever writes there has to maintain.
    pub fn record_with(id: SpaceId, indexes: &[Index]) -> Bytes {
        Self::record_of(id, &SpaceOptions { indexes: indexes.to_vec(), ..SpaceOptions::default() })
    }

    /// The record of a space with `options`.
    pub fn record_of(id: SpaceId, options: &SpaceOptions) -> Bytes {
        let mut record = [&[VERSION][..], &id.0.to_be_bytes()].concat();
        options.encode(&mut record);
        record.into()
    }

    /// The record of a copy of a space, which has the same options and another id.
    ///
    /// # Errors
    /// As [`Self::space_with_options`].
    pub fn renumbered(record: &Bytes, id: SpaceId) -> Result<Bytes> {
        Ok(Self::record_of(id, &Directory::SPACES.space_with_options(record)?.1))
    }

    /// The space of which this is the record, and its options.
    ///
    /// # Errors
    /// [`Damage`], also for options that this version does not know.
    pub fn space_with_options(self, record: &Bytes) -> Result<(Space, SpaceOptions)> {
        let (id, options) = versioned(record)?.split_first_chunk().ok_or(FOREIGN)?;
        let space = Space { account: self.part, kind: self.kind, id: SpaceId(u32::from_be_bytes(*id)) };
        Ok((space, SpaceOptions::decode(options)?))
    }

    /// The space of which this is the record, and its indexes.
    ///
    /// # Errors
    /// [`Damage`], also for any other option.
    pub fn space_with_indexes(self, record: &Bytes) -> Result<(Space, Vec<Index>)> {
        let (space, options) = self.space_with_options(record)?;
        Ok((space, options.only_indexes()?))
    }

    /// The space of which this is the record, for who maintains no indexes.
    ///
    /// # Errors
    /// [`Damage`], also for any options: they may ask something of whoever writes there.
    pub fn space(self, record: &Bytes) -> Result<Space> {
        let (id, options) = versioned(record)?.split_first_chunk().ok_or(FOREIGN)?;
        match options.first() {
            Some(option) => Err(Damage::Newer { what: RECORD, byte: *option }),
            None => Ok(Space { account: self.part, kind: self.kind, id: SpaceId(u32::from_be_bytes(*id)) }),
        }
    }

    /// The name and space of a pair in [`Self::names`].
    ///
    /// # Errors
    /// As [`Self::space_with_options`].
    pub fn named(self, key: &Bytes, record: &Bytes) -> Result<Named> {
        let name = key.get(self.overhead_bytes()..).and_then(|name| std::str::from_utf8(name).ok()).ok_or(FOREIGN)?;
        Ok(Named { name: name.to_owned(), space: self.space_with_options(record)?.0 })
    }
}

impl Dropped {
    /// A transaction from before may have written to the space until this time has passed.
    const TRANSACTION_MS_MAX: u64 = 1_200_000;

    /// True if nothing can come any more, so that the record may go with the last of the data.
    pub fn is_over(&self, now: Timestamp) -> bool {
        now.physical_ms() >= self.dropped_at_ms.saturating_add(Self::TRANSACTION_MS_MAX)
    }

    /// The range of all such records of a part: the first key, and the first one behind.
    pub fn all(part: AccountId) -> (Bytes, Bytes) {
        Space::directory(part).prefix_range(&[DROPPED])
    }

    /// The key of the record.
    pub fn key(&self) -> Bytes {
        let Space { account, kind, id } = self.space;
        Space::directory(account).key(&[&[DROPPED, kind as u8][..], &id.0.to_be_bytes()].concat())
    }

    /// The record.
    pub fn record(&self) -> Bytes {
        [&[VERSION][..], &self.dropped_at_ms.to_be_bytes()].concat().into()
    }

    /// What a pair in [`Self::all`] says.
    ///
    /// # Errors
    /// [`Damage`].
    pub fn decode(key: &Bytes, record: &Bytes) -> Result<Self> {
        let account = AccountId::of_key(key);
        let key = Space::directory(account).strip(key);
        let Some(&[DROPPED, kind, ref id @ ..]) = key.as_deref() else { return Err(FOREIGN) };
        let id = u32::from_be_bytes(id.try_into().map_err(|_| FOREIGN)?);
        let kind = match Kind::from_byte(kind) {
            // The directory is not dropped, whoever says so.
            None | Some(Kind::Directory) => return Err(Damage::Newer { what: RECORD, byte: kind }),
            Some(kind) => kind,
        };
        let dropped_at_ms = u64::from_be_bytes(versioned(record)?.try_into().map_err(|_| FOREIGN)?);
        Ok(Self { space: Space { account, kind, id: SpaceId(id) }, dropped_at_ms })
    }
}

/// A key among those of a part's directory that no name has.
pub(crate) fn beside(part: AccountId, key: &[u8]) -> Bytes {
    Space::directory(part).key(key)
}

/// What follows the version.
fn versioned(record: &Bytes) -> Result<&[u8]> {
    match record.split_first().ok_or(FOREIGN)? {
        (&VERSION, rest) => Ok(rest),
        (&0, _) => Err(FOREIGN),
        (version, _) => Err(Damage::Newer { what: RECORD, byte: *version }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::IndexState;

    #[test]
    fn ids_follow_one_another_and_end() {
        let (first, record) = Directory::next_id(None).unwrap();
        let (second, _) = Directory::next_id(Some(&record)).unwrap();
        assert_eq!((first, second), (SpaceId(1), SpaceId(2)));
        assert!(Directory::next_id(Some(&u32::MAX.to_be_bytes().to_vec().into())).is_err());
        assert!(Directory::next_id(Some(&"7".into())).is_err());
    }

    #[test]
    fn names_are_found_by_kind_and_account_and_nowhere_else() {
        let spaces = Directory::SPACES;
        let (start, end) = spaces.names();
        let has = |key: &Bytes| start <= *key && *key < end;
        for name in ["a", "sessions", "\0", "zürich", "\u{10ffff}"] {
            let key = spaces.key(name);
            assert!(has(&key), "{name}");
            let named = spaces.named(&key, &Directory::record(SpaceId(7))).unwrap();
            assert_eq!(named, Named { name: name.to_owned(), space: Space::new(SpaceId(7)) });
            assert_eq!(key.len(), spaces.overhead_bytes() + name.len());
            assert_eq!(Directory::account_and_name(&key), Some((String::new(), name.to_owned())));
            assert!(!has(&Directory { account: "a", ..spaces }.key(name)));
            assert!(!has(&Directory { kind: Kind::Database, ..spaces }.key(name)));
        }
        assert!(!has(&Directory::last_id_key(AccountId::NONE)));
        for space in
            [Space::new(SpaceId(7)), Space { account: AccountId(9), ..Space::new(SpaceId(7)) }, AccountId(9).part()]
        {
            let dropped = Dropped { space, dropped_at_ms: 5 };
            let (start, end) = Dropped::all(space.account);
            assert!(!has(&dropped.key()) && start < dropped.key() && dropped.key() < end);
            assert_eq!(Dropped::decode(&dropped.key(), &dropped.record()), Ok(dropped));
        }
    }

    #[test]
    fn names_of_a_part_lead_to_spaces_of_the_same() {
        let record = Directory::record(SpaceId(7));
        let carts = Directory::of(AccountId(9), Kind::Space);
        let (key, (start, end)) = (carts.key("carts"), AccountId(9).part().prefix_range(&[]));
        let named = carts.named(&key, &record).unwrap();
        assert_eq!((&named.name[..], named.space.account), ("carts", AccountId(9)));
        for own in [key, named.space.key(b"a"), Directory::last_id_key(AccountId(9))] {
            assert!(start <= own && own < end);
        }
        let part = Directory::ACCOUNTS.space(&record).unwrap();
        assert_eq!(part, AccountId(7).part());
        assert!(Directory::ACCOUNTS.key("shop") < start);
    }

    #[test]
    fn indexes_are_for_who_maintains_them() {
        let index = |id, since_ms| {
            let (name, path) = (format!("index {id}"), "/a/b".to_owned());
            Index { id, name, path, is_unique: id == 2, state: IndexState::Filling, since_ms }
        };
        let indexes = vec![index(1, 0), index(2, 77)];
        let record = Directory::record_with(SpaceId(7), &indexes);
        assert_eq!(Directory::SPACES.space_with_indexes(&record), Ok((Space::new(SpaceId(7)), indexes)));
        assert!(Directory::SPACES.space(&record).is_err(), "others would leave them wrong");
        let without = Directory::record(SpaceId(7));
        assert_eq!(Directory::SPACES.space_with_indexes(&without), Ok((Space::new(SpaceId(7)), vec![])));
    }

    #[test]
    fn records_that_ask_for_more_are_refused() {
        let record = Directory::record(SpaceId(7));
        let longer = Bytes::from([&record[..], &[9]].concat());
        assert!(matches!(Directory::SPACES.space(&longer), Err(Damage::Newer { byte: 9, .. })));
        assert!(matches!(Directory::SPACES.space_with_indexes(&longer), Err(Damage::Newer { byte: 9, .. })));
        let later = Bytes::from([&[2], &record[1..]].concat());
        assert!(matches!(Directory::SPACES.space(&later), Err(Damage::Newer { byte: 2, .. })));
        for foreign in [&b""[..], b"\x01", b"\0\0\0\0\x07"] {
            assert_eq!(Directory::SPACES.space(&Bytes::copy_from_slice(foreign)), Err(FOREIGN));
        }
        let directory = Dropped { space: Space::directory(AccountId::NONE), dropped_at_ms: 5 };
        assert!(Dropped::decode(&directory.key(), &directory.record()).is_err());
    }
}

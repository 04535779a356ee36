//! Records of whoever removes expired entries: which gateway does so now, and how many entries it left where.
//! They lie beside the directory, and may be lost: then another begins, and counts anew.

use bytes::Bytes;

use crate::database::Database;
use crate::directory::beside;
use crate::space::AccountId;
use crate::summary::Section;

/// Beginning of their keys, which no name has.
const SWEEPER: u8 = 0xfe;
/// Version of the records.
const VERSION: u8 = 1;

/// The right to remove expired entries, until it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sweeper {
    /// Whoever has it, by a random number.
    pub holder: u64,
    /// Its end, in milliseconds since 1970.
    pub until_ms: u64,
}

impl Sweeper {
    /// The key of the record.
    pub fn lease_key() -> Bytes {
        beside(AccountId::NONE, &[SWEEPER])
    }

    /// The key of a lease in the same format, whose holder asks the Redis writers of `account` to pause.
    pub fn pause_key(account: AccountId) -> Bytes {
        beside(account, &[SWEEPER, 0])
    }

    /// True for a lease, a count or a summary, in any account.
    #[doc(hidden)]
    pub fn owns(key: &Bytes) -> bool {
        key.starts_with(&beside(AccountId::of_key(key), &[SWEEPER])) || Section::space_of(key).is_some()
    }

    /// The record.
    pub fn record(self) -> Bytes {
        [&[VERSION][..], &self.holder.to_be_bytes(), &self.until_ms.to_be_bytes()].concat().into()
    }

    /// What the record says; `None` if nobody of this version has written it.
    pub fn decode(record: &Bytes) -> Option<Self> {
        let (holder, until_ms) = record.strip_prefix(&[VERSION])?.split_first_chunk()?;
        Some(Self { holder: u64::from_be_bytes(*holder), until_ms: u64::from_be_bytes(until_ms.try_into().ok()?) })
    }

    /// The key of the number of entries that a database had.
    pub fn count_key(database: Database) -> Bytes {
        let space = database.space();
        beside(space.account, &[&[SWEEPER][..], &space.id.0.to_be_bytes()].concat())
    }
}

/// What a database had when it was last swept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Its entries.
    pub entries: u64,
    /// Those of them that have a time to live.
    pub ending: u64,
}

impl Counts {
    /// Adds what another part of the database has.
    pub fn add(&mut self, other: Self) {
        self.entries = self.entries.saturating_add(other.entries);
        self.ending = self.ending.saturating_add(other.ending);
    }

    /// The record.
    pub fn record(self) -> Bytes {
        [&[VERSION][..], &self.entries.to_be_bytes(), &self.ending.to_be_bytes()].concat().into()
    }

    /// What the record says; `None` as for [`Sweeper::decode`]. Older ones have the first number only.
    pub fn decode(record: &Bytes) -> Option<Self> {
        let numbers = record.strip_prefix(&[VERSION])?;
        let number = |bytes: [u8; 8]| u64::from_be_bytes(bytes);
        match numbers.as_chunks() {
            (&[entries], []) => Some(Self { entries: number(entries), ending: 0 }),
            (&[entries, ending], []) => Some(Self { entries: number(entries), ending: number(ending) }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Directory, Dropped, SpaceId};

    #[test]
    fn records_are_read_as_written_and_lie_beside_all_names() {
        let lease = Sweeper { holder: 7, until_ms: 9 };
        assert_eq!(Sweeper::decode(&lease.record()), Some(lease));
        let counts = Counts { entries: 5, ending: 2 };
        assert_eq!(Counts::decode(&counts.record()), Some(counts));
        assert_eq!(Counts::decode(&counts.record().slice(..9)), Some(Counts { entries: 5, ending: 0 }));
        for foreign in [&b""[..], b"\x02", b"\x01\0", &[1; 18]] {
            let foreign = Bytes::copy_from_slice(foreign);
            assert_eq!((Sweeper::decode(&foreign), Counts::decode(&foreign)), (None, None));
        }
        let count = Sweeper::count_key(Database::new(SpaceId(7)));
        assert!(Sweeper::lease_key() < count && count < Dropped::all(AccountId::NONE).0);
        assert!(Directory::SPACES.names().1 < Sweeper::lease_key());
    }
}

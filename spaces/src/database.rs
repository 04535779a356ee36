//! A database of the Redis protocol as a part of the key space: keys whose entries may have elements, which lie right
//! behind them and before those of any other key.

use bytes::Bytes;

use crate::space::{AccountId, Kind, Space, SpaceId};

/// What stands behind an escaped key: its entry, then its elements.
const ENTRY: [u8; 2] = [0, 0];
const ELEMENTS: [u8; 2] = [0, 1];
const BEHIND_ELEMENTS: [u8; 2] = [0, 2];

/// A database, by the id that the directory gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(Space);

impl Database {
    /// Bytes that a database adds to a key; one more for each byte 0 in it, and some if it is an account's.
    pub const OVERHEAD_BYTES: usize = Space::PREFIX_BYTES + ENTRY.len();

    /// The database `id`.
    pub const fn new(id: SpaceId) -> Self {
        Self::of(AccountId::NONE, id)
    }

    /// The database `id` of an account.
    pub const fn of(account: AccountId, id: SpaceId) -> Self {
        Self(Space { account, kind: Kind::Database, id })
    }

    /// It as a space.
    pub const fn space(self) -> Space {
        self.0
    }

    /// The key in the key space of the entry `key`.
    pub fn entry(self, key: &[u8]) -> Bytes {
        self.0.key(&escaped(key, &ENTRY))
    }

    /// The key of which `entry` is the entry; `None` for elements, and for what lies elsewhere.
    pub fn key_of(self, entry: &Bytes) -> Option<Bytes> {
        let escaped = self.0.strip(entry)?;
        let escaped = escaped.slice(..escaped.strip_suffix(&ENTRY)?.len());
        if !escaped.contains(&0) {
            return Some(escaped);
        }
        let mut key = Vec::with_capacity(escaped.len());
        let mut rest = &escaped[..];
        while let [byte, after @ ..] = rest {
            key.push(*byte);
            // Behind a byte 0 comes FF, or this is an element that ends like an entry.
            rest = if *byte == 0 { after.strip_prefix(&[0xff])? } else { after };
        }
        Some(key.into())
    }

    /// The beginning of the keys of all elements that `key` has in a generation.
    pub fn elements(self, key: &[u8], generation: u64) -> Bytes {
        self.0.key(&escaped(key, &[&ELEMENTS[..], &generation.to_be_bytes()].concat()))
    }

    /// The key whose element lies at `row`, and the element's generation; `None` for entries, and for what lies
    /// elsewhere.
    pub fn owner_of(self, row: &Bytes) -> Option<(Bytes, u64)> {
        let escaped = self.0.strip(row)?;
        // A byte 0 of the key itself has FF behind it.
        let mut place = 0;
        while let Some([one, next]) = escaped.get(place..place + 2) {
            match (*one, *next) {
                (0, 0xff) => place += 2,
                (0, _) => break,
                _ => place += 1,
            }
        }
        let (generation, _) = escaped.get(place..)?.strip_prefix(&ELEMENTS)?.split_first_chunk()?;
        let entry = [row.get(..row.len() - escaped.len() + place)?, &ENTRY].concat().into();
        Some((self.key_of(&entry)?, u64::from_be_bytes(*generation)))
    }

    /// The range of all that belongs to keys that begin with `prefix`: the first key, and the first one behind.
    pub fn prefix_range(self, prefix: &[u8]) -> (Bytes, Bytes) {
        self.0.prefix_range(&escaped(prefix, &[]))
    }

    /// `place`, or the place behind the entry and elements among which it lies.
    #[doc(hidden)]
    pub fn bound_from(self, place: &Bytes) -> Bytes {
        let rest = self.0.strip(place).unwrap_or_default();
        match rest.windows(2).position(|pair| pair == ENTRY || pair == ELEMENTS) {
            Some(length) => self.0.key(&[&rest.slice(..length)[..], &BEHIND_ELEMENTS].concat()),
            None => place.clone(),
        }
    }

    /// The first place behind all that belongs to `key`.
    pub fn behind(self, key: &[u8]) -> Bytes {
        self.0.key(&escaped(key, &BEHIND_ELEMENTS))
    }
}

fn escaped(key: &[u8], end: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(key.len() + end.len());
    for byte in key {
        escaped.push(*byte);
        if *byte == 0 {
            escaped.push(0xff);
        }
    }
    escaped.extend(end);
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATABASE: Database = Database::new(SpaceId(7));

    #[test]
    fn an_entry_has_the_bytes_of_the_specification() {
        assert_eq!(DATABASE.entry(b"a\0b"), b"\xffNK\x02\0\0\0\x07a\0\xffb\0\0".as_slice());
        assert_eq!(DATABASE.entry(b"").len(), Database::OVERHEAD_BYTES);
    }

    /// Entries are in the order of their keys, each before its elements, which come before the next key.
    #[test]
    fn no_keys_records_lie_among_anothers() {
        let mut random = fastrand::Rng::with_seed(7);
        let mut key = || -> Vec<u8> {
            let length = random.usize(..5);
            std::iter::repeat_with(|| [0, 1, b'a', 0xff][random.usize(..4)]).take(length).collect()
        };
        for _ in 0..4_000 {
            let (one, other) = (key(), key());
            let (entry, next) = (DATABASE.entry(&one), DATABASE.entry(&other));
            assert_eq!(entry.cmp(&next), one.cmp(&other));
            assert_eq!(DATABASE.key_of(&entry).as_deref(), Some(&one[..]));
            let generation = u64::from(other.len() as u32) << 40;
            let element = Bytes::from([&DATABASE.elements(&one, generation)[..], &other, &[0, 0]].concat());
            assert!(entry < element && element < DATABASE.behind(&one));
            assert_eq!((DATABASE.key_of(&element), DATABASE.owner_of(&entry)), (None, None));
            assert_eq!(DATABASE.owner_of(&element), Some((one.clone().into(), generation)));
            if one < other {
                assert!(DATABASE.behind(&one) < next);
            }
            let (start, end) = DATABASE.prefix_range(&other);
            assert_eq!(start <= entry && entry < end, one.starts_with(&other), "{one:?} {other:?}");
        }
    }
}

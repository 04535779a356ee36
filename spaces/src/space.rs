//! A space as a part of the key space: its keys, and ranges of them.
//! A key of a space is some bytes, the same for all of them, and then what the user wrote.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

/// Beginning of all keys that are NoKV's own.
pub const RESERVED: &[u8] = b"\xffNK";
/// The first key behind them.
pub const RESERVED_END: &[u8] = b"\xffNL";
/// The first key behind those of every [`Kind`]. A program's random keys seldom lie before it, even if reserved.
pub const IN_USE_END: &[u8] = &[0xff, b'N', b'K', Kind::ALL.len() as u8];

/// Bytes that an account adds to the keys of its spaces: the kind of its part, and its number.
const OWN_BYTES: usize = 5;

/// True if a key is NoKV's own, and no plain one.
pub fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED)
}

/// Number of a space. None is given out twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpaceId(pub u32);

/// Number of an account, whose part of the key space has spaces of its own. None is given out twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AccountId(pub u32);

impl AccountId {
    /// No account: the part that is everybody's.
    pub const NONE: Self = Self(0);

    /// All that the account has: its directory, and the spaces that this names. So one range is all that it needs to
    /// be allowed.
    pub const fn part(self) -> Space {
        Space { account: Self::NONE, kind: Kind::Account, id: SpaceId(self.0) }
    }

    /// The account in whose part a key lies.
    pub fn of_key(key: &[u8]) -> Self {
        let behind = key.strip_prefix(RESERVED).and_then(|key| key.strip_prefix(&[Kind::Account as u8]));
        behind.and_then(|id| id.first_chunk()).map_or(Self::NONE, |id| Self(u32::from_be_bytes(*id)))
    }
}

/// What a part of the key space holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Kind {
    /// Names and ids.
    Directory = 0,
    /// Entries under the keys that users give them.
    Space = 1,
    /// A database of the Redis protocol.
    Database = 2,
    /// Replies to requests that may come again.
    Replay = 3,
    /// Entries of indexes.
    Index = 4,
    /// The part of an account, with all of these anew.
    Account = 5,
}

impl Kind {
    /// In the order of their bytes.
    const ALL: [Self; 6] = [Self::Directory, Self::Space, Self::Database, Self::Replay, Self::Index, Self::Account];

    /// The kind that a byte stands for.
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte)).copied()
    }
}

/// A part of the key space with a kind and an id of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Space {
    /// The account in whose part it lies.
    pub account: AccountId,
    /// Its kind.
    pub kind: Kind,
    /// Its id; 0 of a part of which there is only one.
    pub id: SpaceId,
}

impl Space {
    /// Bytes that a space adds to a key, unless it is an account's.
    pub const PREFIX_BYTES: usize = 8;

    /// The space `id` of entries under the keys that users give them.
    pub const fn new(id: SpaceId) -> Self {
        Self { account: AccountId::NONE, kind: Kind::Space, id }
    }

    /// The directory of an account's part, or of the common one.
    pub(crate) const fn directory(account: AccountId) -> Self {
        Self { account, kind: Kind::Directory, id: SpaceId(0) }
    }

    /// The range of the entries of all spaces of a part: the first key, and the first one behind.
    pub fn all_entries(account: AccountId) -> (Bytes, Bytes) {
        let of = |id| Self { account, ..Self::new(SpaceId(id)) };
        (of(0).key(&[]), of(u32::MAX).end())
    }

    /// Bytes that it adds to a key.
    pub fn prefix_bytes(self) -> usize {
        Self::PREFIX_BYTES + if self.account == AccountId::NONE { 0 } else { OWN_BYTES }
    }

    /// The bytes with which all its keys begin, and room for `more`.
    pub(crate) fn prefix(self, more: usize) -> Vec<u8> {
        let mut prefix = Vec::with_capacity(Self::PREFIX_BYTES + OWN_BYTES + more);
        prefix.extend(RESERVED);
        if self.account != AccountId::NONE {
            prefix.push(Kind::Account as u8);
            prefix.extend(self.account.0.to_be_bytes());
        }
        prefix.push(self.kind as u8);
        prefix.extend(self.id.0.to_be_bytes());
        prefix
    }

    /// The space of entries whose keys begin with `prefix`, if it is one of the common part.
    pub fn of_prefix(prefix: &[u8; Self::PREFIX_BYTES]) -> Option<Self> {
        let [_, _, _, _, id @ ..] = *prefix;
        let space = Self::new(SpaceId(u32::from_be_bytes(id)));
        (space.prefix(0) == prefix).then_some(space)
    }

    /// The space in which a key lies.
    #[doc(hidden)]
    pub fn containing(key: &[u8]) -> Option<Self> {
        let account = AccountId::of_key(key);
        let own_bytes = if account == AccountId::NONE { 0 } else { OWN_BYTES };
        let [kind, id @ ..] = *key.strip_prefix(RESERVED)?.get(own_bytes..)?.first_chunk::<5>()?;
        Some(Self { account, kind: Kind::from_byte(kind)?, id: SpaceId(u32::from_be_bytes(id)) })
    }

    /// The key in the key space of a key in it.
    pub fn key(self, key: &[u8]) -> Bytes {
        let mut whole = self.prefix(key.len());
        whole.extend(key);
        whole.into()
    }

    /// The key in it of a key in the key space; `None` if that lies elsewhere.
    pub fn strip(self, key: &Bytes) -> Option<Bytes> {
        key.starts_with(&self.prefix(0)).then(|| key.slice(self.prefix_bytes()..))
    }

    /// The range in the key space of a range in it: the first key, and the first one behind.
    pub fn range<K: AsRef<[u8]>>(self, bounds: impl RangeBounds<K>) -> (Bytes, Bytes) {
        let behind = |key: &[u8]| self.key(&[key, &[0]].concat());
        let start = match bounds.start_bound() {
            Bound::Included(key) => self.key(key.as_ref()),
            Bound::Excluded(key) => behind(key.as_ref()),
            Bound::Unbounded => self.key(&[]),
        };
        let end = match bounds.end_bound() {
            Bound::Included(key) => behind(key.as_ref()),
            Bound::Excluded(key) => self.key(key.as_ref()),
            Bound::Unbounded => self.end(),
        };
        (start, end)
    }

    /// The range in the key space of the keys in it that begin with `prefix`.
    pub fn prefix_range(self, prefix: &[u8]) -> (Bytes, Bytes) {
        (self.key(prefix), prefix_end(prefix).map_or_else(|| self.end(), |end| self.key(&end)))
    }

    /// The first key behind all of its own.
    pub(crate) fn end(self) -> Bytes {
        let mut end = self.prefix(0);
        while end.pop_if(|last| *last == u8::MAX).is_some() {}
        // The kind is never FF, so there is something left.
        end.last_mut().into_iter().for_each(|last| *last += 1);
        end.into()
    }
}

/// The first key after all that begin with `prefix`; `None` if every later key does.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let (last, before) = prefix.get(..=prefix.iter().rposition(|byte| *byte != 0xff)?)?.split_last()?;
    Some([before, &[last + 1]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_eight_bytes_and_the_users() {
        let space = Space::new(SpaceId(0x0102_0304));
        let key = space.key(b"alice");
        assert_eq!(key, b"\xffNK\x01\x01\x02\x03\x04alice".as_slice());
        assert_eq!(space.strip(&key).unwrap(), "alice");
        assert_eq!(Space::new(SpaceId(7)).strip(&key), None);
        assert!(is_reserved(&key) && key.as_ref() < RESERVED_END);
        assert!((0..=u8::MAX).all(|byte| Kind::from_byte(byte).is_none_or(|kind| kind as u8 == byte)));
    }

    #[test]
    fn all_that_an_account_has_lies_in_its_part_and_nothing_else_does() {
        let (start, end) = AccountId(7).part().prefix_range(&[]);
        assert_eq!((&start[..], &end[..]), (&b"\xffNK\x05\0\0\0\x07"[..], &b"\xffNK\x05\0\0\0\x08"[..]));
        for kind in (0..=u8::MAX).filter_map(Kind::from_byte) {
            for id in [0, 7, u32::MAX] {
                for account in [0, 6, 7, 8, u32::MAX].map(AccountId) {
                    let space = Space { account, kind, id: SpaceId(id) };
                    let key = space.key(b"\xff\0");
                    let is_its_part = space == AccountId(7).part();
                    assert_eq!(start <= key && key < end, account == AccountId(7) || is_its_part, "{space:?}");
                    assert_eq!(
                        (key.len(), space.strip(&key).unwrap()),
                        (space.prefix_bytes() + 2, key.slice(key.len() - 2..))
                    );
                    if kind != Kind::Account {
                        assert_eq!(AccountId::of_key(&key), account);
                    }
                }
            }
        }
    }

    /// Random keys are in a range of the key space exactly if they are in the range that it was made of.
    #[test]
    fn ranges_hold_the_same_keys_as_in_the_space() {
        let mut random = fastrand::Rng::with_seed(7);
        let ids = [0, 1, 0xff, 0x100, 0x00ff_ffff, u32::MAX - 1, u32::MAX];
        let mut key = || -> Vec<u8> {
            let length = random.usize(..4);
            std::iter::repeat_with(|| [0, 1, b'a', 0xfe, 0xff][random.usize(..5)]).take(length).collect()
        };
        for round in 0..4_000 {
            let account = AccountId([0, 1, u32::MAX][round % 3]);
            let space = Space { account, ..Space::new(SpaceId(ids[round % ids.len()])) };
            let (from, to, inside) = (key(), key(), key());
            let bounds = match round % 5 {
                0 => (Bound::Included(from), Bound::Excluded(to)),
                1 => (Bound::Excluded(from), Bound::Included(to)),
                2 => (Bound::Unbounded, Bound::Excluded(to)),
                3 => (Bound::Included(from), Bound::Unbounded),
                _ => (Bound::Unbounded, Bound::Unbounded),
            };
            let (start, end) = space.range(bounds.clone());
            let has = |at: &Bytes| start <= *at && *at < end;
            assert_eq!(has(&space.key(&inside)), bounds.contains(&inside), "{bounds:?} {inside:?}");
            let (start, end) = space.prefix_range(&inside[..inside.len() / 2]);
            let other = key();
            let has = |at: &Bytes| start <= *at && *at < end;
            assert_eq!(has(&space.key(&other)), other.starts_with(&inside[..inside.len() / 2]), "{inside:?} {other:?}");
            let next = Space { id: SpaceId(space.id.0.wrapping_add(1)), ..space };
            assert!(!has(&next.key(&other)) && !has(&b"\xff".to_vec().into()));
        }
    }
}

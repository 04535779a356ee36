//! Where the entries of a space are stored: in the order of their keys, or in shards, each in the order of its keys.
//!
//! ```text
//! plain     space · key
//! sharded   space · shard u16be · key
//! ```

use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use nokv_percolator::{Span, failpoint};

use crate::sharding::{Sharding, ShardingError};
use crate::space::{Space, prefix_end};

/// A planted bug: a range is read from the shard of its first key, wherever it ends.
pub const ONE_SHARD_FOR_ANY_RANGE: &str = "sharding: one shard for any range";

/// A space, and how its keys are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The space.
    pub space: Space,
    /// `None`: it is not sharded.
    pub sharding: Option<Sharding>,
}

impl Layout {
    /// Bytes that sharding adds to a key.
    pub const SHARD_BYTES: usize = 2;

    /// The layout of a space that is not sharded.
    pub const fn plain(space: Space) -> Self {
        Self { space, sharding: None }
    }

    /// Bytes that precede the user's key in a stored one.
    pub fn prefix_bytes(&self) -> usize {
        self.space.prefix_bytes() + if self.sharding.is_some() { Self::SHARD_BYTES } else { 0 }
    }

    /// The shard of a user's key; `None` if the space is not sharded.
    ///
    /// # Errors
    /// As [`Sharding::shard_of`].
    pub fn shard_of(&self, key: &[u8]) -> Result<Option<u16>, ShardingError> {
        self.sharding.as_ref().map(|sharding| sharding.shard_of(key)).transpose()
    }

    /// The stored key of a user's key.
    ///
    /// # Errors
    /// As [`Sharding::shard_of`].
    pub fn key(&self, key: &[u8]) -> Result<Bytes, ShardingError> {
        Ok(self.key_in(self.shard_of(key)?, key))
    }

    /// The stored key that `key` would have in `shard`.
    pub fn key_in(&self, shard: Option<u16>, key: &[u8]) -> Bytes {
        let mut stored = self.space.prefix(Self::SHARD_BYTES + key.len());
        stored.extend(shard.into_iter().flat_map(u16::to_be_bytes));
        stored.extend(key);
        stored.into()
    }

    /// The user's key of a stored one; `None` if that lies elsewhere.
    pub fn strip(&self, stored: &Bytes) -> Option<Bytes> {
        let (key, shard_bytes) = (self.space.strip(stored)?, self.prefix_bytes() - self.space.prefix_bytes());
        (key.len() >= shard_bytes).then(|| key.slice(shard_bytes..))
    }

    /// The stored ranges of the user's keys from `start` on and before `end`, which is unbounded if it is empty: one
    /// for each shard that may have such keys, in order.
    pub fn ranges(&self, start: &[u8], end: &[u8]) -> Vec<(Bytes, Bytes)> {
        if !end.is_empty() && start >= end {
            return Vec::new();
        }
        let range = |shard: Option<u16>| {
            let behind = match shard {
                _ if !end.is_empty() => self.key_in(shard, end),
                Some(shard) => self.key_in(Some(shard + 1), &[]),
                None => self.space.end(),
            };
            (self.key_in(shard, start), behind)
        };
        match &self.sharding {
            Some(sharding) => shards_of(sharding, start, end).map(Some).map(range).collect(),
            None => vec![range(None)],
        }
    }

    /// One stored range around all of [`Self::ranges`], unless there are none. It may have other keys too.
    pub fn cover(&self, start: &[u8], end: &[u8]) -> Option<(Bytes, Bytes)> {
        let ranges = self.ranges(start, end);
        Some((ranges.first()?.0.clone(), ranges.last()?.1.clone()))
    }

    /// The range of the user's keys around those in a stored range; an empty end is unbounded in both. The flag is true
    /// if all keys of that range lie in the stored one, and false if other shards may have some.
    pub fn deleted(&self, start: &Bytes, end: &Bytes) -> (Bytes, Bytes, bool) {
        let inside = |key| self.strip(key).unwrap_or_default();
        let Some(sharding) = &self.sharding else { return (inside(start), inside(end), true) };
        let shard = |key: &Bytes| Some(u16::from_be_bytes(*self.space.strip(key)?.first_chunk()?));
        let first_of = |shard| self.key_in(Some(shard), &[]);
        match shard(start).filter(|shard| *shard < sharding.shards()) {
            Some(shard) if !end.is_empty() && *end <= first_of(shard + 1) => (inside(start), inside(end), false),
            _ => {
                let is_all = *start <= first_of(0) && (end.is_empty() || *end >= first_of(sharding.shards()));
                (Bytes::new(), Bytes::new(), is_all)
            }
        }
    }

    /// The keys at which regions are split so that each shard has its own: the start of every shard, and the end of the
    /// space. None if it is not sharded.
    pub fn split_keys(&self) -> Vec<Bytes> {
        let Some(sharding) = &self.sharding else { return Vec::new() };
        (0..sharding.shards()).map(|shard| self.key_in(Some(shard), &[])).chain([self.space.end()]).collect()
    }
}

/// The shards that may have keys from `start` on and before `end`.
fn shards_of(sharding: &Sharding, start: &[u8], end: &[u8]) -> Range<u16> {
    let is_within = |prefix| prefix_end(prefix).is_none_or(|behind| !end.is_empty() && *end <= *behind);
    let is_one = sharding.deciding(start).is_some_and(|(_, prefix)| is_within(prefix));
    let one = (is_one || failpoint::is_on(ONE_SHARD_FOR_ANY_RANGE)).then(|| sharding.shard_of(start).ok());
    one.flatten().map_or(0..sharding.shards(), |shard| shard..shard + 1)
}

/// The user's keys within `bounds`.
pub fn span_of<K: AsRef<[u8]>>(bounds: impl RangeBounds<K>) -> Span {
    let behind = |key: &K| Bytes::from([key.as_ref(), &[0]].concat());
    let start = match bounds.start_bound() {
        Bound::Included(key) => Bytes::copy_from_slice(key.as_ref()),
        Bound::Excluded(key) => behind(key),
        Bound::Unbounded => Bytes::new(),
    };
    let end = match bounds.end_bound() {
        Bound::Excluded(key) if !key.as_ref().is_empty() => Bytes::copy_from_slice(key.as_ref()),
        // No entry has the empty key, so none lies before its successor either.
        Bound::Excluded(key) | Bound::Included(key) => behind(key),
        Bound::Unbounded => Bytes::new(),
    };
    Span { start, end }
}

/// The user's keys that begin with `prefix`.
pub fn span_of_prefix(prefix: &[u8]) -> Span {
    Span { start: Bytes::copy_from_slice(prefix), end: prefix_end(prefix).unwrap_or_default().into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AccountId, SpaceId};

    fn sharded(sharding: Sharding) -> Layout {
        Layout { space: Space::new(SpaceId(7)), sharding: Some(sharding) }
    }

    fn has((start, end): &(Bytes, Bytes), key: &Bytes) -> bool {
        start <= key && (end.is_empty() || key < end)
    }

    fn random_key(random: &mut fastrand::Rng) -> Vec<u8> {
        (0..random.usize(1..6)).map(|_| b"\0a/{}\xff"[random.usize(..6)]).collect()
    }

    /// The first key that is in the stored ranges although it is not within the bounds, or the reverse.
    fn misplaced_key() -> Option<String> {
        let mut random = fastrand::Rng::with_seed(7);
        let shardings = [Sharding::hash(), Sharding::prefix(2), Sharding::delimiter(b'/'), Sharding::tag()];
        (0..20_000).find_map(|round| {
            let sharding = shardings.get(round % 5).map(|it| it.clone().with_shards(random.u16(1..6)));
            let space = Space { account: AccountId(random.u32(..2)), ..Space::new(SpaceId(u32::MAX)) };
            let (layout, key) = (Layout { space, sharding }, random_key(&mut random));
            let mut bound = || {
                // Often with a prefix in common, so that one shard is enough.
                let near = [&key[..random.usize(..=key.len())], &random_key(&mut random)[1..]].concat();
                [Bound::Included(near.clone()), Bound::Excluded(near), Bound::Unbounded][random.usize(..3)].clone()
            };
            let bounds = (bound(), bound());
            let Span { start, end } = span_of(bounds.clone());
            let stored = layout.key(&key).unwrap();
            assert_eq!(
                (layout.strip(&stored).unwrap(), stored.len() - key.len()),
                (key.clone().into(), layout.prefix_bytes())
            );
            let found = layout.ranges(&start, &end).iter().filter(|range| has(range, &stored)).count();
            assert!(found == 0 || has(&layout.cover(&start, &end).unwrap(), &stored));
            (found != usize::from(bounds.contains(&key))).then(|| format!("{layout:?} {bounds:?} {key:?}"))
        })
    }

    #[test]
    fn stored_ranges_hold_exactly_the_keys_within_the_bounds() {
        assert_eq!(misplaced_key(), None);
    }

    #[test]
    fn a_range_within_one_prefix_or_tag_is_in_one_shard() {
        let shards = |sharding, prefix: &[u8]| {
            let Span { start, end } = span_of_prefix(prefix);
            sharded(sharding).ranges(&start, &end).len()
        };
        assert_eq!([&b"ab"[..], b"abc", b"\xff\xff", b"a"].map(|it| shards(Sharding::prefix(2), it)), [1, 1, 1, 32]);
        assert_eq!([&b"a/"[..], b"a/b", b"a"].map(|it| shards(Sharding::delimiter(b'/'), it)), [1, 1, 32]);
        assert_eq!([&b"x{a}"[..], b"x{a", b"x{}"].map(|it| shards(Sharding::tag(), it)), [1, 32, 32]);
        assert_eq!(shards(Sharding::hash(), b"a"), 32);
    }

    #[test]
    fn a_deleted_range_is_reported_around_its_keys_and_as_exact_only_if_it_is() {
        let (layout, mut random) = (sharded(Sharding::hash().with_shards(3)), fastrand::Rng::with_seed(7));
        let (first, behind) = layout.space.prefix_range(&[]);
        assert_eq!(layout.deleted(&first, &behind), (Bytes::new(), Bytes::new(), true));
        let within = layout.deleted(&layout.key_in(Some(1), b"a"), &layout.key_in(Some(1), b"c"));
        assert_eq!(within, ("a".into(), "c".into(), false));
        for _ in 0..5_000 {
            let mut bound = || match random.u16(..8) {
                shard @ ..4 => layout.key_in(Some(shard), &random_key(&mut random)[1..]),
                4 => layout.space.key(&[0]),
                5 => first.clone(),
                6 => behind.clone(),
                _ => Bytes::new(),
            };
            let (stored, key) = ((bound(), bound()), Bytes::from(random_key(&mut random)));
            let (start, end, is_exact) = layout.deleted(&stored.0, &stored.1);
            let (is_deleted, is_reported) = (has(&stored, &layout.key(&key).unwrap()), has(&(start, end), &key));
            assert!(is_deleted == is_reported || (is_reported && !is_exact), "{stored:?} {key:?}");
        }
    }

    #[test]
    fn a_stored_key_has_its_shard_after_the_space() {
        let layout = sharded(Sharding::function("length", |key| key.len() as u64).with_shards(2));
        assert_eq!(layout.key(b"abc").unwrap(), b"\xffNK\x01\0\0\0\x07\0\x01abc"[..]);
        let bounds = [&b"\xffNK\x01\0\0\0\x07\0\0"[..], b"\xffNK\x01\0\0\0\x07\0\x01", b"\xffNK\x01\0\0\0\x08"];
        assert_eq!(layout.split_keys(), bounds);
    }
}

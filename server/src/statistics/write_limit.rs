//! The limit on writes per key and second: a token bucket for each key, which holds one second's worth of writes.
//! A full bucket is not stored, so memory follows the keys written within the last second.
//!
//! Unlike the embedded store's sketch, it is exact: however many keys a store writes, none is rejected for another's
//! writes.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::num::NonZeroU32;

use super::KeyKind;

/// The cost of a write. A bucket regains the limit's number of these units every millisecond.
const WRITE: u64 = 1_000;
/// Up to so many buckets, full ones are not looked for.
const SWEEP_MIN: usize = 1_024;

/// The buckets of a store's keys.
#[derive(Debug)]
pub(crate) struct WriteLimit {
    per_second: u64,
    /// By a hash of the key, keyed with a secret so that no client can choose a key that shares another's bucket.
    buckets: HashMap<u64, Bucket>,
    sweep_at: usize,
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    used: u64,
    at_ms: u64,
}

impl Bucket {
    /// A clock that is set back must not block a key until it has caught up.
    fn used(self, per_second: u64, now_ms: u64) -> u64 {
        self.used.saturating_sub(now_ms.abs_diff(self.at_ms).saturating_mul(per_second))
    }
}

impl WriteLimit {
    pub(crate) fn new(per_second: NonZeroU32) -> Self {
        Self { per_second: per_second.get().into(), buckets: HashMap::new(), sweep_at: SWEEP_MIN }
    }

    pub(crate) fn per_second(&self) -> u64 {
        self.per_second
    }

    /// Counts one write of each of `keys`, or of none. A key that occurs twice counts once.
    ///
    /// # Errors
    /// The first key that is over the limit, and the milliseconds until it may be written.
    pub(crate) fn admit<'k>(
        &mut self,
        kind: KeyKind,
        keys: impl IntoIterator<Item = &'k [u8]>,
        now_ms: u64,
    ) -> Result<(), (&'k [u8], u64)> {
        let per_second = self.per_second;
        let charge = |key: &'k [u8]| {
            let hash = self.buckets.hasher().hash_one((kind, key));
            let used = WRITE + self.buckets.get(&hash).map_or(0, |bucket| bucket.used(per_second, now_ms));
            match used.saturating_sub(per_second * WRITE) {
                0 => Ok((hash, Bucket { used, at_ms: now_ms })),
                excess => Err((key, excess.div_ceil(per_second))),
            }
        };
        let charged: Vec<_> = keys.into_iter().map(charge).collect::<Result<_, _>>()?;
        self.buckets.extend(charged);
        if self.buckets.len() >= self.sweep_at {
            self.buckets.retain(|_, bucket| bucket.used(per_second, now_ms) > 0);
            self.sweep_at = SWEEP_MIN.max(2 * self.buckets.len());
            self.buckets.shrink_to(self.sweep_at);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    type Admit = fn(&mut WriteLimit, KeyKind, &[[u8; 4]], u64) -> bool;

    fn limit(per_second: u32) -> WriteLimit {
        WriteLimit::new(NonZeroU32::new(per_second).unwrap())
    }

    fn admit(limit: &mut WriteLimit, kind: KeyKind, keys: &[[u8; 4]], now_ms: u64) -> bool {
        limit.admit(kind, keys.iter().map(|key| &key[..]), now_ms).is_ok()
    }

    /// The model keeps the time of every write. No span of `s` seconds may have more than `(1 + s) * limit` of a key.
    fn agrees_with_model(seed: u64, admit: Admit) -> bool {
        let mut random = StdRng::seed_from_u64(seed);
        let per_second = [1, 3, 7, 50][seed as usize % 4];
        let (mut limit, mut now_ms, mut cold) = (limit(per_second), 0, 100u32..);
        let mut written: BTreeMap<(u8, [u8; 4]), Vec<u64>> = BTreeMap::new();
        (0..1_000).all(|_| {
            now_ms += [0, 0, 0, 1, 2, 1_000 / u64::from(per_second) / 3][random.random_range(0..6)];
            let kind = [KeyKind::Transactional, KeyKind::Raw][random.random_range(0..2)];
            let mut keys: Vec<_> = (0..random.random_range(1..4)).map(|_| random.random_range(0..3)).collect();
            keys.extend(cold.by_ref().take(if random.random_range(0..8) == 0 { 150 } else { 0 }));
            let keys: Vec<_> = keys.into_iter().map(u32::to_be_bytes).collect();
            let fits = |(later, at_ms): (u64, &u64)| 1_000 * later <= u64::from(per_second) * (1_000 + now_ms - at_ms);
            let is_allowed = keys.iter().all(|key| {
                written.get(&(kind as u8, *key)).is_none_or(|times| (2..).zip(times.iter().rev()).all(fits))
            });
            for key in keys.iter().collect::<BTreeSet<_>>().into_iter().filter(|_| is_allowed) {
                written.entry((kind as u8, *key)).or_default().push(now_ms);
            }
            admit(&mut limit, kind, &keys, now_ms) == is_allowed
        })
    }

    #[test]
    fn exactly_the_writes_over_the_limit_are_rejected() {
        (0..16).for_each(|seed| assert!(agrees_with_model(seed, admit), "seed {seed}"));
    }

    #[test]
    fn the_model_finds_planted_bugs() {
        let bugs: [(&str, Admit); 4] = [
            ("part of a rejected write is counted", |limit, kind, keys, now_ms| {
                keys.iter().collect::<BTreeSet<_>>().into_iter().all(|key| admit(limit, kind, &[*key], now_ms))
            }),
            ("the APIs share a bucket", |limit, _, keys, now_ms| admit(limit, KeyKind::Raw, keys, now_ms)),
            ("buckets refill once a second", |limit, kind, keys, now_ms| {
                admit(limit, kind, keys, now_ms / 1_000 * 1_000)
            }),
            ("a sweep forgets buckets in use", |limit, kind, keys, now_ms| {
                limit.buckets.retain(|_, _| keys.len() < 100);
                admit(limit, kind, keys, now_ms)
            }),
        ];
        for (name, bug) in bugs {
            assert!((0..4).any(|seed| !agrees_with_model(seed, bug)), "{name}");
        }
    }

    #[test]
    fn a_rejection_says_how_long_to_wait_and_a_clock_set_back_blocks_nothing() {
        let mut limit = limit(3);
        let mut write = |now_ms| limit.admit(KeyKind::Raw, [&b"k"[..]], now_ms).map_err(|(_, wait_ms)| wait_ms);
        let times = [9_000, 9_000, 9_000, 9_000, 9_333, 9_334, 2_000];
        assert_eq!(times.map(&mut write), [Ok(()), Ok(()), Ok(()), Err(334), Err(1), Ok(()), Ok(())]);
    }

    #[test]
    fn memory_follows_the_keys_of_the_last_second() {
        let mut limit = limit(1);
        (0..50_000u32).for_each(|key| assert!(admit(&mut limit, KeyKind::Raw, &[key.to_be_bytes()], key.into())));
        assert!(limit.buckets.len() <= 2_000, "{}", limit.buckets.len());
    }
}

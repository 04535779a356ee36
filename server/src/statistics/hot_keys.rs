//! The most frequently accessed keys of a store, in constant memory and at a bounded cost.
//!
//! Each window begins by counting every access, so a quiet store's counts are exact. Whenever `SAMPLES_PER_RATE`
//! accesses have been counted, the sampling rate is halved and the weight of a sample doubled. An access that is not
//! sampled costs one random number, and writes to no shared memory.
//!
//! Samples are counted by Space-Saving (Metwally, Agrawal and El Abbadi, 2005): a new key replaces the one with the
//! smallest count and inherits that count as its rank. Only what was seen of the key itself is reported.

use std::cell::Cell;
use std::cmp::Reverse;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::ShownKey;
use nokv_proto::nokvpb::HotKey;
use nokv_transport::RegionId;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::KeyKind;

/// A report covers the current window and the one before.
const WINDOW_MS: u64 = 10_000;
/// Keys tracked in a window. A key with a larger share of the samples than one in so many is always among them.
const TRACKED: usize = 128;
const SAMPLES_PER_RATE: u64 = 1_024;
/// A key with fewer samples may have been drawn by chance.
const SAMPLES_MIN: u64 = 3;
const REPORTED: usize = 10;
const KEY_BYTES_MAX: usize = 256;

thread_local! {
    static RANDOM: Cell<u64> = const { Cell::new(0) };
}

/// One step of a linear congruential generator, of which only the high bits are good.
fn random() -> u64 {
    let next = RANDOM.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    RANDOM.set(next);
    next >> 32
}

/// The hottest keys among reads, or among writes.
#[derive(Debug, Default)]
pub(crate) struct HotKeys {
    /// One in `skipped + 1` accesses is sampled, a power of two.
    skipped: AtomicU64,
    windows: Mutex<Windows>,
}

#[derive(Debug, Default)]
struct Windows {
    current: Vec<Tracked>,
    previous: Vec<Tracked>,
    /// The number of the current window since 1970, and its samples.
    number: u64,
    samples: u64,
}

#[derive(Clone, Debug)]
struct Tracked {
    hash: u64,
    rank: u64,
    count: u64,
    samples: u64,
    kind: KeyKind,
    region: RegionId,
    /// The user key; one byte longer than `KEY_BYTES_MAX` if it was cut.
    key: Box<[u8]>,
}

impl HotKeys {
    /// Notes one access to each of `keys`, as they are stored. The clock is read only for a sample.
    pub(crate) fn note<'k>(
        &self,
        (kind, region): (KeyKind, RegionId),
        keys: impl IntoIterator<Item = &'k [u8]>,
        now_ms: impl Fn() -> u64,
    ) {
        for key in keys {
            let skipped = self.skipped.load(Ordering::Relaxed);
            if random() & skipped == 0 {
                self.sample((kind, region), key, skipped + 1, &now_ms);
            }
        }
    }

    #[cold]
    fn sample(&self, (kind, region): (KeyKind, RegionId), stored: &[u8], weight: u64, now_ms: &dyn Fn() -> u64) {
        // A request never waits for statistics.
        let Some(mut windows) = self.windows.try_lock() else { return };
        // A sample that finds its window over stands for accesses of that window.
        if self.advance(&mut windows, now_ms()) && weight > 1 {
            return;
        }
        windows.samples += 1;
        self.skipped.store((1 << (windows.samples / SAMPLES_PER_RATE).min(31)) - 1, Ordering::Relaxed);
        let (hash, tracked) = (xxh3_64_with_seed(stored, kind as u64), &mut windows.current);
        if let Some(known) = tracked.iter_mut().find(|known| known.hash == hash) {
            known.rank += weight;
            known.count += weight;
            known.samples += 1;
            known.region = region;
            return;
        }
        let mut key = kind.user_key(stored);
        key.truncate(KEY_BYTES_MAX + 1);
        let new = Tracked { hash, rank: weight, count: weight, samples: 1, kind, region, key: key.into() };
        if tracked.len() < TRACKED {
            tracked.push(new);
        } else if let Some(coldest) = tracked.iter_mut().min_by_key(|known| known.rank) {
            *coldest = Tracked { rank: coldest.rank + weight, ..new };
        }
    }

    /// Begins a new window if the current one is over, or the clock has gone back; returns whether it did.
    fn advance(&self, windows: &mut Windows, now_ms: u64) -> bool {
        let number = now_ms / WINDOW_MS;
        if number == windows.number {
            return false;
        }
        let previous = if number == windows.number + 1 { std::mem::take(&mut windows.current) } else { Vec::new() };
        *windows = Windows { previous, number, ..Windows::default() };
        self.skipped.store(0, Ordering::Relaxed);
        true
    }

    /// The hottest keys of the last 10 to 20 seconds, hottest first.
    pub(crate) fn hottest(&self, now_ms: u64) -> Vec<HotKey> {
        let (mut keys, previous) = {
            let mut windows = self.windows.lock();
            self.advance(&mut windows, now_ms);
            (windows.current.clone(), windows.previous.clone())
        };
        for earlier in previous {
            match keys.iter_mut().find(|key| key.hash == earlier.hash) {
                Some(key) => (key.count, key.samples) = (key.count + earlier.count, key.samples + earlier.samples),
                None => keys.push(earlier),
            }
        }
        keys.retain(|key| key.samples >= SAMPLES_MIN);
        keys.sort_by_key(|key| Reverse(key.count));
        let shown_bytes = |tracked: &Tracked| ShownKey::new(&tracked.key).visible().len().min(KEY_BYTES_MAX);
        let report = |tracked: &Tracked| HotKey {
            key: tracked.key.iter().copied().take(shown_bytes(tracked)).collect(),
            is_truncated: tracked.key.len() > shown_bytes(tracked),
            is_raw: tracked.kind != KeyKind::Transactional,
            region_id: tracked.region.0,
            count: tracked.count,
            window_ms: WINDOW_MS + now_ms % WINDOW_MS,
        };
        keys.iter().take(REPORTED).map(report).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use nokv_percolator::Key;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn access(hot: &HotKeys, key: &[u8], times: usize, now_ms: u64) {
        hot.note((KeyKind::Raw, RegionId(1)), std::iter::repeat_n(key, times), || now_ms);
    }

    fn counts(hot: &HotKeys, now_ms: u64) -> Vec<(String, u64)> {
        hot.hottest(now_ms).iter().map(|key| (key.key.escape_ascii().to_string(), key.count)).collect()
    }

    #[test]
    fn a_quiet_store_is_counted_exactly_over_two_windows() {
        let hot = HotKeys::default();
        access(&hot, b"a", 5, 50_000);
        access(&hot, b"rare", 2, 50_000);
        access(&hot, b"b", 7, 59_999);
        access(&hot, b"a", 4, 60_000);
        assert_eq!(counts(&hot, 62_000), [("a".into(), 9), ("b".into(), 7)]);
        assert_eq!(hot.hottest(62_000)[0].window_ms, 12_000);
        assert_eq!(counts(&hot, 70_000), [("a".into(), 4)]);
        assert_eq!(counts(&hot, 80_000), []);
        access(&hot, b"c", 3, 1_000);
        assert_eq!(counts(&hot, 1_000), [("c".into(), 3)], "the clock has gone back");
    }

    #[test]
    fn keys_are_reported_as_their_clients_sent_them_and_long_ones_are_cut() {
        let hot = HotKeys::default();
        let long = |last: u8| Key::encode(&[&[b'k'; 300][..], &[last]].concat());
        for (key, times) in [(Key::encode(b"k"), 6), (long(1), 5), (long(2), 4)] {
            hot.note((KeyKind::Transactional, RegionId(7)), std::iter::repeat_n(key.as_encoded(), times), || 0);
        }
        access(&hot, Key::encode(b"k").as_encoded(), 3, 0);
        let shape = |key: &HotKey| (key.key.len(), key.is_truncated, key.is_raw, key.region_id, key.count);
        let found: Vec<_> = hot.hottest(0).iter().map(shape).collect();
        let long = |count| (KEY_BYTES_MAX, true, false, 7, count);
        assert_eq!(found, [(1, false, false, 7, 6), long(5), long(4), (9, false, true, 1, 3)]);
    }

    /// The model counts every access. The hot keys begin late, when cold ones fill the table.
    #[test]
    fn hot_keys_among_many_are_found_and_estimated_from_few_samples() {
        for seed in 0..8 {
            RANDOM.set(seed);
            let (mut random, hot, mut model) = (StdRng::seed_from_u64(seed), HotKeys::default(), BTreeMap::new());
            for number in 0..200_000 {
                let key = match random.random_range(0..100) {
                    0..30 if number > 20_000 => "first".to_owned(),
                    30..45 if number > 20_000 => "second".to_owned(),
                    45..50 if number > 20_000 => "third".to_owned(),
                    _ => random.random_range(0..1_000_000).to_string(),
                };
                access(&hot, key.as_bytes(), 1, 0);
                *model.entry(key).or_insert(0) += 1;
            }
            let found = counts(&hot, 0);
            assert_eq!(found.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(), ["first", "second", "third"]);
            for (key, count) in found {
                assert!(count.abs_diff(model[&key]) < model[&key] / 3, "seed {seed}: {key} {count} {}", model[&key]);
            }
            assert!(hot.windows.lock().samples < 9 * SAMPLES_PER_RATE);
        }
    }

    #[test]
    fn after_a_burst_a_few_accesses_are_not_taken_for_many() {
        let hot = HotKeys::default();
        access(&hot, b"burst", 50_000, 0);
        access(&hot, b"calm", 900, 2 * WINDOW_MS);
        let found = counts(&hot, 2 * WINDOW_MS);
        assert!(matches!(&found[..], [(key, 500..900)] if key == "calm"), "{found:?}");
    }

    #[test]
    fn an_entry_of_an_index_is_reported_without_its_value() {
        let hot = HotKeys::default();
        let entry = nokv_percolator::Key::encode(b"\xffNK\x04spaceindexidsecret");
        hot.note((KeyKind::Transactional, RegionId(1)), [entry.as_encoded(); 5], || 0);
        let [reported] = &hot.hottest(0)[..] else { panic!("one key is hot") };
        assert_eq!((&reported.key[..], reported.is_truncated), (&b"\xffNK\x04spaceindexid"[..], true));
    }
}

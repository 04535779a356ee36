//! The timestamp cache: the latest read of each key on this store, in bounded memory. Single keys are recorded by hash,
//! and ranges by region, so the cache may report a timestamp that is too high, but never one that is too low.
//!
//! A reader is recorded before it takes its view, and a writer looks up the cache after its lock is visible. So the
//! writer sees the read, or the reader sees the lock. A read of the newest version is recorded with its [`Turn`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use nokv_engine::{KeyRange, failpoint};
use nokv_percolator::{Key, Timestamp};
use nokv_transport::RegionId;
use parking_lot::Mutex;

use super::turns::Turn;
use crate::executor::commit_failpoints::{IGNORE_KEY_READS, IGNORE_RANGE_READS};

/// The number of ranges that are recorded for a region. An older range is recorded as a read of the whole region.
const RANGES_MAX: usize = 16;
/// Two [`ReadTag`]s belong to the same client if they differ by less than this number.
const TAGS_OF_A_CLIENT: u64 = 1 << 32;

/// The latest reads of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Reads {
    /// The latest read with a timestamp.
    pub(super) at: Timestamp,
    /// The latest read with a program's own counter as its timestamp.
    pub(super) counter: Timestamp,
    /// When the latest read of the newest version ran. Such a read has no timestamp, so its [`Turn`] is kept instead.
    pub(super) turn: Turn,
}

impl Reads {
    pub(super) fn at(at: Timestamp) -> Self {
        Self { at, counter: if at.is_counter() { at } else { Timestamp::ZERO }, turn: Turn::NONE }
    }

    fn add(&mut self, other: Reads) {
        (self.at, self.counter) = (self.at.max(other.at), self.counter.max(other.counter));
        self.turn = self.turn.max(other.turn);
    }
}

/// A client numbers its reads that have no timestamp with tags; 0 = no tag. A prewrite with tag N declares that the
/// reads up to N ended before its commit timestamp was allocated. The commit is already ordered after those reads, so
/// its timestamp need not be raised.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadTag(pub(crate) u64);

impl ReadTag {
    fn includes(self, other: ReadTag) -> bool {
        other.0 != 0 && self.0.checked_sub(other.0).is_some_and(|later| later < TAGS_OF_A_CLIENT)
    }
}

/// The reads of the keys with one hash.
#[derive(Debug, Default)]
struct Slot {
    reads: Reads,
    /// The last read of the newest version. It is kept out of `reads`, so that a prewrite from the same client can
    /// ignore that read; see [`ReadTag`].
    last: (ReadTag, Turn),
}

#[derive(Debug, Default)]
struct OfRegion {
    whole: Reads,
    /// Recent range reads as (encoded start, encoded end, reads), oldest first. Older ranges are merged into `whole`.
    ranges: VecDeque<(Bytes, Bytes, Reads)>,
    /// The timestamp up to which a change feed, a backup or a standby may have copied the region.
    copied: Timestamp,
    /// The results of `hold_copies` for the prewrites that are decided and not applied yet.
    unapplied: Vec<Weak<Timestamp>>,
}

/// The reads of one store since it started.
#[derive(Debug)]
pub(super) struct ReadTimestamps {
    slots: Box<[Mutex<Slot>]>,
    regions: Mutex<BTreeMap<RegionId, OfRegion>>,
    /// The timestamp of the latest read of all regions.
    whole_store: AtomicU64,
}

impl ReadTimestamps {
    /// A table of at least `slots` slots, of 48 bytes each.
    pub(super) fn new(slots: usize) -> Self {
        let slots = (0..slots.next_power_of_two()).map(|_| Mutex::default()).collect();
        Self { slots, regions: Mutex::default(), whole_store: AtomicU64::new(0) }
    }

    pub(super) fn record_store(&self, at: Timestamp) {
        self.whole_store.fetch_max(at.0, Ordering::SeqCst);
    }

    pub(super) fn record_key(&self, key: &[u8], read: Reads, tag: ReadTag) {
        if failpoint::is_on(IGNORE_KEY_READS) {
            return;
        }
        let Slot { reads, last: (last_tag, last_turn) } = &mut *self.slot(key).lock();
        if read.turn == Turn::NONE {
            reads.add(read);
        } else if tag.includes(*last_tag) || last_tag.includes(tag) {
            (last_tag.0, *last_turn) = (last_tag.0.max(tag.0), read.turn.max(*last_turn));
        } else {
            reads.turn = reads.turn.max(*last_turn);
            (*last_tag, *last_turn) = (tag, read.turn);
        }
    }

    pub(super) fn record_range(&self, region: RegionId, range: KeyRange<'_>, read: Reads) {
        if failpoint::is_on(IGNORE_RANGE_READS) {
            return;
        }
        let mut regions = self.regions.lock();
        let OfRegion { whole, ranges, .. } = regions.entry(region).or_default();
        if let Some((.., reads)) = ranges.iter_mut().find(|(lower, upper, _)| KeyRange::new(lower, upper) == range) {
            return reads.add(read);
        }
        if ranges.len() == RANGES_MAX
            && let Some((.., oldest)) = ranges.pop_front()
        {
            whole.add(oldest);
        }
        ranges.push_back((Bytes::copy_from_slice(range.start), Bytes::copy_from_slice(range.end), read));
    }

    /// See [`CommitOrder::record_copy`](super::CommitOrder::record_copy).
    pub(super) fn record_copy(&self, region: RegionId, at: Timestamp) -> Timestamp {
        let mut regions = self.regions.lock();
        let OfRegion { whole, copied, unapplied, .. } = regions.entry(region).or_default();
        whole.add(Reads::at(at));
        *copied = at.max(*copied);
        unapplied.iter().filter_map(Weak::upgrade).fold(at, |lowest, floor| lowest.min(*floor))
    }

    /// Returns the timestamp to store in new locks: the region's `copied`, or `at_least` if that is higher. Until the
    /// returned value is dropped, `record_copy` returns no higher timestamp, because a view may still lack the locks.
    pub(super) fn hold_copies(&self, region: RegionId, at_least: Timestamp) -> Arc<Timestamp> {
        let mut regions = self.regions.lock();
        let OfRegion { copied, unapplied, .. } = regions.entry(region).or_default();
        if unapplied.len() == unapplied.capacity() {
            unapplied.retain(|floor| floor.strong_count() > 0);
        }
        let floor = Arc::new(at_least.max(*copied));
        unapplied.push(Arc::downgrade(&floor));
        floor
    }

    pub(super) fn copied(&self, region: RegionId) -> Timestamp {
        self.regions.lock().get(&region).map_or(Timestamp::ZERO, |of_region| of_region.copied)
    }

    /// The latest reads of `keys`. The caller's own reads, up to the tag `own`, are left out; see [`ReadTag`].
    pub(super) fn of<'k>(&self, region: RegionId, keys: impl Iterator<Item = &'k [u8]>, own: ReadTag) -> Reads {
        let mut found = Reads::at(Timestamp(self.whole_store.load(Ordering::SeqCst)));
        for key in keys {
            let Slot { reads, last: (tag, turn) } = *self.slot(key).lock();
            found.add(reads);
            if !own.includes(tag) {
                found.turn = found.turn.max(turn);
            }
            if let Some(OfRegion { whole, ranges, .. }) = self.regions.lock().get(&region) {
                found.add(*whole);
                let around = ranges.iter().filter(|(lower, upper, _)| KeyRange::new(lower, upper).contains(key));
                around.for_each(|(.., reads)| found.add(*reads));
            }
        }
        found
    }

    pub(super) fn retain(&self, is_here: impl Fn(RegionId) -> bool) {
        let regions: Vec<_> = self.regions.lock().keys().copied().collect();
        for region in regions {
            let mut regions = self.regions.lock();
            if !is_here(region) {
                regions.remove(&region);
            }
        }
    }

    fn slot(&self, key: &[u8]) -> &Mutex<Slot> {
        let index = Key::hash(key) as usize & (self.slots.len() - 1);
        self.slots.get(index).expect("it is masked to the table's length")
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    const REGION: RegionId = RegionId(1);

    #[test]
    fn a_copy_stops_at_the_floor_of_an_unapplied_lock() {
        let table = ReadTimestamps::new(1);
        assert_eq!(table.record_copy(REGION, Timestamp(20)), Timestamp(20));
        let floors = [10, 25].map(|start_ts| table.hold_copies(REGION, Timestamp(start_ts)));
        assert_eq!(floors.each_ref().map(|floor| floor.0), [20, 25]);
        assert_eq!(table.record_copy(REGION, Timestamp(30)), Timestamp(20));
        drop(floors);
        assert_eq!(table.record_copy(REGION, Timestamp(30)), Timestamp(30));
    }

    /// Compares the cache with a list of all reads. The cache is never too low, and is exact until it overflows.
    #[test]
    fn no_read_is_forgotten() {
        for seed in 0..400 {
            let (mut random, has_room) = (StdRng::seed_from_u64(seed), seed % 2 == 0);
            let (table, mut all) = (ReadTimestamps::new(if has_room { 1 << 12 } else { 2 }), Vec::new());
            let tag =
                |random: &mut StdRng| ReadTag((random.random_range(0..3u64) << 40) + random.random_range(0..3u64));
            for _ in 0..if has_room { RANGES_MAX } else { 100 } {
                let (number, from, count) =
                    (random.random_range(1..999), random.random_range(0..8u8), random.random_range(0..4u8));
                let newest = Reads { turn: Turn(number), ..Reads::default() };
                let read = if random.random() { Reads::at(Timestamp(number)) } else { newest };
                let reader = if count == 0 && read == newest { tag(&mut random) } else { ReadTag(0) };
                match count {
                    0 => table.record_key(&[from], read, reader),
                    _ => table.record_range(REGION, KeyRange::new(&[from], &[from + count]), read),
                }
                all.push((from..from + count.max(1), read, reader));
                let (key, own, mut expected) = (random.random_range(0..8u8), tag(&mut random), Reads::default());
                let counted = all.iter().filter(|(keys, _, reader)| keys.contains(&key) && !own.includes(*reader));
                counted.for_each(|(_, read, _)| expected.add(*read));
                let found = table.of(REGION, [&[key][..]].into_iter(), own);
                assert!(found.at >= expected.at && found.turn >= expected.turn, "seed {seed}: {found:?} {expected:?}");
                assert!(!has_room || found.at == expected.at, "seed {seed}: {found:?} {expected:?}");
            }
        }
    }
}

//! The timestamp cache: the latest read of each key on this store, in bounded memory. Single keys are recorded by hash,
//! and ranges by region, so the cache may report a timestamp that is too high, but never one that is too low.
//!
//! A read is recorded before it takes its read view, and a writer checks the cache after its lock is visible. So either
//! the writer sees the read, or the read sees the lock. A read at [`Timestamp::MAX`] is recorded with its [`Round`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use nokv_engine::{KeyRange, failpoint};
use nokv_percolator::{Key, Timestamp};
use nokv_transport::RegionId;
use parking_lot::Mutex;

use super::rounds::Round;
use crate::executor::commit_failpoints::{IGNORE_KEY_READS, IGNORE_RANGE_READS};

/// The number of range reads that are kept per region. An evicted range counts as a read of the whole region.
const RANGES_MAX: usize = 16;
/// Two [`ReadTag`]s belong to the same client if they differ by less than this number.
const TAGS_OF_A_CLIENT: u64 = 1 << 32;

/// The latest reads of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Reads {
    /// The highest read timestamp, other than [`Timestamp::MAX`].
    pub(super) at: Timestamp,
    /// The highest read timestamp that was client-generated (not from the oracle).
    pub(super) counter: Timestamp,
    /// When the latest read at [`Timestamp::MAX`] ran, as an interval between two requests to the oracle.
    pub(super) round: Round,
}

impl Reads {
    pub(super) fn at(at: Timestamp) -> Self {
        Self { at, counter: if at.is_counter() { at } else { Timestamp::ZERO }, round: Round::NONE }
    }

    fn add(&mut self, other: Reads) {
        (self.at, self.counter) = (self.at.max(other.at), self.counter.max(other.counter));
        self.round = self.round.max(other.round);
    }
}

/// The sequence number that a client gives to each of its reads at [`Timestamp::MAX`]; 0 = no tag. A prewrite with tag
/// N declares that the client's reads up to N ended before it allocated the commit timestamp. The commit is already
/// ordered after those reads, so they do not force a later commit timestamp.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadTag(pub(crate) u64);

impl ReadTag {
    fn includes(self, other: ReadTag) -> bool {
        other.0 != 0 && self.0.checked_sub(other.0).is_some_and(|later| later < TAGS_OF_A_CLIENT)
    }
}

/// The reads of all keys that hash to one slot.
#[derive(Debug, Default)]
struct Slot {
    reads: Reads,
    /// The last read at [`Timestamp::MAX`]. It is kept out of `reads`, so that a prewrite from the same client can
    /// ignore that read; see [`ReadTag`].
    last: (ReadTag, Round),
}

#[derive(Debug, Default)]
struct OfRegion {
    whole: Reads,
    /// Recent range reads as (encoded start, encoded end, reads), oldest first. Older ranges are merged into `whole`.
    ranges: VecDeque<(Bytes, Bytes, Reads)>,
    /// The timestamp up to which a change feed, a backup or a standby may have read the region.
    copied: Timestamp,
    /// The timestamps that `hold_copies` has returned to prewrites whose locks are not applied yet.
    unapplied: Vec<Weak<Timestamp>>,
}

/// The reads of one store since it started.
#[derive(Debug)]
pub(super) struct ReadTimestamps {
    slots: Box<[Mutex<Slot>]>,
    regions: Mutex<BTreeMap<RegionId, OfRegion>>,
    /// The timestamp of the latest read that covered the whole store.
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
        let Slot { reads, last: (last_tag, last_round) } = &mut *self.slot(key).lock();
        if read.round == Round::NONE {
            reads.add(read);
        } else if tag.includes(*last_tag) || last_tag.includes(tag) {
            (last_tag.0, *last_round) = (last_tag.0.max(tag.0), read.round.max(*last_round));
        } else {
            reads.round = reads.round.max(*last_round);
            (*last_tag, *last_round) = (tag, read.round);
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
        unapplied.iter().filter_map(Weak::upgrade).fold(at, |lowest, bound| lowest.min(*bound))
    }

    /// Returns the timestamp to store in new locks: the region's `copied`, or `at_least` if that is higher. Until the
    /// `Arc` is dropped, `record_copy` returns no higher timestamp, because a read view may not show the locks yet.
    pub(super) fn hold_copies(&self, region: RegionId, at_least: Timestamp) -> Arc<Timestamp> {
        let mut regions = self.regions.lock();
        let OfRegion { copied, unapplied, .. } = regions.entry(region).or_default();
        if unapplied.len() == unapplied.capacity() {
            unapplied.retain(|bound| bound.strong_count() > 0);
        }
        let bound = Arc::new(at_least.max(*copied));
        unapplied.push(Arc::downgrade(&bound));
        bound
    }

    pub(super) fn copied(&self, region: RegionId) -> Timestamp {
        self.regions.lock().get(&region).map_or(Timestamp::ZERO, |of_region| of_region.copied)
    }

    /// The latest reads of `keys`. The caller's own reads, up to the tag `own`, are left out; see [`ReadTag`].
    pub(super) fn of<'k>(&self, region: RegionId, keys: impl Iterator<Item = &'k [u8]>, own: ReadTag) -> Reads {
        let mut found = Reads::at(Timestamp(self.whole_store.load(Ordering::SeqCst)));
        for key in keys {
            let Slot { reads, last: (tag, round) } = *self.slot(key).lock();
            found.add(reads);
            if !own.includes(tag) {
                found.round = found.round.max(round);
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
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const REGION: RegionId = RegionId(1);

    #[test]
    fn a_copy_stops_at_the_bound_of_an_unapplied_lock() {
        let table = ReadTimestamps::new(1);
        assert_eq!(table.record_copy(REGION, Timestamp(20)), Timestamp(20));
        let lower_bounds = [10, 25].map(|start_ts| table.hold_copies(REGION, Timestamp(start_ts)));
        assert_eq!(lower_bounds.each_ref().map(|bound| bound.0), [20, 25]);
        assert_eq!(table.record_copy(REGION, Timestamp(30)), Timestamp(20));
        drop(lower_bounds);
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
                let newest = Reads { round: Round(number), ..Reads::default() };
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
                assert!(
                    found.at >= expected.at && found.round >= expected.round,
                    "seed {seed}: {found:?} {expected:?}"
                );
                assert!(!has_room || found.at == expected.at, "seed {seed}: {found:?} {expected:?}");
            }
        }
    }
}

//! Keeps reads that miss the caches off the request threads, where they would delay cached reads and timestamps.
//!
//! ```text
//!   probe: run the lookup on a view that cannot read files ── cached ──► the request runs as usual
//!            └─ miss ─► run the lookup on another thread, which loads its blocks ──► the request runs as usual
//! ```
//!
//! The results of both lookups are discarded, so a prefetch cannot change a response. A prefetch costs about 25 µs of
//! CPU time, which does not pay for the page cache or a local SSD. Only a sample of the requests is therefore probed
//! until misses are slow.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use nokv_engine::{Cf, Engine, KeyRange, ReadView};
use nokv_percolator::{Get, Key, Pair, ReadPoint, Scan, Timestamp, cached_value, newest_commit};
use nokv_raftstore::{Leadership, RegionId};
use prometheus::IntCounter;
use prometheus::core::Collector;
use tokio::sync::Semaphore;

use super::raw::{RawRange, raw_step};
use super::{Executor, RawSpace, RegionScan, WriteCommand};

/// All requests are probed while the mean duration of a miss is at least this number of microseconds.
const SLOW_US: u32 = 300;
/// A longer miss counts as this long. On a busy machine, a few misses wait for a core for milliseconds, and must not
/// make a fast disk look slow.
const SAMPLE_US_MAX: u32 = 1_000;
/// One of this many requests of a thread is always probed.
const SAMPLE_EVERY: u32 = 64;
/// The maximum number of prefetches in flight, and therefore of their threads.
const IN_FLIGHT_MAX: usize = 32;
/// The maximum number of keys of a request that are prefetched.
const KEYS_MAX: usize = 1_024;
/// The maximum number of pairs of a scan that are prefetched, and their size in bytes.
const SCAN_PAIRS_MAX: usize = 16;
const SCAN_BYTES_MAX: usize = 64 << 10;

thread_local! {
    static REQUESTS: Cell<u32> = const { Cell::new(0) };
}

/// A lookup that a request is about to make.
enum Lookup {
    Value(Get),
    /// A check for write conflicts.
    NewestCommit(Key),
    Scan(RegionScan),
    Raw(Cf, Bytes),
    RawScan(RawSpace, RawRange),
}

impl Lookup {
    /// Returns the size of the values that were read, or `None` if a read fails.
    fn run(&self, view: &impl ReadView) -> Option<usize> {
        Some(match self {
            Self::Value(get) => get.execute(view).ok()?.ok().flatten().map_or(0, |found| found.value.len()),
            Self::NewestCommit(key) => newest_commit(view, key).ok().map(|_| 0)?,
            Self::Scan(RegionScan { lower, upper, read, limit, key_only, reverse }) => {
                let (range, read, limit) = (KeyRange::new(lower, upper), read.clone(), SCAN_PAIRS_MAX.min(*limit));
                let first =
                    Scan { range, read, limit, bytes_max: SCAN_BYTES_MAX, key_only: *key_only, reverse: *reverse };
                first.execute(view).ok()?.pairs.iter().map(Pair::bytes).sum()
            }
            Self::Raw(cf, key) => view.get(*cf, key).ok()?.map_or(0, |value| value.len()),
            Self::RawScan(space, range) => {
                let first = RawRange { limit: SCAN_PAIRS_MAX.min(range.limit), ..range.clone() };
                raw_step(view, (*space, 0), &first, SCAN_BYTES_MAX).ok()?.0.iter().map(|(_, value)| value.len()).sum()
            }
        })
    }
}

/// The measured duration of cache misses, and the limit of the prefetches in flight.
#[derive(Debug)]
pub(super) struct ColdReads {
    /// A moving average, which also decays with the number of requests. Concurrent updates may be lost.
    miss_us: AtomicU32,
    slots: Arc<Semaphore>,
    prefetches: IntCounter,
}

impl Default for ColdReads {
    fn default() -> Self {
        let help = "Requests whose cache misses were read off the request thread.";
        let prefetches = IntCounter::new("nokv_prefetches_total", help).expect("the name is valid");
        Self { miss_us: AtomicU32::new(0), slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX)), prefetches }
    }
}

impl ColdReads {
    /// Counts a request, and returns whether to probe it.
    fn should_probe(&self) -> bool {
        let miss_us = self.miss_us.load(Ordering::Relaxed);
        if REQUESTS.replace((REQUESTS.get() + 1) % SAMPLE_EVERY) != 0 {
            return miss_us >= SLOW_US;
        }
        if miss_us >= SLOW_US {
            self.miss_us.store(miss_us - miss_us / 64, Ordering::Relaxed);
        }
        true
    }

    /// Runs `misses` on another thread, and measures their duration. They return the bytes that they have read.
    async fn load(&self, count: usize, misses: impl FnOnce() -> usize + Send + 'static) {
        self.prefetches.inc();
        let slot = self.slots.clone().acquire_owned().await;
        let duration = crate::blocking::run(move || {
            let (_slot, began) = (slot, Instant::now());
            // A large value takes about a nanosecond per byte even if the page cache has it.
            let copying = Duration::from_nanos(misses() as u64);
            began.elapsed().saturating_sub(copying)
        });
        let each_us = duration.await.unwrap_or_default().as_micros() / count as u128;
        let sample_us = u32::try_from(each_us).unwrap_or(u32::MAX).min(SAMPLE_US_MAX);
        self.miss_us.store((self.miss_us.load(Ordering::Relaxed) * 7 + sample_us) / 8, Ordering::Relaxed);
    }
}

impl<E: Engine> Executor<E> {
    /// The metrics of the read pool and of prefetches.
    #[doc(hidden)]
    pub fn read_collectors(&self) -> Vec<Box<dyn Collector>> {
        let mut collectors = self.read_pool.collectors();
        collectors.push(Box::new(self.cold_reads.prefetches.clone()));
        collectors
    }

    pub(super) async fn prefetch_values(&self, keys: &[Key], read: &ReadPoint) {
        self.prefetch(|| keys.iter().map(|key| Lookup::Value(Get { key: key.clone(), read: read.clone() }))).await;
    }

    /// `scan` must be clipped to its region.
    pub(super) async fn prefetch_scan(&self, scan: &RegionScan) {
        self.prefetch(|| [Lookup::Scan(scan.clone())]).await;
    }

    pub(super) async fn prefetch_raw(&self, space: RawSpace, keys: &[impl AsRef<[u8]> + Sync]) {
        self.prefetch(|| keys.iter().map(|key| Lookup::Raw(space.cf(), Bytes::copy_from_slice(key.as_ref())))).await;
    }

    /// `range` must be clipped to its region.
    pub(super) async fn prefetch_raw_scan(&self, space: RawSpace, range: &RawRange) {
        self.prefetch(|| [Lookup::RawScan(space, range.clone())]).await;
    }

    /// Call this before taking the command's latches.
    pub(super) async fn prefetch_conflicts(&self, region: RegionId, command: &impl WriteCommand) {
        let lookups = || {
            let leader_ts = Leadership::here(&self.raftstore, region).and_then(|it| self.commit_order.leader_ts(it));
            let keys = command.checked_keys(self.commit_order.known_records(leader_ts)).cloned();
            let read = ReadPoint::snapshot(Timestamp::MAX);
            keys.map(move |key| match command.reads() {
                true => Lookup::Value(Get { key, read: read.clone() }),
                false => Lookup::NewestCommit(key),
            })
        };
        self.prefetch(lookups).await;
    }

    async fn prefetch<I: IntoIterator<Item = Lookup>>(&self, lookups: impl FnOnce() -> I) {
        // The values that a prefetch reads do not count against the memory for responses.
        let is_probed = self.cold_reads.should_probe() && !self.is_memory_short();
        let misses = if is_probed { self.probe(lookups()) } else { Vec::new() };
        if !misses.is_empty() {
            let (engine, count) = (self.raftstore.engine().clone(), misses.len());
            let run = move || {
                let view = engine.view();
                // After a failure, the request's own read reports the error.
                misses.iter().map_while(|lookup| lookup.run(&view)).sum()
            };
            // The box keeps this future out of the future of every request.
            Box::pin(self.cold_reads.load(count, run)).await;
        }
    }

    /// Returns the lookups that would read a file.
    fn probe(&self, lookups: impl IntoIterator<Item = Lookup>) -> Vec<Lookup> {
        let (engine, mut view) = (self.raftstore.engine(), None);
        let is_in_read_cache = |lookup: &Lookup| match (lookup, engine.read_cache()) {
            (Lookup::Value(get), Some(cache)) => cached_value(cache, &get.key, get.read.version).is_some(),
            _ => false,
        };
        let is_miss = |lookup: &Lookup| {
            let view = view.get_or_insert_with(|| engine.probe_view());
            view.as_ref().is_some_and(|view| !is_in_read_cache(lookup) && lookup.run(view).is_none())
        };
        lookups.into_iter().take(KEYS_MAX).filter(is_miss).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_requests_are_probed_only_after_several_slow_misses() {
        let reads = ColdReads::default();
        let probed = |requests| (0..requests).filter(|_| reads.should_probe()).count();
        assert_eq!(probed(640), 10);
        let caller = std::thread::current().id();
        let slow_miss = move || {
            assert_ne!(std::thread::current().id(), caller);
            std::thread::sleep(Duration::from_millis(2));
            0
        };
        reads.load(1, slow_miss).await;
        assert_eq!(probed(640), 10);
        for _ in 0..8 {
            reads.load(1, slow_miss).await;
        }
        assert_eq!(probed(640), 640);
        probed(6_400);
        assert_eq!(probed(640), 10, "the slow misses are forgotten");
    }
}

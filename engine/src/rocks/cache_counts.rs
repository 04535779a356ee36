//! Hits and misses of the block cache. RocksDB always counts them for each thread, and they are added up here whenever
//! a view ends. Its own statistics for a whole database would cost every read a dozen atomic additions.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::perf::{PerfContext, PerfMetric};

thread_local! {
    /// RocksDB's counters of this thread, and how much of them has been added up.
    static THREAD: (PerfContext, [Cell<u64>; 2]) = Default::default();
}

/// Deleted entries that iterators have passed on this thread.
pub(crate) fn tombstones_passed() -> u64 {
    THREAD.try_with(|(context, _)| context.metric(PerfMetric::InternalDeleteSkippedCount)).unwrap_or_default()
}

/// The blocks that reads found in the cache, and those that they read from a file.
#[derive(Debug, Default)]
pub(super) struct CacheCounts {
    pub(super) hits: AtomicU64,
    pub(super) misses: AtomicU64,
}

impl CacheCounts {
    /// Adds what this thread has read since its last call.
    pub(super) fn add_thread(&self) {
        // It fails only while the thread ends.
        let _ = THREAD.try_with(|(context, [hits, misses])| {
            let add = |metric, added: &Cell<u64>, total: &AtomicU64| {
                let count = context.metric(metric);
                let new = count.saturating_sub(added.replace(count));
                if new > 0 {
                    total.fetch_add(new, Ordering::Relaxed);
                }
            };
            add(PerfMetric::BlockCacheHitCount, hits, &self.hits);
            add(PerfMetric::BlockReadCount, misses, &self.misses);
        });
    }
}

//! A count of the work that reads have caused on the calling thread. Unlike a time, it is the same on a busy machine,
//! so tests can assert how the cost of an operation grows.

use std::cell::Cell;

thread_local! {
    static IN_MEMORY: Cell<u64> = const { Cell::new(0) };
}

/// The steps that the calling thread has taken in any engine so far: lookups, seeks, and records that a cursor has
/// passed, including the tombstones and replaced records that RocksDB hides. Only differences have a meaning.
pub fn steps() -> u64 {
    IN_MEMORY.get() + in_rocksdb()
}

/// Counts one lookup, seek or move in a map in memory.
pub(crate) fn count() {
    IN_MEMORY.set(IN_MEMORY.get() + 1);
}

#[cfg(feature = "rocksdb")]
fn in_rocksdb() -> u64 {
    use rocksdb::perf::{PerfContext, PerfMetric};
    let context = PerfContext::default();
    let metrics = [
        PerfMetric::GetFromMemtableCount,
        PerfMetric::SeekChildSeekCount,
        PerfMetric::InternalKeySkippedCount,
        PerfMetric::InternalDeleteSkippedCount,
        PerfMetric::InternalRecentSkippedCount,
    ];
    metrics.into_iter().map(|metric| context.metric(metric)).sum()
}

#[cfg(not(feature = "rocksdb"))]
fn in_rocksdb() -> u64 {
    0
}

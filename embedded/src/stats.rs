//! Figures of an open store.
//! They are counted since it was opened.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange};
use nokv_percolator::Timestamp;
use parking_lot::Mutex;

use crate::store::Store;
use crate::{Error, Result};

/// Statistics of a store; see [`Db::stats`](crate::Db::stats).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Transactions committed since the store was opened.
    pub commits: u64,
    /// Transactions refused with [`Error::Conflict`].
    pub conflicts: u64,
    /// Lookups of single keys, also within scans, that the cache of newest versions answered
    /// ([`Builder::newest_versions_bytes`](crate::Builder::newest_versions_bytes)).
    pub cached_reads: u64,
    /// The most frequently written keys, at most ten, each with its share of all writes in percent. Based on a sample
    /// of the last few thousand writes, so keys below 2 percent are not listed.
    pub most_written: Vec<(Bytes, u8)>,
    /// Old versions removed.
    pub collected: u64,
    /// Open transactions, snapshots and ranges.
    pub readers: usize,
    /// Age of the reader with the oldest snapshot: versions overwritten since then use disk space until it is dropped.
    pub oldest_reader: Option<Duration>,
    /// Timestamp of the last commit.
    pub newest: Timestamp,
    /// The oldest timestamp that can still be read.
    pub safe_point: Timestamp,
    /// Approximate size of all versions in the directory's tables, in bytes. What was written last is still in the
    /// log, so a new store shows 0 for some megabytes.
    pub bytes: u64,
    /// The first damage or disk error that a commit or background work has met. Garbage collection and expiry stop at
    /// one until the store is reopened; periodic syncs go on.
    pub failure: Option<Error>,
}

/// What is counted.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) commits: AtomicU64,
    pub(crate) conflicts: AtomicU64,
    /// Keys committed, and the size of their records.
    pub(crate) records: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    pub(crate) collected: AtomicU64,
    pub(crate) failure: Mutex<Option<Error>>,
}

impl<E: Engine> Store<E> {
    /// The figures of now.
    ///
    /// # Errors
    /// If the engine cannot estimate its size.
    pub(crate) fn stats(&self) -> Result<Stats> {
        let most_written = self.committer.lock().written.most()?;
        let (readers, oldest_reader) = self.readers.count_and_age();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Ok(Stats {
            commits: load(&self.counters.commits),
            conflicts: load(&self.counters.conflicts),
            most_written: most_written.into_iter().map(|(key, share)| (self.spaces.shown(key), share)).collect(),
            cached_reads: self.engine.read_cache().map_or(0, |cache| cache.statistics().hits),
            collected: load(&self.counters.collected),
            readers,
            oldest_reader,
            newest: self.published(),
            safe_point: self.readers.safe_point(),
            bytes: self.engine.estimate(KeyRange::ALL)?.bytes,
            failure: self.counters.failure.lock().clone(),
        })
    }
}

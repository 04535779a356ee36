//! Options of a store, and opening it with them.
//! All may differ from one opening to the next.

use std::path::PathBuf;
use std::time::Duration;

use nokv_engine::{Engine, RocksEngine, RocksOptions};

use crate::{Db, Error, Result};

/// The shortest interval of background work. A shorter one would keep an idle store's thread busy.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// When a commit returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// Once it is on disk: neither `kill -9` nor a power cut loses it. Commits at the same time share one sync.
    #[default]
    Sync,
    /// Once the operating system has it: `kill -9` does not lose it, but a power failure may lose about the last second
    /// ([`Builder::sync_interval`]). What survives is a prefix of the commits, each complete.
    Buffered,
}

/// The isolation level of transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Snapshot isolation, as in a cluster: a transaction reads one snapshot, and commits unless another has committed
    /// a key that it writes or locks.
    #[default]
    Snapshot,
    /// Transactions behave as if they ran one at a time, in commit order: a commit fails if another transaction has
    /// since written a key or range that it read, including missing keys, or if an entry that it read has expired.
    /// Costs memory for read and write sets, and causes more conflicts. In a cluster,
    /// use `nokv_client::Client::with_isolation`.
    Serializable,
}

/// Options of a store; see [`Db::builder`].
#[derive(Clone, Debug)]
#[must_use = "a builder has no effect until `open` is called"]
pub struct Builder {
    path: PathBuf,
    rocks: RocksOptions,
    options: Options,
}

/// Options that do not depend on the engine.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// Where temporary files go: the store's own directory, if it has one that is written to.
    pub(crate) directory: Option<PathBuf>,
    pub(crate) durability: Durability,
    pub(crate) isolation: Isolation,
    pub(crate) recent_commits_bytes: usize,
    pub(crate) sync_interval: Duration,
    pub(crate) history: Duration,
    pub(crate) sweep_interval: Duration,
    pub(crate) snapshot_age_max: Option<Duration>,
    pub(crate) retry_for: Duration,
    pub(crate) write_wait: Duration,
    pub(crate) newest_versions_bytes: usize,
    pub(crate) key_writes_max: Option<u32>,
    pub(crate) transaction_keys_max: usize,
    pub(crate) transaction_bytes_max: usize,
    /// What the clocks show instead of the machine's.
    #[cfg(test)]
    pub(crate) clock_ms: Option<std::sync::Arc<std::sync::atomic::AtomicU64>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            directory: None,
            durability: Durability::Sync,
            isolation: Isolation::Snapshot,
            recent_commits_bytes: 64 << 20,
            sync_interval: Duration::from_secs(1),
            history: Duration::ZERO,
            sweep_interval: Duration::from_secs(60),
            snapshot_age_max: None,
            retry_for: Duration::from_secs(10),
            write_wait: Duration::from_secs(10),
            newest_versions_bytes: 16 << 20,
            key_writes_max: None,
            transaction_keys_max: 100_000,
            transaction_bytes_max: 64 << 20,
            #[cfg(test)]
            clock_ms: None,
        }
    }
}

impl Builder {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, rocks: RocksOptions::default(), options: Options::default() }
    }

    /// Durability of commits that do not choose their own. Default [`Durability::Sync`].
    pub fn durability(mut self, durability: Durability) -> Self {
        self.options.durability = durability;
        self
    }

    /// The isolation level of transactions. Default [`Isolation::Snapshot`].
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.options.isolation = isolation;
        self
    }

    /// Memory limit in bytes for tracking the keys committed since the oldest open transaction began, with
    /// [`Isolation::Serializable`]. A transaction that began before the oldest tracked commit gets
    /// [`Error::TransactionTooOld`] if it has read anything. Default 64 MiB, enough for about 350,000 short keys.
    pub fn recent_commits_bytes(mut self, bytes: usize) -> Self {
        self.options.recent_commits_bytes = bytes;
        self
    }

    /// Interval at which commits with [`Durability::Buffered`] are synced to disk. Default 1 s, at least 10 ms.
    pub fn sync_interval(mut self, interval: Duration) -> Self {
        self.options.sync_interval = interval.max(INTERVAL_MIN);
        self
    }

    /// How far back [`Db::snapshot_at`] can read. All versions within that period use disk space. Default: zero.
    pub fn history(mut self, history: Duration) -> Self {
        self.options.history = history;
        self
    }

    /// Interval at which expired entries of spaces are deleted, if there may be any. They are invisible in the
    /// meantime. Default 1 min, at least 10 ms.
    pub fn sweep_interval(mut self, interval: Duration) -> Self {
        self.options.sweep_interval = interval.max(INTERVAL_MIN);
        self
    }

    /// Maximum age of a snapshot, transaction or range; a forgotten one retains every version overwritten since. It
    /// expires within a second of this age, and then returns [`Error::SnapshotEnded`]. Default: unlimited.
    pub fn snapshot_age_max(mut self, age: Duration) -> Self {
        self.options.snapshot_age_max = Some(age);
        self
    }

    /// How long [`Db::update`] retries on conflicts. Default 10 s.
    pub fn retry_for(mut self, time: Duration) -> Self {
        self.options.retry_for = time;
        self
    }

    /// How long a commit waits during a write stall before it fails with [`Error::Busy`]. Default 10 s.
    pub fn write_wait(mut self, time: Duration) -> Self {
        self.options.write_wait = time;
        self
    }

    /// Maximum commits of one key per second; further commits fail with [`Error::HotKey`]. Default: unlimited.
    pub fn key_writes_max(mut self, per_second: u32) -> Self {
        self.options.key_writes_max = Some(per_second);
        self
    }

    /// Maximum number of keys that a transaction may write. Default 100,000, as in a cluster.
    pub fn transaction_keys_max(mut self, keys: usize) -> Self {
        self.options.transaction_keys_max = keys;
        self
    }

    /// Maximum bytes of keys and values that a transaction may write. Default 64 MiB, as in a cluster.
    pub fn transaction_bytes_max(mut self, bytes: usize) -> Self {
        self.options.transaction_bytes_max = bytes;
        self
    }

    /// Size of the block cache, in bytes. Default 256 MiB.
    pub fn cache_bytes(mut self, bytes: usize) -> Self {
        self.rocks.block_cache_bytes = bytes;
        self
    }

    /// Size of the cache of newest versions, in bytes. [`Db::get`] and transactions read a cached key many times
    /// faster, because they skip the search on disk and in the block cache. Values larger than 1/128 of the cache are
    /// not cached. [`Stats::cached_reads`](crate::Stats::cached_reads) shows whether it helps. Default 16 MiB. 0
    /// disables it; a read then also walks the lock records that `get_for_update` has left on its key.
    pub fn newest_versions_bytes(mut self, bytes: usize) -> Self {
        self.options.newest_versions_bytes = bytes;
        self
    }

    /// Advanced RocksDB options.
    pub fn rocks(mut self, options: RocksOptions) -> Self {
        self.rocks = options;
        self
    }

    /// Opens the store in an existing engine; see [`Db::over`].
    #[doc(hidden)]
    pub fn over<E: Engine>(self, engine: E) -> Result<Db<E>> {
        Db::on_engine(engine, self.options)
    }

    /// Opens the directory, creating it if it does not exist. A relative path is resolved once, by this call.
    ///
    /// # Errors
    /// [`Error::InUse`], [`Error::BelongsToCluster`], or [`Error::Open`] with the reason; [`Error::Disk`] and
    /// [`Error::Corrupt`], which names the damaged file: the directory has not been changed then.
    pub fn open(self) -> Result<Db> {
        let engine = RocksEngine::open_embedded(&self.path, &self.rocks)?;
        let options = Options { directory: std::path::absolute(&self.path).ok(), ..self.options.clone() };
        self.explain(Db::on_engine(engine, options))?.reclaiming()
    }

    /// Opens the directory read-only. Any number of processes may do so at the same time, but not while one has it open
    /// for writing.
    ///
    /// # Errors
    /// As [`Builder::open`]; a missing directory is not created.
    pub fn open_read_only(self) -> Result<Db> {
        let engine = RocksEngine::open_read_only(&self.path, &self.rocks)?;
        self.explain(Db::reading(engine, self.options.clone()))
    }

    /// Names the directory.
    fn explain(&self, opened: Result<Db>) -> Result<Db> {
        opened.map_err(|error| match error {
            Error::BelongsToCluster { store, cluster, .. } => {
                Error::BelongsToCluster { path: self.path.display().to_string(), store, cluster }
            }
            other => other,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_intervals_still_let_the_background_thread_sleep() {
        let options = Db::builder("").sync_interval(Duration::ZERO).sweep_interval(Duration::ZERO).options;
        assert_eq!((options.sync_interval, options.sweep_interval), (INTERVAL_MIN, INTERVAL_MIN));
    }
}

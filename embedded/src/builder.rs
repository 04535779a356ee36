//! Options of a store, and opening it with them.
//! All may differ from one opening to the next.

use std::path::PathBuf;
use std::time::Duration;

use nokv_engine::{Engine, RocksEngine, RocksOptions};

use crate::{Db, Error, Result};

/// When a commit returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// Once it is on disk: neither `kill -9` nor a power cut loses it. Commits at the same time share one sync.
    #[default]
    Sync,
    /// Once the operating system has it: `kill -9` does not lose it, a power cut about the last second
    /// ([`Builder::sync_interval`]). What survives is a state that there was: the first so many commits, whole.
    Buffered,
}

/// What transactions notice of one another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Each reads one moment, and commits unless another has committed what it writes or locks. As in a cluster.
    #[default]
    Snapshot,
    /// As if they had run one after the other, in the order of their commits: what one has read, keys and ranges,
    /// absent keys included, must not have been committed by another since. Costs memory for what they read and commit,
    /// and conflicts. A cluster does not have it: there, read with `get_for_update` what a decision rests on.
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

    /// What transactions notice of one another. Default [`Isolation::Snapshot`].
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.options.isolation = isolation;
        self
    }

    /// Memory for the keys that were committed since the oldest open transaction began, with
    /// [`Isolation::Serializable`], in bytes. One that began before what there is room for gets
    /// [`Error::TransactionTooOld`] if it has read anything. Default 64 MiB, for about 350,000 short keys.
    pub fn recent_commits_bytes(mut self, bytes: usize) -> Self {
        self.options.recent_commits_bytes = bytes;
        self
    }

    /// Interval at which commits with [`Durability::Buffered`] are brought to disk. Default 1 s.
    pub fn sync_interval(mut self, interval: Duration) -> Self {
        self.options.sync_interval = interval;
        self
    }

    /// How far back [`Db::snapshot_at`] can read. Every version of that time takes space. Default: not at all.
    pub fn history(mut self, history: Duration) -> Self {
        self.options.history = history;
        self
    }

    /// Interval at which entries of spaces that have expired are removed, if there may be any. Nobody sees them
    /// meanwhile. Default 1 min.
    pub fn sweep_interval(mut self, interval: Duration) -> Self {
        self.options.sweep_interval = interval;
        self
    }

    /// Longest time for which a snapshot, a transaction or a range may be kept: a forgotten one keeps all that is
    /// overwritten since. Up to a second later it ends, and its user gets [`Error::SnapshotEnded`]. Default: any.
    pub fn snapshot_age_max(mut self, age: Duration) -> Self {
        self.options.snapshot_age_max = Some(age);
        self
    }

    /// How long [`Db::update`] begins again while others are first. Default 10 s.
    pub fn retry_for(mut self, time: Duration) -> Self {
        self.options.retry_for = time;
        self
    }

    /// How long a commit waits while the disk cannot keep up, before it gets [`Error::Busy`]. Default 10 s.
    pub fn write_wait(mut self, time: Duration) -> Self {
        self.options.write_wait = time;
        self
    }

    /// Most commits of one key in a second: others get [`Error::HotKey`]. Default: any number.
    pub fn key_writes_max(mut self, per_second: u32) -> Self {
        self.options.key_writes_max = Some(per_second);
        self
    }

    /// Most keys that a transaction may write. Default 100,000, as in a cluster.
    pub fn transaction_keys_max(mut self, keys: usize) -> Self {
        self.options.transaction_keys_max = keys;
        self
    }

    /// Most bytes of keys and values that a transaction may write. Default 64 MiB, as in a cluster.
    pub fn transaction_bytes_max(mut self, bytes: usize) -> Self {
        self.options.transaction_bytes_max = bytes;
        self
    }

    /// Size of the cache of blocks read, in bytes. Default 256 MiB.
    pub fn cache_bytes(mut self, bytes: usize) -> Self {
        self.rocks.block_cache_bytes = bytes;
        self
    }

    /// Size of the cache of newest versions, in bytes. A key that is in it is read many times faster, by [`Db::get`]
    /// and by transactions alike, since a version has to be searched for on disk and in the cache of blocks. Values
    /// that would take more than a 128th of it are not kept. [`Stats::cached_reads`](crate::Stats::cached_reads) shows
    /// whether it helps. Default 16 MiB; 0: none.
    pub fn newest_versions_bytes(mut self, bytes: usize) -> Self {
        self.options.newest_versions_bytes = bytes;
        self
    }

    /// All options of RocksDB, for those who know it.
    pub fn rocks(mut self, options: RocksOptions) -> Self {
        self.rocks = options;
        self
    }

    /// Opens what an engine holds; see [`Db::over`].
    #[doc(hidden)]
    pub fn over<E: Engine>(self, engine: E) -> Result<Db<E>> {
        Db::on_engine(engine, self.options)
    }

    /// Opens the directory, which is made if it is missing. A relative path is resolved once, here.
    ///
    /// # Errors
    /// [`Error::InUse`], [`Error::BelongsToCluster`], or [`Error::Open`] with the reason; [`Error::Disk`] and
    /// [`Error::Corrupt`], which names the damaged file: the directory has not been changed then.
    pub fn open(self) -> Result<Db> {
        let engine = RocksEngine::open_embedded(&self.path, &self.rocks)?;
        let options = Options { directory: std::path::absolute(&self.path).ok(), ..self.options.clone() };
        self.explain(Db::on_engine(engine, options))?.reclaiming()
    }

    /// Opens the directory to read only: nothing in it changes. Any number of processes may do so at the same time, but
    /// none beside one that writes.
    ///
    /// # Errors
    /// As [`Builder::open`]; a missing directory is not made.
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

//! [`RocksEngine`], a handle to an open database. The database is closed, and its directory unlocked, when the last
//! handle and the last view are dropped.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::{Cache, ColumnFamily, DB, Options, WriteOptions};

use super::cache_counts::CacheCounts;
use super::error::from_rocks;
use super::families;
use super::flusher::Flusher;
use super::options::RocksOptions;
use super::reclaimer::Reclaimer;
use super::summary_file::Saver;
use super::view::RocksView;
use super::write_back::{DeferredWrites, Published, WriteBackBuffer};
use crate::failure::Failure;
use crate::marker::Lock;
use crate::watermark::Watermark;
use crate::{Cf, Engine, Importer, KeyRange, RangeEstimate, ReadCache, Result, WriteBatch};

/// An [`Engine`] on RocksDB. Clones share the database.
#[derive(Clone)]
pub struct RocksEngine {
    pub(super) shared: Arc<Shared>,
}

/// State shared by handles and views.
pub(super) struct Shared {
    pub(super) db: Arc<DB>,
    pub(super) flusher: Flusher,
    pub(super) reclaimer: Reclaimer,
    /// Saves the range summaries. `None` unless the database was opened for a node.
    pub(super) saver: Mutex<Option<Saver>>,
    pub(super) failure: Failure,
    /// The writer's state. The mutex serializes writes.
    pub(super) writer: Mutex<Writer>,
    /// The write-back buffer that readers see.
    pub(super) published: RwLock<Published>,
    /// Options of unsynced writes, created once.
    pub(super) unsynced: WriteOptions,
    /// Options for unsynced writes that fail instead of waiting during a write stall.
    pub(super) no_slowdown: WriteOptions,
    /// The database's options, which imports also use to build their tables.
    pub(super) options: RocksOptions,
    pub(super) cache: Cache,
    pub(super) cache_counts: CacheCounts,
    pub(super) read_cache: ReadCache,
    /// How much is known to be on disk; see `synced.rs`.
    pub(super) watermark: Watermark,
    /// The file locks on the directory's marker file and on the markers that it replaced, if files can be locked.
    /// This is the last field, so it is dropped last.
    pub(super) locks: Mutex<Vec<Lock>>,
}

/// The writer's state outside RocksDB.
#[derive(Debug, Default)]
pub(super) struct Writer {
    pub(super) buffer: WriteBackBuffer,
    pub(super) deferred: DeferredWrites,
}

impl Drop for Shared {
    fn drop(&mut self) {
        // The Raft log also contains the deferred writes, so this only saves replay work at the next start. A closed
        // engine has already written them.
        let _ = self.try_write_deferred();
        // If this fails, the watermark is still a valid lower bound.
        let _ = self.failure.check().and_then(|()| self.note_manifest());
        // The flusher and the reclaimer are joined next. Cancel the background work that they may be waiting for.
        self.db.cancel_all_background_work(false);
    }
}

impl Shared {
    /// RocksDB's handle of a column family that every directory has.
    pub(super) fn family(&self, cf: Cf) -> &ColumnFamily {
        self.family_if_any(cf).expect("the database was opened with every column family of its format and drops none")
    }

    /// RocksDB's handle of a column family, or `None` if the directory's format predates that column family.
    pub(super) fn family_if_any(&self, cf: Cf) -> Option<&ColumnFamily> {
        self.db.cf_handle(cf.name())
    }

    /// The options of a column family.
    pub(super) fn family_options(&self, cf: Cf) -> Result<Options> {
        families::family_options(cf, &self.options, &self.cache).map_err(from_rocks)
    }
}

impl Engine for RocksEngine {
    type View = RocksView;

    fn require_release(&self, release: &str) -> Result<()> {
        let directory = self.shared.db.path();
        crate::marker::require(directory, release, &mut self.shared.locks.lock())
            .map_err(|error| crate::Error::Disk(format!("failed to update {}/NOKV: {error}", directory.display())))
    }

    fn read_cache(&self) -> Option<&ReadCache> {
        Some(&self.shared.read_cache)
    }

    fn view(&self) -> RocksView {
        RocksView::new(Arc::clone(&self.shared))
    }

    fn probe_view(&self) -> Option<RocksView> {
        Some(self.view().into_probe())
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(found) = self.shared.published.read().now.get(cf, key) {
            return Ok(found);
        }
        let Some(family) = self.shared.family_if_any(cf) else { return Ok(None) };
        let pinned = self.shared.db.get_pinned_cf(family, key).map_err(from_rocks)?;
        Ok(pinned.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn write(&self, batch: &WriteBatch, sync: bool) -> Result<()> {
        self.shared.write(batch, sync)
    }

    fn try_write(&self, batch: &WriteBatch) -> Result<bool> {
        self.shared.try_write(batch)
    }

    fn importer(&self, name: &str) -> Result<Box<dyn Importer>> {
        self.begin_import(name)
    }

    fn ingest(&self, name: &str, clear: &[KeyRange<'_>]) -> Result<()> {
        self.replace(name, clear)
    }

    fn discard_import(&self, name: &str) -> Result<()> {
        self.remove_import(name)
    }

    fn imports(&self) -> Result<Vec<String>> {
        self.finished_imports()
    }

    fn clear_range(&self, range: KeyRange<'_>) -> Result<()> {
        self.clear(range)
    }

    fn estimate(&self, range: KeyRange<'_>) -> Result<RangeEstimate> {
        self.estimate_range(range)
    }
}

impl fmt::Debug for RocksEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksEngine").field("path", &self.shared.db.path()).finish_non_exhaustive()
    }
}

//! Shutdown: flushing and closing.
//! None of it is needed for durability, which the write-ahead log gives.

use rocksdb::FlushOptions;

use super::engine::RocksEngine;
use super::error::from_rocks;
use crate::{Cf, Result};

impl RocksEngine {
    /// Writes all write buffers out as tables, and waits for it. Not needed for durability, which the log gives;
    /// it shortens the next start.
    ///
    /// # Errors
    /// [`crate::Error::Disk`]; the engine then accepts no further writes.
    pub fn flush(&self) -> Result<()> {
        self.shared.write_deferred()?;
        let families: Vec<_> = Cf::ALL.into_iter().filter_map(|cf| self.shared.family_if_any(cf)).collect();
        let flushed = self.shared.db.flush_cfs_opt(&families, &FlushOptions::default());
        flushed.map_err(|error| self.shared.failure.remember(from_rocks(error)))
    }

    /// Writes the write buffer of `cf` out, and waits for it.
    ///
    /// # Errors
    /// As [`RocksEngine::flush`].
    pub fn flush_cf(&self, cf: Cf) -> Result<()> {
        self.shared.write_deferred()?;
        let Some(family) = self.shared.family_if_any(cf) else { return Ok(()) };
        let flushed = self.shared.db.flush_cf_opt(family, &FlushOptions::default());
        flushed.map_err(|error| self.shared.failure.remember(from_rocks(error)))
    }

    /// Ends writing on every clone (it answers [`crate::Error::Closed`] from now on), puts on disk what was written,
    /// and waits until background work has stopped. Reads go on. The directory is free for another process when the
    /// last clone and the last view are dropped.
    ///
    /// # Errors
    /// [`crate::Error::Disk`] if the last sync failed, or the earlier failure that ended writing; closed all the same.
    pub fn close(&self) -> Result<()> {
        let synced = self.shared.write_deferred_and_close().and_then(|()| self.shared.sync_wal_on_close());
        self.shared.db.cancel_all_background_work(true);
        self.shared.reclaimer.stop();
        *self.shared.saver.lock() = None;
        synced
    }
}

impl super::engine::Shared {
    /// As a sync, but its error is not lost behind the failure that closing has recorded already.
    fn sync_wal_on_close(&self) -> Result<()> {
        let sequence = self.db.latest_sequence_number();
        self.db.flush_wal(true).map_err(from_rocks)?;
        self.note_sequence(sequence);
        self.note_manifest()
    }
}

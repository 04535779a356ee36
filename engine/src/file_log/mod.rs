//! The Raft log in dedicated files, separate from the data engine. A synced append is one write to a preallocated file,
//! with no change of file metadata. Compaction does no work on the old files until they are recycled.
//!
//! ```text
//!   write(ops) ─► record ─► in-memory tail of the log ─(sync)─► one direct write of whole pages
//!                   └─► index: (group, entry index) ─► (file, offset)
//!
//!   files, oldest first:  [ header │ record record … ] [ header │ … ] [ header │ record …    ] ◄─ appends
//!                              │ keeper: moves the live records to the end of the log, zeroes the header
//!                              └────────────────────────────────► spare file, reused later
//! ```
//!
//! A record is *live* while the index refers to it. The *keeper* is the background thread that preallocates files and
//! recycles old ones.
//!
//! # Invariants
//! 1. Records are numbered consecutively, and a file is completely on disk before the next file is written. A crash
//!    therefore leaves a prefix of the log, which ends before the first torn or missing record.
//! 2. Checksums depend on a random salt that is chosen for each use of a file, and a restarted log never appends to a
//!    file of an earlier run. Bytes left by a crash or by an earlier use are therefore never mistaken for a record.
//! 3. Only the oldest file is recycled, and only after its live records have been moved and synced. A record always
//!    comes after the records that it overrides, so recycling never makes an overridden record live again.
//! 4. Pages are written whole. Rewriting a partly filled page does not change its synced bytes.
//! 5. The watermark holds the number after that of the last synced record, and the numbers of the oldest and newest
//!    files. The watermark is synced before the oldest file is recycled.

mod file;
mod index;
mod keep;
mod log;
mod open;
mod record;
mod salvage;
mod tail;

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;

use crate::raft_log::MISSING;
use crate::separate_raft_log::sync_data_first;
use crate::watermark::Location;
use crate::{Engine, Error, LogBatch, LogEntry, RaftLog, Result};
use log::Log;
pub use open::RecoveredLog;
pub use salvage::{raft_log_file, salvage_raft_log};

/// Options of a [`FileRaftLog`].
#[derive(Clone, Debug)]
pub struct FileLogOptions {
    /// The size of a file in bytes: a multiple of 4,096 below 4 GiB. The log uses about five files or three times the
    /// size of its live records, whichever is larger. Default 16 MiB.
    pub file_bytes: u64,
}

impl Default for FileLogOptions {
    fn default() -> Self {
        Self { file_bytes: 16 << 20 }
    }
}

/// A [`RaftLog`] in files, for regions whose data is in `E`. The data writes of a batch are synced before its log
/// records are written.
#[derive(Debug)]
pub struct FileRaftLog<E: Engine> {
    data: E,
    log: Arc<Log>,
    keeper: Option<JoinHandle<()>>,
}

impl<E: Engine> FileRaftLog<E> {
    /// Opens or creates the log in `directory`, for regions whose data is in `data`. Reads the whole log. No other
    /// process may use the directory.
    ///
    /// # Errors
    /// [`Error::Open`] if the directory is not a NoKV Raft log, [`Error::Disk`] on an I/O error, and [`Error::Corrupt`]
    /// or [`Error::CorruptFile`] if synced data is missing.
    pub fn open(directory: impl AsRef<Path>, options: &FileLogOptions, data: E) -> Result<Self> {
        Self::resume(RecoveredLog::at(Location::of(directory.as_ref())?)?, options, data)
    }

    /// Opens a log that has been read and checked already.
    ///
    /// # Errors
    /// [`Error::Open`] if its directory cannot be created, [`Error::Disk`].
    pub fn resume(recovered: RecoveredLog, options: &FileLogOptions, data: E) -> Result<Self> {
        let log = Arc::new(recovered.open(options.clone())?);
        let kept = Arc::clone(&log);
        let thread = std::thread::Builder::new().name("raft-log".to_owned()).spawn(move || keep::keep(&kept));
        let keeper = thread.map_err(|error| Error::Disk(format!("raft log: failed to start a thread: {error}")))?;
        Ok(Self { data, log, keeper: Some(keeper) })
    }
}

impl<E: Engine> RaftLog for FileRaftLog<E> {
    fn write(&self, batch: &LogBatch, sync: bool) -> Result<()> {
        sync_data_first(&self.data, batch, false)?;
        self.log.write(&batch.ops, sync)
    }

    fn write_presynced(&self, batch: &LogBatch, sync: bool) -> Result<()> {
        sync_data_first(&self.data, batch, true)?;
        self.log.write(&batch.ops, sync)
    }

    fn entries(&self, group: u64, low: u64, high: u64, bytes_max: u64) -> Result<Vec<LogEntry>> {
        self.log.entries(group, low, high, bytes_max)
    }

    fn state(&self, group: u64) -> Result<Option<Bytes>> {
        Ok(self.log.state.lock().index.state(group))
    }

    fn bounds(&self, group: u64) -> Result<Option<(u64, u64)>> {
        Ok(self.log.state.lock().index.bounds(group))
    }

    fn sizes(&self, group: u64, low: u64, high: u64) -> Result<Vec<usize>> {
        if low >= high {
            return Ok(Vec::new());
        }
        let slots = self.log.state.lock().index.slots(group, low, high, u64::MAX).ok_or(MISSING)?;
        Ok(slots.iter().map(|slot| slot.len as usize).collect())
    }
}

impl<E: Engine> Drop for FileRaftLog<E> {
    fn drop(&mut self) {
        self.log.state.lock().is_closing = true;
        self.log.work.notify_one();
        if let Some(keeper) = self.keeper.take() {
            // If the thread panicked, the message has already been printed to standard error.
            let _ = keeper.join();
        }
        // The error can be ignored, because unsynced writes were never reported as durable.
        let _ = self.log.sync_all();
    }
}

//! A Raft log in its own engine, separate from the data engine. The simulator uses it to model two disks that lose
//! their unsynced writes independently.
//!
//! Writes that span both engines must therefore be ordered. The data of a batch is synced before its log records are
//! written, and applied data is synced before the entries that produced it are compacted.

use bytes::Bytes;

use crate::{Engine, LogBatch, LogEntry, LogOp, RaftLog, Result, SharedRaftLog};

/// A [`RaftLog`] that is stored in a different engine than the data.
#[derive(Clone, Debug)]
pub struct SeparateRaftLog<E: Engine> {
    log: SharedRaftLog<E>,
    data: E,
}

impl<E: Engine> SeparateRaftLog<E> {
    /// Creates a log in the dedicated engine `log`, for regions whose data is in `data`.
    pub fn new(log: E, data: E) -> Self {
        Self { log: SharedRaftLog::new(log), data }
    }
}

impl<E: Engine> RaftLog for SeparateRaftLog<E> {
    fn write(&self, batch: &LogBatch, sync: bool) -> Result<()> {
        sync_data_first(&self.data, batch, false)?;
        self.log.write_ops(&batch.ops, sync)
    }

    fn write_presynced(&self, batch: &LogBatch, sync: bool) -> Result<()> {
        sync_data_first(&self.data, batch, true)?;
        self.log.write_ops(&batch.ops, sync)
    }

    fn entries(&self, group: u64, low: u64, high: u64, bytes_max: u64) -> Result<Vec<LogEntry>> {
        self.log.entries(group, low, high, bytes_max)
    }

    fn state(&self, group: u64) -> Result<Option<Bytes>> {
        self.log.state(group)
    }

    fn bounds(&self, group: u64) -> Result<Option<(u64, u64)>> {
        self.log.bounds(group)
    }
}

/// Syncs the data that must be on disk before `batch` is written to a separate log: `batch.data`, and the data applied
/// from any entries that the batch removes. With `is_presynced`, the caller has done that for compacted entries.
pub(crate) fn sync_data_first(data: &impl Engine, batch: &LogBatch, is_presynced: bool) -> Result<()> {
    let needs_sync = |op: &LogOp| match op {
        LogOp::Compact { .. } => !is_presynced,
        LogOp::Remove { .. } => true,
        LogOp::Append { .. } | LogOp::State { .. } => false,
    };
    if !batch.data.is_empty() || batch.ops.iter().any(needs_sync) {
        data.write(&batch.data, true)?;
    }
    Ok(())
}

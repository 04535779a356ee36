//! The interface of the Raft log, which can be stored in the data engine, in a second engine, or in its own files. For
//! each Raft group (a region), the log holds the entries and one small opaque state record (Raft's hard state).

use std::fmt::Debug;

use bytes::Bytes;

use crate::{Error, Result, WriteBatch};

pub(crate) const MISSING: Error = Error::Corrupt { what: "raft log: an entry is missing" };

/// The durable logs of many Raft groups, which are written together. Share it through an `Arc`.
pub trait RaftLog: Debug + Send + Sync + 'static {
    /// Writes `batch` atomically. With `sync`, returns only when the batch is on disk. As with
    /// [`crate::Engine::write`], a crash preserves a prefix of the written batches.
    fn write(&self, batch: &LogBatch, sync: bool) -> Result<()>;

    /// Like [`RaftLog::write`], but the caller guarantees that the data engine has synced the effects of all entries
    /// that a [`LogOp::Compact`] removes. A log outside the data engine then need not wait for that engine.
    fn write_presynced(&self, batch: &LogBatch, sync: bool) -> Result<()> {
        self.write(batch, sync)
    }

    /// Returns the entries `low..high` of `group` in order, up to a total size of `bytes_max`. The first entry is
    /// returned even if it exceeds the limit.
    ///
    /// # Errors
    /// [`crate::Error::Corrupt`] if a requested entry is missing.
    fn entries(&self, group: u64, low: u64, high: u64, bytes_max: u64) -> Result<Vec<LogEntry>>;

    /// The state record of `group`, or `None` if it never had one.
    fn state(&self, group: u64) -> Result<Option<Bytes>>;

    /// The lowest and highest entry index of `group`, or `None` if it has no entries. May read the disk, so call it
    /// only at startup.
    fn bounds(&self, group: u64) -> Result<Option<(u64, u64)>>;

    /// The encoded sizes of the entries `low..high` of `group`. May read the disk, so call it only at startup.
    ///
    /// # Errors
    /// As [`RaftLog::entries`].
    fn sizes(&self, group: u64, mut low: u64, high: u64) -> Result<Vec<usize>> {
        let mut sizes = Vec::new();
        while low < high {
            let entries = self.entries(group, low, high, 1 << 20)?;
            low = entries.last().ok_or(MISSING)?.index + 1;
            sizes.extend(entries.iter().map(|entry| entry.encoded.len()));
        }
        Ok(sizes)
    }
}

/// A log entry. This crate treats its encoded form as opaque.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the group's log.
    pub index: u64,
    /// The encoded entry.
    pub encoded: Bytes,
}

/// The writes of one iteration of the Raft loop, for all of its groups.
#[derive(Clone, Debug, Default)]
pub struct LogBatch {
    /// The operations in order. Later operations override earlier ones.
    pub ops: Vec<LogOp>,
    /// Writes to the data engine that belong to the same step (region and snapshot metadata). A log in the data engine
    /// writes them in the same batch. A separate log must write and sync them first.
    pub data: WriteBatch,
}

/// One change of one group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOp {
    /// Appends consecutive entries, overwriting existing entries with the same indexes. Existing entries after the last
    /// new entry, up to `stale_last`, conflict with a new leader's log and are removed. Does nothing if `entries` is
    /// empty.
    Append {
        /// The raft group.
        group: u64,
        /// The entries, with consecutive indexes.
        entries: Vec<LogEntry>,
        /// The group's last index before this append; 0 if there is none.
        stale_last: u64,
    },
    /// Replaces the group's state record.
    State {
        /// The raft group.
        group: u64,
        /// The new record, opaque here.
        state: Bytes,
    },
    /// Removes the entries from `from` up to but excluding `to`.
    Compact {
        /// The raft group.
        group: u64,
        /// The first index to remove. It must be the group's actual first index, because it determines the removal
        /// method.
        from: u64,
        /// First index kept.
        to: u64,
    },
    /// Removes the group's state record and its entries up to and including `last`.
    Remove {
        /// The raft group.
        group: u64,
        /// The group's first known index. Any earlier entries are removed too.
        first: u64,
        /// The group's last index.
        last: u64,
    },
}

impl LogOp {
    /// The raft group.
    pub fn group(&self) -> u64 {
        let (Self::Append { group, .. }
        | Self::State { group, .. }
        | Self::Compact { group, .. }
        | Self::Remove { group, .. }) = self;
        *group
    }
}

impl LogBatch {
    /// True if there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty() && self.data.is_empty()
    }

    /// Empties the batch and keeps its memory.
    pub fn clear(&mut self) {
        self.ops.clear();
        self.data.clear();
    }
}

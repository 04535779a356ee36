//! Snapshots: a region's data, sent as a sequence of chunks to a peer that lags too far. The contents of chunks are
//! replication's business; a network keeps their order, loses none of them unnoticed, and reports the result.

use std::fmt;

use bytes::Bytes;

/// The source of a snapshot's chunks. Read on threads that may wait for the disk.
pub trait SnapshotSource: fmt::Debug + Send {
    /// The next chunk; `None` after the last.
    ///
    /// # Errors
    /// The snapshot cannot be read any further; a text for the log. The receiver drops what it has.
    fn next_chunk(&mut self) -> Result<Option<Bytes>, String>;

    /// Goes back to the first chunk, so that a transfer can be resumed. False if it cannot give the same ones again.
    #[doc(hidden)]
    fn rewind(&mut self) -> bool {
        false
    }
}

/// The receiving end of a snapshot's chunks. Called on threads that may wait for the disk. Dropped before the end, it
/// discards everything.
pub trait SnapshotSink: fmt::Debug + Send {
    /// Takes the next chunk.
    ///
    /// # Errors
    /// The chunk is wrong or cannot be kept; a text for both ends' logs. Nothing more is accepted.
    fn chunk(&mut self, chunk: Bytes) -> Result<(), String>;

    /// All chunks have arrived: keeps the snapshot and passes it to the raftstore.
    ///
    /// # Errors
    /// As [`SnapshotSink::chunk`].
    fn finish(self: Box<Self>) -> Result<(), String>;
}

type Callback = Box<dyn FnOnce(Result<(), String>) + Send>;

/// Report of a sent snapshot's result, exactly once: dropped without one, it reports a failure.
pub struct SnapshotReport {
    notify: Option<Callback>,
}

impl SnapshotReport {
    /// Calls `notify` with the outcome; it must return at once.
    pub fn new(notify: impl FnOnce(Result<(), String>) + Send + 'static) -> Self {
        Self { notify: Some(Box::new(notify)) }
    }

    /// Reports that the receiver has all of it (`Ok`), or the reason why not.
    pub fn notify(mut self, outcome: Result<(), String>) {
        if let Some(notify) = self.notify.take() {
            notify(outcome);
        }
    }
}

impl Drop for SnapshotReport {
    fn drop(&mut self) {
        if let Some(notify) = self.notify.take() {
            notify(Err("the snapshot was dropped in transit".to_owned()));
        }
    }
}

impl fmt::Debug for SnapshotReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotReport").finish_non_exhaustive()
    }
}

/// A snapshot to be sent, as it is given to a network.
#[derive(Debug)]
pub struct OutgoingSnapshot {
    /// The chunks.
    pub source: Box<dyn SnapshotSource>,
    /// Report of the result.
    pub report: SnapshotReport,
}

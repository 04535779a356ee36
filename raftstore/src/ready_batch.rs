//! The output of one iteration of a raft loop: what all its regions need to write, send and apply.
//! The loop must process the fields in the order in which they are declared.

use nokv_engine::LogBatch;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{RegionId, StoreId};
use raft::Ready;

use crate::apply::ApplyTask;
use crate::snapshot::SnapshotSender;
use crate::store::Deferral;

/// The merged `Ready`s of the regions of one raft loop. The batch is reused: [`ReadyBatch::clear`] keeps its memory.
#[derive(Default)]
pub struct ReadyBatch {
    /// Messages that may be sent before the log write. A leader's appends and heartbeats do not depend on its own disk.
    pub first_messages: Vec<(StoreId, RaftMessage)>,
    /// Entries that are committed and already durable on this store. They may be applied before or during the log
    /// write.
    pub apply_first: Vec<ApplyTask>,
    /// The log write, which covers all regions. It compacts only entries whose effects the apply loop has synced, so it
    /// may be written with [`nokv_engine::RaftLog::write_presynced`].
    pub log: LogBatch,
    /// Whether the log write must be synced before the following fields are processed.
    pub sync: bool,
    /// Messages that may be sent only after the log write, such as votes and append responses.
    pub last_messages: Vec<(StoreId, RaftMessage)>,
    /// Snapshots to send, each on its own connection. They are added both before and after the log write. Every
    /// snapshot must be sent, because Raft waits for its status report.
    pub snapshots: Vec<SnapshotSender>,
    /// Tasks to apply after the log write.
    pub apply: Vec<ApplyTask>,
    /// The `Ready`s to advance after the log write.
    pub(crate) readies: Vec<(RegionId, Ready)>,
    /// The store's deferral state, which is moved here while the peers add to the batch.
    pub(crate) deferral: Deferral,
}

impl ReadyBatch {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.first_messages.is_empty()
            && self.snapshots.is_empty()
            && self.log.is_empty()
            && self.last_messages.is_empty()
            && self.apply_first.is_empty()
            && self.apply.is_empty()
            && self.readies.is_empty()
    }

    /// Clears the batch for the next iteration.
    pub fn clear(&mut self) {
        self.first_messages.clear();
        self.snapshots.clear();
        self.log.clear();
        self.sync = false;
        self.last_messages.clear();
        self.apply_first.clear();
        self.apply.clear();
        self.readies.clear();
    }
}

impl std::fmt::Debug for ReadyBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadyBatch")
            .field("first_messages", &self.first_messages.len())
            .field("apply_first", &self.apply_first.len())
            .field("log_ops", &self.log.ops.len())
            .field("sync", &self.sync)
            .field("last_messages", &self.last_messages.len())
            .field("apply", &self.apply.len())
            .finish_non_exhaustive()
    }
}

//! Deferred writes. Locks and apply states may reach the disk later than the rest of their batch. Most locks are
//! deleted within milliseconds, so they never have to be written.
//!
//! ```text
//!   batches      lock a, put x    unlock a, put y    lock b, put z    put a region's state
//!   in memory    a                                   b
//!   on disk      x                y                  z                the state, b, and all apply states
//!                ◄─────────────────────────────────────────────►
//!                A crash in this period leaves the old locks and apply states, and possibly x, y and z.
//!                Replaying the Raft log writes all of them again.
//! ```
//!
//! This is correct only if every write since the last write-back can safely be replayed. Other writes to [`Cf::Raft`]
//! cannot be replayed, so a batch that contains one also includes all deferred writes.

use crate::raft_keys::apply_state_group;
use crate::{Cf, WriteOp};

/// The maximum size of an apply state that is deferred. The raftstore's apply states are 33 bytes long.
pub(crate) const APPLY_STATE_BYTES_MAX: usize = 39;

impl WriteOp<'_> {
    /// True if the engine may defer this operation.
    pub(crate) fn is_deferrable(&self) -> bool {
        match self {
            WriteOp::Put { cf: Cf::Raft, key, value } => {
                apply_state_group(key).is_some() && value.len() <= APPLY_STATE_BYTES_MAX
            }
            WriteOp::Put { cf, .. } | WriteOp::Delete { cf, .. } | WriteOp::DeleteRange { cf, .. } => *cf == Cf::Lock,
        }
    }

    /// True if all deferred writes must be written together with this operation.
    pub(crate) fn forces_write_back(&self) -> bool {
        let (WriteOp::Put { cf, .. } | WriteOp::Delete { cf, .. } | WriteOp::DeleteRange { cf, .. }) = self;
        *cf == Cf::Raft && !self.is_deferrable()
    }
}

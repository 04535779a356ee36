//! Deferred writes: locks, most of which are gone within milliseconds, and apply states may reach the disk later than
//! the rest of their batch.
//!
//! ```text
//!   batches      lock a, put x    unlock a, put y    lock b, put z    a region's state
//!   in memory    a                                   b
//!   on disk      x                y                  z                state, b, and how far each region has applied
//!                ◄── a crash here: locks and applied indexes as they were, x y z perhaps: the raft log has them all
//!                    and writes them once more
//! ```
//!
//! That is right as long as only such writes, which may be done twice, lie in between: so any other write to
//! [`Cf::Raft`] takes all deferred writes along, in its own batch.

use crate::raft_keys::apply_state_group;
use crate::{Cf, WriteOp};

/// A longer apply state is not deferred. Those of the raftstore have 33 bytes.
pub(crate) const APPLY_STATE_BYTES_MAX: usize = 39;

impl WriteOp<'_> {
    /// True if the engine may write this to disk later.
    pub(crate) fn may_wait(&self) -> bool {
        match self {
            WriteOp::Put { cf: Cf::Raft, key, value } => {
                apply_state_group(key).is_some() && value.len() <= APPLY_STATE_BYTES_MAX
            }
            WriteOp::Put { cf, .. } | WriteOp::Delete { cf, .. } | WriteOp::DeleteRange { cf, .. } => *cf == Cf::Lock,
        }
    }

    /// True if every deferred write has to come along with this.
    pub(crate) fn ends_waiting(&self) -> bool {
        let (WriteOp::Put { cf, .. } | WriteOp::Delete { cf, .. } | WriteOp::DeleteRange { cf, .. }) = self;
        *cf == Cf::Raft && !self.may_wait()
    }
}

//! A write that was decided on the effects of earlier writes which are not applied yet. It must never take effect
//! without them.
//!
//! Writes of one term and epoch are committed and applied in the order of their proposals. That leaves two ways in
//! which an earlier one can fail and a later one succeed: it is refused before it is appended, or its entry is refused
//! by a region's marks. The leader knows of both by the time it appends the later one, and asks here.

use crate::RegionError;

/// The part of a proposal that knows on which writes it rests, and tells those that rest on it. If it is dropped
/// before [`Pipelined::applied`], the write has failed or its outcome is unknown.
pub trait Pipelined: Send {
    /// False if a write that it rests on has failed or is in doubt. Asked right before it is appended.
    fn may_append(&self) -> bool;

    /// Its entry is appended during a restore or a switchover, and may be refused when it is applied.
    fn is_in_doubt(&self);

    /// It is applied on this store.
    fn applied(&mut self);
}

pub(crate) const EARLIER_WRITE_FAILED: &str = "an earlier write to the same keys failed";

impl RegionError {
    /// The refusal of a command that was decided on a write which has failed. The command has had no effect.
    pub fn earlier_write_failed() -> Self {
        RegionError::ServerIsBusy { reason: EARLIER_WRITE_FAILED.to_owned(), backoff_ms: 1 }
    }
}

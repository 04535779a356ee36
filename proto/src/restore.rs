//! What the phase of a stored restore means.
//! Placement, the coordinator of a restore and a recovery must agree on it.

use crate::nokvpb::RestoreJob;
use crate::nokvpb::restore_job::Phase;

impl RestoreJob {
    /// True if it has begun, and is neither done nor aborted.
    #[doc(hidden)]
    pub fn is_unfinished(&self) -> bool {
        self.id != 0 && !matches!(self.phase(), Phase::Done | Phase::Aborted)
    }
}

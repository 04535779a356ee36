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

    /// True if it is done, but the cluster was recovered while it ran.
    #[doc(hidden)]
    pub fn may_lack_keys(&self) -> bool {
        self.phase() == Phase::Done && self.recoveries > 0
    }

    /// The id with which it marks ranges in its present phase. It rises, so that delayed requests are refused.
    #[doc(hidden)]
    pub fn mark_id(&self) -> u64 {
        let [checking, writing, removing] = Self::mark_ids(self.id);
        match self.phase() {
            Phase::Checking => checking,
            Phase::Writing | Phase::Opening | Phase::Done => writing,
            Phase::Removing | Phase::Releasing | Phase::Aborted => removing,
        }
    }

    /// All ids with which the restore `id` marks ranges.
    #[doc(hidden)]
    pub fn mark_ids(id: u64) -> [u64; 3] {
        [0, 1, 2].map(|stage| id.saturating_add(stage))
    }
}

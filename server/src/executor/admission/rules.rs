//! The rules that close a region to a request, as two pure functions of the region's state and the kind of access.
//! A new reason to reject requests is a field of [`RegionState`], and an arm in one of the two functions.

use nokv_engine::failpoint::{self, STANDBY_ACCEPTS_OLD_TRANSACTIONS, STANDBY_READS_ABOVE_RESOLVED};
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_raftstore::marks::{StandbyMark, StandbyState};

use super::disk_check::DiskStatus;
use crate::executor::Rejection;
use crate::failpoints::READ_WHILE_FENCED;

/// What a request does with a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::executor) enum Access {
    /// Reads transactional keys at `version`. An export may also read a fenced cluster, to save its data.
    Read { version: Timestamp, is_export: bool },
    /// Reads raw keys.
    RawRead,
    /// Runs a transactional command. `locks_for` is the start timestamp if the command may take new locks. During a
    /// switchover such a command still runs, so that a retry learns the result of its first attempt. The command is
    /// rejected only if it would write.
    Command { locks_for: Option<Timestamp> },
    /// Writes new data: new locks, raw keys, or a range deletion.
    Write,
    /// Runs a step of replication between clusters.
    Replicate,
    /// Inspects locks or collects garbage. Every role of a cluster allows this access.
    Maintain,
}

/// Everything that decides whether a region serves a request, other than routing and restore marks.
#[derive(Clone, Copy, Debug)]
pub(super) struct RegionState {
    pub(super) disk: DiskStatus,
    /// The region's role in replication between clusters.
    pub(super) mark: StandbyMark,
    /// The mark that the region would have if its disk had not been replaced by an old copy.
    pub(super) lost_mark: Option<StandbyMark>,
    /// On a standby, the highest timestamp that the oracle has returned under this mark. Later versions belong to
    /// transactions that may be only partially replicated.
    pub(super) resolved_ts: Option<Timestamp>,
    /// Why a draining region rejects new writes: true for a fence, which also rejects reads, and false for a
    /// switchover. `None` until placement has responded.
    pub(super) is_fenced: Option<bool>,
}

/// The checks that need no view. A raw write takes no view, so it passes only these checks.
pub(super) fn check_before_view(state: &RegionState, access: Access) -> Result<(), Rejection> {
    let is_disk_unchecked = match state.disk {
        DiskStatus::Held(hold) => return Err(Rejection::OldDisk(hold)),
        status => status == DiskStatus::Unknown,
    };
    let has_lost_standby_mark = state.lost_state() == Some(StandbyState::Standby);
    match access {
        Access::Read { .. } if state.precedes_promotion() => Err(Rejection::PrecedesPromotion),
        Access::Read { .. } if state.limits_reads() && is_disk_unchecked || has_lost_standby_mark => {
            Err(Rejection::StandbyBehind)
        }
        // The disk may be an old copy, which must neither receive replicated changes nor be promoted.
        Access::Replicate if is_disk_unchecked => Err(Rejection::StandbyBehind),
        Access::Write => state.check_open(),
        Access::Read { .. } | Access::RawRead | Access::Command { .. } | Access::Replicate | Access::Maintain => Ok(()),
    }
}

/// The checks that follow the view. `state` must be at least as new as the view. Raftstore checks the standby mark
/// again when it applies a write.
pub(super) fn check_after_view(state: &RegionState, access: Access) -> Result<(), Rejection> {
    let is_standby = state.mark.state == StandbyState::Standby;
    match access {
        Access::Read { .. } if state.is_fence_relevant(access) && state.is_fenced != Some(false) => {
            Err(Rejection::Fenced)
        }
        Access::Read { version, .. } if !state.is_resolved(version) => Err(Rejection::RoleChanged),
        Access::RawRead if is_standby => Err(Rejection::RawKeysOnStandby),
        Access::Command { .. } if is_standby && !state.mark.is_open() => Err(Rejection::Standby),
        Access::Command { locks_for: Some(start_ts) } if state.was_opened_after(start_ts) => {
            Err(Rejection::BeganOnStandby)
        }
        Access::Write => state.check_open(),
        Access::Read { .. } | Access::RawRead | Access::Command { .. } | Access::Replicate | Access::Maintain => Ok(()),
    }
}

impl RegionState {
    /// The standby mark that the region should have: `lost_mark` if that is set, and otherwise `mark`.
    pub(super) fn due_mark(&self) -> StandbyMark {
        self.lost_mark.unwrap_or(self.mark)
    }

    /// True if reads are served only up to the resolved timestamp.
    pub(super) fn limits_reads(&self) -> bool {
        self.mark.state == StandbyState::Standby && !failpoint::is_on(STANDBY_READS_ABOVE_RESOLVED)
    }

    /// False if a read at `version` could see a part of a transaction.
    pub(super) fn is_resolved(&self, version: Timestamp) -> bool {
        !self.limits_reads() || Some(version) <= self.resolved_ts
    }

    /// True if a fence would reject `access`. A switchover sets the same mark as a fence, but reads continue.
    pub(super) fn is_fence_relevant(&self, access: Access) -> bool {
        matches!(access, Access::Read { is_export: false, .. })
            && self.due_mark().state == StandbyState::Draining
            && !failpoint::is_on(READ_WHILE_FENCED)
    }

    /// The state of `lost_mark`, unless that state is `Open`. A lost mark closes a region to writes immediately, but
    /// opens a region only after the mark has been applied again.
    fn lost_state(&self) -> Option<StandbyState> {
        self.lost_mark.map(|due| due.state).filter(|state| *state != StandbyState::Open)
    }

    /// True if an old disk has turned the region of a promoted cluster back into a standby. The region may contain
    /// partial transactions, and its resolved timestamp is lost. A declared loss of data raises the standby mark's
    /// epoch by `EPOCHS_OF_LOSS`. That gap distinguishes this case from a promotion that has yet to reach the region.
    fn precedes_promotion(&self) -> bool {
        let is_lost = |due: StandbyMark| due.epoch - self.mark.epoch >= ReplicationRecord::EPOCHS_OF_LOSS;
        self.mark.state == StandbyState::Standby && self.lost_mark.is_some_and(is_lost)
    }

    fn was_opened_after(&self, start_ts: Timestamp) -> bool {
        self.mark.opened_at != 0
            && start_ts.0 <= self.mark.opened_at
            && !failpoint::is_on(STANDBY_ACCEPTS_OLD_TRANSACTIONS)
    }

    fn check_open(&self) -> Result<(), Rejection> {
        let mark = StandbyMark { state: self.lost_state().unwrap_or(self.mark.state), ..self.mark };
        match mark.state {
            _ if mark.is_open() => Ok(()),
            StandbyState::Draining => Err(Rejection::Draining),
            _ => Err(Rejection::Standby),
        }
    }
}

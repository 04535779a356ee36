//! The rules by which a region rejects requests: two pure functions of the region's state and the kind of access. To
//! add a rule, add a field to [`RegionState`] and a match arm to one of the two functions.
//!
//! A region's *standby mark* stores its role in replication between clusters. The region is *open* (serves everything),
//! *draining* (accepts no new locks or raw writes) or *standby* (accepts no writes from clients). A cluster drains
//! during a planned switchover, and while it is *fenced*, that is, shut off because its standby was promoted.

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
    /// Reads transactional keys at `version`. A fenced cluster serves only exports, so that its data can be saved.
    Read {
        version: Timestamp,
        is_export: bool,
    },
    RawRead,
    /// Runs a transactional command. `locks_for` is the start timestamp if the command may take new locks.
    ///
    /// A draining region allows this access, so that a retry learns the result of its first attempt. If the command
    /// then decides to write new locks, it also needs [`Access::Write`].
    Command {
        locks_for: Option<Timestamp>,
    },
    /// Writes new data: new locks, raw keys, or a range deletion.
    Write,
    /// Runs a request of the replicator, which copies a primary cluster to its standby.
    Replicate,
    /// Inspects locks or collects garbage. Allowed in every replication role.
    Maintain,
}

/// Everything that decides whether a region serves a request, except routing and running restores.
#[derive(Clone, Copy, Debug)]
pub(super) struct RegionState {
    pub(super) disk: DiskStatus,
    /// The region's role in replication between clusters.
    pub(super) mark: StandbyMark,
    /// The role that the region should have according to placement. Set only if `mark` is out of date because the
    /// store's disk was restored from an older snapshot.
    pub(super) lost_mark: Option<StandbyMark>,
    /// On a standby, the highest readable timestamp, as last returned by the oracle; `None` if it has not been fetched
    /// since `mark` was set. Transactions that committed later may be only partially replicated.
    pub(super) resolved_ts: Option<Timestamp>,
    /// Why the region is draining: true if the cluster is fenced, and false during a switchover. `None` until placement
    /// has responded.
    pub(super) is_fenced: Option<bool>,
}

/// The checks that run before the read view is taken. A raw write takes no view, so these are its only checks.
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
        // Placement has not checked the disk yet. An outdated disk must not receive replicated changes or be promoted.
        Access::Replicate if is_disk_unchecked => Err(Rejection::StandbyBehind),
        Access::Write => state.check_open(),
        Access::Read { .. } | Access::RawRead | Access::Command { .. } | Access::Replicate | Access::Maintain => Ok(()),
    }
}

/// The checks that run after the read view is taken. `state` must be at least as new as the view. The role may still
/// change afterwards, so raftstore checks the standby mark again when it applies a write.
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

    /// True if the region is a standby, and so serves reads only up to the resolved timestamp.
    pub(super) fn limits_reads(&self) -> bool {
        self.mark.state == StandbyState::Standby && !failpoint::is_on(STANDBY_READS_ABOVE_RESOLVED)
    }

    /// False if a read at `version` could see a partially replicated transaction.
    pub(super) fn is_resolved(&self, version: Timestamp) -> bool {
        !self.limits_reads() || Some(version) <= self.resolved_ts
    }

    /// True if the result for `access` depends on `is_fenced`. A draining region rejects reads if the cluster is
    /// fenced, but serves them during a switchover, and the standby mark is the same in both cases.
    pub(super) fn is_fence_relevant(&self, access: Access) -> bool {
        matches!(access, Access::Read { is_export: false, .. })
            && self.due_mark().state == StandbyState::Draining
            && !failpoint::is_on(READ_WHILE_FENCED)
    }

    /// The role in `lost_mark`, if that role rejects writes. Such a role takes effect immediately. `Open` is ignored,
    /// because a region may accept writes only after that role has been written to its standby mark again.
    fn lost_state(&self) -> Option<StandbyState> {
        self.lost_mark.map(|due| due.state).filter(|state| *state != StandbyState::Open)
    }

    /// True if the cluster was promoted, but the region is a standby again because its disk was restored from an older
    /// snapshot. The region may then contain partial transactions, and its resolved timestamp is lost.
    ///
    /// A promotion that has not reached the region yet looks similar. The epochs tell the two cases apart: placement
    /// adds `EPOCHS_OF_LOSS` to the role's epoch when it records a loss of data.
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

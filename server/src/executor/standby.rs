//! What the standby mark of a region means for clients: which writes are refused, and at which versions it is read.
//!
//! A standby has versions above its resolved timestamp W, of transactions that have arrived in part. The oracle gives
//! out nothing above W, so a read is served only at or below a timestamp that it gave before the view was taken.

use nokv_engine::Engine;
use nokv_engine::failpoint::{self, STANDBY_ACCEPTS_OLD_TRANSACTIONS, STANDBY_READS_ABOVE_RESOLVED};
use nokv_percolator::{KeyError, ReadPoint, Reply, Timestamp};
use nokv_raftstore::marks::{Instruction, StandbyMark, StandbyState, Step};
use nokv_raftstore::{Proposal, RegionError, RegionView, RequestContext};
use parking_lot::{Mutex, RwLock};

use super::Executor;
use super::safe_point::check_at_least;
use super::standby_steps::DueMarks;

const IS_STANDBY: &str = "this cluster is a read-only standby; write to the primary cluster";
const IS_DRAINING: &str =
    "this cluster is fenced or being switched over, and accepts no new writes; write to the new primary";
const BEGAN_ON_STANDBY: &str = "the transaction began before this cluster was promoted; begin a new one";
const HAS_NO_RAW_KEYS: &str = "this cluster is a standby, and raw keys are not replicated; use the primary cluster";

/// What a store knows as a part of a standby.
#[derive(Debug, Default)]
pub(super) struct Standby {
    /// The highest epoch of a mark under which the oracle was asked, and the highest timestamp that it gave then.
    resolved: Mutex<(u64, Timestamp)>,
    pub(super) due: DueMarks,
    /// The highest epoch for which it is known whether the cluster is fenced, and that answer.
    pub(super) fence: Mutex<(u64, bool)>,
    /// Shared from a step's look at the safe point until its proposal; exclusive for a proposal of garbage collection.
    /// So a repeated change is never written after the deletion that hides it has been collected.
    pub(super) collection: RwLock<()>,
}

impl Standby {
    fn is_resolved(&self, mark: &StandbyMark, version: Timestamp) -> bool {
        let (epoch, resolved) = *self.resolved.lock();
        epoch >= mark.epoch && version <= resolved
    }
}

pub(super) fn not_caught_up() -> RegionError {
    let reason = "this standby has not caught up with its primary yet, or placement is unavailable".to_owned();
    RegionError::ServerIsBusy { reason, backoff_ms: 100 }
}

fn limits_reads(mark: &StandbyMark) -> bool {
    mark.state == StandbyState::Standby && !failpoint::is_on(STANDBY_READS_ABOVE_RESOLVED)
}

/// Checks a command that locks keys for the transaction `locks_for`, or that only finishes a transaction, before it
/// is decided.
pub(super) fn check_write(mark: &StandbyMark, locks_for: Option<Timestamp>) -> Result<(), RegionError> {
    if mark.state != StandbyState::Draining {
        check_open(mark)?;
    }
    let is_old = locks_for.is_some_and(|start_ts| mark.opened_at != 0 && start_ts.0 <= mark.opened_at);
    if is_old && !failpoint::is_on(STANDBY_ACCEPTS_OLD_TRANSACTIONS) {
        return Err(RegionError::read_only(BEGAN_ON_STANDBY));
    }
    Ok(())
}

fn check_open(mark: &StandbyMark) -> Result<(), RegionError> {
    match mark.state {
        _ if mark.is_open() => Ok(()),
        StandbyState::Draining => Err(RegionError::read_only(IS_DRAINING)),
        _ => Err(RegionError::read_only(IS_STANDBY)),
    }
}

/// Lets a proposal pass `mark`, for as long as the region keeps it.
pub(super) fn pass_mark(mark: &StandbyMark, mut proposal: Proposal) -> Proposal {
    if !mark.is_open() {
        let ops = std::mem::replace(&mut proposal.batch, Instruction::of_standby(Step::Fenced, mark.epoch, 0).batch());
        proposal.batch.append(&ops);
    }
    proposal
}

impl<E: Engine> Executor<E> {
    /// Checks a command of [`check_write`] again once it is known to write. So during a drain, a repeated prewrite
    /// still learns that its first attempt has taken effect.
    pub(super) fn check_effects(&self, mark: &StandbyMark, locks_for: Option<Timestamp>) -> Result<(), RegionError> {
        locks_for.map_or(Ok(()), |_| self.check_still_open(mark))
    }

    fn check_still_open(&self, mark: &StandbyMark) -> Result<(), RegionError> {
        check_open(&StandbyMark { state: self.disk_check.lost_state(mark).unwrap_or(mark.state), ..*mark })
    }

    /// Refuses a write outside of transactions, unless the region is open.
    pub(super) async fn check_writable(&self, context: &RequestContext) -> Result<(), RegionError> {
        self.disk_check.is_accepted().await?;
        let mark = self.raftstore.standby_mark(context.region_id);
        self.check_still_open(&mark).map_err(|refusal| self.unless_absent(context, refusal))
    }

    /// A region that is not on this store has no mark either, and its client has to look elsewhere.
    fn unless_absent(&self, context: &RequestContext, refusal: RegionError) -> RegionError {
        match self.raftstore.region(context.region_id) {
            Some(_) => refusal,
            None => self.admit(context, []).err().unwrap_or(refusal),
        }
    }

    /// Refuses a read of raw keys on a standby.
    pub(super) fn check_raw_readable(&self, view: &RegionView<E::View>) -> Result<(), RegionError> {
        match self.raftstore.standby_mark_of(view)?.state {
            StandbyState::Standby => Err(RegionError::read_only(HAS_NO_RAW_KEYS)),
            _ => Ok(()),
        }
    }

    /// Checks the version of a read before its view is taken. Returns the point to read at instead, if there is one: a
    /// standby reads the newest values at W.
    pub(super) async fn before_read(
        &self,
        context: &RequestContext,
        read: &ReadPoint,
    ) -> Result<Reply<Option<Box<ReadPoint>>>, RegionError> {
        let is_checked =
            self.disk_check.is_accepted().await.map_err(|held| self.admit(context, []).err().unwrap_or(held))?;
        let mark = self.raftstore.standby_mark(context.region_id);
        self.disk_check.check_promoted(&mark).map_err(|old| self.admit(context, []).err().unwrap_or(old))?;
        if limits_reads(&mark) && !is_checked || self.disk_check.lost_state(&mark) == Some(StandbyState::Standby) {
            return Err(self.unless_absent(context, not_caught_up()));
        }
        if !limits_reads(&mark) {
            return Ok(self.check_given_out(read.version).await.map(|()| None));
        }
        if self.standby.is_resolved(&mark, read.version) {
            return Ok(Ok(None));
        }
        // Regions enter an epoch one by one. The answer holds for every epoch that this store has seen so far.
        let epoch = mark.epoch.max(self.standby.resolved.lock().0);
        // In a box, so that every other read pays nothing for it.
        let Some(newest) = Box::pin(self.max_ts_sync.timestamp()).await else {
            return Err(not_caught_up());
        };
        let mut resolved = self.standby.resolved.lock();
        *resolved = (*resolved).max((epoch, newest));
        Ok(match read.version {
            Timestamp::MAX => Ok(Some(Box::new(ReadPoint { version: newest, ..read.clone() }))),
            ts if ts > newest => Err(KeyError::NotGivenOut { ts, newest }),
            _ => Ok(None),
        })
    }

    /// Checks that `view` has the versions that a read at `version` needs, and none that it must not see.
    pub(super) fn check_view(&self, view: &RegionView<E::View>, version: Timestamp) -> Result<Reply<()>, RegionError> {
        let mark = self.raftstore.standby_mark_of(view)?;
        if limits_reads(&mark) && !self.standby.is_resolved(&mark, version) {
            let reason = "the replication role of the region has changed".to_owned();
            return Err(RegionError::ServerIsBusy { reason, backoff_ms: 1 });
        }
        Ok(check_at_least(version, self.safe_point().max(Timestamp(mark.readable_from(version.0)))))
    }
}

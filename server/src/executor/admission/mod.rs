//! Admission decides whether a region serves a request. A command gets read views and proposes writes only through this
//! module, and must state its kind of [`Access`]. So no command can skip the checks in `rules.rs`.
//!
//! ```text
//!   routing ──► check_before_view ──► view ──► check_after_view ──► command ──► Permit ──► propose
//! ```
//!
//! Routing is checked first, in this order: store, region, leader, epoch, keys, term. `reads.rs` adds the checks of a
//! read's timestamp. `steps.rs` admits the writes of restores and of replication between clusters.

pub(crate) mod disk_check;
mod export;
mod history;
mod lost_marks;
mod reads;
mod replica;
mod restored_keys;
mod rules;
mod standby;
mod steps;
mod throttle;

use std::pin::pin;
use std::sync::Arc;

use nokv_engine::{Engine, WriteBatch};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::metapb::{Region, RegionEpoch};
use nokv_raftstore::marks::{Instruction, RegionMarks, StandbyMark, StandbyState, Step};
use nokv_raftstore::{LeaderRegion, Pipelined, Proposal, RegionError, RegionExt as _, RegionView, RequestContext};
use nokv_transport::RegionId;

use self::disk_check::DiskCheck;
pub(super) use self::reads::{ReadKeys, write_is_pending};
pub use self::replica::Leaders;
pub(super) use self::restored_keys::RestoredKeys;
pub(super) use self::rules::Access;
use self::rules::{RegionState, check_after_view, check_before_view};
use super::budget::Charge;
use super::{Executor, Rejection, WriteCommand};
use crate::slow_log::stages;

/// The store-wide state that admission needs: whether the store's disk is up to date, when the cluster has lost data,
/// and the cluster's replication role. Clones share this state.
#[derive(Clone)]
pub(super) struct Admission {
    disk_check: Arc<DiskCheck>,
    history: Arc<history::KnownHistory>,
    standby: Arc<standby::KnownRole>,
    throttle: Arc<throttle::Throttle>,
}

/// The permission to propose to a region, under the term and the epoch that admission has checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Permit {
    region_id: RegionId,
    term: u64,
    epoch: RegionEpoch,
    state: RegionState,
}

pub(super) struct AdmittedCommand {
    pub(super) charge: Charge,
    /// Set if the cluster has lost data that the transaction may have read. Its writes then get a write conflict.
    pub(super) lost_keys: Option<Box<RestoredKeys>>,
}

impl Admission {
    pub(super) fn new(has_placement: bool) -> Self {
        let history = Arc::new(history::KnownHistory::new(has_placement));
        Self {
            disk_check: Arc::new(DiskCheck::new(has_placement)),
            history,
            standby: Arc::default(),
            throttle: Arc::default(),
        }
    }

    /// Collects the state of a region whose replication role is `mark`. Takes no mutex in the common case: the region
    /// accepts writes, and the disk check has passed.
    fn state(&self, mark: StandbyMark) -> RegionState {
        let (disk, lost_mark) = self.disk_check.status(&mark);
        let mut state = RegionState { disk, mark, lost_mark, resolved_ts: None, is_fenced: None };
        if mark.state != StandbyState::Open || lost_mark.is_some() {
            self.standby.complete(&mut state);
        }
        state
    }
}

impl Permit {
    /// Checks an additional kind of access, such as [`Access::Write`] once the command has decided to take new locks.
    pub(super) fn check(&self, access: Access) -> Result<(), Rejection> {
        check_after_view(&self.state, access)
    }
}

impl<E: Engine> Executor<E> {
    /// Checks that this store leads the region of `context`, and that `keys` are in the region and not being restored.
    pub(super) fn admit<'k>(
        &self,
        context: &RequestContext,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<LeaderRegion, RegionError> {
        let marks = self.raftstore.restore_marks(context.region_id);
        self.admit_with(context, |region| check_keys(region, marks.as_deref(), keys))
    }

    /// Like [`Executor::admit`], but checks the keys with `check_keys`.
    fn admit_with(
        &self,
        context: &RequestContext,
        check_keys: impl FnOnce(&Region) -> Result<(), RegionError>,
    ) -> Result<LeaderRegion, RegionError> {
        // Pass term 0, so that raftstore skips its check of the term. The term is checked last, below.
        let entered = self.raftstore.enter(&RequestContext { term: 0, ..context.clone() });
        let admitted = entered.map_err(|elsewhere| self.admission.disk_check.cluster_hold().unwrap_or(elsewhere))?;
        self.admission.disk_check.admit()?;
        check_keys(&admitted.region)?;
        if context.term != 0 && context.term != admitted.term {
            return Err(RegionError::TermMoved);
        }
        Ok(admitted)
    }

    /// Admits a client's write: a transactional command, a raw write or a range deletion. A write that adds data passes
    /// `added_bytes` once, and may wait for flow control. Garbage collection, restores and replication do not call this
    /// function; they are checked against `rules.rs` when they take their read view.
    ///
    /// Add a check that applies to all writes here, or in `rules.rs` if it depends on the region's state. Note that:
    /// - a request may be admitted more than once;
    /// - for a range deletion, `keys` contains only the first key of the range;
    /// - commits and rollbacks are admitted here too, and rejecting them leaves their locks in place.
    pub(super) async fn admit_write<'k>(
        &self,
        context: &RequestContext,
        keys: impl IntoIterator<Item = &'k [u8]>,
        added_bytes: Option<usize>,
        access: Access,
    ) -> Result<(LeaderRegion, Permit), Rejection> {
        let admitted = self.admit(context, keys)?;
        if let Some(bytes) = added_bytes {
            self.admit_data(&admitted.region, context, bytes).await?;
        }
        let state = self.state_before_view(context, access).await?;
        let permit =
            Permit { region_id: context.region_id, term: admitted.term, epoch: admitted.region.epoch(), state };
        Ok((admitted, permit))
    }

    /// Admits a transactional command. Call this before taking latches, because it may wait for placement.
    pub(super) async fn admit_command(
        &self,
        context: &RequestContext,
        command: &impl WriteCommand,
    ) -> Result<AdmittedCommand, Rejection> {
        let (keys, access) = (command.keys().map(Key::as_encoded), Access::Command { locks_for: command.locks_for() });
        let bytes = command.bytes();
        let (_, permit) = self.admit_write(context, keys, command.adds_data().then_some(bytes), access).await?;
        let charge = self.budget.charge(bytes)?;
        // Check whether the cluster has lost data since the transaction began. The check calls placement, so it is
        // skipped if `start_ts` is less than a second old and this store has led the region since then.
        let is_recent =
            |start_ts: &Timestamp| self.commit_order.is_recent(&self.raftstore, permit.region_id, *start_ts);
        let lost_keys = match command.locks_for().filter(|start_ts| !is_recent(start_ts)) {
            Some(start_ts) if command.changed_keys().next().is_some() => self.lost_keys(&permit, start_ts).await?,
            _ => None,
        };
        Ok(AdmittedCommand { charge, lost_keys })
    }

    /// Takes a read view on the leader. Checks that the region contains `keys`, and that its state allows `access`.
    pub(super) async fn view<'k>(
        &self,
        context: &RequestContext,
        keys: impl IntoIterator<Item = &'k [u8]>,
        access: Access,
    ) -> Result<(RegionView<E::View>, Permit), Rejection> {
        let view = self.unchecked_view(context, keys).await?;
        let state = self.admission.state(self.raftstore.standby_mark_of(&view)?);
        check_after_view(&state, access)?;
        let permit = Permit { region_id: context.region_id, term: view.term, epoch: view.epoch(), state };
        Ok((view, permit))
    }

    /// Takes a view in which the locks on `keys` can be inspected.
    pub(super) async fn view_of_locks(
        &self,
        context: &RequestContext,
        keys: &[Key],
    ) -> Result<RegionView<E::View>, Rejection> {
        Ok(self.view(context, keys.iter().map(Key::as_encoded), Access::Maintain).await?.0)
    }

    /// Takes a read view on the leader without checking the region's state. The caller must call [`check_after_view`].
    async fn unchecked_view<'k>(
        &self,
        context: &RequestContext,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<RegionView<E::View>, RegionError> {
        self.admission.disk_check.is_accepted().await?;
        let view = stages::quorum(pin!(self.raftstore.view(context))).await?;
        // The region may have been split since the request was admitted.
        check_keys(&view.region, view.restore_marks()?.as_ref(), keys)?;
        Ok(view)
    }

    /// Returns the region's state if it passes [`check_before_view`]. The first requests after a restart wait here
    /// until placement has checked that the store's disk is up to date.
    async fn state_before_view(&self, context: &RequestContext, access: Access) -> Result<RegionState, Rejection> {
        self.admission.disk_check.wait().await;
        let state = self.admission.state(self.raftstore.standby_mark(context.region_id));
        check_before_view(&state, access).map_err(|rejection| self.routing_error_or(context, rejection))?;
        Ok(state)
    }

    /// Returns the request's routing error, such as `not_leader`, if there is one, and otherwise `rejection`. On a
    /// follower, `rejection` may be based on stale state, so the client must be sent to the leader.
    fn routing_error_or(&self, context: &RequestContext, rejection: Rejection) -> Rejection {
        self.admit(context, []).err().map_or(rejection, Rejection::from)
    }

    /// Proposes `batch`. The batch is queued immediately, but the Raft loop is woken only when the returned future is
    /// first polled or dropped. The caller can delay that, so that further proposals join the same log entry.
    ///
    /// The future resolves when the batch is applied or its outcome is unknown. `held` is dropped at that time, even if
    /// the future was dropped earlier.
    pub(super) fn propose(
        &self,
        permit: &Permit,
        mut batch: WriteBatch,
        held: Box<dyn Send>,
        pipelined: Option<Box<dyn Pipelined>>,
    ) -> impl Future<Output = Result<(), RegionError>> + Send + use<'_, E> {
        let Permit { region_id, term, epoch, state: RegionState { mark, .. } } = *permit;
        if !mark.is_open() {
            // The region is a standby or is draining. Raftstore then applies only batches that carry the epoch of the
            // region's replication role, so put that epoch at the start of the batch.
            let ops = std::mem::replace(&mut batch, Instruction::of_standby(Step::Fenced, mark.epoch, 0).batch());
            batch.append(&ops);
        }
        self.submit(Proposal { region_id, term, epoch, batch, held }, pipelined)
    }

    fn submit(
        &self,
        proposal: Proposal,
        pipelined: Option<Box<dyn Pipelined>>,
    ) -> impl Future<Output = Result<(), RegionError>> + Send + use<'_, E> {
        self.commit_order.record_write(&proposal.batch);
        let applied = self.raftstore.propose_timed(proposal, pipelined);
        async move {
            let applied = stages::quorum(pin!(tokio::time::timeout(self.options.write_wait_max, applied))).await;
            applied.unwrap_or(Err(RegionError::StaleCommand)).map(stages::written)
        }
    }

    /// The result of placement's check that this store's disk is not an outdated copy.
    pub(crate) fn old_disk_check(&self) -> &Arc<DiskCheck> {
        &self.admission.disk_check
    }
}

/// Checks that `keys` are in the region, and are not being restored.
fn check_keys<'k>(
    region: &Region,
    marks: Option<&RegionMarks>,
    keys: impl IntoIterator<Item = &'k [u8]>,
) -> Result<(), RegionError> {
    keys.into_iter().try_for_each(|key| {
        region.check_key(key)?;
        marks.map_or(Ok(()), |marks| marks.check_key_open(key))
    })
}

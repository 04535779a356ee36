//! The writes that change a region's marks: *steps* of restores and of replication between clusters, and range
//! deletions. The marks are the ranges being restored, the standby mark (the region's replication role), and the
//! history number (the timestamp of the last restore or range deletion). See [`nokv_raftstore::marks`]. Each batch
//! begins with an [`Instruction`], which raftstore checks when it applies the batch.
//!
//! Replication steps need no latches. Clients cannot write to a standby, and two replicators that run under the same
//! standby mark write the same records.

use std::time::Duration;

use nokv_client::Client;
use nokv_engine::{Engine, KeyRange, WriteBatch};
use nokv_percolator::Timestamp;
use nokv_placement::state::implied_mark;
use nokv_proto::nokvpb::replication_client::ReplicationClient;
use nokv_proto::nokvpb::{GetReplicationRequest, ReplicationRecord};
use nokv_proto::version::Feature;
use nokv_raftstore::marks::{Instruction, StandbyMark, StandbyState, Step, intersection};
use nokv_raftstore::{Proposal, RegionError, RegionExt as _, RegionView, RequestContext};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Access, Permit};
use crate::executor::{ExecuteError, Executor, Rejection};

/// How long a store waits for placement's record. It is below the replicator's timeout for a request.
const RECORD_WAIT_MAX: Duration = Duration::from_secs(1);
/// For this long after a store starts, a request may be a retry of a request from before the start.
const RETRIES_LAST_MAX: Duration = Duration::from_secs(60);

/// A cache of the standby mark that placement's replication record implies.
#[derive(Debug)]
pub(super) struct DueMarks {
    started: Instant,
    /// The epoch and the state of the standby mark that is allowed without another request to placement.
    known: Mutex<(u64, StandbyState)>,
}

impl Default for DueMarks {
    fn default() -> Self {
        Self { started: Instant::now(), known: Mutex::default() }
    }
}

impl DueMarks {
    /// True if placement's replication record has at least the standby mark's `epoch`, and implies `state`.
    ///
    /// A replicator updates the record before it asks a store to set the mark. But the cluster may since have restarted
    /// from old disks and lost that update. If the store then obeyed the delayed request, nothing would remove the
    /// mark.
    async fn allow(
        &self,
        (epoch, state): (u64, StandbyState),
        record: impl Future<Output = Result<ReplicationRecord, String>>,
    ) -> Result<bool, RegionError> {
        if *self.known.lock() == (epoch, state) {
            return Ok(true);
        }
        let due = match record.await {
            Ok(record) => implied_mark(&record),
            // A store that cannot reach placement must not block a promotion or a fence.
            Err(_) if self.started.elapsed() > RETRIES_LAST_MAX => StandbyMark { epoch, state, ..Default::default() },
            Err(reason) => return Err(RegionError::ServerIsBusy { reason, backoff_ms: 200 }),
        };
        *self.known.lock() = (due.epoch, due.state);
        Ok(epoch <= due.epoch && state == due.state)
    }
}

/// Fetches the replication record from placement.
pub(super) async fn replication_record(client: &Client) -> Result<ReplicationRecord, String> {
    let client = client.with_deadline(RECORD_WAIT_MAX);
    let asked = client.call_placement("request to placement", |leader| async move {
        ReplicationClient::new(leader.channel()).get_replication(GetReplicationRequest {}).await
    });
    asked.await.map(|it| it.record.unwrap_or_default()).map_err(|error| error.to_string())
}

impl<E: Engine> Executor<E> {
    /// True if placement's replication record allows this store to set a standby mark with `epoch` and `state`. `epoch`
    /// counts the changes of the cluster's replication role, and is unrelated to `RegionEpoch`.
    pub(crate) async fn is_mark_due(&self, epoch: u64, state: StandbyState) -> Result<bool, RegionError> {
        let Some(client) = self.client() else { return Ok(true) };
        self.admission.standby.due.allow((epoch, state), replication_record(client)).await
    }

    /// Takes the leader's view for a step of replication between clusters.
    pub(crate) async fn view_for_step(&self, context: &RequestContext) -> Result<RegionView<E::View>, ExecuteError> {
        self.admit(context, [])?;
        self.state_before_view(context, Access::Replicate).await?;
        Ok(self.view(context, [], Access::Replicate).await?.0)
    }

    /// Proposes `instruction` followed by the batch that `ops` builds from the current GC safe point, and waits until
    /// both are applied. The proposal carries the term and the region epoch of `view`.
    pub(crate) async fn replicate_step(
        &self,
        view: &RegionView<E::View>,
        instruction: Instruction<'_>,
        ops: impl FnOnce(Timestamp) -> WriteBatch,
    ) -> Result<(), ExecuteError> {
        let applied = {
            let _before_collection = self.admission.standby.collection.read();
            let mut batch = instruction.batch();
            batch.append(&ops(self.safe_point()));
            let held = Box::new(self.budget.charge(batch.encoded_bytes())?);
            let region_id = view.region.region_id();
            self.submit(Proposal { region_id, term: view.term, epoch: view.epoch(), batch, held }, None)
        };
        Ok(applied.await?)
    }

    /// Proposes a batch of garbage collection, after the replication steps that have read an earlier safe point.
    pub(in crate::executor) fn propose_collection(
        &self,
        permit: &Permit,
        batch: WriteBatch,
        held: Box<dyn Send>,
    ) -> impl Future<Output = Result<(), RegionError>> + Send + use<'_, E> {
        let _after_steps = self.admission.standby.collection.write();
        self.propose(permit, batch, held, None)
    }

    /// Runs `step` of the restore whose id is `restore` on `range`, which must be within the region of `context`.
    ///
    /// # Errors
    /// See [`ExecuteError`]. After [`RegionError::StaleCommand`] the outcome is unknown. Every step can be repeated.
    pub async fn restore_step(
        &self,
        context: &RequestContext,
        (step, restore): (Step, u64),
        range: KeyRange<'_>,
        ops: &WriteBatch,
    ) -> Result<(), ExecuteError> {
        self.instruct(context, Instruction::of_range(step, restore, 0, range), ops).await
    }

    /// Like [`Executor::restore_step`], for any instruction.
    pub(crate) async fn instruct(
        &self,
        context: &RequestContext,
        instruction: Instruction<'_>,
        ops: &WriteBatch,
    ) -> Result<(), ExecuteError> {
        let leader = self.admit_with(context, |region| {
            let is_inside = intersection(instruction.range, region.range()) == Some(instruction.range);
            if is_inside { Ok(()) } else { Err(RegionError::EpochNotMatch { current: vec![region.clone()] }) }
        })?;
        let state = self.admission.state(self.raftstore.standby_mark(context.region_id));
        let permit = Permit { region_id: context.region_id, term: leader.term, epoch: leader.region.epoch(), state };
        let held = Box::new(self.budget.charge(ops.encoded_bytes())?);
        self.replicate_instruction(&permit, instruction, ops, held).await
    }

    /// Replicates `instruction` followed by `ops`. A step that raises the history number gets a new timestamp.
    pub(in crate::executor) async fn replicate_instruction(
        &self,
        permit: &Permit,
        mut instruction: Instruction<'_>,
        ops: &WriteBatch,
        mut held: Box<dyn Send>,
    ) -> Result<(), ExecuteError> {
        let Permit { region_id, term, epoch, .. } = *permit;
        if !instruction.step.keeps_history() && self.commit_order.has_oracle() {
            held = Box::new((held, self.pause_resolved_ts(region_id)));
            let now = self.commit_order.allocate().await;
            let now = now.ok_or_else(|| Rejection::busy("failed to get a timestamp from placement", 100))?;
            instruction.timestamp = now.0;
            // Change feeds, backups and standbys order this entry by its timestamp. So transactions that lock keys in
            // the range afterwards must commit above that timestamp.
            self.commit_order.record_range_change(region_id, instruction.range, now);
        }
        let mut batch = instruction.batch();
        batch.append(ops);
        Ok(self.submit(Proposal { region_id, term, epoch, batch, held }, None).await?)
    }

    /// Raises the history number of a whole region, which tells change feeds, backups and standbys to read the region
    /// again. This works even if the region is closed to clients.
    pub(in crate::executor) async fn raise_history(&self, context: &RequestContext) -> Result<(), ExecuteError> {
        // Below this cluster version, history numbers do not exist, and nothing depends on them.
        if self.raftstore.cluster_version().require(Feature::Restore).is_err() {
            return Ok(());
        }
        let region = self.admit(context, [])?.region;
        let marks = self.raftstore.restore_marks(context.region_id);
        let is_restoring = marks.is_some_and(|marks| marks.check_open(region.range()).is_err());
        let step = match self.raftstore.standby_mark(context.region_id) {
            mark if mark.is_open() && !is_restoring => (Step::DeleteRange, 0),
            mark => (Step::Fenced, mark.epoch),
        };
        self.restore_step(context, step, region.range(), &WriteBatch::new()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_store_without_placement_takes_marks_once_no_retry_can_be_older_than_its_start() {
        let (due, mark) = (DueMarks::default(), (3, StandbyState::Draining));
        let silence = || async { Err("no response".to_owned()) };
        assert!(due.allow(mark, silence()).await.is_err());
        tokio::time::advance(RETRIES_LAST_MAX * 2).await;
        assert!(!due.allow(mark, async { Ok(ReplicationRecord::default()) }).await.unwrap());
        assert!(due.allow(mark, silence()).await.unwrap());
        assert!(due.allow(mark, async { unreachable!("the other regions do not wait again") }).await.unwrap());
    }
}

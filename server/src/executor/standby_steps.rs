//! The views and proposals of a replicator's steps. They take no latches: under a standby mark nobody else writes, and
//! two replicators of one epoch write the same records.

use std::time::Duration;

use bytes::Bytes;
use nokv_engine::{Engine, WriteBatch};
use nokv_percolator::{Reply, Timestamp};
use nokv_placement::state::implied_mark;
use nokv_proto::nokvpb::GetReplicationRequest;
use nokv_proto::nokvpb::replication_client::ReplicationClient;
use nokv_raftstore::marks::{Instruction, StandbyState};
use nokv_raftstore::{Proposal, RegionError, RegionExt as _, RegionView, RequestContext};

use super::standby::not_caught_up;
use super::{ExecuteError, Executor};

/// After this time without an answer from placement, the replicator is told to retry.
const RECORD_WAIT_MAX: Duration = Duration::from_secs(2);

impl<E: Engine> Executor<E> {
    /// True if placement's record has reached `epoch`, and calls for `state`. A replicator stores the record first, but
    /// its request can outlive that: the cluster may have returned from old disks, and nothing would lift the mark.
    pub(crate) async fn is_mark_due(&self, epoch: u64, state: StandbyState) -> Result<bool, RegionError> {
        let Some(client) = self.client() else { return Ok(true) };
        if *self.standby.confirmed.lock() == (epoch, state) {
            return Ok(true);
        }
        let client = client.with_deadline(RECORD_WAIT_MAX);
        let asked = client.call_placement("request to placement", |leader| async move {
            ReplicationClient::new(leader.channel()).get_replication(GetReplicationRequest {}).await
        });
        let busy = |error: nokv_client::Error| RegionError::ServerIsBusy { reason: error.to_string(), backoff_ms: 200 };
        let due = implied_mark(&asked.await.map_err(busy)?.record.unwrap_or_default());
        *self.standby.confirmed.lock() = (due.epoch, due.state);
        Ok(epoch <= due.epoch && state == due.state)
    }

    /// The leader's view for a step.
    pub(crate) async fn view_for_step(&self, context: &RequestContext) -> Result<RegionView<E::View>, ExecuteError> {
        self.admit(context, [])?;
        // An old disk must be neither advanced nor promoted.
        if !self.disk_check.is_accepted().await? {
            return Err(not_caught_up().into());
        }
        self.view(context, []).await
    }

    /// As [`Executor::view_to_export`], unless versions that `version` needs may be missing.
    pub(crate) async fn view_to_copy(
        &self,
        context: &RequestContext,
        range: (Bytes, Bytes),
        version: Timestamp,
    ) -> Result<Reply<RegionView<E::View>>, ExecuteError> {
        let (view, _) = self.view_to_export(context, range, version).await?;
        Ok(self.check_view(&view, version)?.map(|()| view))
    }

    /// Replicates `instruction`, and the batch that `ops` makes for the current safe point, under the term and the
    /// epoch of `view`.
    pub(crate) async fn replicate_step(
        &self,
        view: &RegionView<E::View>,
        instruction: Instruction<'_>,
        ops: impl FnOnce(Timestamp) -> WriteBatch,
    ) -> Result<(), ExecuteError> {
        let applied = {
            let _before_collection = self.standby.collection.read();
            let mut batch = instruction.batch();
            batch.append(&ops(self.safe_point()));
            let held = Box::new(self.charge(batch.encoded_bytes())?);
            let region_id = view.region.region_id();
            self.propose(Proposal { region_id, term: view.term, epoch: view.epoch(), batch, held }, None)
        };
        Ok(applied.await?)
    }
}

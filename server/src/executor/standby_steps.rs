//! The views and proposals of a replicator's steps. They take no latches: under a standby mark nobody else writes, and
//! two replicators of one epoch write the same records.

use std::time::Duration;

use bytes::Bytes;
use nokv_client::Client;
use nokv_engine::{Engine, WriteBatch};
use nokv_percolator::{Reply, Timestamp};
use nokv_placement::state::implied_mark;
use nokv_proto::nokvpb::replication_client::ReplicationClient;
use nokv_proto::nokvpb::{GetReplicationRequest, ReplicationRecord};
use nokv_raftstore::marks::{Instruction, StandbyMark, StandbyState};
use nokv_raftstore::{Proposal, RegionError, RegionExt as _, RegionView, RequestContext};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::standby::not_caught_up;
use super::{ExecuteError, Executor};

/// How long a store waits for placement's record. It is below the replicator's timeout for a request.
const RECORD_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long after the start of a store a request may still be a retry from before it.
const RETRIES_LAST_MAX: Duration = Duration::from_secs(60);

/// What a store knows of the marks that placement's record calls for.
#[derive(Debug)]
pub(super) struct DueMarks {
    started: Instant,
    /// The epoch and the state that need no further question.
    known: Mutex<(u64, StandbyState)>,
}

impl Default for DueMarks {
    fn default() -> Self {
        Self { started: Instant::now(), known: Mutex::default() }
    }
}

impl DueMarks {
    /// True if the record has reached `epoch`, and calls for `state`. A replicator stores the record first, but its
    /// request can outlive that: the cluster may have returned from old disks, and nothing would lift the mark.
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
            // A store that is cut off from placement must not hold up a promotion or a fence.
            Err(_) if self.started.elapsed() > RETRIES_LAST_MAX => StandbyMark { epoch, state, ..Default::default() },
            Err(reason) => return Err(RegionError::ServerIsBusy { reason, backoff_ms: 200 }),
        };
        *self.known.lock() = (due.epoch, due.state);
        Ok(epoch <= due.epoch && state == due.state)
    }
}

/// Asks placement for its record.
pub(super) async fn replication_record(client: &Client) -> Result<ReplicationRecord, String> {
    let client = client.with_deadline(RECORD_WAIT_MAX);
    let asked = client.call_placement("request to placement", |leader| async move {
        ReplicationClient::new(leader.channel()).get_replication(GetReplicationRequest {}).await
    });
    asked.await.map(|it| it.record.unwrap_or_default()).map_err(|error| error.to_string())
}

impl<E: Engine> Executor<E> {
    /// True if a region may enter `epoch` with `state`.
    pub(crate) async fn is_mark_due(&self, epoch: u64, state: StandbyState) -> Result<bool, RegionError> {
        let Some(client) = self.client() else { return Ok(true) };
        self.standby.due.allow((epoch, state), replication_record(client)).await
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

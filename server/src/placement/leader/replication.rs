//! The replication record on the leader. Every call passes through the deciding task, and is answered when its batch
//! is applied: nobody learns of a resolved timestamp that may still be lost.

use nokv_engine::{Engine, WriteBatch};
use nokv_percolator::Timestamp;
use nokv_placement::clock::{Allocator, ClockReading, Decision};
use nokv_placement::state::{ReplicationRefusal, replication_lag_ms};
use nokv_proto::nokvpb::{AdvanceReplicationRequest, ChangeReplicationRequest, Lineage, ReplicationResponse};
use nokv_raftstore::RegionError;

use super::leader_state::LeaderState;
use crate::placement::{Placement, PlacementError};

impl<E: Engine> Placement<E> {
    /// The replication record.
    ///
    /// # Errors
    /// [`PlacementError`].
    pub async fn get_replication(&self) -> Result<ReplicationResponse, PlacementError> {
        self.with_replication(|_, _, _| Ok(())).await
    }

    /// Replaces the record by compare-and-swap. A refusal is in the response.
    ///
    /// # Errors
    /// [`PlacementError`]; the change may have taken effect.
    pub async fn change_replication(
        &self,
        request: ChangeReplicationRequest,
    ) -> Result<ReplicationResponse, PlacementError> {
        let from_ms = self.inner.options.timestamps_from_ms;
        self.with_replication(move |leader, now, batch| {
            let record = request.record.ok_or(ReplicationRefusal::Invalid("the request has none"))?;
            if request.history != 0 && request.history != leader.state.lineage().current() {
                return Err(ReplicationRefusal::Stale);
            }
            // Nothing is allocated between this and the change.
            let newest_ts = match leader.allocator.lock().allocate(now, 1) {
                Ok(Decision::Granted { first }) => first,
                _ => Timestamp::compose(leader.state.timestamp_bound_ms().max(from_ms), 0).0.saturating_sub(1),
            };
            let clock = (leader.allocator.lock().present_ms(now), newest_ts);
            if let Some(clock_ms) = leader.state.change_replication(request.cluster_id, record, clock, batch)? {
                *leader.allocator.lock() = Allocator::starting_at(clock_ms, now);
            }
            Ok(())
        })
        .await
    }

    /// Raises the resolved timestamp. A refusal is in the response.
    ///
    /// # Errors
    /// As [`Placement::change_replication`].
    pub async fn advance_replication(
        &self,
        request: AdvanceReplicationRequest,
    ) -> Result<ReplicationResponse, PlacementError> {
        self.with_replication(move |leader, now, batch| {
            leader.state.advance_replication(&request, leader.allocator.lock().present_ms(now), batch)
        })
        .await
        .map(|response| {
            let lineage = response.lineage.as_ref().map(|it| Lineage { receipts: it.receipts, ..Lineage::default() });
            ReplicationResponse { lineage, ..response }
        })
    }

    async fn with_replication(
        &self,
        work: impl FnOnce(&mut LeaderState, ClockReading, &mut WriteBatch) -> Result<(), ReplicationRefusal>
        + Send
        + 'static,
    ) -> Result<ReplicationResponse, PlacementError> {
        let placement = self.clone();
        self.with_leader(move |leader, batch| {
            // A replicator would take 0 for the cluster's id.
            if leader.state.cluster_id() == 0 {
                let reason = "the cluster is still being created".to_owned();
                return Err(RegionError::ServerIsBusy { reason, backoff_ms: 200 }.into());
            }
            let now = placement.reading();
            let outcome = work(leader, now, batch);
            let mut response = leader.replication_response(now);
            match outcome {
                Ok(()) => {}
                Err(ReplicationRefusal::Stale) => response.stale = true,
                Err(why) => (response.code, response.refused) = (why.code().name().to_owned(), why.to_string()),
            }
            Ok(response)
        })
        .await?
    }
}

impl LeaderState {
    /// The record as it is decided, and its lag.
    pub(crate) fn replication_response(&mut self, now: ClockReading) -> ReplicationResponse {
        let record = self.state.replication();
        ReplicationResponse {
            lag_ms: replication_lag_ms(record, self.allocator.lock().present_ms(now)),
            record: Some(record.clone()),
            cluster_id: self.state.cluster_id(),
            safe_point: self.state.safe_point(),
            metadata_changed_ts: self.state.metadata_changed_ts(),
            lineage: Some(self.state.lineage().clone()),
            is_restoring: self.state.is_restoring(),
            is_recovering: self.state.is_recovering(),
            ..ReplicationResponse::default()
        }
    }
}

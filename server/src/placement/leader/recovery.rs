//! What `nokv recover` reads and changes on the placement leader.
//! During a recovery only that command is given ids, so no region is split and no new store joins.

use nokv_engine::Engine;
use nokv_placement::state::{Command, RecoveryChange, Reply, State};
use nokv_proto::metapb::StoreState;
use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::{ChangeRecoveryRequest, ChangeRecoveryResponse};
use nokv_proto::version::Feature;
use tonic::Status;

use crate::fence::remaining_stores;
use crate::placement::host::context;
use crate::placement::{Placement, PlacementError};

impl<E: Engine> Placement<E> {
    /// The recovery number as far as this replica has applied it.
    pub(crate) fn recovery_number(&self) -> Result<u64, Status> {
        State::recovery_number_in(&self.raftstore().engine().view()).map_err(|it| Status::internal(it.to_string()))
    }

    /// Executes a step, and returns the state after it.
    pub(crate) async fn change_recovery(
        &self,
        request: ChangeRecoveryRequest,
    ) -> Result<ChangeRecoveryResponse, Status> {
        self.look(|leader| leader.durable_version)?.require(Feature::Recovery)?;
        let (step, fence) = (request.step(), request.fence.unwrap_or_default());
        if step != Step::Read && fence.cluster_id != self.cluster_id() {
            return Err(Status::failed_precondition("the recovery is for another cluster"));
        }
        let mut first_id = 0;
        match step {
            // A leader that has lost its majority must not answer.
            Step::Read => drop(self.raftstore().view(&context()).await.map_err(PlacementError::from)?),
            Step::Begin if request.rewound => {
                let absent = fence.lost.iter().map(|it| it.store_id).collect();
                let accepted = self.with_state(|state, batch| state.accept_old_disks(absent, request.access, batch));
                accepted.await?.map_err(PlacementError::from)?;
            }
            Step::Begin => self.decide_recovery(RecoveryChange::Begin(fence)).await?,
            Step::Finish => self.decide_recovery(RecoveryChange::Finish(fence.number)).await?,
            Step::AllocateIds => match self.decide(Command::AllocateIds { count: request.id_count }).await? {
                Reply::Ids { first, .. } => first_id = first,
                _ => return Err(Status::internal("unexpected reply to an id allocation")),
            },
        }
        Ok(self.look(|leader| {
            let state = &leader.state;
            let mut record = state.recovery().clone();
            record.fence.get_or_insert_default().cluster_id = state.cluster_id();
            let removed = state.stores().filter(|it| it.state() == StoreState::Tombstone);
            let removed_store_ids = removed.map(|it| it.store.id).collect();
            ChangeRecoveryResponse {
                record: Some(record),
                stores: remaining_stores(state),
                first_id,
                removed_store_ids,
                newer_store_ids: state.newer_stores(),
            }
        })?)
    }

    async fn decide_recovery(&self, change: RecoveryChange) -> Result<(), PlacementError> {
        self.with_state(|state, batch| state.change_recovery(change, batch)).await??;
        Ok(())
    }
}

//! `nokvpb.Replication` and `MetadataCopy`, which placement's leader answers, and `Standby`, which every store does.
//! None is served in a cluster without placement.

use std::sync::Arc;

use nokv_access::{Action, KeySpace};
use nokv_engine::Engine;
use nokv_proto::nokvpb::metadata_copy_server::{MetadataCopy, MetadataCopyServer};
use nokv_proto::nokvpb::replication_server::{Replication, ReplicationServer};
use nokv_proto::nokvpb::standby_server::{Standby, StandbyServer};
use nokv_proto::nokvpb::{
    AdvanceReplicationRequest, ApplyMetadataRequest, ApplyMetadataResponse, ChangeReplicationRequest,
    GetReplicationRequest, ReadMetadataRequest, ReadMetadataResponse, ReplicationResponse, StandbyStepRequest,
    StandbyStepResponse,
};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::StandbySteps;
use crate::admin::StoreHandshake;
use crate::executor::Executor;
use crate::placement::Placement;
use crate::response_memory::RESPONSE_BYTES_MAX;
use crate::service::{ClusterCheck, MESSAGE_BYTES_MAX, RequestScope};

/// Room for all users and keyspaces.
const METADATA_BYTES_MAX: usize = 128 << 20;

/// The services of a node.
pub fn routes<E: Engine>(executor: Executor<E>, placement: Placement<E>, handshake: StoreHandshake<E>) -> Routes {
    let cluster = Arc::new(ClusterCheck::new(Arc::new(handshake.clone())));
    let service = Service { executor, placement, handshake, cluster };
    let steps = StandbyServer::new(service.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    let metadata = MetadataCopyServer::new(service.clone()).max_decoding_message_size(METADATA_BYTES_MAX);
    Routes::new(ReplicationServer::new(service)).add_service(metadata).add_service(steps)
}

#[derive(Clone)]
struct Service<E: Engine> {
    executor: Executor<E>,
    placement: Placement<E>,
    /// Knows the cluster's id also on a node that is no member of placement.
    handshake: StoreHandshake<E>,
    cluster: Arc<ClusterCheck>,
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl<E: Engine> Replication for Service<E> {
    async fn get_replication(&self, _: Request<GetReplicationRequest>) -> Answer<ReplicationResponse> {
        Ok(Response::new(self.placement.get_replication().await?))
    }

    async fn change_replication(&self, request: Request<ChangeReplicationRequest>) -> Answer<ReplicationResponse> {
        Ok(Response::new(self.placement.change_replication(request.into_inner()).await?))
    }

    async fn advance_replication(&self, request: Request<AdvanceReplicationRequest>) -> Answer<ReplicationResponse> {
        Ok(Response::new(self.placement.advance_replication(request.into_inner()).await?))
    }
}

#[tonic::async_trait]
impl<E: Engine> MetadataCopy for Service<E> {
    async fn read_metadata(&self, request: Request<ReadMetadataRequest>) -> Answer<ReadMetadataResponse> {
        Ok(Response::new(self.placement.read_metadata(request.into_inner()).await?))
    }

    async fn apply_metadata(&self, request: Request<ApplyMetadataRequest>) -> Answer<ApplyMetadataResponse> {
        let caller = self.placement.caller_of(&request)?;
        Ok(Response::new(self.placement.apply_metadata(request.into_inner(), Some(caller)).await?))
    }
}

#[tonic::async_trait]
impl<E: Engine> Standby for Service<E> {
    async fn step(&self, request: Request<StandbyStepRequest>) -> Answer<StandbyStepResponse> {
        if let Err(error) = self.cluster.check(request.get_ref().context.as_ref()) {
            return Ok(Response::new(StandbyStepResponse { region_error: Some(error), ..Default::default() }));
        }
        if request.get_ref().needs_all_keys {
            let (scope, unbounded) = (RequestScope::of(&request)?, b"".as_slice());
            for action in [Action::Read, Action::Write] {
                scope.check_range("Step", action, KeySpace::Txn, unbounded..unbounded)?;
            }
        }
        let steps = StandbySteps::new(self.executor.clone(), self.handshake.ident().cluster);
        Ok(Response::new(steps.step(request.get_ref()).await))
    }
}

//! `nokvpb.Replication`, which placement's leader answers, and `nokvpb.Standby`, which every store does.
//! Neither is served in a cluster without placement.

use std::sync::Arc;

use nokv_engine::Engine;
use nokv_proto::nokvpb::replication_server::{Replication, ReplicationServer};
use nokv_proto::nokvpb::standby_server::{Standby, StandbyServer};
use nokv_proto::nokvpb::{
    AdvanceReplicationRequest, ChangeReplicationRequest, GetReplicationRequest, ReplicationResponse,
    StandbyStepRequest, StandbyStepResponse,
};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::StandbySteps;
use crate::admin::StoreHandshake;
use crate::executor::Executor;
use crate::placement::Placement;
use crate::response_memory::RESPONSE_BYTES_MAX;
use crate::service::{ClusterCheck, MESSAGE_BYTES_MAX};

/// Both services of a node.
pub fn routes<E: Engine>(executor: Executor<E>, placement: Placement<E>, handshake: StoreHandshake<E>) -> Routes {
    let cluster = Arc::new(ClusterCheck::new(Arc::new(handshake.clone())));
    let service = Service { executor, placement, handshake, cluster };
    let steps = StandbyServer::new(service.clone())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RESPONSE_BYTES_MAX);
    Routes::new(ReplicationServer::new(service)).add_service(steps)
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
impl<E: Engine> Standby for Service<E> {
    async fn step(&self, request: Request<StandbyStepRequest>) -> Answer<StandbyStepResponse> {
        if let Err(error) = self.cluster.check(request.get_ref().context.as_ref()) {
            return Ok(Response::new(StandbyStepResponse { region_error: Some(error), ..Default::default() }));
        }
        let steps = StandbySteps::new(self.executor.clone(), self.handshake.ident().cluster);
        Ok(Response::new(steps.step(request.get_ref()).await))
    }
}

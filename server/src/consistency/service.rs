//! The service `nokvpb.Consistency`.
//! It returns hashes and counts, never keys or values.

use std::sync::Arc;

use nokv_engine::Engine;
use nokv_proto::nokvpb::consistency_server::{Consistency, ConsistencyServer};
use nokv_proto::nokvpb::{CheckRegionRequest, CheckRegionResponse, GetDigestRequest, ReplicaDigest};
use nokv_proto::version::Feature;
use nokv_raftstore::RegionId;
use nokv_transport::Doorkeeper;
use nokv_transport::grpc::heard;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::Checker;

struct Service<E: Engine> {
    checker: Arc<Checker<E>>,
    doorkeeper: Arc<dyn Doorkeeper>,
}

impl<E: Engine> Checker<E> {
    /// Its gRPC service. `doorkeeper` refuses the stores of other clusters.
    pub fn routes(self: &Arc<Self>, doorkeeper: Arc<dyn Doorkeeper>) -> Routes {
        Routes::new(ConsistencyServer::new(Service { checker: self.clone(), doorkeeper }))
    }
}

#[tonic::async_trait]
impl<E: Engine> Consistency for Service<E> {
    async fn check_region(
        &self,
        request: Request<CheckRegionRequest>,
    ) -> Result<Response<CheckRegionResponse>, Status> {
        self.checker.raftstore.cluster_version().require(Feature::Digest)?;
        let checked = self.checker.check(RegionId(request.get_ref().region_id), true).await;
        checked.map(Response::new).map_err(|error| Status::unavailable(error.to_string()))
    }

    async fn get_digest(&self, request: Request<GetDigestRequest>) -> Result<Response<ReplicaDigest>, Status> {
        if let Some(hello) = heard(&request)? {
            self.doorkeeper.admit(&hello).map_err(Status::failed_precondition)?;
        }
        Ok(Response::new(self.checker.digest(request.get_ref())))
    }
}

//! `nokvpb.Upgrade`: reads the cluster version, and raises it.
//! `leader/upgrade.rs` has the steps.

use nokv_engine::Engine;
use nokv_proto::nokvpb::upgrade_server::Upgrade;
use nokv_proto::nokvpb::{ClusterVersionRequest, ClusterVersionResponse, FinishUpgradeResponse};
use nokv_proto::pdpb::RequestHeader;
use tonic::{Request, Response, Status};

use crate::placement::Placement;

/// Serves a placement.
#[derive(Clone, Debug)]
pub(crate) struct UpgradeService<E: Engine>(pub(crate) Placement<E>);

impl<E: Engine> UpgradeService<E> {
    fn check_cluster(&self, request: &ClusterVersionRequest) -> Result<(), Status> {
        self.0.check_cluster(Some(&RequestHeader { cluster_id: request.cluster_id, ..RequestHeader::default() }))?;
        Ok(())
    }
}

#[tonic::async_trait]
impl<E: Engine> Upgrade for UpgradeService<E> {
    async fn get_cluster_version(
        &self,
        request: Request<ClusterVersionRequest>,
    ) -> Result<Response<ClusterVersionResponse>, Status> {
        self.check_cluster(request.get_ref())?;
        let version = self.0.settled_version().await?.to_string();
        Ok(Response::new(ClusterVersionResponse { version }))
    }

    async fn finish_upgrade(
        &self,
        request: Request<ClusterVersionRequest>,
    ) -> Result<Response<FinishUpgradeResponse>, Status> {
        self.check_cluster(request.get_ref())?;
        Ok(Response::new(match self.0.finish_upgrade().await? {
            Ok(version) => FinishUpgradeResponse { refused: String::new(), version: version.to_string() },
            Err(why) => FinishUpgradeResponse { refused: why.to_string(), version: String::new() },
        }))
    }
}

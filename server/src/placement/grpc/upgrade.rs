//! `nokvpb.Upgrade`: reads the cluster version and the lineage, and raises the version.
//! `leader/upgrade.rs` has the steps.

use nokv_engine::Engine;
use nokv_proto::nokvpb::upgrade_server::Upgrade;
use nokv_proto::nokvpb::{ClusterVersionRequest, ClusterVersionResponse, FinishUpgradeResponse};
use tonic::{Request, Response, Status};

use super::view::header;
use crate::placement::Placement;

/// Serves a placement.
#[derive(Clone, Debug)]
pub(crate) struct UpgradeService<E: Engine>(pub(crate) Placement<E>);

#[tonic::async_trait]
impl<E: Engine> Upgrade for UpgradeService<E> {
    async fn get_cluster_version(
        &self,
        request: Request<ClusterVersionRequest>,
    ) -> Result<Response<ClusterVersionResponse>, Status> {
        self.0.check_cluster(Some(&header(request.get_ref().cluster_id)))?;
        if request.get_ref().wants_lineage {
            return Ok(Response::new(self.0.version_with_lineage(request.get_ref().wants_receipt).await?));
        }
        let version = self.0.settled_version().await?.to_string();
        Ok(Response::new(ClusterVersionResponse { version, ..Default::default() }))
    }

    async fn finish_upgrade(
        &self,
        request: Request<ClusterVersionRequest>,
    ) -> Result<Response<FinishUpgradeResponse>, Status> {
        self.0.check_cluster(Some(&header(request.get_ref().cluster_id)))?;
        Ok(Response::new(match self.0.finish_upgrade().await? {
            Ok(version) => FinishUpgradeResponse { refused: String::new(), version: version.to_string() },
            Err(why) => FinishUpgradeResponse { refused: why.to_string(), version: String::new() },
        }))
    }
}

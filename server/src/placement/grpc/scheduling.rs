//! `nokvpb.Scheduling`: an administrator pauses the scheduling of a region, to change its members by hand.
//! The pause is kept in the leader's memory only.

use nokv_engine::Engine;
use nokv_proto::nokvpb::scheduling_server::Scheduling;
use nokv_proto::nokvpb::{PauseRegionRequest, PauseRegionResponse};
use nokv_proto::version::Feature;
use nokv_raftstore::RegionId;
use tonic::{Request, Response, Status};

use super::view::header;
use crate::placement::Placement;

/// Serves a placement.
#[derive(Clone, Debug)]
pub(crate) struct SchedulingService<E: Engine>(pub(crate) Placement<E>);

#[tonic::async_trait]
impl<E: Engine> Scheduling for SchedulingService<E> {
    async fn pause_region(
        &self,
        request: Request<PauseRegionRequest>,
    ) -> Result<Response<PauseRegionResponse>, Status> {
        let PauseRegionRequest { cluster_id, region_id, duration_ms } = request.into_inner();
        self.0.check_cluster(Some(&header(cluster_id)))?;
        let now_ms = self.0.now_ms();
        self.0.look(|leader| {
            let enabled = leader.durable_version.require(Feature::RegionPause);
            enabled.map_err(|disabled| Status::failed_precondition(disabled.0.refusal()))?;
            let duration_ms = leader.scheduler.pause_region(&leader.state, RegionId(region_id), duration_ms, now_ms);
            Ok(Response::new(PauseRegionResponse { duration_ms, replicas: leader.state.settings().replicas }))
        })?
    }
}

//! The service `nokvpb.Recovery`, and the task that deletes retired replicas once their ranges are replicated again.
//! A store executes steps only behind a fence.

use std::time::Duration;

use bytes::Bytes;
use nokv_client::PlacementLink;
use nokv_engine::{Engine, KeyRange};
use nokv_placement::recovery::may_discard;
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::recovery_server::{Recovery, RecoveryServer};
use nokv_proto::nokvpb::recovery_step::{Action, Discard};
use nokv_proto::nokvpb::{
    GetNewestCommitRequest, GetNewestCommitResponse, ListReplicasRequest, RecoveryStep, RecoveryStepResponse,
    StoreReport,
};
use nokv_proto::pdpb::{GetClusterConfigRequest, ScanRegionsRequest};
use nokv_raftstore::Raftstore;
use nokv_raftstore::recovery::RecoveryError;
use slog::{Logger, info};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::admin::StoreHandshake;
use crate::newest_commit::newest_commit;

const DISCARD_EVERY: Duration = Duration::from_secs(5);
/// Regions asked of placement at once.
const PAGE: i32 = 1_024;

/// One store's side of the recovery of regions.
#[derive(Debug)]
pub struct RecoveryService<E: Engine> {
    raftstore: Raftstore<E>,
    handshake: StoreHandshake<E>,
}

impl<E: Engine> RecoveryService<E> {
    /// The service of a store.
    pub fn routes(raftstore: Raftstore<E>, handshake: StoreHandshake<E>) -> Routes {
        Routes::new(RecoveryServer::new(Self { raftstore, handshake }))
    }
}

fn status(error: RecoveryError) -> Status {
    match error {
        RecoveryError::Stopping => Status::unavailable(error.to_string()),
        RecoveryError::Store(_) => Status::internal(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}

#[tonic::async_trait]
impl<E: Engine> Recovery for RecoveryService<E> {
    async fn list_replicas(&self, request: Request<ListReplicasRequest>) -> Result<Response<StoreReport>, Status> {
        if let claim @ 1.. = request.get_ref().claim {
            self.raftstore.claim_for_recovery(claim);
        }
        self.raftstore.report_replicas().await.map(Response::new).map_err(status)
    }

    async fn execute_step(&self, request: Request<RecoveryStep>) -> Result<Response<RecoveryStepResponse>, Status> {
        let store = self.raftstore.store_id();
        if self.handshake.fence().number() == 0 || request.get_ref().store_id != store.0 {
            return Err(Status::failed_precondition(format!("store {store} is not part of this recovery")));
        }
        self.raftstore.execute_recovery_step(request.into_inner()).await.map_err(status)?;
        Ok(Response::new(RecoveryStepResponse {}))
    }

    async fn get_newest_commit(
        &self,
        request: Request<GetNewestCommitRequest>,
    ) -> Result<Response<GetNewestCommitResponse>, Status> {
        let (engine, range) = (self.raftstore.engine().clone(), request.into_inner().range.unwrap_or_default());
        let scan = move || newest_commit(&engine, KeyRange::new(&range.start_key, &range.end_key));
        let found = crate::blocking::run(scan).await.map_err(|error| Status::internal(error.to_string()))?;
        let commit_ts = found.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(GetNewestCommitResponse { commit_ts }))
    }
}

/// All regions in placement's map, in key order.
///
/// # Errors
/// Placement has no leader.
pub async fn placement_regions(link: &PlacementLink) -> Result<Vec<Region>, Status> {
    let (mut regions, mut start_key) = (Vec::new(), Bytes::new());
    loop {
        let page = link.ask(|leader| {
            let (header, start_key) = (Some(leader.header()), start_key.clone());
            let request = ScanRegionsRequest { header, start_key, limit: PAGE, ..ScanRegionsRequest::default() };
            async move { leader.client().scan_regions(request).await }
        });
        let page: Vec<Region> = page.await?.regions.into_iter().filter_map(|it| it.region).collect();
        start_key = page.last().map(|last| last.end_key.clone()).unwrap_or_default();
        regions.extend(page);
        if start_key.is_empty() {
            return Ok(regions);
        }
    }
}

/// Runs for ever. It calls placement only while the store has retired replicas.
pub async fn discard_retired<E: Engine>(raftstore: Raftstore<E>, link: PlacementLink, log: Logger) {
    loop {
        tokio::time::sleep(DISCARD_EVERY).await;
        if let Err(status) = discard(&raftstore, &link, &log).await {
            info!(log, "failed to delete retired replicas; will retry"; "why" => status.message());
        }
    }
}

async fn discard<E: Engine>(raftstore: &Raftstore<E>, link: &PlacementLink, log: &Logger) -> Result<(), Status> {
    let released = raftstore.released_replicas();
    if released.is_empty() {
        return Ok(());
    }
    let config = link.ask(|leader| async move {
        leader.client().get_cluster_config(GetClusterConfigRequest { header: Some(leader.header()) }).await
    });
    let Some(cluster) = config.await?.cluster else { return Ok(()) };
    let regions = placement_regions(link).await?;
    for region in released.iter().filter(|it| may_discard(it, &regions, cluster.max_peer_count as usize)) {
        let action = Some(Action::Discard(Discard {}));
        let step = RecoveryStep { store_id: raftstore.store_id().0, region_id: region.id, action, claim: 0 };
        raftstore.execute_recovery_step(step).await.map_err(status)?;
        info!(log, "deleted a retired replica"; "region" => region.id);
    }
    Ok(())
}

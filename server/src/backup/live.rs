//! The cluster as the node that leads placement reaches it: the map and the holds directly, the stores by gRPC.
//! Every call fails with [`BackupError::NotLeader`] once another node leads.

use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_backup::{ClusterMetadata, Run};
use nokv_client::{Client, Options, Timestamp};
use nokv_engine::Engine;
use nokv_placement::state::{Command, Reply, State};
use nokv_proto::kvrpcpb::LockInfo;
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::{ExportRangeRequest, ExportRangeResponse};
use tonic::Code;

use super::coordinator::Result;
use super::stores::{Route, Stores};
use super::{BackupError, Cluster};
use crate::placement::Placement;

/// For one file, including the wait for the rate limit and the upload.
const EXPORT_MAX: Duration = Duration::from_secs(300);

pub(super) struct LiveCluster<E: Engine> {
    placement: Placement<E>,
    client: Client,
    stores: Stores,
}

impl<E: Engine> LiveCluster<E> {
    pub(super) fn new(placement: Placement<E>) -> Self {
        let client = Client::connect_to_placement(placement.link(), Options::default());
        Self { placement, client, stores: Stores::default() }
    }
}

impl<E: Engine> Cluster for LiveCluster<E> {
    fn now(&self) -> BoxFuture<'_, Result<Run>> {
        Box::pin(async move {
            let timestamp = self.placement.timestamps(1).await?;
            Ok(self.placement.read_state(|state| {
                let cluster = ClusterMetadata {
                    keyspaces: state.keyspaces_from(0).cloned().collect(),
                    access: Some(state.access().as_ref().clone()),
                    access_enabled: state.access().enabled,
                    encodes_raw_v2: state.regions().iter().any(|info| info.report.region.encodes_raw_v2),
                };
                Run { timestamp, cluster_id: state.cluster_id(), cluster, ..Run::default() }
            })?)
        })
    }

    fn hold<'a>(&'a self, name: &'a str, timestamp: u64, ttl: Duration) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let ttl_s = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
            let hold = Command::HoldSafePoint { holder: name.to_owned(), safe_point: timestamp, ttl_s };
            Ok(matches!(self.placement.decide(hold).await?, Reply::Holder(least) if least.safe_point <= timestamp))
        })
    }

    fn bounds(&self) -> Vec<Vec<u8>> {
        let starts = |state: &State| state.regions().iter().map(|region| region.bounds().0.to_vec()).collect();
        self.placement.read_state(starts).unwrap_or_default()
    }

    fn export(&self, request: ExportRangeRequest, failures: usize) -> BoxFuture<'_, Result<ExportRangeResponse>> {
        Box::pin(async move {
            let found = self.stores.route(&self.placement, &request.start, failures)?;
            let Route { region_id, store, channel } =
                found.ok_or_else(|| BackupError::Unavailable("waiting for a region to report".to_owned()))?;
            let mut client = BackupClient::new(channel);
            let call = client.export_range(ExportRangeRequest { region_id, ..request });
            match tokio::time::timeout(EXPORT_MAX, call).await {
                Ok(Ok(response)) => Ok(response.into_inner()),
                Ok(Err(status)) => {
                    let text = format!("store {store}: {}", status.message());
                    let is_final = matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied);
                    Err(if is_final { BackupError::Failed(text) } else { BackupError::Unavailable(text) })
                }
                Err(_) => Err(BackupError::Unavailable(format!("store {store}: request timed out"))),
            }
        })
    }

    fn resolve(&self, locks: Vec<LockInfo>, timestamp: u64) -> BoxFuture<'_, Result<Vec<u64>>> {
        Box::pin(async move {
            let pushed = self.client.push_or_finish_locks(locks, Timestamp(timestamp)).await;
            pushed.map_err(|error| BackupError::Unavailable(error.to_string()))
        })
    }
}

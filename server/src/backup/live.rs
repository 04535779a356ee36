//! The cluster as the node that leads placement reaches it: the map and the holds directly, the stores by gRPC.
//! Every call fails with [`BackupError::NotLeader`] once another node leads.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_backup::{ClusterMetadata, Run};
use nokv_client::{Client, Options};
use nokv_engine::Engine;
use nokv_placement::state::{Command, Reply, State};
use nokv_proto::kvrpcpb::LockInfo;
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::{ExportRangeRequest, ExportRangeResponse};
use nokv_raftstore::StoreId;
use nokv_transport::{Channel, buffered};
use parking_lot::Mutex;
use tonic::Code;
use tonic::transport::Endpoint;

use super::coordinator::Result;
use super::{BackupError, Cluster};
use crate::placement::Placement;

const CONNECT_MAX: Duration = Duration::from_secs(3);
/// For one file, including the wait for the rate limit and the upload.
const EXPORT_MAX: Duration = Duration::from_secs(300);
/// Pings notice a node that is paused or cut off long before that.
const PING: Duration = Duration::from_secs(10);

pub(super) struct LiveCluster<E: Engine> {
    placement: Placement<E>,
    client: Client,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl<E: Engine> LiveCluster<E> {
    pub(super) fn new(placement: Placement<E>) -> Self {
        let client = Client::connect_to_placement(placement.link(), Options::default());
        Self { placement, client, channels: Mutex::default() }
    }

    fn channel(&self, address: &str) -> Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| BackupError::Unavailable(format!("{address}: {error}")))?;
        let endpoint = endpoint.http2_keep_alive_interval(PING).keep_alive_timeout(2 * PING);
        let connect = || buffered::connect_lazy(&endpoint, CONNECT_MAX, self.placement.link().tls().as_ref());
        Ok(self.channels.lock().entry(address.to_owned()).or_insert_with(connect).clone())
    }
}

/// The region at `key`, and the store to ask with its address. After failures the followers are asked in turn: the map
/// may be behind, and a request wakes a region that hibernates.
fn route(state: &State, key: &[u8], failures: usize) -> Option<(u64, StoreId, String)> {
    let region = state.regions().holding(key)?;
    let voters: Vec<_> = region.voters().map(|peer| StoreId(peer.store_id)).collect();
    let in_turn = voters.get((failures / 2).checked_rem(voters.len())?).copied();
    let store = region.leader_store().filter(|_| failures.is_multiple_of(2)).or(in_turn)?;
    Some((region.id().0, store, state.store(store)?.store.address.clone()))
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
            let found = self.placement.read_state(|state| route(state, &request.start, failures))?;
            let (region_id, store, address) =
                found.ok_or_else(|| BackupError::Unavailable("waiting for a region to report".to_owned()))?;
            let mut client = BackupClient::new(self.channel(&address)?);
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

    fn resolve(&self, locks: Vec<LockInfo>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.client.finish_locks(locks).await.map_err(|error| BackupError::Unavailable(error.to_string()))
        })
    }
}

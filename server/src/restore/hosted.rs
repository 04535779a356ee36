//! The cluster as the placement leader sees it, and the checks before a restore begins.
//! The coordinator acts with the node's identity, so it is not locked out when it enables access control.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use nokv_access::Caller;
use nokv_backup::ClusterMetadata;
use nokv_client::{Client, Timestamp};
use nokv_engine::Engine;
use nokv_placement::state::RestoreChange;
use nokv_proto::nokvpb::restore_client::RestoreClient;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{RestoreJob, RestoreSource, RestoreStepRequest, RestoreStepResponse};
use nokv_proto::pdpb::{RequestHeader, SplitAndScatterRegionsRequest};
use nokv_raftstore::StoreId;
use nokv_transport::{Channel, buffered};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::{Cluster, Plan, RestoreError, Result, refused, whole_cluster};
use crate::placement::{Placement, PlacementError};

const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Timeout of a step on a store, which may wait for other files and download one.
const STEP_MAX: Duration = Duration::from_secs(300);
/// Bounds of one request to split regions.
const SPLITS_MAX: usize = 1_024;

/// One run of a restore on the placement leader.
pub(super) struct Hosted<E: Engine> {
    pub(super) placement: Placement<E>,
    /// This node as a client of its cluster.
    pub(super) client: Client,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl<E: Engine> Hosted<E> {
    pub(super) fn new(placement: Placement<E>, client: Client) -> Self {
        Self { placement, client, channels: Mutex::default() }
    }

    /// The job for `source`, after checking that it can be completed.
    pub(super) async fn prepare(&self, source: &RestoreSource, plan: &Plan, caller: &Caller) -> Result<RestoreJob> {
        let is_whole = source.scope() == Scope::Cluster;
        self.check_users(plan.metadata(), is_whole && !source.skip_users, caller).await?;
        let job = if is_whole {
            for keyspace in &plan.metadata().keyspaces {
                if !self.placement.read_state(|state| state.may_restore_keyspace(keyspace))? {
                    let (name, id) = (&keyspace.name, keyspace.id());
                    return refused(format!(
                        "the cluster is not empty: another keyspace has the name {name:?} or the id {id}"
                    ));
                }
            }
            RestoreJob { mappings: vec![whole_cluster()], ..RestoreJob::default() }
        } else {
            self.resolve_names(source, plan).await?
        };
        Ok(RestoreJob { id: self.placement.timestamps(3).await?, source: Some(source.clone()), ..job })
    }

    /// The leader's address, and on every other attempt a replica's: the leader may not have reported yet.
    fn address(&self, key: &[u8], attempt: usize) -> Result<Option<String>> {
        let found = self.placement.read_state(|state| {
            let info = state.regions().holding(key)?;
            let other = || Some(StoreId(info.region.peers.iter().cycle().nth(attempt / 2)?.store_id));
            let store = info.leader_store().filter(|_| attempt.is_multiple_of(2)).or_else(other)?;
            Some(state.store(store)?.store.address.clone())
        });
        Ok(found?)
    }

    fn channel(&self, address: &str) -> Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| RestoreError::Unavailable(format!("{address}: {error}")))?;
        let endpoint = endpoint.http2_keep_alive_interval(CONNECT_MAX).keep_alive_timeout(3 * CONNECT_MAX);
        let connect = || buffered::connect_lazy(&endpoint, CONNECT_MAX, self.placement.link().tls().as_ref());
        Ok(self.channels.lock().entry(address.to_owned()).or_insert_with(connect).clone())
    }
}

impl<E: Engine> Cluster for Hosted<E> {
    async fn step(&self, key: &[u8], attempt: usize, request: RestoreStepRequest) -> Result<RestoreStepResponse> {
        let Some(address) = self.address(key, attempt)? else {
            return Ok(not_done("placement does not know the region yet".to_owned()));
        };
        let request = RestoreStepRequest { cluster_id: self.placement.cluster_id(), ..request };
        Ok(match timeout(STEP_MAX, RestoreClient::new(self.channel(&address)?).step(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => not_done(format!("{address}: {}", status.message())),
            Err(_) => not_done(format!("{address}: request timed out")),
        })
    }

    async fn save(&self, expected: &RestoreJob, job: &RestoreJob) -> Result<()> {
        Ok(self.placement.change_restore(RestoreChange::Job(Box::new([expected.clone(), job.clone()]))).await?)
    }

    async fn resolve_locks(&self, job: &RestoreJob) -> Result<()> {
        let prefixes: Vec<_> = job.mappings.iter().filter(|it| it.txn).map(|it| it.to.clone()).collect();
        Ok(self.client.resolve_locks_of_primaries(&prefixes).await?)
    }

    async fn advance_clock(&self, timestamp: u64) -> Result<()> {
        Ok(self.placement.advance_clock(timestamp).await?)
    }

    async fn split(&self, bounds: Vec<Bytes>) {
        let header = Some(RequestHeader { cluster_id: self.placement.cluster_id(), ..RequestHeader::default() });
        for keys in bounds.chunks(SPLITS_MAX) {
            let (header, split_keys, group) = (header.clone(), keys.to_vec(), "restore".to_owned());
            let request = SplitAndScatterRegionsRequest { header, split_keys, group, ..Default::default() };
            // Regions that are not split now are split when they grow.
            let _ = self.placement.split_and_scatter_regions(request).await;
        }
    }

    async fn install(&self, job: &RestoreJob, metadata: &ClusterMetadata) -> Result<()> {
        let source = job.source.clone().unwrap_or_default();
        let is_whole = source.scope() == Scope::Cluster;
        self.install_users(metadata, is_whole && !source.skip_users).await?;
        if !is_whole {
            return self.publish_name(job).await;
        }
        for keyspace in &metadata.keyspaces {
            self.placement.change_restore(RestoreChange::Keyspace(keyspace.clone())).await?;
        }
        // Older versions are missing.
        self.client.collect_garbage(Timestamp(job.backup)).await?;
        Ok(())
    }
}

fn not_done(unavailable: String) -> RestoreStepResponse {
    RestoreStepResponse { unavailable, ..RestoreStepResponse::default() }
}

impl From<PlacementError> for RestoreError {
    fn from(error: PlacementError) -> Self {
        Status::from(error).into()
    }
}

impl From<Status> for RestoreError {
    fn from(status: Status) -> Self {
        let is_final = matches!(status.code(), Code::InvalidArgument | Code::FailedPrecondition);
        (if is_final { Self::Refused } else { Self::Unavailable })(status.message().to_owned())
    }
}

impl From<nokv_client::Error> for RestoreError {
    fn from(error: nokv_client::Error) -> Self {
        let is_temporary = error.is_retryable() || error.is_undetermined();
        (if is_temporary { Self::Unavailable } else { Self::Refused })(error.to_string())
    }
}

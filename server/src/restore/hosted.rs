//! The cluster as the placement leader sees it, and the checks before a restore begins.
//! The coordinator acts with the node's identity, so it is not locked out when it enables access control.

use std::time::Duration;

use bytes::Bytes;
use nokv_access::Caller;
use nokv_backup::ClusterMetadata;
use nokv_client::{Client, Timestamp};
use nokv_engine::Engine;
use nokv_placement::state::RestoreChange;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::restore_client::RestoreClient;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{RestoreJob, RestoreSource, RestoreStepRequest, RestoreStepResponse};
use nokv_proto::pdpb::{RequestHeader, SplitAndScatterRegionsRequest};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{Cluster, Plan, RestoreError, Result, refused, whole_cluster};
use crate::backup::stores::{Route, Stores};
use crate::placement::{Placement, PlacementError};

/// Timeout of a step on a store, which may wait for other files and download one.
const STEP_MAX: Duration = Duration::from_secs(300);
/// Bounds of one request to split regions.
const SPLITS_MAX: usize = 1_024;

/// One run of a restore on the placement leader.
pub(super) struct Hosted<E: Engine> {
    pub(super) placement: Placement<E>,
    /// This node as a client of its cluster.
    pub(super) client: Client,
    stores: Stores,
}

impl<E: Engine> Hosted<E> {
    pub(super) fn new(placement: Placement<E>, client: Client) -> Self {
        Self { placement, client, stores: Stores::default() }
    }

    /// The job for `source`, after checking that it can be completed.
    pub(super) async fn prepare(&self, source: &RestoreSource, plan: &Plan, caller: &Caller) -> Result<RestoreJob> {
        if self.placement.read_state(|state| state.replication().role() == Role::Standby)? {
            return refused("this cluster is a standby: restore into its primary, or promote it first");
        }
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
}

impl<E: Engine> Cluster for Hosted<E> {
    async fn step(&self, key: &[u8], attempt: usize, request: RestoreStepRequest) -> Result<RestoreStepResponse> {
        let Some(Route { store, channel, .. }) = self.stores.route(&self.placement, key, attempt)? else {
            return Ok(not_done("placement does not know the region yet".to_owned()));
        };
        let request = RestoreStepRequest { cluster_id: self.placement.cluster_id(), ..request };
        Ok(match timeout(STEP_MAX, RestoreClient::new(channel).step(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => not_done(format!("store {store}: {}", status.message())),
            Err(_) => not_done(format!("store {store}: request timed out")),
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

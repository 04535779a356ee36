//! The cluster as the placement leader sees it, and the checks before a restore begins.
//! The coordinator acts with the node's identity, so it is not locked out when it enables access control.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_access::Caller;
use nokv_backup::ClusterMetadata;
use nokv_client::{Client, Timestamp};
use nokv_engine::Engine;
use nokv_placement::state::RestoreChange;
use nokv_proto::errors::is_permanent;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::restore_client::RestoreClient;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{RestoreJob, RestoreRange, RestoreSource, RestoreStepRequest, RestoreStepResponse};
use nokv_proto::pdpb::{RequestHeader, SplitAndScatterRegionsRequest};
use nokv_proto::version::Feature;
use nokv_raftstore::StoreId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Status;

use super::mapping::within;
use super::names::Destination;
use super::{Cluster, Plan, RestoreError, Result, refused, whole_cluster};
use crate::backup::Leaders;
use crate::backup::stores::{Route, Stores};
use crate::jobs::{JobContext, JobError};
use crate::placement::{Placement, PlacementError};

/// Timeout of a step on a store, which may wait for other files and download one.
const STEP_MAX: Duration = Duration::from_secs(300);
/// Steps that are sent to one store at a time.
const STEPS_MAX: usize = 4;
/// Bounds of one request to split regions.
const SPLITS_MAX: usize = 1_024;

/// One run of a restore on the placement leader.
pub(super) struct Hosted<E: Engine> {
    pub(super) placement: Placement<E>,
    /// This node as a client of its cluster.
    pub(super) client: Client,
    /// `None` until the restore is stored.
    pub(super) job: Option<JobContext<E>>,
    stores: Stores,
    turns: Mutex<BTreeMap<StoreId, Arc<Semaphore>>>,
    /// The end of the region whose leader was the last to forward a file.
    forwarded_at: Mutex<Bytes>,
}

impl<E: Engine> Hosted<E> {
    pub(super) fn new(placement: Placement<E>, client: &Client, job: Option<JobContext<E>>) -> Self {
        let (stores, turns, forwarded_at) = Default::default();
        // The caller waits for the standby once, at the end.
        Self { placement, client: client.without_standby_wait(), job, stores, turns, forwarded_at }
    }

    /// A key of the next region in `ranges`. Their leaders are the stores that are known to reach the location.
    fn next_forwarder(&self, ranges: &[RestoreRange]) -> Result<Bytes> {
        let later = within(ranges, (&self.forwarded_at.lock()[..], &[]));
        let key = later.first().or(ranges.first()).map(|it| it.start.clone()).unwrap_or_default();
        let end = self.placement.read_state(|state| Some(state.regions().holding(&key)?.region.end_key.clone()))?;
        *self.forwarded_at.lock() = end.unwrap_or_default();
        Ok(key)
    }

    /// Waits until the store for `key` may be sent another step. The region may move meanwhile.
    async fn turn(&self, key: &[u8], attempt: usize) -> Result<Option<(Route, OwnedSemaphorePermit)>> {
        let mut held = None::<(StoreId, OwnedSemaphorePermit)>;
        while let Some(route) = self.stores.route(&self.placement, key, attempt)? {
            if let Some((_, permit)) = held.take().filter(|(store, _)| *store == route.store) {
                return Ok(Some((route, permit)));
            }
            let turns =
                self.turns.lock().entry(route.store).or_insert_with(|| Semaphore::new(STEPS_MAX).into()).clone();
            held = turns.acquire_owned().await.ok().map(|permit| (route.store, permit));
        }
        Ok(None)
    }

    async fn change(&self, change: RestoreChange) -> Result<()> {
        match &self.job {
            Some(job) => job.change(|state, _, _, batch| Ok(state.change_restore(change, batch)?)).await?,
            None => self.placement.change_jobs(|state, _, batch| Ok(state.change_restore(change, batch)?)).await?,
        };
        Ok(())
    }

    /// True if a name is written after its range has opened, so that no copy of the cluster has it without the
    /// entries. A leader of release 0.3 would not write it then.
    fn publishes_last(&self) -> Result<bool> {
        Ok(self.placement.read_state(|state| state.cluster_version().enables(Feature::RangeHistory))?)
    }

    /// The destination of `source`, after checking that its names and users can be installed.
    pub(super) async fn prepare(&self, source: &RestoreSource, plan: &Plan, caller: &Caller) -> Result<Destination> {
        if self.placement.read_state(|state| state.replication().role() == Role::Standby)? {
            return refused("this cluster is a standby: restore into its primary, or promote it first");
        }
        let is_whole = source.scope() == Scope::Cluster;
        self.check_users(plan.metadata(), is_whole && !source.skip_users, caller).await?;
        if is_whole {
            self.check_named_grants(plan, !source.skip_users).await?;
            for keyspace in &plan.metadata().keyspaces {
                if !self.placement.read_state(|state| state.may_restore_keyspace(keyspace))? {
                    let (name, id) = (&keyspace.name, keyspace.id());
                    return refused(format!(
                        "the cluster is not empty: another keyspace has the name {name:?} or the id {id}"
                    ));
                }
            }
            return Ok(Destination::Ranges(vec![whole_cluster()]));
        }
        self.resolve_names(source, plan).await
    }
}

impl<E: Engine> Cluster for Hosted<E> {
    async fn step(&self, key: &[u8], attempt: usize, request: RestoreStepRequest) -> Result<RestoreStepResponse> {
        let forwards = request.forwards
            && self.stores()? > 1
            && self.placement.read_state(|state| state.cluster_version().enables(Feature::LogShares))?;
        let key = if forwards { self.next_forwarder(&request.ranges)? } else { Bytes::copy_from_slice(key) };
        let Some((Route { store, channel, .. }, _turn)) = self.turn(&key, attempt).await? else {
            return Ok(not_done("placement does not know the region yet".to_owned()));
        };
        let request = RestoreStepRequest { cluster_id: self.placement.cluster_id(), forwards, ..request };
        let response = match timeout(STEP_MAX, RestoreClient::new(channel).step(request)).await {
            Ok(Ok(response)) => match response.into_inner() {
                response if response.refused.is_empty() => response,
                response => return refused(format!("store {store}: {}", response.refused)),
            },
            Ok(Err(status)) if is_permanent(&status) => return refused(format!("store {store}: {}", status.message())),
            Ok(Err(status)) => not_done(format!("store {store}: {}", status.message())),
            Err(_) => not_done(format!("store {store}: request timed out")),
        };
        if !response.done.is_empty() || !response.unavailable.is_empty() {
            self.job.iter().for_each(|job| job.retrying(&response.unavailable));
        }
        Ok(response)
    }

    async fn save(&self, expected: &RestoreJob, job: &RestoreJob) -> Result<()> {
        if let Some(context) = &self.job {
            let phase = job.phase().as_str_name().to_lowercase();
            context.progress(format!("backup {}: {phase}, {} of {} files", job.backup, job.files_done, job.files));
        }
        self.change(RestoreChange::Job(Box::new([expected.clone(), job.clone()]))).await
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

    fn stores(&self) -> Result<usize> {
        Ok(self.placement.read_state(|state| state.stores_up().count())?)
    }

    async fn leaders(&self, range: &RestoreRange) -> Result<Leaders> {
        Ok(Leaders::read(&self.placement, range).await?)
    }

    fn named_snapshots(&self) -> Result<BTreeMap<u64, String>> {
        let snapshots = self.placement.read_state(|state| state.snapshots().clone())?;
        Ok(snapshots.into_iter().map(|(name, snapshot)| (snapshot.timestamp, name)).collect())
    }

    fn held_at(&self) -> Result<Option<u64>> {
        let now_ms = self.placement.present_ms()?;
        Ok(self.placement.read_state(|state| state.held_at(now_ms))?)
    }

    async fn publish(&self, job: &RestoreJob) -> Result<()> {
        if self.publishes_last()? { self.publish_name(job, true).await } else { Ok(()) }
    }

    async fn install(&self, job: &RestoreJob, metadata: &ClusterMetadata) -> Result<()> {
        let source = job.source.clone().unwrap_or_default();
        let is_whole = source.scope() == Scope::Cluster;
        self.install_users(metadata, is_whole && !source.skip_users).await?;
        if !is_whole {
            return self.publish_name(job, !self.publishes_last()?).await;
        }
        for keyspace in &metadata.keyspaces {
            self.change(RestoreChange::Keyspace(keyspace.clone())).await?;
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

impl From<JobError> for RestoreError {
    fn from(error: JobError) -> Self {
        Status::from(error).into()
    }
}

impl From<Status> for RestoreError {
    fn from(status: Status) -> Self {
        (if is_permanent(&status) { Self::Refused } else { Self::Unavailable })(status.message().to_owned())
    }
}

impl From<nokv_client::Error> for RestoreError {
    fn from(error: nokv_client::Error) -> Self {
        (if error.code().is_permanent() { Self::Refused } else { Self::Unavailable })(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_garbage_collection_has_overtaken_is_retried() {
        let refusal = nokv_client::Refusal::SnapshotTooOld { version: Timestamp(1), safe_point: Timestamp(2) };
        assert!(matches!(nokv_client::Error::from(refusal).into(), RestoreError::Unavailable(_)));
    }
}

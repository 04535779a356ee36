//! The cluster as the node that leads placement reaches it: the map and the holds directly, the stores by gRPC.
//! Every call fails with [`BackupError::NotLeader`] once another node leads.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_backup::{FileInfo, Run, Storage};
use nokv_client::jobs::without_keys;
use nokv_client::{Client, Timestamp};
use nokv_engine::Engine;
use nokv_placement::state::{Command, EventKind, Reply, State};
use nokv_proto::errors::is_permanent;
use nokv_proto::history::Lineage;
use nokv_proto::kvrpcpb::LockInfo;
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::{ExportRangeRequest, ExportRangeResponse, RestoreRange};
use nokv_proto::version::Feature;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::coordinator::Result;
use super::owner::{Access, Owner};
use super::restorable::{check_again, read_paced};
use super::stores::{Route, Stores};
use super::{BackupError, Cluster, ExportOptions, Leaders};
use crate::jobs::JobContext;
use crate::placement::Placement;

/// For one file, including the wait for the rate limit and the upload.
const EXPORT_MAX: Duration = Duration::from_secs(300);
/// The placement leader verifies a smaller file itself.
const DELEGATED_BYTES_MIN: u64 = 1 << 20;

#[derive(Clone)]
pub(super) struct LiveCluster<E: Engine> {
    pub(super) placement: Placement<E>,
    pub(super) client: Client,
    pub(super) stores: Arc<Stores>,
    pub(super) options: ExportOptions,
    /// The job to which holds and errors belong.
    pub(super) job: Option<JobContext<E>>,
}

impl<E: Engine> LiveCluster<E> {
    /// Asks one of the stores to verify a large file. False if that has failed for any reason.
    async fn is_verified_by_a_store(&self, location: &str, file: &FileInfo) -> bool {
        let chosen = self.placement.read_state(|state| {
            let is_shared = file.size >= DELEGATED_BYTES_MIN && state.cluster_version().enables(Feature::BackupPolicy);
            let count = if is_shared { state.stores_up().count() as u64 } else { 0 };
            let index = usize::try_from(xxh3_64(file.name.as_bytes()).checked_rem(count)?).ok()?;
            state.stores_up().nth(index).map(|it| (it.store.id, it.store.address.clone()))
        });
        let Ok(Some((store, address))) = chosen else { return false };
        let Some(channel) = self.stores.channel(&self.placement.link(), store, &address) else { return false };
        let request = ExportRangeRequest {
            cluster_id: self.placement.cluster_id(),
            location: location.to_owned(),
            verify_file: file.encode_to_vec().into(),
            ..ExportRangeRequest::default()
        };
        let mut client = BackupClient::new(channel);
        let verified = tokio::time::timeout(EXPORT_MAX, client.export_range(request)).await;
        matches!(verified, Ok(Ok(_)))
    }
}

impl<E: Engine> Cluster for LiveCluster<E> {
    fn now(&self) -> BoxFuture<'_, Result<Run>> {
        Box::pin(async move {
            let timestamp = self.placement.timestamps(1).await?;
            Ok(self.placement.read_state(|state| {
                let cluster = super::metadata::of_backup(state, timestamp);
                Run { timestamp, cluster_id: state.cluster_id(), cluster, ..Run::default() }
            })?)
        })
    }

    fn hold<'a>(&'a self, name: &'a str, timestamp: u64, ttl: Duration) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let ttl_s = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
            if let Some(job) = &self.job {
                let hold = (name.to_owned(), timestamp, ttl_s);
                return Ok(job
                    .change(|state, owner, now_ms, batch| state.hold_for_job(owner, hold, now_ms, batch))
                    .await?);
            }
            let hold = Command::HoldSafePoint { holder: name.to_owned(), safe_point: timestamp, ttl_s };
            Ok(matches!(self.placement.decide(hold).await?, Reply::Holder(least) if least.safe_point <= timestamp))
        })
    }

    fn history<'a>(
        &'a self,
        storage: &'a Storage,
        location: &'a str,
        access: Access,
    ) -> BoxFuture<'a, Result<Option<u64>>> {
        Box::pin(async move {
            let owner = Owner { placement: &self.placement, storage, location };
            Ok(Some(match access {
                Access::Look => owner.look(false).await?,
                Access::Write => owner.claim().await?,
                Access::Start => owner.start(false).await?,
            }))
        })
    }

    fn catalog(&self, location: &str) -> Arc<tokio::sync::Mutex<()>> {
        self.placement.job_host().catalog(location)
    }

    fn compares_raw(&self) -> Result<bool> {
        Ok(self.placement.read_state(|state| state.cluster_version().enables(Feature::Histories))?)
    }

    fn is_damaged(&self, file: &str) -> bool {
        let is_known = |state: &State| {
            state.is_backup_file_damaged(xxh3_64(file.as_bytes()))
                || state.jobs().any(|job| job.damaged_files.contains_key(file))
        };
        self.placement.read_state(is_known).unwrap_or(false)
    }

    fn read_back<'a>(
        &'a self,
        storage: &'a Storage,
        location: &'a str,
        file: FileInfo,
    ) -> BoxFuture<'a, nokv_backup::Result<()>> {
        Box::pin(async move {
            if self.is_verified_by_a_store(location, &file).await {
                return Ok(());
            }
            let turn = self.placement.job_host().lock("verification");
            let read = read_paced(&turn, &self.options.rate, storage, &file).await;
            // An administrator's deletion reports the damage itself.
            if let (Err(error @ nokv_backup::Error::Damaged { .. }), Some(_)) = (&read, &self.job) {
                self.placement.note_event(EventKind::Backup.warning(format!("retention in {location}: {error}")));
                check_again(&self.placement, &self.options.locations, location, std::slice::from_ref(error)).await;
            }
            read
        })
    }

    fn is_resumed(&self, id: u64) -> bool {
        let is_resumed =
            |state: &State| state.unfinished_jobs(Kind::Backup).any(|job| job.is_active() && job.object_id == id);
        self.placement.read_state(is_resumed).unwrap_or(true)
    }

    fn note_expired(&self, location: &str, id: u64) {
        self.placement.note_event(EventKind::Backup.event(format!("backup {id} in {location} deleted by retention")));
    }

    fn lineage(&self) -> Result<Lineage> {
        Ok(self.placement.read_state(|state| state.lineage().clone())?)
    }

    fn retrying(&self, error: &str) {
        self.job.iter().for_each(|job| job.retrying(error));
    }

    fn bounds(&self) -> Vec<Vec<u8>> {
        let starts = |state: &State| state.regions().iter().map(|region| region.bounds().0.to_vec()).collect();
        self.placement.read_state(starts).unwrap_or_default()
    }

    fn leaders(&self) -> BoxFuture<'_, Result<Leaders>> {
        Box::pin(async move { Ok(Leaders::read(&self.placement, &RestoreRange::default()).await?) })
    }

    fn export(&self, request: ExportRangeRequest, failures: usize) -> BoxFuture<'_, Result<ExportRangeResponse>> {
        Box::pin(async move {
            let found = self.stores.route(&self.placement, &request.start, failures)?;
            let Route { region_id, store, channel } =
                found.ok_or_else(|| BackupError::Unavailable("waiting for a region to report".to_owned()))?;
            let (mut client, cluster_id) = (BackupClient::new(channel), self.placement.cluster_id());
            let call = client.export_range(ExportRangeRequest { cluster_id, region_id, ..request });
            match tokio::time::timeout(EXPORT_MAX, call).await {
                Ok(Ok(response)) => Ok(response.into_inner()),
                Ok(Err(status)) => {
                    let text = format!("store {store}: {}", status.message());
                    Err(if is_permanent(&status) { BackupError::Failed(text) } else { BackupError::Unavailable(text) })
                }
                Err(_) => Err(BackupError::Unavailable(format!("store {store}: request timed out"))),
            }
        })
    }

    fn resolve(&self, locks: Vec<LockInfo>, timestamp: u64) -> BoxFuture<'_, Result<Vec<u64>>> {
        Box::pin(async move {
            let pushed = self.client.push_or_finish_locks(locks, Timestamp(timestamp)).await;
            pushed.map_err(|error| BackupError::Unavailable(without_keys(&error)))
        })
    }
}

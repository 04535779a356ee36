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
use nokv_proto::nokvpb::{ExportRangeRequest, ExportRangeResponse, RestoreRange};
use nokv_proto::version::Feature;
use xxhash_rust::xxh3::xxh3_64;

use super::coordinator::Result;
use super::owner::{Access, Owner};
use super::restorable::{check_again, read_back};
use super::stores::{Route, Stores};
use super::{BackupError, Cluster, ExportOptions, Leaders};
use crate::jobs::JobContext;
use crate::placement::Placement;

/// For one file, including the wait for the rate limit and the upload.
const EXPORT_MAX: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(super) struct LiveCluster<E: Engine> {
    pub(super) placement: Placement<E>,
    pub(super) client: Client,
    pub(super) stores: Arc<Stores>,
    pub(super) options: ExportOptions,
    /// The job to which holds and errors belong.
    pub(super) job: Option<JobContext<E>>,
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
            let paced = tokio::time::sleep(self.options.rate.time_for(file.size));
            let read = read_back(storage, &file).await;
            // An administrator's deletion reports the damage itself.
            if let (Err(error @ nokv_backup::Error::Damaged { .. }), Some(_)) = (&read, &self.job) {
                self.placement.note_event(EventKind::Backup.warning(format!("retention in {location}: {error}")));
                check_again(&self.placement, &self.options.locations, location, std::slice::from_ref(error)).await;
            }
            paced.await;
            read
        })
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

//! The steps of a backup: choose the timestamp and the parent, hold the safe point, copy, write the manifest.
//! It keeps nothing that is not also in the location, so another coordinator can resume at any step.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_backup::{Deletion, Entry, Extension, FileInfo, Manifest, ReadBack, Run, State, Storage};
use nokv_client::jobs::Backoff;
use nokv_engine::failpoint::{self, BACK_UP_BELOW_SAFE_POINT};
use nokv_placement::state::{AUTOMATIC_HOLD, SCHEDULE_HOLD, backup_hold};
use nokv_proto::history::{Cause, Lineage};
use nokv_proto::kvrpcpb::LockInfo;
use nokv_proto::nokvpb::{BackupProgress, CreateBackupRequest, ExportRangeRequest, ExportRangeResponse};
use tokio::sync::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::copy::Copy;
use super::{Access, BackupError, Leaders};

pub(super) type Result<T> = std::result::Result<T, BackupError>;

/// What started a backup.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Origin {
    Manual,
    Schedule,
    /// A range deletion in the log, without a schedule.
    Automatic,
}

/// What a coordinator needs of the cluster.
pub trait Cluster: Send + Sync {
    /// A new timestamp, the cluster's id, and its metadata as of after that timestamp.
    fn now(&self) -> BoxFuture<'_, Result<Run>>;

    /// Holds the safe point at `timestamp`, or releases the hold if `ttl` is zero. False if it has passed already.
    /// It succeeds only while no other coordinator can have started.
    fn hold<'a>(&'a self, name: &'a str, timestamp: u64, ttl: Duration) -> BoxFuture<'a, Result<bool>>;

    /// The start keys of the regions, roughly. They divide the work.
    fn bounds(&self) -> Vec<Vec<u8>>;

    /// The same with the stores that lead them.
    #[doc(hidden)]
    fn leaders(&self) -> BoxFuture<'_, Result<Leaders>> {
        Box::pin(async move { Ok(Leaders(self.bounds().into_iter().map(|start| (start.into(), 0)).collect())) })
    }

    /// Sends the request to the leader of the region at its start. `failures` counts the attempts before.
    fn export(&self, request: ExportRangeRequest, failures: usize) -> BoxFuture<'_, Result<ExportRangeResponse>>;

    /// Pushes running transactions above `timestamp`, and returns their start timestamps. If there is none to push, it
    /// resolves the locks, waiting for a while for transactions that are still running.
    fn resolve(&self, locks: Vec<LockInfo>, timestamp: u64) -> BoxFuture<'_, Result<Vec<u64>>>;

    /// Checks that the cluster may use a location, and returns its history there; `None` stands for the cluster's id.
    #[doc(hidden)]
    fn history<'a>(&'a self, _: &'a Storage, _location: &'a str, _: Access) -> BoxFuture<'a, Result<Option<u64>>> {
        Box::pin(async { Ok(None) })
    }

    /// The lock that keeps deletions out of `location` while a backup begins.
    #[doc(hidden)]
    fn catalog(&self, _location: &str) -> Arc<Mutex<()>> {
        Arc::default()
    }

    /// True if every store can compare raw keys, so that an incremental backup has them.
    #[doc(hidden)]
    fn compares_raw(&self) -> Result<bool> {
        Ok(false)
    }

    /// True if this backup file was found damaged.
    #[doc(hidden)]
    fn is_damaged(&self, _file: &str) -> bool {
        false
    }

    /// Reads and verifies a data file of a location.
    #[doc(hidden)]
    fn read_back<'a>(
        &'a self,
        storage: &'a Storage,
        _location: &'a str,
        file: FileInfo,
    ) -> BoxFuture<'a, nokv_backup::Result<()>> {
        Box::pin(async move { storage.read_data(&file).await.map(drop) })
    }

    /// True if a job is resuming the backup `id` on request.
    #[doc(hidden)]
    fn is_resumed(&self, _id: u64) -> bool {
        false
    }

    /// Hears that retention has deleted a backup.
    #[doc(hidden)]
    fn note_expired(&self, _location: &str, _id: u64) {}

    /// The cluster's histories.
    #[doc(hidden)]
    fn lineage(&self) -> Result<Lineage> {
        Ok(Lineage::default())
    }

    /// Hears of an error that is being retried; an empty one is over.
    #[doc(hidden)]
    fn retrying(&self, _error: &str) {}
}

/// The intervals of a coordinator.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The lifetime of the hold, and so how long an interrupted backup is sure to be resumable.
    pub hold: Duration,
    /// How often the hold is renewed.
    pub renew: Duration,
    /// How often progress is written to the location.
    pub record: Duration,
    /// How long one step is retried before the backup stops.
    pub retry_max: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self { hold: seconds(3_600), renew: seconds(300), record: seconds(5), retry_max: seconds(600) }
    }
}

/// Makes backups in one location. Dropping a call interrupts the backup.
pub struct Coordinator<'a> {
    /// The cluster.
    pub cluster: &'a dyn Cluster,
    /// The location.
    pub storage: Storage,
    /// Its URL, for the nodes.
    pub location: String,
    /// The intervals.
    pub timing: Timing,
    /// Receives progress, first of all when the backup can be resumed.
    pub report: &'a (dyn Fn(&BackupProgress) + Sync),
}

impl Coordinator<'_> {
    /// Makes or resumes a backup, and returns its last progress. The schedule builds only on its own backups.
    ///
    /// # Errors
    /// See [`BackupError`]. The backup stays unfinished.
    pub async fn create(&self, request: &CreateBackupRequest, scheduled: bool) -> Result<BackupProgress> {
        self.create_as(request, if scheduled { Origin::Schedule } else { Origin::Manual }).await
    }

    pub(super) async fn create_as(&self, request: &CreateBackupRequest, origin: Origin) -> Result<BackupProgress> {
        let (scheduled, automatic) = (origin == Origin::Schedule, origin == Origin::Automatic);
        // The request for a manual backup has asked the stores.
        let access = if origin == Origin::Manual { Access::Write } else { Access::Start };
        let history = self.retry(&|_| {}, |_| self.history(access)).await?;
        let catalog = self.cluster.catalog(&self.location).lock_owned().await;
        let now = self.retry(&|_| {}, |_| self.cluster.now()).await?;
        let now = Run { cluster_id: history.unwrap_or(now.cluster_id), ..now };
        let (coordinator, id) = (now.timestamp, request.resume_id);
        let state = match id {
            0 => Some(State::Unfinished(self.begin(Run { scheduled, automatic, ..now.clone() }, request).await?)),
            _ => None,
        };
        drop(catalog);
        let state = if id == 0 { state } else { self.stored(|| self.storage.state(id)).await? };
        let manifest = match state {
            Some(State::Unfinished(run)) if run.cluster_id == now.cluster_id => self.copy(run, coordinator).await?,
            Some(State::Complete(it)) if it.cluster_id == now.cluster_id => {
                self.stored(|| self.storage.manifest(id)).await?
            }
            Some(State::Damaged(error)) => return Err(error.into()),
            _ => return Err(BackupError::not_resumable(id)),
        };
        let (id, summary) = (manifest.timestamp, manifest.summary());
        if request.hold_for_s > 0 {
            let name = match origin {
                Origin::Manual => self.successor_hold(),
                Origin::Schedule => SCHEDULE_HOLD.to_owned(),
                Origin::Automatic => AUTOMATIC_HOLD.to_owned(),
            };
            self.hold(&name, id, Duration::from_secs(request.hold_for_s)).await?;
        }
        self.hold(&backup_hold(id), id, Duration::ZERO).await?;
        let (parent, records, bytes) = (summary.parent, summary.records, summary.size);
        Ok(BackupProgress { id, parent, records, bytes, complete: true, ..BackupProgress::default() })
    }

    /// Deletes a backup, and releases the holds that only it needed.
    ///
    /// # Errors
    /// See [`Storage::delete_before`].
    pub async fn delete(&self, id: u64, cascade: bool, log_cutoff: u64) -> Result<Vec<u64>> {
        let deletion = self.plan_deletion(id, cascade, log_cutoff, &mut self.read_back()).await?;
        for &id in &deletion.ids {
            self.delete_planned(&deletion, id).await?;
        }
        Ok(deletion.ids)
    }

    pub(super) fn read_back(&self) -> ReadBack<'_> {
        ReadBack::with(&self.storage, Box::new(move |file| self.cluster.read_back(&self.storage, &self.location, file)))
    }

    pub(super) async fn plan_deletion(
        &self,
        id: u64,
        cascade: bool,
        log_cutoff: u64,
        read_back: &mut ReadBack<'_>,
    ) -> Result<Deletion> {
        Ok(self
            .storage
            .plan_deletion(id, cascade, log_cutoff, &|file| self.cluster.is_damaged(file), read_back)
            .await?)
    }

    pub(super) async fn delete_planned(&self, deletion: &Deletion, id: u64) -> Result<()> {
        self.storage.delete_planned(deletion, id).await?;
        self.release_holds(deletion, id).await
    }

    /// Releases the holds that only the deleted backup `id` needed.
    pub(super) async fn release_holds(&self, deletion: &Deletion, id: u64) -> Result<()> {
        self.hold(&backup_hold(id), id, Duration::ZERO).await?;
        if deletion.ids.last() == Some(&id) && deletion.ids.len() == deletion.catalog.entries.len() {
            self.hold(&self.successor_hold(), id, Duration::ZERO).await?;
        }
        Ok(())
    }

    pub(super) async fn history(&self, access: Access) -> Result<Option<u64>> {
        self.cluster.history(&self.storage, &self.location, access).await
    }

    /// [`Cluster::now`], with the cluster's history in this location as its id. Fails unless it owns the location.
    pub(super) async fn now(&self) -> Result<Run> {
        let (history, now) = (self.history(Access::Look).await?, self.cluster.now().await?);
        Ok(Run { cluster_id: history.unwrap_or(now.cluster_id), ..now })
    }

    /// What the backup `id`, or one that it depends on, lacks.
    pub(super) async fn defect_of(&self, id: u64) -> Result<Option<nokv_backup::Error>> {
        let is_damaged = |file: &str| self.cluster.is_damaged(file);
        self.stored(|| self.storage.defect_of(id, &is_damaged)).await
    }

    /// There is one for each location: a backup moves its predecessor's.
    fn successor_hold(&self) -> String {
        format!("backup/next/{:016x}", xxh3_64(self.location.as_bytes()))
    }

    async fn begin(&self, mut run: Run, request: &CreateBackupRequest) -> Result<Run> {
        run.cluster.access.take_if(|_| request.without_users);
        let name = backup_hold(run.timestamp);
        // Before the hold, so that an unreachable location holds nothing back.
        let existing = self.storage.state(run.timestamp).await?;
        // A standby repeats its timestamp while replication is stalled. The backup of that id must not be rewritten.
        if existing.is_some_and(|it| !matches!(it, State::Unfinished(it) if it.cluster_id == run.cluster_id)) {
            let id = run.timestamp;
            return Err(BackupError::Failed(format!("backup {id} exists, and this standby has not advanced since")));
        }
        let may_be_parent = |entry: &Entry| match entry.state {
            State::Complete(it) => it.cluster_id == run.cluster_id && (it.scheduled || !run.scheduled),
            _ => false,
        };
        if request.incremental
            && let Some(parent) = self.storage.newest(&may_be_parent).await?
            && parent.id < run.timestamp
            && self.defect_of(parent.id).await?.is_none()
            && self.hold(&name, parent.id, self.timing.hold).await?
        {
            run.parent = parent.id;
        }
        self.renew(&run).await?;
        if let Err(error) = self.storage.begin_with(&run, self.cluster.compares_raw()?).await {
            self.hold(&name, 0, Duration::ZERO).await?;
            return Err(error.into());
        }
        Ok(run)
    }

    async fn copy(&self, run: Run, coordinator: u64) -> Result<Manifest> {
        let id = run.timestamp;
        self.renew(&run).await?;
        let compares_raw = self.stored(|| self.storage.compares_raw(id)).await?;
        let copy = Copy::resume(self, &run, coordinator, compares_raw).await?;
        let (parts, recorded) = copy.run().await?;
        // A coordinator that is paused behind the last renewal may still write its manifest and delete its garbage
        // after a successor has. So garbage is listed before the renewal, and no recorded file is garbage.
        let existing = self.stored(|| self.storage.data_files(id)).await?;
        self.renew(&run).await?;
        let Run { parent, cluster_id, scheduled, automatic, cluster, .. } = run;
        let manifest = Manifest { timestamp: id, parent, cluster_id, scheduled, parts, cluster, automatic };
        if let Some(file) = manifest.files().find(|file| !existing.contains(&file.name)) {
            return Err(nokv_backup::Error::NotFound { file: file.name.clone() }.into());
        }
        if parent != 0 {
            self.stored(|| self.storage.manifest(parent)).await?;
        }
        if self.retry(&|_| {}, |_| self.history(Access::Write)).await?.is_some_and(|history| history != cluster_id) {
            return Err(BackupError::Failed(format!(
                "backup {id} has failed: its history has ended; delete it and create a new backup"
            )));
        }
        let extension = Extension { compares_raw, ..descent(self.cluster.lineage()?, id) };
        self.stored(|| self.storage.write_manifest_with(&manifest, extension)).await?;
        let garbage: BTreeSet<_> = existing.difference(&recorded).cloned().collect();
        // The backup is complete; what is left here goes when it is deleted.
        let _ = self.storage.delete_garbage(id, &garbage).await;
        Ok(manifest)
    }

    /// Sets or renews the hold of a running backup.
    pub(super) async fn renew(&self, run: &Run) -> Result<()> {
        let oldest = if run.parent == 0 { run.timestamp } else { run.parent };
        let is_held = self.hold(&backup_hold(run.timestamp), oldest, self.timing.hold).await?;
        if !is_held && !failpoint::is_on(BACK_UP_BELOW_SAFE_POINT) {
            return Err(BackupError::HoldLost { id: run.timestamp });
        }
        Ok(())
    }

    pub(super) async fn hold(&self, name: &str, timestamp: u64, ttl: Duration) -> Result<bool> {
        self.retry(&|_| {}, |_| self.cluster.hold(name, timestamp, ttl)).await
    }

    /// Retries an operation on the location.
    pub(super) async fn stored<T, F>(&self, operation: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = nokv_backup::Result<T>>,
    {
        self.retry(&|_| {}, |_| futures_util::TryFutureExt::err_into(operation())).await
    }

    /// Repeats `step`, which gets the number of failures, while its error is one to retry.
    pub(super) async fn retry<T, F: Future<Output = Result<T>>>(
        &self,
        on_error: &(dyn Fn(&BackupError) + Sync),
        step: impl Fn(usize) -> F,
    ) -> Result<T> {
        let (deadline, mut backoff) = (Instant::now() + self.timing.retry_max, Backoff::default());
        loop {
            let error = match step(backoff.failures()).await {
                Err(error) if error.is_retryable() => error,
                result if backoff.failures() == 0 => return result,
                result => return result.inspect(|_| self.cluster.retrying("")),
            };
            if Instant::now() >= deadline {
                let seconds = self.timing.retry_max.as_secs();
                return Err(BackupError::Failed(format!("no progress for {seconds} seconds: {error}")));
            }
            on_error(&error);
            self.cluster.retrying(&error.to_string());
            backoff.wait().await;
        }
    }
}

/// Where the data of a backup at `timestamp` comes from.
fn descent(mut lineage: Lineage, timestamp: u64) -> Extension {
    lineage.histories.retain(|it| it.begin_ts <= timestamp);
    let filled =
        lineage.histories.iter().rfind(|it| matches!(it.cause(), Cause::Restore | Cause::Standby) && it.branch_ts == 0);
    let (restored_cluster, restored_at) =
        filled.and_then(|it| Some((it.restored_from?.cluster_id, it.begin_ts))).unwrap_or_default();
    Extension { generation: lineage.generation(), restored_cluster, restored_at, ..Extension::default() }
}

impl std::fmt::Debug for Coordinator<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Coordinator").field("location", &self.location).finish_non_exhaustive()
    }
}

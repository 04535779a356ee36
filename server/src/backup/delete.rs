//! An administrator's deletion of a backup. All checks come before the first change, and a dry run ends after them.
//! Its locks keep backups, restores and the log from starting meanwhile, and retention from deleting.

use nokv_backup::{Deletion, Denied, Entry, Error, Run, State, StoppedLog, Storage, Summary, manifest_name};
use nokv_engine::Engine;
use nokv_placement::state::{EventKind, JobRefusal};
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::{DeleteBackupRequest, DeleteBackupResponse};
use slog::info;
use tokio::time::timeout;
use tonic::Status;

use super::coordinator::Result;
use super::owner::history_of;
use super::restorable::check_again;
use super::schedule::later;
use super::service::BUSY_WAIT;
use super::{BackupError, BackupService, Coordinator};
use crate::jobs::JobError;

/// The metadata of an error that came after the first change.
pub const DELETION_BEGUN: &str = "nokv-begun";
/// The log of another cluster is taken for stopped if it ends this long ago.
const FOREIGN_LOG_IDLE_S: u64 = 600;

/// The history of the log that covers the backup `id`, whose manifest cannot tell. `None` if the location has no log.
async fn log_around(storage: &Storage, id: u64) -> Result<Option<u64>> {
    let (logs, mut covering) = (storage.log_clusters().await?, Vec::new());
    for &history in &logs {
        let intervals = storage.log_intervals(history).await?;
        covering.extend(intervals.iter().any(|&(from, to)| (from..=to).contains(&id)).then_some(history));
    }
    if covering.len() != 1 && !logs.is_empty() {
        return Err(BackupError::Failed(format!(
            "cannot tell which log belongs to backup {id}: its manifest cannot be read; delete it without --with-log"
        )));
    }
    Ok(covering.pop())
}

/// True if the backup `id` may belong to another history than `history`.
async fn is_of_another(storage: &Storage, id: u64, history: u64) -> Result<bool> {
    let state = storage.state(id).await?.filter(|state| *state != State::Deleting);
    Ok(state.is_some_and(|state| Entry { id, state }.history() != Some(history)))
}

impl<E: Engine> BackupService<E> {
    pub(super) async fn delete(
        &self,
        request: DeleteBackupRequest,
    ) -> std::result::Result<DeleteBackupResponse, Status> {
        let DeleteBackupRequest { location, id, cascade, with_log, take_over, dry_run_id } = request;
        let (coordinator, id) = (self.coordinator(&location).await?, if dry_run_id == 0 { id } else { dry_run_id });
        let (placement, owner) = (&self.leader()?.placement, self.owner(&coordinator)?);
        let (mut read_back, log_cutoff) = (coordinator.read_back(), if with_log { u64::MAX } else { 0 });
        owner.look(take_over).await?;
        // Reading the backup that remains may take long, so it is done before the lock. The decision is made under it.
        let _ = coordinator.plan_deletion(id, cascade, log_cutoff, &mut read_back).await;
        let (host, url) = (placement.job_host(), &coordinator.location);
        let lock = async { (host.deletions(url).lock_owned().await, host.catalog(url).lock_owned().await) };
        let locks = timeout(BUSY_WAIT, lock).await.map_err(|_| JobError::from(JobRefusal::Busy))?;
        let (history, guest_of) = owner.role(take_over).await?;
        if let Some(owner_id) = guest_of
            && (with_log || is_of_another(&coordinator.storage, id, history).await?)
        {
            return Err(BackupError::Failed(owner.explain(Denied::Foreign(owner_id))).into());
        }
        self.check_deletion(&coordinator, id).await?;
        let stopped = if with_log { Some(self.stopped_log(&coordinator, id, history).await?) } else { None };
        let deletion = coordinator.plan_deletion(id, cascade, log_cutoff, &mut read_back).await?;
        let response = DeleteBackupResponse { location: coordinator.location.clone(), ..Default::default() };
        if dry_run_id != 0 {
            let of_backup = deletion.catalog.entries.iter().find(|entry| entry.id == id).and_then(Entry::history);
            let history = of_backup.or(Some(history));
            let remaining = deletion.remaining().iter().filter(|entry| entry.history() == history).count() as u64;
            let log_segments = coordinator
                .storage
                .prunable_segments(stopped.as_slice(), &deletion.ids)
                .await
                .map_err(BackupError::from)?;
            return Ok(DeleteBackupResponse { deleted: deletion.ids, log_segments, remaining, ..response });
        }
        if take_over {
            owner.start(true).await?;
        }
        let done = self.carry_out(&coordinator, &deletion, stopped, guest_of.map(|_| history)).await;
        drop(locks);
        let log_files = done.map_err(|error| {
            let mut status = Status::from(error);
            status.metadata_mut().insert(DELETION_BEGUN, 1.into());
            status
        })?;
        check_again(placement, self.locations(), &coordinator.location, &[]).await;
        Ok(DeleteBackupResponse { deleted: deletion.ids, log_files, ..response })
    }

    /// Returns the number of log files that went with the backups. A guest deletes only those of `guest_history`.
    async fn carry_out(
        &self,
        coordinator: &Coordinator<'_>,
        deletion: &Deletion,
        stopped: Option<StoppedLog>,
        guest_history: Option<u64>,
    ) -> Result<u64> {
        let placement = &self.leader()?.placement;
        for &id in &deletion.ids {
            coordinator.delete_planned(deletion, id).await?;
            info!(placement.log(), "deleted a backup"; "id" => id, "location" => &coordinator.location);
            self.note_event(EventKind::Backup.event(format!("backup {id} in {} deleted", coordinator.location)));
            let now_ms = placement.present_ms()?;
            placement.with_state(move |state, batch| state.forget_backups(&[id], now_ms, batch)).await?;
        }
        Ok(match guest_history {
            Some(history) => coordinator.storage.prune_expired_log(history, u64::MAX, &[]).await?,
            None => coordinator.storage.prune_logs(stopped.as_slice()).await?,
        })
    }

    /// The log that `--with-log` deletes with the backup `id`: that of the backup's history, which must not be running.
    async fn stopped_log(&self, coordinator: &Coordinator<'_>, id: u64, own: u64) -> Result<StoppedLog> {
        let (placement, storage) = (&self.leader()?.placement, &coordinator.storage);
        // A start allocates its id and stores its task under the catalog's lock, so a later one is above this.
        let at = placement.timestamps(1).await?;
        let cluster_id = match storage.state(id).await? {
            Some(State::Complete(Summary { cluster_id, .. }) | State::Unfinished(Run { cluster_id, .. })) => cluster_id,
            None => return Err(Error::NotFound { file: manifest_name(id) }.into()),
            _ => log_around(storage, id).await?.unwrap_or(own),
        };
        if placement
            .running_log_in(&coordinator.location)?
            .is_some_and(|task| [own, history_of(&task, placement.cluster_id())].contains(&cluster_id))
        {
            let text = "cannot delete the log while it is being written: run `nokv backup log stop` first";
            return Err(BackupError::Failed(text.to_owned()));
        }
        let is_foreign = cluster_id != own && storage.owners().await?.cluster_of(cluster_id) != placement.cluster_id();
        if is_foreign && at.abs_diff(storage.log_end(cluster_id, 0).await?) < later(0, FOREIGN_LOG_IDLE_S) {
            return Err(BackupError::Failed(format!(
                "cannot delete the log of cluster {cluster_id}: it was written within the last {FOREIGN_LOG_IDLE_S} \
                 seconds; stop that cluster's log backup, and try again later"
            )));
        }
        Ok(StoppedLog { cluster_id, at })
    }

    /// Refuses a deletion that would break a restore, or a backup that is being written.
    pub(super) async fn check_deletion(&self, coordinator: &Coordinator<'_>, id: u64) -> Result<()> {
        let Coordinator { storage, location, .. } = coordinator;
        let mut needed = Vec::new();
        if let Some(backup) = self.restoring(location) {
            let why = "an unfinished restore needs it; run `nokv restore --resume` or `nokv restore --abort` first";
            needed.push((backup, why.to_owned()));
        }
        if let Some(job) = self.leader()?.placement.read_state(|state| state.writer_of(location).cloned())? {
            let advice = match job.kind() {
                Kind::Backup => format!("wait, or run `nokv job cancel {}`", job.id),
                _ => "try again when that backup is complete".to_owned(),
            };
            let why = format!("job {} is writing a backup that needs it; {advice}", job.id);
            let is_own = |run: &Run| match job.kind() {
                Kind::Backup => run.timestamp == job.object_id,
                _ => run.scheduled || run.automatic,
            };
            for entry in storage.backups().await? {
                if let State::Unfinished(run) = &entry.state
                    && is_own(run)
                {
                    needed.extend([run.timestamp, run.parent].map(|backup| (backup, why.clone())));
                }
            }
        }
        for (backup, why) in needed.into_iter().filter(|(backup, _)| *backup != 0) {
            // If a chain cannot be read, its user cannot continue in any case.
            let chain = match storage.chain(backup).await {
                Err(error) if error.is_retryable() => return Err(error.into()),
                chain => chain.map(|chain| chain.manifests).unwrap_or_default(),
            };
            if backup == id || chain.iter().any(|manifest| manifest.timestamp == id) {
                return Err(BackupError::Failed(format!("cannot delete backup {id}: {why}")));
            }
        }
        Ok(())
    }
}

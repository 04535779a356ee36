//! One turn of the schedule: make the backup that is due, then delete what retention has expired.
//! A backup is also due after a range deletion in the log, with or without a schedule.
//! What is due follows from the catalog alone, so a new leader of placement continues where the last one stopped.

use nokv_backup::{Entry, Run, State};
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::{BackupSchedule, CreateBackupRequest};

use super::BackupError;
use super::coordinator::{Coordinator, Result};

/// The hold for the next incremental backup lasts two intervals and this.
const HOLD_MARGIN_S: u64 = 3_600;
/// An older unfinished backup is not resumed, so that one that keeps failing cannot block garbage collection for ever.
const RESUME_WITHIN_S: u64 = 48 * 3_600;

/// The timestamp `seconds` after `timestamp`.
pub(super) fn later(timestamp: u64, seconds: u64) -> u64 {
    Timestamp(timestamp).later(seconds.saturating_mul(1_000)).0
}

impl Coordinator<'_> {
    /// Returns the newest scheduled backup, and whether this turn has made it. Retention keeps the backup
    /// that `restoring` returns.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn follow(
        &self,
        schedule: &BackupSchedule,
        restoring: &(dyn Fn() -> Option<u64> + Sync),
    ) -> Result<(u64, bool)> {
        let now = self.cluster.now().await?;
        let created = self.create_if_due(schedule, &now, false).await;
        // Also after a failure, whose cause may be a full location.
        let deleted = self.delete_expired(schedule, &now, restoring()).await;
        created.and_then(|newest| deleted.map(|()| newest))
    }

    /// Makes the log restorable again after the range deletion or restore at `timestamp`, and returns the new backup.
    /// None is made if the location has a later one, or none at all. With a `schedule`, it is one of its backups.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn create_after(&self, timestamp: u64, schedule: Option<&BackupSchedule>) -> Result<Option<u64>> {
        let (now, entries) = (self.cluster.now().await?, self.storage.backups().await?);
        let is_complete = |it: &&Entry| matches!(it.state, State::Complete(it) if it.cluster_id == now.cluster_id);
        let Some(newest) = entries.iter().rfind(is_complete).filter(|newest| newest.id < timestamp) else {
            return Ok(None);
        };
        if let Some(schedule) = schedule {
            return Ok(Some(self.create_if_due(schedule, &now, true).await?.0));
        }
        let is_resumable = |it: &&Entry| {
            it.id >= timestamp && matches!(&it.state, State::Unfinished(run) if run.cluster_id == now.cluster_id)
        };
        let request = CreateBackupRequest {
            incremental: true,
            without_users: self.storage.manifest(newest.id).await?.cluster.access.is_none(),
            resume_id: entries.iter().rfind(is_resumable).map_or(0, |entry| entry.id),
            ..CreateBackupRequest::default()
        };
        self.create_or_replace(request, false).await.map(Some)
    }

    /// If the hold of the backup is lost, a full one takes its place.
    async fn create_or_replace(&self, request: CreateBackupRequest, scheduled: bool) -> Result<u64> {
        let created = match self.create(&request, scheduled).await {
            Err(BackupError::HoldLost { id }) => {
                self.delete(id, false, 0).await?;
                self.create(&CreateBackupRequest { incremental: false, resume_id: 0, ..request }, scheduled).await
            }
            created => created,
        };
        Ok(created?.id)
    }

    async fn create_if_due(&self, schedule: &BackupSchedule, now: &Run, is_forced: bool) -> Result<(u64, bool)> {
        let entries = self.storage.backups().await?;
        // The id and the parent of a scheduled backup of this cluster.
        let own = |entry: &Entry, is_complete: bool| match &entry.state {
            State::Complete(it) if is_complete && it.scheduled && it.cluster_id == now.cluster_id => {
                Some((entry.id, it.parent))
            }
            State::Unfinished(it) if !is_complete && it.scheduled && it.cluster_id == now.cluster_id => {
                Some((entry.id, it.parent))
            }
            _ => None,
        };
        let complete = || entries.iter().rev().filter_map(|entry| own(entry, true));
        let mut newest = complete().next().map_or(0, |(id, _)| id);
        let is_due = is_forced || newest == 0 || later(newest, schedule.every_s) <= now.timestamp;
        if is_due {
            let last_full = complete().find(|&(_, parent)| parent == 0);
            let has_increments = schedule.full_every_s > schedule.every_s;
            let mut unfinished = entries.iter().rev().find_map(|it| own(it, false)).filter(|&(id, _)| id > newest);
            if let Some((id, _)) = unfinished.take_if(|(id, _)| later(*id, RESUME_WITHIN_S) < now.timestamp) {
                self.delete(id, false, 0).await?;
            }
            let request = CreateBackupRequest {
                incremental: last_full.is_some_and(|(id, _)| now.timestamp < later(id, schedule.full_every_s)),
                hold_for_s: if has_increments {
                    schedule.every_s.saturating_mul(2).saturating_add(HOLD_MARGIN_S)
                } else {
                    0
                },
                without_users: schedule.without_users,
                resume_id: unfinished.map_or(0, |(id, _)| id),
                ..CreateBackupRequest::default()
            };
            newest = self.create_or_replace(request, true).await?;
        }
        Ok((newest, is_due))
    }

    async fn delete_expired(&self, schedule: &BackupSchedule, now: &Run, restoring: Option<u64>) -> Result<()> {
        let cutoff = now.timestamp.saturating_sub(later(0, schedule.keep_s)).min(restoring.unwrap_or(u64::MAX));
        for id in self.storage.expired(now.cluster_id, cutoff).await? {
            self.delete(id, false, cutoff).await?;
        }
        self.storage.prune_logs(false).await?;
        Ok(())
    }
}

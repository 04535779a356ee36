//! One turn of the schedule: make the backup that is due.
//! A backup is also due after a range deletion in the log, with or without a schedule.
//! What is due follows from the catalog alone, so a new leader of placement continues where the last one stopped.

use nokv_backup::{Entry, Error, Run, State};
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::{BackupSchedule, CreateBackupRequest};

use super::BackupError;
use super::coordinator::{Coordinator, Origin, Result};

/// The hold for the next incremental backup lasts two intervals and this.
const HOLD_MARGIN_S: u64 = 3_600;
/// An older unfinished backup is not resumed, so that one that keeps failing cannot block garbage collection for ever.
const RESUME_WITHIN_S: u64 = 48 * 3_600;
/// Without a schedule: how long an automatic backup holds garbage collection for the next one, and how old the last
/// full backup may be for it to be incremental.
const AUTOMATIC_HOLD_S: u64 = 3_600;
const AUTOMATIC_FULL_EVERY_S: u64 = 24 * 3_600;
/// A backup starts when no range was deleted for this long, or when a deletion has waited for `WAIT_MAX_S`.
const QUIET_S: u64 = 3;
const WAIT_MAX_S: u64 = 60;
/// The pause after such a backup. It is also at least as long as the backup took.
const PAUSE_MIN_S: u64 = 300;

/// Limits how often range deletions start a backup. All values are timestamps.
#[derive(Default)]
pub(super) struct Pace {
    waiting_since: Option<u64>,
    not_before: u64,
}

impl Pace {
    /// True if the backup for the latest range deletion, at `deleted`, may start.
    pub(super) fn is_due(&mut self, deleted: u64, now: u64) -> bool {
        let since = *self.waiting_since.get_or_insert(deleted);
        now >= self.not_before.max(later(deleted, QUIET_S).min(later(since, WAIT_MAX_S)))
    }

    /// Notes that no deletion is waiting, and the start and the end of the backup if one was made.
    pub(super) fn finish(&mut self, backup: Option<(u64, u64)>) {
        self.waiting_since = None;
        if let Some((start, end)) = backup {
            self.not_before = later(end, PAUSE_MIN_S).max(end.saturating_add(end.saturating_sub(start)));
        }
    }
}

/// The timestamp `seconds` after `timestamp`.
pub(super) fn later(timestamp: u64, seconds: u64) -> u64 {
    Timestamp(timestamp).later(seconds.saturating_mul(1_000)).0
}

impl Coordinator<'_> {
    /// Returns the newest scheduled backup, and whether this turn has made it. A backup is also due if the newest is
    /// older than `log_start`, because the log continues only a backup from its start or later.
    pub(super) async fn follow(&self, schedule: &BackupSchedule, log_start: u64) -> Result<(u64, bool)> {
        self.create_if_due(schedule, &self.now().await?, log_start).await
    }

    /// Makes the log restorable again after the range deletion or restore at `timestamp`, and returns the new backup.
    /// None is made if the location has a later one, or none at all. With a `schedule`, it is one of its backups.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn create_after(&self, timestamp: u64, schedule: Option<&BackupSchedule>) -> Result<Option<u64>> {
        let (now, entries) = (self.now().await?, self.storage.backups().await?);
        let is_complete = |it: &&Entry| matches!(it.state, State::Complete(it) if it.cluster_id == now.cluster_id);
        let owners = self.storage.owners().await?;
        // The first backup of a history succeeds the last one of the same cluster.
        let cluster_id = owners.cluster_of(now.cluster_id);
        let is_own =
            |it: &&Entry| matches!(it.state, State::Complete(it) if owners.cluster_of(it.cluster_id) == cluster_id);
        let is_needed = entries.iter().rfind(is_complete).is_none_or(|newest| newest.id < timestamp);
        let Some(newest) = entries.iter().rfind(is_own).filter(|_| is_needed) else { return Ok(None) };
        if let Some(schedule) = schedule {
            return Ok(Some(self.create_if_due(schedule, &now, u64::MAX).await?.0));
        }
        let mut resume_id = 0;
        for Entry { id, state } in entries.iter().rev() {
            if !matches!(state, State::Unfinished(run) if run.automatic && run.cluster_id == now.cluster_id) {
                continue;
            }
            if resume_id == 0 && *id >= timestamp && now.timestamp <= later(*id, RESUME_WITHIN_S) {
                resume_id = *id;
                continue;
            }
            match self.delete(*id, false, 0).await {
                // A damaged backup prevents the deletion, but must not prevent a new backup. The hold expires.
                Ok(_) | Err(BackupError::Storage(Error::Refused(_))) => {}
                Err(error) => return Err(error),
            }
        }
        let last_full =
            entries.iter().filter(is_complete).rfind(|it| matches!(it.state, State::Complete(it) if it.parent == 0));
        let request = CreateBackupRequest {
            incremental: last_full.is_some_and(|full| now.timestamp < later(full.id, AUTOMATIC_FULL_EVERY_S)),
            hold_for_s: AUTOMATIC_HOLD_S,
            without_users: self.storage.manifest(newest.id).await?.cluster.access.is_none(),
            resume_id,
            ..CreateBackupRequest::default()
        };
        self.create_or_replace(request, Origin::Automatic).await.map(Some)
    }

    /// If the hold of the backup is lost, a full one takes its place.
    async fn create_or_replace(&self, request: CreateBackupRequest, origin: Origin) -> Result<u64> {
        let created = match self.create_as(&request, origin).await {
            Err(BackupError::HoldLost { id }) => {
                self.delete(id, false, 0).await?;
                self.create_as(&CreateBackupRequest { incremental: false, resume_id: 0, ..request }, origin).await
            }
            created => created,
        };
        Ok(created?.id)
    }

    async fn create_if_due(&self, schedule: &BackupSchedule, now: &Run, since: u64) -> Result<(u64, bool)> {
        let entries = self.storage.backups().await?;
        // The id and the parent of a complete scheduled backup of this cluster.
        let own = |entry: &Entry| match &entry.state {
            State::Complete(it) if it.scheduled && it.cluster_id == now.cluster_id => Some((entry.id, it.parent)),
            _ => None,
        };
        let complete = || entries.iter().rev().filter_map(own);
        let mut newest = complete().next().map_or(0, |(id, _)| id);
        let is_due = newest < since
            || newest == 0
            || later(newest, schedule.every_s) <= now.timestamp
            || self.is_unusable(newest, schedule, now).await?;
        if is_due {
            let last_full = complete().find(|&(_, parent)| parent == 0);
            let has_increments = schedule.full_every_s > schedule.every_s;
            let mut unfinished = entries.iter().rev().find_map(|entry| match &entry.state {
                State::Unfinished(run) if run.scheduled && run.cluster_id == now.cluster_id && entry.id > newest => {
                    Some((entry.id, run.cluster.access.is_some()))
                }
                _ => None,
            });
            // A resumed backup keeps the users, or the lack of users, with which it began.
            let has_users = !schedule.without_users && now.cluster.access.is_some();
            let is_too_old = |id| later(id, RESUME_WITHIN_S) < now.timestamp;
            if let Some((id, _)) = unfinished.take_if(|&mut (id, had_users)| is_too_old(id) || had_users != has_users) {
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
            newest = self.create_or_replace(request, Origin::Schedule).await?;
        }
        Ok((newest, is_due))
    }

    /// True if the backup `id` lacks a file or the users that `schedule` includes, is followed by a gap in the log, or
    /// has overlapped a range deletion that no log makes up for.
    async fn is_unusable(&self, id: u64, schedule: &BackupSchedule, now: &Run) -> Result<bool> {
        if self.defect_of(id).await?.is_some() || self.storage.has_log_gap_after(now.cluster_id, id).await? {
            return Ok(true);
        }
        let manifest = self.storage.manifest(id).await?;
        if !schedule.without_users && now.cluster.access.is_some() && manifest.cluster.access.is_none() {
            return Ok(true);
        }
        let from = manifest.consistent_from();
        Ok(from > id
            && later(from, WAIT_MAX_S) <= now.timestamp
            && self.storage.restorable(now.cluster_id, &|_| false).await?.backup < id)
    }
}

#[cfg(test)]
#[path = "schedule_tests.rs"]
mod tests;

//! Retention: which backups have expired, and their deletion. It runs beside the backups.
//! The age of a backup is measured along the later backups, so a jump of the clock or an outage expires almost nothing.

use nokv_backup::{Deletion, Entry, ReadBack, Run, State};
use nokv_engine::failpoint;
use nokv_proto::nokvpb::BackupSchedule;
use tokio::sync::Mutex;

use super::Access;
use super::coordinator::{Coordinator, Result};
use super::schedule::later;

/// A planted bug: a jump of the clock counts towards the age of backups.
pub(super) const TRUST_CLOCK: &str = "retention: trust the clock";
/// So many full backups of a schedule are kept with all later backups, whatever the retention period is.
pub(super) const FULL_BACKUPS_MIN: usize = 2;
/// The time between two backups counts as at most two intervals and this.
const GAP_MARGIN_S: u64 = 3_600;
/// The retention period without a schedule.
const AUTOMATIC_KEEP_S: u64 = 7 * 24 * 3_600;
/// A recovery moves timestamps ahead by a minute, which must not be reported.
const CLOCK_LEAD_MS_MAX: u64 = 300_000;

/// How far the time of a timestamp is ahead of a clock, if that is too far for a date to name a timestamp.
pub(crate) fn clock_lead_ms(timestamp_ms: u64, clock_ms: u64) -> Option<u64> {
    timestamp_ms.checked_sub(clock_ms).filter(|&lead_ms| lead_ms > CLOCK_LEAD_MS_MAX)
}

/// What retention must know of this cluster's restores.
pub(super) struct Restores<'a> {
    /// While this is locked, no restore starts, and no administrator deletes a backup.
    pub(super) starting: &'a Mutex<()>,
    /// The backup that an unfinished restore needs.
    pub(super) backup: &'a (dyn Fn() -> Option<u64> + Sync),
}

impl Restores<'_> {
    /// The timestamp that retention must not pass.
    fn limit(&self) -> u64 {
        (self.backup)().unwrap_or(u64::MAX)
    }
}

/// The start of the retention period, and the oldest of the full backups that are always kept.
fn bounds(schedule: &BackupSchedule, entries: &[Entry], now: &Run) -> (u64, u64) {
    let backups = Vec::from_iter(entries.iter().rev().filter_map(|entry| match entry.state {
        State::Complete(it) if it.cluster_id == now.cluster_id && entry.id <= now.timestamp => Some((entry.id, it)),
        _ => None,
    }));
    let gap_max = later(0, schedule.every_s.saturating_mul(2).saturating_add(GAP_MARGIN_S));
    let (mut left, mut reached) = (later(0, schedule.keep_s), now.timestamp);
    for &(id, _) in backups.iter().filter(|_| !failpoint::is_on(TRUST_CLOCK)) {
        let gap = reached.saturating_sub(id).min(gap_max);
        if gap >= left {
            break;
        }
        (left, reached) = (left - gap, id);
    }
    let mut full = backups.iter().filter(|(_, it)| it.scheduled && it.parent == 0);
    (reached.saturating_sub(left), full.nth(FULL_BACKUPS_MIN - 1).map_or(0, |&(id, _)| id))
}

impl Coordinator<'_> {
    /// The complete backups that the retention period alone does not need, oldest first. The last full backups are no
    /// exception here, because the next backup may take their place at once.
    pub(super) async fn preview_expiry(&self, schedule: &BackupSchedule, now: &Run) -> Result<Vec<u64>> {
        let (keep_from, _) = bounds(schedule, &self.storage.backups().await?, now);
        // Damage that a verification would find can only make retention delete less.
        let mut unread = ReadBack::with(&self.storage, Box::new(|_| Box::pin(async { Ok(()) })));
        let Deletion { ids, catalog } =
            self.storage.plan_retention(now.cluster_id, keep_from, true, &|_| false, &mut unread).await?;
        let complete = catalog.entries.iter().filter(|it| matches!(it.state, State::Complete(_)));
        Ok(complete.map(|it| it.id).filter(|id| ids.contains(id)).collect())
    }

    /// Deletes the expired backups, and the part of the log that only they needed.
    /// Without a `schedule`, only automatic backups expire.
    pub(super) async fn delete_expired(
        &self,
        schedule: Option<&BackupSchedule>,
        now: &Run,
        restores: &Restores<'_>,
        read_back: &mut ReadBack<'_>,
    ) -> Result<()> {
        let (keep_from, always_kept) = match schedule {
            Some(schedule) => bounds(schedule, &self.storage.backups().await?, now),
            None => (now.timestamp.saturating_sub(later(0, AUTOMATIC_KEEP_S)), u64::MAX),
        };
        // The remaining backups restore every timestamp from this one on.
        let cutoff = keep_from.min(always_kept).min(restores.limit());
        let is_damaged = |file: &str| self.cluster.is_damaged(file);
        let deletion =
            self.storage.plan_retention(now.cluster_id, cutoff, schedule.is_some(), &is_damaged, read_back).await?;
        for &id in &deletion.ids {
            let locks = (restores.starting.lock().await, self.cluster.catalog(&self.location).lock_owned().await);
            self.history(Access::Look).await?;
            // An administrator has started a restore, or has resumed or deleted a backup. The next run knows of it.
            if restores.limit() < cutoff
                || self.cluster.is_resumed(id)
                || !self.storage.is_up_to_date(&deletion).await?
            {
                return Ok(());
            }
            self.storage.begin_deletion(&deletion, id).await?;
            // The next backup needs the catalog's lock to begin.
            drop(locks);
            self.cluster.note_expired(&self.location, id);
            self.storage.finish_deletion(id).await?;
            self.release_holds(&deletion, id).await?;
        }
        if schedule.is_some() || !deletion.ids.is_empty() {
            // Backups go on: one that begins now is newer than all of these segments.
            let (_deletions, superseded) = (restores.starting.lock().await, deletion.superseded(cutoff));
            if superseded.is_empty() || self.storage.is_up_to_date(&deletion).await? {
                self.storage.prune_expired_log(now.cluster_id, keep_from.min(restores.limit()), &superseded).await?;
            }
        }
        Ok(())
    }
}

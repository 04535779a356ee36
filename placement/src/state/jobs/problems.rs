//! What is wrong with jobs: each has at most one problem, with its cause and a remedy.
//! Backups are judged by what can be restored, which their owners find in the location.
//! An owner that reports no error is not enough: a job must also make progress.

use nokv_engine::failpoint;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::{Job, Problem};

use super::control::{RESTART_LOG, how_to_continue};
use super::job_failpoints::{HIDE_UNFINISHED_RESTORE, HIDE_UNRESTORABLE_BACKUPS};
use crate::clock::LOGICAL_BITS;
use crate::state::State;

/// Time for a failover or a restart.
const MARGIN_MS: u64 = 20_000;
/// Gateways look for work once a minute.
const GATEWAY_MARGIN_MS: u64 = 120_000;
/// How long a two-way replicator's position may stand still. The locks of a crashed client last up to two minutes.
const TWO_WAY_STALL_MS: u64 = 120_000 + MARGIN_MS;
/// How long a backup may report no progress. Under a low rate limit, one range takes minutes.
const BACKUP_STALL_MS: u64 = 30 * 60_000;

/// How old the latest restorable moment may be, if it is renewed at this interval.
pub fn recent_ms(interval_ms: u64) -> u64 {
    interval_ms.saturating_mul(2).saturating_add(MARGIN_MS)
}

#[doc(hidden)]
impl State {
    /// The problems of all jobs. The records of replication and recovery are judged elsewhere.
    pub fn job_problems(&self, now_ms: u64) -> Vec<Problem> {
        self.jobs().filter_map(|job| self.job_problem(job, now_ms)).chain(self.stopped_log()).collect()
    }

    /// `nokv backup enable` promises a log backup. A log that has failed is the problem of its job.
    fn stopped_log(&self) -> Option<Problem> {
        let is_needed = self.backup_schedule()?.is_policy && self.replication.role() != Role::Standby;
        let is_stopped = self.log_backup().is_none_or(|task| task.stopped && task.failure.is_empty());
        (is_needed && is_stopped)
            .then(|| Problem::failure("log-backup", "the log backup is stopped", "run `nokv backup enable`"))
    }

    /// The problem of one job.
    pub fn job_problem(&self, job: &Job, now_ms: u64) -> Option<Problem> {
        let (check, found) = match job.kind() {
            _ if job.has_ended() => return None,
            Kind::Restore if failpoint::is_on(HIDE_UNFINISHED_RESTORE) => return None,
            Kind::LogBackup | Kind::BackupSchedule if failpoint::is_on(HIDE_UNRESTORABLE_BACKUPS) => return None,
            Kind::Restore => ("restore", self.restore_trouble(job, now_ms)),
            Kind::LogBackup => ("log-backup", self.log_trouble(job, now_ms)),
            Kind::Backup | Kind::BackupSchedule | Kind::AutomaticBackup => ("backups", trouble(job, now_ms)),
            _ => ("jobs", trouble(job, now_ms)),
        };
        let is_vital = matches!(job.kind(), Kind::Restore | Kind::LogBackup | Kind::BackupSchedule | Kind::TwoWay);
        // A stall is only a warning, because the job may be slow.
        let is_failure = is_vital && found.is_some();
        let (cause, remedy) = found.or_else(|| self.stall(job, now_ms))?;
        let cause = format!("job {} ({}, {}) {cause}", job.id, job.kind_name(), job.subject);
        Some(Problem { check: check.to_owned(), cause, remedy, is_failure })
    }

    /// Judges a job without an error by the last change of its progress.
    fn stall(&self, job: &Job, now_ms: u64) -> Option<(String, String)> {
        const LOCATION: &str = "check that every node can use the location, and that no mount of it hangs";
        const POSITION: &str = "look for a long transaction or an unavailable region with `nokv doctor` in both \
                                clusters, and for a key that is written without a pause";
        let (limit_ms, remedy) = match job.kind() {
            Kind::Backup => (BACKUP_STALL_MS, LOCATION),
            Kind::BackupSchedule => {
                let every_ms = self.backup_schedule()?.every_s.saturating_mul(1_000);
                (recent_ms(every_ms).max(BACKUP_STALL_MS), LOCATION)
            }
            // A replicator of release 0.4 reports no progress.
            Kind::TwoWay if !job.progress.is_empty() => (TWO_WAY_STALL_MS, POSITION),
            // Restores, recoveries and switchovers are problems until they end. Logs, with their automatic backups, and
            // standbys are judged by their lag. Each step of an index build or of expiry ends or fails in time.
            _ => return None,
        };
        let still_ms = now_ms.saturating_sub(job.changed_ms);
        (still_ms > limit_ms).then(|| (format!("has made no progress for {} s", still_ms / 1_000), remedy.to_owned()))
    }

    fn restore_trouble(&self, job: &Job, now_ms: u64) -> Option<(String, String)> {
        if !self.is_restoring() {
            return None;
        }
        let running = || (format!("is {}", job.state_name()), "wait for it; see `nokv restore --status`".to_owned());
        let (cause, remedy) = trouble(job, now_ms).unwrap_or_else(running);
        Some((format!("keeps the restored keys closed to clients, and {cause}"), remedy))
    }

    fn log_trouble(&self, job: &Job, now_ms: u64) -> Option<(String, String)> {
        if self.replication.role() == Role::Standby {
            let remedy = "run `nokv backup log stop` here, and `nokv backup log start` on the primary";
            return Some(("cannot continue, because this cluster is a standby".to_owned(), remedy.to_owned()));
        }
        let task = self.log_backup()?;
        let lag_ms = now_ms.saturating_sub(task.checkpoint >> LOGICAL_BITS);
        let late = (lag_ms > recent_ms(task.flush_ms)).then(|| {
            let remedy = "look for a long transaction or an unavailable region with `nokv doctor`";
            (format!("is {} s behind, and later commits cannot be restored", lag_ms / 1_000), remedy.to_owned())
        });
        trouble(job, now_ms).or(late)
    }
}

/// What may be wrong with a job of any kind, and the remedy.
fn trouble(job: &Job, now_ms: u64) -> Option<(String, String)> {
    let Job { id, error, unrestorable, .. } = job;
    let choice = || format!("run `nokv job resume {id}` or `nokv job cancel {id}`");
    let margin_ms = if job.kind() == Kind::TwoWay { MARGIN_MS } else { GATEWAY_MARGIN_MS };
    let has_left = (1..=now_ms).contains(&job.lease_until_ms);
    Some(match job.state() {
        JobState::Failed if job.kind() == Kind::LogBackup => (format!("has failed: {error}"), RESTART_LOG.to_owned()),
        JobState::Failed => (format!("has failed: {error}"), format!("remove the cause, then {}", choice())),
        JobState::Paused => ("is paused".to_owned(), choice()),
        _ if job.is_leased() && job.lease_until_ms + margin_ms < now_ms => (
            format!("has had no owner for {} s", (now_ms - job.lease_until_ms) / 1_000),
            format!("{}; if it is no longer needed, run `nokv job cancel {id}`", how_to_continue(job.kind())?),
        ),
        // Another replicator, which does not report, may have taken over.
        _ if has_left && !job.is_leased() => return None,
        _ if !error.is_empty() && job.error_due_ms <= now_ms => {
            (format!("keeps failing: {error}"), "remove the cause; the job is retried automatically".to_owned())
        }
        _ if !unrestorable.is_empty() => (
            format!("has no recent moment that can be restored: {unrestorable}"),
            "check that every node can use the location, then run `nokv backup create` there".to_owned(),
        ),
        _ => return None,
    })
}

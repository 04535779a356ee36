//! What an administrator does to jobs: starting a backup, and pausing, resuming and cancelling.
//! Each may be repeated. A job that follows from another record is cancelled by changing that record.

use nokv_engine::WriteBatch;
use nokv_proto::nokvpb::control_job_request::Action;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::{CreateBackupRequest, Job, LogBackupTask};
use prost::Message as _;

use super::{JobRefusal, Result};
use crate::state::records::Records;
use crate::state::{Refusal, State};

fn refuse<T>(why: &'static str) -> Result<T> {
    Err(Refusal::Wrong(why).into())
}

/// How a job is continued that placement's leader cannot continue.
pub(super) fn how_to_continue(kind: Kind) -> Option<&'static str> {
    Some(match kind {
        Kind::Recovery => "continue the recovery with `nokv recover plan` and `nokv recover apply`",
        Kind::Switchover => "run `nokv replication switchover` or `nokv replication promote` again",
        Kind::Replication => "start a replicator with `nokv replication run`",
        Kind::TwoWay => "start a replicator with `nokv two-way run`",
        Kind::IndexBuild | Kind::Expiry => "check the logs of the nodes and gateways, one of which should continue it",
        _ => return None,
    })
}

pub(super) const RESTART_LOG: &str =
    "repair the location, then run `nokv backup log start` and `nokv backup create`; or run `nokv backup log stop`";

#[doc(hidden)]
impl State {
    /// The job that makes the backup of `request`, whose location is in its normal form.
    pub fn start_backup(
        &mut self,
        request: &CreateBackupRequest,
        request_id: u64,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<Job> {
        let here = || self.jobs().filter(|job| job.kind() == Kind::Backup && job.subject == request.location);
        if let Some(repeated) = here().find(|job| job.request_id == request_id) {
            return Ok(repeated.clone());
        }
        let (arguments, object_id) = (request.encode_to_vec().into(), request.resume_id);
        let resumed = here().find(|job| object_id != 0 && job.object_id == object_id && !job.has_ended()).cloned();
        let is_busy = here().any(Job::is_active) || self.writer_of(&request.location).is_some();
        match resumed {
            Some(job) if job.is_active() => Ok(self.put_job(Job { request_id, ..job }, batch)),
            _ if is_busy => Err(JobRefusal::Busy),
            Some(job) => {
                let job = Job { arguments, request_id, error: String::new(), ..job };
                Ok(self.enter(job, JobState::Running, now_ms, batch))
            }
            None => {
                let (kind, subject) = (Kind::Backup.into(), request.location.clone());
                self.create_job(
                    Job { kind, subject, object_id, arguments, request_id, ..Job::default() },
                    now_ms,
                    batch,
                )
            }
        }
    }

    /// Ends the stopped jobs of backups that were deleted.
    pub fn forget_backups(&mut self, deleted: &[u64], now_ms: u64, batch: &mut WriteBatch) {
        let jobs = self.unfinished_jobs(Kind::Backup).filter(|job| deleted.contains(&job.object_id));
        for job in jobs.filter(|job| !job.is_active()).cloned().collect::<Vec<_>>() {
            self.enter(job, JobState::Cancelled, now_ms, batch);
        }
    }

    /// Notes which command follows the job from now on.
    pub fn attach_to_job(&mut self, id: u64, request_id: u64, batch: &mut WriteBatch) -> Result<Job> {
        Ok(self.put_job(Job { request_id, ..self.job(id)?.clone() }, batch))
    }

    /// Pauses, resumes or cancels a job, and returns it as it is afterwards.
    pub fn control_job(&mut self, id: u64, action: Action, now_ms: u64, batch: &mut WriteBatch) -> Result<Job> {
        let job = self.job(id)?.clone();
        let state = match (action, job.state(), job.kind()) {
            (Action::Unknown, ..) => return refuse("this request requires a newer version: upgrade the nodes first"),
            (Action::Cancel | Action::CheckCancel, JobState::Cancelling | JobState::Cancelled, _) => return Ok(job),
            (_, JobState::Done | JobState::Cancelled, _) => return refuse("the job has ended"),
            (Action::CheckCancel, ..) => return self.check_cancel(&job, now_ms).map(|()| job),
            (Action::Cancel, ..) => self.cancel(&job, now_ms, batch)?,
            // Change feeds wait while its ranges are being opened.
            (Action::Pause, _, Kind::Restore) if self.restore.phase() == Phase::Opening => return Ok(job),
            (Action::Pause, JobState::Running, Kind::Backup | Kind::Restore) => JobState::Paused,
            (Action::Pause, _, Kind::Backup | Kind::Restore) => return Ok(job),
            (Action::Pause, ..) => return refuse("only a backup or a restore can be paused"),
            (Action::Resume, JobState::Failed, Kind::LogBackup) => return refuse(RESTART_LOG),
            (Action::Resume, JobState::Paused | JobState::Failed, _) => JobState::Running,
            (Action::Resume, state, kind) => match how_to_continue(kind) {
                Some(how) if job.lease_until_ms <= now_ms => return refuse(how),
                // A job that is waiting to retry does so at once.
                None if !job.error.is_empty() => state,
                _ => return Ok(job),
            },
        };
        let error = if state == JobState::Paused { job.error.clone() } else { String::new() };
        self.enter(Job { error, ..job }, state, now_ms, batch);
        self.derive_jobs(now_ms, batch);
        self.job(id).cloned()
    }

    fn check_cancel(&self, job: &Job, now_ms: u64) -> Result<()> {
        refuse(match job.kind() {
            Kind::Restore if matches!(self.restore.phase(), Phase::Opening | Phase::Done) => {
                "the restore is complete and cannot be aborted; finish it with `nokv restore --resume`"
            }
            Kind::Backup | Kind::Restore | Kind::BackupSchedule | Kind::LogBackup => return Ok(()),
            Kind::AutomaticBackup => "this job ends with the log backup: see `nokv backup log stop`",
            Kind::Recovery => "a recovery cannot be cancelled; finish it with `nokv recover apply`",
            Kind::Switchover => "cancel a switchover with `nokv replication abort-switchover`",
            Kind::Replication => "end the replication with `nokv replication stop`",
            _ if job.lease_until_ms > now_ms => {
                "the job's owner would start it again; stop that process, or drop the index or space"
            }
            _ => return Ok(()),
        })
    }

    /// Changes the record from which the job follows, and returns the job's next state.
    fn cancel(&mut self, job: &Job, now_ms: u64, batch: &mut WriteBatch) -> Result<JobState> {
        self.check_cancel(job, now_ms)?;
        match job.kind() {
            Kind::Backup => return Ok(JobState::Cancelling),
            Kind::Restore => {
                let phase = match self.restore.phase() {
                    Phase::Checking => Phase::Releasing,
                    Phase::Writing => Phase::Removing,
                    aborting => aborting,
                };
                self.restore.set_phase(phase);
                Records(batch).restore(&self.restore);
                return Ok(JobState::Cancelling);
            }
            Kind::BackupSchedule => drop(self.set_backup_schedule(None, batch)?),
            Kind::LogBackup => {
                let stopped = LogBackupTask { stopped: true, ..self.log_backup().unwrap_or_default() };
                self.put_log_task(&stopped, now_ms, batch)?;
            }
            _ => {}
        }
        Ok(JobState::Cancelled)
    }
}

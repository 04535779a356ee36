//! Long operations. Each has one record with its state, owner, checkpoint, holds and last error.
//!
//! ```text
//!   running ──────────────────────────► done
//!     │ ▲ resume
//!     ▼ │
//!   paused, failed ──► cancelling ────► cancelled
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `derive.rs` | the jobs that follow from the records of the schedule, log, restore, recovery and replication |
//! | `own.rs` | what an owner does: claim, report, hold |
//! | `control.rs` | what an administrator does: start, pause, resume, cancel |
//! | `problems.rs` | what is wrong with them |
//!
//! Invariants: every change of state or owner raises the epoch; a job's holds are released in the batch that ends it.
//! Below cluster version 0.4 the jobs are only in the leader's memory, and the next leader derives them again.

mod control;
mod derive;
mod own;
mod problems;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use nokv_engine::{WriteBatch, failpoint};
use nokv_proto::nokvpb::Job;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::version::Feature;

pub use self::problems::recent_ms;
use super::records::Records;
use super::{Refusal, State};

/// The hold that the schedule leaves for its next backup.
pub const SCHEDULE_HOLD: &str = "backup/schedule";
/// The hold that an automatic backup leaves for the next one.
pub const AUTOMATIC_HOLD: &str = "backup/automatic";
/// Unfinished jobs of one kind.
const UNFINISHED_MAX: usize = 256;
/// Ended jobs of one kind that are kept.
const ENDED_MAX: usize = 10;

/// The hold of an unfinished backup.
pub fn backup_hold(id: u64) -> String {
    format!("backup/{id}")
}

/// Planted bugs.
pub mod job_failpoints {
    /// A job that ends leaves its holds behind.
    pub const KEEP_HOLDS_OF_ENDED_JOBS: &str = "jobs: keep the holds of ended jobs";
    /// A restore is never a problem.
    pub const HIDE_UNFINISHED_RESTORE: &str = "status: hide an unfinished restore";
    /// The log backup and the schedule are never a problem.
    pub const HIDE_UNRESTORABLE_BACKUPS: &str = "status: hide unrestorable backups";
}

/// An owner's right to change a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ownership {
    /// The job.
    pub id: u64,
    /// The epoch at which it was claimed.
    pub epoch: u64,
}

/// Why a job was not changed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum JobRefusal {
    /// The caller is not its owner. Stop working on it.
    #[error("the job was stopped, or has another owner")]
    NotOwner,
    /// Check the id.
    #[error("job {0} not found")]
    NotFound(u64),
    /// Another job is writing a backup to the location. Wait for it.
    #[error("another backup or deletion is running; try again when it has ended (see `nokv job list`)")]
    Busy,
    /// Do what the message says.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

type Result<T> = std::result::Result<T, JobRefusal>;

#[derive(Clone, Debug, Default)]
pub(super) struct Jobs {
    by_id: BTreeMap<u64, Job>,
    /// False until those from before cluster version 0.4 have been written.
    are_stored: bool,
}

impl Jobs {
    pub(super) fn load(&mut self, job: Job) {
        self.by_id.insert(job.id, job);
        self.are_stored = true;
    }
}

#[doc(hidden)]
impl State {
    /// The unfinished jobs and the last ended ones, oldest first.
    pub fn jobs(&self) -> impl DoubleEndedIterator<Item = &Job> {
        self.jobs.by_id.values()
    }

    /// The unfinished jobs of a kind, oldest first.
    pub fn unfinished_jobs(&self, kind: Kind) -> impl Iterator<Item = &Job> {
        self.jobs().filter(move |job| job.kind() == kind && !job.has_ended())
    }

    /// A job.
    ///
    /// # Errors
    /// [`JobRefusal::NotFound`].
    pub fn job(&self, id: u64) -> Result<&Job> {
        self.jobs.by_id.get(&id).ok_or(JobRefusal::NotFound(id))
    }

    pub(super) fn stores_jobs(&self) -> bool {
        self.cluster_version().enables(Feature::Jobs)
    }

    fn create_job(&mut self, job: Job, now_ms: u64, batch: &mut WriteBatch) -> Result<Job> {
        if self.unfinished_jobs(job.kind()).count() >= UNFINISHED_MAX {
            return Err(Refusal::Full { what: "unfinished jobs of one kind", count: UNFINISHED_MAX }.into());
        }
        let job = Job { id: self.take_ids(1, batch)?, started_ms: now_ms, changed_ms: now_ms, ..job };
        Ok(self.put_job(job, batch))
    }

    fn put_job(&mut self, job: Job, batch: &mut WriteBatch) -> Job {
        if self.jobs.by_id.insert(job.id, job.clone()).as_ref() != Some(&job) && self.stores_jobs() {
            Records(batch).job(job.id, Some(&job));
        }
        job
    }

    /// Takes `job` from its owner, and stores it in `state`.
    fn enter(&mut self, mut job: Job, state: JobState, now_ms: u64, batch: &mut WriteBatch) -> Job {
        job.set_state(state);
        (job.epoch, job.changed_ms, job.is_exclusive) = (job.epoch + 1, now_ms, false);
        (job.owner, job.lease_until_ms) = (String::new(), job.lease_until_ms.min(now_ms));
        if job.has_ended() {
            job.unrestorable.clear();
            self.release_holds(&mut job, batch);
            let ended = self.jobs().filter(|it| it.kind == job.kind && it.has_ended());
            let ended: Vec<_> = ended.map(|it| (it.changed_ms, it.id)).collect();
            if let Some(&(_, oldest)) = ended.iter().min().filter(|_| ended.len() >= ENDED_MAX) {
                self.jobs.by_id.remove(&oldest);
                Records(batch).job(oldest, None);
            }
        }
        self.put_job(job, batch)
    }

    fn release_holds(&mut self, job: &mut Job, batch: &mut WriteBatch) {
        for name in std::mem::take(&mut job.holds) {
            if !failpoint::is_on(job_failpoints::KEEP_HOLDS_OF_ENDED_JOBS) {
                self.release_hold(&name, batch);
            }
        }
    }
}

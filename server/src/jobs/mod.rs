//! The jobs that placement's leader runs: backups, their schedule, the log backup and restores.
//!
//! ```text
//!   command ── starts ──► record in placement ◄── adopts, reports ── run.rs ──► the kind's work, with a JobContext
//!      ▲                          │
//!      └─────── follow.rs ◄───────┘
//! ```
//!
//! Invariants: work may be dropped at any await, and is as soon as its epoch has ended; it changes placement only
//! through its context, which is fenced; no work runs in a caller's request.

mod follow;
mod run;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use nokv_backup::Locations;
use nokv_placement::state::JobRefusal;
use nokv_proto::errors::{ErrorCode, tag};
use nokv_proto::nokvpb::Problem;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;

pub(crate) use self::follow::{Follower, Updates, stopped, updates};
pub(crate) use self::run::{JobContext, keep_running};
use crate::placement::PlacementError;

/// What a node keeps in memory for jobs.
#[derive(Debug, Default)]
pub(crate) struct JobHost {
    /// Notified when a change of jobs is applied.
    pub(crate) changed: Notify,
    /// Where a log backup may be started.
    pub(crate) locations: Mutex<Locations>,
    locks: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
    /// The problems of the tasks that run beside a job's main work, by the job's id and the task's name.
    problems: Mutex<BTreeMap<(u64, &'static str), Problem>>,
}

/// Where such a task reports its problem. The problem ends when this is dropped.
pub(crate) struct ProblemSlot<'a> {
    host: &'a JobHost,
    key: (u64, &'static str),
}

impl ProblemSlot<'_> {
    pub(crate) fn set(&self, problem: Option<Problem>) {
        let mut problems = self.host.problems.lock();
        problems.remove(&self.key);
        problems.extend(problem.map(|problem| (self.key, problem)));
    }
}

impl Drop for ProblemSlot<'_> {
    fn drop(&mut self) {
        self.set(None);
    }
}

impl JobHost {
    pub(crate) fn problem_slot(&self, job: u64, task: &'static str) -> ProblemSlot<'_> {
        ProblemSlot { host: self, key: (job, task) }
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.problems.lock().values().cloned().collect()
    }

    /// The lock of a location's catalog. A backup or a log holds it from choosing what to build on until that is
    /// recorded, and the deletion of a backup from reading those records until nothing can use that backup.
    pub(crate) fn catalog(&self, location: &str) -> Arc<tokio::sync::Mutex<()>> {
        self.lock(location)
    }

    /// The lock of a location's deletions, including those of log files, and of a restore that is starting.
    /// It is taken before the catalog's lock. Backups do not need it.
    pub(crate) fn deletions(&self, location: &str) -> Arc<tokio::sync::Mutex<()>> {
        self.lock(&format!("deletions in {location}"))
    }

    /// The lock with this name.
    pub(crate) fn lock(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(name).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(name.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

/// Why a job was not changed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum JobError {
    /// Ask the leader again; the change may have taken effect.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error(transparent)]
    Refused(#[from] JobRefusal),
}

impl From<JobError> for Status {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Placement(error) => error.into(),
            JobError::Refused(JobRefusal::NotOwner) => Self::unavailable(error.to_string()),
            JobError::Refused(JobRefusal::NotFound(_)) => Self::failed_precondition(tag(ErrorCode::NotFound, error)),
            JobError::Refused(refusal) => Self::failed_precondition(refusal.to_string()),
        }
    }
}

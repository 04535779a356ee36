//! The leader's jobs, and its state as their owners read it.
//! A change returns when it is applied, together with the jobs that follow from it.

use nokv_engine::{Engine, WriteBatch};
use nokv_placement::state::{JobRefusal, State};
use nokv_proto::nokvpb::control_job_request::Action;
use nokv_proto::nokvpb::{Job, ListJobsResponse, LogBackupTask};
use slog::Logger;
use tonic::Status;

use crate::jobs::{JobError, JobHost};
use crate::placement::{Placement, PlacementError};

/// A job as it is listed: without users' keys, and without an owner whose lease has ended.
fn listed(job: &Job, now_ms: u64) -> Job {
    let (start_key, end_key, arguments, checkpoint) = Default::default();
    let owner = if (1..=now_ms).contains(&job.lease_until_ms) { String::new() } else { job.owner.clone() };
    Job { start_key, end_key, arguments, checkpoint, owner, ..job.clone() }
}

impl<E: Engine> Placement<E> {
    /// `Jobs.ListJobs`.
    #[doc(hidden)]
    pub async fn list_jobs(&self) -> Result<ListJobsResponse, PlacementError> {
        let now_ms = self.present_ms()?;
        let jobs = self.with_state(move |state, _| state.jobs().map(|job| listed(job, now_ms)).collect()).await?;
        Ok(ListJobsResponse { jobs, now_ms })
    }

    /// `Jobs.ControlJob`.
    #[doc(hidden)]
    pub async fn control_job(&self, id: u64, action: Action) -> Result<Job, Status> {
        let changed = self.change_jobs(move |state, now_ms, batch| {
            state.control_job(id, action, now_ms, batch).map(|job| listed(&job, now_ms))
        });
        Ok(changed.await?)
    }

    /// The latest log backup task with its progress, if one was ever started.
    ///
    /// # Errors
    /// [`PlacementError::NotLeader`].
    pub fn log_backup(&self) -> Result<Option<LogBackupTask>, PlacementError> {
        self.read_state(State::log_backup)
    }

    /// The task that is writing to `location`.
    pub(crate) fn running_log_in(&self, location: &str) -> Result<Option<LogBackupTask>, PlacementError> {
        Ok(self.log_backup()?.filter(|task| !task.stopped && task.target == location))
    }

    /// Reads the state, if this node leads.
    pub(crate) fn read_state<R>(&self, read: impl FnOnce(&State) -> R) -> Result<R, PlacementError> {
        self.look(|leader| read(&leader.state))
    }

    /// Runs `change`, which gets the time, in the next batch.
    pub(crate) async fn change_jobs<R: Send + 'static>(
        &self,
        change: impl FnOnce(&mut State, u64, &mut WriteBatch) -> Result<R, JobRefusal> + Send + 'static,
    ) -> Result<R, JobError> {
        let now_ms = self.present_ms()?;
        let changed = self.with_state(move |state, batch| {
            let changed = change(state, now_ms, batch);
            state.derive_jobs(now_ms, batch);
            changed
        });
        let changed = changed.await;
        self.job_host().changed.notify_waiters();
        Ok(changed??)
    }

    /// Pauses the job that a request follows, without waiting.
    pub(crate) fn pause_job_of(&self, request_id: u64) {
        let Ok(now_ms) = self.present_ms() else { return };
        self.without_waiting(move |state, batch| {
            let id = state.jobs().find(|job| job.request_id == request_id).map_or(0, |job| job.id);
            // It may have ended, or another request may follow it by now.
            let _ = state.control_job(id, Action::Pause, now_ms, batch);
        });
    }

    /// The time by the clock of timestamps.
    pub(crate) fn present_ms(&self) -> Result<u64, PlacementError> {
        self.look(|leader| leader.allocator.lock().present_ms(self.reading()))
    }

    /// The time by this machine's clock.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.reading().wall_ms
    }

    pub(crate) fn job_host(&self) -> &JobHost {
        &self.inner.job_host
    }

    pub(crate) fn draw(&self) -> u64 {
        (self.inner.machine.draw)()
    }

    pub(crate) fn log(&self) -> &Logger {
        &self.inner.log
    }
}

//! Adopts the jobs of some kinds while this node leads placement, and runs each until it stops or loses its epoch.
//! Work that returns an error is resumed after a pause; work that cannot succeed says so by the state that it returns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use nokv_client::jobs::Backoff;
use nokv_engine::{Engine, WriteBatch};
use nokv_placement::state::{JobRefusal, Ownership, State};
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::{Job, JobReport};
use parking_lot::Mutex;
use slog::{info, warn};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::JobError;
use crate::placement::Placement;

/// How often progress is stored, and how soon a change of leadership is noticed.
pub(super) const LOOK: Duration = Duration::from_millis(500);

/// Continues a job from its checkpoint, or undoes it if it is being cancelled. Returns the state in which it stops.
type Resume<E> = dyn Fn(JobContext<E>) -> BoxFuture<'static, Result<JobState, Status>> + Send + Sync;

/// What the owner of a job works with. Clones share the report.
#[derive(Clone)]
pub(crate) struct JobContext<E: Engine> {
    pub(crate) placement: Placement<E>,
    /// As it was adopted.
    pub(crate) job: Arc<Job>,
    report: Arc<Mutex<JobReport>>,
}

/// Runs for ever.
pub(crate) async fn keep_running<E: Engine>(placement: Placement<E>, kinds: &[Kind], resume: Box<Resume<E>>) {
    let (placement, resume) = (&placement, &*resume);
    // Two of these would take the jobs from each other.
    let _only = placement.job_host().lock(&format!("{kinds:?}")).lock_owned().await;
    let (mut ids, mut running) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let changed = placement.job_host().changed.notified();
        let active = placement.read_state(|state| {
            Vec::from_iter(state.jobs().filter(|job| job.is_active() && kinds.contains(&job.kind())).map(|job| job.id))
        });
        for id in active.unwrap_or_default().into_iter().filter(|&id| ids.insert(id)) {
            running.push(async move {
                if let Err(JobError::Placement(_)) = run(placement, id, resume).await {
                    sleep(LOOK).await;
                }
                id
            });
        }
        tokio::select! {
            biased;
            Some(id) = running.next() => drop(ids.remove(&id)),
            _ = timeout(LOOK, changed) => {}
        }
    }
}

async fn run<E: Engine>(placement: &Placement<E>, id: u64, resume: &Resume<E>) -> Result<(), JobError> {
    let owner = format!("store {}", placement.raftstore().store_id());
    let job = placement.change_jobs(move |state, _, batch| state.adopt_job(id, owner, batch)).await?;
    info!(placement.log(), "running a job"; "job" => id, "kind" => job.kind_name(), "state" => job.state_name());
    let Job { checkpoint, progress, error, .. } = job.clone();
    let report = Arc::new(Mutex::new(JobReport { checkpoint, progress, error, ..JobReport::default() }));
    let context = JobContext { placement: placement.clone(), job: Arc::new(job), report };
    let state = tokio::select! {
        biased;
        lost = context.lost() => return lost,
        failed = context.keep_reporting() => return failed,
        state = context.retry(resume) => state,
    };
    context.report.lock().set_state(state);
    let job = context.store_report().await?;
    match job.error.as_str() {
        "" => info!(placement.log(), "a job has ended"; "job" => id, "state" => job.state_name()),
        why => warn!(placement.log(), "a job has failed"; "job" => id, "kind" => job.kind_name(), "why" => why),
    }
    Ok(())
}

impl<E: Engine> JobContext<E> {
    fn ownership(&self) -> Ownership {
        Ownership { id: self.job.id, epoch: self.job.epoch }
    }

    /// The job as it is now.
    pub(crate) fn current(&self) -> Result<Job, JobError> {
        Ok(self.placement.read_state(|state| state.owned_job(self.ownership()).cloned())??)
    }

    /// Stores the report and makes `change` in one batch, if this is still the owner.
    pub(crate) async fn change<R: Send + 'static>(
        &self,
        change: impl FnOnce(&mut State, Ownership, u64, &mut WriteBatch) -> Result<R, JobRefusal> + Send + 'static,
    ) -> Result<R, JobError> {
        let (owner, report) = (self.ownership(), self.report.clone());
        let changed = self.placement.change_jobs(move |state, now_ms, batch| {
            let report = report.lock().clone();
            state.report_job(owner, report, None, now_ms, batch)?;
            change(state, owner, now_ms, batch)
        });
        changed.await
    }

    /// Notes the checkpoint.
    pub(crate) fn checkpoint(&self, checkpoint: &impl prost::Message) {
        self.report.lock().checkpoint = checkpoint.encode_to_vec().into();
    }

    /// Notes how far the work is, for people.
    pub(crate) fn progress(&self, progress: String) {
        self.report.lock().progress = progress;
    }

    /// Notes an error that is being retried; an empty one is over. It does not replace that of [`Self::failed`].
    pub(crate) fn retrying(&self, error: &str) {
        let mut report = self.report.lock();
        if !report.is_permanent {
            error.clone_into(&mut report.error);
        }
    }

    /// Notes an error that is a problem at once, and until [`Self::succeeded`].
    pub(crate) fn failed(&self, error: &impl ToString) {
        let mut report = self.report.lock();
        (report.error, report.is_permanent) = (error.to_string(), true);
    }

    /// Forgets any error.
    pub(crate) fn succeeded(&self) {
        let mut report = self.report.lock();
        (report.error, report.is_permanent) = (String::new(), false);
    }

    /// Waits until no recovery is in progress. A backup or a log that began earlier would not cover its changes.
    pub(crate) async fn await_recovery(&self) -> Result<(), JobError> {
        while self.placement.read_state(State::is_recovering)? {
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Runs `work` while no other job writes a backup to this one's location.
    pub(crate) async fn exclusively<T>(&self, work: impl Future<Output = T>) -> Result<T, JobError> {
        let set =
            |is_exclusive| self.change(move |state, owner, _, batch| state.set_exclusive(owner, is_exclusive, batch));
        let mut backoff = Backoff::default();
        loop {
            match set(true).await {
                Err(JobError::Refused(JobRefusal::Busy)) => backoff.wait().await,
                taken => break taken?,
            }
        }
        let outcome = work.await;
        set(false).await.map(|()| outcome)
    }

    async fn retry(&self, resume: &Resume<E>) -> JobState {
        let mut backoff = Backoff::default();
        loop {
            match resume(self.clone()).await {
                Ok(state) => return state,
                Err(status) if nokv_proto::errors::is_permanent(&status) => self.failed(&status.message()),
                Err(status) => self.retrying(status.message()),
            }
            backoff.wait().await;
        }
    }

    async fn store_report(&self) -> Result<Job, JobError> {
        self.change(|state, owner, _, _| state.job(owner.id).cloned()).await
    }

    async fn keep_reporting(&self) -> Result<(), JobError> {
        let mut was_failing = false;
        loop {
            sleep(LOOK).await;
            let job = self.store_report().await?;
            let is_failing = !job.error.is_empty() && job.error_due_ms <= self.placement.present_ms()?;
            if !std::mem::replace(&mut was_failing, is_failing) && is_failing {
                warn!(self.placement.log(), "a job keeps failing; will retry";
                    "job" => job.id, "kind" => job.kind_name(), "why" => &job.error);
            }
        }
    }

    /// Returns when the job was stopped.
    async fn lost(&self) -> Result<(), JobError> {
        loop {
            let changed = self.placement.job_host().changed.notified();
            self.current()?;
            changed.await;
        }
    }
}

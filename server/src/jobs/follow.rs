//! Following a job in a response stream. The stream does none of the job's work, so a slow reader delays nothing.
//! A caller that has not asked for a detached job pauses it by going away.

use futures_util::stream::{self, BoxStream, StreamExt as _};
use nokv_engine::Engine;
use nokv_proto::nokvpb::Job;
use nokv_proto::nokvpb::job::State as JobState;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::run::LOOK;
use crate::placement::Placement;

/// Messages that wait for a slow reader. Further progress is skipped.
const UPDATES_MAX: usize = 4;

pub(crate) type Updates<T> = BoxStream<'static, Result<T, Status>>;

/// The progress of `work`, then its result. The work runs while the stream is read.
pub(crate) fn updates<T, F>(work: impl FnOnce(Box<dyn Fn(&T) + Send + Sync>) -> F) -> Updates<T>
where
    T: Clone + Send + 'static,
    F: Future<Output = Result<T, Status>> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(UPDATES_MAX);
    let progress = sender.clone();
    let work = work(Box::new(move |update| drop(progress.try_send(Ok(update.clone())))));
    let working = stream::once(async move { drop(sender.send(work.await).await) });
    stream::select(ReceiverStream::new(receiver), working.filter_map(|()| std::future::ready(None))).boxed()
}

/// The error for the follower of a job that has stopped before it was done.
pub(crate) fn stopped(job: &Job) -> Status {
    if job.error.is_empty() || job.state() == JobState::Paused {
        return Status::failed_precondition(format!("job {} was {}", job.id, job.state_name()));
    }
    Status::failed_precondition(&job.error)
}

/// A request that follows a job.
pub(crate) struct Follower<E: Engine> {
    placement: Placement<E>,
    /// To be stored in the job.
    pub(crate) request_id: u64,
    is_detached: bool,
    seen: Option<Job>,
}

impl<E: Engine> Follower<E> {
    pub(crate) fn of<T>(placement: &Placement<E>, request: &Request<T>) -> Self {
        let given = nokv_proto::jobs::request_id(request);
        let request_id = given.unwrap_or_else(|| placement.draw() | 1);
        Self { placement: placement.clone(), request_id, is_detached: given.is_some(), seen: None }
    }

    /// The job as it is stored, when it has changed or after a moment.
    pub(crate) async fn next(&mut self, id: u64) -> Result<Job, Status> {
        let changed = self.placement.job_host().changed.notified();
        if self.placement.read_state(|state| state.job(id).ok() == self.seen.as_ref())? {
            let _ = timeout(LOOK, changed).await;
        }
        let job = self.placement.with_state(move |state, _| state.job(id).cloned()).await?;
        // Below cluster version 0.4 a leader forgets its jobs with its term.
        let job = job.map_err(|_| Status::unavailable("not leader of placement"))?;
        Ok(self.seen.insert(job).clone())
    }
}

impl<E: Engine> Drop for Follower<E> {
    fn drop(&mut self) {
        if !self.is_detached {
            self.placement.pause_job_of(self.request_id);
        }
    }
}

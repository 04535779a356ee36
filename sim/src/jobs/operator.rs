//! An operator's calls to the real services. Each is made once, as far as the link does not repeat it, and traced.
//! Dropping a call closes its stream.

use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::Duration;

use nokv_client::{PlacementLeader, PlacementLink};
use nokv_proto::jobs::detached;
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::nokvpb::control_job_request::Action;
use nokv_proto::nokvpb::feed_state_client::FeedStateClient;
use nokv_proto::nokvpb::job::{Kind, State};
use nokv_proto::nokvpb::jobs_client::JobsClient;
use nokv_proto::nokvpb::restore_client::RestoreClient;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{
    BackupSchedule, ControlJobRequest, CreateBackupRequest, DeleteBackupRequest, Job, LogBackupRequest, LogBackupTask,
    RestoreRequest, RestoreSource, SetBackupScheduleRequest, StartLogBackupRequest,
};
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::status::{ask, closed_keys, records};
use crate::world::World;

/// The number of the operator's link; no workload has it.
const CLIENT: u64 = 9_200;
/// Virtual time within which what has to happen without faults does.
const LIMIT: Duration = Duration::from_secs(180);
/// How long a command may take before the operator gives it up.
const PATIENCE: Duration = Duration::from_secs(15);

/// Repeats `attempt` until it succeeds; otherwise `rule` is broken.
pub(crate) async fn eventually<T, E: Display>(
    rule: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, String> {
    let mut last = "no response".to_owned();
    let repeated = async {
        loop {
            match attempt().await {
                Ok(done) => return done,
                Err(error) => last = error.to_string(),
            }
            sleep(Duration::from_millis(200)).await;
        }
    };
    let outcome = timeout(LIMIT, Box::pin(repeated)).await;
    outcome.map_err(|_| format!("{rule}: not within {LIMIT:?}: {last}"))
}

/// The operator of one cluster.
pub(crate) struct Operator {
    world: Arc<World>,
    pub(super) link: PlacementLink,
}

/// With a `request_id`, the job outlives the stream.
fn request<T>(message: T, request_id: Option<u64>) -> Request<T> {
    match request_id {
        Some(id) => detached(message, id | 1),
        None => Request::new(message),
    }
}

pub(crate) async fn last_of<T>(response: Response<Streaming<T>>) -> Result<Response<T>, Status> {
    let (mut stream, mut last) = (response.into_inner(), None);
    while let Some(message) = stream.message().await? {
        last = Some(message);
    }
    last.map(Response::new).ok_or_else(|| Status::unavailable("the stream is empty"))
}

impl Operator {
    pub(crate) fn new(world: &Arc<World>) -> Result<Self, String> {
        Ok(Self { world: world.clone(), link: world.placement_link(CLIENT).ok_or("no placement")? })
    }

    /// One that calls over `link`.
    pub(crate) fn over(world: &Arc<World>, link: PlacementLink) -> Self {
        Self { world: world.clone(), link }
    }

    pub(crate) async fn call<T: Debug>(
        &self,
        what: String,
        call: impl AsyncFnOnce(PlacementLeader) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let leader = self.link.leader().await?;
        self.world.note(format_args!("operator: {what}"));
        let outcome = timeout(PATIENCE, Box::pin(call(leader.clone()))).await;
        let outcome = outcome.unwrap_or_else(|_| Err(Status::unavailable("timed out"))).map(Response::into_inner);
        if outcome.as_ref().is_err_and(|status| status.code() != Code::FailedPrecondition) {
            self.link.lost(&leader);
        }
        self.world.note(format_args!("operator: {what:.20} returns {:?}", outcome.as_ref().map_err(Status::message)));
        outcome
    }

    /// Returns the id of the complete backup.
    pub(crate) async fn back_up(&self, asked: CreateBackupRequest, request_id: Option<u64>) -> Result<u64, Status> {
        let created = self.call(format!("{asked:?} {request_id:?}"), async |it| {
            last_of(BackupClient::new(it.channel()).create_backup(request(asked, request_id)).await?).await
        });
        Some(created.await?).filter(|it| it.complete).map(|it| it.id).ok_or_else(|| Status::unavailable("incomplete"))
    }

    /// Makes a full backup, however many calls that takes.
    pub(crate) async fn complete_backup(&self) -> Result<u64, String> {
        let request_id = Some(self.world.random().number());
        eventually("a backup completes", async || self.back_up(Default::default(), request_id).await).await
    }

    pub(super) async fn restore(&self, source: RestoreSource, request_id: Option<u64>) -> Result<(), Status> {
        let restored = self.call(format!("{source:?} {request_id:?}"), async |it| {
            let asked = RestoreRequest { cluster_id: it.cluster_id, source: Some(source), ..Default::default() };
            last_of(RestoreClient::new(it.channel()).run(request(asked, request_id)).await?).await
        });
        restored.await.map(drop)
    }

    /// Restores the prefix `from` somewhere below `to`, and pauses the job while the keys are closed. Returns its id.
    pub(crate) async fn pause_a_restore(&self, backup: u64, from: &'static str, to: &str) -> Result<u64, String> {
        let world = &self.world;
        let pause = async || {
            while closed_keys(world).is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            let id = self.unfinished(Kind::Restore).first()?.id;
            let job = ask(world, move |it| async move { it.control_job(id, Action::Pause).await }).await?;
            (job.state() == State::Paused).then_some(id)
        };
        let attempt = async || {
            let (scope, new_name) = (Scope::Prefix.into(), format!("{to}{}/", world.moment()).into());
            let source = RestoreSource { backup, scope, name: from.into(), new_name, ..Default::default() };
            tokio::select! {
                biased;
                Some(id) = pause() => Ok(id),
                ended = self.restore(source, Some(world.random().number())) => {
                    let paused = self.unfinished(Kind::Restore).into_iter().find(|job| job.state() == State::Paused);
                    paused.map(|job| job.id).ok_or_else(|| format!("{ended:?}"))
                }
            }
        };
        eventually("a restore can be paused", attempt).await
    }

    pub(super) async fn delete(&self, asked: DeleteBackupRequest) -> Result<(), Status> {
        let what = format!("{asked:?}");
        self.call(what, async |it| BackupClient::new(it.channel()).delete_backup(asked).await).await.map(drop)
    }

    pub(super) async fn set_schedule(&self, schedule: Option<BackupSchedule>) -> Result<(), Status> {
        let (what, asked) = (format!("schedule {schedule:?}"), SetBackupScheduleRequest { schedule, take_over: false });
        self.call(what, async |it| BackupClient::new(it.channel()).set_backup_schedule(asked).await).await.map(drop)
    }

    pub(super) async fn start_log(&self, flush_ms: u64) -> Result<(), Status> {
        let task = Some(LogBackupTask { flush_ms, hold_max_ms: 3_600_000, ..Default::default() });
        let started = self.call("start the log".to_owned(), async |it| {
            FeedStateClient::new(it.channel()).start_log_backup(StartLogBackupRequest { task, take_over: false }).await
        });
        let response = started.await?;
        response.task.filter(|task| !task.stopped).map(drop).ok_or_else(|| Status::unavailable(response.refused))
    }

    pub(super) async fn stop_log(&self) -> Result<(), Status> {
        let stopped = self.call("stop the log".to_owned(), async |it| {
            FeedStateClient::new(it.channel()).stop_log_backup(LogBackupRequest {}).await
        });
        stopped.await.map(drop)
    }

    /// The job's record shows whether it has taken effect.
    pub(crate) async fn control(&self, id: u64, action: Action) {
        let controlled = self.call(format!("{action:?} job {id}"), async |it| {
            let asked = ControlJobRequest { cluster_id: it.cluster_id, id, action: action.into() };
            Ok(JobsClient::new(it.channel()).control_job(asked).await?.map(|job| job.state()))
        });
        let _ = controlled.await;
    }

    pub(super) fn unfinished(&self, kind: Kind) -> Vec<Job> {
        records(&self.world).map(|state| state.unfinished_jobs(kind).cloned().collect()).unwrap_or_default()
    }

    pub(super) fn running_log(&self) -> Option<LogBackupTask> {
        records(&self.world)?.log_backup().filter(|task| !task.stopped)
    }
}

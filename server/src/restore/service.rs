//! `nokvpb.Restore`. `Run` checks and stores a restore, and then follows the job that carries it out.
//! The router has checked the caller's rights and written the audit record.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use nokv_access::Caller;
use nokv_backup::{Locations, State};
use nokv_client::Client;
use nokv_engine::Engine;
use nokv_proto::errors::{ErrorCode, tag};
use nokv_proto::nokvpb::confirmation_request::Wait;
use nokv_proto::nokvpb::control_job_request::Action as Control;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_request::Action;
use nokv_proto::nokvpb::restore_server::{Restore as RestoreCalls, RestoreServer};
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{
    ConfirmationRequest, Job, RestoreJob, RestoreRequest, RestoreSource, RestoreStepRequest, RestoreStepResponse,
    ShowRestoreRequest,
};
use nokv_proto::version::Feature;
use nokv_raftstore::{Raftstore, StoreIdent};
use parking_lot::Mutex;
use prometheus::IntCounter;
use slog::{Logger, info};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::hosted::Hosted;
use super::{END_OF_LOG, Plan, Restore, RestoreError, RestoreSteps, Result, refused};
use crate::executor::Executor;
use crate::jobs::{Follower, JobContext, Updates, keep_running, stopped, updates};
use crate::placement::Placement;

/// How long a caller waits for a job that fails without making progress, in milliseconds.
const PATIENCE_MS: u64 = 60_000;

/// The restore service of one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RestoreService<E: Engine> {
    steps: RestoreSteps<E>,
    raftstore: Raftstore<E>,
    locations: Locations,
    host: Option<(Placement<E>, Client)>,
    /// The plan of the restore with this id, from its start until its job needs it.
    prepared: Arc<Mutex<Option<(u64, Plan)>>>,
    runs_jobs: Arc<AtomicBool>,
    records: IntCounter,
    log: Logger,
}

impl<E: Engine> RestoreService<E> {
    /// The service of a store. With `host`, its placement and a client with the node's identity, it can coordinate.
    pub fn new(executor: Executor<E>, locations: Locations, host: Option<(Placement<E>, Client)>, log: Logger) -> Self {
        let records = IntCounter::new("nokv_restore_records_total", "Records that this node has restored from backups")
            .expect("the name is valid");
        let (raftstore, steps) = (executor.raftstore().clone(), RestoreSteps::new(executor, locations.clone()));
        Self { steps, raftstore, locations, host, prepared: Arc::default(), runs_jobs: Arc::default(), records, log }
    }

    /// Its calls.
    pub fn routes(&self) -> Routes {
        Routes::new(RestoreServer::new(self.clone()))
    }

    /// Its metric.
    pub fn records(&self) -> IntCounter {
        self.records.clone()
    }

    fn hosted(&self, cluster_id: u64) -> std::result::Result<Hosted<E>, Status> {
        let (placement, client) =
            self.host.clone().ok_or_else(|| Status::unimplemented("placement is not hosted here"))?;
        self.check_cluster(cluster_id)?;
        placement.read_state(|state| state.cluster_version().require(Feature::Restore))??;
        Ok(Hosted::new(placement, &client, None))
    }

    fn check_cluster(&self, cluster_id: u64) -> std::result::Result<(), Status> {
        match StoreIdent::load(self.raftstore.engine()) {
            Ok(Some(ident)) if ident.cluster == cluster_id => Ok(()),
            _ => Err(Status::unavailable("this node belongs to another cluster, or has not joined it yet")),
        }
    }

    /// Continues the unfinished restore while this node leads placement. It may be cancelled at any point.
    #[doc(hidden)]
    pub async fn keep_restoring(self) {
        self.runs_jobs.store(true, Ordering::Relaxed);
        let Some((placement, client)) = self.host.clone() else { return std::future::pending().await };
        let resume = move |context| self.clone().resume(client.clone(), context).boxed();
        keep_running(placement, &[Kind::Restore], Box::new(resume)).await;
    }

    async fn resume(self, client: Client, context: JobContext<E>) -> std::result::Result<JobState, Status> {
        let cluster = Hosted::new(context.placement.clone(), &client, Some(context.clone()));
        let stored = cluster.placement.read_state(|state| state.restore().clone())?;
        let plan = async {
            let prepared = self.prepared.lock().take();
            match prepared {
                Some((id, plan)) if id == stored.id => Ok(plan),
                _ => Plan::read(self.locations.open(&stored.location)?, stored.backup, stored.timestamp).await,
            }
        };
        match Restore::new(&cluster, stored.clone(), watch::Sender::default()).run(plan).await {
            Ok(()) => context.succeeded(),
            Err(error @ RestoreError::Unavailable(_)) => return Err(error.into()),
            Err(error) => context.failed(&self.explain(&cluster, error).await),
        }
        Ok(match cluster.placement.read_state(|state| state.restore().phase())? {
            Phase::Done => JobState::Done,
            Phase::Aborted => JobState::Cancelled,
            _ => JobState::Failed,
        })
    }

    /// Checks and stores a new restore in place of the `last` one, and returns its id.
    async fn begin(
        &self,
        cluster: &Hosted<E>,
        source: &RestoreSource,
        caller: &Caller,
        last: RestoreJob,
    ) -> Result<u64> {
        let location = self.locations.resolve(&source.location)?.to_string();
        let (storage, placement) = (self.locations.open(&location)?, &cluster.placement);
        let _catalog = placement.job_host().catalog(&location).lock_owned().await;
        if placement.read_state(|state| state.restore().id != last.id)? {
            return refused("another restore has begun since");
        }
        if let Some(task) = placement.running_log_in(&location)?.filter(|_| source.to == END_OF_LOG) {
            storage.check_log_checkpoint(placement.cluster_id(), task.id, task.checkpoint).await?;
        }
        let plan = Plan::read(storage, source.backup, source.to).await?;
        let job = cluster.prepare(source, &plan, caller).await?;
        if plan.skips_deleted_keys(&job.mappings) {
            // A leader of release 0.3 that resumed it would write those keys back.
            placement
                .read_state(|state| state.cluster_version().require(Feature::RangeHistory))?
                .map_err(Status::from)?;
        }
        info!(self.log, "starting a restore"; "location" => &location, "backup" => plan.backup(),
            "timestamp" => plan.timestamp(), "scope" => source.scope().as_str_name());
        let id = job.id;
        Restore::new(cluster, last, watch::Sender::default()).begin(RestoreJob { location, ..job }, &plan).await?;
        *self.prepared.lock() = Some((id, plan));
        Ok(id)
    }

    /// Does what `request` asks for. Returns the id of its restore, and the job unless that is forgotten.
    async fn accept(
        &self,
        cluster: &Hosted<E>,
        request: RestoreRequest,
        caller: &Caller,
        request_id: u64,
    ) -> Result<(u64, Option<Job>)> {
        let read = cluster.placement.with_state(move |state, _| {
            (state.restore().clone(), state.unfinished_jobs(Kind::Restore).any(|job| job.request_id == request_id))
        });
        let ((stored, is_repeated), source) = (read.await?, request.source.unwrap_or_default());
        let is_known = request.id != 0 && request.id == stored.id;
        let is_unfinished = stored.id != 0 && !matches!(stored.phase(), Phase::Done | Phase::Aborted);
        // The same command names another timestamp if it was given an age.
        let is_same = |it: &RestoreSource| {
            *it == RestoreSource { to: if is_repeated { it.to } else { source.to }, ..source.clone() }
        };
        let (id, control) = match (Action::try_from(request.action), is_unfinished || is_known) {
            _ if request.id != 0 && !is_known => return refused("another restore has begun since"),
            (Ok(Action::Start), false) if Scope::try_from(source.scope).is_ok() => {
                (self.begin(cluster, &source, caller, stored).await?, None)
            }
            (Ok(Action::Start), true) if !is_known && !stored.source.as_ref().is_some_and(is_same) => {
                return refused("another restore is unfinished; run `nokv restore --resume` or `nokv restore --abort`");
            }
            // A command that has only lost its connection does not overrule a pause.
            (Ok(Action::Start | Action::Resume), true) => {
                (stored.id, (is_unfinished && !(is_known && is_repeated)).then_some(Control::Resume))
            }
            (Ok(Action::Abort), true) if stored.phase() == Phase::Done => {
                return refused("the restore is complete and cannot be aborted");
            }
            (Ok(Action::Abort), true) => (stored.id, Some(Control::Cancel)),
            (Ok(Action::Resume | Action::Abort), false) => return refused("no restore is unfinished"),
            _ => return refused("this request requires a newer version: upgrade the nodes first"),
        };
        let attached = cluster.placement.change_jobs(move |state, now_ms, batch| {
            let job = state.jobs().rfind(|job| job.kind() == Kind::Restore && job.object_id == id).cloned();
            let Some(job) = job else { return Ok(None) };
            if let Some(control) = control.filter(|&it| it == Control::Cancel || !job.has_ended()) {
                state.control_job(job.id, control, now_ms, batch)?;
            }
            state.attach_to_job(job.id, request_id, batch).map(Some)
        });
        Ok((id, attached.await?))
    }

    /// `error`, or a clearer one if its cause is that the backup was deleted. The cluster that owns the location may be
    /// another one, and this one may have no right to write there, so a restore cannot protect its backup.
    async fn explain(&self, cluster: &Hosted<E>, error: RestoreError) -> RestoreError {
        let job = cluster.placement.read_state(|state| state.restore().clone()).unwrap_or_default();
        let is_writing = matches!(error, RestoreError::Refused(_)) && job.phase() == Phase::Writing;
        let Some(storage) = self.locations.open(&job.location).ok().filter(|_| is_writing) else { return error };
        match storage.state(job.backup).await {
            Ok(None | Some(State::Deleting)) => RestoreError::Refused(format!(
                "backup {} was deleted from {} during the restore ({error}); abort the restore, and restore another \
                 backup",
                job.backup, job.location
            )),
            _ => error,
        }
    }
}

/// Reports the restore `id` until its job has stopped, and returns it if it has ended as it should.
async fn follow<E: Engine>(
    placement: &Placement<E>,
    (id, mut job): (u64, Option<Job>),
    mut follower: Follower<E>,
    report: &(dyn Fn(&RestoreJob) + Sync),
) -> std::result::Result<RestoreJob, Status> {
    let began = Instant::now();
    loop {
        let restore = placement.with_state(|state, _| state.restore().clone()).await?;
        if restore.id != id {
            return Err(Status::failed_precondition("another restore has begun since"));
        }
        let is_stopped = job.as_ref().is_none_or(|job| !job.is_active());
        match restore.phase() {
            Phase::Done if is_stopped => return await_standby(placement, began.elapsed()).await.map(|()| restore),
            // Callers take these for the result.
            Phase::Done | Phase::Aborted if !is_stopped => {}
            _ => report(&restore),
        }
        let Some(current) = job.filter(|job| !job.has_ended() || !job.error.is_empty()) else { return Ok(restore) };
        if is_stopped {
            return Err(stopped(&current));
        }
        if !current.error.is_empty()
            && current.changed_ms.max(current.error_due_ms) + PATIENCE_MS < placement.present_ms()?
        {
            return Err(Status::unavailable(current.error));
        }
        job = Some(follower.next(current.id).await?);
    }
}

/// Waits until a semi-synchronous standby has the restored keys. It needs about as long as the restore `took`.
async fn await_standby<E: Engine>(placement: &Placement<E>, took: Duration) -> std::result::Result<(), Status> {
    let (began, restored) = (Instant::now(), placement.timestamps(1).await?);
    let mut request = ConfirmationRequest { wait: Wait::Progress.into(), ..ConfirmationRequest::default() };
    loop {
        let terms = placement.confirmation(request).await?;
        if !terms.required || terms.acknowledge_ts >= restored {
            return Ok(());
        }
        if began.elapsed() > Duration::from_millis(terms.timeout_ms) + took * 2 {
            let text = "the restore is complete, but the standby has not confirmed it; a promotion now would lose it";
            return Err(Status::failed_precondition(tag(ErrorCode::Unconfirmed, text)));
        }
        request.known_ts = terms.acknowledge_ts;
    }
}

#[tonic::async_trait]
impl<E: Engine> RestoreCalls for RestoreService<E> {
    type RunStream = Updates<RestoreJob>;

    async fn run(&self, request: Request<RestoreRequest>) -> std::result::Result<Response<Self::RunStream>, Status> {
        let (service, cluster) = (self.clone(), self.hosted(request.get_ref().cluster_id)?);
        let caller = cluster.placement.caller_of(&request)?;
        let follower = Follower::of(&cluster.placement, &request);
        // For programs that serve these calls without running the task.
        if !self.runs_jobs.swap(true, Ordering::Relaxed) {
            tokio::spawn(self.clone().keep_restoring());
        }
        Ok(Response::new(updates(|report| async move {
            let accepted = service.accept(&cluster, request.into_inner(), &caller, follower.request_id).await?;
            follow(&cluster.placement, accepted, follower, &report).await
        })))
    }

    async fn show(&self, request: Request<ShowRestoreRequest>) -> std::result::Result<Response<RestoreJob>, Status> {
        let placement = self.hosted(request.get_ref().cluster_id)?.placement;
        Ok(Response::new(placement.read_state(|state| state.restore().clone())?))
    }

    async fn step(
        &self,
        request: Request<RestoreStepRequest>,
    ) -> std::result::Result<Response<RestoreStepResponse>, Status> {
        self.check_cluster(request.get_ref().cluster_id)?;
        let response = self.steps.step(request.get_ref()).await;
        self.records.inc_by(response.records);
        Ok(Response::new(response))
    }
}

impl From<RestoreError> for Status {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Unavailable(reason) => Self::unavailable(reason),
            RestoreError::Refused(reason) => Self::failed_precondition(reason),
        }
    }
}

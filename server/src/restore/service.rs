//! `nokvpb.Restore`. `Run` checks and stores a restore, and then follows the job that carries it out.
//! The router has checked the caller's rights and written the audit record.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use nokv_backup::{Locations, State};
use nokv_client::{Client, PlacementLink};
use nokv_engine::Engine;
use nokv_proto::errors::{ErrorCode, tag};
use nokv_proto::nokvpb::confirmation_request::Wait;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_server::{Restore as RestoreCalls, RestoreServer};
use nokv_proto::nokvpb::{
    ConfirmationRequest, Job, RestoreJob, RestoreRequest, RestoreStepRequest, RestoreStepResponse, ShowRestoreRequest,
};
use nokv_proto::version::Feature;
use nokv_raftstore::{Raftstore, StoreIdent};
use parking_lot::Mutex;
use prometheus::IntCounter;
use slog::Logger;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::accept::{Accepted, Call, with_effect};
use super::forward::Forwarder;
use super::hosted::Hosted;
use super::{Plan, Restore, RestoreError, RestoreSteps};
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
    pub(super) locations: Locations,
    host: Option<(Placement<E>, Client)>,
    /// The plan of the restore with this id, from its start until its job needs it.
    pub(super) prepared: Arc<Mutex<Option<(u64, Plan)>>>,
    runs_jobs: Arc<AtomicBool>,
    records: IntCounter,
    pub(super) log: Logger,
}

impl<E: Engine> RestoreService<E> {
    /// The service of a store. With `host`, its placement and a client with the node's identity, it can coordinate.
    pub fn new(executor: Executor<E>, locations: Locations, host: Option<(Placement<E>, Client)>, log: Logger) -> Self {
        let records = IntCounter::new("nokv_restore_records_total", "Records that this node has restored from backups")
            .expect("the name is valid");
        let (raftstore, steps) = (executor.raftstore().clone(), RestoreSteps::new(executor, locations.clone()));
        Self { steps, raftstore, locations, host, prepared: Arc::default(), runs_jobs: Arc::default(), records, log }
    }

    /// The same on a node that can send records to other stores.
    pub(crate) fn forwarding(mut self, way: Option<(Client, PlacementLink)>) -> Self {
        self.steps.forwarder = way.map(|(client, link)| Arc::new(Forwarder::new(client, link)));
        self
    }

    /// Its calls.
    pub fn routes(&self) -> Routes {
        Routes::new(RestoreServer::new(self.clone()))
    }

    /// The metric of its downloads.
    #[doc(hidden)]
    pub fn downloaded_bytes(&self) -> IntCounter {
        self.steps.downloaded_bytes.clone()
    }

    /// The metric of its records.
    pub fn records(&self) -> IntCounter {
        self.records.clone()
    }

    fn hosted(&self, cluster_id: u64) -> Result<Hosted<E>, Status> {
        let (placement, client) =
            self.host.clone().ok_or_else(|| Status::unimplemented("placement is not hosted here"))?;
        self.check_cluster(cluster_id)?;
        placement.read_state(|state| state.cluster_version().require(Feature::Restore))??;
        Ok(Hosted::new(placement, &client, None))
    }

    fn check_cluster(&self, cluster_id: u64) -> Result<(), Status> {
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

    async fn resume(self, client: Client, context: JobContext<E>) -> Result<JobState, Status> {
        let cluster = Hosted::new(context.placement.clone(), &client, Some(context.clone()));
        let stored = cluster.placement.read_state(|state| state.restore().clone())?;
        let prepared = self.prepared.lock().take().filter(|(id, _)| *id == stored.id);
        let read =
            || async { Plan::read(self.locations.open(&stored.location)?, stored.backup, stored.timestamp).await };
        let run = async {
            let mut restore = Restore::new(&cluster, stored.clone(), watch::Sender::default());
            if let Some((_, plan)) = prepared {
                return restore.run(async { Ok(plan) }).await;
            }
            // Nothing is cleared yet, and the files may have changed since they were checked.
            if stored.phase() == Phase::Checking {
                match restore.inspect(&stored).await {
                    Ok(old) if old.count > 0 || old.incomplete => read().await?.verify(&stored.mappings).await?,
                    Err(error @ RestoreError::Unavailable(_)) => return Err(error),
                    // The next step meets a refusal again, and aborts.
                    Ok(_) | Err(RestoreError::Refused(_)) => {}
                }
            }
            restore.run(read()).await
        };
        match run.await {
            Ok(()) => context.succeeded(),
            Err(error @ RestoreError::Unavailable(_)) => return Err(error.into()),
            // A recovery has changed the stored restore, so this attempt could not store its own.
            Err(_) if cluster.placement.read_state(|state| state.restore().recoveries)? != stored.recoveries => {
                return Err(Status::unavailable("the cluster was recovered during the restore"));
            }
            Err(error) => context.failed(&self.explain(&cluster, error).await),
        }
        Ok(match cluster.placement.read_state(|state| state.restore().phase())? {
            Phase::Done => JobState::Done,
            Phase::Aborted => JobState::Cancelled,
            _ => JobState::Failed,
        })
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
) -> Result<RestoreJob, Status> {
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
async fn await_standby<E: Engine>(placement: &Placement<E>, took: Duration) -> Result<(), Status> {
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

    async fn run(&self, request: Request<RestoreRequest>) -> Result<Response<Self::RunStream>, Status> {
        let cluster = self.hosted(request.get_ref().cluster_id).map_err(|status| with_effect(status, false))?;
        let caller = cluster.placement.caller_of(&request)?;
        let follower = Follower::of(&cluster.placement, &request);
        // For programs that serve these calls without running the task.
        if !self.runs_jobs.swap(true, Ordering::Relaxed) {
            tokio::spawn(self.clone().keep_restoring());
        }
        let (service, request_id) = (self.clone(), follower.request_id);
        let mut call = Call { service, cluster, request: request.into_inner(), caller, request_id, has_changed: false };
        Ok(Response::new(updates(|report| async move {
            let result = match call.accept(&report).await {
                Ok(Accepted::Preview(restore)) => Ok(restore),
                Ok(Accepted::Running(id, job)) => follow(&call.cluster.placement, (id, job), follower, &report).await,
                Err(error) => Err(error.into()),
            };
            result.map_err(|status| with_effect(status, call.has_changed))
        })))
    }

    async fn show(&self, request: Request<ShowRestoreRequest>) -> Result<Response<RestoreJob>, Status> {
        let placement = self.hosted(request.get_ref().cluster_id)?.placement;
        Ok(Response::new(placement.read_state(|state| state.restore().clone())?))
    }

    async fn step(&self, request: Request<RestoreStepRequest>) -> Result<Response<RestoreStepResponse>, Status> {
        self.check_cluster(request.get_ref().cluster_id)?;
        let response = self.steps.step(request.get_ref()).await;
        if !request.get_ref().forwards || self.steps.forwarder.is_none() {
            self.records.inc_by(response.records);
        }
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

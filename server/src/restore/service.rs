//! `nokvpb.Restore`. The coordinator lives in the response stream of `Run`, so it stops when the caller goes away.
//! The router has checked the caller's rights and written the audit record.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use nokv_access::Caller;
use nokv_backup::{Locations, State};
use nokv_client::Client;
use nokv_engine::Engine;
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_request::Action;
use nokv_proto::nokvpb::restore_server::{Restore as RestoreCalls, RestoreServer};
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{RestoreJob, RestoreRequest, RestoreStepRequest, RestoreStepResponse, ShowRestoreRequest};
use nokv_proto::version::Feature;
use nokv_raftstore::{Raftstore, StoreIdent};
use prometheus::IntCounter;
use slog::{Logger, info, warn};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::hosted::Hosted;
use super::{END_OF_LOG, Plan, Restore, RestoreError, RestoreSteps, Result, refused};
use crate::executor::Executor;
use crate::placement::Placement;

/// How long the coordinator of a command that was just interrupted may take to stop.
const HAND_OVER_MAX: Duration = Duration::from_secs(5);

/// The restore service of one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RestoreService<E: Engine> {
    steps: RestoreSteps<E>,
    raftstore: Raftstore<E>,
    locations: Locations,
    host: Option<(Placement<E>, Client)>,
    /// Held by the coordinator.
    running: Arc<Mutex<()>>,
    records: IntCounter,
    log: Logger,
}

impl<E: Engine> RestoreService<E> {
    /// The service of a store. With `host`, its placement and a client with the node's identity, it can coordinate.
    pub fn new(executor: Executor<E>, locations: Locations, host: Option<(Placement<E>, Client)>, log: Logger) -> Self {
        let records = IntCounter::new("nokv_restore_records_total", "Records that this node has restored from backups")
            .expect("the name is valid");
        let (raftstore, steps) = (executor.raftstore().clone(), RestoreSteps::new(executor, locations.clone()));
        Self { steps, raftstore, locations, host, running: Arc::default(), records, log }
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
        Ok(Hosted::new(placement, client))
    }

    fn check_cluster(&self, cluster_id: u64) -> std::result::Result<(), Status> {
        match StoreIdent::load(self.raftstore.engine()) {
            Ok(Some(ident)) if ident.cluster == cluster_id => Ok(()),
            _ => Err(Status::unavailable("this node belongs to another cluster, or has not joined it yet")),
        }
    }

    async fn coordinate(
        &self,
        cluster: &Hosted<E>,
        (request, caller): (RestoreRequest, Caller),
        progress: watch::Sender<RestoreJob>,
    ) -> Result<()> {
        let Ok(_running) = timeout(HAND_OVER_MAX, self.running.lock()).await else {
            return refused("another `nokv restore` is running; see `nokv restore --status`");
        };
        let stored = cluster.placement.read_state(|state| state.restore().clone())?;
        let mut restore = Restore::new(cluster, stored.clone(), progress);
        let source = request.source.clone().unwrap_or_default();
        let is_known = request.id != 0 && request.id == stored.id;
        match (Action::try_from(request.action), restore.is_unfinished() || is_known) {
            _ if request.id != 0 && !is_known => return refused("another restore has begun since"),
            (Ok(Action::Start), false) if Scope::try_from(source.scope).is_ok() => {
                let location = self.locations.resolve(&source.location)?.to_string();
                let (storage, placement) = (self.locations.open(&location)?, &cluster.placement);
                let in_use = placement.backups_in_use().lock().await;
                if let Some(task) = placement.running_log_in(&location)?.filter(|_| source.to == END_OF_LOG) {
                    storage.check_log_checkpoint(placement.cluster_id(), task.id, task.checkpoint).await?;
                }
                let plan = Plan::read(storage, source.backup, source.to).await?;
                let job = cluster.prepare(&source, &plan, &caller).await?;
                info!(self.log, "starting a restore"; "location" => &location, "backup" => plan.backup(),
                      "timestamp" => plan.timestamp(), "scope" => source.scope().as_str_name());
                restore.begin(RestoreJob { location, ..job }, &plan).await?;
                drop(in_use);
                return restore.run(async { Ok(plan) }).await;
            }
            (Ok(Action::Start), true) if !is_known && stored.source != Some(source) => {
                return refused("another restore is unfinished; run `nokv restore --resume` or `nokv restore --abort`");
            }
            (Ok(Action::Start | Action::Resume), true) => {}
            (Ok(Action::Abort), true) => restore.abort().await?,
            (Ok(Action::Resume | Action::Abort), false) => return refused("no restore is unfinished"),
            _ => return refused("this request requires a newer version: upgrade the nodes first"),
        }
        let RestoreJob { location, backup, timestamp, .. } = &stored;
        restore.run(async { Plan::read(self.locations.open(location)?, *backup, *timestamp).await }).await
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

#[tonic::async_trait]
impl<E: Engine> RestoreCalls for RestoreService<E> {
    type RunStream = BoxStream<'static, std::result::Result<RestoreJob, Status>>;

    async fn run(&self, request: Request<RestoreRequest>) -> std::result::Result<Response<Self::RunStream>, Status> {
        let (service, cluster) = (self.clone(), self.hosted(request.get_ref().cluster_id)?);
        let caller = cluster.placement.caller_of(&request)?;
        let ((progress, changes), (end, mut ended)) = (watch::channel(RestoreJob::default()), mpsc::channel(1));
        // In a task of its own, so that a caller that reads slowly does not hold the restore up.
        tokio::spawn(async move {
            let result = tokio::select! {
                result = service.coordinate(&cluster, (request.into_inner(), caller), progress) => result,
                () = end.closed() => return warn!(service.log, "a restore was interrupted: its command has exited"),
            };
            match result {
                Ok(()) => info!(service.log, "a restore has ended"),
                Err(error) => {
                    let error = service.explain(&cluster, error).await;
                    warn!(service.log, "a restore has stopped"; "why" => %error);
                    let _ = end.send(Err(error.into())).await;
                }
            }
        });
        let jobs = stream::unfold(changes, async |mut changes| {
            changes.changed().await.ok()?;
            let job = changes.borrow_and_update().clone();
            Some((Ok(job), changes))
        });
        Ok(Response::new(jobs.chain(stream::poll_fn(move |context| ended.poll_recv(context))).boxed()))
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

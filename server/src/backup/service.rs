//! The service `nokvpb.Backup`. A request for a backup starts a job, and follows it.
//! The router has checked the caller's right and written the audit log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};
use nokv_backup::{Entry, Locations};
use nokv_client::jobs::Backoff;
use nokv_client::{Client, Options};
use nokv_engine::{Engine, for_log};
use nokv_placement::state::{EventKind, JobRefusal, SCHEDULE_HOLD};
use nokv_proto::nokvpb::backup_policy_server::BackupPolicyServer;
use nokv_proto::nokvpb::backup_server::{Backup, BackupServer};
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::{
    BackupProgress, BackupSchedule, BackupScheduleResponse, CreateBackupRequest, DeleteBackupRequest,
    DeleteBackupResponse, Event, ExportRangeRequest, ExportRangeResponse, GetBackupScheduleRequest, ListBackupsRequest,
    ListBackupsResponse, SetBackupScheduleRequest, VerifyBackupRequest, VerifyBackupResponse,
};
use nokv_proto::version::Feature;
use prometheus::core::Collector;
use prometheus::{IntCounter, IntGauge};
use prost::Message as _;
use slog::{Logger, info, warn};
use tokio::time::Instant;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::catalog::{list_with, verify_with_errors};
use super::coordinator::Result;
use super::exporter::counter;
use super::live::LiveCluster;
use super::owner::{Owner, history_of};
use super::restorable::{check_again, remember};
use super::{BackupError, Cluster as _, Coordinator, ExportOptions, Exporter, LogMetrics, Timing, jobs, locate};
use crate::executor::Executor;
use crate::jobs::{Follower, JobError, Updates, keep_running, stopped, updates};
use crate::placement::Placement;

/// How long a request waits for a running backup to end. One that was just interrupted needs a moment.
pub(super) const BUSY_WAIT: Duration = Duration::from_secs(3);

/// Serves backups on one node. Clones share it.
pub struct BackupService<E: Engine>(Arc<Inner<E>>);

struct Inner<E: Engine> {
    exporter: Exporter<E>,
    cluster: Option<LiveCluster<E>>,
    runs_jobs: AtomicBool,
    completed: IntCounter,
    failed: IntCounter,
    last_success: IntGauge,
    log_metrics: LogMetrics,
    log: Logger,
}

impl<E: Engine> Clone for BackupService<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E: Engine> std::fmt::Debug for BackupService<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupService").finish_non_exhaustive()
    }
}

impl<E: Engine> BackupService<E> {
    /// The service of a node; it coordinates only if it hosts `placement`.
    pub fn new(executor: Executor<E>, placement: Option<Placement<E>>, options: ExportOptions, log: Logger) -> Self {
        let connect = |it: Placement<E>| (it.clone(), Client::connect_to_placement(it.link(), Options::default()));
        Self::hosted(executor, placement.map(connect), options, log)
    }

    /// The same with a client that has the node's identity.
    #[doc(hidden)]
    pub fn hosted(
        executor: Executor<E>,
        host: Option<(Placement<E>, Client)>,
        options: ExportOptions,
        log: Logger,
    ) -> Self {
        if let Some((placement, _)) = &host {
            *placement.job_host().locations.lock() = options.locations.clone();
        }
        Self(Arc::new(Inner {
            exporter: Exporter::new(executor, options.clone()),
            cluster: host.map(|(placement, client)| LiveCluster {
                placement,
                client,
                stores: Arc::default(),
                options,
                job: None,
            }),
            runs_jobs: AtomicBool::new(false),
            completed: counter("nokv_backups_completed_total", "Backups that this node has coordinated to the end"),
            failed: counter("nokv_backups_failed_total", "Backups and turns of the schedule that have failed"),
            last_success: IntGauge::new(
                "nokv_backup_last_success_unix_seconds",
                "Time of the data in the newest complete backup that this node knows of",
            )
            .expect("the name is a valid constant"),
            log_metrics: LogMetrics::default(),
            log,
        }))
    }

    /// For the node's server.
    pub fn routes(&self) -> Routes {
        Routes::new(BackupServer::new(self.clone())).add_service(BackupPolicyServer::new(self.clone()))
    }

    /// Its metrics.
    pub fn collectors(&self) -> Vec<Box<dyn Collector>> {
        let Inner { exporter, completed, failed, log_metrics, .. } = &*self.0;
        let counters = [&exporter.uploaded_bytes, completed, failed, &log_metrics.uploaded_bytes, &log_metrics.errors];
        let mut collectors: Vec<Box<dyn Collector>> =
            vec![Box::new(log_metrics.lag_seconds.clone()), Box::new(self.0.last_success.clone())];
        collectors.extend(counters.map(|counter| Box::new(counter.clone()) as _));
        collectors
    }

    /// Those of its metrics that the log backup updates.
    pub fn log_metrics(&self) -> LogMetrics {
        self.0.log_metrics.clone()
    }

    /// Makes the backups that are due or requested, while this node leads placement. It may be cancelled at any point.
    pub async fn keep_schedule(self) {
        self.0.runs_jobs.store(true, Ordering::Relaxed);
        let Some(placement) = self.0.cluster.as_ref().map(|it| it.placement.clone()) else {
            return std::future::pending().await;
        };
        let resume = move |context| jobs::resume(self.clone(), context).err_into().boxed();
        keep_running(placement, &jobs::KINDS, Box::new(resume)).await;
    }

    /// Starts the job of `request`, and follows it to its end.
    async fn create(
        &self,
        mut request: CreateBackupRequest,
        mut follower: Follower<E>,
        report: &(dyn Fn(&BackupProgress) + Sync),
    ) -> std::result::Result<BackupProgress, Status> {
        let coordinator = self.coordinator(&request.location).await?;
        // A location that does not respond gets no job.
        let id = request.resume_id;
        let resumed = coordinator.storage.state(id).await.map_err(BackupError::from)?;
        let history = resumed.and_then(|state| Entry { id, state }.history());
        if request.take_over && id != 0 && history != Some(self.owner(&coordinator)?.look(true).await?) {
            return Err(BackupError::not_resumable(id).into());
        }
        self.owner(&coordinator)?.start(std::mem::take(&mut request.take_over)).await?;
        request.location = coordinator.location;
        let (placement, request_id) = (&self.leader()?.placement, follower.request_id);
        let (began, mut backoff) = (Instant::now(), Backoff::default());
        let id = loop {
            let request = request.clone();
            match placement
                .change_jobs(move |state, now_ms, batch| state.start_backup(&request, request_id, now_ms, batch))
                .await
            {
                Err(JobError::Refused(JobRefusal::Busy)) if began.elapsed() < BUSY_WAIT => backoff.wait().await,
                started => break started?.id,
            }
        };
        loop {
            let job = follower.next(id).await?;
            let progress = BackupProgress::decode(job.checkpoint.clone()).unwrap_or_default();
            if job.state() == JobState::Done {
                return Ok(progress);
            }
            if progress.id != 0 && !progress.complete {
                report(&BackupProgress { waiting_for: job.error.clone(), ..progress });
            }
            if !job.is_active() {
                return Err(stopped(&job));
            }
        }
    }

    pub(super) fn note_event(&self, event: Event) {
        self.0.cluster.iter().for_each(|cluster| cluster.placement.note_event(event.clone()));
    }

    pub(super) fn count(&self, location: &str, outcome: std::result::Result<u64, &BackupError>) {
        match outcome {
            Ok(id) => {
                self.0.completed.inc();
                self.note_complete(id);
                info!(self.0.log, "completed a backup"; "id" => id, "location" => location);
                self.note_event(EventKind::Backup.event(format!("backup {id} to {location} completed")));
            }
            Err(error) => {
                self.0.failed.inc();
                warn!(self.0.log, "backup failed"; "location" => location, "error" => %error);
                let why = error.to_string();
                self.note_event(EventKind::Backup.warning(format!("backup to {location} failed: {}", for_log(&why))));
            }
        }
    }

    /// The id of a backup is its timestamp.
    pub(super) fn note_complete(&self, id: u64) {
        let seconds = i64::try_from(nokv_percolator::Timestamp(id).physical_ms() / 1_000).unwrap_or(i64::MAX);
        self.0.last_success.set(seconds.max(self.0.last_success.get()));
    }

    pub(super) fn locations(&self) -> &Locations {
        &self.0.exporter.options.locations
    }

    /// Placement, if this node leads it and the cluster version has backups.
    pub(super) fn leader(&self) -> Result<&LiveCluster<E>> {
        let leader = self.0.cluster.as_ref().ok_or(BackupError::NotLeader)?;
        let allowed = leader.placement.read_state(|state| state.cluster_version().require(Feature::Backup))?;
        allowed.map(|()| leader).map_err(|disabled| BackupError::Failed(disabled.to_string()))
    }

    pub(super) fn schedule(&self) -> Result<Option<BackupSchedule>> {
        Ok(self.leader()?.placement.read_state(|state| state.backup_schedule().cloned())?)
    }

    /// The backup in `location` that an unfinished restore of this cluster still has to read.
    pub(super) fn restoring(&self, location: &str) -> Option<u64> {
        let job = self.leader().ok()?.placement.read_state(|state| state.restore().clone()).ok()?;
        (job.location == location && matches!(job.phase(), Phase::Checking | Phase::Writing)).then_some(job.backup)
    }

    fn schedule_response(&self) -> Answered<BackupScheduleResponse> {
        let placement = &self.leader()?.placement;
        let job = placement.read_state(|state| state.unfinished_jobs(Kind::BackupSchedule).next().cloned())?;
        let job = job.unwrap_or_default();
        let last_error = if job.error_due_ms <= placement.present_ms()? { job.error } else { String::new() };
        let last_backup = u64::decode(job.checkpoint).unwrap_or_default();
        Ok(Response::new(BackupScheduleResponse { schedule: self.schedule()?, last_backup, last_error }))
    }

    pub(super) fn owner<'a>(&'a self, coordinator: &'a Coordinator<'_>) -> Result<Owner<'a, E>> {
        Ok(Owner {
            placement: &self.leader()?.placement,
            storage: &coordinator.storage,
            location: &coordinator.location,
        })
    }

    /// A coordinator that belongs to no job.
    pub(super) async fn coordinator(&self, url: &str) -> Result<Coordinator<'_>> {
        let cluster = self.leader()?;
        let (location, storage) = locate(&cluster.placement, self.locations(), url).await?;
        Ok(Coordinator { cluster, storage, location, timing: Timing::default(), report: &|_| {} })
    }
}

type Answered<T> = std::result::Result<Response<T>, Status>;

#[tonic::async_trait]
impl<E: Engine> Backup for BackupService<E> {
    type CreateBackupStream = Updates<BackupProgress>;
    type VerifyBackupStream = Updates<VerifyBackupResponse>;

    async fn create_backup(&self, request: Request<CreateBackupRequest>) -> Answered<Self::CreateBackupStream> {
        let (service, follower) = (self.clone(), Follower::of(&self.leader()?.placement, &request));
        // For programs that serve these calls without running the task.
        if !self.0.runs_jobs.swap(true, Ordering::Relaxed) {
            tokio::spawn(self.clone().keep_schedule());
        }
        Ok(Response::new(updates(
            |report| async move { service.create(request.into_inner(), follower, &report).await },
        )))
    }

    async fn list_backups(&self, request: Request<ListBackupsRequest>) -> Answered<ListBackupsResponse> {
        let coordinator = self.coordinator(&request.get_ref().location).await?;
        let mut listed = match request.get_ref().owner_only {
            true => ListBackupsResponse::default(),
            false => list_with(&coordinator.storage, &|file| coordinator.cluster.is_damaged(file))
                .await
                .map_err(BackupError::from)?,
        };
        listed.location.clone_from(&coordinator.location);
        match self.owner(&coordinator)?.role(false).await {
            // It may not have been claimed yet.
            Ok((history, owner)) => (listed.history, listed.guest_of) = (history, owner.unwrap_or(0)),
            Err(error) if error.is_retryable() || error == BackupError::NotLeader => return Err(error.into()),
            Err(error) => listed.denied = error.to_string(),
        }
        Ok(Response::new(listed))
    }

    async fn verify_backup(&self, request: Request<VerifyBackupRequest>) -> Answered<Self::VerifyBackupStream> {
        let VerifyBackupRequest { location, id } = request.into_inner();
        let Coordinator { storage, location, .. } = self.coordinator(&location).await?;
        let placement = &self.leader()?.placement;
        let task = placement.running_log_in(&location).map_err(BackupError::from)?.filter(|_| id == 0);
        // The markers in the location cannot show that it was rolled back, or that they are lost too.
        let log_problem = match task {
            Some(task) => storage
                .check_log_checkpoint(history_of(&task, placement.cluster_id()), task.id, task.checkpoint)
                .await
                .err(),
            None => None,
        };
        if let Some(error) = log_problem.clone().filter(nokv_backup::Error::is_retryable) {
            return Err(BackupError::from(error).into());
        }
        let (runtime, service, placement) = (tokio::runtime::Handle::current(), self.clone(), placement.clone());
        Ok(Response::new(updates(|report| async move {
            // Decoding takes too long for a thread that serves requests. Dropping `_running` ends it.
            let (_running, cancelled) = tokio::sync::oneshot::channel::<()>();
            let verified = tokio::task::spawn_blocking(move || {
                runtime.block_on(async {
                    tokio::select! {
                        biased;
                        _ = cancelled => Err(BackupError::NotLeader),
                        verified = verify_with_errors(&storage, id, &report) => Ok(verified?),
                    }
                })
            });
            let (mut verified, errors) =
                verified.await.map_err(|error| BackupError::Unavailable(error.to_string()))??;
            if let Some(problem) = log_problem.map(|it| it.to_string()).filter(|it| !verified.problems.contains(it)) {
                verified.damaged += 1;
                verified.problems.push(problem);
            }
            remember(&placement, &location, &errors, id == 0).await;
            check_again(&placement, service.locations(), &location, &errors).await;
            Ok(verified)
        })))
    }

    async fn delete_backup(&self, request: Request<DeleteBackupRequest>) -> Answered<DeleteBackupResponse> {
        Ok(Response::new(self.delete(request.into_inner()).await?))
    }

    async fn get_backup_schedule(&self, _: Request<GetBackupScheduleRequest>) -> Answered<BackupScheduleResponse> {
        self.schedule_response()
    }

    async fn set_backup_schedule(
        &self,
        request: Request<SetBackupScheduleRequest>,
    ) -> Answered<BackupScheduleResponse> {
        let (cluster, SetBackupScheduleRequest { mut schedule, take_over }) = (self.leader()?, request.into_inner());
        if let Some(schedule) = &mut schedule {
            let coordinator = self.coordinator(&schedule.location).await?;
            self.check_schedule(&coordinator, schedule, take_over).await?;
            self.owner(&coordinator)?.start(take_over).await?;
            if schedule.is_policy {
                coordinator.storage.mark_policy().await.map_err(BackupError::from)?;
            }
            // A change of its periods does not change the default location.
            schedule.is_policy |=
                self.schedule()?.is_some_and(|it| it.is_policy && it.location == coordinator.location);
            schedule.location = coordinator.location;
        }
        let has_increments = schedule.as_ref().is_some_and(|it| it.full_every_s > it.every_s);
        cluster.placement.change_jobs(|state, _, batch| Ok(state.set_backup_schedule(schedule, batch)?)).await?;
        if !has_increments {
            cluster.hold(SCHEDULE_HOLD, 0, Duration::ZERO).await?;
        }
        self.schedule_response()
    }

    async fn export_range(&self, request: Request<ExportRangeRequest>) -> Answered<ExportRangeResponse> {
        Ok(Response::new(self.0.exporter.export(request.get_ref()).await?))
    }
}

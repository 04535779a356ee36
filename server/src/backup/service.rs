//! The service `nokvpb.Backup`, and the task that follows the schedule and the log backup.
//! The router has checked the caller's right and written the audit log. One backup or deletion runs at a time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use nokv_backup::{Locations, Run, State, StoppedLog, Summary};
use nokv_engine::{Engine, for_log};
use nokv_placement::state::EventKind;
use nokv_proto::nokvpb::backup_server::{Backup, BackupServer};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::{
    BackupProgress, BackupSchedule, BackupScheduleResponse, CreateBackupRequest, DeleteBackupRequest,
    DeleteBackupResponse, Event, ExportRangeRequest, ExportRangeResponse, GetBackupScheduleRequest, ListBackupsRequest,
    ListBackupsResponse, LogBackupTask, SetBackupScheduleRequest, VerifyBackupRequest, VerifyBackupResponse,
};
use nokv_proto::version::Feature;
use parking_lot::Mutex;
use prometheus::core::Collector;
use prometheus::{IntCounter, IntGauge};
use slog::{Logger, info, warn};
use tokio::sync::{MutexGuard, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::coordinator::{Result, SCHEDULE_HOLD};
use super::exporter::counter;
use super::live::LiveCluster;
use super::schedule::{Pace, Restores, later};
use super::{BackupError, Cluster as _, Coordinator, ExportOptions, Exporter, LogMetrics, Timing};
use crate::executor::Executor;
use crate::placement::Placement;

/// How long a request waits for a running backup to end. One that was just interrupted needs a moment.
const BUSY_WAIT: Duration = Duration::from_secs(3);
/// How often the schedule is looked at.
const LOOK: Duration = Duration::from_secs(1);
/// The longest pause after a scheduled backup has failed.
const RETRY_S: u64 = 60;
/// How often automatic backups are checked for expiry in a location without a schedule.
const EXPIRE_EVERY: Duration = Duration::from_secs(3_600);
/// The log of another cluster is taken for stopped if it ends this long ago.
const FOREIGN_LOG_IDLE_S: u64 = 600;

/// Serves backups on one node. Clones share it.
pub struct BackupService<E: Engine>(Arc<Inner<E>>);

struct Inner<E: Engine> {
    exporter: Exporter<E>,
    placement: Option<(Placement<E>, LiveCluster<E>)>,
    running: tokio::sync::Mutex<()>,
    /// The newest scheduled backup, and the error of the last turn.
    last_turn: Mutex<(u64, String)>,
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
        Self(Arc::new(Inner {
            exporter: Exporter::new(executor, options),
            placement: placement.map(|placement| (placement.clone(), LiveCluster::new(placement))),
            running: tokio::sync::Mutex::default(),
            last_turn: Mutex::default(),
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
        Routes::new(BackupServer::new(self.clone()))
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

    /// Makes the backups that are due, while this node leads placement. It may be cancelled at any point.
    pub async fn keep_schedule(self) {
        tokio::join!(self.follow_schedules(), self.follow_log(), self.expire_automatic());
    }

    /// Applies retention to the automatic backups in the log's location, unless the schedule does.
    async fn expire_automatic(&self) {
        let mut due = Instant::now();
        loop {
            sleep(Duration::from_secs(RETRY_S)).await;
            let Some(task) = self.running_log().ok().flatten().filter(|_| due <= Instant::now()) else { continue };
            due = Instant::now() + EXPIRE_EVERY;
            let expired = async {
                let _running = self.0.running.lock().await;
                if self.schedule()?.is_some_and(|schedule| schedule.location == task.target) {
                    return Ok(());
                }
                let coordinator = self.coordinator(&task.target, &|_| {})?;
                let restores =
                    Restores { starting: self.leader()?.0.backups_in_use(), backup: &|| self.restoring(&task.target) };
                coordinator.delete_expired(None, &coordinator.cluster.now().await?, &restores).await
            };
            if let Err(error) = expired.await {
                self.count(&task.target, Err(&error));
            }
        }
    }

    /// Starts a backup after range deletions in the log.
    async fn follow_log(&self) {
        let (mut handled, mut pace) = ((0, 0), Pace::default());
        loop {
            sleep(LOOK).await;
            let is_new = |task: &LogBackupTask| task.last_break_ts != 0 && (task.id, task.last_break_ts) != handled;
            let Some(task) = self.running_log().ok().flatten().filter(is_new) else { continue };
            let turn = async {
                let cluster = &self.leader()?.1;
                if !pace.is_due(task.last_break_ts, cluster.now().await?.timestamp) {
                    return Ok(());
                }
                let _running = self.0.running.lock().await;
                let schedule = self.schedule()?.filter(|schedule| schedule.location == task.target);
                let (coordinator, start) = (self.coordinator(&task.target, &|_| {})?, cluster.now().await?.timestamp);
                let created = coordinator.create_after(task.last_break_ts, schedule.as_ref()).await?;
                created.inspect(|&id| self.count(&task.target, Ok(id)));
                // A backup that was resumed may be older than the deletion.
                if created.is_none_or(|id| id >= task.last_break_ts) {
                    let end = cluster.now().await?.timestamp;
                    pace.finish(created.map(|_| (start, end)));
                    handled = (task.id, task.last_break_ts);
                }
                Ok(())
            };
            match turn.await {
                Ok(()) | Err(BackupError::NotLeader) => {}
                Err(error) => {
                    self.count(&task.target, Err(&error));
                    sleep(Duration::from_secs(RETRY_S)).await;
                }
            }
        }
    }

    async fn follow_schedules(&self) {
        loop {
            sleep(LOOK).await;
            let Ok(Some(schedule)) = self.schedule() else { continue };
            let has_changed = async {
                while self.schedule().is_ok_and(|now| now.as_ref() == Some(&schedule)) {
                    sleep(LOOK).await;
                }
            };
            tokio::select! {
                () = has_changed => *self.0.last_turn.lock() = Default::default(),
                () = self.follow(&schedule) => {}
            }
        }
    }

    async fn follow(&self, schedule: &BackupSchedule) {
        loop {
            let turn = async {
                let _running = self.0.running.lock().await;
                let coordinator = self.coordinator(&schedule.location, &|_| {})?;
                let backup = &|| self.restoring(&schedule.location);
                let restores = Restores { starting: self.leader()?.0.backups_in_use(), backup };
                let (id, is_new) = coordinator.follow(schedule, &restores).await?;
                Ok((id, is_new, coordinator.cluster.now().await?.timestamp))
            };
            let turn: Result<_> = turn.await;
            let pause = match turn {
                Ok((id, is_new, now)) => {
                    *self.0.last_turn.lock() = (id, String::new());
                    self.note_complete(id);
                    if is_new {
                        self.count(&schedule.location, Ok(id));
                    }
                    let left = nokv_percolator::Timestamp(later(id, schedule.every_s).saturating_sub(now));
                    Duration::from_millis(left.physical_ms() + 1)
                }
                Err(error) => {
                    self.0.last_turn.lock().1 = error.to_string();
                    self.count(&schedule.location, Err(&error));
                    Duration::from_secs(schedule.every_s.min(RETRY_S))
                }
            };
            sleep(pause).await;
        }
    }

    fn note_event(&self, event: Event) {
        self.0.placement.iter().for_each(|(placement, _)| placement.note_event(event.clone()));
    }

    fn count(&self, location: &str, outcome: std::result::Result<u64, &BackupError>) {
        match outcome {
            Ok(id) => {
                self.0.completed.inc();
                self.note_complete(id);
                info!(self.0.log, "completed a backup"; "id" => id, "location" => location);
                self.note_event(EventKind::Backup.event(format!("backup {id} to {location} completed")));
            }
            Err(BackupError::NotLeader) => {}
            Err(error) => {
                self.0.failed.inc();
                warn!(self.0.log, "backup failed"; "location" => location, "error" => %error);
                let why = error.to_string();
                self.note_event(EventKind::Backup.warning(format!("backup to {location} failed: {}", for_log(&why))));
            }
        }
    }

    /// The id of a backup is its timestamp.
    fn note_complete(&self, id: u64) {
        let seconds = i64::try_from(nokv_percolator::Timestamp(id).physical_ms() / 1_000).unwrap_or(i64::MAX);
        self.0.last_success.set(seconds.max(self.0.last_success.get()));
    }

    fn locations(&self) -> &Locations {
        &self.0.exporter.options.locations
    }

    /// Placement, if this node leads it and the cluster version has backups.
    fn leader(&self) -> Result<&(Placement<E>, LiveCluster<E>)> {
        let leader = self.0.placement.as_ref().ok_or(BackupError::NotLeader)?;
        let allowed = leader.0.read_state(|state| state.cluster_version().require(Feature::Backup))?;
        allowed.map(|()| leader).map_err(|disabled| BackupError::Failed(disabled.to_string()))
    }

    fn schedule(&self) -> Result<Option<BackupSchedule>> {
        Ok(self.leader()?.0.read_state(|state| state.backup_schedule().cloned())?)
    }

    fn running_log(&self) -> Result<Option<LogBackupTask>> {
        Ok(self.leader()?.0.log_backup()?.filter(|task| !task.stopped))
    }

    /// The backup in `location` that an unfinished restore of this cluster still has to read.
    fn restoring(&self, location: &str) -> Option<u64> {
        let job = self.leader().ok()?.0.read_state(|state| state.restore().clone()).ok()?;
        (job.location == location && matches!(job.phase(), Phase::Checking | Phase::Writing)).then_some(job.backup)
    }

    /// The log that `--with-log` deletes with the backup `id`: that of the backup's cluster, which must not be running.
    async fn stopped_log(&self, coordinator: &Coordinator<'_>, id: u64) -> Result<StoppedLog> {
        let (placement, storage) = (&self.leader()?.0, &coordinator.storage);
        let Some(at) = placement.log_stopped_at(&coordinator.location).await? else {
            let text = "cannot delete the log while it is being written: run `nokv backup log stop` first";
            return Err(BackupError::Failed(text.to_owned()));
        };
        let cluster_id = match storage.state(id).await? {
            Some(State::Complete(Summary { cluster_id, .. }) | State::Unfinished(Run { cluster_id, .. })) => cluster_id,
            _ => placement.cluster_id(),
        };
        let is_foreign = cluster_id != placement.cluster_id();
        if is_foreign && at.abs_diff(storage.log_end(cluster_id, 0).await?) < later(0, FOREIGN_LOG_IDLE_S) {
            return Err(BackupError::Failed(format!(
                "cannot delete the log of cluster {cluster_id}: it was written within the last {FOREIGN_LOG_IDLE_S} \
                 seconds; stop that cluster's log backup, and try again later"
            )));
        }
        Ok(StoppedLog { cluster_id, at })
    }

    /// Refuses a deletion that would break a restore.
    async fn check_deletion(&self, coordinator: &Coordinator<'_>, id: u64) -> Result<()> {
        let Some(restoring) = self.restoring(&coordinator.location) else { return Ok(()) };
        // If the chain cannot be read, the restore cannot continue in any case.
        let chain = match coordinator.storage.chain(restoring).await {
            Err(error) if error.is_retryable() => return Err(error.into()),
            chain => chain.map(|chain| chain.manifests).unwrap_or_default(),
        };
        if chain.iter().any(|manifest| manifest.timestamp == id) {
            return Err(BackupError::Failed(format!(
                "cannot delete backup {id}: an unfinished restore needs it; run `nokv restore --resume` or \
                 `nokv restore --abort` first"
            )));
        }
        Ok(())
    }

    fn schedule_response(&self) -> Answered<BackupScheduleResponse> {
        let (last_backup, last_error) = self.0.last_turn.lock().clone();
        Ok(Response::new(BackupScheduleResponse { schedule: self.schedule()?, last_backup, last_error }))
    }

    fn coordinator<'a>(&'a self, url: &str, report: &'a (dyn Fn(&BackupProgress) + Sync)) -> Result<Coordinator<'a>> {
        let (cluster, location) = (&self.leader()?.1, self.locations().resolve(url)?.to_string());
        Ok(Coordinator { cluster, storage: self.locations().open(url)?, location, timing: Timing::default(), report })
    }

    async fn exclusively(&self) -> Result<MutexGuard<'_, ()>> {
        let busy = "another backup or deletion is running; try again when it has ended (see `nokv backup list`)";
        timeout(BUSY_WAIT, self.0.running.lock()).await.map_err(|_| BackupError::Failed(busy.to_owned()))
    }
}

type Answered<T> = std::result::Result<Response<T>, Status>;
type Updates<T> = BoxStream<'static, std::result::Result<T, Status>>;

/// Runs `work` until it ends or the stream is dropped. The stream has its latest progress, then its result; a slow
/// reader skips messages and does not slow the work down.
fn with_progress<T, F>(work: impl FnOnce(Box<dyn Fn(&T) + Send + Sync>) -> F) -> Updates<T>
where
    T: Clone + Default + Send + Sync + 'static,
    F: Future<Output = Result<T>> + Send + 'static,
{
    let (sender, receiver) = watch::channel(Ok(T::default()));
    let progress = sender.clone();
    let work = work(Box::new(move |update| drop(progress.send_replace(Ok(update.clone())))));
    tokio::spawn(async move {
        tokio::select! {
            result = work => drop(sender.send_replace(result)),
            () = sender.closed() => {}
        }
    });
    let next = |mut receiver: watch::Receiver<Result<T>>| async move {
        receiver.changed().await.ok()?;
        let update = receiver.borrow_and_update().clone();
        Some((update.map_err(Status::from), receiver))
    };
    stream::unfold(receiver, next).boxed()
}

#[tonic::async_trait]
impl<E: Engine> Backup for BackupService<E> {
    type CreateBackupStream = Updates<BackupProgress>;
    type VerifyBackupStream = Updates<VerifyBackupResponse>;

    async fn create_backup(&self, request: Request<CreateBackupRequest>) -> Answered<Self::CreateBackupStream> {
        let (service, request) = (self.clone(), request.into_inner());
        Ok(Response::new(with_progress(|report| async move {
            let coordinator = service.coordinator(&request.location, &report)?;
            let _running = service.exclusively().await?;
            let created = coordinator.create(&request, false).await;
            service.count(&coordinator.location, created.as_ref().map(|progress| progress.id));
            created
        })))
    }

    async fn list_backups(&self, request: Request<ListBackupsRequest>) -> Answered<ListBackupsResponse> {
        let storage = self.coordinator(&request.get_ref().location, &|_| {})?.storage;
        Ok(Response::new(super::list(&storage).await.map_err(BackupError::from)?))
    }

    async fn verify_backup(&self, request: Request<VerifyBackupRequest>) -> Answered<Self::VerifyBackupStream> {
        let VerifyBackupRequest { location, id } = request.into_inner();
        let Coordinator { storage, location, .. } = self.coordinator(&location, &|_| {})?;
        let placement = &self.leader()?.0;
        let task = placement.running_log_in(&location).map_err(BackupError::from)?.filter(|_| id == 0);
        // The markers in the location cannot show that it was rolled back, or that they are lost too.
        let log_problem = match task {
            Some(task) => storage.check_log_checkpoint(placement.cluster_id(), task.id, task.checkpoint).await.err(),
            None => None,
        };
        if let Some(error) = log_problem.clone().filter(nokv_backup::Error::is_retryable) {
            return Err(BackupError::from(error).into());
        }
        let runtime = tokio::runtime::Handle::current();
        Ok(Response::new(with_progress(|report| async move {
            // Decoding takes too long for a thread that serves requests. Dropping `_running` ends it.
            let (_running, cancelled) = tokio::sync::oneshot::channel::<()>();
            let verified = tokio::task::spawn_blocking(move || {
                runtime.block_on(async {
                    tokio::select! {
                        biased;
                        _ = cancelled => Err(BackupError::NotLeader),
                        verified = super::verify(&storage, id, &report) => Ok(verified?),
                    }
                })
            });
            let mut verified = verified.await.map_err(|error| BackupError::Unavailable(error.to_string()))??;
            if let Some(problem) = log_problem.map(|it| it.to_string()).filter(|it| !verified.problems.contains(it)) {
                verified.damaged += 1;
                verified.problems.push(problem);
            }
            Ok(verified)
        })))
    }

    async fn delete_backup(&self, request: Request<DeleteBackupRequest>) -> Answered<DeleteBackupResponse> {
        let DeleteBackupRequest { location, id, cascade, with_log } = request.into_inner();
        let coordinator = self.coordinator(&location, &|_| {})?;
        let _running = self.exclusively().await?;
        let _in_use = self.leader()?.0.backups_in_use().lock().await;
        self.check_deletion(&coordinator, id).await?;
        let stopped = if with_log { Some(self.stopped_log(&coordinator, id).await?) } else { None };
        let deleted = coordinator.delete(id, cascade, if with_log { u64::MAX } else { 0 }).await?;
        info!(self.0.log, "deleted backups"; "ids" => ?deleted, "location" => &coordinator.location);
        for id in &deleted {
            self.note_event(EventKind::Backup.event(format!("backup {id} in {} deleted", coordinator.location)));
        }
        let log_files = coordinator.storage.prune_logs(stopped.as_slice()).await.map_err(BackupError::from)?;
        Ok(Response::new(DeleteBackupResponse { deleted, log_files }))
    }

    async fn get_backup_schedule(&self, _: Request<GetBackupScheduleRequest>) -> Answered<BackupScheduleResponse> {
        self.schedule_response()
    }

    async fn set_backup_schedule(
        &self,
        request: Request<SetBackupScheduleRequest>,
    ) -> Answered<BackupScheduleResponse> {
        let ((placement, cluster), mut schedule) = (self.leader()?, request.into_inner().schedule);
        if let Some(schedule) = &mut schedule {
            let coordinator = self.coordinator(&schedule.location, &|_| {})?;
            coordinator.storage.backups().await.map_err(BackupError::from)?;
            schedule.location = coordinator.location;
        }
        let has_increments = schedule.as_ref().is_some_and(|it| it.full_every_s > it.every_s);
        placement.set_backup_schedule(schedule).await?;
        if !has_increments {
            cluster.hold(SCHEDULE_HOLD, 0, Duration::ZERO).await?;
        }
        self.schedule_response()
    }

    async fn export_range(&self, request: Request<ExportRangeRequest>) -> Answered<ExportRangeResponse> {
        Ok(Response::new(self.0.exporter.export(request.get_ref()).await?))
    }
}

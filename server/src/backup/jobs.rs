//! The jobs that make backups: one on request, the schedule, and those that a log needs after range deletions.
//! Their progress is in the location; the checkpoint only tells followers how far they are.

use std::convert::Infallible;
use std::time::Duration;

use nokv_backup::{State, Summary};
use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_placement::state::backup_hold;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::{BackupProgress, BackupSchedule, CreateBackupRequest, Problem};
use prost::Message as _;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::coordinator::Result;
use super::live::LiveCluster;
use super::owner::Owner;
use super::restorable::{check_again, keep_checking};
use super::retention::Restores;
use super::schedule::{Pace, later};
use super::{BackupError, BackupService, Coordinator, Timing};
use crate::jobs::JobContext;

/// How often placement is looked at for a range deletion, a new log and a new history.
const LOOK: Duration = Duration::from_secs(1);
/// The longest pause after a scheduled or automatic backup has failed.
const RETRY_S: u64 = 60;
/// How often automatic backups are checked for expiry in a location without a schedule.
const EXPIRE_EVERY: Duration = Duration::from_secs(3_600);
/// How often the stores are asked whether they can use the schedule's location, and how often while one cannot.
const PROBE_EVERY: Duration = Duration::from_secs(30);
const PROBE_AGAIN: Duration = Duration::from_secs(5);

/// The values whose change can make a backup due at once. Those of the log are 0 unless it runs in the job's location.
#[derive(Clone, Copy)]
struct Origins {
    generation: u64,
    log_start: u64,
    /// Changes with every start of the log, even if the log is continued.
    log_task: u64,
}

pub(super) const KINDS: [Kind; 3] = [Kind::Backup, Kind::BackupSchedule, Kind::AutomaticBackup];

struct BackupJob<'a, E: Engine> {
    service: &'a BackupService<E>,
    context: &'a JobContext<E>,
    coordinator: Coordinator<'a>,
    restores: Restores<'a>,
}

pub(super) async fn resume<E: Engine>(service: BackupService<E>, context: JobContext<E>) -> Result<JobState> {
    let (location, kind) = (&context.job.subject, context.job.kind());
    let cluster = LiveCluster { job: Some(context.clone()), ..service.leader()?.clone() };
    let report = |progress: &BackupProgress| {
        let BackupProgress { id, ranges, ranges_done, .. } = progress;
        context.progress(format!("backup {id}: {ranges_done} of {ranges} ranges"));
        if kind == Kind::Backup {
            context.checkpoint(progress);
        }
    };
    // The request has checked the directory. A mount that is missing now must not end the job.
    let storage = match service.locations().open(location) {
        Ok(storage) => storage,
        Err(_) if context.job.state() == JobState::Cancelling => return Ok(JobState::Cancelled),
        Err(error) if kind == Kind::Backup => {
            context.failed(&error);
            return Ok(JobState::Failed);
        }
        Err(error) => return Err(error.into()),
    };
    let coordinator = Coordinator {
        cluster: &cluster,
        storage,
        location: location.clone(),
        timing: Timing::default(),
        report: &report,
    };
    let (deletions, restoring) = (context.placement.job_host().deletions(location), || service.restoring(location));
    let restores = Restores { starting: &deletions, backup: &restoring };
    let job = BackupJob { service: &service, context: &context, coordinator, restores };
    let turned = Notify::new();
    match kind {
        Kind::BackupSchedule => {
            let schedule = BackupSchedule::decode(context.job.arguments.clone()).unwrap_or_default();
            tokio::select! {
                biased;
                stopped = job.follow_schedule(&schedule, &turned) => stopped,
                stopped = Box::pin(job.keep_expiring(Some(&schedule), &turned)) => stopped,
                never = keep_checking(&context, service.locations()) => match never {},
                never = Box::pin(job.keep_probing()) => match never {},
            }
        }
        Kind::AutomaticBackup => tokio::select! {
            biased;
            stopped = job.follow_log() => stopped,
            stopped = Box::pin(job.keep_expiring(None, &turned)) => stopped,
        },
        _ if context.job.state() == JobState::Cancelling => job.abort().await,
        _ => job.create().await,
    }
}

impl<E: Engine> BackupJob<'_, E> {
    async fn create(&self) -> Result<JobState> {
        let Self { context, coordinator, .. } = self;
        let created = self.turn(async {
            let mut request = CreateBackupRequest::decode(context.job.arguments.clone()).unwrap_or_default();
            let begun = context.current()?.object_id;
            // The hold is stored before the plan is written.
            let has_plan = |state| !matches!(state, None | Some(State::Deleting));
            if begun == request.resume_id || has_plan(coordinator.stored(|| coordinator.storage.state(begun)).await?) {
                request.resume_id = begun;
            } else {
                coordinator.stored(|| coordinator.storage.cancel(begun)).await?;
                coordinator.hold(&backup_hold(begun), 0, Duration::ZERO).await?;
            }
            coordinator.create(&request, false).await
        });
        let Some(backup) = created.await? else {
            // Without a hold there is nothing to resume.
            return Ok(if context.current()?.holds.is_empty() { JobState::Cancelled } else { JobState::Failed });
        };
        context.checkpoint(&backup);
        self.completed(backup.id).await;
        Ok(JobState::Done)
    }

    /// Deletes the backup, unless it is complete. The job ends even if the location does not respond.
    async fn abort(&self) -> Result<JobState> {
        let Self { context, coordinator, .. } = self;
        let (id, _catalog) =
            (context.job.object_id, coordinator.cluster.catalog(&coordinator.location).lock_owned().await);
        let deleted = async {
            match coordinator.storage.state(id).await? {
                Some(State::Complete(Summary { parent, records, size: bytes, .. })) => {
                    context.checkpoint(&BackupProgress {
                        id,
                        parent,
                        records,
                        bytes,
                        complete: true,
                        ..Default::default()
                    });
                    return Ok(JobState::Done);
                }
                Some(State::Unfinished(_) | State::Deleting) => {
                    self.service.check_deletion(coordinator, id).await?;
                    coordinator.delete(id, false, 0).await?;
                }
                Some(State::Damaged(error)) => return Err(error.into()),
                None if id == 0 => {}
                // Its plan may be on its way.
                None => coordinator.storage.cancel(id).await?,
            }
            Ok(JobState::Cancelled)
        };
        deleted.await.or_else(|error: BackupError| {
            context.failed(&format!("backup {id} was not deleted ({error}); run `nokv backup delete {id}`"));
            Ok(JobState::Cancelled)
        })
    }

    /// Makes the backups of the schedule, and notifies `turned` after each attempt.
    async fn follow_schedule(&self, schedule: &BackupSchedule, turned: &Notify) -> Result<JobState> {
        let mut pause_s = RETRY_S;
        loop {
            self.context.await_recovery().await?;
            let origins = self.origins()?;
            let newest = self.turn(self.coordinator.follow(schedule, origins.log_start)).await?;
            // Also after a failure, whose cause may be a full location.
            turned.notify_one();
            let Some((id, is_new)) = newest else {
                let pause = Duration::from_secs(schedule.every_s.min(RETRY_S));
                let _ = timeout(pause, self.await_origins(origins, u64::MAX)).await;
                continue;
            };
            self.context.progress(format!("backup {id} is complete"));
            self.service.note_complete(id);
            if is_new {
                self.completed(id).await;
            }
            self.context.checkpoint(&id);
            let now = self.coordinator.cluster.now().await?.timestamp;
            let left = Timestamp(later(id, schedule.every_s).saturating_sub(now));
            let doubt = timeout(Duration::from_millis(left.physical_ms() + 1), self.doubt(id, pause_s));
            let is_doubted = tokio::select! {
                biased;
                doubted = doubt => doubted.is_ok(),
                () = self.await_origins(origins, id) => false,
            };
            // Steady range deletions spoil every replacement too.
            pause_s = if is_doubted { pause_s.saturating_mul(2).min(schedule.every_s) } else { RETRY_S };
        }
    }

    fn origins(&self) -> Result<Origins> {
        let placement = &self.context.placement;
        let log = placement.running_log_in(&self.coordinator.location)?.unwrap_or_default();
        let generation = placement.read_state(|state| state.lineage().generation())?;
        Ok(Origins { generation, log_start: log.start_ts, log_task: log.id })
    }

    /// Returns when there is a later origin than the `known` ones, or the log has started after the backup `id`.
    async fn await_origins(&self, known: Origins, id: u64) {
        let is_later = |now: Origins| now.generation != known.generation || now.log_task > known.log_task;
        loop {
            sleep(LOOK).await;
            if id < known.log_start || self.origins().is_ok_and(is_later) {
                return;
            }
        }
    }

    /// Runs retention: for a `schedule` after each of its turns, and otherwise hourly unless the location has one.
    async fn keep_expiring(&self, schedule: Option<&BackupSchedule>, turned: &Notify) -> Result<JobState> {
        let Self { context, coordinator, restores, .. } = self;
        let problem = context.placement.job_host().problem_slot(context.job.id, "retention");
        let retry = Duration::from_secs(schedule.map_or(RETRY_S, |it| it.every_s.min(RETRY_S)));
        let (mut pause, mut read_back) = (schedule.is_none().then_some(retry), coordinator.read_back());
        loop {
            match pause {
                Some(pause) => timeout(pause, turned.notified()).await.unwrap_or(()),
                None => turned.notified().await,
            }
            let deleted = match coordinator.now().await {
                _ if schedule.is_none() && self.schedule()?.is_some() => Ok(()),
                Ok(now) => coordinator.delete_expired(schedule, &now, restores, &mut read_back).await,
                Err(error) => Err(error),
            };
            match deleted {
                Err(BackupError::NotLeader) => return Err(BackupError::NotLeader),
                // The next attempt does not read the verified backups again.
                Err(error) => {
                    let cause = format!("retention in {} keeps failing: {error}", coordinator.location);
                    let remedy = "remove the cause; retention is retried automatically";
                    problem.set(Some(Problem::warning("backups", cause, remedy)));
                    pause = Some(retry);
                }
                Ok(()) => {
                    problem.set(None);
                    (pause, read_back) = (schedule.is_none().then_some(EXPIRE_EVERY), coordinator.read_back());
                }
            }
        }
    }

    /// Reports a store that cannot use the location before the next backup fails because of it.
    async fn keep_probing(&self) -> Infallible {
        let Self { context, coordinator, .. } = self;
        let problem = context.placement.job_host().problem_slot(context.job.id, "stores");
        let owner =
            Owner { placement: &context.placement, storage: &coordinator.storage, location: &coordinator.location };
        let mut pause = PROBE_AGAIN;
        loop {
            sleep(pause).await;
            let found = owner.store_problem().await;
            pause = if found.is_some() { PROBE_AGAIN } else { PROBE_EVERY };
            problem.set(found);
        }
    }

    /// The schedule, if it writes to this job's location.
    fn schedule(&self) -> Result<Option<BackupSchedule>> {
        Ok(self.service.schedule()?.filter(|schedule| schedule.location == self.coordinator.location))
    }

    /// Returns when the backup `id` may have to be replaced before the next one is due.
    async fn doubt(&self, id: u64, pause_s: u64) {
        loop {
            sleep(Duration::from_secs(pause_s)).await;
            let state = self.coordinator.storage.state(id).await;
            let is_whole = match state {
                Ok(Some(State::Complete(it))) if !it.overlapped => {
                    self.coordinator.storage.has_log_gap_after(it.cluster_id, id).await != Ok(true)
                }
                _ => false,
            };
            if !is_whole || self.context.current().is_ok_and(|job| !job.unrestorable.is_empty()) {
                return;
            }
        }
    }

    /// Makes a backup after range deletions in the log.
    async fn follow_log(&self) -> Result<JobState> {
        let Self { context, coordinator, .. } = self;
        let (retry, mut handled, mut pace) = (Duration::from_secs(RETRY_S), 0, Pace::default());
        let mut last_restore = None;
        loop {
            sleep(LOOK).await;
            // The end of a restore does not wait for the pause after the backup that its start has caused.
            let ended = context.placement.read_state(|state| (!state.is_restoring()).then_some(state.restore().id))?;
            if ended > last_restore {
                (pace, last_restore) = (Pace::default(), ended);
            }
            let deleted = context.placement.log_backup()?.map_or(0, |task| task.last_break_ts);
            if deleted == handled {
                context.retrying("");
                continue;
            }
            context.await_recovery().await?;
            let (schedule, start) = (self.schedule()?, coordinator.cluster.now().await?.timestamp);
            if !pace.is_due(deleted, start) {
                continue;
            }
            let Some(created) = self.turn(coordinator.create_after(deleted, schedule.as_ref())).await? else {
                sleep(retry).await;
                continue;
            };
            if let Some(id) = created {
                self.completed(id).await;
            }
            // A backup that was resumed may be older than the deletion.
            if created.is_none_or(|id| id >= deleted) {
                let end = coordinator.cluster.now().await?.timestamp;
                pace.finish(created.map(|_| (start, end)));
                handled = deleted;
            }
        }
    }

    /// Runs `work` as the only writer of the location. `None` if it has failed, which is then the job's error.
    async fn turn<T>(&self, work: impl Future<Output = Result<T>>) -> Result<Option<T>> {
        self.context.retrying("");
        let outcome = self.context.exclusively(work).await?;
        match &outcome {
            Ok(_) => self.context.succeeded(),
            Err(BackupError::NotLeader) => return Err(BackupError::NotLeader),
            Err(error) => {
                self.service.count(&self.coordinator.location, Err(error));
                self.context.failed(error);
            }
        }
        Ok(outcome.ok())
    }

    async fn completed(&self, id: u64) {
        self.context.progress(format!("backup {id} is complete"));
        self.service.count(&self.coordinator.location, Ok(id));
        check_again(&self.context.placement, self.service.locations(), &self.coordinator.location, &[]).await;
    }
}

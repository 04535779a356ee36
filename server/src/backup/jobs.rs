//! The jobs that make backups: one on request, the schedule, and those that a log needs after range deletions.
//! Their progress is in the location; the checkpoint only tells followers how far they are.

use std::time::Duration;

use nokv_backup::{State, Summary};
use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_placement::state::backup_hold;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::{BackupProgress, BackupSchedule, CreateBackupRequest};
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout};

use super::coordinator::Result;
use super::live::LiveCluster;
use super::restorable::{check_again, keep_checking};
use super::schedule::{Pace, Restores, later};
use super::{BackupError, BackupService, Coordinator};
use crate::jobs::JobContext;

/// How often the log is looked at for range deletions.
const LOOK: Duration = Duration::from_secs(1);
/// The longest pause after a scheduled or automatic backup has failed.
const RETRY_S: u64 = 60;
/// How often automatic backups are checked for expiry in a location without a schedule.
const EXPIRE_EVERY: Duration = Duration::from_secs(3_600);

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
    let coordinator = match service.coordinator(location) {
        Ok(coordinator) => Coordinator { cluster: &cluster, report: &report, ..coordinator },
        Err(BackupError::Storage(_)) if context.job.state() == JobState::Cancelling => return Ok(JobState::Cancelled),
        Err(error @ BackupError::Storage(_)) if kind == Kind::Backup => {
            context.failed(&error);
            return Ok(JobState::Failed);
        }
        Err(error) => return Err(error),
    };
    let (catalog, restoring) = (context.placement.job_host().catalog(location), || service.restoring(location));
    let restores = Restores { starting: &catalog, backup: &restoring };
    let job = BackupJob { service: &service, context: &context, coordinator, restores };
    match kind {
        Kind::BackupSchedule => tokio::select! {
            biased;
            stopped = job.follow_schedule() => stopped,
            never = keep_checking(&context, service.locations()) => match never {},
        },
        Kind::AutomaticBackup => job.follow_log().await,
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
        let (id, _catalog) = (context.job.object_id, self.restores.starting.lock().await);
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

    async fn follow_schedule(&self) -> Result<JobState> {
        let schedule = BackupSchedule::decode(self.context.job.arguments.clone()).unwrap_or_default();
        let mut pause_s = RETRY_S;
        loop {
            let Some((id, is_new)) = self.turn(self.coordinator.follow(&schedule, &self.restores)).await? else {
                sleep(Duration::from_secs(schedule.every_s.min(RETRY_S))).await;
                continue;
            };
            self.context.checkpoint(&id);
            self.context.progress(format!("backup {id} is complete"));
            self.service.note_complete(id);
            if is_new {
                self.completed(id).await;
            }
            let now = self.coordinator.cluster.now().await?.timestamp;
            let left = Timestamp(later(id, schedule.every_s).saturating_sub(now));
            let doubted = timeout(Duration::from_millis(left.physical_ms() + 1), self.doubt(id, pause_s)).await;
            // Steady range deletions spoil every replacement too.
            pause_s = if doubted.is_ok() { pause_s.saturating_mul(2).min(schedule.every_s) } else { RETRY_S };
        }
    }

    /// Returns when the backup `id` may have to be replaced before the next one is due.
    async fn doubt(&self, id: u64, pause_s: u64) {
        loop {
            sleep(Duration::from_secs(pause_s)).await;
            let state = self.coordinator.storage.state(id).await;
            let is_whole = matches!(state, Ok(Some(State::Complete(it))) if !it.overlapped);
            if !is_whole || self.context.current().is_ok_and(|job| !job.unrestorable.is_empty()) {
                return;
            }
        }
    }

    /// Makes a backup after range deletions in the log, and applies retention to those unless the schedule does.
    async fn follow_log(&self) -> Result<JobState> {
        let Self { service, context, coordinator, restores } = self;
        let (retry, mut handled, mut pace) = (Duration::from_secs(RETRY_S), 0, Pace::default());
        let (mut expiry, mut last_restore) = (Instant::now() + retry, None);
        loop {
            sleep(LOOK).await;
            // The end of a restore does not wait for the pause after the backup that its start has caused.
            let ended = context.placement.read_state(|state| (!state.is_restoring()).then_some(state.restore().id))?;
            if ended > last_restore {
                (pace, last_restore) = (Pace::default(), ended);
            }
            let schedule = service.schedule()?.filter(|schedule| schedule.location == coordinator.location);
            if schedule.is_none() && expiry <= Instant::now() {
                let expired = async { coordinator.delete_expired(None, &coordinator.now().await?, restores).await };
                let pause = self.turn(expired).await?.map_or(retry, |()| EXPIRE_EVERY);
                expiry = Instant::now() + pause;
            }
            let deleted = context.placement.log_backup()?.map_or(0, |task| task.last_break_ts);
            if deleted == handled {
                context.retrying("");
                continue;
            }
            let start = coordinator.cluster.now().await?.timestamp;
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

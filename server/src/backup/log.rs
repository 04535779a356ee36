//! The log backup as a job: when the stores have uploaded, it writes a segment, then stores the checkpoint and hold.
//! It is retried until garbage collection has passed the checkpoint, or may no longer wait for it, or another
//! cluster has taken the location over. When its history has ended, a new task takes its place.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nokv_backup::Denied;
use nokv_backup::log::Segment;
use nokv_client::Client;
use nokv_client::jobs::Backoff;
use nokv_engine::{Engine, for_log};
use nokv_percolator::Timestamp;
use nokv_placement::state::EventKind;
use nokv_proto::nokvpb::export_log_response::Failure;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::{ExportLogRequest, LogBackupTask};
use slog::error;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::log_export::{LogExporter, Trouble};
use super::log_files::LogRun;
use super::log_shares::Shares;
use super::log_uploaders::LiveUploaders;
use super::metadata::{Lacking, of_segment};
use super::owner::{Owner, history_of};
use super::restorable::keep_checking;
use super::{BackupError, ExportOptions, LogMetrics};
use crate::jobs::{JobContext, keep_running};
use crate::placement::Placement;

/// How often the age of the checkpoint is looked at.
const LOOK: Duration = Duration::from_millis(500);
/// The shares are compared with the leaders after so many segments.
const REBALANCE_EVERY: u64 = 4;

/// Runs the log backup while this node leads placement, with the locations and the rate of `options`.
/// This node uploads all of it.
pub async fn keep_log_backup<E: Engine>(
    placement: Placement<E>,
    client: Client,
    options: ExportOptions,
    metrics: LogMetrics,
) {
    keep_log(placement, client, options, metrics, false).await;
}

/// The same, with the choice to share the uploads among the stores.
pub(crate) async fn keep_log<E: Engine>(
    placement: Placement<E>,
    client: Client,
    options: ExportOptions,
    metrics: LogMetrics,
    uses_stores: bool,
) {
    let local = LogExporter::new(client, options.clone(), metrics.clone());
    let uploaders = Arc::new(LiveUploaders { placement: placement.clone(), local, uses_stores });
    *placement.job_host().locations.lock() = options.locations.clone();
    let lag_seconds = metrics.lag_seconds.clone();
    let resume = move |context| {
        LogJob { context, uploaders: uploaders.clone(), options: options.clone(), metrics: metrics.clone() }
            .resume()
            .boxed()
    };
    let measure = async {
        loop {
            lag_seconds.set(lag(&placement).unwrap_or(0));
            sleep(LOOK).await;
        }
    };
    tokio::join!(biased; keep_running(placement.clone(), &[Kind::LogBackup], Box::new(resume)), measure);
}

/// The age of the checkpoint in seconds, if this node leads and the task is running or has failed.
fn lag<E: Engine>(placement: &Placement<E>) -> Option<i64> {
    let task = placement.log_backup().ok()?.filter(|task| !task.stopped || !task.failure.is_empty())?;
    i64::try_from(placement.present_ms().ok()?.saturating_sub(Timestamp(task.checkpoint).physical_ms()) / 1_000).ok()
}

/// Why no segment was written.
enum Unwritten {
    /// The share makes its own pause.
    Share(Trouble),
    Coordinator(BackupError),
    HistoryEnded,
}

impl<T: Into<BackupError>> From<T> for Unwritten {
    fn from(error: T) -> Self {
        Self::Coordinator(error.into())
    }
}

/// Writes the next segment.
async fn advance<E: Engine>(
    owner: &Owner<'_, E>,
    run: &LogRun,
    shares: &mut Shares,
    (due, lacking): (Instant, Lacking),
) -> Result<Segment, Unwritten> {
    shares.collect(due).await.map_err(Unwritten::Share)?;
    if owner.look(false).await? != run.history {
        return Err(Unwritten::HistoryEnded);
    }
    shares.flush().await.map_err(Unwritten::Share)?;
    let draft = &mut shares.draft;
    draft.extension.metadata = of_segment(owner, (draft.segment.from, draft.segment.to), lacking).await?;
    draft.restrict_to(owner.placement.read_state(|state| state.cluster_version())?);
    // After the segment's files are known, so that all its commits are of this history.
    if owner.claim().await? != run.history {
        return Err(Unwritten::HistoryEnded);
    }
    Ok(run.write_segment(draft).await?)
}

struct LogJob<E: Engine> {
    context: JobContext<E>,
    uploaders: Arc<LiveUploaders<E>>,
    options: ExportOptions,
    metrics: LogMetrics,
}

impl<E: Engine> LogJob<E> {
    async fn resume(self) -> Result<JobState, Status> {
        let failure = tokio::select! {
            biased;
            failure = self.watch() => failure?,
            failure = self.write() => failure.inspect_err(|_| self.metrics.errors.inc())?,
            never = keep_checking(&self.context, &self.options.locations) => match never {},
        };
        error!(self.context.placement.log(), "log backup stopped; take a new backup and start it again";
            "why" => &failure);
        let task = LogBackupTask { stopped: true, failure, ..self.task()? };
        let event = format!("log backup to {} failed: {}", task.target, for_log(&task.failure));
        let stored = self.context.change(move |state, _, now_ms, batch| {
            state.put_log_progress(&task, now_ms, batch)?;
            state.record_event(EventKind::Backup.warning(event), now_ms, batch);
            Ok(JobState::Failed)
        });
        Ok(stored.await?)
    }

    fn task(&self) -> Result<LogBackupTask, Status> {
        let task = self.context.placement.log_backup()?.filter(|task| task.id == self.context.job.object_id);
        task.ok_or_else(|| Status::unavailable("another log backup was started"))
    }

    /// Returns the reason when the checkpoint has fallen too far behind.
    async fn watch(&self) -> Result<String, Status> {
        loop {
            let (task, now_ms) = (self.task()?, self.context.placement.present_ms()?);
            if Timestamp(task.checkpoint.max(task.id)).later(task.hold_max_ms).physical_ms() < now_ms {
                let why = self.context.current()?.error;
                let why = if why.is_empty() { why } else { format!(": {why}") };
                return Ok(format!("the checkpoint did not advance within --log-hold-max{why}"));
            }
            sleep(LOOK).await;
        }
    }

    /// Starts a task in the cluster's new history, which ends this job. Returns the reason if there can be none.
    async fn replace(&self, owner: &Owner<'_, E>, ended: LogBackupTask) -> Result<String, Status> {
        let placement = &self.context.placement;
        if placement.read_state(|state| state.replication().role() == Role::Standby)? {
            return Ok("this cluster has become a standby; start a log backup on the primary".to_owned());
        }
        self.context.await_recovery().await?;
        let _catalog = placement.job_host().catalog(owner.location).lock_owned().await;
        let (history, id) = (owner.claim().await?, placement.timestamps(1).await?);
        // As after a range deletion, a backup follows.
        let task = LogBackupTask { id, start_ts: id, checkpoint: id, last_break_ts: id, ..ended };
        let task = owner.begin_log(history, task).await?;
        self.context.change(move |state, _, now_ms, batch| Ok(state.put_log_task(&task, now_ms, batch)?)).await?;
        std::future::pending().await
    }

    /// Returns the reason when the log cannot be continued.
    async fn write(&self) -> Result<String, Status> {
        let Self { context, uploaders, options, metrics } = self;
        let (mut task, mut backoff, mut lacking) = (self.task()?, Backoff::default(), Lacking::Everything);
        let storage = options.locations.open(&task.target).map_err(BackupError::from)?;
        let owner = Owner { placement: &context.placement, storage: &storage, location: &context.job.subject };
        let history = history_of(&task, context.placement.cluster_id());
        if let Some(denied @ Denied::Foreign(_)) = owner.denied().await? {
            return Ok(owner.explain(denied));
        }
        if owner.look(false).await? != history {
            return self.replace(&owner, task).await;
        }
        let run = context.placement.timestamps(1).await?;
        let request = ExportLogRequest {
            cluster_id: context.placement.cluster_id(),
            location: task.target.clone(),
            history,
            task: task.id,
            run,
            from_ts: task.checkpoint,
            ..ExportLogRequest::default()
        };
        let run = LogRun { storage: storage.clone(), history, run, task: Some(task.id) };
        let mut shares = Shares::new(uploaders.clone(), storage.clone(), request, uploaders.leaders().await?);
        let (mut due, mut segments) = (Instant::now(), 0_u64);
        loop {
            let (Trouble(failure, error), pauses) = match advance(&owner, &run, &mut shares, (due, lacking)).await {
                Ok(segment) => {
                    (due, segments) = (Instant::now() + Duration::from_millis(task.flush_ms), segments + 1);
                    lacking = lacking.after(&shares.draft.extension.metadata);
                    backoff.reset();
                    self.store_checkpoint(&mut task, &segment).await?;
                    if segments.is_multiple_of(REBALANCE_EVERY) {
                        shares.rebalance(uploaders.leaders().await?);
                    }
                    continue;
                }
                Err(Unwritten::HistoryEnded) => break,
                Err(Unwritten::Share(trouble)) => (trouble, false),
                Err(Unwritten::Coordinator(BackupError::Storage(error))) => (error.into(), true),
                Err(Unwritten::Coordinator(error)) => return Err(error.into()),
            };
            match failure {
                Failure::BelowSafePoint => return Ok(error),
                // A new run resumes from the stored checkpoint.
                Failure::FeedEnded => return Err(Status::failed_precondition(error)),
                Failure::NeedsOperator => context.failed(&error),
                Failure::Retrying => context.retrying(&error),
            }
            metrics.errors.inc();
            if pauses {
                backoff.wait().await;
            }
        }
        drop(shares);
        self.replace(&owner, task).await
    }

    async fn store_checkpoint(&self, task: &mut LogBackupTask, segment: &Segment) -> Result<(), Status> {
        task.checkpoint = segment.to;
        task.last_break_ts = segment.breaks.iter().fold(task.last_break_ts, |ts, it| ts.max(it.timestamp));
        self.context.progress(format!("checkpoint {}", task.checkpoint));
        self.context.succeeded();
        let task = task.clone();
        self.context.change(move |state, _, now_ms, batch| Ok(state.put_log_progress(&task, now_ms, batch)?)).await?;
        Ok(())
    }
}

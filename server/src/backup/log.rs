//! The log backup as a job: it uploads a segment, then stores the checkpoint together with its hold.
//! It is retried until garbage collection has passed the checkpoint, or may no longer wait for it, or another
//! cluster has taken the location over. When its history has ended, a new task takes its place.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_backup::Denied;
use nokv_client::Client;
use nokv_client::jobs::Backoff;
use nokv_engine::{Engine, for_log};
use nokv_percolator::Timestamp;
use nokv_placement::state::EventKind;
use nokv_proto::errors::ErrorCode;
use nokv_proto::nokvpb::LogBackupTask;
use nokv_proto::nokvpb::job::{Kind, State as JobState};
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::version::Feature;
use slog::error;
use tokio::time::sleep;
use tonic::Status;

use super::metadata::{Lacking, of_segment};
use super::owner::{Owner, history_of};
use super::restorable::keep_checking;
use super::{BackupError, ExportOptions, LogMetrics};
use crate::feed::{LogError, LogWriter};
use crate::jobs::{JobContext, keep_running};
use crate::placement::Placement;

/// How often the age of the checkpoint is looked at.
const LOOK: Duration = Duration::from_millis(500);

/// Runs the log backup while this node leads placement, with the locations and the rate of `options`.
pub async fn keep_log_backup<E: Engine>(
    placement: Placement<E>,
    client: Client,
    options: ExportOptions,
    metrics: LogMetrics,
) {
    *placement.job_host().locations.lock() = options.locations.clone();
    let lag_seconds = metrics.lag_seconds.clone();
    let resume = move |context| {
        LogJob { context, client: client.clone(), options: options.clone(), metrics: metrics.clone() }.resume().boxed()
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

/// Claims the location for a segment. Returns the history, and the segment's metadata.
async fn prepare<E: Engine>(
    owner: &Owner<'_, E>,
    interval: (u64, u64),
    lacking: Lacking,
) -> Result<(u64, Bytes), BackupError> {
    let metadata = of_segment(owner, interval, lacking).await?;
    Ok((owner.claim().await?, metadata))
}

struct LogJob<E: Engine> {
    context: JobContext<E>,
    client: Client,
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
        let Self { context, client, options, metrics } = self;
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
        let ids = (history, context.placement.timestamps(1).await?);
        let mut writer =
            LogWriter::new(client, storage.clone(), ids, task.checkpoint, Duration::from_millis(task.flush_ms))
                .of_task(task.id)
                .metered(options.rate.clone(), metrics.clone());
        loop {
            writer.records_deletions =
                context.placement.read_state(|state| state.cluster_version().enables(Feature::RangeHistory))?;
            let advanced = match writer.collect().await {
                // After the segment's end is known, so that all its commits are of this history.
                Ok(interval) => match prepare(&owner, interval, lacking).await {
                    Ok((claimed, metadata)) if claimed == history => {
                        writer.extension.metadata = metadata;
                        writer.advance().await
                    }
                    Ok(_) => return self.replace(&owner, task).await,
                    Err(BackupError::Storage(error)) => Err(error.into()),
                    Err(error) => return Err(error.into()),
                },
                Err(error) => Err(error),
            };
            match advanced {
                Ok(segment) => {
                    (task.checkpoint, lacking) = (segment.to, lacking.after(&writer.extension.metadata));
                    task.last_break_ts = segment.breaks.iter().fold(task.last_break_ts, |ts, it| ts.max(it.timestamp));
                    context.progress(format!("checkpoint {}", task.checkpoint));
                    context.succeeded();
                    backoff.reset();
                    let task = task.clone();
                    context
                        .change(move |state, _, now_ms, batch| Ok(state.put_log_progress(&task, now_ms, batch)?))
                        .await?;
                    continue;
                }
                Err(LogError::Feed(error)) if error.code() == ErrorCode::SnapshotTooOld => return Ok(error.to_string()),
                // The feed has ended: a new writer resumes from the stored checkpoint.
                Err(LogError::Feed(error)) if !error.is_retryable() => {
                    return Err(Status::failed_precondition(error.to_string()));
                }
                Err(LogError::Storage(error)) if error.needs_operator() || !error.is_retryable() => {
                    context.failed(&error)
                }
                Err(error) => context.retrying(&error.to_string()),
            }
            metrics.errors.inc();
            backoff.wait().await;
        }
    }
}

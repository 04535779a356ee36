//! The log backup task: its state in placement, and the loop that runs it on placement's leader.
//!
//! Two values hold the state, so that a checkpoint never overwrites a start or a stop: the task, which administrators
//! write, and its progress, which the loop writes and which applies only to the task with the same id. The order for
//! each checkpoint is upload, progress, hold: garbage collection never passes what a later leader resumes from.

use std::time::Duration;

use bytes::Bytes;
use nokv_backup::Locations;
use nokv_client::Client;
use nokv_engine::{Engine, for_log};
use nokv_percolator::Timestamp;
use nokv_placement::state::{Command, EventKind, Reply};
use nokv_proto::errors::ErrorCode;
use nokv_proto::nokvpb::LogBackupTask;
use parking_lot::Mutex;
use prost::Message as _;
use slog::{error, warn};
use tokio::time::sleep;

use crate::backup::{BackupRate, ExportOptions, LogMetrics};
use crate::feed::{LogError, LogWriter};
use crate::placement::{Placement, PlacementError};

/// The prefix of its keys among placement's values, which clients of etcd's calls cannot use.
pub(in crate::placement) const KEYS: &[u8] = b"\0log_backup/";
const TASK: &[u8] = b"\0log_backup/task";
const PROGRESS: &[u8] = b"\0log_backup/progress";
/// The prefix of its service safe points; the task's id follows.
const HOLDS: &str = "log-backup/";
/// How often the task is looked up, and the pause after an error.
const LOOK: Duration = Duration::from_millis(500);
/// A hold outlives its task's limit by this many seconds.
const HOLD_SLACK_S: u64 = 60;

/// What a node keeps in memory for the log backup.
#[derive(Debug, Default)]
pub(in crate::placement) struct LogBackupHost {
    pub(in crate::placement) locations: Mutex<Locations>,
    pub(in crate::placement) last_error: Mutex<String>,
    /// Locked while a start or a stop is decided.
    pub(in crate::placement) changing: tokio::sync::Mutex<()>,
    /// See [`Placement::backups_in_use`].
    backups_in_use: tokio::sync::Mutex<()>,
}

/// What the loop writes the log with.
struct Means {
    client: Client,
    rate: BackupRate,
    metrics: LogMetrics,
}

impl<E: Engine> Placement<E> {
    /// The latest log backup task with its progress, if one was ever started.
    ///
    /// # Errors
    /// [`PlacementError::NotLeader`].
    pub fn log_backup(&self) -> Result<Option<LogBackupTask>, PlacementError> {
        self.look(|leader| {
            let read = |key| LogBackupTask::decode(leader.state.value(key)?.clone()).ok();
            let task = read(TASK)?;
            let progress = read(PROGRESS).filter(|progress| progress.id == task.id);
            Some(progress.map_or(task.clone(), |it| LogBackupTask { stopped: task.stopped || it.stopped, ..it }))
        })
    }

    /// A timestamp below the id of every task that may write to `location`; `None` if one is running.
    pub(crate) async fn log_stopped_at(&self, location: &str) -> Result<Option<u64>, PlacementError> {
        // A start allocates its id before it stores its task.
        let _changing = self.inner.log_backup.changing.lock().await;
        let now = self.timestamps(1).await?;
        Ok(self.running_log_in(location)?.is_none().then_some(now))
    }

    /// The task that is writing to `location`.
    pub(crate) fn running_log_in(&self, location: &str) -> Result<Option<LogBackupTask>, PlacementError> {
        Ok(self.log_backup()?.filter(|task| !task.stopped && task.target == location))
    }

    /// Locked by a restore from choosing its backup until its job is stored, and by a deletion from reading that job
    /// until the backup is deleted.
    pub(crate) fn backups_in_use(&self) -> &tokio::sync::Mutex<()> {
        &self.inner.log_backup.backups_in_use
    }

    pub(in crate::placement) async fn store_log_task(&self, task: &LogBackupTask) -> Result<(), PlacementError> {
        self.store_log_value(TASK, task).await?;
        let what = if task.stopped { "stopped" } else { "started" };
        self.note_event(EventKind::Backup.event(format!("log backup to {} {what}", task.target)));
        Ok(())
    }

    async fn store_log_value(&self, key: &'static [u8], task: &LogBackupTask) -> Result<(), PlacementError> {
        let changes = vec![(Bytes::from_static(key), Some(task.encode_to_vec().into()))];
        self.decide(Command::ChangeValues { changes }).await.map(drop)
    }

    /// Holds the safe point at the task's checkpoint. False if it has passed it already.
    pub(in crate::placement) async fn hold_log(&self, task: &LogBackupTask) -> Result<bool, PlacementError> {
        let ttl_s = i64::try_from(task.hold_max_ms / 1_000 + HOLD_SLACK_S).unwrap_or(i64::MAX);
        let hold = Command::HoldSafePoint { holder: format!("{HOLDS}{}", task.id), safe_point: task.checkpoint, ttl_s };
        Ok(matches!(self.decide(hold).await?, Reply::Holder(least) if least.safe_point <= task.checkpoint))
    }

    /// Releases the holds of `task`, which has stopped, and of earlier ones.
    pub(in crate::placement) async fn release_log(&self, task: &LogBackupTask) -> Result<(), PlacementError> {
        let is_over = |name: &&String| {
            name.strip_prefix(HOLDS).and_then(|id| id.parse::<u64>().ok()).is_some_and(|id| id <= task.id)
        };
        let holders: Vec<_> = self.look(|leader| leader.state.holders().keys().filter(is_over).cloned().collect())?;
        for holder in holders {
            self.decide(Command::HoldSafePoint { holder, safe_point: 0, ttl_s: 0 }).await?;
        }
        Ok(())
    }

    /// Uploads and stores checkpoints until the log cannot be continued; returns the reason.
    async fn write_log(&self, mut task: LogBackupTask, means: &Means) -> Result<String, PlacementError> {
        let Means { client, rate, metrics } = means;
        let opened = self.inner.log_backup.locations.lock().open(&task.target);
        let storage = match opened {
            Ok(storage) => storage,
            Err(error) => {
                // Another node may be allowed to use the location, or this one after a restart.
                self.note_log_error(&error, metrics);
                return std::future::pending().await;
            }
        };
        let ids = (self.cluster_id(), self.timestamps(1).await?);
        let mut writer = LogWriter::new(client, storage, ids, task.checkpoint, Duration::from_millis(task.flush_ms))
            .of_task(task.id)
            .metered(rate.clone(), metrics.clone());
        loop {
            match writer.advance().await {
                Ok(segment) => {
                    task.checkpoint = segment.to;
                    task.last_break_ts = segment.breaks.iter().fold(task.last_break_ts, |ts, it| ts.max(it.timestamp));
                    self.store_log_value(PROGRESS, &task).await?;
                    self.hold_log(&task).await?;
                    self.inner.log_backup.last_error.lock().clear();
                }
                Err(LogError::Feed(error)) if error.code() == ErrorCode::SnapshotTooOld => return Ok(error.to_string()),
                Err(error) => {
                    self.note_log_error(&error, metrics);
                    sleep(LOOK).await;
                    // The feed has ended: a new writer resumes from the stored checkpoint.
                    if matches!(error, LogError::Feed(error) if !error.is_retryable()) {
                        return Err(PlacementError::Stopping);
                    }
                }
            }
        }
    }

    /// Returns when the task `id` has ended; with a reason if its checkpoint has fallen too far behind.
    async fn watch_log(&self, id: u64) -> Result<Option<String>, PlacementError> {
        loop {
            sleep(LOOK).await;
            let Some(task) = self.log_backup()?.filter(|task| task.id == id && !task.stopped) else { return Ok(None) };
            let now = Timestamp(self.timestamps(1).await?);
            if Timestamp(task.checkpoint.max(task.id)).later(task.hold_max_ms) < now {
                let why = self.inner.log_backup.last_error.lock().clone();
                let why = if why.is_empty() { why } else { format!(": {why}") };
                return Ok(Some(format!("the checkpoint did not advance within --log-hold-max{why}")));
            }
        }
    }

    fn note_log_error(&self, error: &impl ToString, metrics: &LogMetrics) {
        metrics.errors.inc();
        let why = error.to_string();
        if std::mem::replace(&mut *self.inner.log_backup.last_error.lock(), why.clone()).is_empty() {
            warn!(self.inner.log, "log backup failed; will retry"; "why" => why);
        }
    }

    /// The age of the checkpoint in seconds, if this node leads and the task is running or has failed.
    async fn log_lag(&self) -> Option<i64> {
        let task = self.log_backup().ok()?.filter(|task| !task.stopped || !task.failure.is_empty())?;
        let now = Timestamp(self.timestamps(1).await.ok()?);
        i64::try_from(now.physical_ms().saturating_sub(Timestamp(task.checkpoint).physical_ms()) / 1_000).ok()
    }

    /// Runs the current task until it ends or this node stops leading.
    async fn run_log(&self, means: &Means) -> Result<(), PlacementError> {
        let Some(task) = self.log_backup()? else { return Ok(()) };
        if task.stopped {
            return self.release_log(&task).await;
        }
        // The writer of an earlier task may have renewed its hold after that task was stopped.
        self.release_log(&LogBackupTask { id: task.id.saturating_sub(1), ..LogBackupTask::default() }).await?;
        let failure = tokio::select! {
            biased;
            failure = self.watch_log(task.id) => failure?,
            failure = self.write_log(task.clone(), means) => Some(failure?),
        };
        if let (Some(failure), Some(task)) = (failure, self.log_backup()?.filter(|now| now.id == task.id)) {
            error!(self.inner.log, "log backup stopped; take a new backup and start it again"; "why" => &failure);
            let event =
                EventKind::Backup.warning(format!("log backup to {} failed: {}", task.target, for_log(&failure)));
            self.store_log_value(PROGRESS, &LogBackupTask { stopped: true, failure, ..task }).await?;
            self.note_event(event);
        }
        Ok(())
    }
}

/// Runs the log backup while this node leads placement, with the locations and the rate of `options`.
pub async fn keep_log_backup<E: Engine>(
    placement: Placement<E>,
    client: Client,
    options: ExportOptions,
    metrics: LogMetrics,
) {
    *placement.inner.log_backup.locations.lock() = options.locations;
    let means = Means { client, rate: options.rate, metrics };
    let write = async {
        loop {
            // After any error the task is resumed from its stored checkpoint, here or on the next leader.
            let _ = placement.run_log(&means).await;
            sleep(LOOK).await;
        }
    };
    let measure = async {
        loop {
            means.metrics.lag_seconds.set(placement.log_lag().await.unwrap_or(0));
            sleep(LOOK).await;
        }
    };
    tokio::join!(write, measure);
}

//! The log backup task, in two of placement's values: the task, which administrators write, and its progress, which
//! applies only to the task with the same id. A checkpoint and its hold are stored in one batch.

use bytes::Bytes;
use nokv_engine::WriteBatch;
use nokv_proto::nokvpb::LogBackupTask;
use prost::Message as _;

use super::{EventKind, Refusal, State};

/// The prefix of its keys among placement's values, which clients of etcd's calls cannot use.
pub const LOG_BACKUP_KEYS: &[u8] = b"\0log_backup/";
const TASK: &[u8] = b"\0log_backup/task";
const PROGRESS: &[u8] = b"\0log_backup/progress";
/// A hold outlives its task's limit by this many seconds.
const HOLD_SLACK_S: u64 = 60;

pub(super) fn log_hold(task: u64) -> String {
    format!("log-backup/{task}")
}

#[doc(hidden)]
impl State {
    /// The latest task with its progress, if one was ever started.
    pub fn log_backup(&self) -> Option<LogBackupTask> {
        let task = self.log_value(TASK)?;
        let progress = self.log_value(PROGRESS).filter(|progress| progress.id == task.id);
        Some(progress.map_or(task.clone(), |it| LogBackupTask { stopped: task.stopped || it.stopped, ..it }))
    }

    /// The same, unless an administrator has stopped it. It may have failed.
    pub(super) fn wanted_log_backup(&self) -> Option<LogBackupTask> {
        self.log_value(TASK).filter(|task| !task.stopped).and_then(|_| self.log_backup())
    }

    /// Starts or stops `task`.
    ///
    /// # Errors
    /// The safe point has passed its checkpoint, or there is no room for it.
    pub fn put_log_task(&mut self, task: &LogBackupTask, now_ms: u64, batch: &mut WriteBatch) -> Result<(), Refusal> {
        self.put_log_value(TASK, task, now_ms, batch)?;
        let what = if task.stopped { "stopped" } else { "started" };
        self.record_event(EventKind::Backup.event(format!("log backup to {} {what}", task.target)), now_ms, batch);
        Ok(())
    }

    /// Stores the checkpoint or the failure of `task`.
    ///
    /// # Errors
    /// As [`State::put_log_task`].
    pub fn put_log_progress(
        &mut self,
        task: &LogBackupTask,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<(), Refusal> {
        self.put_log_value(PROGRESS, task, now_ms, batch)
    }

    fn log_value(&self, key: &[u8]) -> Option<LogBackupTask> {
        LogBackupTask::decode(self.value(key)?.clone()).ok()
    }

    fn put_log_value(
        &mut self,
        key: &'static [u8],
        task: &LogBackupTask,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<(), Refusal> {
        if key == TASK && !task.stopped && task.checkpoint < self.safe_point {
            return Err(Refusal::BelowSafePoint { asked: task.checkpoint, safe_point: self.safe_point });
        }
        if !task.stopped {
            let ttl_s = i64::try_from(task.hold_max_ms / 1_000 + HOLD_SLACK_S).unwrap_or(i64::MAX);
            self.hold_safe_point(log_hold(task.id), task.checkpoint, ttl_s, now_ms, batch)?;
        }
        let stored = self.change_values(vec![(Bytes::from_static(key), Some(task.encode_to_vec().into()))], batch);
        if stored.is_err() && key == TASK {
            self.release_hold(&log_hold(task.id), batch);
        }
        stored.map(drop)
    }
}

//! Writes the change feed of the whole key space to a backup location: data files as they fill, and a segment for each
//! checkpoint. It runs in one process and knows nothing of placement; a cluster's own is in `backup/log.rs`.

use std::time::Duration;

use nokv_backup::log::Segment;
use nokv_backup::{FILE_BYTES, Storage};
use nokv_client::{Client, ScanRange, Timestamp};
use nokv_proto::version::Version;
use tokio::time::{Instant, timeout_at};

use crate::backup::log_files::{LogFiles, LogRun, Meter};
use crate::backup::{BackupRate, LogMetrics};

/// Why the checkpoint did not advance.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogError {
    /// The feed failed. If the error is retryable, call again.
    #[error(transparent)]
    Feed(#[from] nokv_client::Error),
    /// An upload failed. Call again: nothing was lost.
    #[error(transparent)]
    Storage(#[from] nokv_backup::Error),
}

/// One run of a log backup, from a checkpoint on.
#[derive(Debug)]
pub struct LogWriter {
    files: LogFiles,
    interval: Duration,
    due: Instant,
}

impl LogWriter {
    /// Continues the log of a cluster after `checkpoint`, with a segment every `interval`. `run` is a timestamp that
    /// was allocated for this writer.
    pub fn new(
        client: &Client,
        storage: Storage,
        (cluster_id, run): (u64, u64),
        checkpoint: u64,
        interval: Duration,
    ) -> Self {
        let changes = client.changes(ScanRange::default(), Timestamp(checkpoint));
        let run = LogRun { storage, history: cluster_id, run, task: None };
        Self { files: LogFiles::new(changes, run, checkpoint), interval, due: Instant::now() }
    }

    /// Limits the records to `rate`, before compression, and adds what is uploaded to `metrics`.
    pub fn metered(mut self, rate: BackupRate, metrics: LogMetrics) -> Self {
        self.files.meter = Meter::new(rate, metrics);
        self
    }

    /// Writes only to a location that has the marker of `task`, and records each checkpoint in it.
    pub fn of_task(mut self, task: u64) -> Self {
        self.files.run.task = Some(task);
        self
    }

    /// Writes the next segment, and returns it. Its end is the new checkpoint.
    ///
    /// # Errors
    /// [`LogError`].
    pub async fn advance(&mut self) -> Result<Segment, LogError> {
        let files = &mut self.files;
        loop {
            if files.file.bytes() >= FILE_BYTES {
                files.upload().await?;
            }
            let Segment { from, to, .. } = files.draft.segment;
            if to == from {
                files.read().await?;
            } else if Instant::now() >= self.due || files.draft.break_ts().is_some_and(|at| at <= to) {
                break;
            } else {
                // A lock may hold the feed still; what is resolved so far is uploaded all the same.
                timeout_at(self.due, files.read()).await.unwrap_or(Ok(()))?;
            }
        }
        files.upload().await?;
        // The cluster version is not known here.
        files.draft.restrict_to(Version::BASE);
        let segment = files.run.write_segment(&mut files.draft).await?;
        self.due = Instant::now() + self.interval;
        Ok(segment)
    }
}

//! Writes the change feed of the whole key space to a backup location: data files as they fill, and a segment for each
//! checkpoint. It knows nothing of placement, which stores a checkpoint after its segment is written.

use std::time::Duration;

use nokv_backup::log::{Break, Extension, Segment, data_name};
use nokv_backup::{DataFile, FILE_BYTES, FileInfo, Record, Storage};
use nokv_client::{Change, ChangeEvent, Changes, Client, ScanRange, Timestamp};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::backup::{BackupRate, LogMetrics};

/// Memory of a record besides its key and value.
const RECORD_BYTES: usize = 128;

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
    changes: Changes,
    storage: Storage,
    cluster_id: u64,
    run: u64,
    /// The task whose marker is checked and updated.
    task: Option<u64>,
    interval: Duration,
    due: Instant,
    /// The next segment so far; `to` is the feed's resolved timestamp.
    segment: Segment,
    /// Its further fields.
    pub(crate) extension: Extension,
    /// Whether deletions are recorded. Retention relies on them, but only cluster version 0.4 can restore through one.
    pub(crate) records_deletions: bool,
    /// Changes that are in no file yet, and their memory.
    records: Vec<Record>,
    bytes: usize,
    files_written: u64,
    /// The limit for records, and when it allows the next upload.
    rate: BackupRate,
    next_upload: Instant,
    metrics: LogMetrics,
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
        Self {
            changes: client.changes(ScanRange::default(), Timestamp(checkpoint)).without_receipts(),
            storage,
            cluster_id,
            run,
            task: None,
            interval,
            due: Instant::now(),
            segment: Segment { from: checkpoint, to: checkpoint, ..Segment::default() },
            extension: Extension::default(),
            records_deletions: false,
            records: Vec::new(),
            bytes: 0,
            files_written: 0,
            rate: BackupRate::default(),
            next_upload: Instant::now(),
            metrics: LogMetrics::default(),
        }
    }

    /// Limits the records to `rate`, before compression, and adds what is uploaded to `metrics`.
    pub fn metered(self, rate: BackupRate, metrics: LogMetrics) -> Self {
        Self { rate, metrics, ..self }
    }

    /// Writes only to a location that has the marker of `task`, and records each checkpoint in it.
    pub fn of_task(self, task: u64) -> Self {
        Self { task: Some(task), ..self }
    }

    async fn check_location(storage: &Storage, cluster_id: u64, task: Option<u64>) -> nokv_backup::Result<()> {
        let Some(task) = task else { return Ok(()) };
        storage.check_log_task(cluster_id, task).await
    }

    /// Reads the feed until the next segment is due, and returns the interval that [`Self::advance`] will write.
    pub(crate) async fn collect(&mut self) -> Result<(u64, u64), LogError> {
        while self.segment.to == self.segment.from || Instant::now() < self.due {
            if self.bytes >= FILE_BYTES {
                self.upload().await?;
            }
            // A lock may hold the feed still; what is resolved so far is uploaded all the same.
            let event = if self.segment.to == self.segment.from {
                self.changes.next().await?
            } else {
                let Ok(event) = timeout_at(self.due, self.changes.next()).await else { break };
                event?
            };
            self.add(event)?;
        }
        Ok((self.segment.from, self.segment.to))
    }

    /// Writes the next segment, and returns it. Its end is the new checkpoint.
    ///
    /// # Errors
    /// [`LogError`].
    pub async fn advance(&mut self) -> Result<Segment, LogError> {
        self.collect().await?;
        self.upload().await?;
        Self::check_location(&self.storage, self.cluster_id, self.task).await?;
        self.storage.write_segment_with(self.cluster_id, self.run, &self.segment, &self.extension).await?;
        if let Some(task) = self.task {
            self.storage.advance_log(self.cluster_id, task, self.segment.to).await?;
        }
        // Commits above the checkpoint are not delivered again, so the next segment names their files too.
        let Segment { to, files, breaks, .. } = &self.segment;
        let files = files.iter().filter(|file| file.commit_ts_max > *to).cloned().collect();
        let breaks = breaks.iter().filter(|known| known.timestamp > *to).cloned().collect();
        self.extension.deletions.retain(|known| known.timestamp > *to);
        let next = Segment { from: *to, to: *to, files, breaks };
        self.due = Instant::now() + self.interval;
        Ok(std::mem::replace(&mut self.segment, next))
    }

    fn add(&mut self, event: ChangeEvent) -> Result<(), nokv_client::Error> {
        let is_deletion = self.records_deletions && matches!(event, ChangeEvent::RangeDeleted { .. });
        match event {
            ChangeEvent::Resolved(resolved) => {
                self.segment.to = resolved.0;
                // The backup that a break calls for starts when its segment is stored.
                if self.segment.breaks.iter().any(|it| it.timestamp <= resolved.0) {
                    self.due = Instant::now();
                }
            }
            ChangeEvent::Change(Change { key, value, start_ts, commit_ts, .. }) => {
                self.bytes += key.len() + value.as_ref().map_or(0, |value| value.len()) + RECORD_BYTES;
                self.records.push(match value {
                    Some(value) => Record::put(key, value, start_ts.0, commit_ts.0),
                    None => Record::delete(key, start_ts.0, commit_ts.0),
                });
            }
            ChangeEvent::RangeDeleted { range, timestamp } | ChangeEvent::Invalidated { range, timestamp } => {
                let ScanRange { start, end } = range;
                let is_known = |it: &Break| it.timestamp == timestamp.0 && it.start == start && it.end == end;
                if !self.segment.breaks.iter().any(is_known) {
                    let new = Break { start, end, after: self.segment.to, timestamp: timestamp.0 };
                    self.extension.deletions.extend(is_deletion.then(|| new.clone()));
                    self.segment.breaks.push(new);
                }
            }
            _ => return Err(nokv_client::Error::Protocol("the change feed sent an unexpected event".to_owned())),
        }
        Ok(())
    }

    async fn upload(&mut self) -> nokv_backup::Result<()> {
        if self.records.is_empty() {
            return Ok(());
        }
        sleep_until(self.next_upload).await;
        Self::check_location(&self.storage, self.cluster_id, self.task).await?;
        let (began, mut file) = (Instant::now(), DataFile::default());
        self.records.iter().for_each(|record| file.push(record));
        // An upload that failed may still complete, so its name is not used again.
        self.files_written += 1;
        let name = data_name(self.cluster_id, self.run, self.files_written);
        let written: FileInfo = self.storage.write_data(&name, file).await?;
        self.next_upload = began + self.rate.time_for(written.data_bytes);
        self.metrics.uploaded_bytes.inc_by(written.size);
        self.segment.files.push(written);
        (self.records, self.bytes) = (Vec::new(), 0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_range_deletion_is_an_ordinary_break_until_the_upgrade_is_finished() {
        let client = Client::connect_to_cluster([], nokv_client::Options::default());
        let storage = Storage::new(std::sync::Arc::new(nokv_backup::MemoryTarget::default()), None);
        let mut writer = LogWriter::new(&client, storage, (7, 1), 1, Duration::ZERO);
        let deleted = |at| ChangeEvent::RangeDeleted { range: ScanRange::default(), timestamp: Timestamp(at) };
        writer.add(deleted(2)).unwrap();
        writer.records_deletions = true;
        writer.add(deleted(3)).unwrap();
        assert_eq!(writer.segment.breaks.len(), 2);
        assert_eq!(Vec::from_iter(writer.extension.deletions.iter().map(|it| it.timestamp)), [3]);
    }
}

//! The data files of a log backup for the keys of one feed, and the segments that name them.
//! Any number of [`LogFiles`] may contribute to a [`Draft`], if together they follow all keys.

use std::sync::Arc;

use nokv_backup::log::{Break, Extension, Segment, data_name};
use nokv_backup::{DataFile, Error, Record, Storage};
use nokv_client::{Change, ChangeEvent, Changes, ScanRange};
use nokv_proto::version::{Feature, Version};
use prost::Message as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::{BackupRate, LogMetrics};

/// Where one run of a log backup writes.
#[derive(Clone, Debug)]
pub(crate) struct LogRun {
    pub(crate) storage: Storage,
    pub(crate) history: u64,
    pub(crate) run: u64,
    /// The task whose marker is checked and updated.
    pub(crate) task: Option<u64>,
}

impl LogRun {
    pub(super) async fn check_location(&self) -> nokv_backup::Result<()> {
        let Some(task) = self.task else { return Ok(()) };
        self.storage.check_log_task(self.history, task).await
    }

    /// Writes `draft`, whose files are uploaded, and leaves the beginning of the next segment in its place.
    pub(crate) async fn write_segment(&self, draft: &mut Draft) -> nokv_backup::Result<Segment> {
        self.check_location().await?;
        self.storage.write_segment_with(self.history, self.run, &draft.segment, &draft.extension).await?;
        if let Some(task) = self.task {
            self.storage.advance_log(self.history, task, draft.segment.to).await?;
        }
        // Commits above the checkpoint are not delivered again, so the next segment names their files too.
        let Segment { to, files, breaks, .. } = &draft.segment;
        let files = files.iter().filter(|file| file.commit_ts_max > *to).cloned().collect();
        let breaks = breaks.iter().filter(|known| known.timestamp > *to).cloned().collect();
        draft.extension.deletions.retain(|known| known.timestamp > *to);
        let next = Segment { from: *to, to: *to, files, breaks };
        Ok(std::mem::replace(&mut draft.segment, next))
    }
}

/// The next segment so far.
#[derive(Debug, Default)]
pub(crate) struct Draft {
    pub(crate) segment: Segment,
    pub(crate) extension: Extension,
}

impl Draft {
    pub(crate) fn after(checkpoint: u64) -> Self {
        Self { segment: Segment { from: checkpoint, to: checkpoint, ..Segment::default() }, ..Self::default() }
    }

    /// The timestamp of the earliest break.
    pub(crate) fn break_ts(&self) -> Option<u64> {
        self.segment.breaks.iter().map(|it| it.timestamp).min()
    }

    /// A feed that subscribes again reports a break again, and no longer knows whether it was a deletion.
    fn add_break(&mut self, new: Break, is_deletion: bool) {
        let is_known = |it: &Break| {
            it.timestamp == new.timestamp && it.start == new.start && it.end == new.end && it.after <= new.after
        };
        if !self.segment.breaks.iter().any(is_known) {
            self.extension.deletions.extend(is_deletion.then(|| new.clone()));
            self.segment.breaks.push(new);
        }
    }

    /// Retention relies on the deletions, but only cluster version 0.4 can restore through one.
    pub(crate) fn restrict_to(&mut self, version: Version) {
        self.extension.deletions.retain(|_| version.enables(Feature::RangeHistory));
    }

    /// Adds the files and breaks of `other`.
    pub(super) fn add(&mut self, other: Self) {
        self.segment.files.extend(other.segment.files);
        for new in other.segment.breaks {
            let is_deletion = other.extension.deletions.contains(&new);
            self.add_break(new, is_deletion);
        }
    }

    /// Removes the files and breaks, and returns them encoded. Such results can be concatenated.
    pub(super) fn take_encoded(&mut self) -> Vec<u8> {
        let Self { segment, extension } = std::mem::replace(self, Self::after(self.segment.to));
        [Segment { from: 0, to: 0, ..segment }.encode_to_vec(), extension.encode_to_vec()].concat()
    }

    pub(super) fn decode(encoded: &[u8]) -> Result<Self, prost::DecodeError> {
        Ok(Self { segment: Segment::decode(encoded)?, extension: Extension::decode(encoded)? })
    }
}

/// What the uploads of one node share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meter {
    rate: BackupRate,
    metrics: LogMetrics,
    /// When the rate allows the next upload. Locked during one.
    next_upload: Arc<Mutex<Option<Instant>>>,
}

impl Meter {
    pub(crate) fn new(rate: BackupRate, metrics: LogMetrics) -> Self {
        Self { rate, metrics, next_upload: Arc::default() }
    }
}

/// Turns a feed into data files.
#[derive(Debug)]
pub(crate) struct LogFiles {
    changes: Changes,
    pub(crate) run: LogRun,
    pub(crate) meter: Meter,
    /// Its `to` is the feed's resolved timestamp.
    pub(crate) draft: Draft,
    /// The changes that are not uploaded yet.
    pub(crate) file: DataFile,
    pub(super) file_number: u64,
}

impl LogFiles {
    /// For a feed of the changes after `from`.
    pub(crate) fn new(changes: Changes, run: LogRun, from: u64) -> Self {
        let (changes, draft) = (changes.without_receipts(), Draft::after(from));
        Self { changes, run, meter: Meter::default(), draft, file: DataFile::default(), file_number: 0 }
    }

    /// Takes in the next event. Dropping the future loses nothing.
    pub(crate) async fn read(&mut self) -> nokv_client::Result<()> {
        let event = self.changes.next().await?;
        let is_deletion = matches!(event, ChangeEvent::RangeDeleted { .. });
        match event {
            ChangeEvent::Resolved(resolved) => self.draft.segment.to = resolved.0,
            ChangeEvent::Change(Change { key, value, start_ts, commit_ts, .. }) => self.file.push(&match value {
                Some(value) => Record::put(key, value, start_ts.0, commit_ts.0),
                None => Record::delete(key, start_ts.0, commit_ts.0),
            }),
            ChangeEvent::RangeDeleted { range, timestamp } | ChangeEvent::Invalidated { range, timestamp } => {
                let (ScanRange { start, end }, after) = (range, self.draft.segment.to);
                self.draft.add_break(Break { start, end, after, timestamp: timestamp.0 }, is_deletion);
            }
            _ => return Err(nokv_client::Error::Protocol("the change feed sent an unexpected event".to_owned())),
        }
        Ok(())
    }

    /// Uploads the changes so far. After an error they are kept.
    pub(crate) async fn upload(&mut self) -> nokv_backup::Result<()> {
        if self.file.is_empty() {
            return Ok(());
        }
        let mut next_upload = self.meter.next_upload.lock().await;
        sleep_until(next_upload.unwrap_or_else(Instant::now)).await;
        self.run.check_location().await?;
        // An upload that failed may still complete, so its name is not used again.
        self.file_number += 1;
        let (began, name) = (Instant::now(), data_name(self.run.history, self.run.run, self.file_number));
        let (file, key) = (self.file.clone(), self.run.storage.key.clone());
        let finished = crate::blocking::run(move || file.finish(&name, key.as_ref())).await;
        let (info, content) = finished.map_err(|error| Error::Refused(error.to_string()))??;
        self.run.storage.target.put(&info.name, content).await?;
        *next_upload = Some(began + self.meter.rate.time_for(info.data_bytes));
        self.meter.metrics.uploaded_bytes.inc_by(info.size);
        self.draft.segment.files.push(info);
        self.file = DataFile::default();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_deletion_is_reported_once_and_is_an_ordinary_break_until_the_upgrade_is_finished() {
        let (mut share, mut all) = (Draft::default(), Draft::default());
        for (timestamp, is_deletion) in [(2, true), (2, false), (3, false)] {
            share.add_break(Break { timestamp, ..Break::default() }, is_deletion);
            all.add(Draft::decode(&share.take_encoded()).unwrap());
        }
        for (version, deletions) in [(Version::CURRENT, 1), (Version::new(0, 3), 0)] {
            all.restrict_to(version);
            assert_eq!((all.segment.breaks.len(), all.extension.deletions.len()), (2, deletions));
        }
    }
}

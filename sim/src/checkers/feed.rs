//! The model of the change feed: every commit record and range deletion that any replica applies. A subscriber, and
//! the files of a log backup, must show exactly these.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use nokv_client::{Change, ChangeEvent, ScanRange};
use nokv_engine::{Cf, WriteOp, WriteOps, raft_keys};
use nokv_percolator::{Key, WriteKind, WriteRecord};
use nokv_raftstore::marks::RegionMarks;

/// By user key and commit timestamp: the start timestamp, and the value unless it is a deletion.
pub type Commits = BTreeMap<(Bytes, u64), (u64, Option<Bytes>)>;

/// What has been applied.
#[derive(Debug, Default)]
pub struct History {
    /// Puts and deletions.
    pub commits: Commits,
    /// Commit timestamps by start timestamp, also of transactions whose values a range deletion has removed.
    pub outcomes: BTreeMap<u64, u64>,
    large_values: BTreeMap<Vec<u8>, Bytes>,
    /// By history number and first key: the end of the range.
    range_deletions: BTreeMap<(u64, Bytes), Bytes>,
    /// The history numbers of all range deletions, also of those that found only locks.
    pub deleted_at: BTreeSet<u64>,
}

/// What one subscriber has received, over all its resumptions.
#[derive(Debug, Default)]
pub struct Received {
    /// Its keys.
    pub range: ScanRange,
    /// Where it began.
    pub from: u64,
    /// Its last resolved timestamp.
    pub resolved: u64,
    /// Its changes.
    pub commits: Commits,
    /// Ranges that it was told to be deleted or invalid, with their timestamps.
    pub ranges: Vec<(ScanRange, u64)>,
    last_transaction: (u64, u64),
}

/// Whether `key` lies in `range`.
pub fn contains(range: &ScanRange, key: &[u8]) -> bool {
    range.start.as_ref() <= key && (range.end.is_empty() || key < range.end.as_ref())
}

impl History {
    /// Takes in the operations that a replica of `region` applies.
    pub fn apply(&mut self, region: u64, operations: &[u8]) {
        let mut history = 0;
        for op in WriteOps::new(operations).flatten() {
            match op {
                WriteOp::Put { cf: Cf::Default, key, value } => {
                    self.large_values.insert(key.to_vec(), Bytes::copy_from_slice(value));
                }
                WriteOp::Put { cf: Cf::Write, key, value } => drop(self.commit(key, value)),
                WriteOp::Put { cf: Cf::Raft, key, value } if *key == raft_keys::marks_key(region) => {
                    history = RegionMarks::decode(value).map_or(0, |marks| marks.history);
                }
                WriteOp::DeleteRange { cf, start, end } => {
                    self.deleted_at.insert(history);
                    if cf == Cf::Write {
                        let [start, end] = [start, end].map(|bound| Bytes::from(Key::first_from(bound)));
                        self.range_deletions.insert((history, start), end);
                    }
                }
                _ => {}
            }
        }
    }

    fn commit(&mut self, versioned: &[u8], record: &[u8]) -> Option<()> {
        let ((key, commit_ts), record) = (Key::split_ts(versioned).ok()?, WriteRecord::decode(record).ok()?);
        if record.kind != WriteKind::Rollback {
            self.outcomes.entry(record.start_ts.0).or_insert(commit_ts.0);
        }
        let large = || self.large_values.get(&Key::from_encoded(key.to_vec()).append_ts(record.start_ts)).cloned();
        let value = match record.kind {
            WriteKind::Put => Some(record.short_value.map(Bytes::copy_from_slice).or_else(large)?),
            WriteKind::Delete => None,
            WriteKind::Lock | WriteKind::Rollback => return None,
        };
        self.commits.insert((Key::decode_encoded(key).ok()?.into(), commit_ts.0), (record.start_ts.0, value));
        Some(())
    }

    /// Compares what was received up to its resolved timestamp with what was applied.
    ///
    /// # Errors
    /// A change that was made up or is missing, a range deletion that was not reported, or a range that was
    /// invalidated without one, as it is after a commit below a resolved timestamp.
    pub fn check(&self, received: &Received) -> Result<(), String> {
        let Received { range, from, resolved, commits, ranges, .. } = received;
        let is_due = |key: &[u8], ts: u64| contains(range, key) && *from < ts && ts <= *resolved;
        let is_reported = |key: &[u8], ts: u64| ranges.iter().any(|(range, at)| contains(range, key) && *at >= ts);
        if let Some((id, change)) = commits.iter().find(|(id, change)| self.commits.get(*id) != Some(change)) {
            return Err(format!("{id:?} was received as {change:?}, but applied as {:?}", self.commits.get(id)));
        }
        if let Some((range, at)) = ranges.iter().find(|(_, at)| !self.deleted_at.contains(at)) {
            return Err(format!("invalidated at {at} without a range deletion: {range:?}"));
        }
        let is_deleted = |key: &Bytes| self.range_deletions.iter().any(|((_, start), end)| start <= key && key < end);
        for id @ (key, commit_ts) in self.commits.keys() {
            if is_due(key, *commit_ts) && !commits.contains_key(id) && !(is_reported(key, 0) && is_deleted(key)) {
                return Err(format!("{id:?} is missing from ({from}, {resolved}]"));
            }
        }
        for ((history, start), end) in &self.range_deletions {
            let deleted = self.commits.range((start.clone(), 0)..).take_while(|((key, _), _)| key < end);
            let mut earlier = deleted.map(|(id, _)| id).filter(|(_, commit_ts)| commit_ts < history);
            if let Some((key, _)) = earlier.find(|(key, _)| is_due(key, *history) && !is_reported(key, *history)) {
                return Err(format!("the range deletion of {key:?} at {history} is missing from ({from}, {resolved}]"));
            }
        }
        Ok(())
    }
}

impl Received {
    /// Nothing yet of `range` above `from`.
    pub fn new(range: ScanRange, from: u64) -> Self {
        Self { range, from, resolved: from, ..Self::default() }
    }

    /// Takes in an event.
    ///
    /// # Errors
    /// It is out of order, or outside the range.
    pub fn take(&mut self, event: ChangeEvent) -> Result<(), String> {
        match event {
            ChangeEvent::Change(change) => return self.change(change),
            ChangeEvent::Transaction(changes) => {
                let id = changes.first().map_or((0, 0), |first| (first.commit_ts.0, first.start_ts.0));
                if id <= self.last_transaction || changes.iter().any(|it| (it.commit_ts.0, it.start_ts.0) != id) {
                    return Err(format!(
                        "transaction {id:?} follows {:?}, or has changes of others",
                        self.last_transaction
                    ));
                }
                self.last_transaction = id;
                return changes.into_iter().try_for_each(|change| self.change(change));
            }
            ChangeEvent::Resolved(resolved) if resolved.0 > self.resolved => self.resolved = resolved.0,
            ChangeEvent::RangeDeleted { range, timestamp } | ChangeEvent::Invalidated { range, timestamp } => {
                self.ranges.push((range, timestamp.0));
            }
            other => return Err(format!("{other:?} follows the resolved timestamp {}", self.resolved)),
        }
        Ok(())
    }

    fn change(&mut self, Change { key, value, start_ts, commit_ts, .. }: Change) -> Result<(), String> {
        if commit_ts.0 <= self.resolved || !contains(&self.range, &key) {
            return Err(format!("{key:?} at {commit_ts} in {:?}, which is resolved to {}", self.range, self.resolved));
        }
        let is_new = self.commits.insert((key.clone(), commit_ts.0), (start_ts.0, value)).is_none();
        let has_later = self.commits.range((key.clone(), commit_ts.0 + 1)..=(key.clone(), u64::MAX)).next().is_some();
        if is_new && has_later && !self.ranges.iter().any(|(range, _)| contains(range, &key)) {
            return Err(format!("{key:?} at {commit_ts} follows a later change of the key"));
        }
        Ok(())
    }
}

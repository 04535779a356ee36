//! Copying the key space, several ranges of each store at a time. A range is asked for from its start until it is done,
//! so splits, merges and moves need no attention. Ranges whose history number has changed meanwhile are copied again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::stream::FuturesUnordered;
use nokv_backup::{Part, RawDigest, Run, gaps, is_before_end, overlap};
use nokv_client::jobs::{KeyRange, Walk};
use nokv_engine::failpoint;
use nokv_proto::nokvpb::{BackupProgress, ExportRangeRequest};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::{Instant, sleep};

use super::coordinator::{Coordinator, Result};
use super::{BackupError, Leaders};

/// A planted bug: raw keys are only in full backups.
pub const INCREMENT_WITHOUT_RAW_KEYS: &str = "backup: no raw keys in an incremental backup";

/// Ranges that are copied at once from each store.
const RANGES_MAX: usize = 8;
/// How often ranges are copied again, so that constant range deletions cannot keep a backup from ending. A part is
/// valid with the history number of its own view in any case: the next backup sees a later one.
const REPEATS_MAX: usize = 3;

type Range = (Vec<u8>, Vec<u8>);

/// The copying of one backup by one coordinator.
pub(super) struct Copy<'a> {
    coordinator: &'a Coordinator<'a>,
    run: &'a Run,
    /// A timestamp that tells this coordinator's files from those of others, and orders them.
    label: u64,
    sequence: AtomicU64,
    /// The parent's history numbers, by the key from which they apply.
    parent_history: BTreeMap<Vec<u8>, u64>,
    /// The digests of the raw keys in the parent's chain, likewise; empty if raw keys are not compared.
    parent_raw: BTreeMap<Vec<u8>, RawDigest>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    parts: BTreeMap<Vec<u8>, Part>,
    unrecorded: Vec<Part>,
    /// The files of all parts that were ever in `parts`.
    files: BTreeSet<String>,
    /// Start timestamps of the transactions that were pushed above the backup's timestamp.
    pushed: BTreeSet<u64>,
    progress: BackupProgress,
}

impl State {
    fn insert(&mut self, part: Part) {
        if let Some(file) = &part.file {
            self.files.insert(file.name.clone());
            self.progress.records += file.records;
            self.progress.bytes += file.size;
        }
        self.parts.insert(part.start.clone(), part);
    }
}

/// Cuts ranges at `bounds`.
fn cut(ranges: Vec<Range>, bounds: &BTreeSet<Vec<u8>>) -> Vec<KeyRange> {
    let mut pieces = Vec::new();
    for (mut start, end) in ranges {
        for bound in bounds.range(start.clone()..).take_while(|bound| is_before_end(bound, &end)) {
            if *bound != start {
                pieces.push((std::mem::replace(&mut start, bound.clone()), bound.clone()));
            }
        }
        pieces.push((start, end));
    }
    pieces.into_iter().map(|(start, end)| KeyRange { start_key: start.into(), end_key: end.into() }).collect()
}

impl<'a> Copy<'a> {
    /// Begins with the recorded parts whose files exist.
    pub(super) async fn resume(
        coordinator: &'a Coordinator<'a>,
        run: &'a Run,
        label: u64,
        compares_raw: bool,
    ) -> Result<Self> {
        let (storage, id) = (&coordinator.storage, run.timestamp);
        let mut state = State::default();
        (state.progress.id, state.progress.parent) = (id, run.parent);
        (coordinator.report)(&state.progress);
        let mut parent_history = BTreeMap::new();
        if run.parent != 0 {
            let mut parts = coordinator.stored(|| storage.manifest(run.parent)).await?.parts;
            parts.dedup_by_key(|part| part.history);
            parent_history.extend(parts.into_iter().map(|part| (part.start, part.history)));
        }
        let parent_raw = match run.parent {
            _ if !compares_raw || failpoint::is_on(INCREMENT_WITHOUT_RAW_KEYS) => BTreeMap::new(),
            0 => BTreeMap::from([Default::default()]),
            parent => coordinator.stored(|| storage.chain(parent)).await?.raw_digests(),
        };
        let recorded = coordinator.stored(|| storage.progress(id)).await?;
        let existing = coordinator.stored(|| storage.data_files(id)).await?;
        let exists = |part: &Part| part.file.as_ref().is_none_or(|file| existing.contains(&file.name));
        recorded.into_values().filter(exists).for_each(|part| state.insert(part));
        Ok(Self {
            coordinator,
            run,
            label,
            sequence: AtomicU64::new(0),
            parent_history,
            parent_raw,
            state: Mutex::new(state),
        })
    }

    /// Returns parts that cover the key space and are all recorded, and the names of all files that ever were.
    pub(super) async fn run(self) -> Result<(Vec<Part>, BTreeSet<String>)> {
        let copied = tokio::select! {
            biased;
            copied = self.copy_until_stable() => copied,
            error = self.keep() => Err(error),
        };
        if copied.is_err() {
            // It saves work on resuming, if the location still takes it.
            let _ = self.record().await;
        }
        copied?;
        self.coordinator.stored(|| self.record()).await?;
        let state = self.state.into_inner();
        Ok((state.parts.into_values().collect(), state.files))
    }

    async fn copy_until_stable(&self) -> Result<()> {
        for repeat in 0..=REPEATS_MAX {
            let leaders = self.coordinator.retry(&|_| {}, |_| self.coordinator.cluster.leaders()).await?;
            let mut bounds: BTreeSet<_> = leaders.0.keys().map(|start| start.to_vec()).collect();
            bounds.extend(self.parent_history.keys().chain(self.parent_raw.keys()).cloned());
            let all = cut(vec![Range::default()], &bounds);
            let missing = cut(gaps(self.state.lock().parts.values()), &bounds);
            let ranges = all.len().max(missing.len()) as u64;
            self.report(|progress| (progress.ranges, progress.ranges_done) = (ranges, ranges - missing.len() as u64));
            self.walk(missing, &leaders, false).await?;
            if repeat < REPEATS_MAX {
                self.walk(all, &leaders, true).await?;
            }
            if gaps(self.state.lock().parts.values()).is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Each store has a walk of its own, so that none waits for another.
    async fn walk(&self, ranges: Vec<KeyRange>, leaders: &Leaders, history_only: bool) -> Result<()> {
        let (mut shares, walks) = (BTreeMap::<_, Vec<_>>::new(), FuturesUnordered::new());
        for range in ranges {
            shares.entry(leaders.store_at(&range.start_key)).or_default().push(range);
        }
        for share in shares.into_values() {
            walks.push(Walk::new(share, RANGES_MAX, move |range, _| self.step(range, history_only)).run());
        }
        walks.try_collect().await
    }

    /// Copies the beginning of a range, or only discards the parts there whose history number is not the current one.
    async fn step(&self, range: KeyRange, history_only: bool) -> Result<((), Option<Bytes>)> {
        let on_error = |error: &BackupError| self.report(|progress| progress.waiting_for = error.to_string());
        let export = |failures| self.export(&range.start_key, &range.end_key, history_only, failures);
        let part = self.coordinator.retry(&on_error, export).await?;
        let resume_key = (part.end != range.end_key).then(|| Bytes::from(part.end.clone()));
        if history_only {
            self.discard_outdated(&part);
        } else {
            let mut state = self.state.lock();
            state.unrecorded.push(part.clone());
            state.insert(part);
        }
        self.report(|progress| {
            progress.waiting_for.clear();
            progress.ranges_done += u64::from(resume_key.is_none() && !history_only);
        });
        Ok(((), resume_key))
    }

    /// The next part of a range.
    async fn export(&self, start: &[u8], end: &[u8], history_only: bool, failures: usize) -> Result<Part> {
        let Coordinator { cluster, location, storage, .. } = self.coordinator;
        let request = ExportRangeRequest {
            cluster_id: self.run.cluster_id,
            location: location.clone(),
            region_id: 0,
            start: start.to_vec().into(),
            end: end.to_vec().into(),
            timestamp: self.run.timestamp,
            since: self.run.parent,
            since_history: self.parent_history.range(..=start.to_vec()).next_back().map_or(0, |(_, &number)| number),
            coordinator: self.label,
            sequence: self.sequence.fetch_add(1, Ordering::Relaxed),
            history_only,
            probe: String::new(),
            verify_file: Bytes::new(),
            raw_digest: self.parent_raw.range(..=start.to_vec()).next_back().map(|(_, digest)| digest.0),
            bypass_locks: self.state.lock().pushed.iter().copied().collect(),
        };
        let response = cluster.export(request, failures).await?;
        if response.safe_point != 0 {
            return Err(BackupError::HoldLost { id: self.run.timestamp });
        }
        // A part that covers everything and has no file is empty too.
        if response.part.is_empty() && !response.locks.is_empty() {
            let pushed = cluster.resolve(response.locks, self.run.timestamp).await?;
            self.state.lock().pushed.extend(pushed);
            return Err(BackupError::Unavailable("waiting for a transaction to end".to_owned()));
        }
        let is_valid = |part: &Part| part.start == start && overlap(part.range(), (start, end)) == Some(part.range());
        let part = Part::decode(response.part).ok().filter(is_valid);
        let part = part.ok_or_else(|| BackupError::Failed("a node has exported another range".to_owned()))?;
        if part.file.as_ref().is_some_and(|file| file.encrypted != storage.key.is_some()) {
            return Err(BackupError::Failed("all nodes must have the same --backup-key-file, or none".to_owned()));
        }
        Ok(part)
    }

    fn discard_outdated(&self, current: &Part) {
        let mut state = self.state.lock();
        let first = state.parts.range(..=current.start.clone()).next_back().map(|(start, _)| start.clone());
        let near = state.parts.range(first.unwrap_or_default()..).map(|(_, part)| part);
        let outdated: Vec<_> = near
            .take_while(|part| is_before_end(&part.start, &current.end))
            .filter(|part| part.history != current.history && overlap(part.range(), current.range()).is_some())
            .map(|part| part.start.clone())
            .collect();
        for start in outdated {
            if let Some(file) = state.parts.remove(&start).and_then(|part| part.file) {
                state.progress.records -= file.records;
                state.progress.bytes -= file.size;
            }
        }
    }

    /// Records progress and renews the hold, until that fails.
    async fn keep(&self) -> BackupError {
        let (timing, mut renewed) = (self.coordinator.timing, Instant::now());
        loop {
            sleep(timing.record).await;
            // After a failure the parts go with the next record.
            let _ = self.record().await;
            if renewed.elapsed() >= timing.renew {
                renewed = Instant::now();
                if let Err(error) = self.coordinator.renew(self.run).await {
                    return error;
                }
            }
        }
    }

    async fn record(&self) -> nokv_backup::Result<()> {
        let parts = self.state.lock().unrecorded.clone();
        let count = parts.len();
        if count > 0 {
            let label = format!("{:016x}-{:016x}", self.label, self.sequence.fetch_add(1, Ordering::Relaxed));
            self.coordinator.storage.record_progress(self.run.timestamp, &label, parts).await?;
            self.state.lock().unrecorded.drain(..count);
        }
        Ok(())
    }

    fn report(&self, change: impl FnOnce(&mut BackupProgress)) {
        let mut state = self.state.lock();
        change(&mut state.progress);
        (self.coordinator.report)(&state.progress);
    }
}

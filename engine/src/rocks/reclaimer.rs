//! A thread that returns the disk space of deleted data while the store is idle. RocksDB flushes and compacts only as
//! more is written, and counts a deletion by its own size, not by the size of what it hides.
//!
//! ```text
//!   idle ─► flush ─► wait for older views ─► compact where deletions may hide a tenth ─► rewrite blob files ─► rest
//! ```
//!
//! What a deletion hides can only be estimated. After a pass that freed little the thread rests, twice as long each
//! time, unless many more deletions arrive.
//!
//! Under load, RocksDB's own compactions free the space in tables. The thread then only looks after blob files; see
//! `blob_garbage.rs`.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rocksdb::{FlushOptions, properties};

use super::blob_garbage::Cutoffs;
use super::compact::{Compactor, GAIN_BYTES_MIN, GAIN_SHARE};
use super::engine::RocksEngine;
use super::tables::{Slice, Span, slices};
use crate::{Cf, Error, Result};

/// The families whose deletions hide something on disk. Locks hardly ever get there.
const FAMILIES: [Cf; 4] = [Cf::Default, Cf::Write, Cf::Raw, Cf::RawV2];
/// A store is idle if less than this is written in one interval.
const IDLE_BYTES_MAX: u64 = 256 << 10;
/// Cost of a pass apart from its compactions: its flush leads to compactions of RocksDB's own.
const PASS_BYTES: u64 = 16 << 20;
/// After a pass that freed little, one interval of rest for so many bytes of its cost; and the longest rest.
const REST_BYTES: u64 = 2 << 20;
const REST_INTERVALS_MAX: u64 = 600;
/// A rest ends when this many times the deletions of the last pass have arrived.
const WAKING_FACTOR: u64 = 4;
/// Number of deletions of single keys that a range deletion counts as.
const RANGE_DELETIONS: u64 = 1_000;
/// Number of range deletions that are remembered one by one. Beyond it, each family's become one.
const RANGES_MAX: usize = 1_024;

/// What writers report, and the thread if it was started. The thread ends when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Reclaimer {
    written: Arc<Written>,
    /// See [`Compactor::cutoffs`].
    pub(super) cutoffs: Arc<Mutex<Cutoffs>>,
    thread: Mutex<Option<(Sender<()>, JoinHandle<()>)>>,
}

/// Writes since the database was opened.
#[derive(Debug, Default)]
struct Written {
    bytes: AtomicU64,
    deletions: AtomicU64,
    /// Range deletions that have not been compacted.
    ranges: Mutex<Vec<(Cf, Span)>>,
}

/// The deletions of one batch.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    count: u64,
    ranges: Vec<(Cf, Span)>,
}

impl Deletions {
    pub(super) fn add_key(&mut self, cf: Cf) {
        self.count += u64::from(FAMILIES.contains(&cf));
    }

    pub(super) fn add_range(&mut self, cf: Cf, start: &[u8], end: &[u8]) {
        if FAMILIES.contains(&cf) {
            self.count += RANGE_DELETIONS;
            self.ranges.push((cf, Span::new(start, end)));
        }
    }
}

impl Written {
    fn remember(&self, more: Vec<(Cf, Span)>) {
        let mut ranges = self.ranges.lock();
        ranges.extend(more);
        if ranges.len() > RANGES_MAX {
            let around = |cf: Cf| {
                let spans = || ranges.iter().filter(|(of, _)| *of == cf).map(|(_, span)| span);
                Some((cf, Span::new(spans().map(|span| &span.first).min()?, spans().map(|span| &span.last).max()?)))
            };
            *ranges = FAMILIES.into_iter().filter_map(around).collect();
        }
    }

    /// Forgets the parts of the range deletions `known` that are in a span of `cf` that was `compacted`, and returns
    /// the other parts. No range of `cf` may begin before that span.
    fn forget(&self, known: Vec<(Cf, Span)>, cf: Cf, compacted: &Span) -> Vec<(Cf, Span)> {
        let mut ranges = self.ranges.lock();
        let beyond = (!compacted.last.is_empty()).then(|| Span::new(&[compacted.last.as_slice(), &[0]].concat(), &[]));
        let (trimmed, mut left): (Vec<_>, Vec<_>) = known.into_iter().partition(|(of, _)| *of == cf);
        for range in trimmed {
            if let Some(index) = ranges.iter().position(|it| *it == range) {
                ranges.remove(index);
                let rest = beyond.as_ref().and_then(|beyond| range.1.intersection(beyond)).map(|rest| (cf, rest));
                ranges.extend(rest.clone());
                left.extend(rest);
            }
        }
        left
    }
}

impl Reclaimer {
    /// Notes a batch that RocksDB has taken.
    pub(super) fn note(&self, bytes: usize, deletions: Deletions) {
        self.written.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if !deletions.ranges.is_empty() {
            self.written.remember(deletions.ranges);
        }
        if deletions.count > 0 {
            self.written.deletions.fetch_add(deletions.count, Ordering::SeqCst);
        }
    }

    /// Ends the thread and waits for it. Cancel RocksDB's background work first, or a compaction is waited for.
    pub(super) fn stop(&self) {
        let Some((stop, thread)) = self.thread.lock().take() else { return };
        drop(stop);
        // If it panicked, its message is on the process's error stream.
        let _ = thread.join();
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.stop();
    }
}

impl RocksEngine {
    /// Starts a thread that returns the disk space of deleted data whenever less than 256 KiB is written in an
    /// `interval`, for which a second is right. The space of large values is also returned under load. The thread ends
    /// with the engine. A second call does nothing.
    ///
    /// # Errors
    /// [`Error::Disk`] if the system cannot start a thread.
    pub fn reclaim_when_idle(&self, interval: Duration) -> Result<()> {
        let mut running = self.shared.reclaimer.thread.lock();
        if running.is_some() {
            return Ok(());
        }
        let (stop, stopped) = channel();
        let written = Arc::clone(&self.shared.reclaimer.written);
        let worker = Worker { compactor: self.compactor(), written, stopped, interval, under_load: Cell::default() };
        let thread = std::thread::Builder::new().name("rocks-reclaim".to_owned()).spawn(move || {
            worker.run();
        });
        let thread = thread.map_err(|error| Error::Disk(format!("cannot start a thread to reclaim space: {error}")))?;
        *running = Some((stop, thread));
        Ok(())
    }
}

/// The thread. Its methods return `None` when it is to end.
struct Worker {
    compactor: Compactor,
    written: Arc<Written>,
    stopped: Receiver<()>,
    interval: Duration,
    under_load: Cell<NextSlice>,
}

/// The next compaction of deleted ranges under load.
#[derive(Default)]
struct NextSlice {
    /// The number of intervals to wait, which keeps the compactions at `REST_BYTES` per interval.
    rest: u64,
    /// The range deletions to compact, and a sequence number that is not below any of theirs.
    ranges: Vec<(Cf, Span)>,
    sequence: u64,
}

/// Outcome of a pass.
#[derive(Debug, Default)]
struct Pass {
    /// Size of what it rewrote, apart from blob files, whose gain is known beforehand.
    cost_bytes: u64,
    lacked_room: bool,
}

impl Worker {
    fn run(&self) -> Option<()> {
        self.recall_ranges();
        // The state at the last pass, and the deletions that were flushed by then.
        let (mut seen, mut flushed, mut rest) = (None, 0, 0);
        loop {
            self.wait_until_idle()?;
            let deletions = self.deletions();
            let state = Some((deletions, self.sum(properties::CURRENT_SUPER_VERSION_NUMBER)));
            if state == seen {
                continue;
            }
            let (before, new) = (self.data_bytes(), deletions - flushed);
            let pass = self.pass(new > 0)?;
            if !pass.lacked_room {
                (seen, flushed) = (state, deletions);
            }
            if pass.cost_bytes == 0 && !pass.lacked_room {
                continue;
            }
            let is_gain = before.saturating_sub(self.data_bytes()) * GAIN_SHARE >= pass.cost_bytes.max(PASS_BYTES);
            let wanted = (2 * rest).max(pass.cost_bytes.max(PASS_BYTES) / REST_BYTES);
            rest = if is_gain { 0 } else { wanted.min(REST_INTERVALS_MAX) };
            for _ in 0..rest {
                if self.deletions() - deletions > WAKING_FACTOR * new {
                    break;
                }
                self.pause()?;
            }
        }
    }

    fn pass(&self, has_new_deletions: bool) -> Option<Pass> {
        let mut pass = Pass::default();
        let has_tables_with_work = |cf: Cf| self.next_slice(cf, &[]).is_some();
        let has_blobs_with_work =
            |cf: Cf| self.compactor.blobs(cf).are_worth_rewriting() || self.compactor.has_small_blob_files(cf);
        if has_new_deletions || FAMILIES.into_iter().any(|cf| has_blobs_with_work(cf) || has_tables_with_work(cf)) {
            if self.compactor.room_bytes() <= self.sum(properties::CUR_SIZE_ALL_MEM_TABLES) {
                return Some(Pass { lacked_room: true, ..pass });
            }
            // Ranges that are deleted from here on are left for the next pass.
            let known = self.written.ranges.lock().clone();
            let sequence = self.compactor.db.latest_sequence_number();
            // All families, since a write-ahead log stays until each has flushed its part.
            let families: Vec<_> = Cf::ALL.into_iter().filter_map(|cf| self.compactor.family(cf)).collect();
            // An error ends all writing, and the next write reports it.
            self.compactor.db.flush_cfs_opt(&families, &FlushOptions::default()).ok()?;
            pass.cost_bytes = PASS_BYTES;
            self.wait_for_views(sequence)?;
            for cf in FAMILIES {
                self.compact_deletions(cf, &known, &mut pass)?;
                if has_blobs_with_work(cf) {
                    let goes_on = || self.wait_until_idle().is_some();
                    pass.lacked_room |= !self.compactor.rewrite_blobs(cf, &Span::default(), goes_on);
                }
            }
        }
        self.wait_until_idle()?;
        self.compactor.merge_small_files();
        Some(pass)
    }

    /// Compacts the slices of `cf` in which deletions may hide enough, from the first key to the last. Forgets the
    /// `known` range deletions in them.
    fn compact_deletions(&self, cf: Cf, known: &[(Cf, Span)], pass: &mut Pass) -> Option<()> {
        let mut done: Vec<(Cf, Span)> = Vec::new();
        let mut from = Vec::new();
        while self.next_slice(cf, &from).is_some() {
            self.wait_until_idle()?;
            // RocksDB's own compactions may have done it meanwhile.
            let Some(Slice { span, bytes, .. }) = self.next_slice(cf, &from) else { break };
            if !self.compactor.has_room_for(cf, &span) {
                pass.lacked_room = true;
            } else {
                self.compactor.compact_tables(cf, &span);
                pass.cost_bytes += bytes;
                done.extend(known.iter().filter(|(of, it)| *of == cf && it.intersection(&span).is_some()).cloned());
            }
            if span.last.is_empty() {
                break;
            }
            from = span.last;
        }
        let mut ranges = self.written.ranges.lock();
        for range in known.iter().filter(|range| done.contains(range)) {
            if let Some(index) = ranges.iter().position(|it| it == range) {
                ranges.remove(index);
            }
        }
        Some(())
    }

    /// The first slice of `cf` that ends behind `from` and is worth compacting.
    fn next_slice(&self, cf: Cf, from: &[u8]) -> Option<Slice> {
        let (family, blob_bytes) = (self.compactor.family(cf)?, self.compactor.blobs(cf).bytes);
        let ranges = self.written.ranges.lock().clone();
        let in_tables = |span: &Span| -> u64 {
            let range = [rocksdb::Range::new(&span.first, &span.last)];
            self.compactor.db.get_approximate_sizes_cf(family, &range).into_iter().sum()
        };
        let is_worth_it = |slice: &Slice| {
            let deleted = ranges.iter().filter(|(of, _)| *of == cf);
            let deleted = deleted.filter_map(|(_, span)| span.intersection(&slice.span));
            // A few keys may stand for any amount of large values.
            let by_ranges = deleted.fold(0u64, |sum, span| sum.saturating_add(in_tables(&span) + blob_bytes));
            let hidden = slice.hidden_bytes(blob_bytes).saturating_add(by_ranges);
            hidden >= GAIN_BYTES_MIN.max(slice.bytes / GAIN_SHARE)
        };
        let is_ahead = |slice: &Slice| slice.span.last.is_empty() || slice.span.last.as_slice() > from;
        slices(&self.compactor.tables(cf)).into_iter().filter(is_ahead).find(is_worth_it)
    }

    /// Notes the range deletions that an earlier process left in level 0, by the bounds of their tables.
    fn recall_ranges(&self) {
        for cf in FAMILIES {
            let Some(family) = self.compactor.family(cf) else { continue };
            let figures = self.compactor.db.property_value_cf(family, "rocksdb.aggregated-table-properties-at-level0");
            if figures.ok().flatten().is_none_or(|figures| figures.contains("# range deletions=0;")) {
                continue;
            }
            let tables = self.compactor.tables(cf).into_iter().filter(|table| table.level == 0 && table.deletions > 0);
            self.written.remember(tables.map(|table| (cf, Span { first: table.first, last: table.last })).collect());
        }
    }

    /// Waits until no view is older than `sequence`: a compaction keeps what a view can see.
    fn wait_for_views(&self, sequence: u64) -> Option<()> {
        loop {
            self.wait_until_idle()?;
            if !self.has_view_before(sequence) {
                return Some(());
            }
        }
    }

    fn has_view_before(&self, sequence: u64) -> bool {
        self.compactor.number(Cf::Default, "rocksdb.oldest-snapshot-sequence") < sequence
            && self.compactor.number(Cf::Default, properties::NUM_SNAPSHOTS) > 0
    }

    /// Waits for an interval in which little is written, and at whose end RocksDB does not compact.
    fn wait_until_idle(&self) -> Option<()> {
        while self.pause()? || self.compactor.number(Cf::Default, properties::NUM_RUNNING_COMPACTIONS) > 0 {}
        Some(())
    }

    /// Waits for one interval, and then does the work that is due under load. Returns true if the store was busy.
    fn pause(&self) -> Option<bool> {
        let before = self.written.bytes.load(Ordering::Relaxed);
        (self.stopped.recv_timeout(self.interval) == Err(RecvTimeoutError::Timeout)).then_some(())?;
        let is_busy = self.written.bytes.load(Ordering::Relaxed) - before >= IDLE_BYTES_MAX;
        if is_busy {
            self.under_load.set(self.compact_under_load(self.under_load.take()));
        }
        FAMILIES.into_iter().for_each(|cf| self.compactor.adjust_blob_collection(cf, is_busy));
        Some(is_busy)
    }

    /// Compacts one slice of tables in which a range deletion may hide large values, and plans the next compaction. New
    /// range deletions wait until the planned ones are done, so that no range starves.
    fn compact_under_load(&self, next: NextSlice) -> NextSlice {
        let Some((cf, lowest)) = next.ranges.iter().min_by_key(|(_, span)| &span.first).cloned() else {
            let mut ranges = self.written.ranges.lock().clone();
            let with_blobs: Vec<_> = FAMILIES.into_iter().filter(|cf| self.compactor.may_hide_blobs(*cf)).collect();
            ranges.retain(|(cf, _)| with_blobs.contains(cf));
            let sequence = self.compactor.db.latest_sequence_number();
            return NextSlice { rest: next.rest.saturating_sub(1), ranges, sequence };
        };
        let is_behind = || Cf::ALL.into_iter().any(|cf| self.compactor.write_pressure(cf).percent > 0);
        if next.rest > 0 || self.has_view_before(next.sequence) || is_behind() {
            return NextSlice { rest: next.rest.saturating_sub(1), ..next };
        }
        let Some((slice, bytes)) = self.compactor.compact_slice_at(cf, &lowest.first) else { return next };
        let rest = bytes.max(PASS_BYTES) / REST_BYTES;
        NextSlice { rest, ranges: self.written.forget(next.ranges, cf, &slice), sequence: next.sequence }
    }

    fn deletions(&self) -> u64 {
        self.written.deletions.load(Ordering::SeqCst)
    }

    fn data_bytes(&self) -> u64 {
        let blobs: u64 = FAMILIES.into_iter().map(|cf| self.compactor.blobs(cf).bytes).sum();
        blobs + self.sum(properties::LIVE_SST_FILES_SIZE) + self.sum(properties::CUR_SIZE_ALL_MEM_TABLES)
    }

    fn sum(&self, property: &properties::PropName) -> u64 {
        FAMILIES.into_iter().map(|cf| self.compactor.number(cf, property)).sum()
    }
}

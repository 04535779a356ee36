//! Garbage collection by itself: each store looks through the regions that it leads whenever the safe point has risen,
//! a bounded turn at a time, and never for more than a share of the time.
//!
//! ```text
//!   safe point risen? ──► each region led here ──► quiet by its summaries? ── yes ──► nothing
//!                                                        │ no
//!                                                        ▼
//!                         turn: look, propose a batch ──► rest ──► turn … end of the region
//! ```
//!
//! What goes is replicated as an ordinary write, so that replicas stay equal byte by byte, and any of them can be held
//! against the others. Turns run off the request threads, and read only the ranges whose summaries allow for garbage.
//! Beyond a small budget, they skip ranges with little garbage. Afterwards the worker reads what has no summary yet, in
//! followers too, so that a new leader need not read its whole region.
//!
//! | file | what |
//! | --- | --- |
//! | `known.rs` | which regions were collected at this safe point |
//! | `ended.rs` | raw keys that have ended by themselves, which depend on no safe point |
//! | `metrics.rs` | what is counted |
//!
//! Invariants: an idle store does nothing but look at one number from time to time; a failure ends the region's turn
//! and nothing else, since it comes up again.

mod ended;
mod known;
mod metrics;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use nokv_engine::{Engine, KeyRange, Wanted, summarize};
use nokv_percolator::{GcPosition, Timestamp};
use nokv_raftstore::{RegionExt as _, RegionStatus, Role};
use tokio::time::{Instant, sleep};

use self::ended::Ended;
pub use self::ended::EndedOptions;
use self::known::Known;
pub use self::metrics::GcMetrics;
use crate::executor::{ExecuteError, Executor, GcEffort, GcTurn};

/// The number of turns that a visit may spend on little garbage. A small store therefore keeps no garbage at all.
const THOROUGH_TURNS_MAX: u64 = 4;

/// How garbage collection goes about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GcOptions {
    /// How often it is looked whether the safe point has risen.
    pub poll: Duration,
    /// How often all regions are gone through although it has not: leaderships may have come.
    pub revisit: Duration,
    /// The largest share of the time in which a turn is under way, in percent; 100 = no rest.
    pub busy_percent: u32,
    /// Records that a turn looks at.
    pub records_max: usize,
    /// Bytes of a turn's batch, about.
    pub batch_bytes_max: usize,
}

impl Default for GcOptions {
    fn default() -> Self {
        Self {
            poll: Duration::from_secs(1),
            revisit: Duration::from_secs(60),
            busy_percent: 25,
            records_max: 8_192,
            batch_bytes_max: 128 << 10,
        }
    }
}

/// Removes the garbage of the regions that a store leads.
pub struct GcWorker<E: Engine> {
    executor: Executor<E>,
    options: GcOptions,
    metrics: Arc<GcMetrics>,
    known: Known,
    /// The safe point of the last visit, and when that was.
    visited: Option<(Timestamp, Instant)>,
    ended: Ended,
    /// When it was last looked which regions have raw keys that ended.
    looked_for_ended: Option<Instant>,
}

impl<E: Engine> GcWorker<E> {
    /// A worker on the regions of `executor`; one for a store.
    pub fn new(executor: Executor<E>, options: GcOptions, metrics: Arc<GcMetrics>) -> Self {
        Self {
            executor,
            options,
            metrics,
            known: Known::default(),
            visited: None,
            ended: Ended::default(),
            looked_for_ended: None,
        }
    }

    /// The same, removing raw keys that have ended at other times.
    pub fn with_ended(mut self, options: EndedOptions) -> Self {
        self.ended.options = options;
        self
    }

    /// Runs until the task is aborted.
    pub async fn run(mut self) {
        loop {
            sleep(self.options.poll).await;
            if self.looked_for_ended.is_none_or(|when| when.elapsed() >= self.options.revisit) {
                self.remove_ended().await;
                self.looked_for_ended = Some(Instant::now());
            }
            self.visit().await;
        }
    }

    /// Goes through the regions, if there is a reason to.
    pub async fn visit(&mut self) {
        let safe_point = self.executor.safe_point();
        self.metrics.safe_point_is(safe_point);
        let is_due = match self.visited {
            Some((last, when)) => safe_point != last || when.elapsed() >= self.options.revisit,
            None => true,
        };
        if safe_point.is_zero() || !is_due {
            return;
        }
        let regions = self.executor.raftstore().regions();
        self.known.keep_only(&regions);
        let thorough_records_max = THOROUGH_TURNS_MAX.saturating_mul(self.options.records_max as u64);
        let mut budget = if self.executor.raftstore().is_any_disk_low() { u64::MAX } else { thorough_records_max };
        let due: Vec<_> = regions
            .iter()
            .filter(|status| status.state.role == Role::Leader && !self.known.is_collected(status, safe_point))
            .filter_map(|status| Some((status, self.effort(status, safe_point, &mut budget)?)))
            .collect();
        for (done, (status, effort)) in due.iter().enumerate() {
            self.metrics.regions_due.set(i64::try_from(due.len() - done).unwrap_or(i64::MAX));
            // It is tried again with the next visit: the leader, the range or the load is another one now.
            if self.gc(status, safe_point, *effort).await.is_err() {
                self.metrics.given_up.inc();
            }
        }
        self.metrics.regions_due.set(0);
        self.visited = Some((safe_point, Instant::now()));
        self.summarize(&regions, safe_point).await;
    }

    /// Chooses [`GcEffort::All`] if the records to read fit into `budget`, and subtracts them. Returns `None` if there
    /// is nothing to read. Reads no data, and does not wake the region.
    fn effort(&self, status: &RegionStatus, safe_point: Timestamp, budget: &mut u64) -> Option<GcEffort> {
        let (view, range) = (self.executor.raftstore().engine().view(), status.state.region.range());
        let mut runs = Wanted::Garbage(safe_point.0).runs(&view, range).peekable();
        runs.peek()?;
        match runs.try_fold(*budget, |left, run| left.checked_sub(run.records())) {
            Some(left) => {
                *budget = left;
                Some(GcEffort::All)
            }
            None => Wanted::MuchGarbage(safe_point.0).runs(&view, range).next().map(|_| GcEffort::Worthwhile),
        }
    }

    /// Reads the ranges that have no summary, until the next visit is due.
    async fn summarize(&self, regions: &[RegionStatus], safe_point: Timestamp) {
        let (engine, started) = (self.executor.raftstore().engine(), Instant::now());
        for status in regions {
            let range = status.state.region.range();
            let mut next = Some(range.start.to_vec());
            while let Some(start) = next {
                if self.executor.safe_point() != safe_point || started.elapsed() >= self.options.revisit {
                    return;
                }
                let (began, records_max) = (Instant::now(), self.options.records_max as u64);
                let (view, end) = (engine.view(), range.end.to_vec());
                if Wanted::Unsummarized.runs(&view, KeyRange::new(&start, &end)).next().is_none() {
                    tokio::task::coop::consume_budget().await;
                    break;
                }
                let read = crate::blocking::run(move || summarize(&view, KeyRange::new(&start, &end), records_max));
                // The range stays without a summary, so whoever needs its data gets the error.
                let Ok(Ok((seen, rest))) = read.await else {
                    self.metrics.given_up.inc();
                    break;
                };
                next = rest;
                self.metrics.seen.inc_by(seen);
                if seen > 0 {
                    sleep(self.rest_after(began.elapsed())).await;
                }
            }
        }
    }

    /// Removes the raw keys that have ended some time ago, from regions that may have any.
    pub async fn remove_ended(&mut self) {
        for status in self.ended.due(&self.executor) {
            let next_end_ms = self.remove_ended_of(&status).await;
            self.ended.looked_through(&status, next_end_ms);
        }
    }

    /// Turn by turn; returns when the next of the keys ends that are left.
    async fn remove_ended_of(&self, status: &RegionStatus) -> Result<u64, ExecuteError> {
        let bounds = (self.options.records_max.max(1), self.options.batch_bytes_max.max(1));
        let mut turn = self.ended.begin(&self.executor, status, bounds);
        let mut next_end_ms = u64::MAX;
        loop {
            let began = Instant::now();
            let result = self.executor.remove_ended(&mut turn).await?;
            self.metrics.seen.inc_by(result.seen);
            self.metrics.removed.inc_by(result.removed);
            next_end_ms = next_end_ms.min(result.next_end_ms.unwrap_or(u64::MAX));
            if result.is_done {
                return Ok(next_end_ms);
            }
            sleep(self.rest_after(began.elapsed())).await;
        }
    }

    /// Removes a region's garbage, turn by turn, except where it is being restored.
    async fn gc(&mut self, status: &RegionStatus, safe_point: Timestamp, effort: GcEffort) -> Result<(), ExecuteError> {
        let region = &status.state.region;
        let mut turn = GcTurn {
            region: region.region_id(),
            version: region.epoch().version,
            safe_point,
            position: GcPosition::default(),
            is_safe_point_logged: false,
            records_max: self.options.records_max.max(1),
            batch_bytes_max: self.options.batch_bytes_max.max(1),
        };
        let marks = self.executor.raftstore().restore_marks(turn.region).unwrap_or_default();
        let (mut parts, mut last_restore) = (marks.open_parts(region.range()), None);
        while let Some(&part) = parts.last() {
            let began = Instant::now();
            // A position within a key's versions is invalid once a restore has replaced them.
            let restore = self.executor.raftstore().restore_marks(turn.region).map(|marks| marks.finished);
            if std::mem::replace(&mut last_restore, restore) != restore {
                turn.position = GcPosition::default();
            }
            let result = self.executor.gc_within(&mut turn, Some(part), effort).await?;
            self.metrics.seen.inc_by(result.seen);
            self.metrics.removed.inc_by(result.removed);
            self.metrics.batch_bytes.inc_by(result.batch_bytes);
            if result.seen > 0 {
                sleep(self.rest_after(began.elapsed())).await;
            }
            if result.is_done {
                parts.pop();
            }
        }
        if effort == GcEffort::All {
            self.known.collected(status, safe_point);
        }
        self.metrics.regions.inc();
        Ok(())
    }

    fn rest_after(&self, worked: Duration) -> Duration {
        let percent = self.options.busy_percent.clamp(1, 100);
        worked * (100 - percent) / percent
    }
}

impl<E: Engine> fmt::Debug for GcWorker<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GcWorker").field("options", &self.options).finish_non_exhaustive()
    }
}

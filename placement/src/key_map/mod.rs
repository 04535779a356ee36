//! The key map: the load of the key space over time, for the dashboard's heat map.
//!
//! ```text
//!   loads of all regions ──▶ a column of at most 512 rows ──▶ 5 s ──▶ 1 min ──▶ 15 min ──▶ dropped
//!                                                     kept for 15 min    1 day     1 week
//! ```
//!
//! * `column.rs`: one interval; which neighbours share a row. `picture.rs`: columns drawn over today's regions.
//!
//! Invariants: no two columns overlap in time; merging rows or columns keeps the total load; the map takes at most
//! [`BYTES_MAX`], and gives up its oldest columns to stay below that.

mod column;
mod picture;

use std::collections::VecDeque;

use bytes::Bytes;

use self::column::{Bounds, Column, Load};
pub use self::picture::{Measure, Picture, Window};
use crate::regions::Flow;

/// Interval at which loads are recorded, in milliseconds.
pub const STEP_MS: u64 = 5_000;
/// Most rows of a column or a picture.
pub const ROWS_MAX: usize = 512;
/// Most memory of a key map.
pub const BYTES_MAX: usize = 32 << 20;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
/// The age up to which the two finer resolutions are kept, and the width of the columns that replace them.
const FOLDS: [(u64, u64); 2] = [(15 * MINUTE_MS, MINUTE_MS), (DAY_MS, 15 * MINUTE_MS)];
const KEPT_MS: u64 = 7 * DAY_MS;

/// Load by time and key range.
#[derive(Debug, Default)]
pub struct KeyMap {
    /// By resolution, the finest first; each with its oldest column first.
    tiers: [VecDeque<Column>; 3],
    bounds: Bounds,
}

impl KeyMap {
    /// Records the loads of the step that ended last. `starts` are the first keys of all regions, ascending, and
    /// `flows` their loads. A second call within one step is ignored.
    pub fn record(&mut self, now_ms: u64, starts: &[Bytes], flows: &[Flow]) {
        let start_ms = (now_ms - now_ms % STEP_MS).saturating_sub(STEP_MS);
        if starts.is_empty() || self.columns().next_back().is_some_and(|last| start_ms < last.time.end) {
            return;
        }
        let loads: Vec<Load> = flows.iter().map(|flow| Measure::ALL.map(|measure| measure.of(*flow))).collect();
        let [fine, minutes, quarters] = &mut self.tiers;
        fine.push_back(Column::new(start_ms..start_ms + STEP_MS, STEP_MS, starts, &loads, &mut self.bounds));
        let [to_minutes, to_quarters] = FOLDS;
        fold(fine, minutes, to_minutes, now_ms, starts, &mut self.bounds);
        fold(minutes, quarters, to_quarters, now_ms, starts, &mut self.bounds);
        while self.bytes() > BYTES_MAX || self.columns().next().is_some_and(|it| it.time.end + KEPT_MS < now_ms) {
            let Some(oldest) = self.tiers.iter_mut().rev().find_map(VecDeque::pop_front) else { break };
            self.bounds.release(oldest);
        }
    }

    /// The time of the oldest data, in milliseconds.
    pub fn since_ms(&self) -> Option<u64> {
        self.columns().next().map(|column| column.time.start)
    }

    /// Its memory.
    pub fn bytes(&self) -> usize {
        self.bounds.bytes() + self.tiers.iter().map(|tier| tier.capacity() * size_of::<Column>()).sum::<usize>()
    }

    /// Oldest first.
    fn columns(&self) -> impl DoubleEndedIterator<Item = &Column> {
        self.tiers.iter().rev().flatten()
    }
}

/// Replaces the columns of `finer` that are older than `age_ms` by their means over `width_ms`.
fn fold(
    finer: &mut VecDeque<Column>,
    coarser: &mut VecDeque<Column>,
    (age_ms, width_ms): (u64, u64),
    now_ms: u64,
    starts: &[Bytes],
    bounds: &mut Bounds,
) {
    while let Some(oldest) = finer.front() {
        let start_ms = oldest.time.start - oldest.time.start % width_ms;
        let time = start_ms..start_ms + width_ms;
        if now_ms < time.end + age_ms {
            return;
        }
        let count = finer.partition_point(|column| column.time.start < time.end);
        let parts: Vec<Column> = finer.drain(..count).collect();
        coarser.push_back(Column::mean_of(&parts, time, starts, bounds));
        parts.into_iter().for_each(|part| bounds.release(part));
    }
}

#[cfg(test)]
mod tests;

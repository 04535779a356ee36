//! A part of the key map as a grid. Its rows are today's regions, or equally many of them each. The load of a range
//! that has been split since is spread evenly over its parts.

use std::ops::Range;

use bytes::Bytes;

use super::{KeyMap, ROWS_MAX, STEP_MS};
use crate::regions::Flow;

/// Most columns of a picture, apart from one that rounding adds.
const COLUMNS_MAX: u64 = 360;
/// Widths of a picture's columns, in steps. The last is enough for a week.
const WIDTHS: [u64; 9] = [1, 2, 6, 12, 24, 60, 180, 360, 720];

/// What a picture shows, per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Bytes written.
    BytesWritten,
    /// Records written.
    KeysWritten,
    /// Bytes read.
    BytesRead,
    /// Keys looked up.
    KeysRead,
}

impl Measure {
    pub(super) const ALL: [Self; 4] = [Self::BytesWritten, Self::KeysWritten, Self::BytesRead, Self::KeysRead];

    pub(super) fn of(self, flow: Flow) -> f32 {
        (match self {
            Self::BytesWritten => flow.write_bytes,
            Self::KeysWritten => flow.records,
            Self::BytesRead => flow.read_bytes,
            Self::KeysRead => flow.lookups,
        }) as f32
    }
}

/// The part of the map that is asked for. What lies beyond the map is left out.
#[derive(Clone, Debug)]
pub struct Window {
    /// In milliseconds.
    pub time: Range<u64>,
    /// Positions of regions in key order.
    pub regions: Range<usize>,
    /// What to show.
    pub measure: Measure,
}

/// Load by time and region.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Picture {
    /// Start of the first column, in milliseconds.
    pub from_ms: u64,
    /// Width of each column, in milliseconds.
    pub step_ms: u64,
    /// The positions of each row's regions.
    pub rows: Vec<Range<usize>>,
    /// The mean load of each row. A column is empty if nothing was recorded in its time.
    pub columns: Vec<Vec<f32>>,
}

impl KeyMap {
    /// Draws a window of the map over the regions that begin at `starts`, which are ascending.
    pub fn picture(&self, window: &Window, starts: &[Bytes]) -> Picture {
        let rows = rows_of(window.regions.start..window.regions.end.min(starts.len()));
        let from_ms = window.time.start.max(self.since_ms().unwrap_or(u64::MAX));
        let to_ms = window.time.end.min(self.columns().next_back().map_or(0, |last| last.time.end));
        if to_ms <= from_ms || rows.is_empty() {
            return Picture { rows, step_ms: STEP_MS, ..Picture::default() };
        }
        let widths = WIDTHS.iter().map(|steps| steps * STEP_MS);
        let least_ms = (to_ms - from_ms).div_ceil(COLUMNS_MAX);
        let step_ms = widths.filter(|width| *width >= least_ms).min().unwrap_or(least_ms);
        let from_ms = from_ms - from_ms % step_ms;
        let count = (to_ms - from_ms).div_ceil(step_ms);
        // For each column of the picture: the recorded time, and the loads multiplied by it.
        let mut sums = vec![(0.0, vec![0.0; rows.len()]); count as usize];
        for column in self.columns().filter(|it| from_ms < it.time.end && it.time.start < from_ms + count * step_ms) {
            let mut values = vec![0.0; rows.len()];
            for (regions, load) in column.over(starts) {
                let value = load.get(window.measure as usize).copied().unwrap_or_default();
                spread(f64::from(value), &regions, &rows, &mut values);
            }
            let density = column.recorded_ms as f64 / (column.time.end - column.time.start) as f64;
            for ((recorded, sum), start_ms) in sums.iter_mut().zip((0..).map(|index| from_ms + index * step_ms)) {
                let shared_ms = column.time.end.min(start_ms + step_ms).saturating_sub(column.time.start.max(start_ms));
                if shared_ms > 0 {
                    let weight = shared_ms as f64 * density;
                    *recorded += weight;
                    sum.iter_mut().zip(&values).for_each(|(sum, value)| *sum += value * weight);
                }
            }
        }
        let mean = |(recorded, sum): (f64, Vec<f64>)| {
            sum.into_iter().filter(|_| recorded > 0.0).map(|sum| (sum / recorded) as f32).collect()
        };
        Picture { from_ms, step_ms, rows, columns: sums.into_iter().map(mean).collect() }
    }
}

/// Rows of equally many regions, apart from the last.
fn rows_of(regions: Range<usize>) -> Vec<Range<usize>> {
    let (each, end) = (regions.len().div_ceil(ROWS_MAX).max(1), regions.end);
    regions.step_by(each).map(|first| first..(first + each).min(end)).collect()
}

/// Adds to each row its share of the `value` of `regions`.
fn spread(value: f64, regions: &Range<usize>, rows: &[Range<usize>], values: &mut [f64]) {
    let first = rows.partition_point(|row| row.end <= regions.start);
    for (row, sum) in rows.iter().zip(values).skip(first).take_while(|(row, _)| row.start < regions.end) {
        let shared = row.end.min(regions.end) - row.start.max(regions.start);
        *sum += value * shared as f64 / regions.len() as f64;
    }
}

//! The load of one interval by key range. Neighbouring regions share a row, except where the load changes most
//! steeply, so a hot region keeps a row of its own.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::ROWS_MAX;

/// Per second, in the order of `Measure::ALL`.
pub(super) type Load = [f32; 4];

/// Memory of a stored key beside its bytes: its handles, its allocations and its place in the set.
const KEY_OVERHEAD_BYTES: usize = 128;

/// A key range, which ends where the next row starts.
#[derive(Debug)]
struct Row {
    start: Arc<Bytes>,
    load: Load,
}

#[derive(Debug)]
pub(super) struct Column {
    /// In milliseconds.
    pub(super) time: Range<u64>,
    /// How much of that time was recorded. Loads are means over this part.
    pub(super) recorded_ms: u64,
    rows: Box<[Row]>,
}

impl Column {
    /// A column of the regions that begin at `starts`. It must be given back by [`Bounds::release`].
    pub(super) fn new(time: Range<u64>, recorded_ms: u64, starts: &[Bytes], loads: &[Load], to: &mut Bounds) -> Self {
        let mut cuts = steepest_changes(loads).into_iter().peekable();
        let mut rows: Vec<Row> = Vec::with_capacity(cuts.len() + 1);
        for (position, (start, load)) in starts.iter().zip(loads).enumerate() {
            let is_cut = cuts.next_if_eq(&position).is_some();
            match rows.last_mut().filter(|_| !is_cut) {
                Some(row) => add(&mut row.load, load, 1.0),
                None => rows.push(Row { start: to.share(start), load: *load }),
            }
        }
        to.bytes += size_of_val(rows.as_slice());
        Self { time, recorded_ms, rows: rows.into() }
    }

    /// The mean of `parts`, each weighted by its recorded time.
    pub(super) fn mean_of(parts: &[Column], time: Range<u64>, starts: &[Bytes], to: &mut Bounds) -> Self {
        let recorded_ms = parts.iter().map(|part| part.recorded_ms).sum();
        let mut loads = vec![Load::default(); starts.len()];
        for part in parts {
            for (regions, load) in part.over(starts) {
                let share = part.recorded_ms as f32 / recorded_ms as f32 / regions.len() as f32;
                loads.get_mut(regions).into_iter().flatten().for_each(|sum| add(sum, load, share));
            }
        }
        Self::new(time, recorded_ms, starts, &loads, to)
    }

    /// Each row that has a load, with the positions of the regions that it overlaps today: at least one.
    pub(super) fn over<'a>(&'a self, starts: &'a [Bytes]) -> impl Iterator<Item = (Range<usize>, &'a Load)> {
        let loaded = self.rows.iter().enumerate().filter(|(_, row)| row.load != Load::default());
        loaded.map(move |(index, row)| {
            let first = starts.partition_point(|start| *start <= *row.start).saturating_sub(1);
            let next = self.rows.get(index + 1);
            let end = next.map_or(starts.len(), |next| starts.partition_point(|start| *start < *next.start));
            (first..end.max(first + 1), &row.load)
        })
    }
}

fn add(sum: &mut Load, load: &Load, share: f32) {
    sum.iter_mut().zip(load).for_each(|(sum, value)| *sum += value * share);
}

/// The positions at which a new row begins, ascending. Square roots are compared, so that the noise of a busy range
/// does not outweigh the edge of a quiet one.
fn steepest_changes(loads: &[Load]) -> Vec<usize> {
    let mut peaks = [f32::MIN_POSITIVE; 4];
    loads.iter().for_each(|load| peaks.iter_mut().zip(load).for_each(|(peak, value)| *peak = peak.max(*value)));
    let change = |left: &Load, right: &Load| {
        let of_measure = |((left, right), peak): ((&f32, &f32), f32)| (left.sqrt() - right.sqrt()).abs() / peak.sqrt();
        left.iter().zip(right).zip(peaks).map(of_measure).fold(0.0, f32::max)
    };
    let changes = loads.iter().zip(loads.iter().skip(1)).map(|(left, right)| change(left, right));
    let mut changes: Vec<(f32, usize)> = changes.zip(1..).filter(|(change, _)| *change > 0.0).collect();
    if changes.len() >= ROWS_MAX {
        changes.select_nth_unstable_by(ROWS_MAX - 1, |a, b| b.0.total_cmp(&a.0));
        changes.truncate(ROWS_MAX - 1);
    }
    let mut cuts: Vec<usize> = changes.into_iter().map(|(_, position)| position).collect();
    cuts.sort_unstable();
    cuts
}

/// The keys at which the rows of all columns start, each stored once.
#[derive(Debug, Default)]
pub(super) struct Bounds {
    keys: BTreeSet<Arc<Bytes>>,
    bytes: usize,
}

impl Bounds {
    /// Memory of the keys and of the rows.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn release(&mut self, column: Column) {
        self.bytes -= size_of_val(&*column.rows);
        for row in column.rows {
            // The row and the set are its last owners.
            if Arc::strong_count(&row.start) == 2 {
                self.keys.remove(&row.start);
                self.bytes -= row.start.len() + KEY_OVERHEAD_BYTES;
            }
        }
    }

    fn share(&mut self, key: &Bytes) -> Arc<Bytes> {
        if let Some(known) = self.keys.get(key) {
            return known.clone();
        }
        // A copy, because a region's bounds share the memory of the whole message that reported them.
        let key = Arc::new(Bytes::copy_from_slice(key));
        self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        self.keys.insert(key.clone());
        key
    }
}

//! What the list of a column family's tables says about compaction: where deletions may hide much, and where small
//! tables have piled up. Pure: the list is an argument.

use std::collections::BTreeSet;

use rocksdb::LiveFile;

/// Size of the tables of the last level that are compacted together. RocksDB's own compactions wait meanwhile.
const SLICE_BYTES: u64 = 32 << 20;
/// Size assumed for a deleted value that may be in a blob file: RocksDB does not report it.
const BLOB_BYTES_ASSUMED: u64 = 4 << 20;
/// A file below this size is small.
pub(super) const SMALL_BYTES: u64 = 1 << 20;
/// Number of small files from which on they are merged.
pub(super) const SMALL_FILES_MAX: u64 = 16;

/// A table file.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    pub(super) level: i32,
    pub(super) bytes: u64,
    /// Puts and deletions; 0 if RocksDB has not read the table's properties since it was opened.
    pub(super) entries: u64,
    pub(super) deletions: u64,
}

impl From<LiveFile> for Table {
    fn from(file: LiveFile) -> Self {
        Self {
            first: file.start_key.unwrap_or_default(),
            last: file.end_key.unwrap_or_default(),
            level: file.level,
            bytes: file.size as u64,
            entries: file.num_entries,
            deletions: file.num_deletions,
        }
    }
}

/// The keys from `first` to `last`, both included. An empty bound is open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
}

impl Span {
    pub(super) fn new(first: &[u8], last: &[u8]) -> Self {
        Self { first: first.to_vec(), last: last.to_vec() }
    }

    /// The keys that are in both, if there are any.
    pub(super) fn intersection(&self, other: &Self) -> Option<Self> {
        let first = self.first.as_slice().max(other.first.as_slice());
        let last = [&self.last, &other.last].into_iter().filter(|last| !last.is_empty()).min();
        let last = last.map_or([].as_slice(), Vec::as_slice);
        (last.is_empty() || first <= last).then(|| Self::new(first, last))
    }
}

/// A span that one compaction takes, with its share of the tables of all levels.
#[derive(Clone, Debug, Default)]
pub(super) struct Slice {
    pub(super) span: Span,
    pub(super) bytes: u64,
    /// Size of the tables whose entries are counted.
    counted_bytes: u64,
    puts: u64,
    deletions: u64,
}

impl Slice {
    /// Estimated size of what its deletions of single keys hide, in a family with `blob_bytes` in blob files.
    pub(super) fn hidden_bytes(&self, blob_bytes: u64) -> u64 {
        let in_tables = self.deletions.saturating_mul(self.counted_bytes) / self.puts.max(1);
        in_tables.min(self.bytes) + blob_bytes.min(self.deletions.saturating_mul(BLOB_BYTES_ASSUMED))
    }
}

/// Cuts all keys into slices, in order, between tables of the last level.
pub(super) fn slices(tables: &[Table]) -> Vec<Slice> {
    let last_level = tables.iter().map(|table| table.level).max().filter(|level| *level > 0);
    let mut bottom: Vec<_> = tables.iter().filter(|table| Some(table.level) == last_level).collect();
    bottom.sort_by(|one, other| one.first.cmp(&other.first));
    // The last slice is open.
    bottom.pop();
    let (mut slices, mut first, mut bytes) = (Vec::new(), Vec::new(), 0);
    for table in bottom {
        bytes += table.bytes;
        if bytes >= SLICE_BYTES {
            slices.push(Slice { span: Span::new(&first, &table.last), ..Slice::default() });
            (first, bytes) = ([table.last.as_slice(), &[0]].concat(), 0);
        }
    }
    slices.push(Slice { span: Span::new(&first, &[]), ..Slice::default() });
    for table in tables {
        let index_of = |key: &Vec<u8>| slices.partition_point(|slice| slice.span.first <= *key).saturating_sub(1);
        let indexes = index_of(&table.first)..=index_of(&table.last);
        let touched = slices.get_mut(indexes).unwrap_or_default();
        let count = touched.len() as u64;
        for slice in touched {
            slice.bytes += table.bytes / count;
            slice.counted_bytes += if table.entries == 0 { 0 } else { table.bytes / count };
            slice.puts += table.entries.saturating_sub(table.deletions) / count;
            slice.deletions += table.deletions.div_ceil(count);
        }
    }
    slices
}

/// Free space that compacting `span` may need. RocksDB goes down level by level. Each step takes whole tables, and all
/// tables of the next level under them, and deletes them only at its end.
pub(super) fn room_needed(tables: &[Table], span: &Span) -> u64 {
    let levels: BTreeSet<i32> = tables.iter().map(|table| table.level).collect();
    let within = |level: i32, span: &Span| -> Vec<&Table> {
        let touches = |table: &Table| span.intersection(&Span::new(&table.first, &table.last)).is_some();
        // Tables of level 0 overlap, and pull each other in.
        tables.iter().filter(|table| table.level == level && (level == 0 || touches(table))).collect()
    };
    let step = |level: &i32| {
        let mut taken = within(*level, span);
        let bounds = taken.iter().map(|table| &table.first).min().zip(taken.iter().map(|table| &table.last).max());
        if let (Some((first, last)), Some(next)) = (bounds, levels.range(level + 1..).next()) {
            let wider = Span::new(first, last);
            taken.extend(within(*next, &wider));
        }
        taken.iter().map(|table| table.bytes).sum()
    };
    levels.iter().map(step).max().unwrap_or_default()
}

/// The first span with many small tables side by side that can be merged by rewriting at most `bytes_max`.
pub(super) fn small_tables(tables: &[Table], bytes_max: u64) -> Option<Span> {
    let mut in_order: Vec<_> = tables.iter().collect();
    in_order.sort_by(|one, other| one.first.cmp(&other.first));
    in_order.split(|table| table.bytes >= SMALL_BYTES).find_map(|run| {
        let mut bytes = 0;
        let fits = |table: &&&Table| {
            bytes += table.bytes;
            bytes <= bytes_max / 2
        };
        let run: Vec<_> = run.iter().take_while(fits).collect();
        if (run.len() as u64) < SMALL_FILES_MAX {
            return None;
        }
        let span = Span::new(&run.first()?.first, run.iter().map(|table| &table.last).max()?);
        let touched = tables.iter().filter(|table| table.first <= span.last && table.last >= span.first);
        (touched.map(|table| table.bytes).sum::<u64>() <= bytes_max).then_some(span)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn table(first: u8, last: u8, level: i32, bytes: u64, entries: u64, deletions: u64) -> Table {
        Table { first: vec![first], last: vec![last], level, bytes, entries, deletions }
    }

    /// Eight tables of 16 MiB, for the keys from 10 to 89.
    fn bottom() -> Vec<Table> {
        (1..=8).map(|number| table(number * 10, number * 10 + 9, 6, 16 * MIB, 16_384, 0)).collect()
    }

    #[test]
    fn every_key_is_in_exactly_one_slice() {
        for tables in [Vec::new(), vec![table(1, 200, 0, 99 * MIB, 5, 0)], bottom()] {
            let slices = slices(&tables);
            for key in (0..=u8::MAX).flat_map(|byte| [vec![byte], vec![byte, 0]]) {
                let holding = slices.iter().filter(|slice| slice.span.intersection(&Span::new(&key, &key)).is_some());
                assert_eq!(holding.count(), 1, "{key:?}");
            }
        }
    }

    #[test]
    fn deletions_count_in_the_slices_that_their_table_touches() {
        let tables = [bottom(), vec![table(31, 48, 0, 0, 1_024, 1_024)]].concat();
        let hidden = |blobs| slices(&tables).iter().map(|slice| slice.hidden_bytes(blobs) / MIB).collect::<Vec<_>>();
        assert_eq!(hidden(0), [0, 1, 0, 0]);
        assert_eq!(hidden(300 * MIB), [0, 301, 0, 0]);
    }

    #[test]
    fn a_wide_table_makes_a_compaction_take_all_tables_under_it() {
        let span = Span::new(&[10], &[29]);
        assert_eq!(room_needed(&bottom(), &span), 32 * MIB);
        assert_eq!(room_needed(&[bottom(), vec![table(11, 88, 0, MIB, 1, 1)]].concat(), &span), 129 * MIB);
        assert_eq!(room_needed(&[bottom(), vec![table(50, 88, 5, MIB, 1, 1)]].concat(), &span), 32 * MIB);
    }

    #[test]
    fn small_tables_are_merged_when_they_are_many_and_it_is_cheap() {
        let small = |count: u8| (100..100 + count).map(|key| table(key, key, 6, 1_000, 1, 0)).collect::<Vec<_>>();
        assert_eq!(small_tables(&[bottom(), small(15)].concat(), 32 * MIB), None);
        assert_eq!(small_tables(&[bottom(), small(16)].concat(), 32 * MIB), Some(Span::new(&[100], &[115])));
        let below = vec![table(90, 200, 0, 64 * MIB, 1, 0)];
        assert_eq!(small_tables(&[below, small(16)].concat(), 32 * MIB), None);
    }
}

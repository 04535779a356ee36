//! Sizes of the levels and tables of [`Cf::Write`], which follow the size of its records on disk: a few bytes without a
//! value, up to kilobytes with one. No fixed size suits both. A large first level holds tens of millions of small
//! records, and each compaction into it takes so long that writes stall. A small one overflows with each flush of large
//! records, which are then rewritten in every level.

use rocksdb::DB;

use super::tables::Table;
use crate::Cf;

/// Approximate number of records in the first level below 0.
const LEVEL_RECORDS: u64 = 1 << 20;
/// Number of tables by which records are judged, and the records that these must have.
const SAMPLE_TABLES: usize = 8;
const SAMPLE_RECORDS_MIN: u64 = 10_000;
/// Number of tables that a call may list on average: RocksDB holds its mutex meanwhile.
const TABLES_PER_CALL: usize = 200;

/// Size of the first level below 0, from which the other sizes follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    pub(super) level_bytes: u64,
}

impl Shape {
    /// A database is opened with this one.
    pub(super) const SMALLEST: Self = Self { level_bytes: 16 << 20 };
    const LARGEST: Self = Self { level_bytes: 256 << 20 };

    /// The shape for the records in the uppermost tables, which are the newest; `None` if they are too few.
    fn of(mut tables: Vec<Table>) -> Option<Self> {
        // Deletions say nothing about the size of records.
        tables.retain(|table| table.deletions < table.entries / 2);
        tables.sort_by_key(|table| table.level);
        tables.truncate(SAMPLE_TABLES);
        let bytes: u64 = tables.iter().map(|table| table.bytes).sum();
        let records: u64 = tables.iter().map(|table| table.entries - table.deletions).sum();
        (records >= SAMPLE_RECORDS_MIN).then(|| {
            let level_bytes = (bytes / records).next_power_of_two().saturating_mul(LEVEL_RECORDS);
            Self { level_bytes }.clamp(Self::SMALLEST, Self::LARGEST)
        })
    }

    pub(super) fn table_bytes(self) -> u64 {
        (self.level_bytes / 4).min(super::families::TABLE_BYTES)
    }

    /// Number of tables in level 0 that are merged at once. Each merge may rewrite the whole first level.
    fn merged_tables(self) -> u64 {
        if self == Self::LARGEST { 8 } else { 4 }
    }
}

/// The shape that a database has.
#[derive(Debug)]
pub(super) struct CommitLevels {
    shape: Shape,
    calls_to_skip: usize,
}

impl CommitLevels {
    pub(super) fn new() -> Self {
        Self { shape: Shape::SMALLEST, calls_to_skip: 0 }
    }

    /// Gives `db` the shape that suits its newest records. With `is_grown`, `growth.rs` has set the size of tables.
    pub(super) fn adjust(&mut self, db: &DB, is_grown: bool) {
        if self.calls_to_skip > 0 {
            self.calls_to_skip -= 1;
            return;
        }
        let (Some(family), Ok(files)) = (db.cf_handle(Cf::Write.name()), db.live_files()) else { return };
        self.calls_to_skip = files.len() / TABLES_PER_CALL;
        let tables = files.into_iter().filter(|file| file.column_family_name == Cf::Write.name()).map(Table::from);
        let Some(shape) = Shape::of(tables.collect()).filter(|shape| *shape != self.shape) else { return };
        let [level, table, merged] =
            [shape.level_bytes, shape.table_bytes(), shape.merged_tables()].map(|number| number.to_string());
        let mut options =
            vec![("max_bytes_for_level_base", level.as_str()), ("level0_file_num_compaction_trigger", merged.as_str())];
        options.extend((!is_grown).then_some(("target_file_size_base", table.as_str())));
        // It fails if the file `OPTIONS` cannot be written, which is never read. The options are in effect by then.
        let _ = db.set_options_cf(family, &options);
        self.shape = shape;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::*;
    use crate::{Engine as _, RocksEngine, RocksOptions, WriteBatch};

    fn tables(count: usize, level: i32, record_bytes: u64) -> Vec<Table> {
        vec![Table { level, bytes: 5_000 * record_bytes, entries: 5_000, ..Table::default() }; count]
    }

    #[test]
    fn the_newest_records_decide() {
        let mib = |parts: &[Vec<Table>]| Shape::of(parts.concat()).map(|shape| shape.level_bytes >> 20);
        assert_eq!(mib(&[tables(100, 6, 7), tables(8, 5, 2_000)]), Some(256));
        assert_eq!(mib(&[tables(100, 6, 2_000), tables(8, 0, 7)]), Some(16));
        let deletions = vec![Table { bytes: 1 << 20, entries: 200_000, deletions: 199_000, ..Table::default() }; 8];
        let unread = vec![Table { bytes: 16 << 20, ..Table::default() }; 8];
        assert_eq!(mib(&[deletions, unread, tables(2, 6, 50)]), Some(64));
        assert_eq!((mib(&[]), mib(&[tables(1, 0, 300)])), (None, None));
    }

    /// True if the options that RocksDB has recorded last are those of the largest shape.
    fn is_largest(directory: &Path) -> bool {
        let names = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
        let newest = names.filter(|name| name.starts_with("OPTIONS-") && !name.contains('.')).max().unwrap();
        let text = std::fs::read_to_string(directory.join(newest)).unwrap();
        let section = text.split("\n[").find(|section| section.starts_with("CFOptions \"write\"")).unwrap();
        ["level_base=268435456\n", "size_base=16777216\n", "num_compaction_trigger=8\n"]
            .iter()
            .all(|line| section.contains(line))
    }

    #[test]
    fn large_records_enlarge_the_levels_while_they_are_written_and_at_the_next_opening() {
        let (directory, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(1));
        let options = RocksOptions { write_buffer_bytes: 1 << 20, ..RocksOptions::default() };
        let engine = RocksEngine::open(directory.path(), &options).unwrap();
        assert!(!is_largest(directory.path()));
        let (mut batch, mut value) = (WriteBatch::new(), [0; 256]);
        for _ in 0..SAMPLE_RECORDS_MIN {
            random.fill(&mut value);
            batch.put(Cf::Write, &random.u64(..).to_be_bytes(), &value);
        }
        for _ in 0..2 {
            engine.write(&batch, false).unwrap();
            engine.flush().unwrap();
        }
        while !is_largest(directory.path()) {
            std::thread::sleep(Duration::from_millis(5));
        }
        drop(engine);
        let _engine = RocksEngine::open(directory.path(), &options).unwrap();
        assert!(is_largest(directory.path()));
    }
}

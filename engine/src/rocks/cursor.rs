//! A cursor on RocksDB. It passes its range to the iterator as bounds, so the iterator never reads beyond the range.
//! Whenever the iterator becomes invalid, the cursor checks its status for an error.

use std::fmt;

use rocksdb::{ColumnFamily, DBRawIterator, ErrorKind, ReadOptions, Snapshot};

use super::error::from_rocks;
use crate::prefix;
use crate::{Cf, Cursor, KeyRange, MemoryCursor, Result};

/// Cursor of a [`RocksView`](crate::RocksView).
#[derive(Debug)]
pub enum RocksCursor<'a> {
    /// A cursor over data in RocksDB.
    Disk(DiskCursor<'a>),
    /// A cursor over the locks in the write-back buffer.
    Memory(MemoryCursor<'a>),
}

/// RocksDB's iterator within a range.
pub struct DiskCursor<'a> {
    iterator: DBRawIterator<'a>,
    /// True if the range is empty. The iterator must not be used then: inverted bounds are undefined in RocksDB.
    is_empty: bool,
    /// If true, RocksDB's `Incomplete` status is not an error; see [`crate::ReadView::impatient_cursor`].
    pub(super) may_give_up: bool,
}

impl<'a> DiskCursor<'a> {
    pub(super) fn new(
        snapshot: &'a Snapshot<'_>,
        family: &ColumnFamily,
        cf: Cf,
        range: KeyRange<'_>,
        mut options: ReadOptions,
    ) -> Self {
        if !range.start.is_empty() {
            options.set_iterate_lower_bound(range.start);
        }
        if !range.end.is_empty() {
            options.set_iterate_upper_bound(range.end);
        }
        // A prefix seek lets RocksDB skip tables that lack the prefix of the target. That is correct only if all keys
        // in the range share the prefix. Seek targets are clamped to the range, so they share it too.
        // `prefix_same_as_start` must stay off, because it takes the prefix of the target before clamping.
        let is_one_prefix = cf == Cf::Write && prefix::is_shared(range.start, range.end);
        options.set_total_order_seek(!is_one_prefix);
        let is_empty = !range.end.is_empty() && range.start >= range.end;
        Self { iterator: snapshot.raw_iterator_cf_opt(family, options), is_empty, may_give_up: false }
    }

    /// Distinguishes the end of the range from an error. The iterator is invalid in both cases.
    fn checked(&self) -> Result<()> {
        if self.iterator.valid() {
            return Ok(());
        }
        match self.iterator.status() {
            Err(error) if self.may_give_up && error.kind() == ErrorKind::Incomplete => Ok(()),
            status => status.map_err(from_rocks),
        }
    }
}

/// Forwards a method call to the disk cursor or the memory cursor.
macro_rules! either {
    ($cursor:expr, $method:ident $(, $argument:expr)?) => {
        match $cursor {
            RocksCursor::Disk(cursor) => cursor.$method($($argument)?),
            RocksCursor::Memory(cursor) => cursor.$method($($argument)?),
        }
    };
}

impl Cursor for RocksCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<()> {
        either!(self, seek, key)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<()> {
        either!(self, seek_for_prev, key)
    }

    fn seek_to_first(&mut self) -> Result<()> {
        either!(self, seek_to_first)
    }

    fn seek_to_last(&mut self) -> Result<()> {
        either!(self, seek_to_last)
    }

    fn next(&mut self) -> Result<()> {
        either!(self, next)
    }

    fn prev(&mut self) -> Result<()> {
        either!(self, prev)
    }

    fn key(&self) -> Option<&[u8]> {
        either!(self, key)
    }

    fn value(&self) -> Option<&[u8]> {
        either!(self, value)
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        either!(self, item)
    }
}

impl Cursor for DiskCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<()> {
        if self.is_empty {
            return Ok(());
        }
        self.iterator.seek(key);
        self.checked()
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<()> {
        if self.is_empty {
            return Ok(());
        }
        self.iterator.seek_for_prev(key);
        self.checked()
    }

    fn seek_to_first(&mut self) -> Result<()> {
        if self.is_empty {
            return Ok(());
        }
        self.iterator.seek_to_first();
        self.checked()
    }

    fn seek_to_last(&mut self) -> Result<()> {
        if self.is_empty {
            return Ok(());
        }
        self.iterator.seek_to_last();
        self.checked()
    }

    fn next(&mut self) -> Result<()> {
        self.iterator.next();
        self.checked()
    }

    fn prev(&mut self) -> Result<()> {
        self.iterator.prev();
        self.checked()
    }

    fn key(&self) -> Option<&[u8]> {
        self.iterator.key()
    }

    fn value(&self) -> Option<&[u8]> {
        self.iterator.value()
    }

    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.iterator.item()
    }
}

impl fmt::Debug for DiskCursor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskCursor").field("key", &self.iterator.key()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;
    use crate::{Engine, ReadView, RocksEngine, RocksOptions, WriteBatch};

    const PRESENT: &[u8] = b"present\0\xfe";
    const ABSENT: &[u8] = b"posent\0\0\xfd";

    /// Looks up the versions of `encoded`. Returns the number of tables skipped by filter, and whether a version
    /// exists.
    fn look_up(engine: &RocksEngine, encoded: &[u8]) -> (u64, bool) {
        let view = engine.view();
        let end = [encoded, &[0xff; 9]].concat();
        let mut perf = PerfContext::default();
        perf.reset();
        let mut cursor = view.cursor(Cf::Write, KeyRange::new(encoded, &end)).unwrap();
        cursor.seek_to_first().unwrap();
        (perf.metric(PerfMetric::BloomSstMissCount), cursor.key().is_some())
    }

    #[test]
    fn the_versions_of_a_key_are_looked_up_through_the_filter() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
        let mut batch = WriteBatch::new();
        for first in *b"az" {
            batch.put(Cf::Write, &[&[first], &PRESENT[1..], b"12345678"].concat(), b"so that the table spans the keys");
        }
        batch.put(Cf::Write, &[PRESENT, b"12345678"].concat(), b"record");
        engine.write(&batch, false).unwrap();
        engine.flush().unwrap();
        set_perf_stats(PerfStatsLevel::EnableCount);
        assert_eq!(look_up(&engine, PRESENT), (0, true));
        assert_eq!(look_up(&engine, ABSENT), (1, false));
    }

    #[test]
    fn the_filter_of_a_table_with_many_keys_is_not_read_again_for_each_of_them() {
        let directory = tempfile::tempdir().unwrap();
        // The filter is 600 KB, which is more than one shard of this cache holds.
        let options = RocksOptions { block_cache_bytes: 1 << 20, bloom_bits_per_key: 100.0, ..RocksOptions::default() };
        let engine = RocksEngine::open(directory.path(), &options).unwrap();
        let mut batch = WriteBatch::new();
        for key in 0..50_000u32 {
            batch.put(Cf::Raw, &key.to_be_bytes(), b"");
        }
        engine.write(&batch, false).unwrap();
        engine.flush().unwrap();
        engine.compact(Cf::Raw, KeyRange::ALL);
        // Reopen the engine, because the filters of new tables stay in memory while it is open.
        drop(engine);
        let engine = RocksEngine::open(directory.path(), &options).unwrap();
        let bytes_read = |key: u32| {
            let mut perf = PerfContext::default();
            perf.reset();
            engine.get(Cf::Raw, &key.to_be_bytes()).unwrap().unwrap();
            perf.metric(PerfMetric::BlockReadByte)
        };
        set_perf_stats(PerfStatsLevel::EnableCount);
        bytes_read(40_000);
        assert_eq!(bytes_read(40_000), 0);
        assert!(bytes_read(1_000) < 32 << 10, "a block of each kind");
    }
}

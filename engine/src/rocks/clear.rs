//! Clearing a range, and ingesting an import in its place.
//!
//! A range deletion hides the keys from every later view; tables that lie wholly in the range are then deleted as
//! files, but only while no view is alive: a view older than the deletion must go on seeing what they hold. In a
//! column family with blob files they are left to compaction.

use rocksdb::properties;

use super::engine::RocksEngine;
use super::error::from_rocks;
use crate::{Cf, Cursor as _, Engine as _, KeyRange, ReadView as _, Result, WriteBatch};

impl RocksEngine {
    pub(super) fn replace(&self, name: &str, clear: &[KeyRange<'_>]) -> Result<()> {
        self.shared.failure.check()?;
        let tables = self.tables_of_import(name)?;
        for range in clear {
            self.clear(*range)?;
        }
        self.take_in(name, &tables, clear)?;
        self.shared.load_locks()?;
        self.shared.sync_wal()
    }

    /// Removes the keys of `range`.
    pub(super) fn clear(&self, range: KeyRange<'_>) -> Result<()> {
        let mut batch = WriteBatch::new();
        let mut cleared = Vec::new();
        for cf in Cf::DATA {
            if let Some(last) = self.last_key(cf, range)? {
                batch.delete_range(cf, range.start, &[last.as_slice(), &[0]].concat());
                cleared.push((cf, last));
            }
        }
        if cleared.is_empty() {
            return Ok(());
        }
        self.write(&batch, false)?;
        // Before tables are taken in, so that no deletion of a lock comes behind theirs.
        self.shared.write_deferred()?;
        let views = self.shared.db.property_int_value(properties::NUM_SNAPSHOTS).map_err(from_rocks)?;
        if views == Some(0) {
            // Locks were deleted one by one: an older table may hold what a deletion in one of these hides.
            for (cf, last) in cleared.iter().filter(|(cf, _)| *cf != Cf::Lock) {
                // RocksDB counts a value in a blob file as dead only when a compaction drops its key.
                if self.cf_statistics(*cf)?.blob_bytes > 0 {
                    continue;
                }
                // Unlike a range deletion, this call includes its upper bound.
                let deleted = self.shared.db.delete_file_in_range_cf(self.shared.family(*cf), range.start, last);
                deleted.map_err(|error| self.shared.failure.remember(from_rocks(error)))?;
            }
        }
        Ok(())
    }

    /// The last key of `cf` within `range`; `None` if there is none.
    fn last_key(&self, cf: Cf, range: KeyRange<'_>) -> Result<Option<Vec<u8>>> {
        let view = self.view();
        let mut cursor = view.cursor(cf, range)?;
        cursor.seek_to_last()?;
        Ok(cursor.key().map(<[u8]>::to_vec))
    }
}

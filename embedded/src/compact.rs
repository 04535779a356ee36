//! Giving disk space back: at once on request, for after a large deletion and before a copy is made,
//! and otherwise by the engine's own thread while the store is idle.

use std::ops::RangeBounds;
use std::time::Duration;

use nokv_engine::{Cf, Engine as _, KeyRange, WriteBatch, raft_keys};

use crate::range::encoded_bounds;
use crate::{Db, Error, Result};

/// Interval over which the engine judges whether the store is idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

impl Db {
    /// The last step of opening to write. Small files are merged here and not in the background, since the programs
    /// that leave them end before a thread gets to it.
    pub(crate) fn reclaiming(self) -> Result<Self> {
        self.store().engine.merge_small_files();
        self.store().engine.reclaim_when_idle(IDLE_INTERVAL)?;
        Ok(self)
    }

    /// Removes old versions and rewrites the files that cover `bounds`, dropping deleted and overwritten data. Needs
    /// temporary disk space for those files, and takes about as long as writing the remaining data. Versions visible to
    /// a snapshot or an open transaction are kept. Values of 4 KiB or more are stored in files that are not ordered by
    /// key: if a tenth of those would still be garbage, they are all rewritten.
    ///
    /// # Errors
    /// [`Error::ReadOnly`], [`Error::Disk`]; damaged data.
    pub fn compact<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> Result<()> {
        self.store().check_process()?;
        if self.store().committer.lock().refusal == Some(Error::ReadOnly) {
            return Err(Error::ReadOnly);
        }
        self.collect_garbage()?;
        // The write-ahead log holds deleted values, too.
        self.store().engine.flush()?;
        let (start, end) = encoded_bounds(bounds);
        for cf in [Cf::Default, Cf::Write] {
            self.store().engine.compact(cf, KeyRange::new(&start, &end));
        }
        // Whether it failed shows with the next write: then the engine takes none any more.
        // This one changes nothing, so it needs no order with commits.
        let mut batch = WriteBatch::new();
        batch.delete(Cf::Raft, &raft_keys::UNUSED_KEY);
        self.store().engine.write(&batch, true)?;
        self.persist()
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::EmbeddedRecord;

    use super::*;

    #[test]
    fn a_compaction_does_not_overwrite_the_bound_of_a_concurrent_commit() {
        let folder = tempfile::tempdir().unwrap();
        let db = Db::open(folder.path()).unwrap();
        db.stop_background_work();
        // What such a commit writes after the compaction has last held the lock of the committer.
        let record = EmbeddedRecord { bound_ms: 7, ..EmbeddedRecord::default() };
        let mut batch = WriteBatch::new();
        record.put(&mut batch);
        db.store().engine.write(&batch, true).unwrap();
        db.compact::<&str>(..).unwrap();
        assert_eq!(EmbeddedRecord::load(&db.store().engine).unwrap(), Some(record));
    }
}

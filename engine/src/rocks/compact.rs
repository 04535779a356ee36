//! Manual compaction, for what RocksDB does only as more is written: dropping what deletions hide, moving the live
//! values out of blob files that hold dead ones, and merging small files.
//!
//! Tables come first, without moving any value. Only then does RocksDB know how much of the blob files is dead, and
//! files without a live value are gone already. A failed compaction is reported by the next write.

use std::sync::Arc;

use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions, DB, properties};

use super::blob_garbage::Cutoffs;
use super::engine::RocksEngine;
use super::tables::{SMALL_BYTES, SMALL_FILES_MAX, Span, Table, room_needed, slices, small_tables};
use crate::{Cf, KeyRange};

/// Files are rewritten if this frees at least one part in so many of their size.
pub(super) const GAIN_SHARE: u64 = 10;
/// The same for blob files when the user asks for a compaction.
const GAIN_SHARE_ON_REQUEST: u64 = 100;
/// Fewer bytes than this are not worth a compaction in the background.
pub(super) const GAIN_BYTES_MIN: u64 = 256 << 10;
/// Free space that a compaction leaves to everything else on the disk.
const SPARE_BYTES: u64 = 64 << 20;
/// Part of the remaining free space that copies of live values may take until the old files are deleted.
pub(super) const ROOM_SHARE: u64 = 4;
/// Approximate size of the values that one compaction moves, at most.
pub(super) const MOVE_BYTES_MAX: u64 = 1 << 30;
/// Maximum size of what one merge of small files rewrites.
const MERGE_BYTES_MAX: u64 = 32 << 20;

/// Runs manual compactions. Holds the database but not the engine, so that a thread of the engine can own one.
pub(super) struct Compactor {
    pub(super) db: Arc<DB>,
    /// Locked during a manual compaction, which changes the options of blob garbage collection.
    pub(super) cutoffs: Arc<Mutex<Cutoffs>>,
    pub(super) blob_file_bytes: u64,
}

/// The blob files of a column family.
#[derive(Clone, Copy, Debug)]
pub(super) struct Blobs {
    pub(super) bytes: u64,
    pub(super) dead_bytes: u64,
    pub(super) files: u64,
}

impl Blobs {
    pub(super) fn live_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.dead_bytes)
    }

    /// True if at least one part in `share` is dead.
    pub(super) fn is_dead_by(&self, share: u64) -> bool {
        self.dead_bytes > 0 && self.dead_bytes.saturating_mul(share) >= self.bytes
    }

    /// The number of files whose live values one step may copy. A nearly full disk gets one file at a time, because
    /// nothing else would free its space.
    fn files_to_move(&self, room_bytes: u64, move_bytes_max: u64, file_bytes: u64) -> u64 {
        let bytes = (room_bytes / ROOM_SHARE).max(room_bytes.min(file_bytes)).min(move_bytes_max);
        if self.live_bytes() <= bytes { self.files } else { bytes / file_bytes }
    }

    /// True if rewriting them frees enough.
    pub(super) fn are_worth_rewriting(&self) -> bool {
        self.dead_bytes >= GAIN_BYTES_MIN && self.is_dead_by(GAIN_SHARE)
    }
}

impl RocksEngine {
    /// Rewrites the tables and blob files that hold keys of `cf` in `range` without what was deleted or overwritten,
    /// and waits for it: minutes of I/O for a big range. What a view can see stays. Blob files are not ordered by key:
    /// if a tenth of their size is still dead afterwards, all of them are rewritten.
    pub fn compact(&self, cf: Cf, range: KeyRange<'_>) {
        // An engine that cannot write says so at the next write.
        if self.flush_cf(cf).is_err() {
            return;
        }
        let (compactor, span) = (self.compactor(), Span::new(range.start, range.end));
        compactor.compact_tables(cf, &span);
        if compactor.blobs(cf).is_dead_by(GAIN_SHARE_ON_REQUEST) {
            compactor.rewrite_blobs(cf, &span, || true);
        }
        if compactor.blobs(cf).is_dead_by(GAIN_SHARE) {
            compactor.rewrite_blobs(cf, &Span::default(), || true);
        }
    }

    /// Merges small files if there are many, and waits for it. Each opening or closing writes some, and RocksDB never
    /// merges tables whose keys do not overlap. Rewrites at most 64 MiB of a column family, and usually nothing.
    pub fn merge_small_files(&self) {
        self.compactor().merge_small_files();
    }

    pub(super) fn compactor(&self) -> Compactor {
        Compactor {
            db: Arc::clone(&self.shared.db),
            cutoffs: Arc::clone(&self.shared.reclaimer.cutoffs),
            blob_file_bytes: self.shared.options.blob_file_bytes.max(1),
        }
    }
}

impl Compactor {
    /// Compacts the tables in `span` down to and including the last level. Values in blob files stay where they are.
    pub(super) fn compact_tables(&self, cf: Cf, span: &Span) {
        self.run(cf, span, 0.0, BottommostLevelCompaction::ForceOptimized);
    }

    /// True if the disk can hold a second copy of the tables that a compaction of `span` takes.
    pub(super) fn has_room_for(&self, cf: Cf, span: &Span) -> bool {
        self.room_bytes() >= room_needed(&self.tables(cf), span)
    }

    /// Moves the live values in `span` to new blob files, slice by slice while `goes_on` allows it. Where the disk
    /// cannot hold a copy of all of them, it takes several steps, each for the oldest files. False if it was stopped,
    /// or if there is no room for one file.
    pub(super) fn rewrite_blobs(&self, cf: Cf, span: &Span, mut goes_on: impl FnMut() -> bool) -> bool {
        let mut done = 0.0;
        while done < 1.0 {
            let (blobs, slices) = (self.blobs(cf), slices(&self.tables(cf)));
            let move_bytes_max = MOVE_BYTES_MAX.saturating_mul(slices.len() as u64);
            let files = blobs.files_to_move(self.room_bytes(), move_bytes_max, self.blob_file_bytes);
            if files == 0 {
                return blobs.files == 0;
            }
            // RocksDB rounds the number of files down.
            let share = ((files as f64 + 0.5) / blobs.files as f64).min(1.0);
            for part in slices.iter().filter_map(|slice| slice.span.intersection(span)) {
                if !goes_on() || !self.has_room_for(cf, &part) {
                    return false;
                }
                self.run(cf, &part, share, BottommostLevelCompaction::Force);
            }
            done += share;
        }
        true
    }

    /// See [`RocksEngine::merge_small_files`].
    pub(super) fn merge_small_files(&self) {
        for cf in Cf::ALL {
            let tables = self.tables(cf);
            if let Some(span) = small_tables(&tables, MERGE_BYTES_MAX)
                && self.room_bytes() >= MERGE_BYTES_MAX
            {
                self.compact_tables(cf, &span);
            }
            let bytes = self.blobs(cf).bytes + tables.iter().map(|table| table.bytes).sum::<u64>();
            if bytes <= MERGE_BYTES_MAX && self.has_small_blob_files(cf) {
                self.rewrite_blobs(cf, &Span::default(), || true);
            }
        }
    }

    /// True if there are many more blob files than their size calls for.
    pub(super) fn has_small_blob_files(&self, cf: Cf) -> bool {
        let blobs = self.blobs(cf);
        // Each compaction ends with a file that is not full.
        let bytes = blobs.bytes + self.number(cf, properties::LIVE_SST_FILES_SIZE);
        blobs.files >= SMALL_FILES_MAX + bytes / SMALL_BYTES.min(self.blob_file_bytes.div_ceil(4))
    }

    /// Compacts `span`, and moves the values that are in the oldest `blob_share` of the blob files.
    fn run(&self, cf: Cf, span: &Span, blob_share: f64, last_level: BottommostLevelCompaction) {
        let Some(family) = self.family(cf) else { return };
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(last_level);
        let mut cutoffs = self.cutoffs.lock();
        let current = cutoffs.get_mut(cf as usize).map_or(0.0, |current| std::mem::take(current).0);
        if blob_share > 0.0 || current > 0.0 {
            self.set_blob_collection(family, blob_share, 1.0);
        }
        let [first, last] = [&span.first, &span.last].map(|key| (!key.is_empty()).then_some(key));
        self.db.compact_range_cf_opt(family, first, last, &options);
        if blob_share > 0.0 {
            self.set_blob_collection(family, 0.0, 1.0);
        }
    }

    /// Makes compactions copy the live values of the oldest `share` of the blob files. RocksDB starts a compaction for
    /// that purpose if at least `dead_share` of those files is dead. The `rocksdb` crate cannot set these options for a
    /// single compaction.
    pub(super) fn set_blob_collection(&self, family: &ColumnFamily, share: f64, dead_share: f64) {
        let [is_on, share, dead_share] = [(share > 0.0).to_string(), share.to_string(), dead_share.to_string()];
        let options = [
            ("enable_blob_garbage_collection", &*is_on),
            ("blob_garbage_collection_age_cutoff", &*share),
            ("blob_garbage_collection_force_threshold", &*dead_share),
        ];
        // It fails if the file `OPTIONS` cannot be written, which is never read. The options are in effect by then.
        let _ = self.db.set_options_cf(family, &options);
    }

    pub(super) fn family(&self, cf: Cf) -> Option<&ColumnFamily> {
        self.db.cf_handle(cf.name())
    }

    pub(super) fn tables(&self, cf: Cf) -> Vec<Table> {
        let files = self.db.live_files().unwrap_or_default().into_iter();
        files.filter(|file| file.column_family_name == cf.name()).map(Table::from).collect()
    }

    pub(super) fn blobs(&self, cf: Cf) -> Blobs {
        Blobs {
            bytes: self.number(cf, "rocksdb.live-blob-file-size"),
            dead_bytes: self.number(cf, "rocksdb.live-blob-file-garbage-size"),
            files: self.number(cf, "rocksdb.num-blob-files"),
        }
    }

    /// A numeric property of `cf`; 0 if the directory has no such family.
    pub(super) fn number(&self, cf: Cf, name: impl rocksdb::CStrLike) -> u64 {
        self.family(cf).and_then(|family| self.db.property_int_value_cf(family, name).ok()?).unwrap_or_default()
    }

    /// Free space that a compaction may use. Unlimited if the file system does not report it.
    pub(super) fn room_bytes(&self) -> u64 {
        let Ok(disk) = nix::sys::statvfs::statvfs(self.db.path()) else { return u64::MAX };
        disk.blocks_available().saturating_mul(disk.fragment_size()).saturating_sub(SPARE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_moves_a_blob_file_whenever_the_disk_has_room_for_one() {
        let blobs = Blobs { bytes: 450 << 20, dead_bytes: 300 << 20, files: 30 };
        let files = |room_mib: u64| blobs.files_to_move(room_mib << 20, MOVE_BYTES_MAX, 64 << 20);
        assert_eq!([63, 64, 255, 512, 600].map(files), [0, 1, 1, 2, 30]);
    }
}

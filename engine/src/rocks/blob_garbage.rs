//! Frees the space of dead values in blob files while the store takes writes.
//!
//! RocksDB's blob garbage collection copies the live values of the oldest files in every compaction, whether or not
//! anything is dead. So it is disabled unless a fifth of the blob files is dead. A value counts as dead only after a
//! compaction has dropped its key, and RocksDB sees no reason to compact the small tables under a range deletion. This
//! module compacts those tables.

use super::compact::{Blobs, Compactor, GAIN_BYTES_MIN, MOVE_BYTES_MAX, ROOM_SHARE};
use super::tables::{Span, room_needed, slices};
use crate::Cf;

/// Garbage collection runs if at least one part in this many is dead. It copies the oldest files first, even if the
/// dead values are in newer files.
const DEAD_SHARE: u64 = 5;
/// RocksDB starts a compaction only if enough of the oldest files is dead, so old live values would shield all newer
/// files. Once one part in this many of all files is dead, the oldest files are rewritten whatever they hold.
const FORCED_SHARE: u64 = 2;
/// One compaction may copy one part in this many of the live values, if that is more than `MOVE_BYTES_MAX`.
const MOVE_SHARE: u64 = 16;

/// The age cutoff that each column family has, and whether its collection is forced, by `Cf as usize`.
pub(super) type Cutoffs = [(f64, bool); Cf::ALL.len()];

/// The share of the blob files, oldest first, whose live values a compaction should copy. RocksDB applies the share to
/// the number of files, and any file may be full. The share is a power of two, so that it seldom changes.
fn cutoff(blobs: Blobs, room_bytes: u64, file_bytes: u64) -> f64 {
    let move_files = (room_bytes / ROOM_SHARE).min(MOVE_BYTES_MAX.max(blobs.live_bytes() / MOVE_SHARE)) / file_bytes;
    if !blobs.are_worth_rewriting() || !blobs.is_dead_by(DEAD_SHARE) || move_files < 2 {
        return 0.0;
    }
    1.0 / blobs.files.div_ceil(move_files).next_power_of_two() as f64
}

impl Compactor {
    /// Enables RocksDB's blob garbage collection for `cf` if the store `is_busy` and enough is dead, and disables it
    /// otherwise. Does nothing during a manual compaction.
    pub(super) fn adjust_blob_collection(&self, cf: Cf, is_busy: bool) {
        let (Some(mut cutoffs), Some(family)) = (self.cutoffs.try_lock(), self.family(cf)) else { return };
        let blobs = self.blobs(cf);
        let share = if is_busy { cutoff(blobs, self.room_bytes(), self.blob_file_bytes) } else { 0.0 };
        let is_forced = share > 0.0 && blobs.is_dead_by(FORCED_SHARE);
        if let Some(current) = cutoffs.get_mut(cf as usize).filter(|current| **current != (share, is_forced)) {
            self.set_blob_collection(family, share, if is_forced { 0.0 } else { 1.0 / DEAD_SHARE as f64 });
            *current = (share, is_forced);
        }
    }

    /// True if a range deletion in `cf` may hide enough values in blob files.
    pub(super) fn may_hide_blobs(&self, cf: Cf) -> bool {
        self.blobs(cf).live_bytes() >= GAIN_BYTES_MIN
    }

    /// Compacts the slice of tables that contains `key`, if the disk has room for that. Returns the slice, and the
    /// size of the tables that were read.
    pub(super) fn compact_slice_at(&self, cf: Cf, key: &[u8]) -> Option<(Span, u64)> {
        let tables = self.tables(cf);
        let span = slices(&tables).into_iter().map(|slice| slice.span).rfind(|span| span.first.as_slice() <= key)?;
        let bytes = room_needed(&tables, &span);
        (self.room_bytes() >= bytes).then(|| self.compact_tables(cf, &span))?;
        Some((span, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cutoff_is_zero_below_a_fifth_of_garbage_and_bounds_what_one_compaction_copies() {
        let copied_files = |(files, dead_mib, room_mib): (u64, u64, u64)| {
            let blobs = Blobs { bytes: 10_000 << 20, dead_bytes: dead_mib << 20, files };
            (cutoff(blobs, room_mib << 20, 64 << 20) * files as f64) as u64
        };
        assert_eq!([0, 1_999, 2_000].map(|dead_mib| copied_files((160, dead_mib, 99_999))), [0, 0, 10]);
        assert_eq!([500, 600, 2_000].map(|room_mib| copied_files((160, 2_000, room_mib))), [0, 1, 5]);
        assert_eq!(copied_files((3_000, 2_000, 2_000)), 5, "the oldest files may be the full ones");
    }
}

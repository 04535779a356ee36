//! Derives the [`WritePressure`] from the three backlogs for which RocksDB stalls writes.
//!
//! Invariant: the pressure of level 0 and of pending compaction is full at three quarters of the backlog at which
//! RocksDB begins to delay writes. The last quarter is for commits, deletions and writes that are already in flight.

use rocksdb::properties;

use super::engine::RocksEngine;
use super::families::{PENDING_BYTES_SLOWDOWN, WRITE_BUFFERS_MAX, level0_limits};
use crate::{Cf, PressureCause, WritePressure};

impl RocksEngine {
    /// The highest pressure of any backlog of any column family. Does not access the disk.
    pub fn write_pressure(&self) -> WritePressure {
        let compactor = self.compactor();
        Cf::ALL.into_iter().map(|cf| compactor.write_pressure(cf)).max().unwrap_or_default()
    }
}

impl super::compact::Compactor {
    pub(super) fn write_pressure(&self, cf: Cf) -> WritePressure {
        let level0_files = self.level0_files(cf);
        let waiting_buffers = self.number(cf, properties::NUM_IMMUTABLE_MEM_TABLE);
        let pending_bytes = self.number(cf, properties::ESTIMATE_PENDING_COMPACTION_BYTES);
        let before_slowdown = |backlog, slowdown: u64| percent(backlog, slowdown / 4, slowdown / 4 * 3);
        let level0 = before_slowdown(level0_files, level0_limits(cf).0.unsigned_abs().into());
        // One waiting buffer is normal. A flush is short, so writes are rejected only when RocksDB has no buffer left.
        let buffers = percent(waiting_buffers, 1, WRITE_BUFFERS_MAX.unsigned_abs().into());
        let pending = before_slowdown(pending_bytes, PENDING_BYTES_SLOWDOWN as u64);
        WritePressure::new(level0, PressureCause::Level0Files)
            .max(WritePressure::new(buffers, PressureCause::WriteBuffers))
            .max(WritePressure::new(pending, PressureCause::PendingCompaction))
    }

    /// RocksDB has this property only as text.
    pub(super) fn level0_files(&self, cf: Cf) -> u64 {
        let text = |family| self.db.property_value_cf(family, properties::num_files_at_level(0).as_str()).ok()?;
        self.family(cf).and_then(text).and_then(|text| text.parse().ok()).unwrap_or_default()
    }
}

/// Rises linearly from 0 at `low` to 100 at `high`.
fn percent(backlog: u64, low: u64, high: u64) -> u8 {
    u8::try_from((backlog.clamp(low, high) - low) * 100 / (high - low)).unwrap_or(WritePressure::FULL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Engine as _, RocksOptions, WriteBatch};

    #[test]
    fn the_pressure_rises_with_level_0_and_is_full_before_rocksdb_delays_writes() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
        // Holds compactions back, without disabling RocksDB's write stalls as `disable_auto_compactions` would.
        let held = [("level0_file_num_compaction_trigger", "79")];
        engine.shared.db.set_options_cf(engine.shared.family(Cf::Raw), &held).unwrap();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, b"key", b"value");
        let mut add_tables = |count| {
            for _ in 0..count {
                engine.write(&batch, false).unwrap();
                engine.flush_cf(Cf::Raw).unwrap();
            }
            engine.write_pressure()
        };
        let pressures = [20, 20, 20, 10].map(&mut add_tables);
        assert_eq!(pressures.map(|it| it.percent), [0, 50, 100, 100]);
        assert_eq!(pressures[3].cause, PressureCause::Level0Files);
        assert_eq!(engine.statistics().unwrap().delayed_write_bytes_per_s, 0);
        engine.compact(Cf::Raw, crate::KeyRange::ALL);
        assert_eq!(engine.write_pressure().percent, 0);
    }
}

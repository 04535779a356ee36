//! The write path. A [`WriteBatch`] is converted to a RocksDB batch in one pass, and written with one call. After the
//! first failure, all further writes are rejected.

use std::time::Duration;

use rocksdb::{ColumnFamily, ErrorKind};

use super::engine::{Shared, Writer};
use super::error::from_rocks;
use super::families::flush_bytes;
use super::reclaimer::Deletions;
use super::write_back::{DeferredWrites, Published};
use crate::{Cf, Error, Result, WriteBatch, WriteOp};

/// RocksDB's batch begins with a sequence number and a count.
const ROCKS_HEADER_BYTES: usize = 12;
/// How long `try_write` waits for the writer mutex. A write normally holds the mutex for about a tenth of this time, so
/// a longer wait suggests that RocksDB has stalled.
const WRITER_LOCK_TIMEOUT: Duration = Duration::from_millis(1);

/// The error for a write to a column family that the directory lacks, because the directory has an older format. A
/// cluster writes no such data while it has such directories, so the batch must be corrupt (see `on-disk.md`).
const NO_SUCH_FAMILY: Error =
    Error::Corrupt { what: "write batch: data that this directory's format does not support" };

/// Behaviour of a writer when RocksDB stalls writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnStall {
    Wait,
    Reject,
}

impl Shared {
    pub(super) fn write(&self, batch: &WriteBatch, sync: bool) -> Result<()> {
        if sync || !batch.is_empty() {
            self.write_locked(&mut self.writer.lock(), batch, sync, OnStall::Wait)?;
        }
        if sync { self.sync_wal() } else { self.failure.check() }
    }

    /// Writes without syncing. Returns false and writes nothing if the write would have to wait.
    pub(super) fn try_write(&self, batch: &WriteBatch) -> Result<bool> {
        if batch.is_empty() {
            return self.failure.check().map(|()| true);
        }
        let Some(mut writer) = self.writer.try_lock_for(WRITER_LOCK_TIMEOUT) else { return Ok(false) };
        self.write_locked(&mut writer, batch, false, OnStall::Reject)
    }

    /// Writes all deferred writes to RocksDB. Deferred writes are the locks and apply states that so far exist only in
    /// the in-memory write-back buffer (see [`super::write_back`]).
    pub(super) fn write_deferred(&self) -> Result<()> {
        self.write_back(&mut self.writer.lock())
    }

    /// Like [`Shared::write_deferred`], but returns false instead of waiting.
    pub(super) fn try_write_deferred(&self) -> Result<bool> {
        let Some(mut writer) = self.writer.try_lock() else { return Ok(false) };
        self.write_locked(&mut writer, &WriteBatch::new(), true, OnStall::Reject)
    }

    fn write_back(&self, writer: &mut Writer) -> Result<()> {
        self.write_locked(writer, &WriteBatch::new(), true, OnStall::Wait).map(drop)
    }

    /// Writes all deferred writes to RocksDB, and then rejects all further writes.
    ///
    /// # Errors
    /// Returns the first write failure, if there was one.
    pub(super) fn write_deferred_and_close(&self) -> Result<()> {
        let mut writer = self.writer.lock();
        // A write error is stored in `self.failure` and returned below.
        let _ = self.write_back(&mut writer);
        match self.failure.remember(Error::Closed) {
            Error::Closed => Ok(()),
            earlier => Err(earlier),
        }
    }

    /// Reloads the locks from RocksDB into memory, if they fit. This includes locks that were ingested.
    pub(super) fn load_locks(&self) -> Result<()> {
        let mut writer = self.writer.lock();
        self.write_back(&mut writer)?;
        writer.buffer.load_locks(self)?;
        self.publish(&writer);
        Ok(())
    }

    /// Syncs everything written so far.
    pub(super) fn sync_wal(&self) -> Result<()> {
        let sequence = self.db.latest_sequence_number();
        self.db.flush_wal(true).map_err(|error| self.failure.remember(from_rocks(error)))?;
        // `note_sequence` records that all writes up to `sequence` are on disk. Skip the call if the engine has failed:
        // after a failed sync, a later sync may report success without writing the lost data.
        if self.failure.check().is_ok() {
            self.note_sequence(sequence);
        }
        Ok(())
    }

    /// Writes `batch`. Also writes the contents of the write-back buffer if `with_all` is set, if an operation in the
    /// batch requires that, or if the buffer has reached a size limit. Returns false and writes nothing if RocksDB
    /// stalls and `on_stall` does not allow waiting.
    fn write_locked(&self, writer: &mut Writer, batch: &WriteBatch, with_all: bool, on_stall: OnStall) -> Result<bool> {
        self.read_cache.write(batch, || self.write_announced(writer, batch, with_all, on_stall))
    }

    fn write_announced(
        &self,
        writer: &mut Writer,
        batch: &WriteBatch,
        mut with_all: bool,
        on_stall: OnStall,
    ) -> Result<bool> {
        self.failure.check()?;
        let Writer { buffer, deferred } = writer;
        let mut next = buffer.clone();
        // The capacity is an estimate, and the RocksDB batch grows if needed. Compared with `batch`, RocksDB encodes
        // lengths in fewer bytes, but adds a column family id of up to five bytes to each operation.
        let mut rocks = rocksdb::WriteBatch::with_capacity_bytes(ROCKS_HEADER_BYTES + batch.encoded_bytes());
        let (family, mut deletions) = (self.families(), Deletions::default());
        for op in batch.ops() {
            let op = op?;
            with_all |= op.forces_write_back();
            match op {
                op if next.take(&op, deferred) => {}
                WriteOp::Put { cf, key, value } => rocks.put_cf(family(cf)?, key, value),
                WriteOp::Delete { cf, key } => {
                    rocks.delete_cf(family(cf)?, key);
                    deletions.add_key(cf);
                }
                // RocksDB treats an inverted range as an error.
                WriteOp::DeleteRange { start, end, .. } if start >= end => {}
                WriteOp::DeleteRange { cf, start, end } => {
                    rocks.delete_range_cf(family(cf)?, start, end);
                    deletions.add_range(cf, start, end);
                }
            }
        }
        with_all |= next.needs_write_back(deferred, batch.encoded_bytes());
        if with_all {
            next.write_back(deferred, self, &mut rocks);
        }
        if !rocks.is_empty() {
            self.published.write().in_flight = Some(next.clone());
            let options = if on_stall == OnStall::Wait { &self.unsynced } else { &self.no_slowdown };
            match self.db.write_opt(rocks, options) {
                Ok(()) => self.reclaimer.note(batch.encoded_bytes(), deletions),
                // With `OnStall::Reject`, `Incomplete` only means that RocksDB is stalled. With `OnStall::Wait`,
                // RocksDB returns `Incomplete` only if a background error would make the stall permanent, so the next
                // arm treats the error as a failure.
                Err(error) if error.kind() == ErrorKind::Incomplete && on_stall == OnStall::Reject => {
                    self.published.write().in_flight = None;
                    return Ok(false);
                }
                Err(error) => return Err(self.failure.remember(from_rocks(error))),
            }
        }
        if with_all {
            deferred.clear();
            self.flush_to_release_wals(deferred);
            if next.locks().is_none() {
                next.load_locks(self)?;
            }
        }
        *buffer = next;
        self.publish(writer);
        Ok(true)
    }

    /// RocksDB's handle of each column family, looked up once for a batch.
    fn families<'a>(&'a self) -> impl Fn(Cf) -> Result<&'a ColumnFamily> {
        let families = Cf::ALL.map(|cf| self.family_if_any(cf));
        move |cf: Cf| {
            let [default, lock, write, raw, raft, raw_v2] = families;
            let family = match cf {
                Cf::Default => default,
                Cf::Lock => lock,
                Cf::Write => write,
                Cf::Raw => raw,
                Cf::Raft => raft,
                Cf::RawV2 => raw_v2,
            };
            family.ok_or(NO_SUCH_FAMILY)
        }
    }

    /// Periodically requests a flush of `Cf::Lock` and `Cf::Raft`, so that write-ahead logs are deleted a few at a
    /// time. RocksDB keeps a log while any memtable has data from that log, and the memtables of these two column
    /// families take minutes to fill. Without the flush, many logs would be deleted together, which blocks a disk
    /// mounted with `discard`: deleting 750 MB takes almost a second.
    fn flush_to_release_wals(&self, deferred: &mut DeferredWrites) {
        if deferred.unflushed_bytes >= 2 * flush_bytes(Cf::Raw, &self.options) {
            deferred.unflushed_bytes = 0;
            self.flusher.ask();
        }
    }

    /// Makes the current write-back buffer visible to readers. RocksDB's sequence number is stored with the buffer, so
    /// that a reader can pick the buffer that matches its RocksDB snapshot.
    pub(super) fn publish(&self, writer: &Writer) {
        let sequence = self.db.latest_sequence_number();
        *self.published.write() = Published { sequence, now: writer.buffer.clone(), in_flight: None };
    }
}

#[cfg(test)]
mod tests {
    use crate::{Cf, Engine, Error, RocksEngine, RocksOptions, WriteBatch};

    /// Makes RocksDB stop writes when `Cf::Raw` has this many level-0 tables, and prevents their compaction.
    fn stop_writes_at(engine: &RocksEngine, tables: &str) {
        let options = [("level0_file_num_compaction_trigger", "1000"), ("level0_stop_writes_trigger", tables)];
        engine.shared.db.set_options_cf(engine.shared.family(Cf::Raw), &options).unwrap();
    }

    #[test]
    fn try_write_writes_nothing_during_a_write_stall() {
        let directory = tempfile::tempdir().unwrap();
        let options = RocksOptions { write_buffer_bytes: 64 << 10, ..RocksOptions::default() };
        let engine = RocksEngine::open(directory.path(), &options).unwrap();
        stop_writes_at(&engine, "1");
        let mut batch = WriteBatch::new();
        let mut refused = None;
        for number in 0..1_000u32 {
            batch.clear();
            batch.put(Cf::Raw, &number.to_be_bytes(), &[7; 4 << 10]);
            if !engine.try_write(&batch).unwrap() {
                refused = Some(number);
                break;
            }
        }
        stop_writes_at(&engine, "1000");
        let refused = refused.expect("4 MB do not fit into a few buffers of 64 KiB");
        assert!(refused > 0);
        assert_eq!(engine.get(Cf::Raw, &(refused - 1).to_be_bytes()).unwrap().map(|value| value.len()), Some(4 << 10));
        assert_eq!(engine.get(Cf::Raw, &refused.to_be_bytes()).unwrap(), None);
    }

    #[test]
    fn a_rejected_blocking_write_fails_the_engine() {
        let directory = tempfile::tempdir().unwrap();
        let options = RocksOptions { write_buffer_bytes: 64 << 10, ..RocksOptions::default() };
        let mut engine = RocksEngine::open(directory.path(), &options).unwrap();
        // Simulates the error that a waiting write gets when a background error blocks flushes and compactions.
        std::sync::Arc::get_mut(&mut engine.shared).unwrap().unsynced.set_no_slowdown(true);
        stop_writes_at(&engine, "1");
        let mut batch = WriteBatch::new();
        let mut written = 0u32;
        let error = loop {
            batch.clear();
            batch.put(Cf::Raw, &written.to_be_bytes(), &[7; 4 << 10]);
            match engine.write(&batch, false) {
                Ok(()) => {
                    assert!(engine.get(Cf::Raw, &written.to_be_bytes()).unwrap().is_some(), "it was acknowledged")
                }
                Err(error) => break error,
            }
            written += 1;
        };
        stop_writes_at(&engine, "1000");
        assert!(matches!(error, Error::Disk(_)), "{error:?}");
        assert!(engine.write(&WriteBatch::new(), false).is_err(), "the first failure is the last");
    }

    #[test]
    fn writes_do_not_wait_for_a_delayed_flush() {
        let directory = tempfile::tempdir().unwrap();
        let options = RocksOptions { write_buffer_bytes: 1 << 20, ..RocksOptions::default() };
        let engine = RocksEngine::open(directory.path(), &options).unwrap();
        let (db, family) = (&engine.shared.db, engine.shared.family(Cf::Lock));
        db.put_cf(family, b"first", b"lock").unwrap();
        db.flush_cf(family).unwrap();
        // Simulates a compaction backlog: another flush would stall all writes, so RocksDB delays it indefinitely.
        let behind = [
            ("disable_auto_compactions", "true"),
            ("level0_file_num_compaction_trigger", "1"),
            ("max_write_buffer_number", "1"),
        ];
        db.set_options_cf(family, &behind).unwrap();
        let mut batch = WriteBatch::new();
        for number in 0..200u32 {
            batch.clear();
            batch.put(Cf::Lock, &number.to_be_bytes(), b"lock");
            batch.put(Cf::Raw, &number.to_be_bytes(), &[7; 64 << 10]);
            engine.write(&batch, false).unwrap();
        }
        assert_eq!(engine.cf_statistics(Cf::Lock).unwrap().level0_files, 1, "the flush waits");
        engine.close().unwrap();
    }

    #[test]
    fn uncompacted_level0_tables_do_not_stall_writes() {
        for cf in [Cf::Default, Cf::Lock] {
            let directory = tempfile::tempdir().unwrap();
            let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
            let (db, family) = (&engine.shared.db, engine.shared.family(cf));
            // Simulates compactions being fully occupied with other data.
            db.set_options_cf(family, &[("level0_file_num_compaction_trigger", "1000")]).unwrap();
            let mut batch = WriteBatch::new();
            batch.put(Cf::Raw, b"key", b"value");
            for number in 0..40u32 {
                db.put_cf(family, number.to_be_bytes(), b"value").unwrap();
                db.flush_cf(family).unwrap();
                assert!(engine.try_write(&batch).unwrap(), "held back by {number} tables of {cf:?}");
            }
            assert_eq!(engine.cf_statistics(cf).unwrap().level0_files, 40);
        }
    }
}

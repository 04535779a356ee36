//! Writing: our batch becomes RocksDB's in one pass, then one write of log and buffers.
//! The first failure is the last: no write is tried after it.

use std::time::Duration;

use rocksdb::{ColumnFamily, ErrorKind};

use super::engine::{Shared, Writer};
use super::error::from_rocks;
use super::families::flush_bytes;
use super::reclaimer::Deletions;
use super::write_back::{Published, Waiting};
use crate::{Cf, Error, Result, WriteBatch, WriteOp};

/// RocksDB's batch begins with a sequence number and a count.
const ROCKS_HEADER_BYTES: usize = 12;
/// Timeout for the writer's turn: a write takes a tenth of that, unless flushes or compactions are behind.
const TURN_WAIT_MAX: Duration = Duration::from_millis(1);

/// Error for data that a directory of an older format cannot hold. Its cluster has none (see `on-disk.md`).
const NO_SUCH_FAMILY: Error =
    Error::Corrupt { what: "write batch: data that this directory's format does not support" };

/// Behaviour of a writer when RocksDB stalls writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnStall {
    Wait,
    Refuse,
}

impl Shared {
    pub(super) fn write(&self, batch: &WriteBatch, sync: bool) -> Result<()> {
        if sync || !batch.is_empty() {
            self.write_in_turn(&mut self.writer.lock(), batch, sync, OnStall::Wait)?;
        }
        if sync { self.sync_wal() } else { self.failure.check() }
    }

    /// As an unsynced write; false, with nothing written, if it would have to wait.
    pub(super) fn try_write(&self, batch: &WriteBatch) -> Result<bool> {
        if batch.is_empty() {
            return self.failure.check().map(|()| true);
        }
        let Some(mut writer) = self.writer.try_lock_for(TURN_WAIT_MAX) else { return Ok(false) };
        self.write_in_turn(&mut writer, batch, false, OnStall::Refuse)
    }

    /// Writes all deferred writes to RocksDB.
    pub(super) fn bring_all(&self) -> Result<()> {
        self.bring(&mut self.writer.lock())
    }

    /// As [`Shared::bring_all`], unless it would have to wait.
    pub(super) fn try_bring_all(&self) -> Result<bool> {
        let Some(mut writer) = self.writer.try_lock() else { return Ok(false) };
        self.write_in_turn(&mut writer, &WriteBatch::new(), true, OnStall::Refuse)
    }

    fn bring(&self, writer: &mut Writer) -> Result<()> {
        self.write_in_turn(writer, &WriteBatch::new(), true, OnStall::Wait).map(drop)
    }

    /// Writes all deferred writes to RocksDB, and nothing after that.
    ///
    /// # Errors
    /// The failure that ended writing before.
    pub(super) fn bring_last(&self) -> Result<()> {
        let mut writer = self.writer.lock();
        // A failure is remembered.
        let _ = self.bring(&mut writer);
        match self.failure.remember(Error::Closed) {
            Error::Closed => Ok(()),
            earlier => Err(earlier),
        }
    }

    /// Loads RocksDB's locks into memory, if they are few: those that it was not given by writing, too.
    pub(super) fn load_locks(&self) -> Result<()> {
        let mut writer = self.writer.lock();
        self.bring(&mut writer)?;
        writer.buffer.load_locks(self)?;
        self.publish(&writer);
        Ok(())
    }

    /// Syncs everything written so far.
    pub(super) fn sync_wal(&self) -> Result<()> {
        let sequence = self.db.latest_sequence_number();
        self.db.flush_wal(true).map_err(|error| self.failure.remember(from_rocks(error)))?;
        // After a failed sync, a later one may succeed without having written anything.
        if self.failure.check().is_ok() {
            self.note_sequence(sequence);
        }
        Ok(())
    }

    /// Writes `batch`, and all deferred writes if `with_all` is set or the batch requires it. False, with nothing
    /// written, if RocksDB stalls writes and this one does not wait.
    fn write_in_turn(
        &self,
        writer: &mut Writer,
        batch: &WriteBatch,
        with_all: bool,
        on_stall: OnStall,
    ) -> Result<bool> {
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
        let Writer { buffer, waiting } = writer;
        let mut next = buffer.clone();
        // Its records are shorter than ours (varint lengths), but carry a column family of up to five bytes where we
        // use the tag; for one of few bytes the estimate holds, and the batch grows by itself if not.
        let mut rocks = rocksdb::WriteBatch::with_capacity_bytes(ROCKS_HEADER_BYTES + batch.encoded_bytes());
        let (family, mut deletions) = (self.families(), Deletions::default());
        for op in batch.ops() {
            let op = op?;
            with_all |= op.ends_waiting();
            match op {
                op if next.take(&op, waiting) => {}
                WriteOp::Put { cf, key, value } => rocks.put_cf(family(cf)?, key, value),
                WriteOp::Delete { cf, key } => {
                    rocks.delete_cf(family(cf)?, key);
                    deletions.add_key(cf);
                }
                // RocksDB takes an inverted range for an error.
                WriteOp::DeleteRange { start, end, .. } if start >= end => {}
                WriteOp::DeleteRange { cf, start, end } => {
                    rocks.delete_range_cf(family(cf)?, start, end);
                    deletions.add_range(cf, start, end);
                }
            }
        }
        with_all |= next.is_too_much(waiting, batch.encoded_bytes());
        if with_all {
            next.bring(waiting, self, &mut rocks);
        }
        if !rocks.is_empty() {
            self.published.write().coming = Some(next.clone());
            let options = if on_stall == OnStall::Wait { &self.unsynced } else { &self.unwaiting };
            match self.db.write_opt(rocks, options) {
                Ok(()) => self.reclaimer.note(batch.encoded_bytes(), deletions),
                // What RocksDB says when it holds writers back and this one may not wait. Whoever waits hears it, too,
                // where an error of background work is why they would be held back for ever.
                Err(error) if error.kind() == ErrorKind::Incomplete && on_stall == OnStall::Refuse => {
                    self.published.write().coming = None;
                    return Ok(false);
                }
                Err(error) => return Err(self.failure.remember(from_rocks(error))),
            }
        }
        if with_all {
            waiting.clear();
            self.let_logs_go(waiting);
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

    /// Flushes from time to time the families that are never full, so that write-ahead logs are deleted a few at a
    /// time: a log stays for as long as a write buffer has something of it, and deferred writes would take minutes to
    /// fill their own. A disk that is notified of free space (`discard`) does little else meanwhile, most of a second
    /// for 750 MB.
    fn let_logs_go(&self, waiting: &mut Waiting) {
        if waiting.unflushed_bytes >= 2 * flush_bytes(Cf::Raw, &self.options) {
            waiting.unflushed_bytes = 0;
            self.flusher.ask();
        }
    }

    /// Publishes the write-back buffer together with RocksDB's sequence number.
    pub(super) fn publish(&self, writer: &Writer) {
        let sequence = self.db.latest_sequence_number();
        *self.published.write() = Published { sequence, now: writer.buffer.clone(), coming: None };
    }
}

#[cfg(test)]
mod tests {
    use crate::{Cf, Engine, Error, RocksEngine, RocksOptions, WriteBatch};

    /// Makes RocksDB stop writes at this number of raw tables, which it does not compact.
    fn stop_writes_at(engine: &RocksEngine, tables: &str) {
        let options = [("level0_file_num_compaction_trigger", "1000"), ("level0_stop_writes_trigger", tables)];
        engine.shared.db.set_options_cf(engine.shared.family(Cf::Raw), &options).unwrap();
    }

    #[test]
    fn a_write_that_may_not_wait_is_refused_whole_in_a_write_stall() {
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
    fn a_write_that_waits_and_is_refused_all_the_same_has_failed() {
        let directory = tempfile::tempdir().unwrap();
        let options = RocksOptions { write_buffer_bytes: 64 << 10, ..RocksOptions::default() };
        let mut engine = RocksEngine::open(directory.path(), &options).unwrap();
        // What RocksDB answers to those who wait, if an error stands in the way of flushes and compactions.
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
    fn nobody_who_writes_waits_for_a_flush_that_is_held_back() {
        let directory = tempfile::tempdir().unwrap();
        let options = RocksOptions { write_buffer_bytes: 1 << 20, ..RocksOptions::default() };
        let engine = RocksEngine::open(directory.path(), &options).unwrap();
        let (db, family) = (&engine.shared.db, engine.shared.family(Cf::Lock));
        db.put_cf(family, b"first", b"lock").unwrap();
        db.flush_cf(family).unwrap();
        // As if compactions were far behind: another flush would stop all writers, and so waits, here for ever.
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
    fn tables_that_wait_to_be_merged_hold_no_write_back() {
        for cf in [Cf::Default, Cf::Lock] {
            let directory = tempfile::tempdir().unwrap();
            let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
            let (db, family) = (&engine.shared.db, engine.shared.family(cf));
            // As if compactions of other data took all the time.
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

//! The write-back buffer: locks and apply states, which [may be deferred](crate::deferred), are kept in memory, where
//! they are also looked up, and written to RocksDB from time to time. Most locks come and go in between and never get
//! there.
//!
//! ```text
//!   write ─► what may wait ─► next buffer ────┐ published before RocksDB writes, and the only one once it has:
//!        └─► the rest ──► RocksDB, sequence n ┤ a view takes the one that goes with its sequence number
//!                 ▲                           ▼
//!                 └── with it, all that waits: after 4 MiB, before a sync, beside other records of `Cf::Raft`
//! ```
//!
//! Invariant: a buffer that has locks has all of them, and RocksDB's own are those as of the last time.

use std::collections::HashMap;

use bytes::Bytes;
use imbl::OrdMap;
use rocksdb::ReadOptions;

use super::engine::Shared;
use super::error::from_rocks;
use crate::deferred::APPLY_STATE_BYTES_MAX;
use crate::memory::{Table, keys_within};
use crate::raft_keys::{apply_state_group, apply_state_key};
use crate::{Cf, KeyRange, Result, WriteOp};

/// Bytes of batches after which deferred writes go to RocksDB: so much of the raft log is applied once more after a
/// crash.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// Maximum size of the locks in memory. If there are more, RocksDB alone has them.
const LOCK_BYTES_MAX: usize = 16 << 20;
/// Locks are taken back into memory if they are at most so many bytes, and so many deleted ones lie between.
const LOCK_BYTES_AGAIN: usize = 256 << 10;
const DELETED_BETWEEN_MAX: u64 = 10_000;

/// Write-back buffer at one moment: a clone is O(1) and never changes.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteBackBuffer {
    /// All locks; `None`: RocksDB alone has them.
    locks: Option<Table>,
    lock_bytes: usize,
    /// The apply states that RocksDB does not have yet, by region.
    applied: OrdMap<u64, ApplyState>,
}

/// An apply state without pointers. Every batch copies nodes of the map, and need not touch reference counts for that.
#[derive(Clone, Copy, Debug)]
struct ApplyState {
    len: u8,
    bytes: [u8; APPLY_STATE_BYTES_MAX],
}

impl ApplyState {
    fn new(value: &[u8]) -> Option<Self> {
        let mut state = Self { len: u8::try_from(value.len()).ok()?, bytes: [0; APPLY_STATE_BYTES_MAX] };
        state.bytes.get_mut(..value.len())?.copy_from_slice(value);
        Some(state)
    }

    fn value(&self) -> &[u8] {
        self.bytes.split_at(self.len.into()).0
    }
}

/// Write-back buffers, and the sequence numbers of RocksDB that go with them.
#[derive(Debug, Default)]
pub(super) struct Published {
    /// RocksDB's last sequence number.
    pub(super) sequence: u64,
    pub(super) now: WriteBackBuffer,
    /// Buffer as of the write in progress, for when that becomes visible.
    pub(super) coming: Option<WriteBackBuffer>,
}

/// State for the writer alone.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// Locks that may have changed since the last write to RocksDB, and true for those that it has.
    locks: HashMap<Bytes, bool>,
    /// Bytes of all batches since then.
    bytes: usize,
    /// Bytes of the batches before, back to RocksDB's last flush.
    pub(super) unflushed_bytes: usize,
}

impl WriteBackBuffer {
    /// Value at `key`; `None`: RocksDB has to be asked.
    pub(super) fn get(&self, cf: Cf, key: &[u8]) -> Option<Option<Bytes>> {
        match cf {
            Cf::Lock => self.locks.as_ref().map(|locks| locks.get(key).cloned()),
            Cf::Raft => Some(Some(Bytes::copy_from_slice(self.applied.get(&apply_state_group(key)?)?.value()))),
            Cf::Default | Cf::Write | Cf::Raw | Cf::RawV2 => None,
        }
    }

    /// All locks, unless RocksDB alone has them.
    pub(super) fn locks(&self) -> Option<&Table> {
        self.locks.as_ref()
    }

    /// True if there are apply states within `range` that RocksDB does not have yet.
    pub(super) fn has_applied(&self, range: KeyRange<'_>) -> bool {
        self.applied.keys().any(|group| range.contains(&apply_state_key(*group)))
    }

    /// Applies an operation to the buffer; false: it belongs to RocksDB. Too much may be noted in `waiting`, never too
    /// little, so that it need not be taken back if the write is refused.
    pub(super) fn take(&mut self, op: &WriteOp<'_>, waiting: &mut Waiting) -> bool {
        match op {
            WriteOp::Put { cf: Cf::Raft, key, value }
                if let Some((group, state)) = apply_state_group(key).zip(ApplyState::new(value)) =>
            {
                self.applied.insert(group, state);
                return true;
            }
            WriteOp::Put { cf: Cf::Raft, key, .. } | WriteOp::Delete { cf: Cf::Raft, key } => {
                apply_state_group(key).map(|group| self.applied.remove(&group));
            }
            WriteOp::DeleteRange { cf: Cf::Raft, start, end } => {
                let is_kept = |(group, _): &(u64, _)| !(*start..*end).contains(&apply_state_key(*group).as_slice());
                self.applied = std::mem::take(&mut self.applied).into_iter().filter(is_kept).collect();
            }
            WriteOp::Put { cf: Cf::Lock, key, value } => self.put_lock(key, value, waiting),
            WriteOp::Delete { cf: Cf::Lock, key } => self.delete_lock(key, waiting),
            WriteOp::DeleteRange { cf: Cf::Lock, start, end } => {
                let keys = self.locks.as_ref().map(|locks| keys_within(locks, start, end));
                keys.iter().flatten().for_each(|key| self.delete_lock(key, waiting));
            }
            _ => {}
        }
        op.may_wait() && self.locks.is_some()
    }

    fn put_lock(&mut self, key: &[u8], value: &[u8], waiting: &mut Waiting) {
        let Some(locks) = &mut self.locks else { return };
        let key = Bytes::copy_from_slice(key);
        self.lock_bytes += key.len() + value.len();
        let before = locks.insert(key.clone(), Bytes::copy_from_slice(value));
        self.lock_bytes -= before.as_ref().map_or(0, |before| key.len() + before.len());
        waiting.locks.entry(key).or_insert(before.is_some());
    }

    fn delete_lock(&mut self, key: &[u8], waiting: &mut Waiting) {
        let Some((key, before)) = self.locks.as_mut().and_then(|locks| locks.remove_with_key(key)) else { return };
        self.lock_bytes -= key.len() + before.len();
        waiting.locks.entry(key).or_insert(true);
    }

    /// True if deferred writes have to go to RocksDB now, because they are too many.
    pub(super) fn is_too_much(&self, waiting: &mut Waiting, batch_bytes: usize) -> bool {
        waiting.bytes += batch_bytes;
        waiting.bytes >= WAITING_BYTES_MAX || self.lock_bytes > LOCK_BYTES_MAX
    }

    /// Adds all deferred writes to `batch`. Locks that are too many leave the memory with it.
    pub(super) fn bring(&mut self, waiting: &Waiting, shared: &Shared, batch: &mut rocksdb::WriteBatch) {
        let (lock, raft) = (shared.family(Cf::Lock), shared.family(Cf::Raft));
        for (key, is_there) in &waiting.locks {
            match self.locks.as_ref().and_then(|locks| locks.get(key)) {
                Some(value) => batch.put_cf(lock, key, value),
                None if *is_there => batch.delete_cf(lock, key),
                None => {}
            }
        }
        for (group, state) in &std::mem::take(&mut self.applied) {
            batch.put_cf(raft, apply_state_key(*group), state.value());
        }
        if self.lock_bytes > LOCK_BYTES_MAX {
            (self.locks, self.lock_bytes) = (None, 0);
        }
    }

    /// Loads all locks of RocksDB into memory, if they are not too many. Nothing is deferred, and nobody writes.
    pub(super) fn load_locks(&mut self, shared: &Shared) -> Result<()> {
        (self.locks, self.lock_bytes) = (None, 0);
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(DELETED_BETWEEN_MAX);
        let mut iterator = shared.db.raw_iterator_cf_opt(shared.family(Cf::Lock), options);
        let (mut locks, mut bytes) = (Table::new(), 0);
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            bytes += key.len() + value.len();
            if bytes > LOCK_BYTES_AGAIN {
                return Ok(());
            }
            locks.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            iterator.next();
        }
        match iterator.status() {
            Ok(()) => (self.locks, self.lock_bytes) = (Some(locks), bytes),
            // Too many deleted ones: another time.
            Err(error) if error.kind() == rocksdb::ErrorKind::Incomplete => {}
            Err(error) => return Err(from_rocks(error)),
        }
        Ok(())
    }
}

impl Waiting {
    /// Forgets all deferred writes: RocksDB has them.
    pub(super) fn clear(&mut self) {
        self.locks.clear();
        self.unflushed_bytes += std::mem::take(&mut self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::{APPLY_STATE_BYTES_MAX, apply_state_key};
    use crate::{Cf, Engine, ReadView, RocksEngine, RocksOptions, WriteBatch};

    fn open() -> (tempfile::TempDir, RocksEngine) {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
        (directory, engine)
    }

    fn write(engine: &RocksEngine, sync: bool, fill: impl FnOnce(&mut WriteBatch)) {
        let mut batch = WriteBatch::new();
        fill(&mut batch);
        engine.write(&batch, sync).unwrap();
    }

    #[test]
    fn rocksdb_never_hears_of_locks_that_come_and_go() {
        let (_directory, engine) = open();
        let sequence_number = || engine.shared.db.latest_sequence_number();
        let before = sequence_number();
        write(&engine, false, |batch| batch.put(Cf::Lock, b"key", b"lock"));
        let locked = engine.view();
        write(&engine, false, |batch| {
            batch.put(Cf::Write, b"key", b"commit");
            batch.delete(Cf::Lock, b"key");
        });
        assert_eq!((engine.get(Cf::Lock, b"key").unwrap(), sequence_number()), (None, before + 1));
        assert_eq!(locked.get(Cf::Lock, b"key").unwrap().unwrap(), b"lock".as_slice());
        assert_eq!(locked.get(Cf::Write, b"key").unwrap(), None);
        write(&engine, true, |_| ());
        assert_eq!(sequence_number(), before + 1, "there is nothing to write");
        write(&engine, true, |batch| batch.put(Cf::Lock, b"key", b"lock"));
        assert_eq!(sequence_number(), before + 2, "a sync holds for locks, too");
    }

    #[test]
    fn the_last_write_of_an_apply_state_counts_whatever_its_size() {
        let ((_directory, engine), key) = (open(), apply_state_key(7));
        for bytes in [33, 0, 100, APPLY_STATE_BYTES_MAX, APPLY_STATE_BYTES_MAX + 1, 1] {
            write(&engine, false, |batch| batch.put(Cf::Raft, &key, &vec![7; bytes]));
            assert_eq!(engine.get(Cf::Raft, &key).unwrap().unwrap(), vec![7; bytes]);
        }
        write(&engine, false, |batch| {
            batch.put(Cf::Raft, &apply_state_key(8), b"stays");
            batch.delete_range(Cf::Raft, &key, &apply_state_key(8));
        });
        assert_eq!(engine.get(Cf::Raft, &key).unwrap(), None);
        assert_eq!(engine.get(Cf::Raft, &apply_state_key(8)).unwrap().unwrap(), b"stays".as_slice());
    }

    #[test]
    fn locks_that_are_too_many_leave_the_memory_and_come_back() {
        let (_directory, engine) = open();
        let in_memory = || engine.shared.published.read().now.locks().is_some();
        let value = vec![7; 64 << 10];
        for key in 0..300u32 {
            write(&engine, false, |batch| batch.put(Cf::Lock, &key.to_be_bytes(), &value));
        }
        assert!(!in_memory());
        for key in 0..300u32 {
            assert_eq!(engine.view().get(Cf::Lock, &key.to_be_bytes()).unwrap().unwrap(), value);
            write(&engine, false, |batch| batch.delete(Cf::Lock, &key.to_be_bytes()));
            assert_eq!(engine.view().get(Cf::Lock, &key.to_be_bytes()).unwrap(), None);
        }
        write(&engine, false, |batch| batch.put(Cf::Lock, b"last", b"lock"));
        write(&engine, true, |_| ());
        assert!(in_memory());
        assert_eq!(engine.get(Cf::Lock, b"last").unwrap().unwrap(), b"lock".as_slice());
    }
}

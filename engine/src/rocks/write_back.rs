//! The write-back buffer. Locks and apply states [may be deferred](crate::deferred), so they are written to and read
//! from memory, and only periodically written to RocksDB. Most locks are deleted before then and never reach RocksDB.
//!
//! ```text
//!   write ─┬─► deferred operations ─► next buffer ─────────┬─► a view uses the buffer that matches the
//!          └─► other operations ────► RocksDB, sequence n ─┘   sequence number of its snapshot
//!
//!   The next buffer is published before the RocksDB write, and replaces the current buffer after it.
//!   A write-back adds all deferred operations to the RocksDB batch: after 4 MiB of batches, before a sync,
//!   and with any other write to `Cf::Raft`.
//! ```
//!
//! Invariant: the buffer holds either all locks or none. While it holds them, RocksDB has the locks as of the last
//! write-back.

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

/// The total size of batches that triggers a write-back. It bounds how much of the Raft log is replayed after a crash.
const WRITE_BACK_BYTES: usize = 4 << 20;
/// The maximum size of the locks in memory. Above this size, locks are stored only in RocksDB.
const LOCK_BYTES_MAX: usize = 16 << 20;
/// Locks are reloaded into memory if they total at most this size, and if the scan never has to skip more than
/// `RELOAD_TOMBSTONES_MAX` consecutive tombstones.
const RELOAD_LOCK_BYTES_MAX: usize = 256 << 10;
const RELOAD_TOMBSTONES_MAX: u64 = 10_000;

/// A version of the write-back buffer. Cloning is O(1), and a clone is not affected by later writes.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteBackBuffer {
    /// All locks, or `None` if the locks are stored only in RocksDB.
    locks: Option<Table>,
    lock_bytes: usize,
    /// The apply states that RocksDB does not have yet, by region.
    applied: OrdMap<u64, ApplyState>,
}

/// An apply state, stored inline. Every batch copies nodes of the map, and inline values avoid updating reference
/// counts in those copies.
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

/// The write-back buffer that readers see, and the RocksDB sequence number that it corresponds to.
#[derive(Debug, Default)]
pub(super) struct Published {
    /// RocksDB's last sequence number.
    pub(super) sequence: u64,
    pub(super) now: WriteBackBuffer,
    /// The buffer after the write in progress, for snapshots that already include that write.
    pub(super) in_flight: Option<WriteBackBuffer>,
}

/// Tracks the deferred writes. Only the writer uses this state.
#[derive(Debug, Default)]
pub(super) struct DeferredWrites {
    /// The keys whose locks may have changed since the last write-back. The value is true if RocksDB has a lock there.
    locks: HashMap<Bytes, bool>,
    /// The total size of the batches since the last write-back.
    bytes: usize,
    /// The total size of the batches before the last write-back, since a flush was last requested.
    pub(super) unflushed_bytes: usize,
}

impl WriteBackBuffer {
    /// Looks up `key`. The outer `None` means that the caller must read from RocksDB.
    pub(super) fn get(&self, cf: Cf, key: &[u8]) -> Option<Option<Bytes>> {
        match cf {
            Cf::Lock => self.locks.as_ref().map(|locks| locks.get(key).cloned()),
            Cf::Raft => Some(Some(Bytes::copy_from_slice(self.applied.get(&apply_state_group(key)?)?.value()))),
            Cf::Default | Cf::Write | Cf::Raw | Cf::RawV2 => None,
        }
    }

    /// All locks, or `None` if the locks are stored only in RocksDB.
    pub(super) fn locks(&self) -> Option<&Table> {
        self.locks.as_ref()
    }

    /// True if there are apply states within `range` that RocksDB does not have yet.
    pub(super) fn has_applied(&self, range: KeyRange<'_>) -> bool {
        self.applied.keys().any(|group| range.contains(&apply_state_key(*group)))
    }

    /// Applies an operation to the buffer. Returns false if the operation must be written to RocksDB now. Extra keys in
    /// `deferred` are harmless, so `deferred` needs no rollback if the write is rejected.
    pub(super) fn take(&mut self, op: &WriteOp<'_>, deferred: &mut DeferredWrites) -> bool {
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
            WriteOp::Put { cf: Cf::Lock, key, value } => self.put_lock(key, value, deferred),
            WriteOp::Delete { cf: Cf::Lock, key } => self.delete_lock(key, deferred),
            WriteOp::DeleteRange { cf: Cf::Lock, start, end } => {
                let keys = self.locks.as_ref().map(|locks| keys_within(locks, start, end));
                keys.iter().flatten().for_each(|key| self.delete_lock(key, deferred));
            }
            _ => {}
        }
        op.is_deferrable() && self.locks.is_some()
    }

    fn put_lock(&mut self, key: &[u8], value: &[u8], deferred: &mut DeferredWrites) {
        let Some(locks) = &mut self.locks else { return };
        let key = Bytes::copy_from_slice(key);
        self.lock_bytes += key.len() + value.len();
        let before = locks.insert(key.clone(), Bytes::copy_from_slice(value));
        self.lock_bytes -= before.as_ref().map_or(0, |before| key.len() + before.len());
        deferred.locks.entry(key).or_insert(before.is_some());
    }

    fn delete_lock(&mut self, key: &[u8], deferred: &mut DeferredWrites) {
        let Some((key, before)) = self.locks.as_mut().and_then(|locks| locks.remove_with_key(key)) else { return };
        self.lock_bytes -= key.len() + before.len();
        deferred.locks.entry(key).or_insert(true);
    }

    /// Counts a batch of `batch_bytes`, and returns true if a size limit now requires a write-back.
    pub(super) fn needs_write_back(&self, deferred: &mut DeferredWrites, batch_bytes: usize) -> bool {
        deferred.bytes += batch_bytes;
        deferred.bytes >= WRITE_BACK_BYTES || self.lock_bytes > LOCK_BYTES_MAX
    }

    /// Adds all deferred writes to `batch`. If the locks exceed `LOCK_BYTES_MAX`, also drops them from memory.
    pub(super) fn write_back(&mut self, deferred: &DeferredWrites, shared: &Shared, batch: &mut rocksdb::WriteBatch) {
        let (lock, raft) = (shared.family(Cf::Lock), shared.family(Cf::Raft));
        for (key, is_there) in &deferred.locks {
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

    /// Loads all locks from RocksDB into memory, if they fit. There must be no deferred or concurrent writes.
    pub(super) fn load_locks(&mut self, shared: &Shared) -> Result<()> {
        (self.locks, self.lock_bytes) = (None, 0);
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(RELOAD_TOMBSTONES_MAX);
        let mut iterator = shared.db.raw_iterator_cf_opt(shared.family(Cf::Lock), options);
        let (mut locks, mut bytes) = (Table::new(), 0);
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            bytes += key.len() + value.len();
            if bytes > RELOAD_LOCK_BYTES_MAX {
                return Ok(());
            }
            locks.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            iterator.next();
        }
        match iterator.status() {
            Ok(()) => (self.locks, self.lock_bytes) = (Some(locks), bytes),
            // There are too many tombstones. The next write-back tries again.
            Err(error) if error.kind() == rocksdb::ErrorKind::Incomplete => {}
            Err(error) => return Err(from_rocks(error)),
        }
        Ok(())
    }
}

impl DeferredWrites {
    /// Resets the state after a write-back.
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
    fn short_lived_locks_never_reach_rocksdb() {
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
    fn the_last_apply_state_wins_regardless_of_size() {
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
    fn locks_over_the_limit_are_evicted_and_later_reloaded() {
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

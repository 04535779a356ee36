//! The locks in a feed's range that may still become changes, and how far they hold its resolved timestamp back.
//! Pessimistic locks and locks without a write are left out: they change nothing before another prewrite.
//!
//! The tables of a node share a limit. Above it a table forgets the keys of its latest locks, and keeps one bound for
//! all of them. It does not see those locks go, so it is loaded again when they are what holds the feed back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use nokv_engine::KeyRange;
use nokv_engine::failpoint::{self, FEED_IGNORES_MIN_COMMIT_TS};
use nokv_percolator::{Lock, Timestamp};

/// Memory of a lock besides its key.
const ENTRY_BYTES: usize = 192;

/// The memory of the lock tables of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct LockMemory {
    pub(super) bytes: Arc<AtomicUsize>,
    pub(super) bytes_max: usize,
}

/// Locks by encoded key.
#[derive(Debug, Default)]
pub(super) struct LockTable {
    locks: BTreeMap<Bytes, Entry>,
    by_bound: BTreeSet<(Timestamp, Bytes)>,
    /// Counts the resolved timestamps that the feed has reached.
    turn: u64,
    forgotten: Option<Forgotten>,
    memory: LockMemory,
}

/// What is known of the locks whose keys are not kept.
#[derive(Clone, Copy, Debug)]
struct Forgotten {
    bound: Timestamp,
    first_start_ts: Timestamp,
    last_start_ts: Timestamp,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The transaction commits above this.
    bound: Timestamp,
    start_ts: Timestamp,
    /// The turn in which the lock was written.
    turn: u64,
}

impl LockTable {
    pub(super) fn new(memory: LockMemory) -> Self {
        Self { locks: BTreeMap::new(), by_bound: BTreeSet::new(), turn: 0, forgotten: None, memory }
    }

    /// Adds or replaces the lock of `key`.
    pub(super) fn put(&mut self, key: &[u8], record: &[u8]) -> nokv_percolator::Result<()> {
        self.remove(key);
        let lock = Lock::decode(&Bytes::copy_from_slice(record))?;
        if !lock.kind.changes_value() {
            return Ok(());
        }
        let min_commit_ts = if failpoint::is_on(FEED_IGNORES_MIN_COMMIT_TS) { 0 } else { lock.min_commit_ts.0 };
        let bound = lock.start_ts.max(Timestamp(min_commit_ts.saturating_sub(1)));
        let key = Bytes::copy_from_slice(key);
        self.by_bound.insert((bound, key.clone()));
        self.memory.bytes.fetch_add(ENTRY_BYTES + key.len(), Ordering::Relaxed);
        self.locks.insert(key, Entry { bound, start_ts: lock.start_ts, turn: self.turn });
        // The earliest lock stays, so that it can be resolved.
        while self.locks.len() > 1 && self.memory.bytes.load(Ordering::Relaxed) > self.memory.bytes_max {
            self.forget_latest();
        }
        Ok(())
    }

    fn forget_latest(&mut self) {
        let latest = self.by_bound.pop_last().and_then(|(_, key)| self.take(&key));
        let Some(Entry { bound, start_ts, .. }) = latest else { return };
        let all = self.forgotten.get_or_insert(Forgotten { bound, first_start_ts: start_ts, last_start_ts: start_ts });
        all.bound = all.bound.min(bound);
        all.first_start_ts = all.first_start_ts.min(start_ts);
        all.last_start_ts = all.last_start_ts.max(start_ts);
    }

    /// Frees the memory of the table. Its bound stays.
    pub(super) fn forget_all(&mut self) {
        (0..self.locks.len()).for_each(|_| self.forget_latest());
    }

    fn take(&mut self, key: &[u8]) -> Option<Entry> {
        let (key, entry) = self.locks.remove_entry(key)?;
        self.memory.bytes.fetch_sub(ENTRY_BYTES + key.len(), Ordering::Relaxed);
        self.by_bound.remove(&(entry.bound, key));
        Some(entry)
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.take(key);
    }

    pub(super) fn remove_range(&mut self, range: KeyRange<'_>) {
        let keys = Vec::from_iter(self.locks.keys().filter(|key| range.contains(key)).cloned());
        keys.iter().for_each(|key| self.remove(key));
    }

    /// False if the transaction `start_ts` is known not to have the lock of `key`.
    pub(super) fn may_be_held_by(&self, key: &[u8], start_ts: Timestamp) -> bool {
        match self.locks.get(key) {
            Some(entry) => entry.start_ts == start_ts,
            None => self.forgotten.is_some_and(|all| (all.first_start_ts..=all.last_start_ts).contains(&start_ts)),
        }
    }

    /// No locked key commits at or below this.
    pub(super) fn bound(&self) -> Timestamp {
        self.kept_bound().min(self.forgotten.map_or(Timestamp::MAX, |all| all.bound))
    }

    fn kept_bound(&self) -> Timestamp {
        self.by_bound.first().map_or(Timestamp::MAX, |(bound, _)| *bound)
    }

    /// True if the feed is held below `now` by locks that may be gone.
    pub(super) fn needs_reload(&self, now: Timestamp) -> bool {
        self.bound() < self.kept_bound().min(now)
    }

    /// Takes the locks of a table that was loaded at the same log index. They count as lingering.
    pub(super) fn replace(&mut self, mut loaded: Self) {
        loaded.turn = self.turn;
        *self = loaded;
    }

    /// The keys whose locks hold the feed below `now` and have outlasted a whole turn, those that hold it back most
    /// first. The locks of an ordinary commit are gone before that.
    pub(super) fn lingering(&self, now: Timestamp) -> impl Iterator<Item = &Bytes> {
        let keys = self.by_bound.iter().take_while(move |(bound, _)| *bound < now).map(|(_, key)| key);
        keys.filter(|key| self.locks.get(*key).is_some_and(|entry| entry.turn + 1 < self.turn))
    }

    pub(super) fn next_turn(&mut self) {
        self.turn += 1;
    }
}

impl Drop for LockTable {
    fn drop(&mut self) {
        self.memory.bytes.fetch_sub(self.locks.keys().map(|key| ENTRY_BYTES + key.len()).sum(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use nokv_percolator::LockKind;
    use rand::prelude::*;

    use super::*;

    fn put(table: &mut LockTable, key: u8, start_ts: Timestamp) {
        let lock = Lock {
            kind: LockKind::Delete,
            primary: "p".into(),
            start_ts,
            ttl_ms: 1,
            for_update_ts: Timestamp::ZERO,
            txn_size: 0,
            min_commit_ts: Timestamp::ZERO,
            short_value: None,
            async_commit: None,
        };
        table.put(&[key], &lock.encode()).unwrap();
    }

    #[test]
    fn tables_share_a_limit_and_overlook_no_lock() {
        let memory = LockMemory { bytes_max: 10 * ENTRY_BYTES, ..LockMemory::default() };
        let mut tables = [(); 3].map(|()| (LockTable::new(memory.clone()), BTreeMap::new()));
        let (mut random, mut reloads) = (StdRng::seed_from_u64(1), 0);
        for now in 1..5_000 {
            let ((table, model), key) =
                (tables.get_mut(random.random_range(0..3_usize)).unwrap(), random.random_range(0..30_u8));
            if random.random_bool(0.5) {
                let start_ts = Timestamp(now + random.random_range(0..200_u64));
                put(table, key, start_ts);
                model.insert(key, start_ts);
            } else {
                table.remove_range(KeyRange::new(&[key], &[key + 1]));
                model.remove(&key);
            }
            let bound = model.values().min().copied().unwrap_or(Timestamp::MAX);
            assert!(table.bound() <= bound && model.iter().all(|(key, ts)| table.may_be_held_by(&[*key], *ts)));
            if table.needs_reload(Timestamp::MAX) {
                table.forget_all();
                let mut loaded = LockTable::new(memory.clone());
                model.iter().for_each(|(key, start_ts)| put(&mut loaded, *key, *start_ts));
                table.replace(loaded);
                reloads += 1;
            }
            assert_eq!((table.bound(), table.kept_bound()), (bound, bound));
            assert!(memory.bytes.load(Ordering::Relaxed) <= memory.bytes_max + 3 * (ENTRY_BYTES + 1));
        }
        drop(tables);
        assert!(memory.bytes.load(Ordering::Relaxed) == 0 && reloads > 0);
    }
}

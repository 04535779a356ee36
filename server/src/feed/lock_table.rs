//! The locks in a feed's range that may still become changes, and how far they hold its resolved timestamp back.
//! Pessimistic locks and locks without a write are left out: they change nothing before another prewrite.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use nokv_engine::KeyRange;
use nokv_engine::failpoint::{self, FEED_IGNORES_MIN_COMMIT_TS};
use nokv_percolator::{Lock, Timestamp};

/// Locks by encoded key.
#[derive(Debug, Default)]
pub(super) struct LockTable {
    locks: BTreeMap<Bytes, Entry>,
    by_bound: BTreeSet<(Timestamp, Bytes)>,
    /// Counts the resolved timestamps that the feed has reached.
    turn: u64,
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
        self.locks.insert(key, Entry { bound, start_ts: lock.start_ts, turn: self.turn });
        Ok(())
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        if let Some((key, entry)) = self.locks.remove_entry(key) {
            self.by_bound.remove(&(entry.bound, key));
        }
    }

    pub(super) fn remove_range(&mut self, range: KeyRange<'_>) {
        self.locks.retain(|key, _| !range.contains(key));
        self.by_bound.retain(|(_, key)| !range.contains(key));
    }

    /// True if the transaction `start_ts` has the lock of `key`.
    pub(super) fn is_held_by(&self, key: &[u8], start_ts: Timestamp) -> bool {
        self.locks.get(key).is_some_and(|entry| entry.start_ts == start_ts)
    }

    /// No locked key commits at or below this.
    pub(super) fn bound(&self) -> Timestamp {
        self.by_bound.first().map_or(Timestamp::MAX, |(bound, _)| *bound)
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

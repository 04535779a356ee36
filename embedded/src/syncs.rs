//! Syncs that commits share: while one is running, those that come wait for it, and one of them runs the next for all.
//! A thread of its own would cost each commit two changes of threads.
//!
//! A commit is published before its sync, so that the next transaction can build on it and share that sync. Other
//! readers of its keys wait here.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::{Engine, WriteBatch};
use nokv_percolator::{Key, Timestamp};
use parking_lot::{Condvar, Mutex};

use crate::{Error, Result};

/// Numbers of commits: written, and on disk.
#[derive(Debug, Default)]
pub(crate) struct Syncs {
    written: AtomicU64,
    /// The timestamp of the first of `State::unsynced`, or zero. Written under the lock, and read without it.
    oldest_unsynced: AtomicU64,
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// Commits up to this one are on disk.
    synced: u64,
    is_running: bool,
    /// In the order of their numbers. The thread of each is about to sync, unless that has failed.
    unsynced: VecDeque<Unsynced>,
    /// The error of the last sync.
    failure: Option<Error>,
}

/// A commit with [`Durability::Sync`](crate::Durability::Sync) that is not on disk yet.
#[derive(Debug)]
struct Unsynced {
    number: u64,
    commit_ts: Timestamp,
    keys: Vec<Key>,
}

impl Syncs {
    /// The number of a commit that the engine has just been given. Commits call this in their order.
    ///
    /// Readers of `keys`, which are sorted, wait for its sync. If there are any, the caller must call [`Syncs::sync`].
    pub(crate) fn count_written(&self, commit_ts: Timestamp, keys: Vec<Key>) -> u64 {
        let count = || self.written.fetch_add(1, Ordering::SeqCst) + 1;
        if keys.is_empty() {
            return count();
        }
        // Counted under the lock, so that the sync that covers it also removes it.
        let mut state = self.state.lock();
        let number = count();
        state.unsynced.push_back(Unsynced { number, commit_ts, keys });
        self.note_oldest(&state);
        number
    }

    fn note_oldest(&self, state: &State) {
        self.oldest_unsynced.store(state.unsynced.front().map_or(0, |commit| commit.commit_ts.0), Ordering::SeqCst);
    }

    /// The oldest commit that a reader at `at` may have to wait for. Takes no lock.
    pub(crate) fn oldest_unsynced(&self, at: Timestamp) -> Option<Timestamp> {
        let oldest = self.oldest_unsynced.load(Ordering::SeqCst);
        (1..=at.0).contains(&oldest).then_some(Timestamp(oldest))
    }

    /// Waits for the commits up to `at` that have written `key` and are being synced.
    ///
    /// # Errors
    /// That of the sync: the commit may be lost.
    pub(crate) fn wait_for_key(&self, at: Timestamp, key: &Key) -> Result<()> {
        self.wait_for(at, |keys| keys.binary_search(key).is_ok())
    }

    /// The same for the encoded keys from `start` to before `end`, of which an empty one stands for the end.
    ///
    /// # Errors
    /// As [`Syncs::wait_for_key`].
    pub(crate) fn wait_for_range(&self, at: Timestamp, start: &[u8], end: &[u8]) -> Result<()> {
        self.wait_for(at, |keys| {
            let first = keys.get(keys.partition_point(|key| key.as_encoded() < start));
            first.is_some_and(|key| end.is_empty() || key.as_encoded() < end)
        })
    }

    fn wait_for(&self, at: Timestamp, is_read: impl Fn(&[Key]) -> bool) -> Result<()> {
        if self.oldest_unsynced(at).is_none() {
            return Ok(());
        }
        let mut state = self.state.lock();
        while state.unsynced.iter().any(|commit| commit.commit_ts <= at && is_read(&commit.keys)) {
            if let Some(failure) = &state.failure {
                return Err(failure.clone());
            }
            self.ended.wait(&mut state);
        }
        Ok(())
    }

    /// Returns once everything that was written before this call is on disk.
    ///
    /// # Errors
    /// Those of the engine, after which it takes no more writes.
    pub(crate) fn sync_all(&self, engine: &impl Engine) -> Result<()> {
        self.sync(engine, self.written.load(Ordering::SeqCst))
    }

    /// Returns once the commit `number` is on disk.
    ///
    /// # Errors
    /// As [`Syncs::sync_all`].
    pub(crate) fn sync(&self, engine: &impl Engine, number: u64) -> Result<()> {
        let mut state = self.state.lock();
        while state.synced < number {
            if state.is_running {
                self.ended.wait(&mut state);
                continue;
            }
            state.is_running = true;
            drop(state);
            let written = self.written.load(Ordering::SeqCst);
            let result = engine.write(&WriteBatch::new(), true).map_err(Error::from);
            state = self.state.lock();
            state.is_running = false;
            state.failure = result.as_ref().err().cloned();
            if result.is_ok() {
                state.synced = state.synced.max(written);
                state.unsynced.retain(|commit| commit.number > written);
                self.note_oldest(&state);
            }
            // After a failure each of them meets it for itself: the engine remembers it.
            self.ended.notify_all();
            result?;
        }
        Ok(())
    }
}

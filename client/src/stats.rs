//! What a client did beyond sending each request once: counts for a program's own metrics.
//! The same things are events of `tracing`, one by one, with their reasons.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::client::Client;

/// Counters since the client was created; clones share them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Requests that were retried after an election, a split, a lost connection, or a busy store.
    pub retries: u64,
    /// Transactions aborted by a conflict.
    pub conflicts: u64,
    /// Number of waits for another transaction's lock.
    pub lock_waits: u64,
    /// Total time spent waiting for locks.
    pub lock_waited: Duration,
}

/// See [`Stats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    retries: AtomicU64,
    conflicts: AtomicU64,
    lock_waits: AtomicU64,
    lock_waited_us: AtomicU64,
}

impl Counters {
    pub(crate) fn retried(&self) {
        self.retries.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn conflicted(&self) {
        self.conflicts.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn waited_for_lock(&self, waited: Duration) {
        self.lock_waits.fetch_add(1, Ordering::Relaxed);
        let waited_us = u64::try_from(waited.as_micros()).unwrap_or(u64::MAX);
        self.lock_waited_us.fetch_add(waited_us, Ordering::Relaxed);
    }
}

impl Client {
    /// Retries, conflicts and waits so far.
    pub fn stats(&self) -> Stats {
        let Counters { retries, conflicts, lock_waits, lock_waited_us } = &self.inner.shared.counters;
        Stats {
            retries: retries.load(Ordering::Relaxed),
            conflicts: conflicts.load(Ordering::Relaxed),
            lock_waits: lock_waits.load(Ordering::Relaxed),
            lock_waited: Duration::from_micros(lock_waited_us.load(Ordering::Relaxed)),
        }
    }
}

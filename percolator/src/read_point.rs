//! The parameters of a read: its timestamp, its isolation level, and the locks that it may ignore. This module also
//! decides whether a lock blocks a read.

use nokv_engine::failpoint::{self, READ_THROUGH_LOCKS};

use crate::{Key, KeyError, Lock, Reply, Result, Timestamp};

/// Failpoints with which the simulator injects bugs into reads at [`Timestamp::MAX`].
pub mod failpoints {
    /// The read ignores a lock on a primary key.
    pub const NEWEST_PASSES_PRIMARY_LOCK: &str = "read the newest past a primary lock";
    /// The read does not wait for in-memory locks.
    pub const NEWEST_PASSES_IN_MEMORY_LOCKS: &str = "read the newest past in-memory locks";
}

/// The isolation level of a read, which determines how it treats locks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Isolation {
    /// Sees exactly the commits at or below the read timestamp. A lock that may still commit in that range blocks the
    /// read.
    #[default]
    Snapshot,
    /// Sees the newest commit at or below the read timestamp, and ignores locks.
    ReadCommitted,
}

/// The timestamp and isolation level of a read, and the locks that it need not wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadPoint {
    /// The read timestamp: commits at or below it are visible. [`Timestamp::MAX`] reads the newest version of each key
    /// separately, so several keys read that way may not form a consistent snapshot.
    pub version: Timestamp,
    /// The isolation level.
    pub isolation: Isolation,
    /// Start timestamps of transactions that the client knows to be rolled back or pushed past `version`. Their locks
    /// do not block the read.
    pub bypass_locks: Vec<Timestamp>,
    /// Start timestamps of transactions that the client knows to be committed at or below `version`. A point read takes
    /// the value from such a lock. A scan is still blocked by the lock.
    pub committed_locks: Vec<Timestamp>,
}

impl ReadPoint {
    /// A snapshot read at `version`.
    pub fn snapshot(version: Timestamp) -> Self {
        Self { version, ..Self::default() }
    }

    /// True if the read must check locks.
    pub(crate) fn respects_locks(&self) -> bool {
        self.isolation == Isolation::Snapshot
    }

    /// True if the read must take its value from `lock`, whose transaction is known to be committed. No newer version
    /// can be committed while the lock exists.
    pub(crate) fn reads_value_from(&self, lock: &Lock) -> bool {
        lock.start_ts < self.version && lock.kind.changes_value() && self.committed_locks.contains(&lock.start_ts)
    }

    /// Replies [`KeyError::Locked`] if `lock` on `key` blocks this read.
    ///
    /// A lock blocks a read if its transaction started at or below the read timestamp, changes the key, and may commit
    /// at or below the read timestamp. A higher `min_commit_ts` rules that out in two cases: on the primary, because
    /// the commit is decided there, and on any async-commit lock, because the transaction commits at the largest
    /// `min_commit_ts` of its locks. On other secondaries, the field is only a copy from the prewrite request.
    ///
    /// A read at [`Timestamp::MAX`] is blocked even by a primary lock: the transaction may already have a commit
    /// timestamp below that of a write acknowledged before the read began. The exception is a start timestamp from a
    /// client's own counter. Counters have no real-time order, and a reader that tried to resolve such a lock would
    /// find it expired by the reader's clock.
    pub(crate) fn check_lock(&self, key: &Key, lock: &Lock) -> Result<Reply<()>> {
        if !self.respects_locks()
            || lock.start_ts > self.version
            || !lock.kind.changes_value()
            || self.bypass_locks.contains(&lock.start_ts)
            || failpoint::is_on(READ_THROUGH_LOCKS)
        {
            return Ok(Ok(()));
        }
        if lock.min_commit_ts > self.version && (lock.async_commit.is_some() || lock.is_on_primary(key)) {
            return Ok(Ok(()));
        }
        if (lock.start_ts.is_counter() || failpoint::is_on(failpoints::NEWEST_PASSES_PRIMARY_LOCK))
            && self.version == Timestamp::MAX
            && lock.async_commit.is_none()
            && lock.is_on_primary(key)
        {
            return Ok(Ok(()));
        }
        Ok(Err(KeyError::Locked(lock.info(key)?)))
    }
}

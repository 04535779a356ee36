//! Point of a read: its timestamp, its isolation, and the locks that it ignores. Here is also the rule by which a lock
//! stops it.

use nokv_engine::failpoint::{self, READ_THROUGH_LOCKS};

use crate::{Key, KeyError, Lock, Reply, Result, Timestamp};

/// Names of the bugs that the simulator plants in reads at [`Timestamp::MAX`].
pub mod failpoints {
    /// The lock on a primary key does not stop them.
    pub const NEWEST_PASSES_PRIMARY_LOCK: &str = "read the newest past a primary lock";
    /// They do not wait for in-memory locks.
    pub const NEWEST_PASSES_IN_MEMORY_LOCKS: &str = "read the newest past in-memory locks";
}

/// Treatment of transactions that have not finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Isolation {
    /// All that committed up to the version, nothing else; a lock that may yet commit below it stops the read.
    #[default]
    Snapshot,
    /// The newest committed up to the version; locks are ignored.
    ReadCommitted,
}

/// The point at which a read takes place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadPoint {
    /// Records up to this timestamp count, itself included. [`Timestamp::MAX`] is no moment: it asks for the newest of
    /// each key by itself, and several keys read so need not fit together.
    pub version: Timestamp,
    /// Treatment of locks.
    pub isolation: Isolation,
    /// Transactions that the client knows as not committed below `version` (rolled back, or pushed past it): their
    /// locks do not stop the read.
    pub bypass_locks: Vec<Timestamp>,
    /// Transactions that the client knows as committed at or below `version`: reads of single keys take their values
    /// from the locks. A scan stops at them as at any other.
    pub committed_locks: Vec<Timestamp>,
}

impl ReadPoint {
    /// The snapshot at `version`.
    pub fn snapshot(version: Timestamp) -> Self {
        Self { version, ..Self::default() }
    }

    /// True if locks matter to the read.
    pub(crate) fn respects_locks(&self) -> bool {
        self.isolation == Isolation::Snapshot
    }

    /// True if `lock` has the value that this read sees: nothing newer can be committed while it is there.
    pub(crate) fn takes_from(&self, lock: &Lock) -> bool {
        lock.start_ts < self.version && lock.kind.changes_value() && self.committed_locks.contains(&lock.start_ts)
    }

    /// Checks that `lock` on `key` does not stop this read.
    ///
    /// A lock stops a read if its transaction started up to the version, will change the key, and may commit at or
    /// below the version. That it cannot is known from the primary's `min_commit_ts`, because the primary decides,
    /// while a secondary's bound is only what its prewrite carried; where a transaction commits asynchronously, from
    /// any lock's, because it commits at the largest of them.
    ///
    /// A read of the newest version stops even at a primary's lock: its transaction may have a commit timestamp
    /// already, below those of writes that were acknowledged before the read began. Counters have no such order,
    /// and a reader that went on to resolve their lock would find it expired by its own clock.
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

//! Lists the locks of old transactions in a range. Garbage collection starts with it: locked keys cannot be collected
//! yet.

use nokv_engine::{KeyRange, ReadView};

use crate::lock_walk::LockWalk;
use crate::{Key, LockInfo, Result, Timestamp};

/// Lists locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanLock<'a> {
    /// Range in encoded keys.
    pub range: KeyRange<'a>,
    /// Locks of transactions up to this start timestamp.
    pub max_ts: Timestamp,
    /// Number of locks at which the list ends. It has all shared locks of its last key: callers resume behind that.
    pub limit: usize,
}

/// The locks found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanLockReply {
    /// The locks, in key order; may be fewer than asked for even if there is more.
    pub locks: Vec<LockInfo>,
    /// Start of the rest, if the end of the range was not reached.
    pub resume_at: Option<Key>,
}

impl ScanLock<'_> {
    /// Reads a bounded number of locks.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<ScanLockReply> {
        let mut walk = LockWalk::new(view, self.range)?;
        let mut locks = Vec::new();
        while locks.len() < self.limit
            && let Some((key, holders)) = walk.next()?
        {
            for lock in holders.locks().iter().filter(|lock| lock.start_ts <= self.max_ts) {
                locks.push(lock.info(&key)?);
            }
        }
        Ok(ScanLockReply { locks, resume_at: walk.resume_at() })
    }
}

//! Ends the locks of a transaction whose outcome is known from its primary. Over a whole range this takes turns of two
//! steps, because keys must be latched from the read to the applied write and are not known before:
//!
//! ```text
//! FindTxnLocks ──keys──▶ latch ──▶ new view ──▶ ResolveLock ──batch──▶ replicate ──▶ from resume_at again
//! ```

use nokv_engine::{KeyRange, ReadView, WriteBatch};

use crate::effects::{check_commit_ts, check_min_commit_ts, commit_lock, roll_back_lock, sorted_distinct};
use crate::holders::OwnLock;
use crate::lock_walk::LockWalk;
use crate::{Key, KeyError, KnownRecords, Outcome, Reply, Result, Timestamp};

/// Finds the keys that a transaction holds locked in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FindTxnLocks<'a> {
    /// Range in encoded keys.
    pub range: KeyRange<'a>,
    /// The transaction.
    pub start_ts: Timestamp,
    /// Maximum number of keys.
    pub limit: usize,
}

/// The locks found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FindTxnLocksReply {
    /// The locked keys, in order; may be empty even if there is more.
    pub keys: Vec<Key>,
    /// Start of the rest, if the end of the range was not reached.
    pub resume_at: Option<Key>,
}

impl FindTxnLocks<'_> {
    /// Reads a bounded number of locks.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<FindTxnLocksReply> {
        let mut walk = LockWalk::new(view, self.range)?;
        let mut keys = Vec::new();
        while keys.len() < self.limit
            && let Some((key, holders)) = walk.next()?
        {
            if holders.locks().iter().any(|lock| lock.start_ts == self.start_ts) {
                keys.push(key);
            }
        }
        Ok(FindTxnLocksReply { keys, resume_at: walk.resume_at() })
    }
}

/// Commits or rolls back a transaction's locks on given keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolveLock {
    /// The keys; the caller bounds their number.
    pub keys: Vec<Key>,
    /// The transaction.
    pub start_ts: Timestamp,
    /// Commit timestamp; zero = it is rolled back.
    pub commit_ts: Timestamp,
}

impl ResolveLock {
    /// Resolves this transaction's locks among the keys. A key without one is fine: another client was faster.
    ///
    /// If the primary is among them and may not commit at `commit_ts`, the reply says so and nothing is written. A
    /// secondary's own bound does not count here: the primary has decided, and a lock that fits no decision would stand
    /// for ever. Where another commit would hide its change, a secondary commits above that one instead.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<Reply<()>>> {
        self.execute_knowing(view, KnownRecords::NONE)
    }

    /// As [`ResolveLock::execute`], without lookups of records that are `known` not to exist.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_knowing<V: ReadView>(&self, view: &V, known: KnownRecords<'_>) -> Result<Outcome<Reply<()>>> {
        let commits = !self.commit_ts.is_zero();
        if commits && let Err(error) = check_commit_ts(self.start_ts, self.commit_ts) {
            return Ok(Outcome::unchanged(Err(error)));
        }
        let mut batch = WriteBatch::new();
        for key in sorted_distinct(&self.keys) {
            let Some(own) = OwnLock::load(view, key, self.start_ts)? else { continue };
            if !commits {
                roll_back_lock(&mut batch, view, key, &own)?;
                continue;
            }
            if own.lock.is_on_primary(key)
                && let Err(error) = check_min_commit_ts(key, &own.lock, self.commit_ts)?
            {
                return Ok(Outcome::unchanged(Err(error)));
            }
            let mut commit_ts = self.commit_ts;
            while let Err(error) = commit_lock(&mut batch, view, key, &own, commit_ts, known)? {
                commit_ts = match error {
                    KeyError::CommitTsExpired { min_commit_ts: above, .. }
                        if above > commit_ts && !own.lock.is_on_primary(key) =>
                    {
                        above
                    }
                    error => return Ok(Outcome::unchanged(Err(error))),
                };
            }
        }
        Ok(Outcome { batch, reply: Ok(()) })
    }
}

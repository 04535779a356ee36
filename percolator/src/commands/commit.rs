//! The second phase of two-phase commit: replaces a transaction's locks with commit records. The transaction is
//! committed as soon as its primary key is committed.

use nokv_engine::failpoint::{self, COMMIT_ANY_LOCK, COMMIT_ROLLED_BACK};
use nokv_engine::{ReadView, WriteBatch};

use crate::effects::{check_commit_ts, check_min_commit_ts, commit_lock, load_lock, sorted_distinct, user_key};
use crate::holders::OwnLock;
use crate::versions::{TxnRecord, find_txn_record};
use crate::{Key, KeyError, KnownRecords, LockKind, Outcome, Reply, Result, Timestamp};

/// Commits a transaction on some of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The keys to commit. The list may be empty or contain duplicates.
    pub keys: Vec<Key>,
    /// The start timestamp, which identifies the transaction.
    pub start_ts: Timestamp,
    /// The commit timestamp, allocated after all prewrites of the transaction succeeded.
    pub commit_ts: Timestamp,
}

impl Commit {
    /// Commits all keys or none. If a key cannot be committed, the reply is the error of the first such key. A key that
    /// this transaction has already committed counts as a success, so the request can be retried.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<Reply<()>>> {
        self.execute_knowing(view, KnownRecords::NONE)
    }

    /// Like [`Commit::execute`], but skips the lookup of a write record if `known` shows that the record cannot exist.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_knowing<V: ReadView>(&self, view: &V, known: KnownRecords<'_>) -> Result<Outcome<Reply<()>>> {
        if let Err(error) = check_commit_ts(self.start_ts, self.commit_ts) {
            return Ok(Outcome::unchanged(Err(error)));
        }
        let mut batch = WriteBatch::new();
        for key in sorted_distinct(&self.keys) {
            if let Err(error) = self.commit_key(&mut batch, view, key, known)? {
                return Ok(Outcome::unchanged(Err(error)));
            }
        }
        Ok(Outcome { batch, reply: Ok(()) })
    }

    fn commit_key<V: ReadView>(
        &self,
        batch: &mut WriteBatch,
        view: &V,
        key: &Key,
        known: KnownRecords<'_>,
    ) -> Result<Reply<()>> {
        let any = if failpoint::is_on(COMMIT_ANY_LOCK) { load_lock(view, key)? } else { None };
        if let Some(own) = OwnLock::load(view, key, any.map_or(self.start_ts, |lock| lock.start_ts))? {
            if own.lock.kind == LockKind::Pessimistic && own.lock.is_on_primary(key) {
                // The primary key still has its pessimistic lock, so its prewrite has not happened and the transaction
                // cannot commit.
                return Ok(Err(KeyError::TxnLockNotFound { start_ts: self.start_ts, key: user_key(key)? }));
            }
            if let Err(error) = check_min_commit_ts(key, &own.lock, self.commit_ts)? {
                return Ok(Err(error));
            }
            return commit_lock(batch, view, key, &own, self.commit_ts, known);
        }
        let start_ts = self.start_ts;
        Ok(match find_txn_record(view, key, start_ts)? {
            TxnRecord::Committed(_) => Ok(()),
            TxnRecord::RolledBack if failpoint::is_on(COMMIT_ROLLED_BACK) => Ok(()),
            TxnRecord::RolledBack => Err(KeyError::RolledBack { start_ts, key: user_key(key)? }),
            TxnRecord::None => Err(KeyError::TxnLockNotFound { start_ts, key: user_key(key)? }),
        })
    }
}

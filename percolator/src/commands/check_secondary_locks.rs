//! Checks that an async-commit transaction holds all its locks: then it is committed. A key without its lock gets a
//! rollback mark, so that the result stays true.

use nokv_engine::{ReadView, WriteBatch};

use crate::effects::{put_rollback_mark, roll_back_lock, sorted_distinct};
use crate::holders::OwnLock;
use crate::versions::{TxnRecord, find_txn_record};
use crate::{Key, LockInfo, LockKind, Outcome, Result, Timestamp};

/// Asks for a transaction's locks on some of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckSecondaryLocks {
    /// The keys.
    pub keys: Vec<Key>,
    /// The transaction.
    pub start_ts: Timestamp,
}

/// Result of the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecondaryLocks {
    /// Every key is locked; the locks, in key order. One that does not commit asynchronously leaves the decision to the
    /// primary alone.
    AllLocked(Vec<LockInfo>),
    /// The transaction is committed.
    Committed(Timestamp),
    /// The transaction is rolled back on one of the keys at least, by this command if by no other.
    RolledBack,
}

impl CheckSecondaryLocks {
    /// Checks the keys up to the first that decides.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<SecondaryLocks>> {
        let mut locks: Vec<LockInfo> = Vec::with_capacity(self.keys.len());
        for key in sorted_distinct(&self.keys) {
            if let Some(own) = OwnLock::load(view, key, self.start_ts)? {
                if own.lock.kind == LockKind::Pessimistic {
                    // Its prewrite has not come, and must not any more.
                    let mut batch = WriteBatch::new();
                    roll_back_lock(&mut batch, view, key, &own)?;
                    return Ok(Outcome { batch, reply: SecondaryLocks::RolledBack });
                }
                let mut lock = own.lock.info(key)?;
                // All name the same primary, which may be long: once is enough.
                if let Some(last) = locks.last().filter(|last| last.primary == lock.primary) {
                    lock.primary = last.primary.clone();
                }
                locks.push(lock);
                continue;
            }
            return Ok(match find_txn_record(view, key, self.start_ts)? {
                TxnRecord::Committed(at) => Outcome::unchanged(SecondaryLocks::Committed(at)),
                TxnRecord::RolledBack => Outcome::unchanged(SecondaryLocks::RolledBack),
                TxnRecord::None => {
                    let mut batch = WriteBatch::new();
                    put_rollback_mark(&mut batch, view, key, self.start_ts)?;
                    Outcome { batch, reply: SecondaryLocks::RolledBack }
                }
            });
        }
        Ok(Outcome::unchanged(SecondaryLocks::AllLocked(locks)))
    }
}

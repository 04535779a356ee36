//! Releases pessimistic locks and leaves no mark: the transaction goes on, and may lock the keys again.
//! A lock that its prewrite has written is none of these.

use nokv_engine::{ReadView, WriteBatch};

use crate::holders::OwnLock;
use crate::{Key, LockKind, Outcome, Reply, Result, Timestamp};

/// Releases locks of a transaction that goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PessimisticRollback {
    /// The keys; none, or one twice, is fine.
    pub keys: Vec<Key>,
    /// The transaction.
    pub start_ts: Timestamp,
    /// Locks of a later try stay.
    pub for_update_ts: Timestamp,
}

impl PessimisticRollback {
    /// Releases what there is.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<Reply<()>>> {
        let mut batch = WriteBatch::new();
        for key in &self.keys {
            if let Some(own) = OwnLock::load(view, key, self.start_ts)?
                && own.lock.kind == LockKind::Pessimistic
                && own.lock.for_update_ts <= self.for_update_ts
            {
                own.remove(&mut batch, key);
            }
        }
        Ok(Outcome { batch, reply: Ok(()) })
    }
}

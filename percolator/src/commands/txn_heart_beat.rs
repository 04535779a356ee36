//! Keeps a long transaction alive by extending the time to live of its primary lock, so that clients that meet its
//! locks wait instead of rolling it back.

use nokv_engine::{ReadView, WriteBatch};

use crate::effects::user_key;
use crate::holders::OwnLock;
use crate::{Key, KeyError, Outcome, Reply, Result, Timestamp};

/// Extends a lock's time to live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnHeartBeat {
    /// The transaction's primary key.
    pub primary: Key,
    /// The transaction.
    pub start_ts: Timestamp,
    /// The requested time to live, in milliseconds after the physical part of `start_ts`. Never shortens it.
    pub advise_ttl_ms: u64,
    /// Also raises the earliest commit timestamp of a transaction that takes pushes; zero = leave it. A key that is
    /// not its primary keeps its own, and so does one that commits asynchronously.
    pub min_commit_ts: Timestamp,
}

impl TxnHeartBeat {
    /// The lock's time to live after this, in milliseconds. Replies [`KeyError::TxnNotFound`] if the transaction holds
    /// no lock here any more: ask for its status.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<Reply<u64>>> {
        let Some(mut own) = OwnLock::load(view, &self.primary, self.start_ts)? else {
            let primary = user_key(&self.primary)?;
            return Ok(Outcome::unchanged(Err(KeyError::TxnNotFound { start_ts: self.start_ts, primary })));
        };
        let (old, lock) = (own.lock.clone(), &mut own.lock);
        lock.ttl_ms = lock.ttl_ms.max(self.advise_ttl_ms);
        if !lock.min_commit_ts.is_zero() && lock.is_on_primary(&self.primary) && lock.async_commit.is_none() {
            lock.min_commit_ts = lock.min_commit_ts.max(self.min_commit_ts);
        }
        let (mut batch, ttl_ms) = (WriteBatch::new(), lock.ttl_ms);
        if *lock != old {
            own.rewrite(&mut batch, &self.primary);
        }
        Ok(Outcome { batch, reply: Ok(ttl_ms) })
    }
}

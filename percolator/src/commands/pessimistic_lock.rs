//! Locks keys before their values are known, for transactions that read what they are going to write: once a key is
//! locked, nobody else changes it. Readers pass such a lock, since it says nothing of a value.
//! Several transactions may hold shared locks on a key; the only holder may upgrade its lock to an exclusive one.

use bytes::Bytes;
use nokv_engine::failpoint::{self, HAND_OVER_OLD_VALUE, OVERLOOK_OTHER_HOLDERS};
use nokv_engine::{ReadView, WriteBatch};

use crate::effects::{put_lock, user_key};
use crate::versions::{Versions, find_value};
use crate::{ConflictReason, Holders, Key, KeyError, Lock, LockKind, Outcome, Reply, Result, Timestamp, WriteKind};

/// Locks keys for a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PessimisticLock {
    /// The keys, each with true if it must not exist.
    pub keys: Vec<(Key, bool)>,
    /// The user key that decides the transaction.
    pub primary: Bytes,
    /// The transaction.
    pub start_ts: Timestamp,
    /// Time to live after the physical part of `start_ts`, in milliseconds.
    pub ttl_ms: u64,
    /// The newest commit that the transaction knows of: a later one on any of the keys is a conflict, and the client
    /// tries again with a newer timestamp. The values returned are as of then.
    pub for_update_ts: Timestamp,
    /// The transaction commits at this timestamp or later, and may be pushed further; zero: readers wait for it.
    pub min_commit_ts: Timestamp,
    /// True to return the keys' values.
    pub returns_values: bool,
    /// A key without a value is not locked. Its value must be wanted.
    pub only_if_exists: bool,
}

/// The mode of a pessimistic lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    /// No other transaction holds the key.
    Exclusive,
    /// Others may hold shared locks on the key, and nobody changes it. Not for the transaction's primary.
    Shared,
}

/// Admits no new holder to the shared locks on a key until the last one has ended, so that a transaction that waits
/// for an exclusive lock gets its turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloseSharedLocks {
    /// The key.
    pub key: Key,
}

impl CloseSharedLocks {
    /// Writes nothing if the key has no shared locks, or they are closed already.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<()>> {
        let (mut holders, mut batch) = (Holders::load(view, &self.key)?, WriteBatch::new());
        if holders.close() {
            holders.write(&mut batch, self.key.as_encoded());
        }
        Ok(Outcome { batch, reply: () })
    }
}

impl PessimisticLock {
    /// Locks all keys or, if any cannot be, none. The reply has the value of each key, in the order of the request, if
    /// they are wanted; else it says only of those that must not exist that they do not.
    ///
    /// Replies [`KeyError::Locked`] if another transaction is in the way: wait for it, and try again.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Outcome<Reply<Vec<Option<Bytes>>>>> {
        self.execute_in(view, LockMode::Exclusive)
    }

    /// As [`PessimisticLock::execute`], in either mode. Of shared locks that are in the way, the reply names the
    /// oldest; [`Holders::in_the_way`] names more.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute_in<V: ReadView>(&self, view: &V, mode: LockMode) -> Result<Outcome<Reply<Vec<Option<Bytes>>>>> {
        let (mut batch, mut values) = (WriteBatch::new(), Vec::with_capacity(self.keys.len()));
        for (key, must_not_exist) in &self.keys {
            match self.lock(&mut batch, view, key, *must_not_exist, mode)? {
                Ok(value) => values.push(value),
                Err(error) => return Ok(Outcome::unchanged(Err(error))),
            }
        }
        Ok(Outcome { batch, reply: Ok(values) })
    }

    fn lock<V: ReadView>(
        &self,
        batch: &mut WriteBatch,
        view: &V,
        key: &Key,
        must_not_exist: bool,
        mode: LockMode,
    ) -> Result<Reply<Option<Bytes>>> {
        let mut others = Holders::load(view, key)?;
        let held = others.take(self.start_ts);
        // An exclusive lock of the transaction is not downgraded.
        let shares = mode == LockMode::Shared && (held.is_none() || others.are_shared());
        let passes = match &held {
            Some(_) => shares || failpoint::is_on(OVERLOOK_OTHER_HOLDERS),
            None => shares && others.admit(key, &self.primary),
        };
        if let Some(lock) = others.locks().first().filter(|_| !passes) {
            return Ok(Err(KeyError::Locked(lock.info(key)?)));
        }
        if let Err(error) = self.check_records(view, key)? {
            return Ok(Err(error));
        }
        let value = if self.returns_values || must_not_exist {
            let newest = if failpoint::is_on(HAND_OVER_OLD_VALUE) { self.start_ts } else { self.for_update_ts };
            find_value(view, key, newest.max(self.start_ts))?.map(|found| found.value)
        } else {
            None
        };
        if must_not_exist && value.is_some() {
            return Ok(Err(KeyError::AlreadyExists { key: user_key(key)? }));
        }
        let is_wanted = !self.only_if_exists || value.is_some();
        // One that is newer, or the lock of its prewrite, stays: this request came late, or twice.
        let is_upgrade = others.are_shared() && !shares;
        let is_older =
            |lock: &Lock| lock.kind == LockKind::Pessimistic && (is_upgrade || lock.for_update_ts < self.for_update_ts);
        if is_wanted && held.as_ref().is_none_or(is_older) {
            let lock = self.record(held.as_ref());
            if shares { others.write_with(batch, key, lock) } else { put_lock(batch, key, &lock) }
        }
        Ok(Ok(value.filter(|_| self.returns_values)))
    }

    /// Refuses a transaction that has ended, or that does not know of the newest commit.
    fn check_records<V: ReadView>(&self, view: &V, key: &Key) -> Result<Reply<()>> {
        let mut versions = Versions::down_to(view, key, self.start_ts)?;
        let mut conflict = None;
        while let Some((at, record)) = versions.record()? {
            if record.commits(self.start_ts) {
                let key = user_key(key)?;
                return Ok(Err(KeyError::Committed { start_ts: self.start_ts, commit_ts: at, key }));
            }
            if record.rolls_back(at, self.start_ts) {
                return Ok(Err(KeyError::RolledBack { start_ts: self.start_ts, key: user_key(key)? }));
            }
            if at > self.for_update_ts && record.kind != WriteKind::Rollback {
                conflict.get_or_insert((at, record.start_ts));
            }
            versions.older()?;
        }
        let Some((conflict_commit_ts, conflict_start_ts)) = conflict else { return Ok(Ok(())) };
        Ok(Err(KeyError::WriteConflict {
            start_ts: self.start_ts,
            conflict_start_ts,
            conflict_commit_ts,
            key: user_key(key)?,
            primary: self.primary.clone(),
            reason: ConflictReason::PessimisticRetry,
        }))
    }

    /// The lock to write; what was promised by the one that it replaces holds on.
    fn record(&self, held: Option<&Lock>) -> Lock {
        Lock {
            kind: LockKind::Pessimistic,
            primary: self.primary.clone(),
            start_ts: self.start_ts,
            ttl_ms: held.map_or(0, |held| held.ttl_ms).max(self.ttl_ms),
            for_update_ts: held.map_or(Timestamp::ZERO, |held| held.for_update_ts).max(self.for_update_ts),
            txn_size: 0,
            min_commit_ts: held.map_or(Timestamp::ZERO, |held| held.min_commit_ts).max(self.min_commit_ts),
            short_value: None,
            async_commit: None,
        }
    }
}

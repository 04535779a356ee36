//! Pessimistic transactions lock keys when they read them for update, so that a later writer waits instead of failing
//! at commit. Keys written without a lock are checked for conflicts at commit, as in an optimistic transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_percolator::{OwnWrite, Timestamp};

use super::held_locks::HeldLocks;
use super::mutation::Mutation;
use super::read_set::ReadSet;
use super::transaction::Transaction;
use super::two_phase::Begun;
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Begins a pessimistic transaction: [`Transaction::get_for_update`] and [`Transaction::lock_keys`] lock keys
    /// immediately, and other transactions wait for them. Locks are held until the transaction ends or is dropped.
    /// Writing a key without locking it causes a write conflict if another transaction has written it since the start,
    /// even if the key is locked afterwards.
    ///
    /// Use it for keys under high contention. Where conflicts are rare, [`Client::begin`] is faster.
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub async fn begin_pessimistic(&self) -> Result<Transaction> {
        let mut transaction = self.begin().await?;
        transaction.held = Some(HeldLocks::new(self.clone(), transaction.start_ts(), transaction.began()));
        Ok(transaction)
    }

    /// Commits a pessimistic transaction. If it holds no locks, `first` is the primary key.
    ///
    /// Keys that were locked but not written are prewritten too, so that the commit detects a lost lock.
    pub(crate) async fn commit_locked(
        &self,
        mut held: HeldLocks,
        first: Bytes,
        mutations: Vec<Mutation>,
        reads: Option<Arc<ReadSet>>,
    ) -> Result<Timestamp> {
        let (client, start_ts) = (self.clone(), held.start_ts);
        let work = async move {
            let read_bytes = reads.as_deref().map_or(0, ReadSet::validation_bytes);
            let (elapsed, locked) = (held.began.elapsed(), held.before_commit());
            let begun = Begun { elapsed, locked, reads, ..Begun::at(start_ts) };
            // If the first lock request failed, its primary key is not part of the transaction.
            let primary = held.primary.clone().filter(|_| !held.keys.is_empty()).unwrap_or(first);
            let budget = client.commit_budget(mutations.iter().map(Mutation::bytes).sum::<usize>() + read_bytes);
            let outcome = client.commit_mutations(&primary, mutations, begun, budget).await;
            if outcome.as_ref().err().is_none_or(|error| error.unconfirmed_commit().is_some()) {
                held.forget();
            }
            outcome
        };
        self.run_detached(start_ts, work.boxed()).await
    }
}

impl Transaction {
    /// Reads the latest value of `key` (or this transaction's own write) and protects it from other writers until this
    /// transaction ends.
    ///
    /// A pessimistic transaction waits here while another one holds the lock, up to [`crate::Options::deadline`]. The
    /// value may be newer than the snapshot that [`Transaction::get`] reads. An optimistic transaction reads its
    /// snapshot, and its commit fails if the key has changed.
    ///
    /// If the future is dropped while it waits, the transaction remains usable, and its commit does not depend on the
    /// key.
    ///
    /// # Errors
    /// [`crate::Error::Locked`]: the lock wait timed out; the transaction remains usable and may try again.
    /// [`crate::Error::Aborted`]: retry the transaction; in a deadlock, one of the transactions gets this error.
    /// Otherwise as [`Client::get`].
    pub async fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.batch_get_for_update([key]).await?.pop_first().map(|(_, value)| value))
    }

    /// Like [`Transaction::get_for_update`] for several keys, which are locked all or none. Missing keys are locked but
    /// omitted from the result.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`].
    pub async fn batch_get_for_update<K: AsRef<[u8]>>(
        &mut self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        let keys: BTreeSet<Bytes> = keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref())).collect();
        let is_held = |key: &&Bytes| self.held.as_ref().is_some_and(|held| held.keys.contains(*key));
        let known: Vec<Bytes> = keys.iter().filter(is_held).cloned().collect();
        let mut values = self.lock(&keys, true).await?;
        if let Some(held) = &self.held {
            // No other transaction can have changed these keys since they were locked.
            values.append(&mut held.read(known).await?);
        } else {
            return self.batch_get(keys).await;
        }
        for key in keys {
            match self.writes.get(&key) {
                Some(OwnWrite::Put(value)) => drop(values.insert(key, value.clone())),
                Some(OwnWrite::Delete) => drop(values.remove(&key)),
                Some(OwnWrite::Lock) | None => {}
            }
        }
        Ok(values)
    }

    /// Locks `keys`, all or none, until the transaction ends. An optimistic transaction only records the keys, as
    /// [`Transaction::lock_key`] does.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`].
    pub async fn lock_keys<K: AsRef<[u8]>>(&mut self, keys: impl IntoIterator<Item = K>) -> Result<()> {
        let keys = keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref())).collect();
        self.lock(&keys, false).await.map(drop)
    }

    /// Locks the keys that are not locked yet, and returns their values if `returns_values` is set.
    async fn lock(&mut self, keys: &BTreeSet<Bytes>, returns_values: bool) -> Result<BTreeMap<Bytes, Bytes>> {
        let new: Vec<&Bytes> = keys.iter().filter(|key| !self.writes.contains_key(key)).collect();
        self.check_locks(&new)?;
        let values = match &mut self.held {
            Some(held) => self.client.lock_for(held, keys.clone(), returns_values).await?,
            None => BTreeMap::new(),
        };
        // Record the keys only after success, so that the commit excludes the keys of a failed or cancelled call.
        new.iter().try_for_each(|key| self.lock_key(key))?;
        Ok(values)
    }
}

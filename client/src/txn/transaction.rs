//! A transaction reads from one snapshot and buffers its writes until it commits. An optimistic transaction sends no
//! write to a store before `commit`, so dropping it or rolling it back costs nothing. The locks of a pessimistic
//! transaction are described in `pessimistic`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_percolator::{OwnWrite, OwnWrites, Timestamp, failpoint};
use nokv_proto::history::Position;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::held_locks::HeldLocks;
use super::isolation::Isolation;
use super::mutation::{Mutation, Write, mutations_of};
use super::read_set::ReadSet;
use super::two_phase::Begun;
use crate::client::Client;
use crate::error::{AbortReason, Error, InvalidInput, Result};
use crate::failpoints::COMMIT_ACROSS_LOSS;
use crate::read::get::Versioned;
use crate::refusal::Refusal;
use crate::space::Space;

/// The maximum age at which a transaction still commits with [`Transaction::floor`], the lower bound of the commit
/// timestamp that was allocated at its start. An older transaction allocates a new bound.
const FLOOR_AGE_MAX: Duration = Duration::from_secs(1);
/// A transaction older than this checks before it commits that the cluster has lost no data since the transaction
/// began. See [`Transaction::check_history`].
const HISTORY_AGE_MAX: Duration = Duration::from_secs(1);

/// A transaction. Under snapshot isolation, the default, it reads what was committed before it began, and its own
/// writes. It commits only if no other transaction has since committed a key that it writes or locks.
///
/// Two transactions that each read what the other writes may both commit (write skew). To prevent that, use
/// [`Isolation::Serializable`], or call [`Transaction::lock_key`] on the keys that a decision depends on. Under
/// [`Isolation::ReadCommitted`], each read has a snapshot of its own.
#[derive(Debug)]
pub struct Transaction {
    pub(crate) client: Client,
    start_ts: Timestamp,
    /// The id of the history in which `start_ts` was allocated, or 0 if the id is unknown. A history is a period in
    /// which the cluster has lost no data, like a timeline in PostgreSQL.
    history: u64,
    began: Instant,
    /// A lower bound of the commit timestamp for one-phase and async commit. [`Client::begin_within_request`] allocates
    /// the bound together with `start_ts`, which saves the commit a call to the timestamp oracle.
    floor: Option<Timestamp>,
    pub(crate) writes: Box<OwnWrites>,
    bytes: usize,
    /// The locks of a pessimistic transaction.
    pub(crate) held: Option<HeldLocks>,
    /// The recorded reads of a serializable transaction.
    pub(crate) reads: Option<Box<Mutex<ReadSet>>>,
    /// The spaces (named parts of the key space) that the transaction writes to. The commit checks that none of them
    /// has been dropped.
    pub(crate) spaces: BTreeMap<nokv_spaces::Space, Space>,
}

impl Client {
    /// Begins a transaction at the client's isolation level ([`Client::with_isolation`]). By default, the transaction
    /// reads from a snapshot taken now.
    ///
    /// # Errors
    /// [`crate::Error::Unavailable`] if there is no timestamp by the deadline.
    pub async fn begin(&self) -> Result<Transaction> {
        let began = Instant::now();
        let start_ts = self.timestamp().await?;
        Ok(self.begun_at(start_ts, began))
    }

    /// Begins a transaction that a server, such as a gateway, runs entirely while it handles one request. The sender of
    /// the request observes nothing until the response, so any commit timestamp after the start is correctly ordered.
    /// One call to the timestamp oracle therefore allocates both the start timestamp and the lower bound of the commit
    /// timestamp.
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub async fn begin_within_request(&self) -> Result<Transaction> {
        if !self.stores_may_choose_ts() {
            return self.begin().await;
        }
        let began = Instant::now();
        let start_ts = self.allocate_ts_batch(2, &mut self.budget("timestamp")).await?;
        Ok(Transaction { floor: Some(start_ts.next()), ..self.begun_at(start_ts, began) })
    }

    fn begun_at(&self, start_ts: Timestamp, began: Instant) -> Transaction {
        let is_serializable = self.isolation() == Isolation::Serializable;
        Transaction {
            client: self.clone(),
            start_ts,
            history: self.inner.oracle.history(),
            began,
            floor: None,
            writes: Box::default(),
            bytes: 0,
            held: None,
            reads: is_serializable.then(|| Box::new(Mutex::new(ReadSet::new(self.options())))),
            spaces: BTreeMap::new(),
        }
    }
}

impl Transaction {
    /// The start timestamp, which identifies the transaction and its snapshot.
    pub fn start_ts(&self) -> Timestamp {
        self.start_ts
    }

    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// True if there is nothing to commit.
    pub fn is_read_only(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the value of `key`: this transaction's own write if there is one, otherwise the value in the snapshot.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.get_as_of(key.as_ref(), self.read_ts().await?).await
    }

    /// As [`Transaction::get`], at a timestamp from [`Transaction::read_ts`].
    pub(crate) async fn get_as_of(&self, key: &[u8], at: Timestamp) -> Result<Option<Bytes>> {
        match self.writes.get(key) {
            Some(OwnWrite::Put(value)) => Ok(Some(value.clone())),
            Some(OwnWrite::Delete) => Ok(None),
            Some(OwnWrite::Lock) | None => {
                let value = self.client.get_at(key, at).await?;
                self.record(|reads| reads.add_key(key, value.as_ref(), None));
                Ok(value)
            }
        }
    }

    /// The value and version that `key` has in the snapshot, ignoring this transaction's writes. See
    /// [`Client::get_with_version`].
    ///
    /// # Errors
    /// As [`Client::get_with_version`].
    pub async fn get_committed(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>> {
        let key = key.as_ref();
        let found = self.client.get_with_version_at(key, self.read_ts().await?).await?;
        let (value, version) = found.as_ref().map(|found| (&found.value, found.version)).unzip();
        self.record(|reads| reads.add_key(key, value, version));
        Ok(found)
    }

    /// The values of `keys`, own writes included; missing keys are omitted.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn batch_get<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Result<BTreeMap<Bytes, Bytes>> {
        let mut values = BTreeMap::new();
        let mut others = Vec::new();
        for key in keys {
            match self.writes.get(key.as_ref()) {
                Some(OwnWrite::Put(value)) => drop(values.insert(Bytes::copy_from_slice(key.as_ref()), value.clone())),
                Some(OwnWrite::Delete) => {}
                Some(OwnWrite::Lock) | None => others.push(key),
            }
        }
        let at = self.read_ts().await?;
        if self.reads.is_none() {
            values.append(&mut self.client.batch_get_at(others, at).await?);
            return Ok(values);
        }
        let others: Vec<Bytes> = others.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref())).collect();
        let mut found = self.client.batch_get_at(others.clone(), at).await?;
        self.record(|reads| others.iter().for_each(|key| reads.add_key(key, found.get(key), None)));
        values.append(&mut found);
        Ok(values)
    }

    /// Sets `key` to `value` at commit.
    ///
    /// # Errors
    /// [`InvalidInput`] if a limit is exceeded; the transaction is unchanged.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        self.buffer(Mutation::put(key, value))
    }

    /// Sets `key` to `value` at commit, if it does not exist. Of concurrent inserts of the same key, only one commits.
    ///
    /// # Errors
    /// [`crate::Error::Refused`] with [`Refusal::AlreadyExists`] if the key exists; the transaction is unchanged and
    /// remains usable. Otherwise as [`Transaction::get`] and [`Transaction::put`]; a pessimistic transaction locks the
    /// key, see [`Transaction::get_for_update`].
    pub async fn insert(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        let key = key.as_ref();
        let found = if self.held.is_some() { self.get_for_update(key).await? } else { self.get(key).await? };
        if found.is_some() {
            return Err(Refusal::AlreadyExists { key: Bytes::copy_from_slice(key) }.into());
        }
        self.put(key, value)
    }

    /// Removes `key` at commit.
    ///
    /// # Errors
    /// As [`Transaction::put`]; [`Error::Refused`] for a reserved key: see [`Client::with_reserved_keys`].
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.client.check_deletion(key.as_ref())?;
        self.buffer(Mutation::delete(key))
    }

    /// Makes the commit fail if another transaction commits `key` between this transaction's start and commit. Writing
    /// the key has the same effect, so an earlier write of the key is left in place.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn lock_key(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        if matches!(self.writes.get(key.as_ref()), Some(OwnWrite::Put(_) | OwnWrite::Delete)) {
            return Ok(());
        }
        self.buffer(Mutation::lock(key))
    }

    /// Commits all writes atomically and returns the commit timestamp. A transaction without writes sends no request
    /// and returns its start timestamp.
    ///
    /// When this returns, every transaction that begins later, on any client, sees the writes. If the future is
    /// dropped, the commit still runs to completion, but its result is lost.
    ///
    /// # Errors
    /// [`crate::Error::Aborted`] and [`crate::Error::Unavailable`]: the transaction did not commit and can be retried.
    /// [`crate::Error::Undetermined`]: read the keys to learn the outcome. [`InvalidInput::TransactionTooLarge`] if a
    /// serializable transaction has read more than can be validated.
    pub async fn commit(self) -> Result<Timestamp> {
        let Some(primary) = self.writes.primary().cloned() else { return Ok(self.start_ts) };
        let is_in_doubt = self.history != 0 && (self.has_left_history() || self.began.elapsed() > HISTORY_AGE_MAX);
        if !is_in_doubt && self.spaces.values().all(|space| space.is_trusted(&self.client)) {
            return self.commit_with(primary).await;
        }
        // The checks of the spaces and of the history send requests. They run in a separate task, because a commit must
        // continue if the caller drops the future.
        let (client, start_ts) = (self.client.clone(), self.start_ts);
        let work = async move {
            for space in self.spaces.values() {
                space.check_with(&self.client).await?;
            }
            if is_in_doubt {
                self.check_history(&primary).await?;
            }
            self.commit_with(primary).await
        };
        client.run_detached(start_ts, work.boxed()).await
    }

    fn has_left_history(&self) -> bool {
        self.client.inner.oracle.history() != self.history && !failpoint::is_on(COMMIT_ACROSS_LOSS)
    }

    /// Aborts the transaction if the cluster has lost data that the transaction may have read. The client must check
    /// this itself: a store sees only the start timestamp, and a cluster that was restarted from old disks may allocate
    /// the same timestamp again.
    async fn check_history(&self, primary: &Bytes) -> Result<()> {
        let (start_ts, now) = (self.start_ts, self.client.timestamp().await?);
        let position = Position { history: self.history, timestamp: start_ts.0 };
        if self.has_left_history() && self.client.lineage().await?.check(position).is_err() {
            return Err(Error::Aborted { start_ts, reason: AbortReason::Conflict { key: primary.clone(), by: now } });
        }
        Ok(())
    }

    /// Commits with `primary` as the primary key. This function must not suspend before the commit has been moved to a
    /// separate task, because dropping the future at that point would cancel the commit.
    async fn commit_with(mut self, primary: Bytes) -> Result<Timestamp> {
        // A cluster that loses data may also lose a space and reuse its id. So bind the commit to the history (the
        // period without data loss) in which the id was last confirmed. The last space has the highest id and is the
        // newest, so a cluster that reverts to an earlier state loses that space first.
        if let (None, Some(space)) = (&self.client.pin, self.spaces.values().next_back()) {
            self.client = self.client.pinned(&space.pin());
        }
        // The deletions were checked when they were buffered, and may include entries of spaces.
        self.client.deletes_reserved = true;
        let reads = self.take_reads()?.map(Arc::new);
        let mutations = mutations_of(*self.writes);
        if let Some(held) = self.held.take() {
            return self.client.commit_locked(held, primary, mutations, reads).await;
        }
        let budget = self.client.commit_budget(self.bytes + reads.as_deref().map_or(0, ReadSet::validation_bytes));
        let elapsed = self.began.elapsed();
        // A store may choose a commit timestamp only within a short range above `floor`. If `floor` is old, recent
        // reads have passed that range, and the commit would fall back to two phases.
        let floor = self.floor.filter(|_| elapsed < FLOOR_AGE_MAX);
        let begun = Begun { elapsed, floor, reads, ..Begun::at(self.start_ts) };
        self.client.commit_mutations(&primary, mutations, begun, budget).await
    }

    /// Rolls the transaction back. Equivalent to dropping it.
    pub fn rollback(self) {}

    /// Checks that [`Transaction::lock_key`] would accept all keys in `new`. The keys must be distinct and not yet
    /// written.
    pub(crate) fn check_locks(&self, new: &[&Bytes]) -> Result<()> {
        let (mut keys, mut bytes) = (self.writes.len(), self.bytes);
        for key in new {
            self.client.check_key(key)?;
            (keys, bytes) = (keys + 1, bytes + key.len());
            self.check_size(keys, bytes)?;
        }
        Ok(())
    }

    fn check_size(&self, keys: usize, bytes: usize) -> Result<()> {
        let options = self.client.options();
        let (keys_max, bytes_max) = (options.transaction_keys_max, options.transaction_bytes_max);
        if keys > keys_max || bytes > bytes_max {
            return Err(InvalidInput::TransactionTooLarge { keys, bytes, keys_max, bytes_max }.into());
        }
        Ok(())
    }

    pub(crate) fn buffer(&mut self, mutation: Mutation) -> Result<()> {
        match &mutation.write {
            Write::Put(value) => self.client.check_pair(&mutation.key, value)?,
            Write::Delete | Write::Lock => self.client.check_key(&mutation.key)?,
        }
        let old = self.writes.get(&mutation.key);
        let keys = self.writes.len() + usize::from(old.is_none());
        let replaced =
            old.map_or(0, |old| mutation.key.len() + if let OwnWrite::Put(value) = old { value.len() } else { 0 });
        let bytes = self.bytes + mutation.bytes() - replaced;
        self.check_size(keys, bytes)?;
        self.bytes = bytes;
        if let Some(held) = &mut self.held
            && !held.keys.contains(&mutation.key)
        {
            held.written_unlocked.insert(mutation.key.clone());
        }
        self.writes.insert(mutation.key, mutation.write.into_own());
        Ok(())
    }
}

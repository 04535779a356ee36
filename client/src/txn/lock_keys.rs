//! Acquisition of pessimistic locks. If another transaction holds the lock on a key, the request waits at the store, in
//! arrival order, until the operation's deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use nokv_percolator::{ShownKey, Timestamp};
use nokv_proto::errors::released;
use nokv_proto::kvrpcpb;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::held_locks::HeldLocks;
use super::key_error;
use super::mutation::LocatedKey;
use crate::client::Client;
use crate::error::{AbortReason, Error, Result};
use crate::routing::budget::Budget;
use crate::routing::region_cache::contains;
use crate::routing::spread::{Batch, Located as _, OnError, Step};

/// The maximum number of a client's requests that wait for locks concurrently. Waiting requests occupy slots on the
/// streams, and the commits that release those locks need slots too.
pub(crate) const WAITERS_MAX: usize = 256;
/// How long the client omits `wake_up_mode` from lock requests after a store has rejected that field.
pub(crate) const NEWEST_LOCKS_PAUSE: Duration = Duration::from_secs(60);

/// The parameters and the results so far of one call that locks keys.
struct Locking {
    start_ts: Timestamp,
    primary: Bytes,
    began: Instant,
    returns_values: bool,
    found: Mutex<Found>,
}

struct Found {
    values: BTreeMap<Bytes, Bytes>,
    granted_at: BTreeMap<Bytes, Timestamp>,
    for_update_ts: Timestamp,
}

impl Client {
    /// Locks `keys`, all or none, for the transaction of `held`. Each call has its own deadline. If `returns_values` is
    /// set, returns the latest values of the keys that exist.
    ///
    /// # Errors
    /// [`Error::Locked`] if another transaction holds a lock until the deadline; this transaction remains usable.
    /// [`Error::Aborted`] on a deadlock. [`Error::Unavailable`] at the deadline.
    pub(crate) async fn lock_for(
        &self,
        held: &mut HeldLocks,
        mut keys: BTreeSet<Bytes>,
        returns_values: bool,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        let budget = &mut self.budget("lock");
        keys.retain(|key| !held.keys.contains(key));
        let Some(first) = keys.first().cloned() else { return Ok(BTreeMap::new()) };
        if !held.doubtful.is_empty() {
            // Locks left by an earlier failure are being released up to the old timestamp, so use a newer timestamp.
            held.for_update_ts = self.allocate_ts(budget).await?;
        }
        let is_new = held.keys.is_empty();
        // Record the keys first, so that their locks are released even if the caller is cancelled.
        held.doubtful.extend(keys.iter().cloned());
        let primary = held.primary.take().filter(|_| !is_new).unwrap_or(first);
        held.primary = Some(primary.clone());
        let locking = Locking {
            start_ts: held.start_ts,
            primary,
            began: held.began,
            returns_values,
            found: Mutex::new(Found {
                values: BTreeMap::new(),
                granted_at: BTreeMap::new(),
                for_update_ts: held.for_update_ts,
            }),
        };
        let located = keys.iter().cloned().map(LocatedKey::from).collect();
        let outcome = self.lock_located(&locking, located, is_new, budget).await;
        let Found { values, granted_at, for_update_ts } = locking.found.into_inner();
        held.for_update_ts = held.for_update_ts.max(for_update_ts);
        if let Err(error) = outcome {
            held.release(keys);
            if matches!(error, Error::Aborted { .. }) {
                held.aborted = Some(Box::new(error.clone()));
            }
            return Err(error);
        }
        // Move the keys one by one, because `append` and `retain` would visit every key that the transaction holds.
        for key in keys {
            held.doubtful.remove(&key);
            held.keys.insert(key);
        }
        held.granted_at.extend(granted_at);
        held.keep_alive();
        Ok(values)
    }

    /// Locks `keys`. A new primary key is locked first, because other clients release locks whose primary lock is
    /// missing.
    async fn lock_located(
        &self,
        locking: &Locking,
        mut keys: Vec<LocatedKey>,
        is_new: bool,
        budget: &mut Budget,
    ) -> Result<()> {
        let send = |batch| self.lock_batch(locking, batch);
        if is_new && let Some(primary) = keys.iter().find(|key| key.user == locking.primary).cloned() {
            let route = self.inner.router.locate(primary.encoded(), budget).await?;
            let (first, others) = keys.into_iter().partition(|key| contains(&route.region, key.encoded()));
            self.spread(first, budget, OnError::Stop, send).await?;
            keys = others;
        }
        let needs_beats = is_new && !keys.is_empty();
        let rest = pin!(self.spread(keys, budget, OnError::Stop, send));
        if !needs_beats {
            return rest.await;
        }
        // Unlike the heartbeats of `HeldLocks::keep_alive`, these stop when the call ends. After a failure or a
        // cancellation, the next call chooses another primary key.
        let beats = Box::pin(self.keep_primary_alive(locking.start_ts, &locking.primary, locking.began));
        match select(rest, beats).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right(((), rest)) => rest.await,
        }
    }

    async fn lock_batch(&self, locking: &Locking, batch: Batch<LocatedKey>) -> Result<Step<LocatedKey>> {
        let Batch { route, items, mut budget } = batch;
        let for_update_ts = locking.found.lock().for_update_ts;
        // The first request does not wait, so that waiters never fill the streams.
        let mut wait = None;
        loop {
            // The time to live must cover the time that the request may wait at the store.
            let ttl_ms =
                self.inner.options.lock_ttl_ms(0, locking.began.elapsed() + self.inner.options.request_timeout);
            let wait_timeout = wait.as_ref().map_or(-1, |_| wait_timeout(self.inner.options.request_timeout));
            let mut request = locking.request(&items, for_update_ts, ttl_ms, wait_timeout);
            // A single key is locked at its latest version despite write conflicts, so that a waiter need not queue
            // again.
            let takes_newest = items.len() == 1 && !self.inner.newest_locks_pause.is_on();
            request.wake_up_mode = takes_newest.into();
            let asked = Instant::now();
            let response = self.attempt(&route, request, &mut budget).await;
            if wait.is_some() {
                self.inner.shared.counters.waited_for_lock(asked.elapsed());
            }
            let response = match response {
                Err(Error::Refused { reason, .. }) if takes_newest && released::lacks_wake_up_mode(&reason) => {
                    self.inner.newest_locks_pause.begin();
                    continue;
                }
                response => response?,
            };
            let Some(response) = response else { return Ok(Step::Again(items, budget)) };
            let Some(response) = self.admit(response).await? else { return Ok(Step::Again(items, budget)) };
            if response.errors.is_empty() {
                if !self.inner.newest_locks_pause.is_on() {
                    let conflict = response.results.first().map_or(0, |result| result.locked_with_conflict_ts);
                    let granted_at = for_update_ts.max(Timestamp(conflict));
                    locking.found.lock().granted_at.extend(items.iter().map(|key| (key.user.clone(), granted_at)));
                }
                locking.note(items, response)?;
                return Ok(Step::Done);
            }
            let locks = self.locks_or_conflict(locking, response.errors, &mut budget).await?;
            if locks.is_empty() {
                return Ok(Step::Again(items, budget));
            }
            let has_expired = |lock: &kvrpcpb::LockInfo| {
                Timestamp(lock.lock_version).ttl_over(lock.lock_ttl, for_update_ts.max(locking.start_ts))
            };
            if wait.is_some() || locks.iter().any(has_expired) {
                self.resolve(locks, &mut budget).await?;
                return Ok(Step::Again(items, budget));
            }
            wait = Some(self.acquire_wait_permit(&mut budget).await?);
        }
    }

    /// Returns the locks among a request's errors. After a write conflict, advances `for_update_ts` and returns an
    /// empty list, and the caller retries.
    ///
    /// # Errors
    /// [`Error::Aborted`] for any other error.
    async fn locks_or_conflict(
        &self,
        locking: &Locking,
        errors: Vec<kvrpcpb::KeyError>,
        budget: &mut Budget,
    ) -> Result<Vec<kvrpcpb::LockInfo>> {
        let start_ts = locking.start_ts;
        let mut locks = Vec::new();
        for error in errors {
            if let Some(lock) = error.locked {
                locks.push(lock);
                continue;
            }
            if let Some(deadlock) = error.deadlock {
                self.inner.shared.counters.conflicted();
                return Err(Error::Aborted { start_ts, reason: AbortReason::Refused(describe_deadlock(&deadlock)) });
            }
            match &error.conflict {
                Some(conflict) if conflict.conflict_ts != start_ts.0 => {
                    let newer = self.allocate_ts_from(Timestamp(conflict.conflict_commit_ts), 1, budget).await?;
                    let mut found = locking.found.lock();
                    found.for_update_ts = found.for_update_ts.max(newer);
                    return Ok(Vec::new());
                }
                _ => return Err(Error::Aborted { start_ts, reason: key_error::reason(error) }),
            }
        }
        Ok(locks)
    }

    /// # Errors
    /// [`Error::Unavailable`] at the deadline.
    async fn acquire_wait_permit(&self, budget: &mut Budget) -> Result<tokio::sync::SemaphorePermit<'_>> {
        let waiters: &Semaphore = &self.inner.lock_waiters;
        match tokio::time::timeout(budget.remaining(), waiters.acquire()).await {
            Ok(Ok(place)) => Ok(place),
            _ => Err(budget.expired()),
        }
    }
}

impl Locking {
    fn request(
        &self,
        keys: &[LocatedKey],
        for_update_ts: Timestamp,
        lock_ttl: u64,
        wait_timeout: i64,
    ) -> kvrpcpb::PessimisticLockRequest {
        let mutation = |key: &LocatedKey| kvrpcpb::Mutation {
            op: kvrpcpb::Op::PessimisticLock.into(),
            key: key.user.clone(),
            ..Default::default()
        };
        kvrpcpb::PessimisticLockRequest {
            mutations: keys.iter().map(mutation).collect(),
            primary_lock: self.primary.clone(),
            start_version: self.start_ts.0,
            lock_ttl,
            for_update_ts: for_update_ts.0,
            wait_timeout,
            return_values: self.returns_values,
            ..Default::default()
        }
    }

    /// # Errors
    /// [`Error::Protocol`] if the response does not have one value for each key.
    fn note(&self, mut keys: Vec<LocatedKey>, response: kvrpcpb::PessimisticLockResponse) -> Result<()> {
        if let ([result], Some(key)) = (&response.results[..], keys.pop_if(|_| response.results.len() == 1)) {
            let mut found = self.found.lock();
            found.for_update_ts = found.for_update_ts.max(Timestamp(result.locked_with_conflict_ts));
            if result.existence {
                found.values.insert(key.user, result.value.clone());
            }
            return Ok(());
        }
        if !self.returns_values {
            return Ok(());
        }
        if response.values.len() != keys.len() || response.not_founds.len() != keys.len() {
            return Err(Error::Protocol(format!("{} values for {} locked keys", response.values.len(), keys.len())));
        }
        let pairs = keys.into_iter().zip(response.values).zip(response.not_founds);
        let there = pairs.filter(|(_, not_found)| !not_found).map(|((key, value), _)| (key.user, value));
        self.found.lock().values.extend(there);
        Ok(())
    }
}

/// How long a request may wait for a lock at the store, in milliseconds. It is shorter than the request timeout.
fn wait_timeout(request_timeout: Duration) -> i64 {
    i64::try_from((request_timeout / 2).as_millis()).unwrap_or(i64::MAX).max(1)
}

fn describe_deadlock(deadlock: &kvrpcpb::Deadlock) -> String {
    let waits = deadlock.wait_chain.iter().map(|wait| format!("{} for {}", wait.txn, wait.wait_for_txn));
    let waits: Vec<String> = waits.collect();
    format!(
        "deadlock at key {}: transactions are waiting for each other ({})",
        ShownKey::new(&deadlock.lock_key),
        waits.join(", ")
    )
}

//! Resolution of other transactions' locks. The primary key holds a transaction's status. While the transaction may
//! still commit, the client waits. Once the transaction has committed or rolled back, the client commits or rolls back
//! the lock. The status check itself rolls back a transaction whose primary lock has expired.
//!
//! A pessimistic transaction chooses a new primary key if its first lock request fails. A pessimistic lock may thus
//! name a former primary key, whose status says nothing about the transaction's other locks. The client therefore
//! releases only the pessimistic locks that it has met, and never passes them to [`Client::finish`], which may resolve
//! all of the transaction's locks in a region.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_percolator::failpoint::{self, TRUST_STALE_PRIMARY};
use nokv_percolator::{Key, ShownKey, Timestamp};
use nokv_proto::kvrpcpb::{self, Action, LockInfo};
use parking_lot::Mutex;

use super::key_error;
use super::known_outcomes::TxnOutcome;
use super::mutation::LocatedKey;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::routing::budget::{Budget, Wait};
use crate::routing::spread::{Batch, OnError, Step};

/// The maximum number of keys listed in a `ResolveLock` request. With more keys, the store scans the region for the
/// transaction's locks.
const NAMED_LOCKS_MAX: usize = 16;

/// The status of the transaction that owns a lock.
enum TxnStatus {
    /// The transaction has committed or rolled back.
    Ended(TxnOutcome),
    /// The transaction began before the GC safe point, and its records may be gone. Only a transaction that checks its
    /// own status gets this result.
    Forgotten,
    /// The pessimistic locks that were met can be released, even if their transaction is still active. The primary lock
    /// that they name has expired or is missing, or the transaction now has a different primary key.
    Lapsed,
    /// The transaction may still commit. The value is the remaining time to live of its primary lock.
    Alive(Duration),
    /// The status was not checked, because the locks are secondary locks that were first seen very recently. Their
    /// primary lock may not be written yet. See [`crate::Options::secondary_grace`].
    Fresh,
}

/// Locks of one transaction that have the same primary key and are either all pessimistic or all prewritten.
pub(crate) struct LockGroup {
    pub(crate) owner: Timestamp,
    pub(crate) primary: Bytes,
    pub(crate) are_pessimistic: bool,
    pub(crate) locks: Vec<LockInfo>,
}

impl LockGroup {
    /// Groups `locks`, the oldest transaction first.
    pub(crate) fn all_of(locks: Vec<LockInfo>) -> impl Iterator<Item = LockGroup> {
        let mut groups = BTreeMap::<_, Vec<LockInfo>>::new();
        for lock in locks {
            let is_pessimistic = lock.lock_type() == kvrpcpb::Op::PessimisticLock;
            let group = (Timestamp(lock.lock_version), lock.primary_lock.clone(), is_pessimistic);
            groups.entry(group).or_default().push(lock);
        }
        let group = |((owner, primary, are_pessimistic), locks)| LockGroup { owner, primary, are_pessimistic, locks };
        groups.into_iter().map(group)
    }
}

/// The result of a `CheckTxnStatus` request to a transaction's presumed primary key.
enum AtPrimary {
    Status(Box<kvrpcpb::CheckTxnStatusResponse>),
    /// The store no longer has a record of the transaction.
    Forgotten,
    /// The key turned out to be a secondary key. The value is the key's lock, if the user has permission to see the
    /// lock.
    Mismatch(Option<Box<LockInfo>>),
}

/// The parameters of a transaction status check.
#[derive(Clone, Copy)]
struct StatusQuery {
    /// The timestamp against which lock expiry is checked.
    now: Timestamp,
    /// The start timestamp of the calling transaction, or zero if it is irrelevant.
    caller: Timestamp,
    /// True if the locks being resolved are pessimistic.
    are_pessimistic: bool,
}

impl StatusQuery {
    /// A check at the maximum timestamp. Every lock has expired by then, so the check forces an outcome.
    fn forced(caller: Timestamp) -> Self {
        StatusQuery { now: Timestamp::MAX, caller, are_pessimistic: false }
    }
}

/// Result of checking the secondaries of an async commit.
struct Secondaries {
    bound: Timestamp,
    ended: Option<TxnOutcome>,
    two_phases: bool,
}

/// A lock of a transaction that is still active. `since` is the time since this operation first met the transaction.
#[derive(Clone, Debug)]
pub(crate) struct Alive {
    pub(crate) key: Bytes,
    pub(crate) owner: Timestamp,
    pub(crate) since: Duration,
}

impl Client {
    /// Resolves the `locks` of finished transactions, and backs off if any transaction is still active. The caller then
    /// retries its request. Returns the remaining lock that has been waited for longest, if any.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline, or [`Error::Locked`] if a transaction is still active then.
    pub(crate) fn resolve<'a>(
        &'a self,
        locks: Vec<LockInfo>,
        budget: &'a mut Budget,
    ) -> BoxFuture<'a, Result<Option<Alive>>> {
        // The future is boxed so that it does not enlarge the futures of requests that encounter no lock.
        self.resolve_all(locks, budget).boxed()
    }

    /// Resolves `locks`, waiting for active transactions until the client's deadline. This method is for a proxy that
    /// met the locks while it forwarded another client's request, and that repeats the request afterwards.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline, or [`Error::Locked`] if a transaction is still active then.
    pub async fn finish_locks(&self, locks: Vec<LockInfo>) -> Result<()> {
        let mut budget = self.budget("resolve locks");
        while self.resolve(locks.clone(), &mut budget).await?.is_some() {}
        Ok(())
    }

    /// Raises the `min_commit_ts` of the active transactions that own `locks` above `version`, so that a read at
    /// `version` may ignore their locks. Returns the start timestamps of those transactions. If no `min_commit_ts` can
    /// be raised, behaves like [`Client::finish_locks`]. Only NoKV's own programs use this method.
    #[doc(hidden)]
    pub async fn push_or_finish_locks(&self, locks: Vec<LockInfo>, version: Timestamp) -> Result<Vec<u64>> {
        let (mut budget, mut pushed) = (self.budget("resolve locks"), Vec::new());
        let now = self.allocate_ts(&mut budget).await?;
        // Only a nonzero `min_commit_ts` can be raised: zero means that the owner cannot retry its commit at a later
        // timestamp. In async commit, the locks already determine the commit timestamp.
        let may_be_pushed = |lock: &&LockInfo| lock.min_commit_ts != 0 && !lock.use_async_commit;
        for LockGroup { owner, primary, .. } in LockGroup::all_of(locks.iter().filter(may_be_pushed).cloned().collect())
        {
            let request = kvrpcpb::CheckTxnStatusRequest {
                primary_key: primary.clone(),
                lock_ts: owner.0,
                caller_start_ts: version.0,
                current_ts: now.0,
                ..Default::default()
            };
            let (_, response) = self.call(Key::encode(&primary).as_encoded(), &request, &mut budget).await?;
            pushed.extend((response.action() == Action::MinCommitTsPushed).then_some(owner.0));
        }
        if pushed.is_empty() {
            self.finish_locks(locks).await?;
        }
        Ok(pushed)
    }

    async fn resolve_all(&self, locks: Vec<LockInfo>, budget: &mut Budget) -> Result<Option<Alive>> {
        let mut longest: Option<Alive> = None;
        let mut pause_max = Duration::MAX;
        for group in LockGroup::all_of(locks) {
            let owner = group.owner;
            let since = budget.since_first_seen(owner);
            match self.status(&group, since, budget).await? {
                TxnStatus::Ended(outcome) if !group.are_pessimistic => {
                    self.finish(owner, outcome, &group.locks, budget).await?;
                    continue;
                }
                TxnStatus::Ended(_) | TxnStatus::Lapsed => {
                    self.release_group(group).await?;
                    continue;
                }
                TxnStatus::Alive(remaining) => pause_max = pause_max.min(remaining),
                TxnStatus::Fresh | TxnStatus::Forgotten => {
                    pause_max = pause_max.min(self.inner.options.secondary_grace.saturating_sub(since));
                }
            }
            if longest.as_ref().is_none_or(|longest| longest.since < since) {
                let key = group.locks.into_iter().next().map(|lock| lock.key).unwrap_or_default();
                longest = Some(Alive { key, owner, since });
            }
        }
        let Some(alive) = &longest else {
            // All locks are resolved. Back off anyway from the second round on, to avoid a busy loop against a store
            // that reports success but keeps the locks.
            budget.back_off(Wait::Moved, Duration::ZERO).await?;
            return Ok(None);
        };
        budget.note(format!("key {} is locked by transaction {}", ShownKey::new(&alive.key), alive.owner));
        if budget.back_off_up_to(Wait::Lock, pause_max).await.is_err() {
            return Err(Error::Locked { key: alive.key.clone(), owner: alive.owner, waited: budget.elapsed() });
        }
        Ok(longest)
    }

    /// Resolves the prewritten `locks` that have expired by `now`, or whose transaction has a cached outcome. Returns
    /// `None` if all locks were resolved. Otherwise returns the key and the start timestamp of one remaining lock.
    pub(crate) async fn resolve_without_waiting(
        &self,
        locks: Vec<LockInfo>,
        now: Timestamp,
        budget: &mut Budget,
    ) -> Result<Option<(Bytes, Timestamp)>> {
        for group in LockGroup::all_of(locks) {
            let LockGroup { owner, ref primary, ref locks, .. } = group;
            let may_have_ended = self.inner.outcomes.get(owner, primary).is_some()
                || locks.iter().all(|lock| owner.ttl_over(lock.lock_ttl, now));
            if may_have_ended && let TxnStatus::Ended(outcome) = self.status(&group, Duration::MAX, budget).await? {
                self.finish(owner, outcome, locks, budget).await?;
            } else {
                return Ok(Some((locks.first().map(|lock| lock.key.clone()).unwrap_or_default(), owner)));
            }
        }
        budget.back_off(Wait::Moved, Duration::ZERO).await?;
        Ok(None)
    }

    /// Releases pessimistic locks, except those that have been prewritten or acquired again in the meantime.
    pub(crate) async fn release_group(&self, group: LockGroup) -> Result<()> {
        let newest = group.locks.iter().map(|lock| lock.lock_for_update_ts).max().unwrap_or(0);
        let keys = group.locks.into_iter().map(|lock| lock.key).collect();
        self.release_locks(group.owner, Timestamp(newest), keys).await
    }

    /// Returns the status of the transaction that owns `group`, from the cache or from the primary key. `since` is the
    /// time since this operation first met the transaction.
    async fn status(&self, group: &LockGroup, since: Duration, budget: &mut Budget) -> Result<TxnStatus> {
        let LockGroup { owner, ref primary, are_pessimistic, ref locks } = *group;
        if let Some(outcome) = self.inner.outcomes.get(owner, primary) {
            return Ok(TxnStatus::Ended(outcome));
        }
        let has_primary = locks.iter().any(|lock| lock.key == *primary);
        if !has_primary && since < self.inner.options.secondary_grace {
            return Ok(TxnStatus::Fresh);
        }
        let now = self.allocate_ts(budget).await?;
        self.status_of(owner, primary, StatusQuery { now, caller: Timestamp::ZERO, are_pessimistic }, budget).await
    }

    /// Returns the outcome of the transaction that owns a prewritten lock. An undecided transaction is forced to an
    /// outcome, as if its locks had expired.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline.
    pub(crate) async fn decide(&self, start_ts: Timestamp, primary: &Bytes, budget: &mut Budget) -> Result<TxnOutcome> {
        match self.status_of(start_ts, primary, StatusQuery::forced(Timestamp::ZERO), budget).await? {
            TxnStatus::Ended(outcome) => Ok(outcome),
            TxnStatus::Alive(_) | TxnStatus::Fresh | TxnStatus::Forgotten | TxnStatus::Lapsed => {
                Err(Error::Protocol("a forced rollback left the transaction undecided".to_owned()))
            }
        }
    }

    /// Rolls back the transaction whose prewritten lock refers to `primary`, unless it has committed. Returns the
    /// commit timestamp, or zero after a rollback. Stores use this method.
    #[doc(hidden)]
    pub async fn force_outcome(&self, start_ts: Timestamp, primary: &Bytes) -> Result<Timestamp> {
        let mut budget = self.budget("status check");
        let outcome = self.decide(start_ts, primary, &mut budget).boxed().await?;
        Ok(Timestamp(outcome.commit_version()))
    }

    /// As [`Client::decide`], for a transaction of this client. Such a transaction may have no locks left, so garbage
    /// collection may already have removed the record of its outcome.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline; [`Error::Undetermined`] if the transaction's records may have been
    /// garbage collected.
    pub(crate) async fn decide_own(
        &self,
        start_ts: Timestamp,
        primary: &Bytes,
        budget: &mut Budget,
    ) -> Result<TxnOutcome> {
        match self.status_of(start_ts, primary, StatusQuery::forced(start_ts), budget).boxed().await? {
            TxnStatus::Ended(outcome) => Ok(outcome),
            TxnStatus::Forgotten => Err(Error::Undetermined {
                operation: "commit",
                start_ts: Some(start_ts),
                last: "it started before the safe point, and its record may have been garbage collected".to_owned(),
            }),
            TxnStatus::Alive(_) | TxnStatus::Fresh | TxnStatus::Lapsed => {
                Err(Error::Protocol("a forced rollback left the transaction undecided".to_owned()))
            }
        }
    }

    /// Reads a transaction's status from its primary key. If the primary has an expired async-commit lock, the
    /// secondary keys are checked too.
    async fn status_of(
        &self,
        owner: Timestamp,
        primary: &Bytes,
        query: StatusQuery,
        budget: &mut Budget,
    ) -> Result<TxnStatus> {
        let StatusQuery { now, caller, are_pessimistic } = query;
        let mut request = kvrpcpb::CheckTxnStatusRequest {
            primary_key: primary.clone(),
            lock_ts: owner.0,
            caller_start_ts: caller.0,
            current_ts: now.0,
            rollback_if_not_exist: true,
            resolving_pessimistic_lock: are_pessimistic,
            // A pessimistic transaction may change its primary, so the store must verify the primary that a lock names.
            // For prewritten locks the flag stays off: with the flag, stores of earlier releases keep a stale
            // pessimistic lock on the primary key.
            verify_is_primary: are_pessimistic && !failpoint::is_on(TRUST_STALE_PRIMARY),
            ..Default::default()
        };
        let mut secondaries = Vec::new();
        let response = loop {
            let mut response = match self.txn_status(request.clone(), budget).await? {
                AtPrimary::Status(response) => response,
                AtPrimary::Forgotten => return Ok(TxnStatus::Forgotten),
                AtPrimary::Mismatch(_) if are_pessimistic => return Ok(TxnStatus::Lapsed),
                AtPrimary::Mismatch(None) => return Ok(TxnStatus::Alive(Duration::MAX)),
                // The supposed primary key has a lock that names another primary key, because the application has used
                // one start timestamp with several primary keys. Ask that other key next.
                AtPrimary::Mismatch(Some(lock)) if !secondaries.contains(&lock.primary_lock) => {
                    secondaries.push(std::mem::replace(&mut request.primary_key, lock.primary_lock));
                    continue;
                }
                // The locks refer to each other in a cycle, so there is no primary key that could commit.
                AtPrimary::Mismatch(Some(lock)) if owner.ttl_over(lock.lock_ttl, now) => {
                    return Ok(TxnStatus::Ended(TxnOutcome::RolledBack));
                }
                AtPrimary::Mismatch(Some(_)) => return Ok(TxnStatus::Alive(Duration::MAX)),
            };
            let asynchronous = response.lock_info.take().filter(|lock| lock.use_async_commit);
            let has_expired = !request.force_sync_commit && owner.ttl_over(response.lock_ttl, now);
            let Some(lock) = asynchronous.filter(|_| has_expired) else { break response };
            if let Some(outcome) = self.check_secondaries(owner, &lock, budget).await? {
                self.inner.outcomes.insert(owner, primary.clone(), outcome);
                return Ok(TxnStatus::Ended(outcome));
            }
            request.force_sync_commit = true;
        };
        let outcome = if response.commit_version > 0 {
            TxnOutcome::Committed(Timestamp(response.commit_version))
        } else if matches!(response.action(), Action::TtlExpirePessimisticRollback | Action::LockNotExistDoNothing) {
            return Ok(TxnStatus::Lapsed);
        } else if response.lock_ttl == 0 {
            TxnOutcome::RolledBack
        } else {
            let ends_ms = owner.physical_ms().saturating_add(response.lock_ttl);
            return Ok(TxnStatus::Alive(Duration::from_millis(ends_ms.saturating_sub(now.physical_ms()))));
        };
        self.inner.outcomes.insert(owner, primary.clone(), outcome);
        Ok(TxnStatus::Ended(outcome))
    }

    /// Sends `CheckTxnStatus` to a transaction's primary key. The store rolls the transaction back if the primary lock
    /// has expired or is missing. An async-commit lock is rolled back only if `force_sync_commit` is set, which means
    /// that the transaction is known to need a second phase.
    async fn txn_status(&self, request: kvrpcpb::CheckTxnStatusRequest, budget: &mut Budget) -> Result<AtPrimary> {
        let (start_ts, primary) = (Timestamp(request.lock_ts), &request.primary_key);
        if primary.is_empty() {
            return Err(Error::Protocol(format!("a lock of transaction {start_ts} has no primary key")));
        }
        let (route, response) = self.call(Key::encode(primary).as_encoded(), &request, budget).await?;
        match &response.error {
            None => Ok(AtPrimary::Status(Box::new(response))),
            Some(error) if error.txn_not_found.is_some() && request.caller_start_ts == request.lock_ts => {
                Ok(AtPrimary::Forgotten)
            }
            Some(error) if error.primary_mismatch.is_some() => {
                let lock = error.primary_mismatch.as_ref().and_then(|mismatch| mismatch.lock_info.clone());
                Ok(AtPrimary::Mismatch(lock.map(Box::new)))
            }
            Some(error) => Err(Error::Protocol(format!(
                "store {} failed to check the status of transaction {start_ts}: {}",
                route.peer.store_id,
                key_error::message(error)
            ))),
        }
    }

    /// Determines the outcome of an async-commit transaction from the secondary keys that its primary `lock` lists. If
    /// all keys are locked, the transaction is committed at the largest `min_commit_ts`. If a key is neither locked nor
    /// committed, the store writes a rollback record there, and the transaction is rolled back. Returns `None` if some
    /// lock has fallen back to two-phase commit, in which case the primary key alone decides.
    async fn check_secondaries(
        &self,
        owner: Timestamp,
        lock: &LockInfo,
        budget: &Budget,
    ) -> Result<Option<TxnOutcome>> {
        let bound = Timestamp(lock.min_commit_ts);
        let found = Mutex::new(Secondaries { bound, ended: None, two_phases: false });
        let keys: Vec<LocatedKey> = lock.secondaries.iter().map(|key| key.clone().into()).collect();
        let send = |Batch { route, items, mut budget }: Batch<LocatedKey>| {
            let found = &found;
            async move {
                let request = kvrpcpb::CheckSecondaryLocksRequest {
                    keys: items.iter().map(|key| key.user.clone()).collect(),
                    start_version: owner.0,
                    ..Default::default()
                };
                let Some(response) = self.attempt(&route, request, &mut budget).await? else {
                    return Ok(Step::Again(items, budget));
                };
                if let Some(error) = response.error {
                    return Err(Error::Protocol(format!(
                        "store {} failed to list the locks of transaction {owner}: {}",
                        route.peer.store_id,
                        key_error::message(&error)
                    )));
                }
                let mut found = found.lock();
                if response.commit_ts > 0 {
                    found.ended = Some(TxnOutcome::Committed(Timestamp(response.commit_ts)));
                } else if response.locks.len() < items.len() {
                    found.ended = Some(TxnOutcome::RolledBack);
                }
                for lock in response.locks {
                    found.two_phases |= !lock.use_async_commit;
                    found.bound = found.bound.max(Timestamp(lock.min_commit_ts));
                }
                Ok(Step::Done)
            }
        };
        self.spread(keys, budget, OnError::Stop, send).await?;
        let Secondaries { bound, ended, two_phases } = found.into_inner();
        Ok(ended.or((!two_phases).then_some(TxnOutcome::Committed(bound))))
    }

    /// Commits or rolls back the `locks` of a finished transaction, according to `outcome`.
    pub(crate) async fn finish(
        &self,
        owner: Timestamp,
        outcome: TxnOutcome,
        locks: &[LockInfo],
        budget: &Budget,
    ) -> Result<()> {
        let keys: Vec<LocatedKey> = locks.iter().map(|lock| lock.key.clone().into()).collect();
        let send = |Batch { route, items, mut budget }: Batch<LocatedKey>| async move {
            let named = items.len() <= NAMED_LOCKS_MAX;
            let request = kvrpcpb::ResolveLockRequest {
                start_version: owner.0,
                commit_version: outcome.commit_version(),
                // TinyKV's own store ignores this list and always scans the region.
                keys: if named { items.iter().map(|key| key.user.clone()).collect() } else { Vec::new() },
                ..Default::default()
            };
            let Some(response) = self.attempt(&route, request, &mut budget).await? else {
                return Ok(Step::Again(items, budget));
            };
            match response.error {
                None => Ok(Step::Done),
                Some(error) => Err(Error::Protocol(format!(
                    "store {} failed to resolve the locks of transaction {owner}, whose outcome is {outcome:?}: {}",
                    route.peer.store_id,
                    key_error::message(&error)
                ))),
            }
        };
        self.spread(keys, budget, OnError::Stop, send).await
    }
}

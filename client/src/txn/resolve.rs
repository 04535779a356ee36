//! Resolving other transactions' locks: their primary decides. While its owner may still commit the lock is waited for;
//! once it is committed or rolled back (here, if its lock has expired) the lock is rolled forward or back.
//!
//! A pessimistic lock may name a former primary of its transaction. What is found there says nothing about the
//! transaction's other locks, so a pessimistic lock is only ever released, and never passed to [`Client::finish`].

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

/// Maximum number of locks of one transaction that are named to the store; with more, it searches for all of them by
/// itself.
const NAMED_LOCKS_MAX: usize = 16;

/// Status of a transaction whose lock was met.
enum TxnStatus {
    /// It ended.
    Ended(TxnOutcome),
    /// It began before the safe point, and nothing is known of it any more. Only the transaction itself gets this
    /// status.
    Forgotten,
    /// It may go on, but its pessimistic locks that were met may be released: the lock on the primary that they name
    /// has expired or is missing, or that key is not the primary any more.
    Lapsed,
    /// It may still commit; the remaining lifetime of its lock.
    Alive(Duration),
    /// Not asked yet: see [`crate::Options::secondary_grace`].
    Fresh,
}

/// Locks of one transaction that name the same primary, and are all pessimistic or all prewritten.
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

/// Response of the key that was taken for a transaction's primary.
enum AtPrimary {
    Status(Box<kvrpcpb::CheckTxnStatusResponse>),
    /// The store does not know any more.
    Forgotten,
    /// The key is a secondary: its lock, unless this user may not see it.
    Mismatch(Option<Box<LockInfo>>),
}

/// How a transaction's status is asked for.
#[derive(Clone, Copy)]
struct Asked {
    /// As of when.
    now: Timestamp,
    /// Start timestamp of the transaction that asks; zero = it does not matter.
    caller: Timestamp,
    /// The locks that were met were taken before their values were known.
    are_pessimistic: bool,
}

impl Asked {
    /// As of the end of time, when every lock has expired.
    fn at_the_end(caller: Timestamp) -> Self {
        Asked { now: Timestamp::MAX, caller, are_pessimistic: false }
    }
}

/// Result of checking the secondaries of an async commit.
struct Secondaries {
    bound: Timestamp,
    ended: Option<TxnOutcome>,
    two_phases: bool,
}

/// A lock that could not be resolved because its owner is alive, and the time since it was first met.
#[derive(Clone, Debug)]
pub(crate) struct Alive {
    pub(crate) key: Bytes,
    pub(crate) owner: Timestamp,
    pub(crate) since: Duration,
}

impl Client {
    /// Resolves those of `locks` whose owners have ended, then pauses, if any owner is alive. Either way the caller
    /// tries again. Returns the lock that was met longest ago among those that stay.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline, [`Error::Locked`] if it is reached while an owner is alive.
    pub(crate) fn resolve<'a>(
        &'a self,
        locks: Vec<LockInfo>,
        budget: &'a mut Budget,
    ) -> BoxFuture<'a, Result<Option<Alive>>> {
        // In a box, as `decide_own`: whoever meets no lock should not have to carry room for this.
        self.resolve_all(locks, budget).boxed()
    }

    /// Resolves those of `locks` whose transactions have ended, and waits for the others, up to the deadline of one
    /// call. For a proxy that met the locks on behalf of another client and retries in any case.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline, or [`Error::Locked`] if a transaction is still active then.
    pub async fn finish_locks(&self, locks: Vec<LockInfo>) -> Result<()> {
        let mut budget = self.budget("resolve locks");
        while self.resolve(locks.clone(), &mut budget).await?.is_some() {}
        Ok(())
    }

    /// Makes the active transactions of `locks` commit after `version`, and returns their start timestamps: a read at
    /// `version` may ignore their locks. If none allows that, it does what [`Client::finish_locks`] does. For NoKV's
    /// own programs.
    #[doc(hidden)]
    pub async fn push_or_finish_locks(&self, locks: Vec<LockInfo>, version: Timestamp) -> Result<Vec<u64>> {
        let (mut budget, mut pushed) = (self.budget("resolve locks"), Vec::new());
        let now = self.draw(&mut budget).await?;
        // Only a transaction that has set a minimum commit timestamp can be pushed.
        let may_be_pushed = |lock: &&LockInfo| lock.min_commit_ts != 0 && !lock.use_async_commit;
        for LockGroup { owner, primary, .. } in LockGroup::all_of(locks.iter().filter(may_be_pushed).cloned().collect())
        {
            let question = kvrpcpb::CheckTxnStatusRequest {
                primary_key: primary.clone(),
                lock_ts: owner.0,
                caller_start_ts: version.0,
                current_ts: now.0,
                ..Default::default()
            };
            let (_, answer) = self.call(Key::encode(&primary).as_encoded(), &question, &mut budget).await?;
            pushed.extend((answer.action() == Action::MinCommitTsPushed).then_some(owner.0));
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
            // All are out of the way. A pause all the same from the second time on: a store that claims to resolve
            // and does not must not be asked without a breath.
            budget.back_off(Wait::Moved, Duration::ZERO).await?;
            return Ok(None);
        };
        budget.note(format!("key {} is locked by transaction {}", ShownKey::new(&alive.key), alive.owner));
        if budget.back_off_up_to(Wait::Lock, pause_max).await.is_err() {
            return Err(Error::Locked { key: alive.key.clone(), owner: alive.owner, waited: budget.elapsed() });
        }
        Ok(longest)
    }

    /// Resolves prewritten `locks` whose outcome is known or that have expired by `now`. Returns the key and the owner
    /// of one that stays, if any; otherwise the caller tries again.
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

    /// Releases pessimistic locks. Those that were prewritten or taken again meanwhile stay.
    pub(crate) async fn release_group(&self, group: LockGroup) -> Result<()> {
        let newest = group.locks.iter().map(|lock| lock.lock_for_update_ts).max().unwrap_or(0);
        let keys = group.locks.into_iter().map(|lock| lock.key).collect();
        self.release_locks(group.owner, Timestamp(newest), keys).await
    }

    /// Status of the transaction of `group`, from its primary.
    async fn status(&self, group: &LockGroup, since: Duration, budget: &mut Budget) -> Result<TxnStatus> {
        let LockGroup { owner, ref primary, are_pessimistic, ref locks } = *group;
        if let Some(outcome) = self.inner.outcomes.get(owner, primary) {
            return Ok(TxnStatus::Ended(outcome));
        }
        let has_primary = locks.iter().any(|lock| lock.key == *primary);
        if !has_primary && since < self.inner.options.secondary_grace {
            return Ok(TxnStatus::Fresh);
        }
        let now = self.draw(budget).await?;
        self.status_of(owner, primary, Asked { now, caller: Timestamp::ZERO, are_pessimistic }, budget).await
    }

    /// Determines the outcome of a transaction whose prewritten lock was met, or decides it: as of the end of time
    /// every lock has expired.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline.
    pub(crate) async fn decide(&self, start_ts: Timestamp, primary: &Bytes, budget: &mut Budget) -> Result<TxnOutcome> {
        match self.status_of(start_ts, primary, Asked::at_the_end(Timestamp::ZERO), budget).await? {
            TxnStatus::Ended(outcome) => Ok(outcome),
            TxnStatus::Alive(_) | TxnStatus::Fresh | TxnStatus::Forgotten | TxnStatus::Lapsed => {
                Err(Error::Protocol("a forced rollback left the transaction undecided".to_owned()))
            }
        }
    }

    /// Rolls back the transaction whose prewritten lock names `primary`, unless it has committed. Returns its commit
    /// timestamp, or zero. For stores.
    #[doc(hidden)]
    pub async fn force_outcome(&self, start_ts: Timestamp, primary: &Bytes) -> Result<Timestamp> {
        let mut budget = self.budget("status check");
        let outcome = self.decide(start_ts, primary, &mut budget).boxed().await?;
        Ok(Timestamp(outcome.commit_version()))
    }

    /// As [`Client::decide`], for a transaction of this client's own, whose locks may all be gone.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline; [`Error::Undetermined`] if everything about it may have been collected.
    pub(crate) async fn decide_own(
        &self,
        start_ts: Timestamp,
        primary: &Bytes,
        budget: &mut Budget,
    ) -> Result<TxnOutcome> {
        match self.status_of(start_ts, primary, Asked::at_the_end(start_ts), budget).boxed().await? {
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

    /// Status of a transaction, from its primary and, if it uses async commit and its lock has expired, from its other
    /// keys.
    async fn status_of(
        &self,
        owner: Timestamp,
        primary: &Bytes,
        asked: Asked,
        budget: &mut Budget,
    ) -> Result<TxnStatus> {
        let Asked { now, caller, are_pessimistic } = asked;
        let mut question = kvrpcpb::CheckTxnStatusRequest {
            primary_key: primary.clone(),
            lock_ts: owner.0,
            caller_start_ts: caller.0,
            current_ts: now.0,
            rollback_if_not_exist: true,
            resolving_pessimistic_lock: are_pessimistic,
            // A prewritten lock names the final primary. Stores of earlier releases would refuse to roll back a stale
            // pessimistic lock there if the flag were set.
            verify_is_primary: are_pessimistic && !failpoint::is_on(TRUST_STALE_PRIMARY),
            ..Default::default()
        };
        let mut secondaries = Vec::new();
        let answer = loop {
            let mut answer = match self.txn_status(question.clone(), budget).await? {
                AtPrimary::Status(answer) => answer,
                AtPrimary::Forgotten => return Ok(TxnStatus::Forgotten),
                AtPrimary::Mismatch(_) if are_pessimistic => return Ok(TxnStatus::Lapsed),
                AtPrimary::Mismatch(None) => return Ok(TxnStatus::Alive(Duration::MAX)),
                // The program has used one start timestamp with several primaries: follow them.
                AtPrimary::Mismatch(Some(lock)) if !secondaries.contains(&lock.primary_lock) => {
                    secondaries.push(std::mem::replace(&mut question.primary_key, lock.primary_lock));
                    continue;
                }
                // The locks name each other, so none of them is a primary that could commit.
                AtPrimary::Mismatch(Some(lock)) if owner.ttl_over(lock.lock_ttl, now) => {
                    return Ok(TxnStatus::Ended(TxnOutcome::RolledBack));
                }
                AtPrimary::Mismatch(Some(_)) => return Ok(TxnStatus::Alive(Duration::MAX)),
            };
            let asynchronous = answer.lock_info.take().filter(|lock| lock.use_async_commit);
            let has_expired = !question.force_sync_commit && owner.ttl_over(answer.lock_ttl, now);
            let Some(lock) = asynchronous.filter(|_| has_expired) else { break answer };
            if let Some(outcome) = self.check_secondaries(owner, &lock, budget).await? {
                self.inner.outcomes.insert(owner, primary.clone(), outcome);
                return Ok(TxnStatus::Ended(outcome));
            }
            question.force_sync_commit = true;
        };
        let outcome = if answer.commit_version > 0 {
            TxnOutcome::Committed(Timestamp(answer.commit_version))
        } else if matches!(answer.action(), Action::TtlExpirePessimisticRollback | Action::LockNotExistDoNothing) {
            return Ok(TxnStatus::Lapsed);
        } else if answer.lock_ttl == 0 {
            TxnOutcome::RolledBack
        } else {
            let ends_ms = owner.physical_ms().saturating_add(answer.lock_ttl);
            return Ok(TxnStatus::Alive(Duration::from_millis(ends_ms.saturating_sub(now.physical_ms()))));
        };
        self.inner.outcomes.insert(owner, primary.clone(), outcome);
        Ok(TxnStatus::Ended(outcome))
    }

    /// Asks a transaction's primary for its status. A transaction whose lock has expired by then, or that has no lock
    /// there, is rolled back by asking; one with async commit is not, unless `force_sync_commit` is set because it is
    /// known to need a second phase.
    async fn txn_status(&self, question: kvrpcpb::CheckTxnStatusRequest, budget: &mut Budget) -> Result<AtPrimary> {
        let (start_ts, primary) = (Timestamp(question.lock_ts), &question.primary_key);
        if primary.is_empty() {
            return Err(Error::Protocol(format!("a lock of transaction {start_ts} has no primary key")));
        }
        let (route, answer) = self.call(Key::encode(primary).as_encoded(), &question, budget).await?;
        match &answer.error {
            None => Ok(AtPrimary::Status(Box::new(answer))),
            Some(error) if error.txn_not_found.is_some() && question.caller_start_ts == question.lock_ts => {
                Ok(AtPrimary::Forgotten)
            }
            Some(error) if error.primary_mismatch.is_some() => {
                let lock = error.primary_mismatch.as_ref().and_then(|mismatch| mismatch.lock_info.clone());
                Ok(AtPrimary::Mismatch(lock.map(Box::new)))
            }
            Some(error) => Err(Error::Protocol(format!(
                "store {} failed to check the status of transaction {start_ts}: {}",
                route.peer.store_id,
                key_error::words(error)
            ))),
        }
    }

    /// Checks if an async-commit transaction, whose primary's `lock` names its other keys, holds all its locks: then it
    /// is committed, at the largest of their bounds. `None`: one of them needs a second phase, so the primary decides
    /// alone. A key that is not locked gets a rollback mark by asking.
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
                let Some(answer) = self.attempt(&route, request, &mut budget).await? else {
                    return Ok(Step::Again(items, budget));
                };
                if let Some(error) = answer.error {
                    return Err(Error::Protocol(format!(
                        "store {} failed to list the locks of transaction {owner}: {}",
                        route.peer.store_id,
                        key_error::words(&error)
                    )));
                }
                let mut found = found.lock();
                if answer.commit_ts > 0 {
                    found.ended = Some(TxnOutcome::Committed(Timestamp(answer.commit_ts)));
                } else if answer.locks.len() < items.len() {
                    found.ended = Some(TxnOutcome::RolledBack);
                }
                for lock in answer.locks {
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

    /// Rolls the locks of an ended transaction forward or back, in every region where one was met.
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
                // TinyKV's own store does not look at them and always searches the region.
                keys: if named { items.iter().map(|key| key.user.clone()).collect() } else { Vec::new() },
                ..Default::default()
            };
            let Some(answer) = self.attempt(&route, request, &mut budget).await? else {
                return Ok(Step::Again(items, budget));
            };
            match answer.error {
                None => Ok(Step::Done),
                Some(error) => Err(Error::Protocol(format!(
                    "store {} failed to resolve the locks of transaction {owner}, whose outcome is {outcome:?}: {}",
                    route.peer.store_id,
                    key_error::words(&error)
                ))),
            }
        };
        self.spread(keys, budget, OnError::Stop, send).await
    }
}

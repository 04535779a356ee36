//! Phase one: locks every key and stores its value, in all regions at once.
//! Keeps account of the keys that a store may have locked, so that exactly those are cleaned up after a failure.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::{Either, ready};
use nokv_percolator::Timestamp;
use nokv_proto::errors::released;
use nokv_proto::kvrpcpb;
use nokv_proto::kvrpcpb::prewrite_request::{ForUpdateTsConstraint, PessimisticAction};
use parking_lot::Mutex;

use super::key_error;
use super::mutation::LocatedMutation;
use super::own_timestamp::OwnTimestamp;
use super::two_phase::{CommitTs, TwoPhase};
use crate::client::Client;
use crate::error::{AbortReason, Error, Result};
use crate::routing::budget::Budget;
use crate::routing::spread::{Batch, OnError, Step};

/// Result of phase one, with the keys that it may have left locked.
pub(crate) struct Prewritten {
    pub(crate) outcome: Result<()>,
    /// User keys that are locked, or may be.
    pub(crate) keys: BTreeSet<Bytes>,
    /// Commit timestamp, if the prewrites decided that.
    pub(crate) decided: Option<Timestamp>,
    /// True if any of them was asked to decide that.
    pub(crate) could_decide: bool,
    /// Lower bound of the commit timestamp: the largest `min_commit_ts` of its locks. Readers below it were let past
    /// them. For [`CommitTs::AtLeast`], the lowest one that all stores report as safe; zero if one does not know.
    pub(crate) bound: Timestamp,
}

/// Responses of the stores so far.
#[derive(Debug, Default)]
struct Answers {
    /// Keys that are locked, or may be.
    touched: BTreeSet<Bytes>,
    /// Commit timestamp, if a store reports the transaction as committed.
    committed: Option<Timestamp>,
    /// The largest bound of its locks.
    bound: Timestamp,
    /// True if a region's locks are not of async commit.
    two_phases: bool,
    /// True if a store did not report how far it has read the keys of a `mutate`.
    is_bound_unknown: bool,
    /// True if a store was asked for more than locks.
    could_decide: bool,
}

impl Answers {
    /// Commit timestamp, if that is decided once all have responded.
    fn decided(&self) -> Option<Timestamp> {
        self.committed.or((!self.two_phases).then_some(self.bound))
    }

    /// Takes a successful response to a prewrite of `mutate`: see [`super::mutate::MUTATE_SOURCE`].
    fn take_safe_bound(&mut self, response: &kvrpcpb::PrewriteResponse) {
        if response.min_commit_ts > 0 {
            // The program repeats a call that has committed.
            self.committed = Some(Timestamp(response.min_commit_ts));
        }
        self.two_phases = true;
        self.is_bound_unknown |= response.one_pc_commit_ts == 0;
        self.bound = self.bound.max(Timestamp(response.one_pc_commit_ts));
    }

    /// Removes keys that are certainly not locked.
    fn forget(&mut self, items: &[LocatedMutation]) {
        for item in items {
            self.touched.remove(&item.key.user);
        }
    }
}

impl Client {
    /// Prewrites all of a transaction. On success every key of it is locked.
    ///
    /// Errors (in the outcome): [`Error::Aborted`] for conflicts and for locks whose owners live on,
    /// [`Error::Unavailable`] at the deadline. Either way no commit was asked for, unless the transaction was to choose
    /// its `own` timestamp: then it may be committed if all its keys may be locked.
    pub(crate) async fn prewrite(
        &self,
        transaction: &TwoPhase,
        own: Option<&OwnTimestamp>,
        budget: &Budget,
    ) -> Prewritten {
        let answers = Mutex::new(Answers::default());
        let outcome = self.prewrite_in_stages(transaction, own, budget, &answers).await;
        let answers = answers.into_inner();
        let decided = outcome.as_ref().ok().and_then(|()| answers.decided());
        let Answers { touched: keys, could_decide, bound, is_bound_unknown, .. } = answers;
        let bound = if is_bound_unknown { Timestamp::ZERO } else { bound };
        Prewritten { outcome, keys, decided, could_decide, bound }
    }

    /// A call that may be repeated sends the batch of its primary first, and the others if that succeeds: if other
    /// values are committed with its start timestamp, further locks would commit too.
    async fn prewrite_in_stages(
        &self,
        transaction: &TwoPhase,
        own: Option<&OwnTimestamp>,
        budget: &Budget,
        answers: &Mutex<Answers>,
    ) -> Result<()> {
        let send = |batch| self.prewrite_batch(transaction, own, batch, answers);
        if !transaction.may_be_repeated {
            return self.spread(transaction.mutations.clone(), budget, OnError::Stop, send).await;
        }
        let others = Mutex::new(Vec::new());
        let send_primary = |batch: Batch<LocatedMutation>| {
            if batch.items.iter().any(|item| item.key.user == transaction.primary.user) {
                return Either::Left(send(batch));
            }
            others.lock().extend(batch.items);
            Either::Right(ready(Ok(Step::Done)))
        };
        self.spread(transaction.mutations.clone(), budget, OnError::Stop, send_primary).await?;
        self.spread(others.into_inner(), budget, OnError::Stop, send).await
    }

    async fn prewrite_batch(
        &self,
        transaction: &TwoPhase,
        own: Option<&OwnTimestamp>,
        batch: Batch<LocatedMutation>,
        answers: &Mutex<Answers>,
    ) -> Result<Step<LocatedMutation>> {
        let Batch { route, items, mut budget } = batch;
        let request = prewrite_request(transaction, own, &items);
        let is_constrained = !request.for_update_ts_constraints.is_empty();
        let (one_phase, asynchronous, is_blind) =
            (request.try_one_pc, request.use_async_commit, request.nokv_blind_write);
        {
            let mut answers = answers.lock();
            answers.touched.extend(items.iter().map(|item| item.key.user.clone()));
            answers.could_decide |= one_phase || asynchronous;
        }
        let mut answer = self.attempt(&route, request, &mut budget).await;
        if is_constrained
            && matches!(&answer, Err(Error::Refused { reason, .. }) if released::lacks_lock_constraints(reason))
        {
            // Without constraints, locks are safe only if they are not granted in spite of conflicts.
            self.inner.newest_locks_pause.begin();
            let mut request = prewrite_request(transaction, own, &items);
            request.for_update_ts_constraints.clear();
            answer = self.attempt(&route, request, &mut budget).await;
        }
        let answer = match answer {
            Ok(Some(answer)) => answer,
            Ok(None) => return Ok(Step::Again(items, budget)),
            Err(error) => {
                if matches!(error, Error::Refused { .. }) && !budget.may_have_run() {
                    // Nothing was done: the transaction cannot have been committed.
                    answers.lock().forget(&items);
                }
                return Err(error);
            }
        };
        if answer.errors.is_empty() {
            let mut answers = answers.lock();
            if matches!(transaction.commit_ts, CommitTs::AtLeast { .. }) {
                answers.take_safe_bound(&answer);
            } else if answer.one_pc_commit_ts > 0 {
                answers.committed = Some(Timestamp(answer.one_pc_commit_ts));
                if one_phase {
                    // Its keys were never locked.
                    answers.forget(&items);
                }
            } else if answer.min_commit_ts > 0 {
                answers.bound = answers.bound.max(Timestamp(answer.min_commit_ts));
            } else {
                answers.two_phases = true;
            }
            return Ok(Step::Done);
        }
        // A refused prewrite writes nothing at all, and there was no other. But what another transaction's lock has
        // refused could be granted later to a request that went astray, and where prewrites commit, that would count.
        // The same is true of a pessimistic lock that was lost, and of any refusal of a blind write.
        let passes = |error: &kvrpcpb::KeyError| error.locked.is_some() || key_error::is_lock_lost(error);
        let for_now = is_blind || (one_phase || asynchronous) && answer.errors.iter().any(passes);
        if !budget.may_have_run() && !for_now {
            answers.lock().forget(&items);
        }
        self.clear_the_way(transaction.start_ts, answer.errors, &mut budget).await?;
        Ok(Step::Again(items, budget))
    }

    /// Resolves the locks among a prewrite's errors.
    ///
    /// # Errors
    /// [`Error::Aborted`] if one of them is no lock, or a lock that lives on for too long.
    async fn clear_the_way(
        &self,
        start_ts: Timestamp,
        errors: Vec<kvrpcpb::KeyError>,
        budget: &mut Budget,
    ) -> Result<()> {
        let mut locks = Vec::new();
        for error in errors {
            match error.locked {
                Some(lock) => locks.push(lock),
                // It comes too late: the store may have forgotten what became of an earlier try.
                None if !error.abort.is_empty() => {
                    return Err(Error::Aborted { start_ts, reason: AbortReason::Refused(error.abort) });
                }
                None => return Err(Error::Aborted { start_ts, reason: key_error::reason(error) }),
            }
        }
        match self.resolve(locks, budget).await {
            Ok(Some(alive)) if alive.since >= self.inner.options.write_lock_wait => {
                Err(Error::Aborted { start_ts, reason: AbortReason::Locked { key: alive.key, owner: alive.owner } })
            }
            Ok(_) => Ok(()),
            Err(Error::Locked { key, owner, .. }) => {
                Err(Error::Aborted { start_ts, reason: AbortReason::Locked { key, owner } })
            }
            Err(error) => Err(error),
        }
    }
}

/// Phase one of `items`, which share a region; in one phase if they are all of the transaction.
fn prewrite_request(
    transaction: &TwoPhase,
    own: Option<&OwnTimestamp>,
    items: &[LocatedMutation],
) -> kvrpcpb::PrewriteRequest {
    let primary = &transaction.primary.user;
    let mut request = kvrpcpb::PrewriteRequest {
        context: transaction.commit_ts.context(),
        mutations: items.iter().map(LocatedMutation::to_wire).collect(),
        primary_lock: primary.clone(),
        start_version: transaction.start_ts.0,
        lock_ttl: transaction.ttl_ms,
        ..Default::default()
    };
    let locked = &transaction.locked;
    if !locked.for_update_ts.is_zero() {
        request.for_update_ts = locked.for_update_ts.0;
        // What was written without a lock is checked as in any other transaction.
        let action = |item: &LocatedMutation| match locked.keys.contains(&item.key.user) {
            true => PessimisticAction::DoPessimisticCheck.into(),
            false => PessimisticAction::DoConstraintCheck.into(),
        };
        request.pessimistic_actions = items.iter().map(action).collect();
        let constraint = |(index, item): (u32, &LocatedMutation)| {
            Some(ForUpdateTsConstraint { index, expected_for_update_ts: locked.granted_at.get(&item.key.user)?.0 })
        };
        request.for_update_ts_constraints = (0..).zip(items).filter_map(constraint).collect();
    }
    let Some(own) = own else { return request };
    request.try_one_pc = own.one_phase && items.len() == transaction.mutations.len();
    request.nokv_blind_write = transaction.is_blind && request.try_one_pc;
    if let Some(secondaries) = own.secondaries.as_ref().filter(|_| !request.try_one_pc) {
        request.use_async_commit = true;
        if items.iter().any(|item| item.key.user == *primary) {
            request.secondaries.clone_from(secondaries);
        }
    }
    if request.try_one_pc || request.use_async_commit {
        request.min_commit_ts = own.floor.0;
        request.max_commit_ts = own.ceiling.0;
    }
    request
}

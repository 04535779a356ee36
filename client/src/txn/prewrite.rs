//! Prewrite, the first phase of a commit: locks every key and stores its value, in all regions concurrently. The client
//! tracks the keys that a store may have locked, so that it can roll back exactly those keys after a failure.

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
use super::two_phase::TwoPhase;
use crate::client::Client;
use crate::error::{AbortReason, Error, Result};
use crate::routing::budget::Budget;
use crate::routing::spread::{Batch, OnError, Step};

/// Result of phase one, with the keys that it may have left locked.
pub(crate) struct Prewritten {
    pub(crate) outcome: Result<()>,
    /// User keys that are locked, or may be.
    pub(crate) keys: BTreeSet<Bytes>,
    /// The commit timestamp, if the prewrites have committed the transaction.
    pub(crate) decided: Option<Timestamp>,
    /// True if any prewrite requested one-phase or async commit.
    pub(crate) could_decide: bool,
    /// The lowest timestamp at which the transaction may commit. A commit below this bound could change the result of a
    /// read that a store has already served. The bound is the largest value that any store returned: the
    /// `min_commit_ts` of its locks or, for [`Client::mutate`], its lowest safe commit timestamp.
    ///
    /// Zero means that no bound is known. For `mutate`, one store that returns no value makes the bound unknown,
    /// because the values of the other stores do not cover that store's reads.
    pub(crate) bound: Timestamp,
}

/// Responses of the stores so far.
#[derive(Debug, Default)]
struct Responses {
    /// Keys that are locked, or may be.
    touched: BTreeSet<Bytes>,
    /// Commit timestamp, if a store reports the transaction as committed.
    committed: Option<Timestamp>,
    /// The largest lower bound of the commit timestamp that a store has returned.
    bound: Timestamp,
    /// True if some region wrote locks without async commit, so that the transaction needs a second phase.
    two_phases: bool,
    /// True if a store did not return its lowest safe commit timestamp to [`Client::mutate`]. `bound` then does not
    /// cover the reads that this store has served.
    is_bound_unknown: bool,
    /// True if any prewrite requested one-phase or async commit.
    could_decide: bool,
}

impl Responses {
    /// Returns the commit timestamp if the prewrites have committed the transaction. Valid after all stores have
    /// responded.
    fn decided(&self) -> Option<Timestamp> {
        self.committed.or((!self.two_phases).then_some(self.bound))
    }

    /// Records a successful response to a prewrite of [`Client::mutate`], which always commits in two phases. Such a
    /// response reuses two fields: `one_pc_commit_ts` is the store's lowest safe commit timestamp, and `min_commit_ts`
    /// is the timestamp of an earlier commit. See [`super::mutate::MUTATE_SOURCE`].
    fn record_safe_bound(&mut self, response: &kvrpcpb::PrewriteResponse) {
        if response.min_commit_ts > 0 {
            // The application is repeating a call that has already committed.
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
    /// Prewrites all mutations of a transaction. On success, every key is locked or already committed.
    ///
    /// The outcome is [`Error::Aborted`] after a write conflict or a lock wait timeout, and [`Error::Unavailable`] at
    /// the deadline. After an error, the transaction has not committed, with one exception: if `own` requested
    /// one-phase or async commit, prewrites whose responses were lost may have committed the transaction.
    pub(crate) async fn prewrite(
        &self,
        transaction: &TwoPhase,
        own: Option<&OwnTimestamp>,
        budget: &Budget,
    ) -> Prewritten {
        let responses = Mutex::new(Responses::default());
        let outcome = self.prewrite_in_stages(transaction, own, budget, &responses).await;
        let responses = responses.into_inner();
        let decided = outcome.as_ref().ok().and_then(|()| responses.decided());
        let Responses { touched: keys, could_decide, bound, is_bound_unknown, .. } = responses;
        let bound = if is_bound_unknown { Timestamp::ZERO } else { bound };
        Prewritten { outcome, keys, decided, could_decide, bound }
    }

    /// Sends the prewrites, normally all at once. If the application may be repeating a commit, the batch with the
    /// primary key must succeed first. The earlier call may have committed other values with the same start timestamp.
    /// New secondary locks would then point to a committed primary key, and lock resolution would commit them too.
    async fn prewrite_in_stages(
        &self,
        transaction: &TwoPhase,
        own: Option<&OwnTimestamp>,
        budget: &Budget,
        responses: &Mutex<Responses>,
    ) -> Result<()> {
        let send = |batch| self.prewrite_batch(transaction, own, batch, responses);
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
        responses: &Mutex<Responses>,
    ) -> Result<Step<LocatedMutation>> {
        let Batch { route, items, mut budget } = batch;
        let request = prewrite_request(transaction, own, &items);
        let is_constrained = !request.for_update_ts_constraints.is_empty();
        let (one_phase, asynchronous, is_blind) =
            (request.try_one_pc, request.use_async_commit, request.nokv_blind_write);
        {
            let mut responses = responses.lock();
            responses.touched.extend(items.iter().map(|item| item.key.user.clone()));
            responses.could_decide |= one_phase || asynchronous;
        }
        let mut response = self.attempt(&route, request, &mut budget).await;
        if is_constrained
            && matches!(&response, Err(Error::Refused { reason, .. }) if released::lacks_lock_constraints(reason))
        {
            // The store is too old to verify the `for_update_ts` of each lock, so retry without the constraints. A
            // pessimistic lock that was granted despite a write conflict is safe only with that verification, so the
            // client also stops requesting such locks for a while.
            self.inner.newest_locks_pause.begin();
            let mut request = prewrite_request(transaction, own, &items);
            request.for_update_ts_constraints.clear();
            response = self.attempt(&route, request, &mut budget).await;
        }
        let response = match response {
            Ok(Some(response)) => response,
            Ok(None) => return Ok(Step::Again(items, budget)),
            Err(error) => {
                if matches!(error, Error::Refused { .. }) && !budget.may_have_run() {
                    // No attempt was executed, so these keys are not locked and the transaction cannot have committed.
                    responses.lock().forget(&items);
                }
                return Err(error);
            }
        };
        if response.errors.is_empty() {
            let mut responses = responses.lock();
            if transaction.commit_ts.needs_safe_bound() {
                responses.record_safe_bound(&response);
            } else if response.one_pc_commit_ts > 0 {
                responses.committed = Some(Timestamp(response.one_pc_commit_ts));
                if one_phase {
                    // One-phase commit leaves no locks.
                    responses.forget(&items);
                }
            } else if response.min_commit_ts > 0 {
                responses.bound = responses.bound.max(Timestamp(response.min_commit_ts));
            } else {
                responses.two_phases = true;
            }
            return Ok(Step::Done);
        }
        // A rejected prewrite writes nothing. The keys still need a rollback if an earlier attempt may have run, or if
        // the rejection is temporary, because a delayed copy of the request could then commit the transaction. Any
        // rejection of a blind write (one without reads) may be temporary. In one-phase or async commit, so may a
        // rejection for another transaction's lock or for a lost pessimistic lock.
        let is_transient = |error: &kvrpcpb::KeyError| error.locked.is_some() || key_error::is_lock_lost(error);
        let is_temporary = is_blind || (one_phase || asynchronous) && response.errors.iter().any(is_transient);
        if !budget.may_have_run() && !is_temporary {
            responses.lock().forget(&items);
        }
        self.resolve_prewrite_errors(transaction.start_ts, response.errors, &mut budget).await?;
        Ok(Step::Again(items, budget))
    }

    /// Resolves the locks among a prewrite's errors.
    ///
    /// # Errors
    /// [`Error::Aborted`] if any error is not a lock, or if a lock is held beyond the lock wait timeout.
    async fn resolve_prewrite_errors(
        &self,
        start_ts: Timestamp,
        errors: Vec<kvrpcpb::KeyError>,
        budget: &mut Budget,
    ) -> Result<()> {
        let mut locks = Vec::new();
        for error in errors {
            match error.locked {
                Some(lock) => locks.push(lock),
                // The prewrite is too old: the store may no longer know the outcome of an earlier attempt.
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

/// Builds the prewrite request for `items`, which are in one region. One-phase commit is requested only if `items` are
/// the whole transaction.
fn prewrite_request(
    transaction: &TwoPhase,
    own: Option<&OwnTimestamp>,
    items: &[LocatedMutation],
) -> kvrpcpb::PrewriteRequest {
    let primary = &transaction.primary.user;
    let mut request = kvrpcpb::PrewriteRequest {
        context: transaction.commit_ts.prewrite_context(),
        mutations: items.iter().map(LocatedMutation::to_wire).collect(),
        primary_lock: primary.clone(),
        start_version: transaction.start_ts.0,
        lock_ttl: transaction.ttl_ms,
        ..Default::default()
    };
    let locked = &transaction.locked;
    if !locked.for_update_ts.is_zero() {
        request.for_update_ts = locked.for_update_ts.0;
        // A key that was written without a lock is checked for conflicts, as in an optimistic transaction.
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

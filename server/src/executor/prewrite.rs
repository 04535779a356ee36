//! Prewrites. In two-phase commit, the client allocates the commit timestamp later. In one-phase and async commit, the
//! store chooses the commit timestamp, or falls back to two-phase commit if the oracle is unavailable.
//!
//! Only a request that sets `max_commit_ts` can fall back; any other request fails and writes nothing. After a fallback
//! the response has no commit timestamp, and client-rust, which does not set `max_commit_ts`, would mistake that
//! response for a commit at timestamp 0.

use nokv_engine::failpoint::{self, BOUND_FROM_CHECKED_KEYS, COMMIT_BLIND_WRITES_IN_ANY_ORDER};
use nokv_engine::{Engine, ReadView};
use nokv_percolator::{
    CommitBy, ConflictReason, InMemoryLockGuard, InlineValues, Key, KeyError, KeyGuard, KnownRecords, LockConstraints,
    LockInfo, LockKind, MutationOp, Outcome, Prewrite, PrewriteOptions, PrewriteReply, Timestamp,
};
use nokv_proto::version::Feature;
use nokv_raftstore::{Leadership, RegionId, RequestContext};

use super::admission::RestoredKeys;
use super::commit_order::{OracleRequest, PendingBound};
use super::safe_point::check_at_least;
use super::write::{Basis, Decision, Plan};
use super::{Authorized, ExecuteError, Executor, Rejection, TxnProgress, WriteCommand};

/// The fields of a prewrite request that are not part of Percolator's command.
#[derive(Debug, Default)]
pub(crate) struct PrewriteTerms {
    /// What the transaction's pessimistic locks must satisfy.
    pub(crate) constraints: LockConstraints,
    /// See [`Authorized::prewrite`].
    pub(crate) max_commit_ts: Timestamp,
    /// True for a *blind write*: the transaction has read nothing, holds no locks, and requests one-phase commit.
    pub(crate) is_blind: bool,
}

impl<E: Engine> Authorized<'_, E> {
    /// Runs a prewrite. A one-phase or async prewrite falls back to two-phase commit if its commit timestamp would
    /// exceed `max_commit_ts`. A `max_commit_ts` of zero means that there is no limit and no fallback.
    ///
    /// # Errors
    /// As [`Authorized::write`], and [`ExecuteError::ClockUnknown`].
    pub async fn prewrite(
        &self,
        context: &RequestContext,
        command: Prewrite,
        max_commit_ts: Timestamp,
    ) -> Result<PrewriteReply, ExecuteError> {
        let terms = PrewriteTerms { max_commit_ts, ..PrewriteTerms::default() };
        Ok(self.prewrite_with(context, command, &terms).await?.0)
    }

    /// Runs a prewrite. For a two-phase `Mutate`, whose client picks its commit timestamp before the prewrite, also
    /// returns the lowest timestamp at which the transaction may commit, if that timestamp is known.
    pub(crate) async fn prewrite_with(
        &self,
        context: &RequestContext,
        command: Prewrite,
        terms: &PrewriteTerms,
    ) -> Result<(PrewriteReply, Option<Timestamp>), Rejection> {
        self.check_history(context.region_id).await?;
        let may_choose = self.admit_beside_standby(context.region_id, &command).await?;
        if let Err(error) = self.check_prewrite(context, &command).await {
            return Ok((PrewriteReply { errors: vec![error], ..PrewriteReply::default() }, None));
        }
        let store_chooses = match command.commit_by {
            CommitBy::TwoPhases => false,
            // Choose no timestamp for a request that has only `CheckNotExists` mutations. It writes no lock, so lock
            // resolution could not learn of the chosen timestamp, or of a fallback to two-phase commit.
            CommitBy::Async { .. } => !command.only_checks() || failpoint::is_on(BOUND_FROM_CHECKED_KEYS),
            CommitBy::OnePhase => true,
        };
        if store_chooses {
            return Ok((self.prewrite_choosing(context, command, terms, may_choose).await?, None));
        }
        let bound = self.bound_on_arrival(context.region_id, &command).await;
        let mut plan = TwoPhase { command: &command, constraints: &terms.constraints, bound };
        let reply = self.run(context, &mut plan).await?;
        self.finish_prewrite(plan.bound, &command, &reply).await?;
        if !self.request.is_mutate || command.commit_by != CommitBy::TwoPhases || reply != PrewriteReply::default() {
            return Ok((reply, None));
        }
        let keys: Vec<_> = command.keys().cloned().collect();
        Ok((reply, Box::pin(self.min_commit_ts(context, &keys, command.start_ts)).await?))
    }

    /// Runs a one-phase or async prewrite. If a blind write (one that has read nothing) meets a pessimistic lock, it
    /// joins the lock's wait queue. The lock is handed directly from one waiter to the next, so a client that only
    /// retried might never find the key unlocked.
    async fn prewrite_choosing(
        &self,
        context: &RequestContext,
        command: Prewrite,
        terms: &PrewriteTerms,
        may_choose: bool,
    ) -> Result<PrewriteReply, Rejection> {
        let is_async = command.commit_by != CommitBy::OnePhase;
        let (mut plan, mut wait) = (Choosing { command, terms, may_choose, announced: None, is_ready: false }, None);
        loop {
            let reply = match self.run(context, &mut plan).await {
                Err(Rejection::Other(ExecuteError::ClockUnknown { region })) if is_async && self.awaits_standby() => {
                    return Err(Rejection::AsyncCommitUnavailable { region });
                }
                result => result?,
            };
            match reply.errors.first() {
                Some(KeyError::Locked(lock))
                    if terms.is_blind
                        && plan.command.commit_by == CommitBy::OnePhase
                        && lock.kind == LockKind::Pessimistic
                        && lock.start_ts != plan.command.start_ts
                        && Box::pin(self.lock_waits.wait_to_write(plan.command.start_ts, lock, &mut wait)).await => {}
                _ => return Ok(reply),
            }
        }
    }
}

/// The plan of a prewrite whose client allocates the commit timestamp.
struct TwoPhase<'a> {
    command: &'a Prewrite,
    constraints: &'a LockConstraints,
    bound: PendingBound<'a>,
}

impl TwoPhase<'_> {
    /// True if the new locks store how far change feeds, backups and standbys have read; see `lower_bounds.rs`.
    fn stores_copied_ts<E: Engine>(&self, executor: &Executor<E>) -> bool {
        executor.commit_order.is_cluster_ts(self.command.start_ts)
            && executor.raftstore.cluster_version().get().enables(Feature::CopiedTs)
    }
}

impl Plan for TwoPhase<'_> {
    type Command = Prewrite;

    fn command(&self) -> &Prewrite {
        self.command
    }

    fn prepare<E: Engine>(&mut self, executor: &Executor<E>, leadership: Leadership) -> Option<OracleRequest> {
        let is_unknown = executor.commit_order.earlier_leaders_ts(leadership).is_none();
        (is_unknown && self.stores_copied_ts(executor)).then_some(OracleRequest::LeaderTs)
    }

    fn decide<E: Engine>(&mut self, executor: &Executor<E>, basis: &Basis<E>) -> Result<Decision<Self>, Rejection> {
        let (command, order) = (self.command, &executor.commit_order);
        if let Some(rejection) = executor.checked(reject_below(command, &basis.view, executor.safe_point()))? {
            return Ok(Decision::of(rejection));
        }
        let earlier = order.earlier_leaders_ts(basis.leadership);
        let at_least = command.start_ts.max(earlier.unwrap_or_default());
        let copied = self.stores_copied_ts(executor).then(|| order.hold_copies(basis.leadership.region, at_least));
        let mut options = PrewriteOptions::new(order.known_records(basis.leader_ts), self.constraints);
        options.copied_ts = copied.as_deref().copied().filter(|ts| *ts > command.start_ts).unwrap_or_default();
        let outcome = executor.checked(command.execute_with(&basis.view, options))?;
        // Reject the prewrite if the oracle has not responded since this store became the leader. The new locks must
        // store how far change feeds, backups and standbys have read, which is then unknown for earlier leaders.
        if copied.is_some() && earlier.is_none() && !outcome.batch.is_empty() && command.changed_keys().next().is_some()
        {
            return Err(Rejection::PlacementUnreachable);
        }
        self.bound.record_locks(basis.leadership, command, &outcome);
        Ok(Decision { held: (None, copied), ..Decision::of(outcome) })
    }
}

/// The plan of a prewrite whose commit timestamp the store chooses.
struct Choosing<'a> {
    command: Prewrite,
    terms: &'a PrewriteTerms,
    may_choose: bool,
    /// The in-memory locks; `None` if the prewrite must fall back to two-phase commit.
    announced: Option<InMemoryLockGuard>,
    /// True if the store may choose the commit timestamp: it has an upper bound on the reads of earlier leaders, and
    /// the cluster's clock has reached the timestamp that would be chosen.
    is_ready: bool,
}

impl Plan for Choosing<'_> {
    type Command = Prewrite;

    fn command(&self) -> &Prewrite {
        &self.command
    }

    /// Reads wait for in-memory locks, so the locks are taken only after flow control has let the write pass.
    async fn admitted<E: Engine>(&mut self, executor: &Executor<E>, region: RegionId) {
        if self.may_choose {
            self.announced = executor.commit_order.announce(region, &self.command).await;
        }
    }

    fn prepare<E: Engine>(&mut self, executor: &Executor<E>, leadership: Leadership) -> Option<OracleRequest> {
        self.announced.as_ref()?;
        let (order, mut for_records) = (&executor.commit_order, None);
        if self.terms.is_blind && !failpoint::is_on(COMMIT_BLIND_WRITES_IN_ANY_ORDER) {
            for_records = order.raise_above_records(&mut self.command, self.terms.max_commit_ts);
        }
        let for_choice = order.missing_for_choice(leadership, &self.command);
        self.is_ready = for_choice.is_none();
        for_choice.or(for_records)
    }

    fn decide<E: Engine>(&mut self, executor: &Executor<E>, basis: &Basis<E>) -> Result<Decision<Self>, Rejection> {
        let (command, PrewriteTerms { constraints, max_commit_ts, is_blind }) = (&mut self.command, self.terms);
        if let Some(rejection) = executor.checked(reject_below(command, &basis.view, executor.safe_point()))? {
            return Ok(Decision::of(rejection));
        }
        let announced = self.announced.take().filter(|_| self.is_ready);
        let (chosen, in_memory_locks) =
            announced.and_then(|it| Some((it.choose(command, *max_commit_ts)?, it))).unzip();
        match chosen {
            Some(chosen) => command.min_commit_ts = chosen,
            None => command.commit_by = CommitBy::TwoPhases,
        }
        if *is_blind {
            // `OtherKey` lets a blind write ignore commits below its chosen timestamp, even those above `start_ts`.
            let guard = if chosen.is_some() { KeyGuard::OtherKey } else { KeyGuard::Prewrite };
            command.mutations.iter_mut().for_each(|mutation| mutation.guard = guard);
        }
        let mut options = PrewriteOptions::new(executor.commit_order.known_records(basis.leader_ts), constraints);
        if executor.raftstore.cluster_version().get().enables(Feature::InlineValues) {
            options.inline = InlineValues::LONG;
        }
        let outcome = executor.checked(command.execute_with(&basis.view, options))?;
        let chosen_ts = match chosen {
            // A retry writes nothing, but still waits for the oracle to reach the timestamp of its first attempt.
            _ if outcome.batch.is_empty() => outcome.reply.min_commit_ts.max(outcome.reply.commit_ts),
            None if max_commit_ts.is_zero() => {
                return Err(ExecuteError::ClockUnknown { region: basis.leadership.region }.into());
            }
            chosen => chosen.unwrap_or_default(),
        };
        Ok(Decision { outcome, held: (in_memory_locks, None), chosen_ts })
    }
}

impl WriteCommand for Prewrite {
    type Reply = PrewriteReply;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        Prewrite::keys(self)
    }

    fn bytes(&self) -> usize {
        let mutation = |m: &nokv_percolator::Mutation| {
            m.key.as_encoded().len() + self.primary.len() + m.op.value().map_or(0, bytes::Bytes::len)
        };
        self.mutations.iter().map(mutation).sum()
    }

    fn locks_for(&self) -> Option<Timestamp> {
        Some(self.start_ts)
    }

    fn adds_data(&self) -> bool {
        self.mutations.iter().any(|mutation| mutation.op.value().is_some())
    }

    fn changed_keys(&self) -> impl Iterator<Item = &Key> + Send {
        let changes = self.mutations.iter().filter(|m| m.op.value().is_some() || m.op == MutationOp::Delete);
        changes.map(|mutation| &mutation.key)
    }

    fn checked_keys(&self, known: KnownRecords<'_>) -> impl Iterator<Item = &Key> {
        let checked = self.mutations.iter().filter(move |mutation| {
            matches!(mutation.op, MutationOp::Insert(_) | MutationOp::CheckNotExists)
                || (mutation.guard == KeyGuard::Prewrite && known.may_reach(&mutation.key, self.start_ts))
        });
        checked.map(|mutation| &mutation.key)
    }

    fn progress<V: ReadView>(&self, _: &V, reply: &PrewriteReply) -> TxnProgress {
        TxnProgress::of_prewrite(self, reply)
    }

    fn reported_commit(&self, reply: &PrewriteReply) -> Option<Timestamp> {
        Some(reply.min_commit_ts.max(reply.commit_ts)).filter(|commit_ts| !commit_ts.is_zero())
    }

    fn refuse_restored(&self, restored: &RestoredKeys) -> nokv_percolator::Result<Option<Self::Reply>> {
        let keys = self.mutations.iter().map(|mutation| match mutation.guard {
            KeyGuard::Prewrite => (&mutation.key, self.start_ts),
            KeyGuard::PessimisticLock => (&mutation.key, self.start_ts.max(self.for_update_ts)),
            KeyGuard::OtherKey => (&mutation.key, Timestamp::MAX),
        });
        let conflict = restored.conflict(keys, &self.primary, ConflictReason::Optimistic)?;
        Ok(conflict.map(|error| PrewriteReply { errors: vec![error], ..PrewriteReply::default() }))
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<PrewriteReply> {
        let is_own = lock.start_ts == self.start_ts;
        is_own.then(|| PrewriteReply { errors: vec![KeyError::Locked(lock)], ..PrewriteReply::default() })
    }

    fn decide<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        safe_point: Timestamp,
    ) -> nokv_percolator::Result<Outcome<PrewriteReply>> {
        reject_below(self, view, safe_point)?.map_or_else(|| self.execute_knowing(view, known), Ok)
    }
}

/// The outcome of a prewrite whose `start_ts` is below the GC `safe_point`; `None` for any other prewrite.
fn reject_below<V: ReadView>(
    command: &Prewrite,
    view: &V,
    safe_point: Timestamp,
) -> nokv_percolator::Result<Option<Outcome<PrewriteReply>>> {
    if check_at_least(command.start_ts, safe_point).is_ok() {
        return Ok(None);
    }
    Ok(Some(Outcome::unchanged(command.refuse_below(view, safe_point)?)))
}

//! Prewrites of transactions that choose their own commit timestamp: in one phase, or asynchronously. Beside what every
//! write does, such a one locks its keys in memory from before its bound is chosen until it is applied. Where that
//! cannot be had it goes in two phases, and its answer says so: neither a bound nor a commit timestamp. Clients that
//! are ready for this say how far ahead they let a store choose; to others (client-rust) that answer would read as a
//! commit at timestamp 0, so they get an error, and nothing is written.
//!
//! No bound lies ahead of the cluster's clock. So whoever commits in two phases after all, because another region could
//! not let the transaction choose, draws a timestamp above every bound that its keys were given.
//!
//! A *blind write* has read nothing, so it is as if it had begun right before its commit: in one phase it conflicts
//! with no commit, and takes its place above the newest one of its keys.
//!
//! Reads of the newest version do not raise `max_ts`. So a prewrite announces its locks when it arrives, which makes
//! later ones wait, and commits above a timestamp that was allocated after the earlier ones. That needs no latch.

use nokv_engine::Engine;
use nokv_engine::failpoint::{self, BOUND_FROM_CHECKED_KEYS, COMMIT_BLIND_WRITES_IN_ANY_ORDER, SERVE_FUTURE_READS};
use nokv_percolator::{
    CommitBy, InMemoryLockGuard, InlineValues, KeyError, KeyGuard, LockConstraints, LockKind, Prewrite, PrewriteReply,
    Timestamp,
};
use nokv_proto::version::Feature;
use nokv_raftstore::{RegionError, RequestContext};
use tokio::time::Instant;

use super::commit_floors::Floor;
use super::max_ts_sync::Leadership;
use super::prewrite_order::{Place, PrewriteOrder};
use super::read_timestamps::ReadTag;
use super::sequence::{Basis, Decision, LeaderView, Steps, encoded};
use super::write::{Plain, refusal_below};
use super::{Authorized, ExecuteError, Executor, WriteCommand as _};

/// Timestamps that are allocated at once, so that the blind writes which wait for a key can each take one.
const TIMESTAMPS_FOR_BLIND_WRITES: u32 = 512;

/// What a client asks of a prewrite besides the command.
#[derive(Debug, Default)]
pub(crate) struct PrewriteTerms {
    /// What the transaction's pessimistic locks must satisfy.
    pub(crate) constraints: LockConstraints,
    /// See [`Authorized::prewrite`].
    pub(crate) max_commit_ts: Timestamp,
    /// The transaction has read nothing, holds no locks, and asks for one phase.
    pub(crate) is_blind: bool,
    /// The transaction learns how far its keys have been read, and commits above that.
    pub(crate) learns_bound: bool,
}

/// The steps of a prewrite whose client chooses the commit timestamp. Its locks record how far they were copied.
struct Locking<'a> {
    plain: Plain<'a, Prewrite>,
    constraints: &'a LockConstraints,
    order: &'a PrewriteOrder,
    /// Taken when the command is decided.
    place: Option<Place<'a>>,
    commit_floor: Option<Floor>,
    /// The leadership under which `commit_floor` was noted, if it was.
    noted_under: Option<Leadership>,
}

impl<E: Engine> Steps<E> for Locking<'_> {
    type Reply = PrewriteReply;
    type Command = Prewrite;

    fn command(&self) -> &Prewrite {
        self.plain.command
    }

    async fn view(&mut self, executor: &Executor<E>, context: &RequestContext) -> Result<LeaderView<E>, ExecuteError> {
        let (view, drawn) = Steps::<E>::view(&mut self.plain, executor, context).await?;
        let leadership = Leadership::of(&view);
        if drawn.is_some() || leadership.is_first() || !executor.records_copies(self.plain.command.start_ts) {
            return Ok((view, drawn));
        }
        // It must not keep old data on disk while the oracle is asked.
        drop(view);
        Box::pin(executor.max_ts_sync.draw(leadership, executor)).await;
        Steps::<E>::view(&mut self.plain, executor, context).await
    }

    fn decide(&mut self, executor: &Executor<E>, basis: &Basis<E>) -> Result<Decision<PrewriteReply>, ExecuteError> {
        let command = self.plain.command;
        if let Some(refusal) = executor.checked(refusal_below(command, &basis.view, executor.safe_point()))? {
            return Ok(refusal.into());
        }
        let floor = executor.floor_of_new_locks(basis.leadership, command.start_ts);
        let copied_ts = floor.as_deref().copied().filter(|floor| *floor > command.start_ts).unwrap_or_default();
        let known = executor.known_records(basis.drawn);
        let decided = command.execute_after_copy(&basis.view, known, self.constraints, InlineValues::SHORT, copied_ts);
        let outcome = executor.checked(decided)?;
        // The floor would lack the copies of earlier leaders. All clients but NoKV's Go client retry this error.
        let is_unknown = floor.is_some() && basis.drawn.is_none() && !basis.leadership.is_first();
        if is_unknown && !outcome.batch.is_empty() && command.changed_keys().next().is_some() {
            return Err(RegionError::TermMoved.into());
        }
        self.plain.undrawn = basis.drawn.is_none().then_some(basis.leadership);
        self.place = Some(self.order.enter(command.start_ts, basis.leadership.region));
        // A repeated prewrite may arrive after the commit timestamp was allocated. A counter is not allocated.
        let holds_locks = || outcome.reply.errors.is_empty() && !command.only_checks();
        if let Some(commit_floor) = &self.commit_floor
            && (!outcome.batch.is_empty() || command.start_ts.is_counter() && holds_locks())
        {
            executor.commit_floors.note(command.start_ts, commit_floor.clone());
            self.noted_under = Some(basis.leadership);
        }
        Ok(Decision { outcome, in_memory_locks: None, floor, reply_after: None })
    }

    async fn replicate(
        &self,
        executor: &Executor<E>,
        applied: impl Future<Output = Result<(), RegionError>> + Send,
    ) -> Result<(), RegionError> {
        Steps::<E>::replicate(&self.plain, executor, applied).await
    }
}

/// The steps of a prewrite that chooses its commit timestamp.
struct Choosing<'a> {
    command: Prewrite,
    terms: &'a PrewriteTerms,
    /// Its announced locks; `None` if it may not choose.
    announced: Option<InMemoryLockGuard>,
    /// The lower bound that was chosen for the commit timestamp; `None` after a fallback to two phases.
    bound: Option<Timestamp>,
}

impl<E: Engine> Steps<E> for Choosing<'_> {
    type Reply = PrewriteReply;
    type Command = Prewrite;

    fn command(&self) -> &Prewrite {
        &self.command
    }

    async fn view(&mut self, executor: &Executor<E>, context: &RequestContext) -> Result<LeaderView<E>, ExecuteError> {
        if self.terms.is_blind && !failpoint::is_on(COMMIT_BLIND_WRITES_IN_ANY_ORDER) {
            executor.raise_above_records(&mut self.command, self.terms.max_commit_ts).await;
        }
        executor.view_after_all_reads(context, &self.command).await
    }

    fn decide(&mut self, executor: &Executor<E>, basis: &Basis<E>) -> Result<Decision<PrewriteReply>, ExecuteError> {
        let (command, PrewriteTerms { constraints, max_commit_ts, is_blind, .. }) = (&mut self.command, self.terms);
        if let Some(refusal) = executor.checked(refusal_below(command, &basis.view, executor.safe_point()))? {
            return Ok(refusal.into());
        }
        let known = executor.known_records(basis.drawn);
        let announced = self.announced.take().filter(|_| basis.drawn.is_some());
        let (bound, in_memory_locks) = announced.and_then(|it| Some((it.choose(command, *max_commit_ts)?, it))).unzip();
        match bound {
            Some(bound) => command.min_commit_ts = bound,
            None => command.commit_by = CommitBy::TwoPhases,
        }
        if *is_blind {
            // Under the first guard, only a commit at or above the bound is a conflict.
            let guard = if bound.is_some() { KeyGuard::OtherKey } else { KeyGuard::Prewrite };
            command.mutations.iter_mut().for_each(|mutation| mutation.guard = guard);
        }
        self.bound = bound;
        let is_upgraded = executor.raftstore.cluster_version().get().enables(Feature::InlineValues);
        let inline = if is_upgraded { InlineValues::LONG } else { InlineValues::SHORT };
        let outcome = executor.checked(command.execute_inlining(&basis.view, known, constraints, inline))?;
        if !outcome.batch.is_empty() && bound.is_none() && max_commit_ts.is_zero() {
            return Err(ExecuteError::ClockUnknown { region: basis.leadership.region });
        }
        // The timestamp that an earlier attempt chose may still be in the future.
        let reply_after = Some(outcome.reply.min_commit_ts.max(outcome.reply.commit_ts));
        Ok(Decision { outcome, in_memory_locks, floor: None, reply_after })
    }

    async fn replicate(
        &self,
        executor: &Executor<E>,
        applied: impl Future<Output = Result<(), RegionError>> + Send,
    ) -> Result<(), RegionError> {
        match self.bound {
            Some(bound) if !failpoint::is_on(SERVE_FUTURE_READS) => executor.replicate_at(bound, applied).await,
            _ => applied.await,
        }
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Runs a prewrite. If it is to choose its own commit timestamp, that is at most `max_commit_ts` or it goes in two
    /// phases. Zero: there is no limit, and it does not go in two phases.
    ///
    /// # Errors
    /// As [`Authorized::write`], and [`ExecuteError::ClockUnknown`].
    pub async fn prewrite(
        &self,
        context: &RequestContext,
        command: Prewrite,
        max_commit_ts: Timestamp,
    ) -> Result<PrewriteReply, ExecuteError> {
        self.prewrite_on(context, command, &PrewriteTerms { max_commit_ts, ..PrewriteTerms::default() }).await
    }

    /// As [`Authorized::prewrite`], on further `terms`.
    pub(crate) async fn prewrite_on(
        &self,
        context: &RequestContext,
        command: Prewrite,
        terms: &PrewriteTerms,
    ) -> Result<PrewriteReply, ExecuteError> {
        let now = command.start_ts.max(command.for_update_ts).max(command.min_commit_ts);
        let is_async = matches!(command.commit_by, CommitBy::Async { .. });
        let may_choose = self.admit_beside_standby(context.region_id, now, is_async).await?;
        if let Err(error) = self.check_timestamps(context, &command).await {
            return Ok(PrewriteReply { errors: vec![error], ..PrewriteReply::default() });
        }
        let chooses = match command.commit_by {
            CommitBy::TwoPhases => false,
            // A bound or a fallback that no lock records would be known to the owner of the transaction alone.
            CommitBy::Async { .. } => !command.only_checks() || failpoint::is_on(BOUND_FROM_CHECKED_KEYS),
            CommitBy::OnePhase => true,
        };
        if chooses {
            return self
                .run_in_turn(context, Choosing { command, terms, announced: None, bound: None }, may_choose)
                .await;
        }
        let commit_floor = self.floor_on_arrival(context.region_id, &command, terms).await;
        let (plain, constraints, order) = (Plain::new(&command), &terms.constraints, &self.commit_floors.order);
        let mut steps = Locking { plain, constraints, order, place: None, commit_floor, noted_under: None };
        let reply = self.run_write(context, &mut steps).await?;
        if let Some(place) = steps.place.take().filter(|_| reply.errors.is_empty()) {
            if let Some((leadership, noted)) = steps.noted_under.zip(steps.commit_floor.as_ref()) {
                self.raise_commit_floor(leadership, &command, noted).await;
            }
            place.until_first().await;
        }
        self.pass_unchecked_records(&command).await?;
        Ok(reply)
    }

    /// Refuses timestamps in the future, and counts the check that a key is absent as a read.
    async fn check_timestamps(&self, context: &RequestContext, command: &Prewrite) -> Result<(), KeyError> {
        self.check_not_ahead(context, command.start_ts.max(command.for_update_ts)).await?;
        if command.mutations.iter().any(|mutation| mutation.op.wants_absence()) {
            self.count_read(encoded(command), command.start_ts).await?;
        }
        Ok(())
    }

    /// Runs a prewrite. A blind write waits in the queue of a pessimistic lock that is in its way: locks are handed
    /// from one waiter to the next, so it would never find the key free.
    async fn run_in_turn(
        &self,
        context: &RequestContext,
        mut steps: Choosing<'_>,
        may_choose: bool,
    ) -> Result<PrewriteReply, ExecuteError> {
        let mut wait = None;
        loop {
            if may_choose {
                steps.announced = self.announce(context, &steps.command).await;
            }
            let reply = self.run_write(context, &mut steps).await?;
            let may_wait = steps.terms.is_blind && steps.bound.is_some();
            match reply.errors.first() {
                Some(KeyError::Locked(lock))
                    if may_wait
                        && lock.kind == LockKind::Pessimistic
                        && Box::pin(self.lock_waits.wait_to_write(steps.command.start_ts, lock, &mut wait)).await => {}
                _ => return Ok(reply),
            }
        }
    }
}

impl<E: Engine> Executor<E> {
    /// Makes readers of the newest version wait for `command`, and raises it above those that have come before. `None`
    /// if there is no timestamp for that.
    async fn announce(&self, context: &RequestContext, command: &Prewrite) -> Option<InMemoryLockGuard> {
        let announced = self.in_memory_locks.announce(command);
        let turn = self.read_timestamps.of(context.region_id, encoded(command), ReadTag::default()).turn;
        // The bound is chosen above `max_ts`.
        self.in_memory_locks.raise(self.timestamp_after(turn).await?);
        Some(announced)
    }

    /// A view, and what was drawn for its leadership, if the transaction may choose its commit timestamp.
    async fn view_after_all_reads(
        &self,
        context: &RequestContext,
        command: &Prewrite,
    ) -> Result<LeaderView<E>, ExecuteError> {
        let view = self.view(context, encoded(command)).await?;
        let leadership = Leadership::of(&view);
        let drawn = self.max_ts_sync.drawn(leadership);
        let is_unavailable = self.max_ts_sync.is_unavailable();
        if drawn.is_some() && !is_unavailable && self.clock_allows(command) {
            return Ok((view, drawn));
        }
        // It must not keep old data on disk while the oracle is asked.
        drop(view);
        if drawn.is_none() || is_unavailable {
            self.max_ts_sync.draw(leadership, self).await;
        }
        if !self.clock_allows(command) {
            // Whatever it says, the clock has the last word below.
            let _ = Box::pin(self.await_clock(self.newest_bound(command))).await;
        }
        let view = self.view(context, encoded(command)).await?;
        // How far a clock has come that does not answer is only supposed, and the next one may be behind.
        let is_known = !self.max_ts_sync.is_unavailable() && self.clock_allows(command);
        let drawn = self.max_ts_sync.drawn(Leadership::of(&view)).filter(|_| is_known);
        Ok((view, drawn))
    }

    /// Makes `command` ask for a commit timestamp above the records that this store has written to its keys; those of
    /// earlier leaders lie below `max_ts`. The oracle must have passed it before it is chosen: whoever reads the newest
    /// version sees the commit before its client does. Otherwise the record is left to the check for conflicts.
    async fn raise_above_records(&self, command: &mut Prewrite, max_commit_ts: Timestamp) {
        let above = command.keys().map(|key| self.newest_records.newest(key)).max().unwrap_or_default().next();
        if above <= command.min_commit_ts || !max_commit_ts.is_zero() && above > max_commit_ts {
            return;
        }
        let has_passed = || {
            above <= self.in_memory_locks.max_ts().next() || self.max_ts_sync.clock().has_passed(above, Instant::now())
        };
        if !has_passed() {
            Box::pin(self.max_ts_sync.last_of(TIMESTAMPS_FOR_BLIND_WRITES)).await;
        }
        if has_passed() {
            command.min_commit_ts = above;
        }
    }

    /// Waits until the oracle is beyond the records of the keys that `command` has prewritten without a check for
    /// conflicts. A store may have chosen the very timestamp that its client would allocate next.
    async fn pass_unchecked_records(&self, command: &Prewrite) -> Result<(), RegionError> {
        let unchecked = command.mutations.iter().filter(|mutation| mutation.guard == KeyGuard::OtherKey);
        let newest = unchecked.map(|mutation| self.newest_records.newest(&mutation.key)).max();
        match newest.filter(|newest| *newest >= command.start_ts && self.max_ts_sync.clock().has_reached(*newest)) {
            Some(newest) => Box::pin(self.until_passed(newest.next())).await,
            None => Ok(()),
        }
    }

    /// Whether the bound that would be chosen now does not lie ahead of the cluster's clock.
    fn clock_allows(&self, command: &Prewrite) -> bool {
        self.max_ts_sync.clock().has_reached(self.newest_bound(command)) || failpoint::is_on(SERVE_FUTURE_READS)
    }

    /// The bound that would be chosen now lies right above this, or here.
    fn newest_bound(&self, command: &Prewrite) -> Timestamp {
        self.in_memory_locks.max_ts().max(command.start_ts).max(command.for_update_ts).max(command.min_commit_ts)
    }
}

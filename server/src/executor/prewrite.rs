//! Prewrites of transactions that choose their own commit timestamp: in one phase, or asynchronously. Beside what every
//! write does, such a one locks its keys in memory from before its bound is chosen until it is applied. Where that
//! cannot be had it goes in two phases, and its answer says so: neither a bound nor a commit timestamp. Clients that
//! are ready for this say how far ahead they let a store choose; to others (client-rust) that answer would read as a
//! commit at timestamp 0, so they get an error, and nothing is written.
//!
//! No bound lies ahead of the cluster's clock. So whoever commits in two phases after all, because another region could
//! not let the transaction choose, draws a timestamp above every bound that its keys were given.

use nokv_engine::failpoint::{self, BOUND_FROM_CHECKED_KEYS, RELEASE_LATCHES_EARLY, SERVE_FUTURE_READS};
use nokv_engine::{Engine, ReadView};
use nokv_percolator::{
    CommitBy, InMemoryLockGuard, Key, KnownRecords, LatchGuard, LockConstraints, LockInfo, Outcome, Prewrite,
    PrewriteReply, Timestamp,
};
use nokv_raftstore::{Proposal, RegionView, RequestContext};

use super::budget::Charge;
use super::max_ts_sync::{Drawn, Leadership};
use super::safe_point::check_at_least;
use super::write::WriteCommand;
use super::{ExecuteError, Executor};

/// What a prewrite holds until its outcome is known. In this order it is given back: who latches a key next locks
/// it in memory next.
type Held = (Option<InMemoryLockGuard>, Option<LatchGuard>, Charge);

/// A prewrite with the constraints on its pessimistic locks.
pub(super) struct Constrained<'a>(pub(super) &'a Prewrite, pub(super) &'a LockConstraints);

impl WriteCommand for Constrained<'_> {
    type Reply = PrewriteReply;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        self.0.keys()
    }

    fn bytes(&self) -> usize {
        self.0.bytes()
    }

    fn adds_data(&self) -> bool {
        self.0.adds_data()
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<PrewriteReply> {
        self.0.refuse_own(lock)
    }

    fn decide<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        safe_point: Timestamp,
    ) -> nokv_percolator::Result<Outcome<PrewriteReply>> {
        match check_at_least(self.0.start_ts, safe_point) {
            Ok(()) => self.0.execute_constrained(view, known, self.1),
            Err(_) => self.0.refuse_below(view, safe_point).map(Outcome::unchanged),
        }
    }
}

impl<E: Engine> Executor<E> {
    /// Runs a prewrite. If it is to choose its own commit timestamp, that is at most `max_commit_ts` or it goes in two
    /// phases. Zero: there is no limit, and it does not go in two phases.
    ///
    /// # Errors
    /// As [`Executor::write`], and [`ExecuteError::ClockUnknown`].
    pub async fn prewrite(
        &self,
        context: &RequestContext,
        command: Prewrite,
        max_commit_ts: Timestamp,
    ) -> Result<PrewriteReply, ExecuteError> {
        self.prewrite_constrained(context, command, &LockConstraints::new(), max_commit_ts).await
    }

    /// As [`Executor::prewrite`], if the transaction's pessimistic locks satisfy `constraints`.
    pub(crate) async fn prewrite_constrained(
        &self,
        context: &RequestContext,
        command: Prewrite,
        constraints: &LockConstraints,
        max_commit_ts: Timestamp,
    ) -> Result<PrewriteReply, ExecuteError> {
        if command.mutations.iter().any(|mutation| mutation.op.wants_absence())
            && let Err(error) = self.count_read(command.start_ts).await
        {
            return Ok(PrewriteReply { errors: vec![error], ..PrewriteReply::default() });
        }
        let chooses = match command.commit_by {
            CommitBy::TwoPhases => false,
            // A bound or a fallback that no lock records would be known to the owner of the transaction alone.
            CommitBy::Async { .. } => !command.only_checks() || failpoint::is_on(BOUND_FROM_CHECKED_KEYS),
            CommitBy::OnePhase => true,
        };
        if chooses {
            self.choose_and_prewrite(context, command, constraints, max_commit_ts).await
        } else {
            self.write(context, &Constrained(&command, constraints)).await
        }
    }

    async fn choose_and_prewrite(
        &self,
        context: &RequestContext,
        mut command: Prewrite,
        constraints: &LockConstraints,
        max_commit_ts: Timestamp,
    ) -> Result<PrewriteReply, ExecuteError> {
        let admitted = self.admit(context, encoded(&command))?;
        if command.adds_data() {
            self.raftstore.check_room(&admitted.region, context)?;
        }
        let charge = self.charge(command.bytes())?;
        let latches = self.latch(encoded(&command)).await?;
        let (reply, proposal, bound) = {
            let (view, drawn) = self.view_after_all_reads(context, &command).await?;
            if let Some(refusal) = self.refuse_foreign(&view.view, &command)? {
                return Ok(refusal);
            }
            let safe_point = self.safe_point();
            if check_at_least(command.start_ts, safe_point).is_err() {
                return self.checked(command.refuse_below(&view.view, safe_point));
            }
            let lock_guard = match drawn.and_then(|_| self.in_memory_locks.lock_in_memory(&command, max_commit_ts)) {
                Some((bound, lock_guard)) => {
                    command.min_commit_ts = bound;
                    Some(lock_guard)
                }
                None => {
                    command.commit_by = CommitBy::TwoPhases;
                    None
                }
            };
            view.load().write(|| encoded(&command));
            let Outcome { batch, reply } =
                self.checked(command.execute_constrained(&view.view, self.known_records(drawn), constraints))?;
            if batch.is_empty() {
                // The in-memory locks are released before the latches.
                drop(lock_guard);
                // Nobody is to wait for these because this one waits for the clock.
                drop((latches, charge, view));
                // What an earlier try has committed may not be past yet.
                self.until_passed(reply.min_commit_ts.max(reply.commit_ts)).await?;
                return Ok(reply);
            }
            if lock_guard.is_none() && max_commit_ts.is_zero() {
                return Err(ExecuteError::ClockUnknown { region: context.region_id });
            }
            let bound = lock_guard.as_ref().map(|_| command.min_commit_ts);
            let latches = (!failpoint::is_on(RELEASE_LATCHES_EARLY)).then_some(latches);
            let held: Box<Held> = Box::new((lock_guard, latches, charge));
            let proposal = Proposal { region_id: context.region_id, term: view.term, epoch: view.epoch(), batch, held };
            (reply, proposal, bound)
        };
        match bound {
            Some(bound) if !failpoint::is_on(SERVE_FUTURE_READS) => {
                self.replicate_at(bound, proposal).await?;
            }
            _ => self.replicate(proposal).await?,
        }
        // In one phase it has released the pessimistic locks of its keys.
        self.lock_waits.released(encoded(&command));
        Ok(reply)
    }

    /// A view, and what was drawn for its leadership, if the transaction may choose its commit timestamp.
    async fn view_after_all_reads(
        &self,
        context: &RequestContext,
        command: &Prewrite,
    ) -> Result<(RegionView<E::View>, Option<Drawn>), ExecuteError> {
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
            self.max_ts_sync.draw(leadership, &self.in_memory_locks).await;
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

    /// Whether the bound that would be chosen now does not lie ahead of the cluster's clock.
    fn clock_allows(&self, command: &Prewrite) -> bool {
        self.max_ts_sync.clock().has_reached(self.newest_bound(command)) || failpoint::is_on(SERVE_FUTURE_READS)
    }

    /// The bound that would be chosen now lies right above this, or here.
    fn newest_bound(&self, command: &Prewrite) -> Timestamp {
        self.in_memory_locks.max_ts().max(command.start_ts).max(command.for_update_ts).max(command.min_commit_ts)
    }
}

fn encoded(command: &Prewrite) -> impl Iterator<Item = &[u8]> {
    command.keys().map(Key::as_encoded)
}

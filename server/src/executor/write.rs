//! The write sequence of every transactional command: admit, latch, take a read view, decide, propose, respond. To
//! *decide* a command is to compute its write batch and its reply. Commands differ only in their [`Plan`].

use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use nokv_engine::failpoint::{self, ANSWER_BEFORE_PENDING_WRITES, RELEASE_LATCHES_EARLY};
use nokv_engine::{Engine, ReadView};
use nokv_percolator::{Holders, InMemoryLockGuard, Key, LatchGuard, Outcome, Timestamp};
use nokv_raftstore::{Leadership, RegionError, RegionId, RequestContext};

use super::admission::{Access, AdmittedCommand, Permit, RestoredKeys};
use super::commit_order::{LeaderTs, OracleRequest};
use super::pending_view::PendingView;
use super::pending_writes::Predecessors;
use super::range_latches::Pass;
use super::{Authorized, ExecuteError, Executor, Rejection, WritableKeys, WriteCommand};
use crate::slow_log::stages;
use crate::statistics::KeyKind;

/// The maximum number of times that a command releases its latches to call the oracle. Without a limit, a command on a
/// hot key could loop forever, because other writes may use up the new timestamps before it has its latches again.
const ORACLE_CALLS_MAX: u32 = 8;

/// How a command computes its write batch and its reply. `prepare` and `decide` run under the command's latches, and
/// cannot wait.
pub(super) trait Plan: Send {
    type Command: WriteCommand;

    fn command(&self) -> &Self::Command;

    /// Runs after the command is admitted, and before it takes its latches.
    fn admitted<E: Engine>(&mut self, _executor: &Executor<E>, _region: RegionId) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Runs before `decide`, and returns a request if the command needs the oracle. The write sequence then releases
    /// the latches, calls the oracle, and starts again. If the oracle fails, `decide` runs without the response.
    fn prepare<E: Engine>(&mut self, _executor: &Executor<E>, _leadership: Leadership) -> Option<OracleRequest> {
        None
    }

    /// Computes the command's write batch and reply. Nothing is written yet.
    fn decide<E: Engine>(&mut self, executor: &Executor<E>, basis: &Basis<E>) -> Result<Decision<Self>, Rejection>;
}

type ReplyOf<P> = <<P as Plan>::Command as WriteCommand>::Reply;

/// The input of [`Plan::decide`]: the read view, and the region's state when the view was taken.
pub(super) struct Basis<E: Engine> {
    pub(super) view: PendingView<E::View>,
    pub(super) leadership: Leadership,
    pub(super) leader_ts: Option<LeaderTs>,
    permit: Permit,
    restored: Option<Box<RestoredKeys>>,
}

/// The result of [`Plan::decide`].
pub(super) struct Decision<P: Plan + ?Sized> {
    pub(super) outcome: Outcome<ReplyOf<P>>,
    /// Guards that are held until the batch is applied: the command's in-memory locks, and the result of `hold_copies`,
    /// which keeps change feeds, backups and standbys from advancing past the new locks.
    pub(super) held: (Option<InMemoryLockGuard>, Option<Arc<Timestamp>>),
    /// The commit timestamp that the store has chosen, or zero. The response is delayed until the oracle can allocate
    /// no lower timestamp, so that the client's next transaction sees the commit.
    pub(super) chosen_ts: Timestamp,
}

impl<P: Plan> Decision<P> {
    pub(super) fn of(outcome: Outcome<ReplyOf<P>>) -> Self {
        Self { outcome, held: (None, None), chosen_ts: Timestamp::ZERO }
    }
}

/// The plan of a command that needs only a read view, and never the oracle.
impl<C: WriteCommand> Plan for &C {
    type Command = C;

    fn command(&self) -> &C {
        self
    }

    fn decide<E: Engine>(&mut self, executor: &Executor<E>, basis: &Basis<E>) -> Result<Decision<Self>, Rejection> {
        let known = executor.commit_order.known_records(basis.leader_ts);
        Ok(Decision::of(executor.checked(C::decide(self, &basis.view, known, executor.safe_point()))?))
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Runs a command. Its effects, if any, are replicated and applied when the future resolves.
    ///
    /// Dropping the future does not cancel a command that has been proposed.
    ///
    /// # Errors
    /// See [`ExecuteError`]. After [`RegionError::StaleCommand`] the outcome is unknown. A commit that a
    /// semi-synchronous standby has not confirmed stays committed, but returns [`RegionError::ServerIsBusy`]. After any
    /// other error, the command has no effect.
    pub async fn write<C: WriteCommand>(
        &self,
        context: &RequestContext,
        command: &C,
    ) -> Result<C::Reply, ExecuteError> {
        Ok(self.run(context, &mut &*command).await?)
    }

    /// Runs a command through all steps of a write: admit, latch, take a read view, decide, propose, respond.
    pub(super) async fn run<P: Plan>(&self, context: &RequestContext, plan: &mut P) -> Result<ReplyOf<P>, Rejection> {
        let AdmittedCommand { charge, lost_keys } = self.admit_command(context, plan.command()).await?;
        self.prefetch_conflicts(context.region_id, plan.command()).await;
        plan.admitted(self, context.region_id).await;
        let (latches, pass, basis) = self.latch_and_view(context, plan, lost_keys).await?;
        let Decision { outcome: Outcome { batch, reply }, held, chosen_ts } = self.decide(context, plan, &basis)?;
        let (command, progress) = (plan.command(), plan.command().progress(&basis.view, &reply));
        let Basis { view: PendingView { applied: view, pending }, leadership, leader_ts, permit, .. } = basis;
        // Release the read view before replication, because a view keeps old data on disk.
        drop(view);
        let handover = self.lock_waits.wake_waiters(encoded(command), &batch);
        if batch.is_empty() {
            drop((held, latches, pass, handover));
            self.confirm_reply(context, command, &pending).await?;
            self.activity.unchanged(progress);
            drop(charge);
            self.commit_order.wait_until_passed(chosen_ts).await?;
        } else {
            let keys = command.keys().filter(|_| !failpoint::is_on(RELEASE_LATCHES_EARLY));
            let place = self.pending_writes.enter(keys, &batch, leadership, &pending).holding(pass);
            // A large write keeps its latches until it is applied, because `pending_writes` does not hold its batch.
            let (kept, released) = if place.keeps_latches() { (Some(latches), None) } else { (None, Some(latches)) };
            let handover = if kept.is_some() { handover.without_next() } else { handover };
            let applied = self.propose(&permit, batch, Box::new((held, kept, charge)), Some(Box::new(place)));
            // Release the latches only after proposing, so that the writes of a key are proposed in latch order.
            drop((released, pending));
            handover.wait().await;
            let unsynced = leader_ts.is_none().then_some(leadership);
            self.commit_order.await_applied((&self.raftstore, unsynced), chosen_ts, applied).await?;
            self.activity.applied(progress);
        }
        self.hold_response(context.region_id, command.reported_commit(&reply)).await?;
        Ok(reply)
    }

    /// Takes the latches of a command, and then its read view. Calls the oracle first if the plan needs that.
    async fn latch_and_view<P: Plan>(
        &self,
        context: &RequestContext,
        plan: &mut P,
        lost_keys: Option<Box<RestoredKeys>>,
    ) -> Result<(LatchGuard, Pass, Basis<E>), Rejection> {
        let (locks_for, mut oracle_calls) = (plan.command().locks_for(), ORACLE_CALLS_MAX);
        loop {
            let command = plan.command();
            let pass = self.pass_ranges(context.region_id, |it| encoded(command).any(|key| it.contains(key))).await?;
            let latches = self.latch(encoded(command)).await?;
            let (pending, view, permit) = loop {
                let pending = self.pending_writes.of(encoded(command));
                let (view, permit) = self.view(context, encoded(command), Access::Command { locks_for }).await?;
                if pending.continue_under(Leadership::of(&view)) {
                    break (pending, view, permit);
                }
                drop(view);
                // The pending writes cannot be read: an earlier write has failed, or the term or key range has changed.
                // Wait for them to finish. The latches keep new writes out, so the next iteration finds none.
                self.wait_for_keys(pending.outcome().boxed()).await?;
            };
            let leadership = Leadership::of(&view);
            if let Some(request) = plan.prepare(self, leadership).filter(|_| oracle_calls > 0) {
                drop((view, pending, latches, pass));
                let may_repeat = Box::pin(self.commit_order.fetch(&self.raftstore, leadership, request)).await;
                oracle_calls = if may_repeat { oracle_calls - 1 } else { 0 };
                continue;
            }
            view.load().write(|| encoded(plan.command()));
            let leader_ts = self.commit_order.leader_ts(leadership);
            let restored = lost_keys.or(self.restored_keys(&view, leader_ts, locks_for)?);
            let view = PendingView { applied: view.view, pending };
            return Ok((latches, pass, Basis { view, leadership, leader_ts, permit, restored }));
        }
    }

    /// Computes a command's write batch and reply, and then checks that the batch may be written. A command that writes
    /// nothing skips those checks, so that a retry always learns the result of its first attempt.
    fn decide<P: Plan>(
        &self,
        context: &RequestContext,
        plan: &mut P,
        basis: &Basis<E>,
    ) -> Result<Decision<P>, Rejection> {
        let decided =
            match self.checked(reject_foreign_lock(self.caller.writable_keys(), &basis.view, plan.command()))? {
                Some(reply) => Ok(Decision::of(Outcome::unchanged(reply))),
                None => plan.decide(self, basis),
            };
        let command = plan.command();
        let changed_keys = || command.changed_keys().map(Key::as_encoded);
        self.note_writes(context, KeyKind::Transactional, changed_keys());
        let decision = match decided {
            Err(Rejection::Other(error)) => self.report_missing_value(context.region_id, Err(error))?,
            decided => decided?,
        };
        if decision.outcome.batch.is_empty() {
            return Ok(decision);
        }
        if let Some(restored) = &basis.restored
            && let Some(conflict) = self.checked(command.refuse_restored(restored))?
        {
            return Ok(Decision::of(Outcome::unchanged(conflict)));
        }
        if command.locks_for().is_some() {
            basis.permit.check(Access::Write)?;
        }
        self.limit_writes(KeyKind::Transactional, changed_keys())?;
        Ok(decision)
    }

    /// For a command that writes nothing, waits until the pending writes that it has read are applied. Fails if one of
    /// those writes fails, because the reply may depend on that write.
    async fn confirm_reply(
        &self,
        context: &RequestContext,
        command: &impl WriteCommand,
        pending: &Predecessors,
    ) -> Result<(), Rejection> {
        let is_confirmed = pending.is_empty()
            || failpoint::is_on(ANSWER_BEFORE_PENDING_WRITES)
            || self.wait_for_keys(pending.outcome().boxed()).await?;
        if !is_confirmed {
            // If the write failed because of a leader change or a split, return that more specific region error.
            self.admit(context, [])?;
            return Err(RegionError::earlier_write_failed().into());
        }
        if command.reads() { self.check_reply(context).await } else { Ok(()) }
    }
}

impl<E: Engine> Executor<E> {
    pub(super) async fn latch(&self, keys: impl Iterator<Item = &[u8]>) -> Result<LatchGuard, RegionError> {
        self.wait_for_keys(self.latches.acquire(keys)).await
    }

    /// Waits for `others`, a future that completes when other commands release the keys, up to the latch timeout.
    pub(super) async fn wait_for_keys<F: Future>(&self, others: F) -> Result<F::Output, RegionError> {
        let in_time = pin!(tokio::time::timeout(self.options.latch_wait_max, others));
        stages::latch(in_time).await.map_err(|_| RegionError::ServerIsBusy {
            reason: "timed out waiting for other commands on the same keys".to_owned(),
            backoff_ms: 100,
        })
    }
}

/// Returns a rejection if the command would change a *foreign* lock: a lock whose primary or secondaries include a key
/// that the caller may not write. The reply reports the lock as a conflict, and the service hides the lock from the
/// caller. The command's latches must be held, so that no prewrite adds a lock after this check.
pub(super) fn reject_foreign_lock<C: WriteCommand>(
    writable: WritableKeys,
    view: &impl ReadView,
    command: &C,
) -> nokv_percolator::Result<Option<C::Reply>> {
    if matches!(writable, WritableKeys::All) {
        return Ok(None);
    }
    for key in command.keys() {
        for lock in Holders::load(view, key)?.locks() {
            let lock = lock.info(key)?;
            if !writable.may_change(&lock)
                && let Some(reply) = command.refuse_own(lock)
            {
                return Ok(Some(reply));
            }
        }
    }
    Ok(None)
}

/// The encoded keys of a command.
pub(super) fn encoded(command: &impl WriteCommand) -> impl Iterator<Item = &[u8]> + Send {
    command.keys().map(Key::as_encoded)
}

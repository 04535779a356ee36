//! The write sequence of every transactional command: admit, budget, latches, view, decision, proposal, reply.
//! Commands differ only in their [`Steps`]; the order of the steps, and what is held between them, is defined here.

use nokv_engine::Engine;
use nokv_engine::failpoint::{self, RELEASE_LATCHES_EARLY};
use nokv_percolator::{InMemoryLockGuard, Key, LatchGuard, Outcome, Timestamp};
use nokv_raftstore::{Proposal, RegionError, RegionView, RequestContext};

use super::budget::Charge;
use super::max_ts_sync::Drawn;
use super::{Authorized, ExecuteError, Executor, WriteCommand};
use crate::statistics::KeyKind;

/// What a proposal holds until its outcome is known. It is released in this order, so that the next command to latch a
/// key is also the next to lock it in memory.
type Held = (Option<InMemoryLockGuard>, Option<LatchGuard>, Charge);

/// A read view, and the timestamp that was allocated for its leadership if the command may rely on one.
pub(super) type LeaderView<E> = (RegionView<<E as Engine>::View>, Option<Drawn>);

/// The parts of the sequence that depend on the kind of command. All of them run under its latches.
pub(super) trait Steps<E: Engine>: Send {
    /// The reply to the client.
    type Reply: Send;
    /// The command's keys and size.
    type Command: WriteCommand<Reply = Self::Reply>;

    fn command(&self) -> &Self::Command;

    /// Takes the view on which the command is decided.
    fn view(
        &self,
        executor: &Executor<E>,
        context: &RequestContext,
    ) -> impl Future<Output = Result<LeaderView<E>, ExecuteError>> + Send;

    /// Decides the command. Nothing is written yet.
    fn decide(&mut self, executor: &Executor<E>, view: &LeaderView<E>) -> Result<Decision<Self::Reply>, ExecuteError>;

    /// Proposes the batch and waits until the client may be answered.
    fn replicate(
        &self,
        executor: &Executor<E>,
        proposal: Proposal,
    ) -> impl Future<Output = Result<(), RegionError>> + Send;
}

/// The result of [`Steps::decide`].
pub(super) struct Decision<R> {
    pub(super) outcome: Outcome<R>,
    /// Held until the batch is applied.
    pub(super) in_memory_locks: Option<InMemoryLockGuard>,
    /// If the batch is empty, the reply waits until the cluster's clock has passed this timestamp.
    pub(super) reply_after: Option<Timestamp>,
}

impl<R> From<Outcome<R>> for Decision<R> {
    fn from(outcome: Outcome<R>) -> Self {
        Self { outcome, in_memory_locks: None, reply_after: None }
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Runs a command through the sequence. Once proposed, it continues and holds its latches even if the future is
    /// dropped.
    pub(super) async fn run_write<S: Steps<E>>(
        &self,
        context: &RequestContext,
        steps: &mut S,
    ) -> Result<S::Reply, ExecuteError> {
        self.admit_write(context, encoded(steps.command()), steps.command().adds_data())?;
        let charge = self.charge(steps.command().bytes())?;
        let latches = self.latch(encoded(steps.command())).await?;
        let (reply, progress, proposal) = {
            let leader_view = steps.view(self, context).await?;
            let view = &leader_view.0;
            view.load().write(|| encoded(steps.command()));
            self.note_writes(context, KeyKind::Transactional, steps.command().changed_keys().map(Key::as_encoded));
            if let Some(refusal) = self.refuse_foreign(&view.view, steps.command())? {
                return Ok(refusal);
            }
            let Decision { outcome: Outcome { batch, reply }, in_memory_locks, reply_after } =
                steps.decide(self, &leader_view)?;
            let progress = steps.command().progress(&view.view, &reply);
            if batch.is_empty() {
                self.activity.unchanged(progress);
                // Other commands must not wait while this one waits for the clock.
                drop((in_memory_locks, latches, charge, leader_view));
                if let Some(timestamp) = reply_after {
                    self.until_passed(timestamp).await?;
                }
                return Ok(reply);
            }
            self.limit_writes(KeyKind::Transactional, steps.command().changed_keys().map(Key::as_encoded))?;
            let latches = (!failpoint::is_on(RELEASE_LATCHES_EARLY)).then_some(latches);
            let held: Box<Held> = Box::new((in_memory_locks, latches, charge));
            // The view ends here: it must not keep old data on disk during replication.
            (
                reply,
                progress,
                Proposal { region_id: context.region_id, term: view.term, epoch: view.epoch(), batch, held },
            )
        };
        steps.replicate(self, proposal).await?;
        self.lock_waits.released(encoded(steps.command()));
        self.activity.applied(progress);
        Ok(reply)
    }
}

/// The keys of a command as regions store them.
pub(super) fn encoded(command: &impl WriteCommand) -> impl Iterator<Item = &[u8]> + Send {
    command.keys().map(Key::as_encoded)
}

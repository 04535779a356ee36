//! The write sequence of every transactional command: admit, budget, latches, view, decision, proposal, standby.
//! Commands differ only in their [`Steps`]; the order of the steps, and what is held between them, is defined here.

use std::sync::Arc;

use futures_util::FutureExt as _;
use nokv_engine::failpoint::{self, ANSWER_BEFORE_PENDING_WRITES, RELEASE_LATCHES_EARLY};
use nokv_engine::{Cf, Engine, WriteBatch, WriteOp};
use nokv_percolator::{InMemoryLockGuard, Key, LatchGuard, Outcome, Timestamp};
use nokv_proto::metapb::RegionEpoch;
use nokv_raftstore::{Proposal, RegionError, RegionView, RequestContext};

use super::budget::Charge;
use super::max_ts_sync::{Drawn, Leadership};
use super::pending_view::PendingView;
use super::pending_writes::Predecessors;
use super::restored_keys::RestoredKeys;
use super::standby::{check_write, pass_mark};
use super::{Authorized, ExecuteError, Executor, ReadPurpose, WriteCommand};
use crate::statistics::KeyKind;

/// What a proposal holds until its outcome is known; the latches only if it is too large to be a pending write.
type Held = (Option<InMemoryLockGuard>, Option<Arc<Timestamp>>, Option<LatchGuard>, Charge);

/// A read view, and the timestamp that was allocated for its leadership if the command may rely on one.
pub(super) type LeaderView<E> = (RegionView<<E as Engine>::View>, Option<Drawn>);

/// What a command is decided on.
pub(super) struct Basis<E: Engine> {
    pub(super) view: PendingView<E::View>,
    pub(super) leadership: Leadership,
    epoch: RegionEpoch,
    /// See [`LeaderView`].
    pub(super) drawn: Option<Drawn>,
    restored: Option<Box<RestoredKeys>>,
}

/// The parts of the sequence that depend on the kind of command. All but the last run under its latches.
pub(super) trait Steps<E: Engine>: Send {
    /// The reply to the client.
    type Reply: Send;
    /// The command's keys and size.
    type Command: WriteCommand<Reply = Self::Reply>;

    fn command(&self) -> &Self::Command;

    /// Takes the view on which the command is decided.
    fn view(
        &mut self,
        executor: &Executor<E>,
        context: &RequestContext,
    ) -> impl Future<Output = Result<LeaderView<E>, ExecuteError>> + Send;

    /// Decides the command. Nothing is written yet.
    fn decide(&mut self, executor: &Executor<E>, basis: &Basis<E>) -> Result<Decision<Self::Reply>, ExecuteError>;

    /// Waits until the batch is `applied`, and the client may be answered.
    fn replicate(
        &self,
        executor: &Executor<E>,
        applied: impl Future<Output = Result<(), RegionError>> + Send,
    ) -> impl Future<Output = Result<(), RegionError>> + Send;
}

/// The result of [`Steps::decide`].
pub(super) struct Decision<R> {
    pub(super) outcome: Outcome<R>,
    /// Held until the batch is applied.
    pub(super) in_memory_locks: Option<InMemoryLockGuard>,
    /// The floor of its locks, which no copy passes until then.
    pub(super) floor: Option<Arc<Timestamp>>,
    /// If the batch is empty, the reply waits until the cluster's clock has passed this timestamp.
    pub(super) reply_after: Option<Timestamp>,
}

impl<R> From<Outcome<R>> for Decision<R> {
    fn from(outcome: Outcome<R>) -> Self {
        Self { outcome, in_memory_locks: None, floor: None, reply_after: None }
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Runs a command through the sequence. Once proposed, it continues even if the future is dropped.
    pub(super) async fn run_write<S: Steps<E>>(
        &self,
        context: &RequestContext,
        steps: &mut S,
    ) -> Result<S::Reply, ExecuteError> {
        let reply = self.decide_and_replicate(context, steps).await?;
        if let Some(commit_ts) = steps.command().reported_commit(&reply) {
            self.await_standby(context.region_id, commit_ts).await?;
        }
        Ok(reply)
    }

    async fn decide_and_replicate<S: Steps<E>>(
        &self,
        context: &RequestContext,
        steps: &mut S,
    ) -> Result<S::Reply, ExecuteError> {
        self.admit_write(context, encoded(steps.command()), steps.command().adds_data())?;
        let charge = self.charge(steps.command().bytes())?;
        self.disk_check.is_accepted().await?;
        let mut lost = None;
        if let Some(start_ts) = self.doubtful_start(context.region_id, steps.command()) {
            let at = self.loss_after(context.region_id, start_ts).boxed().await?;
            lost = at.map(|at| RestoredKeys::after_loss(start_ts, at));
        }
        let command = steps.command();
        let pass = self.pass_ranges(context.region_id, |range| encoded(command).any(|key| range.contains(key))).await?;
        let mut latches = Some(self.latch(encoded(steps.command())).await?);
        let mut basis = self.basis(context, steps).await?;
        basis.restored = lost.or(basis.restored);
        let mark = self.raftstore.standby_mark(context.region_id);
        check_write(&mark, steps.command().locks_for())?;
        self.note_writes(context, KeyKind::Transactional, steps.command().changed_keys().map(Key::as_encoded));
        let Decision { outcome: Outcome { batch, reply }, in_memory_locks, floor, reply_after } =
            match self.refuse_foreign(&basis.view, steps.command())? {
                Some(refusal) => Outcome::unchanged(refusal).into(),
                None => self.noted(context.region_id, self.decide_on(&basis, steps))?,
            };
        let progress = steps.command().progress(&basis.view, &reply);
        let Basis { view: PendingView { applied: view, pending }, leadership, epoch, .. } = basis;
        // It must not keep old data on disk during replication.
        drop(view);
        if batch.is_empty() {
            // Other commands must not wait while this one does.
            drop((in_memory_locks, floor, latches, pass));
            self.confirm(context, &pending).await?;
            if steps.command().reads() {
                self.check_unfenced(context, ReadPurpose::Use).await?;
            }
            self.activity.unchanged(progress);
            drop(charge);
            if let Some(timestamp) = reply_after {
                self.until_passed(timestamp).await?;
            }
            return Ok(reply);
        }
        self.check_effects(&mark, steps.command().locks_for())?;
        self.limit_writes(KeyKind::Transactional, steps.command().changed_keys().map(Key::as_encoded))?;
        let shown = steps.command().keys().filter(|_| !failpoint::is_on(RELEASE_LATCHES_EARLY));
        let place = self.pending_writes.enter(shown, &batch, leadership, &pending).holding(pass);
        drop(pending);
        let hands_over = self.lock_waits.released(encoded(steps.command())) && releases_lock(&batch);
        let held: Box<Held> = Box::new((in_memory_locks, floor, latches.take_if(|_| place.keeps_latches()), charge));
        let proposal = Proposal { region_id: context.region_id, term: leadership.term, epoch, batch, held };
        let applied = self.propose(pass_mark(&mark, proposal), Some(Box::new(place)));
        // Only now, so that the proposals of a key are in the order of their decisions.
        drop(latches);
        if hands_over {
            // The waiter that was woken proposes its lock before the raft loop wakes: both share an entry.
            // A stream polls a new request twice before other tasks run.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        }
        steps.replicate(self, applied).await?;
        self.activity.applied(progress);
        Ok(reply)
    }

    /// Only new effects conflict with a restore, so a repeated command learns what its first attempt has done.
    fn decide_on<S: Steps<E>>(&self, basis: &Basis<E>, steps: &mut S) -> Result<Decision<S::Reply>, ExecuteError> {
        let decision = steps.decide(self, basis)?;
        if let Some(restored) = basis.restored.as_ref().filter(|_| !decision.outcome.batch.is_empty())
            && let Some(refusal) = self.checked(steps.command().refuse_restored(restored))?
        {
            return Ok(Outcome::unchanged(refusal).into());
        }
        Ok(decision)
    }

    /// What the command is decided on. Its latches are held.
    async fn basis<S: Steps<E>>(&self, context: &RequestContext, steps: &mut S) -> Result<Basis<E>, ExecuteError> {
        loop {
            let pending = self.pending_writes.of(encoded(steps.command()));
            let (view, drawn) = steps.view(self, context).await?;
            let (leadership, epoch) = (Leadership::of(&view), view.epoch());
            if pending.continue_under(leadership) {
                view.load().write(|| encoded(steps.command()));
                let restored = self.restored_keys(&view, drawn, steps.command().locks_for())?;
                let view = PendingView { applied: view.view, pending };
                return Ok(Basis { view, leadership, epoch, drawn, restored });
            }
            drop(view);
            // No write joins them meanwhile, so the next turn finds none.
            self.wait_for_keys(pending.outcome().boxed()).await?;
        }
    }

    /// Waits until the pending writes on which a reply rests are applied.
    async fn confirm(&self, context: &RequestContext, pending: &Predecessors) -> Result<(), RegionError> {
        if pending.is_empty()
            || failpoint::is_on(ANSWER_BEFORE_PENDING_WRITES)
            || self.wait_for_keys(pending.outcome().boxed()).await?
        {
            return Ok(());
        }
        // The client learns most from the cause, if that is a new leader or a split.
        self.admit(context, [])?;
        Err(RegionError::earlier_write_failed())
    }
}

fn releases_lock(batch: &WriteBatch) -> bool {
    batch.ops().flatten().any(|op| matches!(op, WriteOp::Delete { cf: Cf::Lock, .. }))
}

/// The keys of a command as regions store them.
pub(super) fn encoded(command: &impl WriteCommand) -> impl Iterator<Item = &[u8]> + Send {
    command.keys().map(Key::as_encoded)
}

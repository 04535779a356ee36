//! Commands that write: each brings its keys and its decision, and `sequence.rs` runs it.
//! Also the two steps that raw writes and garbage collection share with that sequence: latching and replication.

use std::pin::pin;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_engine::{Engine, ReadView};
use nokv_percolator::{
    BatchRollback, CheckSecondaryLocks, CheckTxnStatus, CheckTxnStatusReply, Cleanup, CloseSharedLocks, Commit,
    ConflictReason, Key, KeyError, KeyGuard, KnownRecords, LatchGuard, LockInfo, MutationOp, Outcome, PessimisticLock,
    PessimisticRollback, Prewrite, PrewriteReply, Reply, ResolveLock, SecondaryLocks, Timestamp, TxnHeartBeat,
    TxnStatus,
};
use nokv_raftstore::{Pipelined, Proposal, RegionError, RequestContext};

use super::budget::Charge;
use super::max_ts_sync::Leadership;
use super::restored_keys::RestoredKeys;
use super::safe_point::check_at_least;
use super::sequence::{Basis, Decision, LeaderView, Steps, encoded};
use super::{Authorized, ExecuteError, Executor, TxnProgress};
use crate::slow_log::stages;

/// A command that reads keys and may write them.
pub trait WriteCommand: Send + Sync {
    /// The reply to the client.
    type Reply: Send;

    /// The keys that it reads and writes, all of one region.
    fn keys(&self) -> impl Iterator<Item = &Key> + Send;

    /// About the memory that it takes, in bytes.
    fn bytes(&self) -> usize {
        self.keys().map(|key| key.as_encoded().len()).sum()
    }

    /// Whether it brings new values, for which there must be room on the disks.
    fn adds_data(&self) -> bool {
        false
    }

    /// True if its reply can describe the data although it changes nothing. A fenced cluster refuses it then too.
    fn reads(&self) -> bool {
        false
    }

    /// The start timestamp of its transaction, if it takes new locks. A switchover refuses such commands first.
    fn locks_for(&self) -> Option<Timestamp> {
        None
    }

    /// The keys that it sets or deletes, which count as written for hot keys and for the limit on writes per key.
    fn changed_keys(&self) -> impl Iterator<Item = &Key> + Send {
        std::iter::empty()
    }

    /// What it does to its transaction, for statistics. `reply` was decided on `view`.
    fn progress<V: ReadView>(&self, _view: &V, _reply: &Self::Reply) -> TxnProgress {
        TxnProgress::default()
    }

    /// The commit timestamp, if `reply` tells a transaction that it has committed.
    #[doc(hidden)]
    fn reported_commit(&self, _reply: &Self::Reply) -> Option<Timestamp> {
        None
    }

    /// The reply that reports `lock` as being in the way, if it belongs to the command's own transaction.
    fn refuse_own(&self, _lock: LockInfo) -> Option<Self::Reply> {
        None
    }

    /// The reply that reports a conflict with a restore, if there is one.
    #[doc(hidden)]
    fn refuse_restored(&self, _restored: &RestoredKeys) -> nokv_percolator::Result<Option<Self::Reply>> {
        Ok(None)
    }

    /// Decides. Below `safe_point`, what the decision rests on may be gone; it was looked up after the view was taken.
    /// `known` is what need not be looked up in the view.
    ///
    /// # Errors
    /// See [`nokv_percolator::Error`].
    fn decide<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        safe_point: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Self::Reply>>;
}

/// The steps of a command that does not choose a commit timestamp.
pub(super) struct Plain<'a, C> {
    pub(super) command: &'a C,
    /// The view's leadership, if no timestamp was allocated for it yet: one is allocated during replication.
    pub(super) undrawn: Option<Leadership>,
}

impl<'a, C> Plain<'a, C> {
    pub(super) fn new(command: &'a C) -> Self {
        Self { command, undrawn: None }
    }
}

impl<E: Engine, C: WriteCommand> Steps<E> for Plain<'_, C> {
    type Reply = C::Reply;
    type Command = C;

    fn command(&self) -> &C {
        self.command
    }

    async fn view(&mut self, executor: &Executor<E>, context: &RequestContext) -> Result<LeaderView<E>, ExecuteError> {
        let view = executor.view(context, encoded(self.command)).await?;
        let drawn = executor.max_ts_sync.drawn(Leadership::of(&view));
        Ok((view, drawn))
    }

    fn decide(&mut self, executor: &Executor<E>, basis: &Basis<E>) -> Result<Decision<C::Reply>, ExecuteError> {
        self.undrawn = basis.drawn.is_none().then_some(basis.leadership);
        let decided = self.command.decide(&basis.view, executor.known_records(basis.drawn), executor.safe_point());
        executor.checked(decided).map(Decision::from)
    }

    async fn replicate(
        &self,
        executor: &Executor<E>,
        applied: impl Future<Output = Result<(), RegionError>> + Send,
    ) -> Result<(), RegionError> {
        match self.undrawn {
            Some(leadership) => executor.max_ts_sync.draw_during(leadership, executor, applied).boxed().await,
            None => applied.await,
        }
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Runs a command. Its effects, if any, are replicated and applied when this resolves.
    ///
    /// Dropping the future gives the answer up, not the command: once proposed, it goes on.
    ///
    /// # Errors
    /// See [`ExecuteError`]; [`RegionError::StaleCommand`] = it may or may not take effect, every other = it does not.
    pub async fn write<C: WriteCommand>(
        &self,
        context: &RequestContext,
        command: &C,
    ) -> Result<C::Reply, ExecuteError> {
        self.run_write(context, &mut Plain::new(command)).await
    }
}

impl<E: Engine> Executor<E> {
    pub(super) async fn latch(&self, keys: impl Iterator<Item = &[u8]>) -> Result<LatchGuard, RegionError> {
        self.wait_for_keys(self.latches.acquire(keys)).await
    }

    /// Waits for `others`, which are commands on the same keys.
    pub(super) async fn wait_for_keys<F: Future>(&self, others: F) -> Result<F::Output, RegionError> {
        let in_time = pin!(tokio::time::timeout(self.options.latch_wait_max, others));
        stages::latch(in_time).await.map_err(|_| RegionError::ServerIsBusy {
            reason: "timed out waiting for other commands on the same keys".to_owned(),
            backoff_ms: 100,
        })
    }

    /// Proposes, and waits until the write is applied or its outcome is out of this store's hands.
    pub(super) async fn replicate(&self, proposal: Proposal) -> Result<(), RegionError> {
        self.propose(proposal, None).await
    }

    /// As [`Executor::replicate`], but the proposal is made before this returns.
    pub(super) fn propose(
        &self,
        proposal: Proposal,
        pipelined: Option<Box<dyn Pipelined>>,
    ) -> impl Future<Output = Result<(), RegionError>> + Send {
        self.newest_records.note(&proposal.batch);
        let applied = self.raftstore.propose_timed(proposal, pipelined);
        async move {
            let applied = stages::quorum(pin!(tokio::time::timeout(self.options.write_wait_max, applied))).await;
            applied.unwrap_or(Err(RegionError::StaleCommand)).map(stages::written)
        }
    }

    pub(super) fn charge(&self, bytes: usize) -> Result<Charge, RegionError> {
        self.budget.charge(bytes)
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
        refusal_below(self, view, safe_point)?.map_or_else(|| self.execute_knowing(view, known), Ok)
    }
}

/// The outcome of a prewrite whose transaction began below `safe_point`; `None` for any other.
pub(super) fn refusal_below<V: ReadView>(
    command: &Prewrite,
    view: &V,
    safe_point: Timestamp,
) -> nokv_percolator::Result<Option<Outcome<PrewriteReply>>> {
    if check_at_least(command.start_ts, safe_point).is_ok() {
        return Ok(None);
    }
    Ok(Some(Outcome::unchanged(command.refuse_below(view, safe_point)?)))
}

impl WriteCommand for CheckTxnStatus {
    type Reply = Reply<CheckTxnStatusReply>;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        std::iter::once(&self.primary)
    }

    /// A client that asks about its own transaction has lost the response to its commit.
    fn reported_commit(&self, reply: &Self::Reply) -> Option<Timestamp> {
        match reply.as_ref().ok()?.status {
            TxnStatus::Committed(commit_ts) if self.caller_start_ts == self.lock_ts => Some(commit_ts),
            _ => None,
        }
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<Self::Reply> {
        (lock.start_ts == self.lock_ts).then(|| locked(lock))
    }

    /// Whoever has met a lock may conclude from nothing at the primary that the transaction will not be committed: as
    /// long as a lock of it stands, its commit is not collected. The transaction itself, which asks at its own start,
    /// may not, once that is below the safe point.
    fn decide<V: ReadView>(
        &self,
        view: &V,
        _: KnownRecords<'_>,
        safe_point: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Self::Reply>> {
        if self.caller_start_ts != self.lock_ts || check_at_least(self.lock_ts, safe_point).is_ok() {
            return self.execute(view);
        }
        self.execute_below(view)
    }
}

impl WriteCommand for Commit {
    type Reply = Reply<()>;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        self.keys.iter()
    }

    fn progress<V: ReadView>(&self, view: &V, _: &Reply<()>) -> TxnProgress {
        TxnProgress::of_commit(self, view)
    }

    fn reported_commit(&self, reply: &Reply<()>) -> Option<Timestamp> {
        reply.is_ok().then_some(self.commit_ts)
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<Reply<()>> {
        (lock.start_ts == self.start_ts).then(|| locked(lock))
    }

    fn decide<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        _: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Reply<()>>> {
        self.execute_knowing(view, known)
    }
}

impl WriteCommand for CloseSharedLocks {
    type Reply = ();

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        std::iter::once(&self.key)
    }

    fn decide<V: ReadView>(&self, view: &V, _: KnownRecords<'_>, _: Timestamp) -> nokv_percolator::Result<Outcome<()>> {
        self.execute(view)
    }
}

fn locked<T>(lock: LockInfo) -> Reply<T> {
    Err(KeyError::Locked(lock))
}

macro_rules! write_command {
    ($command:ty, $reply:ty, $self:ident => $keys:expr, |$view:ident, $known:pat_param| $decision:expr) => {
        write_command!($command, $reply, $self => $keys, |$view, $known| $decision, locked);
    };
    ($command:ty, $reply:ty, $self:ident => $keys:expr, |$view:ident, $known:pat_param| $decision:expr, $held:expr) => {
        impl WriteCommand for $command {
            type Reply = $reply;

            fn keys(&$self) -> impl Iterator<Item = &Key> + Send {
                $keys
            }

            fn refuse_own(&$self, lock: LockInfo) -> Option<$reply> {
                (lock.start_ts == $self.start_ts).then(|| $held(lock))
            }

            fn decide<V: ReadView>(
                &$self,
                $view: &V,
                $known: KnownRecords<'_>,
                _: Timestamp,
            ) -> nokv_percolator::Result<Outcome<$reply>> {
                $decision
            }
        }
    };
}

write_command!(ResolveLock, Reply<()>, self => self.keys.iter(), |view, known| self.execute_knowing(view, known));
write_command!(PessimisticLock, Reply<Vec<Option<Bytes>>>, self => self.keys.iter().map(|(key, _)| key),
    |view, _| self.execute(view));
write_command!(PessimisticRollback, Reply<()>, self => self.keys.iter(), |view, _| self.execute(view));
write_command!(BatchRollback, Reply<()>, self => self.keys.iter(), |view, _| self.execute(view));
write_command!(CheckSecondaryLocks, SecondaryLocks, self => self.keys.iter(), |view, _| self.execute(view),
    |lock| SecondaryLocks::AllLocked(vec![lock]));
write_command!(TxnHeartBeat, Reply<u64>, self => std::iter::once(&self.primary), |view, _| self.execute(view));
write_command!(Cleanup, Reply<()>, self => std::iter::once(&self.key), |view, _| self.execute(view));

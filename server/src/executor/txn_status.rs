//! Status checks of transactions. The caller reads at its start timestamp and judges the lock by its current timestamp.
//! As in TiKV, both raise `max_ts`, so that this store chooses later commit timestamps above them.
//!
//! The client that meets an expired async commit decides it, except client-rust. Its reads would wait for ever, and its
//! `gc` and `cleanup_locks` miss an absent lock and the primary's `min_commit_ts`. For client-rust, the store decides.

use nokv_engine::{Engine, ReadView};
use nokv_percolator::{
    CheckTxnStatus, CheckTxnStatusReply, Cleanup, Key, KeyError, KnownRecords, LockInfo, Outcome, Reply, StatusAction,
    Timestamp, TxnStatus,
};
use nokv_raftstore::RequestContext;

use super::safe_point::check_at_least;
use super::{Authorized, ClientKind, ExecuteError, Rejection, WriteCommand};

/// A status check whose caller may have met no lock. Below the safe point, garbage collection may then have removed the
/// commit record, so a missing record is an error and not a rollback.
struct StatusQuery<'a>(&'a CheckTxnStatus);

impl WriteCommand for StatusQuery<'_> {
    type Reply = Reply<CheckTxnStatusReply>;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        self.0.keys()
    }

    fn reported_commit(&self, reply: &Self::Reply) -> Option<Timestamp> {
        self.0.reported_commit(reply)
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<Self::Reply> {
        self.0.refuse_own(lock)
    }

    fn decide<V: ReadView>(
        &self,
        view: &V,
        _: KnownRecords<'_>,
        safe_point: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Self::Reply>> {
        let Err(too_old) = check_at_least(self.0.lock_ts, safe_point) else { return self.0.execute(view) };
        let mut outcome = self.0.execute_below(view)?;
        if matches!(outcome.reply, Err(KeyError::TxnNotFound { .. })) {
            outcome.reply = Err(too_old);
        }
        Ok(outcome)
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Runs a status check. `has_met_lock` is false if the caller may be asking for a transaction's outcome.
    ///
    /// # Errors
    /// As [`Authorized::write`].
    pub(crate) async fn check_txn_status(
        &self,
        context: &RequestContext,
        command: &CheckTxnStatus,
        has_met_lock: bool,
    ) -> Result<Reply<CheckTxnStatusReply>, Rejection> {
        let seen = [command.caller_start_ts, command.current_ts].into_iter().filter(|ts| *ts != Timestamp::MAX).max();
        // A timestamp in the future is a way to force expiry. It is not refused, and raises nothing.
        let _ = self.commit_order.record_latched_read(std::iter::empty(), seen.unwrap_or_default()).await;
        // A reader of the newest version may pass a lock only if that commits after all that was acknowledged before.
        if command.caller_start_ts == Timestamp::MAX
            && let Some(now) = self.commit_order.allocate().await
        {
            return Box::pin(self.run(context, &mut &CheckTxnStatus { caller_start_ts: now, ..command.clone() })).await;
        }
        let reply = match has_met_lock {
            true => self.run(context, &mut &*command).await?,
            false => Box::pin(self.run(context, &mut &StatusQuery(command))).await?,
        };
        if let Ok(CheckTxnStatusReply { status: TxnStatus::Alive(lock), .. }) = &reply
            && self.decides_for_caller(lock, command.current_ts)
        {
            let commit_ts = Box::pin(self.force_outcome(lock.start_ts, &lock.primary)).await?;
            let status = if commit_ts.is_zero() { TxnStatus::RolledBack } else { TxnStatus::Committed(commit_ts) };
            return Ok(Ok(CheckTxnStatusReply { status, action: StatusAction::None }));
        }
        Ok(reply)
    }

    /// Runs the status check of older clients.
    ///
    /// # Errors
    /// As [`Authorized::write`].
    pub(crate) async fn clean_up(
        &self,
        context: &RequestContext,
        command: &Cleanup,
    ) -> Result<Reply<()>, ExecuteError> {
        let reply = self.write(context, command).await?;
        let now = if command.current_ts.is_zero() { Timestamp::MAX } else { command.current_ts };
        if let Err(KeyError::Locked(lock)) = &reply
            && self.decides_for_caller(lock, now)
        {
            let commit_ts = Box::pin(self.force_outcome(lock.start_ts, &lock.primary)).await?;
            let committed = KeyError::Committed { start_ts: lock.start_ts, commit_ts, key: lock.key.clone() };
            return Ok(if commit_ts.is_zero() { Ok(()) } else { Err(committed) });
        }
        Ok(reply)
    }

    fn decides_for_caller(&self, lock: &LockInfo, now: Timestamp) -> bool {
        self.request.client == ClientKind::ClientRust
            && lock.use_async_commit
            && lock.key == lock.primary
            && lock.start_ts.ttl_over(lock.ttl_ms, now)
            && self.caller.writable_keys().may_change(lock)
    }
}

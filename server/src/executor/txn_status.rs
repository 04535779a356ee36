//! Status checks of transactions. The caller reads at its start timestamp and judges the lock by its current one, so
//! both raise `max_ts`, as in TiKV: a commit timestamp that this store chooses afterwards lies above them.
//!
//! An expired async commit is decided by whoever has met it, except client-rust. Its reads would wait for ever, and its
//! `gc` and `cleanup_locks` overlook a missing lock and the primary's bound. For it, the store decides.

use nokv_engine::Engine;
use nokv_percolator::{
    CheckTxnStatus, CheckTxnStatusReply, Cleanup, KeyError, LockInfo, Reply, StatusAction, Timestamp, TxnStatus,
};
use nokv_raftstore::RequestContext;

use super::{Authorized, ClientKind, ExecuteError, Rejection};

impl<E: Engine> Authorized<'_, E> {
    /// Runs a status check.
    ///
    /// # Errors
    /// As [`Authorized::write`].
    pub(crate) async fn check_txn_status(
        &self,
        context: &RequestContext,
        command: &CheckTxnStatus,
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
        let reply = self.run(context, &mut &*command).await?;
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

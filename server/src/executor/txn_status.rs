//! Status checks of transactions. The caller reads at its start timestamp and judges the lock by its current one, so
//! both raise `max_ts`, as in TiKV: a commit timestamp that this store chooses afterwards lies above them.

use nokv_engine::Engine;
use nokv_percolator::{CheckTxnStatus, CheckTxnStatusReply, Reply, Timestamp};
use nokv_raftstore::RequestContext;

use super::{Authorized, ExecuteError};

impl<E: Engine> Authorized<'_, E> {
    /// Runs a status check.
    ///
    /// # Errors
    /// As [`Authorized::write`].
    pub(crate) async fn check_txn_status(
        &self,
        context: &RequestContext,
        command: &CheckTxnStatus,
    ) -> Result<Reply<CheckTxnStatusReply>, ExecuteError> {
        let seen = [command.caller_start_ts, command.current_ts].into_iter().filter(|ts| *ts != Timestamp::MAX).max();
        // A timestamp in the future is a way to force expiry. It is not refused, and raises nothing.
        let _ = self.count_read([], seen.unwrap_or_default()).await;
        // A reader of the newest version may pass a lock only if that commits after all that was acknowledged before.
        if command.caller_start_ts == Timestamp::MAX
            && let Some(now) = self.max_ts_sync.timestamp().await
        {
            return Box::pin(self.write(context, &CheckTxnStatus { caller_start_ts: now, ..command.clone() })).await;
        }
        self.write(context, command).await
    }
}

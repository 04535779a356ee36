//! Requests that name a history of the cluster, because their keys contain an id that was looked up in it.
//! A store learns the current history with every timestamp, so it asks placement only when it has a reason to doubt.

use std::sync::atomic::Ordering;

use nokv_engine::Engine;
use nokv_transport::RegionId;

use super::Executor;

impl<E: Engine> Executor<E> {
    /// Whether `history` is 0, or is known to be the current one.
    ///
    /// Another cluster's data arrives only under a new standby mark, and another disk only with a new process. Neither
    /// is served on the strength of an earlier timestamp.
    pub(crate) async fn is_in_history(&self, region: RegionId, history: u64) -> bool {
        let sync = &self.max_ts_sync;
        if history == 0 || !sync.has_oracle() {
            return true;
        }
        let epoch = self.raftstore.standby_mark(region).epoch;
        if epoch <= sync.history_epoch.load(Ordering::Acquire) && history == sync.history() {
            return true;
        }
        // In a box, so that other requests pay nothing for it.
        if Box::pin(sync.timestamp()).await.is_none() {
            return false;
        }
        sync.history_epoch.fetch_max(epoch, Ordering::Release);
        // An oracle other than placement's reports no history.
        [0, history].contains(&sync.history())
    }
}

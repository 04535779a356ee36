//! Requests from another history of the cluster: those that name one, because their keys contain an id that was looked
//! up in it, and those of transactions that began before a loss of data.
//! A store learns the current history with every timestamp, so it asks placement only when it has a reason to doubt.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nokv_engine::{Engine, failpoint};
use nokv_percolator::Timestamp;
use nokv_proto::history::{Cause, History};
use nokv_proto::version::Feature;
use nokv_raftstore::RegionError;
use nokv_transport::RegionId;

use super::disk_check::DiskCheck;
use super::max_ts_sync::Leadership;
use super::{Executor, WriteCommand};
use crate::failpoints::COMMIT_ACROSS_LOSS;

/// A younger transaction costs no request to placement, unless its region has a new leader, as after any loss.
const YOUNG_MS: u64 = 1_000;
const LINEAGE_WAIT_MAX: Duration = Duration::from_millis(500);

/// The timestamp bound in a copy of a running cluster is ahead of its data; the counter of receipts is not.
fn kept_up_to(history: &History) -> u64 {
    if history.cause() == Cause::Election { history.branch_ts.min(history.receipts) } else { history.branch_ts }
}

impl<E: Engine> Executor<E> {
    /// Whether it refuses transactions that began before a loss. It needs a client with placement for that, and
    /// the tasks of [`Assembly`](crate::node::Assembly).
    #[doc(hidden)]
    #[must_use]
    pub fn with_histories(self, has_placement: bool) -> Self {
        Self { lineage: has_placement.then(Arc::default), disk_check: Arc::new(DiskCheck::new(has_placement)), ..self }
    }

    pub(crate) fn has_placement(&self) -> bool {
        self.lineage.is_some()
    }

    /// The start of the transaction for which `command` changes keys, if data may have been lost since.
    pub(super) fn doubtful_start(&self, region: RegionId, command: &impl WriteCommand) -> Option<Timestamp> {
        let start_ts = command.locks_for().filter(|it| self.has_placement() && !it.is_counter())?;
        let is_old = self.max_ts_sync.clock().now().is_none_or(|now| now > start_ts.later(YOUNG_MS));
        let is_doubtful = (is_old || !self.has_led_since(region, start_ts))
            && command.changed_keys().next().is_some()
            && self.raftstore.cluster_version().get().enables(Feature::Histories)
            && self.raftstore.standby_mark(region).is_open();
        (is_doubtful && !failpoint::is_on(COMMIT_ACROSS_LOSS)).then_some(start_ts)
    }

    fn has_led_since(&self, region: RegionId, start_ts: Timestamp) -> bool {
        let drawn = Leadership::here(&self.raftstore, region).and_then(|it| self.max_ts_sync.drawn(it));
        drawn.is_some_and(|drawn| drawn.timestamp <= start_ts)
    }

    /// The first timestamp of a history that may lack what was read at `start_ts`.
    ///
    /// While placement is down, only a region that this store has led since then is known to have lost nothing.
    pub(super) async fn loss_after(
        &self,
        region: RegionId,
        start_ts: Timestamp,
    ) -> Result<Option<Timestamp>, RegionError> {
        let (Some(known), Some(client)) = (&self.lineage, self.client()) else { return Ok(None) };
        let sync = &self.max_ts_sync;
        // All clients but NoKV's Go client retry this error; TiKV's Rust client gives up on a busy server.
        let unknown = RegionError::TermMoved;
        // Before the lineage is read, since the check may begin a history.
        if !self.disk_check.is_accepted().await? {
            return Err(unknown);
        }
        let is_unbroken = self.has_led_since(region, start_ts);
        let now = if is_unbroken { sync.timestamp().await } else { sync.ask(1).await };
        if now.is_none() && !is_unbroken {
            return Err(unknown);
        }
        if now.is_some() && sync.history() != known.lock().current() {
            let lineage = client.with_deadline(LINEAGE_WAIT_MAX).lineage().await.map_err(|_| unknown)?;
            *known.lock() = lineage;
        }
        let lineage = known.lock();
        // Unlike a resolved timestamp in `Lineage::check`, a start timestamp was itself allocated.
        let loss = lineage.histories.iter().find(|it| kept_up_to(it) < start_ts.0 && start_ts.0 < it.begin_ts);
        Ok(loss.map(|it| Timestamp(it.begin_ts)))
    }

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

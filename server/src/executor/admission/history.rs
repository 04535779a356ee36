//! Rejects requests from an earlier history (timeline) of the cluster: requests whose keys contain an id that was
//! looked up in that history, and transactions that began before a loss of data. See `docs/design/histories.md`.
//!
//! Every timestamp from placement carries the current history, so most requests need no call to placement.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nokv_engine::{Engine, failpoint};
use nokv_percolator::Timestamp;
use nokv_proto::history::{Cause, History, Lineage};
use nokv_proto::version::Feature;
use nokv_transport::RegionId;
use parking_lot::Mutex;

use super::{Admission, Permit, RestoredKeys};
use crate::executor::{Authorized, Executor, Rejection};
use crate::failpoints::COMMIT_ACROSS_LOSS;

const LINEAGE_WAIT_MAX: Duration = Duration::from_millis(500);

/// What a store knows about the histories of its cluster.
#[derive(Debug)]
pub(super) struct KnownHistory {
    /// The list of histories that placement returned last; `None` in a cluster without placement.
    lineage: Option<Mutex<Lineage>>,
    /// The highest standby mark epoch for which this store has confirmed the history by allocating a timestamp.
    checked_epoch: AtomicU64,
}

impl KnownHistory {
    pub(super) fn new(has_placement: bool) -> Self {
        Self { lineage: has_placement.then(Mutex::default), checked_epoch: AtomicU64::new(0) }
    }
}

/// The last timestamp whose commits `history` has inherited. In a disk copy of a running cluster, the oracle's stored
/// upper bound is ahead of the data, but the receipt counter is not.
fn kept_up_to(history: &History) -> u64 {
    if history.cause() == Cause::Election { history.branch_ts.min(history.receipts) } else { history.branch_ts }
}

impl<E: Engine> Executor<E> {
    /// With placement, the executor rejects transactions that began before a loss of data. It then needs a client with
    /// placement, and the tasks of [`Assembly`](crate::node::Assembly).
    #[doc(hidden)]
    #[must_use]
    pub fn with_histories(self, has_placement: bool) -> Self {
        Self { admission: Admission { standby: self.admission.standby, ..Admission::new(has_placement) }, ..self }
    }

    pub(crate) fn has_placement(&self) -> bool {
        self.admission.history.lineage.is_some()
    }

    /// Returns a conflict on all keys if data that the transaction `start_ts` may have read has been lost since.
    pub(super) async fn lost_keys(
        &self,
        permit: &Permit,
        start_ts: Timestamp,
    ) -> Result<Option<Box<RestoredKeys>>, Rejection> {
        let is_checked = self.raftstore.cluster_version().get().enables(Feature::Histories)
            && self.commit_order.is_cluster_ts(start_ts)
            && permit.state.mark.is_open()
            && !failpoint::is_on(COMMIT_ACROSS_LOSS);
        let lost_at = if is_checked { Box::pin(self.loss_after(permit.region_id, start_ts)).await? } else { None };
        Ok(lost_at.map(|lost_at| RestoredKeys::after_loss(start_ts, lost_at)))
    }

    /// The first timestamp of a history that may lack data which was read at `start_ts`, if there is such a history.
    ///
    /// While placement is unavailable, only a region that this store has led since `start_ts` is known to be complete.
    async fn loss_after(&self, region: RegionId, start_ts: Timestamp) -> Result<Option<Timestamp>, Rejection> {
        let (Some(known), Some(client)) = (&self.admission.history.lineage, self.client()) else { return Ok(None) };
        // The disk check may begin a history, so it must end before the lineage is read.
        if !self.admission.disk_check.is_accepted().await? {
            return Err(Rejection::PlacementUnreachable);
        }
        let order = &self.commit_order;
        let is_unbroken = order.has_led_since(&self.raftstore, region, start_ts);
        let now = if is_unbroken { order.allocate().await } else { order.allocate_despite_backoff().await };
        if now.is_none() && !is_unbroken {
            return Err(Rejection::PlacementUnreachable);
        }
        if now.is_some() && order.history() != known.lock().current() {
            let lineage = client.with_deadline(LINEAGE_WAIT_MAX).lineage().await;
            *known.lock() = lineage.map_err(|_| Rejection::PlacementUnreachable)?;
        }
        let lineage = known.lock();
        // Unlike a resolved timestamp in `Lineage::check`, a start timestamp was itself allocated.
        let loss = lineage.histories.iter().find(|it| kept_up_to(it) < start_ts.0 && start_ts.0 < it.begin_ts);
        Ok(loss.map(|it| Timestamp(it.begin_ts)))
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Rejects a request that names a history, unless that history is known to be the current history.
    ///
    /// Another cluster's data arrives only under a new standby mark, and another disk only with a new process. In both
    /// cases the store requests a new timestamp before it trusts the history.
    pub(in crate::executor) async fn check_history(&self, region: RegionId) -> Result<(), Rejection> {
        let (history, checked_epoch) = (self.request.history, &self.admission.history.checked_epoch);
        if history == 0 || !self.commit_order.has_oracle() {
            return Ok(());
        }
        let epoch = self.raftstore.standby_mark(region).epoch;
        if epoch <= checked_epoch.load(Ordering::Acquire) && self.commit_order.history() == history {
            return Ok(());
        }
        Box::pin(self.commit_order.allocate()).await.ok_or(Rejection::EndedHistory)?;
        checked_epoch.fetch_max(epoch, Ordering::Release);
        // An oracle other than placement reports history 0.
        if [0, history].contains(&self.commit_order.history()) { Ok(()) } else { Err(Rejection::EndedHistory) }
    }
}

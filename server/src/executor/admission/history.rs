//! Rejects requests that depend on data which the cluster has lost. A *history* is a period in which the cluster has
//! lost no commit, like a timeline in PostgreSQL. Each loss begins a new history; see `docs/design/copies.md`.
//!
//! A transaction cannot write if it may have read lost data. A request is also rejected if its keys contain an id, such
//! as the id of a space, that the client looked up in an earlier history.
//!
//! Placement sends the id of the current history with every timestamp, so most requests need no extra call.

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
    /// The highest epoch of a region's replication role (`StandbyMark::epoch`) for which `check_history` has fetched
    /// the current history id from placement.
    checked_epoch: AtomicU64,
}

impl KnownHistory {
    pub(super) fn new(has_placement: bool) -> Self {
        Self { lineage: has_placement.then(Mutex::default), checked_epoch: AtomicU64::new(0) }
    }
}

/// The timestamp up to which `history` contains all commits of the previous history. Normally this is `branch_ts`.
///
/// If `history` began with an election in placement, `branch_ts` is the upper bound that the oracle had reserved. On
/// disks that were copied from a running cluster, that bound is ahead of the data. `receipts` is the last allocated
/// timestamp that placement wrote to disk, and is not ahead of the data. So the lower value is used.
fn kept_up_to(history: &History) -> u64 {
    if history.cause() == Cause::Election { history.branch_ts.min(history.receipts) } else { history.branch_ts }
}

impl<E: Engine> Executor<E> {
    /// If `has_placement` is true, makes the executor reject transactions that began before a loss of data. The
    /// executor then needs a client that can reach placement, and the tasks of [`Assembly`](crate::node::Assembly).
    #[doc(hidden)]
    #[must_use]
    pub fn with_histories(self, has_placement: bool) -> Self {
        Self { admission: Admission { standby: self.admission.standby, ..Admission::new(has_placement) }, ..self }
    }

    pub(crate) fn has_placement(&self) -> bool {
        self.admission.history.lineage.is_some()
    }

    /// Checks whether the transaction `start_ts` may have read data that the cluster has lost since. If so, returns a
    /// [`RestoredKeys`] that covers all keys, so that every write of the transaction gets a write conflict.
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

    /// If data that was read at `start_ts` may be lost, returns the first timestamp of the history that followed.
    ///
    /// Fails if placement is unavailable, unless this store has led `region` since `start_ts`.
    async fn loss_after(&self, region: RegionId, start_ts: Timestamp) -> Result<Option<Timestamp>, Rejection> {
        let (Some(known), Some(client)) = (&self.admission.history.lineage, self.client()) else { return Ok(None) };
        // Wait until placement has checked this store's disk. If the disk was restored from an older snapshot,
        // placement may record the loss as a new history, which the list of histories below must include.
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
        // Find a loss for which `start_ts` lies between the last surviving commit and the start of the new history.
        // `Lineage::check_timestamp` compares with `begin_ts - 1` instead, because it also checks resolved timestamps,
        // which can be one below an allocated timestamp. `start_ts` is always an allocated timestamp.
        let loss = lineage.histories.iter().find(|it| kept_up_to(it) < start_ts.0 && start_ts.0 < it.begin_ts);
        Ok(loss.map(|it| Timestamp(it.begin_ts)))
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Rejects the request if it names a history (`Context.nokv_history`) that is not the cluster's current history, or
    /// if the current history cannot be determined.
    ///
    /// The request's history id is compared with the id that came with this store's last timestamp. The store first
    /// fetches a new timestamp if the ids differ, as they do after a restart. It also does so after the region's
    /// replication role has changed, because the region may then contain another cluster's data.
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

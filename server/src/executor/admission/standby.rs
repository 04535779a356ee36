//! What a store learns from placement about its cluster's role: a standby's resolved timestamp, and the fence.
//!
//! Above its resolved timestamp, a standby has versions of partially replicated transactions. Its oracle returns the
//! resolved timestamp, so a read is served only at or below a timestamp that the oracle returned before the view.

use nokv_engine::Engine;
use nokv_percolator::{KeyError, ReadPoint, Reply, Timestamp};
use nokv_proto::nokvpb::replication_record::Phase;
use nokv_raftstore::RequestContext;
use nokv_raftstore::marks::StandbyMark;
use nokv_transport::RegionId;
use parking_lot::{Mutex, RwLock};

use super::rules::{Access, RegionState, check_after_view};
use super::steps::{DueMarks, replication_record};
use crate::executor::{Executor, Rejection};

/// Cached responses of placement, each with the highest standby mark epoch for which the response is valid.
#[derive(Debug, Default)]
pub(super) struct KnownRole {
    resolved_ts: Mutex<(u64, Timestamp)>,
    is_fenced: Mutex<(u64, bool)>,
    pub(super) due: DueMarks,
    /// A replication step holds the shared lock from reading the safe point until its proposal. Garbage collection
    /// proposes under the exclusive lock. So a repeated change is never written after its deletion was collected.
    pub(super) collection: RwLock<()>,
}

impl KnownRole {
    /// Fills in the resolved timestamp and the fence, if the cached values are valid for the marks of `state`.
    pub(super) fn complete(&self, state: &mut RegionState) {
        let ((resolved_epoch, resolved_ts), (fence_epoch, is_fenced)) =
            (*self.resolved_ts.lock(), *self.is_fenced.lock());
        state.resolved_ts = (resolved_epoch >= state.mark.epoch).then_some(resolved_ts);
        state.is_fenced = (fence_epoch >= state.due_mark().epoch).then_some(is_fenced);
    }
}

impl<E: Engine> Executor<E> {
    /// Fetches the resolved timestamp for a read above the last known resolved timestamp. A read of the newest version
    /// is changed to read at the resolved timestamp.
    pub(super) async fn resolve_read(&self, mark: StandbyMark, read: &mut ReadPoint) -> Result<Reply<()>, Rejection> {
        let known = &self.admission.standby.resolved_ts;
        // Regions enter an epoch one by one. The response is valid for every epoch that this store has seen so far.
        let epoch = mark.epoch.max(known.lock().0);
        let newest = self.commit_order.allocate().await.ok_or(Rejection::StandbyBehind)?;
        let mut known = known.lock();
        *known = (*known).max((epoch, newest));
        if read.version == Timestamp::MAX {
            read.version = newest;
        }
        Ok(if read.version > newest { Err(KeyError::NotGivenOut { ts: read.version, newest }) } else { Ok(()) })
    }

    /// Applies [`check_after_view`] to a read of a region with `mark`. This function may wait for placement.
    pub(super) async fn check_read_state(
        &self,
        context: &RequestContext,
        mark: StandbyMark,
        access: Access,
    ) -> Result<(), Rejection> {
        let mut state = self.admission.state(mark);
        if !state.is_fence_relevant(access) {
            return check_after_view(&state, access);
        }
        if state.is_fenced.is_none() {
            let is_fenced = Box::pin(self.fetch_fence(state.due_mark().epoch)).await;
            state.is_fenced = Some(is_fenced.map_err(|rejection| self.routing_error_or(context, rejection))?);
        }
        check_after_view(&state, access).map_err(|rejection| self.routing_error_or(context, rejection))
    }

    /// Checks a command that has no effects, but whose reply describes the data. The latches must be released.
    pub(in crate::executor) async fn check_reply(&self, context: &RequestContext) -> Result<(), Rejection> {
        let access = Access::Read { version: Timestamp::MAX, is_export: false };
        self.check_read_state(context, self.raftstore.standby_mark(context.region_id), access).await
    }

    /// A fence begins and ends with a new epoch, so one request to placement is enough for each epoch.
    async fn fetch_fence(&self, epoch: u64) -> Result<bool, Rejection> {
        let Some(client) = self.client() else { return Ok(false) };
        let record = replication_record(client).await.map_err(|reason| Rejection::busy(reason, 200))?;
        Ok(self.record_fence(epoch.max(record.epoch), record.fenced || record.phase() == Phase::Rejoining))
    }

    /// Records whether the cluster is fenced in `epoch`. Returns whether it is fenced in the highest known epoch.
    pub(in crate::executor) fn record_fence(&self, epoch: u64, is_fenced: bool) -> bool {
        let mut known = self.admission.standby.is_fenced.lock();
        *known = (*known).max((epoch, is_fenced));
        known.1
    }

    /// True unless the region belongs to a standby, or is draining.
    pub(in crate::executor) fn is_open(&self, region: RegionId) -> bool {
        self.raftstore.standby_mark(region).is_open()
    }

    /// True if the region has ever taken part in replication between clusters.
    pub(in crate::executor) fn is_marked(&self, region: RegionId) -> bool {
        self.raftstore.standby_mark(region).epoch > 0
    }
}

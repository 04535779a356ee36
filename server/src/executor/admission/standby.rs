//! What a store learns from placement about its cluster's role in replication: a standby's resolved timestamp, and
//! whether the cluster is *fenced*. A fenced cluster rejects new writes, and all reads except exports and backups.
//!
//! Above its resolved timestamp, a standby has versions of partially replicated transactions. A standby's oracle
//! returns the resolved timestamp. So a read is served only at or below a timestamp that the oracle returned before the
//! read took its view.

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
    /// Orders replication with garbage collection (GC). A replication step holds the shared lock from reading the safe
    /// point until it proposes, and GC proposes under the exclusive lock. Otherwise a retried step could write an old
    /// version again after GC has removed the later deletion of that key.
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
        // Regions get a new standby mark one by one, so this region's mark may lag. The response is valid for the
        // highest epoch of a mark that this store has seen so far.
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

    /// Applies the checks of a read to a command that writes nothing, but whose reply reveals data. This function may
    /// wait for placement, so the caller must have released its latches.
    pub(in crate::executor) async fn check_reply(&self, context: &RequestContext) -> Result<(), Rejection> {
        let access = Access::Read { version: Timestamp::MAX, is_export: false };
        self.check_read_state(context, self.raftstore.standby_mark(context.region_id), access).await
    }

    /// Asks placement whether the cluster is fenced. The response is cached for `epoch`, the epoch of the standby mark,
    /// because setting or lifting a fence always raises that epoch.
    async fn fetch_fence(&self, epoch: u64) -> Result<bool, Rejection> {
        let Some(client) = self.client() else { return Ok(false) };
        let record = replication_record(client).await.map_err(|reason| Rejection::busy(reason, 200))?;
        Ok(self.record_fence(epoch.max(record.epoch), record.fenced || record.phase() == Phase::Rejoining))
    }

    /// Caches whether the cluster is fenced in the standby mark's `epoch`. Returns the value for the highest epoch.
    pub(in crate::executor) fn record_fence(&self, epoch: u64, is_fenced: bool) -> bool {
        let mut known = self.admission.standby.is_fenced.lock();
        *known = (*known).max((epoch, is_fenced));
        known.1
    }

    /// True if the region accepts new writes: its cluster is not a standby, in a switchover, or fenced.
    pub(in crate::executor) fn is_open(&self, region: RegionId) -> bool {
        self.raftstore.standby_mark(region).is_open()
    }

    /// True if the region has ever taken part in replication between clusters.
    pub(in crate::executor) fn is_marked(&self, region: RegionId) -> bool {
        self.raftstore.standby_mark(region).epoch > 0
    }
}

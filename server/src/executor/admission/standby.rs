//! Fetches and caches two facts about replication between clusters: a standby's resolved timestamp, and whether the
//! cluster is *fenced*. A fenced cluster rejects new writes, and all reads except exports and backups.
//!
//! Above its resolved timestamp, a standby may have only a part of a transaction. On a standby, the timestamp oracle
//! returns the resolved timestamp instead of the current time. So a read is served only at or below a timestamp that
//! the oracle returned before the read view was taken.

use nokv_engine::Engine;
use nokv_percolator::{KeyError, ReadPoint, Reply, Timestamp};
use nokv_proto::nokvpb::replication_record::Phase;
use nokv_raftstore::RequestContext;
use nokv_raftstore::marks::{StandbyMark, StandbyState};
use nokv_transport::RegionId;
use parking_lot::{Mutex, RwLock};

use super::rules::{Access, RegionState, check_after_view};
use super::steps::{DueMarks, replication_record};
use crate::executor::{Executor, Rejection};

/// Cached responses of placement. Each response is paired with an epoch of the replication role (`StandbyMark::epoch`),
/// and is valid for the regions whose role has that epoch or a lower epoch.
#[derive(Debug, Default)]
pub(super) struct KnownRole {
    resolved_ts: Mutex<(u64, Timestamp)>,
    is_fenced: Mutex<(u64, bool)>,
    pub(super) due: DueMarks,
    /// Keeps a retried replication request from writing an old version again after GC has removed the later deletion of
    /// that key. Replication holds the read lock from reading the GC safe point until it has proposed its batch. GC
    /// holds the write lock while it proposes.
    pub(super) collection: RwLock<()>,
}

impl KnownRole {
    /// Copies the cached `resolved_ts` and `is_fenced` into `state`, if they are valid for the region's current role.
    pub(super) fn complete(&self, state: &mut RegionState) {
        let ((resolved_epoch, resolved_ts), (fence_epoch, is_fenced)) =
            (*self.resolved_ts.lock(), *self.is_fenced.lock());
        state.resolved_ts = (resolved_epoch >= state.mark.epoch).then_some(resolved_ts);
        state.is_fenced = (fence_epoch >= state.due_mark().epoch).then_some(is_fenced);
    }
}

impl<E: Engine> Executor<E> {
    /// Fetches the standby's resolved timestamp, and rejects `read` if it is above that timestamp. A read at
    /// `Timestamp::MAX` is changed to read at the resolved timestamp.
    pub(super) async fn resolve_read(&self, mark: StandbyMark, read: &mut ReadPoint) -> Result<Reply<()>, Rejection> {
        let known = &self.admission.standby.resolved_ts;
        // A change of the replication role reaches the regions one by one, so this region's epoch may lag. Cache the
        // response under the highest epoch seen so far, so that it is also valid for the regions that are ahead.
        let epoch = mark.epoch.max(known.lock().0);
        let newest = self.commit_order.allocate().await.ok_or(Rejection::StandbyBehind)?;
        let mut known = known.lock();
        *known = (*known).max((epoch, newest));
        if read.version == Timestamp::MAX {
            read.version = newest;
        }
        Ok(if read.version > newest { Err(KeyError::NotGivenOut { ts: read.version, newest }) } else { Ok(()) })
    }

    /// Applies [`check_after_view`] to a read of a region whose replication role is `mark`. If the region is draining,
    /// this function may first ask placement whether the cluster is fenced.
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

    /// Rejects a command that has written nothing but whose reply reveals data, if the region would reject a read. The
    /// caller must have released its latches, because this function may wait for placement.
    pub(in crate::executor) async fn check_reply(&self, context: &RequestContext) -> Result<(), Rejection> {
        let access = Access::Read { version: Timestamp::MAX, is_export: false };
        self.check_read_state(context, self.raftstore.standby_mark(context.region_id), access).await
    }

    /// Asks placement whether the cluster is fenced. The response stays valid for `epoch`, the epoch of the region's
    /// replication role, because fencing or unfencing a cluster always raises that epoch.
    async fn fetch_fence(&self, epoch: u64) -> Result<bool, Rejection> {
        let Some(client) = self.client() else { return Ok(false) };
        let record = replication_record(client).await.map_err(|reason| Rejection::busy(reason, 200))?;
        Ok(self.record_fence(epoch.max(record.epoch), record.fenced || record.phase() == Phase::Rejoining))
    }

    /// Caches `is_fenced` for this `epoch` of the replication role. Returns the cached value with the highest epoch.
    pub(in crate::executor) fn record_fence(&self, epoch: u64, is_fenced: bool) -> bool {
        let mut known = self.admission.standby.is_fenced.lock();
        *known = (*known).max((epoch, is_fenced));
        known.1
    }

    /// True if the region accepts new writes: its cluster is not a standby, in a switchover, or fenced.
    pub(in crate::executor) fn is_open(&self, region: RegionId) -> bool {
        self.raftstore.standby_mark(region).is_open()
    }

    /// True if the region belongs to a standby cluster.
    pub(in crate::executor) fn is_standby(&self, region: RegionId) -> bool {
        self.raftstore.standby_mark(region).state == StandbyState::Standby
    }

    /// True if the region has ever taken part in replication between clusters.
    pub(in crate::executor) fn is_marked(&self, region: RegionId) -> bool {
        self.raftstore.standby_mark(region).epoch > 0
    }
}

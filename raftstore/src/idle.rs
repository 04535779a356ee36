//! Raising the safe point of idle regions without waking them: each store syncs it once, and then lists its replicas
//! that have applied their whole log.
//!
//! If every member of a region is listed with the same term and index, no later leader is without the safe point. The
//! members have it on disk. The entry that adds another member was applied by none of them before its sync, so the new
//! member's snapshot is made afterwards, and carries it. Splits and merges stay on the same stores.

use nokv_engine::{Engine, WriteBatch};
use nokv_proto::kvrpcpb::IdleReplica;
use nokv_transport::RegionId;

use crate::records::{ApplyRecord, Liveness, RegionRecord};
use crate::{Raftstore, RegionExt as _, RegionStatus, Role};

/// No region has this id: its record of the safe point is the store's own.
const WHOLE_STORE: RegionId = RegionId(0);

impl<E: Engine> Raftstore<E> {
    /// Raises the safe point of this store durably, in no region's log. Blocks on the disk.
    ///
    /// # Errors
    /// The disk fails.
    #[doc(hidden)]
    pub fn store_safe_point(&self, number: u64) -> nokv_engine::Result<()> {
        let _storing = self.delegates().storing_safe_point().lock();
        let mut batch = WriteBatch::new();
        self.delegates().safe_point().raise_in(number, WHOLE_STORE, &mut batch);
        self.engine().write(&batch, true)
    }

    /// A view, and the replicas whose whole log is surely applied in it. Wakes none of them.
    #[doc(hidden)]
    pub fn idle_replicas(&self) -> (E::View, Vec<IdleReplica>) {
        let view = self.engine().view();
        let idle = |status: RegionStatus| {
            let (id, term, index) = (status.state.region.region_id(), status.state.term, status.last_index);
            // A replica that is newer than the view has no records in it.
            let (applied, record) = (ApplyRecord::load(&view, id).ok()?, RegionRecord::load(&view, id).ok()?);
            let is_idle =
                (applied.applied_term, applied.applied_index) == (term, index) && record.liveness == Liveness::Normal;
            let region = (status.state.role == Role::Leader).then_some(record.region);
            is_idle.then_some(IdleReplica { region_id: id.0, term, index, region })
        };
        let replicas = self.regions().into_iter().filter_map(idle).collect();
        (view, replicas)
    }
}

//! Replicas of a region that have applied equally far are of the same range, members and bytes, over all their lives.
//! Broken by effects that are applied twice, not at all, or apart from their applied index.

use std::collections::BTreeMap;

use nokv_engine::{Engine as _, ReadView};
use nokv_proto::metapb::Region;
use nokv_raftstore::records::{ApplyRecord, Liveness, RegionRecord};
use nokv_raftstore::{RegionDigest, digest};
use nokv_transport::{RegionId, StoreId};
use parking_lot::Mutex;

use crate::world::Node;

/// State of replicas, by applied index.
#[derive(Debug, Default)]
pub struct SameState {
    /// By region and applied index.
    seen: Mutex<BTreeMap<(RegionId, u64), Seen>>,
    /// Highest applied index of each region where a store stopped. That one may have forgotten it and kept some of the
    /// effects: until it is there again, its data is newer than its index, and so are its snapshots.
    reached: Mutex<BTreeMap<RegionId, u64>>,
}

/// State of a replica, and its store.
type Seen = (Region, RegionDigest, StoreId);

impl SameState {
    /// `node` has stopped.
    pub fn stopped(&self, node: &Node) {
        let mut reached = self.reached.lock();
        for (region, index) in node.applied.lock().iter() {
            let before = reached.entry(*region).or_default();
            *before = (*before).max(*index);
        }
    }

    /// A replica of `region` is changed on purpose.
    pub fn exempt(&self, region: RegionId) {
        self.reached.lock().insert(region, u64::MAX);
    }

    /// Checks the data of `region` on `node`, unless the replica is applying a snapshot or is being removed.
    ///
    /// # Errors
    /// Another replica held something else at the same applied index.
    pub fn look(&self, node: &Node, region: RegionId) -> Result<(), String> {
        let view = node.engine.view();
        let Some(settled) = self.settled(&view, region) else { return Ok(()) };
        let Ok(digest) = digest(&view, &settled) else { return Ok(()) };
        self.holds(region, node.store, &settled, digest)
    }

    /// The region of the replica `id` in `view`, if its data is exactly that of its applied index.
    pub fn settled(&self, view: &impl ReadView, id: RegionId) -> Option<Region> {
        let (record, applied) = (RegionRecord::load(view, id).ok()?, ApplyRecord::load(view, id).ok()?.applied_index);
        let is_replaying = self.reached.lock().get(&id).is_some_and(|reached| applied < *reached);
        (matches!(record.liveness, Liveness::Normal | Liveness::Merging(_)) && !is_replaying).then_some(record.region)
    }

    fn holds(&self, id: RegionId, store: StoreId, region: &Region, now: RegionDigest) -> Result<(), String> {
        let mut seen = self.seen.lock();
        let first = seen.entry((id, now.applied_index)).or_insert_with(|| (region.clone(), now, store));
        if first.0 == *region && first.1 == now {
            return Ok(());
        }
        Err(format!(
            "region {id}: store {} was {:?}, {:?}; store {store} is {region:?}, {now:?}",
            first.2, first.0, first.1
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_found() {
        let rule = SameState::default();
        let region = Region { id: 1, ..Region::default() };
        let holds = |store, region: &Region, digest| rule.holds(RegionId(1), StoreId(store), region, digest);
        let digest = RegionDigest { applied_index: 9, records: 3, bytes: 40, digest: 77 };
        assert_eq!(holds(1, &region, digest), Ok(()));
        assert_eq!(holds(2, &region, digest), Ok(()));
        assert_eq!(holds(2, &region, RegionDigest { applied_index: 10, digest: 78, ..digest }), Ok(()));
        assert!(holds(3, &region, RegionDigest { digest: 78, ..digest }).is_err());
        assert!(holds(3, &Region { end_key: "m".into(), ..region.clone() }, digest).is_err());
    }
}

//! The region map: range, members, leader, size and load of each region.
//!
//! ```text
//!   reports of leaders ──▶ report.rs ──▶ RegionMap ──▶ lookup.rs: by key, by id, the one before, a scan
//!                          newest epoch wins │
//!                                            └──▶ on_store.rs: what each store holds and leads, kept up to date
//! ```
//!
//! * `info.rs`: state of one region. `flow.rs`: the cost of its requests.
//!   `report.rs`: a leader's report is taken in, or is refused as old.
//! * `lookup.rs`: lookups for clients. `on_store.rs`: the sums by store that scheduling weighs.
//! * `spread.rs`: regions that are not yet spread over the zones.
//!
//! Invariants: no two regions of the map overlap; the sums by store are those of the regions in the map.
//! The map may have gaps: what nobody has reported yet is not known, and is never made up.

mod flow;
mod info;
mod lookup;
mod on_store;
mod report;
mod spread;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use nokv_raftstore::{RegionId, StoreId};

pub use flow::Flow;
pub use info::{DownPeer, RegionInfo};
pub use lookup::ScanBounds;
pub use on_store::{REGION_BYTES_MIN, StoreRegions, load_bytes};
pub use report::{Report, StaleReport, TakenIn};
pub use spread::{ZoneSpread, regions_not_spread};

/// All regions that are known.
#[derive(Clone, Debug, Default)]
pub struct RegionMap {
    by_id: BTreeMap<RegionId, RegionInfo>,
    by_start: BTreeMap<Bytes, RegionId>,
    /// With the sum of the regions' sizes.
    by_store: BTreeMap<StoreId, (StoreRegions, u64)>,
    /// Bounds that only one region has. The two ends of the key space are the same bound, the empty one.
    open_bounds: BTreeSet<Bytes>,
    /// Regions that nobody has reported since stores returned from old disks.
    doubted: BTreeSet<RegionId>,
}

impl RegionMap {
    /// Number of regions in the map.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// True if the map has no regions.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Every region, by id.
    pub fn iter(&self) -> impl Iterator<Item = &RegionInfo> {
        self.by_id.values()
    }

    /// The regions with an id above `after`, by id.
    pub fn iter_after(&self, after: RegionId) -> impl Iterator<Item = &RegionInfo> {
        let from = (std::ops::Bound::Excluded(after), std::ops::Bound::Unbounded);
        self.by_id.range(from).map(|(_, info)| info)
    }

    /// Regions of which `store` has a peer, and their sums.
    pub fn on_store(&self, store: StoreId) -> &StoreRegions {
        static NONE: StoreRegions = StoreRegions::EMPTY;
        self.by_store.get(&store).map_or(&NONE, |(sums, _)| sums)
    }

    /// The size of the regions of which `store` has a peer, in bytes.
    #[doc(hidden)]
    pub fn bytes_on_store(&self, store: StoreId) -> u64 {
        self.by_store.get(&store).map_or(0, |(_, bytes)| *bytes)
    }

    /// The stores that have a peer.
    pub(crate) fn stores(&self) -> impl Iterator<Item = StoreId> {
        self.by_store.keys().copied()
    }

    /// True if there are keys that no known region holds.
    #[doc(hidden)]
    pub fn has_gap(&self) -> bool {
        self.is_empty() || !self.open_bounds.is_empty()
    }

    /// Removes a region; returns true if it was in the map.
    pub fn remove(&mut self, id: RegionId) -> bool {
        let Some(info) = self.by_id.remove(&id) else { return false };
        self.doubted.remove(&id);
        self.by_start.remove(&info.region.start_key);
        self.count(&info, false);
        true
    }

    /// Lets the next report replace each region, even with a lower epoch or term.
    pub(crate) fn doubt_all(&mut self) {
        self.doubted = self.by_id.keys().copied().collect();
    }

    pub(crate) fn has_doubts(&self) -> bool {
        !self.doubted.is_empty()
    }

    fn insert(&mut self, id: RegionId, info: RegionInfo) {
        self.count(&info, true);
        self.by_start.insert(info.region.start_key.clone(), id);
        self.by_id.insert(id, info);
    }

    /// Adds a region to the open bounds and the sums of its stores, or takes it out of them.
    fn count(&mut self, info: &RegionInfo, in_it: bool) {
        for bound in [&info.region.start_key, &info.region.end_key] {
            if !self.open_bounds.remove(bound) {
                self.open_bounds.insert(bound.clone());
            }
        }
        for peer in &info.region.peers {
            let store = StoreId(peer.store_id);
            let (sums, bytes) = self.by_store.entry(store).or_default();
            *bytes = if in_it { bytes.wrapping_add(info.size_bytes) } else { bytes.wrapping_sub(info.size_bytes) };
            sums.count(info, peer, in_it);
            if sums.is_empty() {
                self.by_store.remove(&store);
            }
        }
    }
}

#[cfg(test)]
#[path = "map_tests.rs"]
mod tests;

//! The safe point at which each region was last collected.
//! A region is collected once for each safe point, however often it is written.

use std::collections::BTreeMap;

use nokv_percolator::Timestamp;
use nokv_raftstore::{RegionExt as _, RegionStatus};
use nokv_transport::RegionId;

/// Regions that were collected.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// The version of the range, and the safe point.
    regions: BTreeMap<RegionId, (u64, Timestamp)>,
}

impl Known {
    /// True if the region's range was collected at `safe_point`.
    pub(super) fn is_collected(&self, status: &RegionStatus, safe_point: Timestamp) -> bool {
        let region = &status.state.region;
        self.regions.get(&region.region_id()) == Some(&(region.epoch().version, safe_point))
    }

    pub(super) fn collected(&mut self, status: &RegionStatus, safe_point: Timestamp) {
        let region = &status.state.region;
        self.regions.insert(region.region_id(), (region.epoch().version, safe_point));
    }

    /// Forgets regions that are not here any more.
    pub(super) fn keep_only(&mut self, here: &[RegionStatus]) {
        let is_here = |id: &RegionId| here.binary_search_by_key(id, |status| status.state.region.region_id()).is_ok();
        self.regions.retain(|id, _| is_here(id));
    }
}

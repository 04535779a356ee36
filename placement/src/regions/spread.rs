//! Finds regions that are not yet spread over the values of the strongest location label (zones, usually) as evenly as
//! the stores allow. The loss of one zone may cost such a region its quorum.

use std::collections::BTreeMap;

use nokv_raftstore::StoreId;

use super::RegionInfo;
use crate::state::State;

/// The zone of each store, and how many voters of a region an even spread puts into one.
#[doc(hidden)]
#[derive(Debug)]
pub struct ZoneSpread {
    /// Stores without the label are left out, and share a zone.
    zones: BTreeMap<StoreId, String>,
    limit: usize,
}

impl ZoneSpread {
    /// `None` if every placement of replicas is even.
    pub fn of(state: &State) -> Option<Self> {
        let label = state.settings().location_labels.first()?;
        let mut stores = BTreeMap::<_, usize>::new();
        state.stores_up().for_each(|record| *stores.entry(record.label(label)).or_default() += 1);
        let replicas = usize::try_from(state.settings().replicas).unwrap_or(usize::MAX);
        // The smallest limit for each zone under which the stores have room for all replicas.
        let fits = |limit: &usize| stores.values().map(|count| count.min(limit)).sum::<usize>() >= replicas;
        let zones = state.stores().filter_map(|record| Some((record.id(), record.label(label)?.to_owned())));
        Some(Self { limit: (1..replicas).find(fits)?, zones: zones.collect() })
    }

    /// True if the region has too many voters in one zone.
    pub fn is_uneven(&self, info: &RegionInfo) -> bool {
        let zones = Vec::from_iter(info.voters().map(|peer| self.zones.get(&StoreId(peer.store_id))));
        zones.iter().any(|zone| zones.iter().filter(|other| *other == zone).count() > self.limit)
    }
}

/// Number of regions that have more voters in one zone than an even spread of their replicas would put there.
pub fn regions_not_spread(state: &State) -> usize {
    ZoneSpread::of(state).map_or(0, |spread| state.regions().iter().filter(|info| spread.is_uneven(info)).count())
}

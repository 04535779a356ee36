//! Finds regions that are not yet spread over the values of the strongest location label (zones, usually) as evenly as
//! the stores allow. The loss of one zone may cost such a region its quorum.

use std::collections::BTreeMap;

use nokv_raftstore::StoreId;

use super::RegionInfo;
use crate::state::State;

/// Number of stores or voters by zone; stores without the label share one.
type ByZone<'a> = BTreeMap<Option<&'a str>, usize>;

/// Number of regions that have more voters in one zone than an even spread of their replicas would put there.
pub fn regions_not_spread(state: &State) -> usize {
    let Some(label) = state.settings().location_labels.first() else { return 0 };
    let zone = |store: StoreId| state.store(store).and_then(|record| record.label(label));
    let stores = count(state.stores_up().map(|record| record.label(label)));
    let replicas = usize::try_from(state.settings().replicas).unwrap_or(usize::MAX);
    // The smallest limit for each zone under which the stores have room for all replicas.
    let fits = |limit: &usize| stores.values().map(|count| count.min(limit)).sum::<usize>() >= replicas;
    let Some(limit) = (1..replicas).find(fits) else { return 0 };
    let is_uneven = |info: &&RegionInfo| {
        count(info.voters().map(|peer| zone(StoreId(peer.store_id)))).values().any(|voters| *voters > limit)
    };
    state.regions().iter().filter(is_uneven).count()
}

fn count<'a>(zones: impl Iterator<Item = Option<&'a str>>) -> ByZone<'a> {
    let mut counts = ByZone::new();
    zones.for_each(|zone| *counts.entry(zone).or_default() += 1);
    counts
}

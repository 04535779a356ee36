//! The stores that can take a peer, sorted by location. Those of one zone, or one rack, are adjacent, so a region's
//! replicas divide the list into a few runs of equal isolation, and labels are compared once for each run.

use std::collections::BTreeMap;

use nokv_engine::failpoint;
use nokv_raftstore::{RegionExt as _, StoreId};

use super::place::Look;
use crate::regions::RegionInfo;

/// A planted bug: all stores of a zone count as equally far from a replica.
pub(super) const CUT_ONLY_ZONES: &str = "placement: cut targets only between zones";

/// The stores that are up and have room.
pub(super) struct Targets {
    /// Each with its fill; `None` while it is at its limit of moves.
    stores: Vec<(StoreId, Option<i64>)>,
    positions: BTreeMap<StoreId, usize>,
}

impl Targets {
    pub(super) fn of(look: &Look<'_>) -> Self {
        let (settings, mut stores) = (look.state.settings(), look.up());
        stores.retain(|store| look.heartbeats.has_room(settings, *store));
        let keys = &settings.location_labels;
        stores.sort_by_cached_key(|store| Vec::from_iter(keys.iter().map(|key| label(look, *store, key))));
        Self {
            positions: stores.iter().copied().zip(0..).collect(),
            stores: stores.into_iter().map(|store| entry(look, store)).collect(),
        }
    }

    /// Notes that the operators on `store` have changed.
    pub(super) fn update(&mut self, look: &Look<'_>, store: StoreId) {
        if let Some(known) = self.positions.get(&store).and_then(|at| self.stores.get_mut(*at)) {
            *known = entry(look, store);
        }
    }

    /// See [`Look::best_place`].
    pub(super) fn best(&self, look: &Look<'_>, info: &RegionInfo, others: &[StoreId]) -> Option<StoreId> {
        let is_new = |store: StoreId| info.region.peer_on(store).is_none();
        let cuts = self.cuts(look, others);
        let runs = cuts.iter().zip(cuts.iter().skip(1)).filter_map(|(start, end)| {
            let run = self.stores.get(*start..*end)?;
            let (store, _) = run.iter().find(|(store, _)| is_new(*store))?;
            Some((look.isolation(*store, others), run))
        });
        let runs = Vec::from_iter(runs);
        let most = runs.iter().map(|(isolation, _)| *isolation).max()?;
        let stores = runs.iter().filter(|(isolation, _)| *isolation == most).flat_map(|(_, run)| *run);
        // An unreachable store stays the emptiest. It is the last choice among those that isolate equally well, even
        // while the others are busy.
        let was_unreached = |store: StoreId| look.heartbeats.was_unreached(store, look.now_ms);
        let has_choice = stores.clone().any(|(store, _)| is_new(*store) && !was_unreached(*store));
        let mut best: Option<(i64, StoreId)> = None;
        for &(store, fill) in stores {
            if let Some(fill) = fill
                && best.is_none_or(|best| (fill, store) < best)
                && is_new(store)
                && !(has_choice && was_unreached(store))
            {
                best = Some((fill, store));
            }
        }
        best.map(|(_, store)| store)
    }

    /// The positions at which the distance to one of `others` changes, and both ends.
    fn cuts(&self, look: &Look<'_>, others: &[StoreId]) -> Vec<usize> {
        let mut cuts = vec![0, self.stores.len()];
        for other in others {
            let (mut start, mut end) = (0, self.stores.len());
            for key in &look.state.settings().location_labels {
                let (near, value) = (self.stores.get(start..end).unwrap_or_default(), label(look, *other, key));
                end = start + near.partition_point(|(store, _)| label(look, *store, key) <= value);
                start += near.partition_point(|(store, _)| label(look, *store, key) < value);
                cuts.extend([start, end]);
                if failpoint::is_on(CUT_ONLY_ZONES) {
                    break;
                }
            }
        }
        cuts.sort_unstable();
        cuts
    }
}

fn entry(look: &Look<'_>, store: StoreId) -> (StoreId, Option<i64>) {
    (store, look.may_receive(store).then(|| look.fill(store)))
}

fn label<'a>(look: &Look<'a>, store: StoreId, key: &str) -> Option<&'a str> {
    look.state.store(store)?.label(key)
}

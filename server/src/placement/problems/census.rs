//! Counts the unhealthy regions in parts, with the leader's state unlocked in between. Concurrent requests advance the
//! same count. A map of one part is counted anew for each request; a larger one only a bounded share of the time.

use nokv_placement::regions::{RegionMap, ZoneSpread};
use nokv_raftstore::RegionId;

use super::regions::Surroundings;
use crate::placement::leader::health::StoreHealth;
use crate::placement::leader::leader_state::LeaderState;

/// Regions that are counted at once.
const PART_REGIONS: usize = 1_024;
/// Time for which a complete count is reused, for each full part, in milliseconds: ten seconds for a million regions.
const REUSED_PER_PART_MS: u64 = 10;
/// An incomplete count that nobody has advanced for so long is discarded, in milliseconds.
const ABANDONED_MS: u64 = 2_000;

/// Unhealthy regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RegionCounts {
    pub(super) without_majority: u64,
    pub(super) without_leader: u64,
    pub(crate) lacking_replicas: u64,
    pub(super) uneven: u64,
}

/// A count in progress, or the last one.
#[derive(Debug)]
pub(crate) struct Census {
    around: Surroundings,
    spread: Option<ZoneSpread>,
    counts: RegionCounts,
    /// The last region counted; `None` once all are.
    after: Option<RegionId>,
    valid_until_ms: u64,
}

impl LeaderState {
    /// Counts the next part; returns the counts once they are complete.
    pub(crate) fn count_regions(&mut self, health: &StoreHealth, now_ms: u64) -> Option<RegionCounts> {
        let valid = self.census.take().filter(|census| now_ms < census.valid_until_ms);
        let census =
            valid.unwrap_or_else(|| Census::new(Surroundings::of(self, health, now_ms), ZoneSpread::of(&self.state)));
        self.census.insert(census).advance(self.state.regions(), now_ms)
    }
}

impl Census {
    fn new(around: Surroundings, spread: Option<ZoneSpread>) -> Self {
        Self { around, spread, counts: RegionCounts::default(), after: Some(RegionId(0)), valid_until_ms: 0 }
    }

    fn advance(&mut self, map: &RegionMap, now_ms: u64) -> Option<RegionCounts> {
        let Self { around, spread, counts, after, valid_until_ms } = self;
        let Some(last) = after else { return Some(*counts) };
        let mut rest = map.iter_after(*last);
        for info in rest.by_ref().take(PART_REGIONS) {
            counts.without_majority += u64::from(!around.has_majority(info));
            counts.without_leader += u64::from(!around.has_leader(info));
            counts.lacking_replicas += u64::from(around.running_voters(info) < around.voters_wanted);
            counts.uneven += u64::from(spread.as_ref().is_some_and(|spread| spread.is_uneven(info)));
            *last = info.id();
        }
        if rest.next().is_some() {
            *valid_until_ms = now_ms + ABANDONED_MS;
            return None;
        }
        (*after, *valid_until_ms) = (None, now_ms + (map.len() / PART_REGIONS) as u64 * REUSED_PER_PART_MS);
        Some(*counts)
    }
}

#[cfg(test)]
mod tests {
    use nokv_placement::regions::Report;
    use nokv_proto::metapb::{Peer, Region};
    use nokv_proto::view::StoreCondition;

    use super::*;

    #[test]
    fn each_region_is_counted_once_and_only_a_large_count_is_reused() {
        for (regions, parts, reused_ms) in [(1_022, 1, 0), (2_048, 2, 20), (2_050, 3, 20)] {
            let mut map = RegionMap::default();
            for id in 1..=regions {
                let key = |id: u64| id.to_be_bytes().to_vec().into();
                let peer = Peer { id, store_id: 1 + id % 2, ..Peer::default() };
                let region =
                    Region { id, start_key: key(id), end_key: key(id + 1), peers: vec![peer], ..Region::default() };
                map.take_in(Report { region: region.into(), leader: Some(peer), ..Report::default() }, 0).unwrap();
            }
            let around = Surroundings { missing: [(1, StoreCondition::Down)].into(), voters_wanted: 2, now_ms: 0 };
            let mut census = Census::new(around, None);
            (1..parts).for_each(|_| assert_eq!(census.advance(&map, 0), None));
            let lost = regions / 2;
            let counts =
                RegionCounts { without_majority: lost, without_leader: lost, lacking_replicas: regions, uneven: 0 };
            assert_eq!([0, 5].map(|now_ms| census.advance(&map, now_ms)), [Some(counts); 2]);
            assert_eq!(census.valid_until_ms, reused_ms);
        }
    }
}

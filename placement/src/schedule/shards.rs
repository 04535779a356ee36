//! Sharded spaces get regions of their own: as many as it takes to spread each space evenly over the stores. They are
//! split at shard boundaries, again when the cluster grows, and not merged across one while the space exists.
//!
//! The scheduler is told of the spaces by whoever reads the directory. It stores nothing, so a new leader is told anew.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use nokv_raftstore::RegionId;

use super::place::Look;
use super::plan::Plan;
use super::{Kind, NextStep, PeerIds, Scheduler, Step};
use crate::regions::RegionInfo;
use crate::state::State;

/// Sharded spaces that are spread. Creating a space takes no special right, and each one costs regions.
const SHARDED_SPACES_MAX: usize = 1_000;
/// Those of one account, so that it cannot take all places.
const OF_ACCOUNT_MAX: usize = 64;
/// Spaces that a tick checks on its patrol.
const PATROL: usize = 64;
/// Keys at which one region is split at a time.
const SPLIT_KEYS_MAX: usize = 128;

/// The place of a sharded space in the key space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardedSpace {
    /// Its name in the reasons of operators.
    pub name: String,
    /// Its account; 0 = none.
    pub account: u32,
    /// The first key of each shard, then the end of the last: encoded as region bounds, ascending.
    pub bounds: Vec<Bytes>,
}

/// The sharded spaces by their first key.
#[derive(Debug, Default)]
pub(super) struct ShardedSpaces {
    by_start: BTreeMap<Bytes, ShardedSpace>,
    /// Dropped spaces. They count towards the limits until their regions are merged.
    dropped: Vec<ShardedSpace>,
    /// Position of the patrol.
    next: Bytes,
    /// Regions that were moved for their load. They stay where they are while they are hot.
    pub(super) moved_for_load: BTreeSet<RegionId>,
}

impl ShardedSpaces {
    /// The last space that begins at or before `key`.
    pub(super) fn at_or_before(&self, key: &[u8]) -> Option<&ShardedSpace> {
        self.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back().map(|(_, space)| space)
    }

    /// True if a shard begins or ends at `key`.
    pub(super) fn keeps_bound(&self, key: &Bytes) -> bool {
        self.at_or_before(key).is_some_and(|space| space.bounds.binary_search(key).is_ok())
    }
}

impl ShardedSpace {
    /// The bounds at which a cluster of so many stores wants it split.
    fn wanted_bounds(&self, stores: usize) -> impl Iterator<Item = &Bytes> {
        let shards = self.bounds.len().saturating_sub(1).max(1);
        let regions = regions_for(stores).min(shards);
        (0..=regions).filter_map(move |region| self.bounds.get(region * shards / regions))
    }

    /// True if it has the regions that it needs, all of which have been heard of.
    pub fn is_split(&self, state: &State) -> bool {
        let begins_region = |bound: &Bytes| state.regions().holding(bound).is_some_and(|info| info.bounds().0 == bound);
        self.wanted_bounds(state.stores_up().count()).all(begins_region)
    }

    fn is_in_one_region(&self, state: &State) -> bool {
        let region = self.bounds.first().and_then(|start| state.regions().holding(start));
        region.is_some_and(|info| info.bounds().1.is_empty() || self.bounds.last() <= Some(info.bounds().1))
    }

    /// The splits that are missing. A region without a known leader has to wait for one.
    fn splits(&self, state: &State) -> Vec<Plan> {
        let mut wanted: BTreeMap<RegionId, (&RegionInfo, Vec<Bytes>)> = BTreeMap::new();
        for bound in self.wanted_bounds(state.stores_up().count()) {
            let info = state.regions().holding(bound);
            if let Some(info) = info.filter(|info| info.bounds().0 != bound && info.leader.is_some()) {
                wanted.entry(info.id()).or_insert((info, Vec::new())).1.push(bound.clone());
            }
        }
        let plan = |(info, mut split_keys): (&RegionInfo, Vec<Bytes>)| {
            split_keys.truncate(SPLIT_KEYS_MAX);
            let reason = format!("split at the shard boundaries of {}", self.name);
            Plan { split_keys, ..Plan::new(Kind::Split, reason, info, vec![Step::Split]) }
        };
        wanted.into_values().map(plan).collect()
    }
}

/// The fewest equal regions of which no store has to lead more than 1.25 times its share. Few, because writes are
/// batched within a region; a power of two, so that the bounds for a small cluster are among those for a large one.
fn regions_for(stores: usize) -> usize {
    let stores = stores.max(1);
    let mut regions = stores.next_power_of_two();
    while regions.div_ceil(stores) * stores * 4 > regions * 5 {
        regions *= 2;
    }
    regions
}

impl Scheduler {
    /// Records that a sharded space exists. False if the cluster or its account has too many; it is then treated as
    /// plain keys.
    pub fn add_sharded_space(&mut self, space: &ShardedSpace) -> bool {
        let ShardedSpaces { by_start, dropped, .. } = &mut self.shards;
        let Some(start) = space.bounds.first() else { return false };
        let of_account = || by_start.values().chain(&*dropped).filter(|other| other.account == space.account).count();
        let has_room = by_start.contains_key(start)
            || by_start.len() + dropped.len() < SHARDED_SPACES_MAX
                && (space.account == 0 || of_account() < OF_ACCOUNT_MAX);
        if has_room {
            by_start.insert(start.clone(), space.clone());
        }
        has_room
    }

    /// Records that the space with this first key was dropped, so that its regions may be merged.
    pub fn remove_sharded_space(&mut self, start: &Bytes) {
        self.shards.dropped.extend(self.shards.by_start.remove(start));
    }

    /// The first keys of the sharded spaces.
    pub fn sharded_spaces(&self) -> impl Iterator<Item = &Bytes> {
        self.shards.by_start.keys()
    }

    /// Begins the splits that a space lacks, without waiting for the patrol. The steps are for the regions' leaders, at
    /// once.
    pub fn split_shards(&mut self, state: &State, space: &ShardedSpace, now_ms: u64) -> Vec<NextStep> {
        let (mut look, mut begun) = (self.look(state, now_ms), Vec::new());
        for plan in space.splits(state) {
            self.begin(&mut look, plan, &mut begun, &mut || None);
        }
        self.first_steps(state, &begun)
    }

    pub(super) fn patrol_shards(&mut self, look: &mut Look<'_>, begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) {
        self.shards.moved_for_load.retain(|id| self.hot.contains_key(id));
        self.shards.dropped.retain(|space| !space.is_in_one_region(look.state));
        let mut rest = self.shards.by_start.range(self.shards.next.clone()..);
        let on_patrol: Vec<ShardedSpace> = rest.by_ref().take(PATROL).map(|(_, space)| space.clone()).collect();
        self.shards.next = rest.next().map(|(start, _)| start.clone()).unwrap_or_default();
        for space in on_patrol {
            if !space.is_split(look.state) {
                for plan in space.splits(look.state) {
                    self.begin(look, plan, begun, ids);
                }
            } else if !look.state.settings().balance_paused {
                self.balance_shards(look, &space, begun, ids);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_space_has_few_regions_that_divide_evenly() {
        assert_eq!([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 100].map(regions_for), [1, 1, 2, 8, 4, 8, 16, 32, 8, 16, 256]);
        let space =
            ShardedSpace { name: String::new(), account: 0, bounds: (0..=10).map(|at| vec![at].into()).collect() };
        let wanted = |stores| space.wanted_bounds(stores).map(|bound| bound[0]).collect::<Vec<_>>();
        assert_eq!((wanted(1), wanted(2), wanted(4)), (vec![0, 10], vec![0, 5, 10], vec![0, 2, 5, 7, 10]));
        assert_eq!(wanted(6), (0..=10).collect::<Vec<_>>());
    }
}

//! Sharded spaces get regions of their own: as many as it takes to spread each space evenly over the stores. They are
//! split at shard boundaries, again when the stores change, and not merged across one while the space exists.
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
    /// The bounds at which it should be split and is not.
    fn missing_in(&self, state: &State) -> Vec<&Bytes> {
        let begins_region = |bound: &Bytes| state.regions().holding(bound).is_some_and(|info| info.bounds().0 == bound);
        let is_cut: Vec<bool> = self.bounds.iter().map(begins_region).collect();
        missing_cuts(&is_cut, state.stores_up().count()).filter_map(|cut| self.bounds.get(cut)).collect()
    }

    /// True if it has the regions that it needs, all of which have been heard of.
    pub fn is_split(&self, state: &State) -> bool {
        self.missing_in(state).is_empty()
    }

    fn is_in_one_region(&self, state: &State) -> bool {
        let region = self.bounds.first().and_then(|start| state.regions().holding(start));
        region.is_some_and(|info| info.bounds().1.is_empty() || self.bounds.last() <= Some(info.bounds().1))
    }

    /// The splits that are missing. A region without a known leader has to wait for one.
    fn splits(&self, state: &State) -> Vec<Plan> {
        // The regions of a split report one by one, and some of them could look like another division.
        if self.bounds.iter().any(|bound| state.regions().holding(bound).is_none()) {
            return Vec::new();
        }
        let mut wanted: BTreeMap<RegionId, (&RegionInfo, Vec<Bytes>)> = BTreeMap::new();
        for bound in self.missing_in(state) {
            if let Some(info) = state.regions().holding(bound).filter(|info| info.leader.is_some()) {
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

/// The shard bounds at which to split a space that `is_cut` at some already.
///
/// Writes are batched within a region, so there are few: at first one for each store. When their number changes, the
/// parts are halved until every store can lead one, and none has to lead more than 1.25 times its share of them.
fn missing_cuts(is_cut: &[bool], stores: usize) -> impl Iterator<Item = usize> {
    let (shards, stores) = (is_cut.len().saturating_sub(1).max(1), stores.max(1));
    let cuts = move |parts: usize| (0..=parts).map(move |part| part * shards / parts);
    let is_done = |cut: &usize| is_cut.get(*cut) == Some(&true);
    let halved = |mut parts: usize| {
        while parts < stores || parts.div_ceil(stores) * stores * 4 > parts * 5 {
            parts *= 2;
        }
        parts.min(shards)
    };
    let done = (0..=shards).filter(is_done).count();
    let mut plans = (2..done).rev().filter(|parts| cuts(*parts).all(|cut| is_done(&cut))).map(halved);
    // A plan that was begun explains all cuts. There is none if somebody has split the space at another shard.
    let begun = plans.clone().find(|parts| cuts(*parts).filter(is_done).count() == done);
    cuts(begun.or_else(|| plans.next()).unwrap_or(stores.min(shards))).filter(move |cut| !is_done(cut))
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

    /// The regions of a space of 32 shards while its cluster has each of these sizes in turn. Splits are done one at a
    /// time, so that the plan is also made from every state in between.
    fn regions<const N: usize>(sizes: [usize; N]) -> [usize; N] {
        let mut is_cut = [false; 33];
        sizes.map(|stores| {
            while let Some(cut) = { missing_cuts(&is_cut, stores).next() } {
                is_cut[cut] = true;
            }
            is_cut.iter().filter(|is_cut| **is_cut).count() - 1
        })
    }

    #[test]
    fn a_space_has_few_regions_that_divide_evenly() {
        assert_eq!(regions([0, 1, 2, 3, 4]), [1, 1, 2, 8, 8]);
        assert_eq!(regions([3, 4, 6]), [3, 12, 12]);
        assert_eq!(regions([5, 6, 5, 100]), [5, 10, 10, 32]);
        assert_eq!([regions([5, 4]), regions([6, 3]), regions([7, 6])], [[5, 10], [6, 6], [7, 28]]);
        assert!((1..=40).all(|stores| regions([stores]) == [stores.min(32)]));
    }
}

//! Keyspaces get regions of their own: they are split where a keyspace begins and ends, when it is created or loaded,
//! and by the patrol if that failed. The default keyspace is there in every cluster, but parted only once a client has
//! asked for it: a cluster of API V1 stays as it is.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use nokv_raftstore::RegionId;

use super::place::Look;
use super::plan::Plan;
use super::{Kind, NextStep, PeerIds, Scheduler, Step};
use crate::regions::RegionInfo;
use crate::state::{State, keyspace_bounds};

/// Keyspaces that a tick checks on its patrol.
const PATROL: usize = 256;

/// Position of the patrol, and whether the default keyspace is on it.
#[derive(Debug, Default)]
pub(super) struct KeyspacePatrol {
    next: u32,
    default_is_used: bool,
}

impl Scheduler {
    /// Has regions split where a keyspace begins and ends. The steps are for their leaders, at once; their next
    /// heartbeats bring the same.
    pub fn part_keyspace(&mut self, state: &State, id: u32, now_ms: u64) -> Vec<NextStep> {
        self.keyspaces.default_is_used |= id == 0;
        let look = self.look(state, now_ms);
        let admitted = plans(state, id).into_iter().filter_map(|plan| self.admit(&look, plan, &mut || None));
        let map = state.regions();
        admitted.filter_map(|operator| operator.next_step(map.get(operator.region)?, map)).collect()
    }

    pub(super) fn patrol_keyspaces(&mut self, look: &mut Look<'_>, begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) {
        let (state, skips_default) = (look.state, !self.keyspaces.default_is_used);
        let on_patrol: Vec<&KeyspaceMeta> = state.keyspaces_from(self.keyspaces.next).take(PATROL).collect();
        let last = on_patrol.last().filter(|_| on_patrol.len() == PATROL);
        self.keyspaces.next = last.map_or(0, |last| last.id() + 1);
        for keyspace in on_patrol {
            if keyspace.state() == KeyspaceState::Tombstone || skips_default && keyspace.id() == 0 {
                continue;
            }
            for plan in plans(state, keyspace.id()) {
                self.begin(look, plan, begun, ids);
            }
        }
    }
}

/// True if a keyspace has regions of its own, all of which have been heard of.
pub fn is_parted(state: &State, id: u32) -> bool {
    bounds(id).all(|(bound, is_raw)| {
        let info = state.regions().holding(&bound);
        info.is_some_and(|info| !needs_split(info, &bound, is_raw))
    })
}

/// The bounds of a keyspace, and whether they are for its raw keys.
fn bounds(id: u32) -> impl Iterator<Item = (Bytes, bool)> {
    keyspace_bounds(id).into_iter().zip([true, true, false, false])
}

/// In clusters that keep raw keys of API V2 as they are, those have no bounds of their own: `r`, an id and a few zeros
/// come before the encoded bound, though they belong behind it.
fn needs_split(info: &RegionInfo, bound: &Bytes, is_raw: bool) -> bool {
    info.bounds().0 != bound && (!is_raw || info.region.encodes_raw_v2)
}

/// The splits that are missing. A region without a known leader has to wait for one.
fn plans(state: &State, id: u32) -> Vec<Plan> {
    let mut wanted: BTreeMap<RegionId, Vec<Bytes>> = BTreeMap::new();
    for (bound, is_raw) in bounds(id) {
        if let Some(info) = state.regions().holding(&bound).filter(|info| needs_split(info, &bound, is_raw)) {
            wanted.entry(info.id()).or_default().push(bound);
        }
    }
    let plan = |(region, split_keys): (RegionId, Vec<Bytes>)| {
        let info = state.regions().get(region).filter(|info| info.leader.is_some())?;
        let reason = format!("split at the boundaries of keyspace {id}");
        Some(Plan { split_keys, ..Plan::new(Kind::Split, reason, info, vec![Step::Split]) })
    };
    wanted.into_iter().filter_map(plan).collect()
}

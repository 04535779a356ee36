//! The leader's regions for the dashboard: a page of them, each with the reasons why it is unhealthy, and the loads of
//! all. The map is read in parts, so that timestamps and heartbeats do not wait for a large cluster to be listed.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::Key;
use nokv_placement::regions::{Flow, RegionInfo, ScanBounds};
use nokv_proto::metapb::{Peer, PeerRole};
use nokv_proto::nokvpb::list_regions_request::Order;
use nokv_proto::nokvpb::region_summary::Replica;
use nokv_proto::nokvpb::{ListRegionsRequest, ListRegionsResponse, RegionSummary, ShownBound};
use nokv_proto::view::StoreCondition;
use nokv_raftstore::{PeerId, RegionId};

use crate::placement::problems::regions::{REPORT_VALID_MS, Surroundings};
use crate::placement::{Placement, PlacementError};

/// Regions that are read while the leader's state is locked.
const PART_REGIONS: usize = 1_024;
/// Time between two parts. Without it, each request that needs the state would block its thread for a whole part.
const PART_PAUSE: Duration = Duration::from_millis(2);
/// Most regions that are read for a step of the key map, on average.
const STEP_REGIONS: usize = if cfg!(test) { 4 } else { 32_768 };
/// Most regions of a page.
const PAGE_REGIONS_MAX: u32 = 1_000;
/// Most bytes that are shown of a bound.
const BOUND_BYTES_MAX: usize = 256;

/// All regions in key order, or the first of each group with the load of the group.
#[derive(Debug, Default)]
pub(crate) struct RegionLoads {
    pub(crate) ids: Vec<RegionId>,
    pub(crate) starts: Vec<Bytes>,
    pub(crate) flows: Vec<Flow>,
    /// Steps of the key map since they were read.
    reused: usize,
}

impl<E: Engine> Placement<E> {
    /// Placement's time in milliseconds, which never goes back.
    pub(crate) fn key_map_time_ms(&self) -> u64 {
        self.now_ms()
    }

    /// The loads for a step of the key map. Those of a large map are grouped, and serve for several steps.
    pub(crate) fn key_map_loads(&self, last: Option<RegionLoads>) -> Result<RegionLoads, PlacementError> {
        let steps = self.look(|leader| leader.state.regions().len())?.div_ceil(STEP_REGIONS);
        match last.filter(|last| last.reused + 1 < steps) {
            Some(last) => Ok(RegionLoads { reused: last.reused + 1, ..last }),
            None => self.region_loads(steps.max(1)),
        }
    }

    /// The loads of all regions, in groups of `together` neighbours.
    pub(crate) fn region_loads(&self, together: usize) -> Result<RegionLoads, PlacementError> {
        let (mut loads, mut seen, now_ms) = (RegionLoads::default(), 0_usize, self.now_ms());
        self.each_region(|info| {
            let flow = current_flow(info, now_ms);
            if let Some(sum) = loads.flows.last_mut().filter(|_| !seen.is_multiple_of(together)) {
                sum.write_bytes = sum.write_bytes.saturating_add(flow.write_bytes);
                sum.records = sum.records.saturating_add(flow.records);
                sum.read_bytes = sum.read_bytes.saturating_add(flow.read_bytes);
                sum.lookups = sum.lookups.saturating_add(flow.lookups);
            } else {
                loads.ids.push(info.id());
                loads.starts.push(info.region.start_key.clone());
                loads.flows.push(flow);
            }
            seen += 1;
        })?;
        Ok(loads)
    }

    pub(crate) fn list_regions(&self, request: &ListRegionsRequest) -> Result<ListRegionsResponse, PlacementError> {
        let now_ms = self.now_ms();
        let around = self.look(|leader| Surroundings::of(leader, &self.inner.health.lock(), now_ms))?;
        let mut found = Vec::new();
        self.each_region(|info| {
            if is_selected(info, request) && !(request.only_unhealthy && problems(info, &around).is_empty()) {
                let weight = match request.order() {
                    Order::ByKey => 0,
                    Order::BySize => info.size_bytes,
                    Order::ByReads => current_flow(info, now_ms).lookups,
                    Order::ByWrites => current_flow(info, now_ms).records,
                };
                found.push((weight, info.id()));
            }
        })?;
        found.sort_by_key(|(weight, _)| Reverse(*weight));
        let offset = usize::try_from(request.offset).unwrap_or(usize::MAX);
        let page = found.iter().skip(offset).take(request.limit.min(PAGE_REGIONS_MAX) as usize);
        let regions = self.look(|leader| {
            let with_operator = |info: &RegionInfo| {
                let operator = leader.scheduler.operator(info.id()).map(|it| it.kind.to_string());
                RegionSummary { operator: operator.unwrap_or_default(), ..summary(info, &around, now_ms) }
            };
            page.filter_map(|(_, id)| leader.state.regions().get(*id)).map(with_operator).collect()
        })?;
        Ok(ListRegionsResponse { regions, matching: found.len() as u64 })
    }

    /// Visits the regions with strictly ascending start keys, also if they split or merge meanwhile. It blocks.
    pub(crate) fn each_region(&self, mut visit: impl FnMut(&RegionInfo)) -> Result<(), PlacementError> {
        let mut last: Option<Bytes> = None;
        loop {
            let part = ScanBounds { start: last.clone().unwrap_or_default(), end: Bytes::new(), limit: PART_REGIONS };
            let count = self.look(|leader| {
                let regions = leader.state.regions().scan(&part);
                for info in &regions {
                    if last.as_ref().is_none_or(|last| *last < info.region.start_key) {
                        last = Some(info.region.start_key.clone());
                        visit(info);
                    }
                }
                regions.len()
            })?;
            if count < PART_REGIONS {
                return Ok(());
            }
            std::thread::sleep(PART_PAUSE);
        }
    }
}

fn current_flow(info: &RegionInfo, now_ms: u64) -> Flow {
    if now_ms.saturating_sub(info.heard_ms) <= REPORT_VALID_MS { info.flow } else { Flow::default() }
}

fn is_selected(info: &RegionInfo, request: &ListRegionsRequest) -> bool {
    let (start, end) = info.bounds();
    request.key.as_ref().is_none_or(|key| start <= key && (end.is_empty() || key < end))
        && (request.region_id == 0 || request.region_id == info.id().0)
        && (request.store_id == 0 || info.region.peers.iter().any(|peer| peer.store_id == request.store_id))
}

fn replica_problem(info: &RegionInfo, peer: &Peer, around: &Surroundings) -> Option<String> {
    let (store, id) = (peer.store_id, PeerId(peer.id));
    if let Some(state) = around.missing.get(&store) {
        let state = match state {
            StoreCondition::Tombstone => "removed",
            StoreCondition::Disconnected => "disconnected",
            other => other.word(),
        };
        Some(format!("store {store} is {state}"))
    } else if let Some(down) = info.down.iter().find(|down| down.peer == id) {
        Some(format!("the replica on store {store} has not responded for {} s", down.seconds))
    } else {
        info.pending.contains(&id).then(|| format!("the replica on store {store} is catching up"))
    }
}

/// Why a region is unhealthy, the worst reason first.
fn problems(info: &RegionInfo, around: &Surroundings) -> Vec<String> {
    let mut problems = Vec::new();
    let (voters, serving) = (info.voters().count(), around.running_voters(info));
    if !around.has_majority(info) {
        problems.push(format!("no majority: {serving} of {voters} voters are available"));
    }
    if !around.has_leader(info) {
        problems.push("no known leader".to_owned());
    }
    if voters < around.voters_wanted {
        problems.push(format!("under-replicated: {voters} of {} replicas", around.voters_wanted));
    }
    problems.extend(info.region.peers.iter().filter_map(|peer| replica_problem(info, peer, around)));
    problems
}

fn summary(info: &RegionInfo, around: &Surroundings, now_ms: u64) -> RegionSummary {
    let replica = |peer: &Peer| {
        let role = match peer.role() {
            _ if info.leader.is_some_and(|leader| leader.id == peer.id) => "leader",
            PeerRole::Learner => "learner",
            _ => "follower",
        };
        let is_healthy = replica_problem(info, peer, around).is_none();
        Replica { store_id: peer.store_id, role: role.to_owned(), is_healthy }
    };
    let flow = current_flow(info, now_ms);
    RegionSummary {
        region_id: info.id().0,
        start: Some(shown_bound(&info.region.start_key)),
        end: Some(shown_bound(&info.region.end_key)),
        replicas: info.region.peers.iter().map(replica).collect(),
        size_bytes: info.size_bytes,
        keys_read: flow.lookups,
        keys_written: flow.records,
        problems: problems(info, around),
        operator: String::new(),
    }
}

/// A bound as a user key. One that encodes no key is a raw key, and is shown as it is.
pub(crate) fn shown_bound(bound: &[u8]) -> ShownBound {
    let mut key = Key::decode_encoded(bound).unwrap_or_else(|_| bound.to_vec());
    let is_truncated = key.len() > BOUND_BYTES_MAX;
    key.truncate(BOUND_BYTES_MAX);
    ShownBound { key: key.into(), is_truncated }
}

#[cfg(test)]
mod tests {
    use nokv_placement::regions::DownPeer;
    use nokv_proto::metapb::Region;

    use super::*;

    fn region() -> RegionInfo {
        let peers: Vec<Peer> =
            (1..=3).map(|store_id| Peer { id: store_id + 10, store_id, ..Peer::default() }).collect();
        let (leader, start_key, end_key) = (Some(peers[0]), "b".into(), "d".into());
        let mut info = RegionInfo::new(Region { id: 7, start_key, end_key, peers, ..Region::default() });
        info.report.leader = leader;
        info
    }

    #[test]
    fn an_unhealthy_region_has_its_reasons_with_the_worst_first() {
        let around = |missing: &[u64], voters_wanted| Surroundings {
            missing: missing.iter().map(|store| (*store, StoreCondition::Down)).collect(),
            now_ms: 25_000,
            voters_wanted,
        };
        let mut info = region();
        assert!(problems(&info, &around(&[4], 3)).is_empty());
        assert_eq!(problems(&info, &around(&[2], 5)), ["under-replicated: 3 of 5 replicas", "store 2 is down"]);
        assert_eq!(problems(&info, &around(&[2, 3], 3))[0], "no majority: 1 of 3 voters are available");
        assert_eq!(problems(&info, &around(&[1], 3)), ["no known leader", "store 1 is down"]);
        assert_eq!(problems(&info, &Surroundings { now_ms: 25_001, ..around(&[], 3) }), ["no known leader"]);
        info.report.leader = None;
        info.report.down.push(DownPeer { peer: PeerId(12), seconds: 40 });
        info.report.pending.push(PeerId(13));
        let expected = [
            "no known leader",
            "the replica on store 2 has not responded for 40 s",
            "the replica on store 3 is catching up",
        ];
        assert_eq!(problems(&info, &around(&[], 3)), expected);
    }

    #[test]
    fn a_region_holds_its_start_key_and_not_its_end_key() {
        let holds = |key: &'static str| {
            is_selected(&region(), &ListRegionsRequest { key: Some(key.into()), ..ListRegionsRequest::default() })
        };
        assert_eq!(["a", "b", "c", "d"].map(holds), [false, true, true, false]);
    }

    #[test]
    fn the_load_of_a_region_that_stopped_reporting_expires() {
        let mut info = region();
        (info.report.flow.lookups, info.heard_ms) = (9, 1_000);
        assert_eq!([2_000, 60_000].map(|now_ms| current_flow(&info, now_ms).lookups), [9, 0]);
    }
}

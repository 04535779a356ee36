//! The decision of `nokv store can-stop`. A replica counts towards a quorum only if its store is healthy, has answered
//! during the check, and has applied what was committed when the check began.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::nokvpb::{RegionOnStore, StoreView, ViewResponse};
use nokv_proto::view::StoreCondition as Condition;
use nokv_raftstore::voter_sets;

/// Number of regions that a reason names.
const REGIONS_NAMED_MAX: usize = 5;

/// By store and region id: the replicas of the stores that have answered.
pub(super) type Replicas = BTreeMap<u64, BTreeMap<u64, RegionOnStore>>;

/// What was found out about a cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    /// Placement's view at the end of the check.
    pub(super) view: ViewResponse,
    /// Time from the beginning of the check to that view, in milliseconds.
    pub(super) waited_ms: u64,
    /// The replicas at the beginning of the check.
    pub(super) before: Replicas,
    /// The replicas at its end.
    pub(super) after: Replicas,
}

/// The reasons not to stop `store`; none if it is safe.
pub(super) fn reasons_against(store: u64, evidence: &Evidence) -> Vec<String> {
    let mut reasons = Vec::new();
    let members = &evidence.view.member_store_ids;
    if members.contains(&store) {
        let shortfall = shortfall(store, members, |member| evidence.store_fault(member));
        reasons.extend(shortfall.map(|why| format!("placement would lose quorum: {why}")));
    }
    let mut by_reason: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for region in evidence.regions().into_values() {
        let committed = evidence.committed(region.id);
        let fault = |voter| evidence.store_fault(voter).or_else(|| evidence.replica_fault(voter, region, committed));
        let quorums = voter_sets(region).map(|voters| voters.map(|peer| peer.store_id).collect::<Vec<_>>());
        let quorums = Vec::from_iter(quorums.into_iter().chain(evidence.voters_after_move(region, store)));
        let mut affected = quorums.iter().filter(|voters| voters.contains(&store));
        if let Some(why) = affected.find_map(|voters| shortfall(store, voters, fault)) {
            by_reason.entry(why).or_default().push(region.id);
        }
    }
    reasons.extend(by_reason.iter().map(|(why, regions)| format!("{} would lose quorum: {why}", named(regions))));
    // Its regions may be known to no store that has answered.
    if !evidence.after.contains_key(&store) && evidence.store(store).is_some_and(|view| view.peers > 0) {
        let has_it = |region: &&Region| region.peers.iter().any(|peer| peer.store_id == store);
        let known = evidence.regions().into_values().filter(has_it).count() as u64;
        if evidence.store(store).is_some_and(|view| view.peers > known) {
            reasons.push(format!("store {store} is unreachable, and no other store reports all of its regions"));
        }
    }
    reasons
}

/// Why `voters` have no majority without `store`, if they have none.
fn shortfall(store: u64, voters: &[u64], fault: impl Fn(u64) -> Option<String>) -> Option<String> {
    let others: BTreeSet<u64> = voters.iter().copied().filter(|voter| *voter != store).collect();
    let fault = |voter| fault(voter).filter(|_| !nokv_engine::failpoint::is_on(super::can_stop::COUNT_FAILED_VOTERS));
    let faults: Vec<String> = others.iter().filter_map(|voter| fault(*voter)).collect();
    let (left, all) = (others.len() - faults.len(), voters.len());
    let because = if faults.is_empty() { String::new() } else { format!(" ({})", faults.join("; ")) };
    (left * 2 <= all).then(|| format!("{left} of {all} voters would remain{because}"))
}

fn named(regions: &[u64]) -> String {
    let ids: Vec<String> = regions.iter().take(REGIONS_NAMED_MAX).map(ToString::to_string).collect();
    match regions.len() {
        1 => format!("region {}", ids.join(", ")),
        count if count <= REGIONS_NAMED_MAX => format!("regions {}", ids.join(", ")),
        count => format!("regions {} and {} more", ids.join(", "), count - REGIONS_NAMED_MAX),
    }
}

impl Evidence {
    fn store(&self, id: u64) -> Option<&StoreView> {
        self.view.stores.iter().find(|view| view.store.as_ref().is_some_and(|store| store.id == id))
    }

    /// The voters of `region` once its learner on `store` has replaced a voter, as it may before the store stops.
    /// A learner replaces a voter that is down or being removed, and otherwise a voter that works.
    fn voters_after_move(&self, region: &Region, store: u64) -> Option<Vec<u64>> {
        region.peers.iter().find(|peer| peer.store_id == store && peer.role() == PeerRole::Learner)?;
        let is_leaving =
            |id| self.store(id).is_some_and(|it| matches!(it.state(), Condition::Down | Condition::Removing));
        let voters = region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner).map(|peer| peer.store_id);
        let replaced =
            voters.clone().max_by_key(|id| (is_leaving(*id), is_leaving(*id) == self.store_fault(*id).is_some()))?;
        Some(voters.filter(|id| *id != replaced).chain([store]).collect())
    }

    /// Why nothing on a store can be counted on.
    fn store_fault(&self, id: u64) -> Option<String> {
        let Some(view) = self.store(id) else { return Some(format!("store {id} has not registered")) };
        if !view.is_serving() {
            Some(format!("store {id} is {}", view.condition))
        } else if !self.after.contains_key(&id) {
            Some(format!("store {id} is unreachable"))
        } else {
            (view.heartbeat_age_ms > self.waited_ms).then(|| format!("store {id} sends no heartbeats"))
        }
    }

    /// Why a store's replica of `region` cannot be counted on.
    fn replica_fault(&self, store: u64, region: &Region, committed: u64) -> Option<String> {
        let replica = self.after.get(&store).and_then(|replicas| replicas.get(&region.id));
        let is_member = |it: &&RegionOnStore| region.peers.iter().any(|peer| Some(peer.id) == it.peer.map(|it| it.id));
        match replica.filter(is_member) {
            None => Some(format!("store {store} lacks its replica")),
            Some(replica) if replica.applied_index < committed => Some(format!("store {store} has not caught up")),
            Some(_) => None,
        }
    }

    /// The highest index of a region that was known to be committed when the check began.
    fn committed(&self, region: u64) -> u64 {
        self.before
            .values()
            .filter_map(|replicas| replicas.get(&region))
            .map(|it| it.committed_index)
            .max()
            .unwrap_or(0)
    }

    /// The newest description of each region.
    fn regions(&self) -> BTreeMap<u64, &Region> {
        let epoch = |region: &Region| region.region_epoch.map(|epoch| (epoch.version, epoch.conf_ver));
        let mut newest: BTreeMap<u64, &Region> = BTreeMap::new();
        for region in self.after.values().flat_map(BTreeMap::values).filter_map(|replica| replica.region.as_ref()) {
            let known = newest.entry(region.id).or_insert(region);
            if epoch(region) > epoch(known) {
                *known = region;
            }
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::{Peer, Store};

    use super::*;

    /// Healthy stores 1 to `stores`; the first `voters` of them have placement and region 7.
    fn cluster(stores: u64, voters: u64) -> Evidence {
        let peer = |id| Peer { id, store_id: id, ..Peer::default() };
        let region = Region { id: 7, peers: (1..=voters).map(peer).collect(), ..Region::default() };
        let replica = |id| RegionOnStore {
            region: Some(region.clone()),
            peer: Some(peer(id)),
            applied_index: 10,
            committed_index: 10,
            ..RegionOnStore::default()
        };
        let store = |id| StoreView {
            store: Some(Store { id, ..Store::default() }),
            condition: "well".to_owned(),
            peers: u64::from(id <= voters),
            ..StoreView::default()
        };
        let of = |id| (id, (id <= voters).then(|| (7, replica(id))).into_iter().collect());
        let before: Replicas = (1..=stores).map(of).collect();
        let (stores, member_store_ids) = ((1..=stores).map(store).collect(), (1..=voters).collect());
        let view = ViewResponse { stores, member_store_ids, ..ViewResponse::default() };
        Evidence { view, waited_ms: 1_000, after: before.clone(), before }
    }

    #[test]
    fn a_store_can_be_stopped_exactly_if_a_healthy_majority_remains() {
        let faults: [fn(&mut Evidence, u64); 5] = [
            |it, id| it.view.stores[usize::try_from(id).unwrap() - 1].condition = "stalled".to_owned(),
            |it, id| it.view.stores[usize::try_from(id).unwrap() - 1].heartbeat_age_ms = 1_001,
            |it, id| drop(it.after.remove(&id)),
            |it, id| it.after.get_mut(&id).unwrap().clear(),
            |it, id| it.after.get_mut(&id).unwrap().values_mut().for_each(|replica| replica.applied_index = 9),
        ];
        for (voters, fault) in (1..=5).flat_map(|voters| faults.map(|fault| (voters, fault))) {
            // Each subset of the stores 2 to 6 is broken.
            for broken in 0..32_u64 {
                let is_broken = |id: &u64| broken >> (id - 2) & 1 == 1;
                let mut evidence = cluster(7, voters);
                (2..=6).filter(is_broken).for_each(|id| fault(&mut evidence, id));
                let left = (2..=voters).filter(|id| !is_broken(id)).count() as u64;
                assert_eq!(reasons_against(1, &evidence).is_empty(), left * 2 > voters, "{evidence:?}");
                assert!(reasons_against(7, &evidence).is_empty(), "store 7 has nothing");
            }
        }
    }

    #[test]
    fn the_reasons_name_what_would_stop_and_why() {
        let mut evidence = cluster(3, 3);
        evidence.view.stores[2].condition = "stalled".to_owned();
        let why = "would lose quorum: 1 of 3 voters would remain (store 3 is stalled)";
        assert_eq!(reasons_against(2, &evidence), [format!("placement {why}"), format!("region 7 {why}")]);
        assert!(reasons_against(3, &evidence).is_empty(), "the broken one itself may be stopped");
    }

    #[test]
    fn a_joint_change_needs_both_quorums() {
        let mut evidence = cluster(3, 3);
        for region in evidence.after.values_mut().flat_map(BTreeMap::values_mut).filter_map(|it| it.region.as_mut()) {
            region.peers[1..].iter_mut().for_each(|peer| peer.set_role(PeerRole::IncomingVoter));
        }
        assert_eq!(reasons_against(1, &evidence), ["region 7 would lose quorum: 0 of 1 voters would remain"]);
    }

    #[test]
    fn a_learner_is_needed_if_it_replaces_a_working_voter_while_another_voter_is_missing() {
        let mut evidence = cluster(4, 3);
        for region in evidence.after.values_mut().flat_map(BTreeMap::values_mut).filter_map(|it| it.region.as_mut()) {
            region.peers.push(Peer { id: 4, store_id: 4, role: PeerRole::Learner.into(), ..Peer::default() });
        }
        assert!(reasons_against(4, &evidence).is_empty());
        evidence.after.remove(&3);
        let why = "region 7 would lose quorum: 1 of 3 voters would remain (store 3 is unreachable)";
        assert_eq!(reasons_against(4, &evidence), [why]);
        evidence.view.stores[2].condition = "leaving".to_owned();
        assert!(reasons_against(4, &evidence).is_empty(), "the learner replaces the missing voter");
    }

    #[test]
    fn regions_that_nobody_describes_are_not_taken_for_safe() {
        let mut evidence = cluster(2, 1);
        evidence.view.member_store_ids = vec![2];
        evidence.after.remove(&1);
        assert_eq!(reasons_against(1, &evidence).len(), 1);
    }
}

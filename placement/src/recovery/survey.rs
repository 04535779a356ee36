//! What the reports of all living stores say: which regions can go on by themselves, and which replica of each other
//! region has the best log. Recovering a region that had a majority loses nothing, so in doubt it is recovered.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use nokv_engine::failpoint::{self, RECOVER_BY_INDEX_ONLY};
use nokv_proto::metapb::{Peer, PeerRole, Region};
use nokv_proto::nokvpb::replica_report::State;
use nokv_proto::nokvpb::{PendingMerge, ReplicaReport, StoreReport};
use nokv_raftstore::{PeerId, RegionExt as _};

use super::PlanError;
use super::ranges::overlap;

/// A replica or a tombstone.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replica<'a> {
    pub(super) store: u64,
    pub(super) region: &'a Region,
    pub(super) report: &'a ReplicaReport,
}

impl Replica<'_> {
    pub(super) fn is(&self, state: State) -> bool {
        self.report.state() == state
    }

    pub(super) fn has_data(&self) -> bool {
        !self.is(State::Removed) && !self.is(State::Merged)
    }

    pub(super) fn is_applied(&self) -> bool {
        self.report.applied_index >= self.report.last_index
    }

    /// The highest has every acknowledged entry that any of the region's replicas has, as in Raft's elections.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let term = if failpoint::is_on(RECOVER_BY_INDEX_ONLY) { 0 } else { self.report.last_term };
        let is_voter = self.region.peer(PeerId(self.report.peer_id)).is_some_and(|it| it.role() != PeerRole::Learner);
        (term, self.report.last_index, is_voter, Reverse(self.store))
    }
}

#[derive(Debug)]
pub(super) struct Survey<'a> {
    pub(super) stores: BTreeMap<u64, &'a StoreReport>,
    /// The replicas and tombstones of each region.
    regions: BTreeMap<u64, Vec<Replica<'a>>>,
    /// The retirement floors, by store and region.
    floors: BTreeMap<(u64, u64), u64>,
    /// The regions that are left alone, in their newest epoch.
    pub(super) healthy: BTreeMap<u64, &'a Region>,
}

impl<'a> Survey<'a> {
    /// `stuck` are regions that are to be recovered even if they have a majority.
    pub(super) fn new(reports: &'a [StoreReport], lost: &[u64], stuck: &BTreeSet<u64>) -> Result<Self, PlanError> {
        let stores: BTreeMap<_, _> = reports.iter().map(|report| (report.store_id, report)).collect();
        if let Some(store) = lost.iter().find(|store| stores.contains_key(store)) {
            return Err(PlanError::NotLost(*store));
        }
        if stores.is_empty() {
            return Err(PlanError::NoStore);
        }
        let (mut regions, mut floors) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        for (&store, of_store) in &stores {
            floors.extend(of_store.retirements.iter().map(|it| ((store, it.region_id), it.peer_floor)));
            for (report, region) in of_store.replicas.iter().filter_map(|it| Some((it, it.region.as_ref()?))) {
                regions.entry(region.id).or_default().push(Replica { store, region, report });
            }
        }
        let mut survey = Self { stores, regions, floors, healthy: BTreeMap::new() };
        let newest: Vec<_> = survey.regions.keys().filter_map(|id| survey.newest(*id)).collect();
        for Replica { region, report, .. } in newest {
            let is_unknown =
                |peer: &&Peer| !survey.stores.contains_key(&peer.store_id) && !lost.contains(&peer.store_id);
            if let Some(peer) = region.peers.iter().find(is_unknown).filter(|_| report.state() != State::Released) {
                return Err(PlanError::Unaccounted { store: peer.store_id, region: region.id });
            }
            if !stuck.contains(&region.id) && survey.has_majority(region) {
                survey.healthy.insert(region.id, region);
            }
        }
        while let Some(id) = survey.merge_partner() {
            survey.healthy.remove(&id);
        }
        Ok(survey)
    }

    /// The replicas and tombstones of a region.
    pub(super) fn records(&self, region: u64) -> impl Iterator<Item = Replica<'a>> + '_ {
        self.regions.get(&region).into_iter().flatten().copied()
    }

    /// All replicas that have data, by region.
    pub(super) fn replicas(&self) -> impl Iterator<Item = Replica<'a>> + '_ {
        self.regions.values().flatten().copied().filter(Replica::has_data)
    }

    /// Those of the regions that are not left alone.
    pub(super) fn affected(&self) -> impl Iterator<Item = Replica<'a>> + '_ {
        self.replicas().filter(|replica| !self.healthy.contains_key(&replica.region.id))
    }

    pub(super) fn is_barred(&self, region: u64, peer: &Peer) -> bool {
        self.floors.get(&(peer.store_id, region)).is_some_and(|floor| peer.id <= *floor)
    }

    pub(super) fn is_serving(&self, region: u64) -> bool {
        self.records(region).any(|replica| replica.report.is_serving)
    }

    /// True if some replica shows that the merge was given up: the entry that commits it was never committed itself.
    pub(super) fn is_rolled_back(&self, merge: &PendingMerge) -> bool {
        self.records(merge.source_id).filter(Replica::has_data).any(|source| {
            source.region.epoch().version > merge.source_version
                || source.report.pending_rollbacks.contains(&merge.prepare_index)
        })
    }

    fn newest(&self, region: u64) -> Option<Replica<'a>> {
        let replicas = self.records(region).filter(Replica::has_data);
        replicas.max_by_key(|it| (it.region.epoch().conf_ver, it.region.epoch().version, !it.is(State::Released)))
    }

    fn has_majority(&self, region: &Region) -> bool {
        // A recovery has begun with it, and must be finished.
        if region.peers.iter().any(|peer| self.is_barred(region.id, peer)) {
            return false;
        }
        let can_lead = |replica: Replica<'_>| {
            let member = region.peer(PeerId(replica.report.peer_id));
            replica.is(State::Active) && member.is_some_and(|peer| peer.role() != PeerRole::Learner)
        };
        nokv_raftstore::has_quorum(region, |peer| self.can_vote(region, peer)) && self.records(region.id).any(can_lead)
    }

    fn can_vote(&self, region: &Region, peer: &Peer) -> bool {
        let Some(store) = self.stores.get(&peer.store_id).filter(|it| peer.id > it.peer_floor) else { return false };
        match self.records(region.id).find(|it| it.store == peer.store_id && it.report.peer_id >= peer.id) {
            Some(replica) => replica.report.peer_id == peer.id && replica.is(State::Active),
            // A split or a snapshot will create it, unless a retired replica is in the way.
            None => {
                let retired = store.replicas.iter().filter(|replica| replica.state() == State::Retired);
                !retired.filter_map(|replica| replica.region.as_ref()).any(|other| overlap(other, region))
            }
        }
    }

    /// A healthy region that has an undecided merge with one that is not. The two can only be recovered together.
    fn merge_partner(&self) -> Option<u64> {
        self.affected().find_map(|Replica { report, .. }| {
            let is_undecided = |target: &&Region| {
                let wanted = target.epoch();
                let now = self.healthy.get(&target.id).map(|target| target.epoch());
                now.is_some_and(|now| now.version <= wanted.version && now.conf_ver <= wanted.conf_ver)
            };
            let mut sources = report.pending_merges.iter().filter(|it| self.healthy.contains_key(&it.source_id));
            let source = sources.find(|merge| !self.is_rolled_back(merge)).map(|merge| merge.source_id);
            source.or(report.merge_target.as_ref().filter(is_undecided).map(|target| target.id))
        })
    }
}

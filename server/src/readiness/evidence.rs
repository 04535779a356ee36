//! What a node finds out about itself and its cluster in one round.
//! Placement's own Raft group appears as one more region.

use std::collections::BTreeSet;
use std::sync::Arc;

use nokv_proto::metapb::{Peer, PeerRole, Region, StoreState};
use nokv_proto::nokvpb::{RaftRole, RegionOnStore, StoreView, ViewResponse};
use nokv_proto::view::StoreCondition;
use nokv_raftstore::{PLACEMENT_REGION, RegionStatus, Role};

/// With a store's id in this header, placement's view has only the conditions of that store and of the absent ones.
/// Release 0.3 ignores it.
pub(crate) const READY_STORE_HEADER: &str = "nokv-ready-store";

/// A replica, as its store reports it.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    /// The region as that store has applied it.
    pub region: Arc<Region>,
    /// It is the leader.
    pub leads: bool,
    /// It is the leader, or follows one.
    pub knows_leader: bool,
    /// The last index that it has applied.
    pub applied: u64,
    /// The last index that it knows to be committed.
    pub committed: u64,
}

impl Replica {
    pub(super) fn here(status: &RegionStatus) -> Self {
        Self {
            region: status.state.region.clone(),
            leads: status.state.role == Role::Leader,
            knows_leader: status.state.leader.is_some(),
            applied: status.applied_index,
            committed: status.committed_index,
        }
    }

    pub(super) fn elsewhere(report: RegionOnStore) -> Self {
        Self {
            leads: report.role() == RaftRole::Leader,
            knows_leader: report.leader.is_some(),
            applied: report.applied_index,
            committed: report.committed_index,
            region: Arc::new(report.region.unwrap_or_default()),
        }
    }

    /// That of placement's leader.
    pub(super) fn of_placement(view: &ViewResponse) -> Self {
        let peers = view.member_store_ids.iter().map(|id| Peer { store_id: *id, ..Peer::default() }).collect();
        let region = Arc::new(Region { id: PLACEMENT_REGION.0, peers, ..Region::default() });
        Self { region, leads: true, knows_leader: true, applied: 0, committed: view.committed_index }
    }

    /// The stores on which a quorum depends, on both sides of a joint change.
    pub(super) fn voters(&self) -> impl Iterator<Item = u64> {
        self.region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner).map(|peer| peer.store_id)
    }

    pub(super) fn has_voter(&self, store: u64) -> bool {
        self.voters().any(|voter| voter == store)
    }

    pub(super) fn version(&self) -> u64 {
        self.region.region_epoch.map_or(0, |epoch| epoch.version)
    }
}

/// What placement has said.
#[derive(Clone, Debug)]
pub enum Cluster {
    /// The cluster has no placement.
    Static,
    /// No leader has answered.
    Leaderless,
    /// The view of its leader. While the node is ready, only the conditions of this store and the absent ones.
    Seen(Box<ViewResponse>),
}

/// The findings of one round.
#[derive(Clone, Debug)]
pub struct Evidence {
    /// What placement has said.
    pub cluster: Cluster,
    /// The other stores that do not run, or have not answered.
    pub absent: BTreeSet<u64>,
    /// The leaders on other stores, and their followers that count on this store. Empty while the node is ready.
    pub elsewhere: Vec<Replica>,
    /// The replicas of this store, read last. Empty if the judge does not need them.
    pub here: Vec<Replica>,
}

impl Evidence {
    pub(super) fn view(&self) -> Option<&ViewResponse> {
        match &self.cluster {
            Cluster::Seen(view) => Some(view),
            Cluster::Static | Cluster::Leaderless => None,
        }
    }

    pub(super) fn stores(&self) -> impl Iterator<Item = &StoreView> {
        self.view().into_iter().flat_map(|view| &view.stores)
    }

    fn store(&self, id: u64) -> Option<&StoreView> {
        self.stores().find(|it| id_of(it) == id)
    }

    pub(super) fn condition(&self, id: u64) -> StoreCondition {
        self.store(id).map_or(StoreCondition::NotHeardOf, StoreView::state)
    }

    /// The stores that `id` has replaced at its address.
    pub(super) fn replaced_by(&self, id: u64) -> impl Iterator<Item = &StoreView> {
        self.others_at_address(id, false)
    }

    /// Whether a store that has replicas, and is not being removed, was last known at the address of `id`.
    pub(super) fn has_displaced(&self, id: u64) -> bool {
        let is_member = |store: u64| self.view().is_some_and(|view| view.member_store_ids.contains(&store));
        self.others_at_address(id, true).any(|it| it.peers > 0 || is_member(id_of(it)))
    }

    fn others_at_address(&self, id: u64, are_up: bool) -> impl Iterator<Item = &StoreView> {
        let address = self.store(id).and_then(|it| it.store.as_ref()).map(|it| &it.address);
        self.stores().filter(move |view| {
            let store = view.store.as_ref().filter(|it| it.id != id && Some(&it.address) == address);
            store.is_some_and(|it| (it.state() == StoreState::Up) == are_up)
        })
    }
}

pub(super) fn id_of(view: &StoreView) -> u64 {
    view.store.as_ref().map_or(0, |store| store.id)
}

/// Whether no quorum can count on such a store.
pub(crate) fn is_absent(condition: StoreCondition) -> bool {
    matches!(condition, StoreCondition::Disconnected | StoreCondition::Down | StoreCondition::Tombstone)
}

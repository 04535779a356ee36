//! Membership of placement's own Raft group. It follows the rules of regions: as many voters as regions have replicas,
//! as far apart as the location labels allow, and none on a store that is down or being removed.
//!
//! Each decision starts from the current group, so a new leader continues where the last one stopped. New members join
//! as learners. They are promoted together, in the joint change that demotes the members they replace.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use nokv_engine::failpoint::{self, KEEP_THREE_MEMBERS, OVERLOOK_MEMBERS_LABELS};
use nokv_proto::metapb::{Peer, PeerRole};
use nokv_raftstore::{MemberChange, PeerId, StoreId};

use crate::location::distance;

/// Minimum size of the group, given enough nodes. Losing placement stops every region, so it tolerates one failure
/// even where regions do not.
pub const MEMBERS_MIN: usize = 3;

/// Availability of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    /// It is healthy.
    Up,
    /// It has been unhealthy for a short time. It keeps its membership, and is not given one.
    Disconnected,
    /// It has been disconnected for long. It is replaced if another store can take its place.
    Down,
    /// It is being removed, or has been. It loses its membership unless a possible successor is disconnected.
    Removing,
}

/// A store, as far as membership depends on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Its id.
    pub store: StoreId,
    /// Its availability.
    pub availability: Availability,
    /// True if its node can host placement.
    pub hosts: bool,
    /// Its value of each location label, strongest first.
    pub location: Vec<Option<String>>,
}

/// The next step towards the target membership.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberStep {
    /// Add a learner on this store.
    AddLearner(StoreId),
    /// Apply these changes at once.
    Change(Vec<MemberChange>),
    /// Transfer the leadership to this store, because the leader is to be removed.
    Transfer(StoreId),
}

/// Placement's group as its leader sees it.
#[derive(Clone, Debug)]
pub struct Group {
    /// Voters and learners.
    pub peers: Vec<Peer>,
    /// The store of the leader.
    pub leader: StoreId,
    /// The peers that answer the leader and have caught up, the leader included.
    pub caught_up: BTreeSet<PeerId>,
    /// All stores of the cluster. A member that is missing here counts as disconnected.
    pub candidates: Vec<Candidate>,
    /// Number of replicas of a region.
    pub replicas: u32,
}

/// Preference among stores that are equally far apart, highest first: leader, voter, learner, lowest id.
type Rank = (u8, Reverse<StoreId>);

impl Group {
    /// The stores whose peers vote.
    pub fn voters(&self) -> BTreeSet<StoreId> {
        self.peers.iter().filter(|peer| peer.role() != PeerRole::Learner).map(store_of).collect()
    }

    /// The stores that should vote.
    pub fn target(&self) -> BTreeSet<StoreId> {
        let voters = self.voters();
        let target = self.best_stores();
        // Two voters tolerate no failure, and fail twice as often as one.
        if voters.len() == 1 && target.len() == 2 && voters.is_subset(&target) { voters } else { target }
    }

    /// True while a joint change is in progress; it ends by itself.
    pub fn is_joint(&self) -> bool {
        self.peers.iter().any(|peer| matches!(peer.role(), PeerRole::IncomingVoter | PeerRole::DemotingVoter))
    }

    /// The next step, if one is needed and is safe at the moment.
    pub fn next_step(&self) -> Option<MemberStep> {
        if self.is_joint() {
            return None;
        }
        let best = self.best_stores();
        let learners: Vec<&Peer> = self.peers.iter().filter(|peer| peer.role() == PeerRole::Learner).collect();
        if let Some(surplus) = learners.iter().find(|peer| !best.contains(&store_of(peer))) {
            return Some(MemberStep::Change(vec![MemberChange::Remove(PeerId(surplus.id))]));
        }
        if let Some(new) = best.iter().find(|store| self.peer_on(**store).is_none()) {
            return Some(MemberStep::AddLearner(*new));
        }
        let (voters, mut after) = (self.voters(), self.target());
        if after == voters || !learners.iter().all(|peer| self.is_caught_up(store_of(peer))) {
            return None;
        }
        if !after.contains(&self.leader) {
            if let Some(next) = voters.intersection(&after).find(|store| self.is_caught_up(**store)) {
                return Some(MemberStep::Transfer(*next));
            }
            // No remaining voter can lead yet: the learners are promoted first.
            after.insert(self.leader);
        }
        let has_quorum = after.iter().filter(|store| self.is_caught_up(**store)).count() * 2 > after.len();
        (has_quorum && after != voters).then(|| MemberStep::Change(self.changes_to(&after)))
    }

    fn changes_to(&self, after: &BTreeSet<StoreId>) -> Vec<MemberChange> {
        let change = |peer: &Peer| match (peer.role() == PeerRole::Learner, after.contains(&store_of(peer))) {
            (true, true) => Some(MemberChange::AddVoter { store: store_of(peer), peer: PeerId(peer.id) }),
            (false, false) => Some(MemberChange::Demote(PeerId(peer.id))),
            _ => None,
        };
        let changes: Vec<MemberChange> = self.peers.iter().filter_map(change).collect();
        match changes.as_slice() {
            [MemberChange::Demote(peer)] => vec![MemberChange::Remove(*peer)],
            _ => changes,
        }
    }

    /// The best set of stores. Raising the rank of one of them does not change it, so it stays the same while the steps
    /// towards it are taken.
    fn best_stores(&self) -> BTreeSet<StoreId> {
        let replicas = if failpoint::is_on(KEEP_THREE_MEMBERS) { 0 } else { self.replicas };
        let wanted = usize::try_from(replicas).unwrap_or(usize::MAX).max(MEMBERS_MIN);
        let voters = self.voters();
        let voters_that = |is: &[Availability]| -> BTreeSet<StoreId> {
            voters.iter().copied().filter(|store| is.contains(&self.availability(*store))).collect()
        };
        let mut chosen = voters_that(&[Availability::Up, Availability::Disconnected]);
        // While a voter is missing, the group only grows: giving up a working member could cost the quorum.
        let is_healthy = |store: &StoreId| self.availability(*store) == Availability::Up && self.is_caught_up(*store);
        let fixed = if chosen.iter().all(is_healthy) { BTreeSet::new() } else { chosen.clone() };
        let usable = |it: &&Candidate| it.availability == Availability::Up && (it.hosts || voters.contains(&it.store));
        let pool: Vec<&Candidate> = self.candidates.iter().filter(usable).collect();
        while chosen.len() < wanted
            && let Some((_, store)) = self.best_beside(&chosen, &pool)
        {
            chosen.insert(store);
        }
        while chosen.len() > wanted
            && let Some(worst) = chosen.difference(&fixed).copied().min_by_key(|store| self.worth(*store, &chosen))
        {
            chosen.remove(&worst);
        }
        while let Some(better) = self.improved(&chosen, &fixed, &pool) {
            chosen = better;
        }
        if chosen.is_empty() {
            return voters;
        }
        // A voter that is down may return, so it stays until it can be replaced. A voter that is being removed stays
        // only while a possible successor is disconnected.
        let may_succeed =
            |it: &Candidate| it.hosts && it.availability == Availability::Disconnected && !voters.contains(&it.store);
        let awaits_successor = self.candidates.iter().any(may_succeed);
        let leaving = voters_that(&[Availability::Removing]).into_iter().filter(|_| awaits_successor);
        let missing = wanted.saturating_sub(chosen.len());
        chosen.extend(leaving.chain(voters_that(&[Availability::Down])).take(missing));
        chosen
    }

    /// The set with one store exchanged for a better one, if there is any.
    fn improved(
        &self,
        chosen: &BTreeSet<StoreId>,
        fixed: &BTreeSet<StoreId>,
        pool: &[&Candidate],
    ) -> Option<BTreeSet<StoreId>> {
        chosen.difference(fixed).find_map(|out| {
            let mut others = chosen.clone();
            others.remove(out);
            let (worth, store) = self.best_beside(&others, pool)?;
            (worth > self.worth(*out, &others)).then(|| others.iter().copied().chain([store]).collect())
        })
    }

    /// The best store of `pool` to add to `others`, and its worth.
    fn best_beside(&self, others: &BTreeSet<StoreId>, pool: &[&Candidate]) -> Option<((u64, Rank), StoreId)> {
        let locations = self.locations(others);
        let free = pool.iter().filter(|it| !others.contains(&it.store));
        free.map(|it| ((isolation(&it.location, &locations), self.rank(it.store)), it.store)).max()
    }

    /// Isolation of a store from the others, then its rank; more is better.
    fn worth(&self, store: StoreId, others: &BTreeSet<StoreId>) -> (u64, Rank) {
        let isolation = self.candidate(store).map_or(0, |it| isolation(&it.location, &self.locations(others)));
        (isolation, self.rank(store))
    }

    fn rank(&self, store: StoreId) -> Rank {
        let class = match self.peer_on(store).map(Peer::role) {
            None => 0,
            Some(PeerRole::Learner) => 1,
            Some(_) if store != self.leader => 2,
            Some(_) => 3,
        };
        (class, Reverse(store))
    }

    fn locations(&self, stores: &BTreeSet<StoreId>) -> Vec<&[Option<String>]> {
        stores.iter().filter_map(|store| self.candidate(*store)).map(|it| it.location.as_slice()).collect()
    }

    fn candidate(&self, store: StoreId) -> Option<&Candidate> {
        self.candidates.iter().find(|it| it.store == store)
    }

    fn availability(&self, store: StoreId) -> Availability {
        self.candidate(store).map_or(Availability::Disconnected, |it| it.availability)
    }

    fn peer_on(&self, store: StoreId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.store_id == store.0)
    }

    fn is_caught_up(&self, store: StoreId) -> bool {
        self.peer_on(store).is_some_and(|peer| self.caught_up.contains(&PeerId(peer.id)))
    }
}

fn store_of(peer: &Peer) -> StoreId {
    StoreId(peer.store_id)
}

/// Sum of the distances from a location to the others.
fn isolation(location: &[Option<String>], others: &[&[Option<String>]]) -> u64 {
    if failpoint::is_on(OVERLOOK_MEMBERS_LABELS) {
        return 0;
    }
    let differs = |other: &[Option<String>]| location.iter().zip(other).position(|(one, other)| one != other);
    others.iter().map(|other| distance(location.len(), differs(other))).sum()
}

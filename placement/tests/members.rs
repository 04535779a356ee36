//! Membership of placement's own group: a seeded model in which stores fail, return and leave between the steps, and
//! single cases. `NOKV_MEMBERS_SEEDS=100000` runs more seeds.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use std::collections::BTreeSet;

use fastrand::Rng;
use nokv_placement::members::Availability::{Disconnected, Down, Removing, Up};
use nokv_placement::members::{Candidate, Group, MemberStep};
use nokv_proto::metapb::{Peer, PeerRole};
use nokv_raftstore::{MemberChange, PeerId, StoreId};

/// A group with one store for each letter of `zones`, numbered from 1. The first voter leads. Peer ids are store ids.
fn group(zones: &str, voters: &[u64], replicas: u32) -> Group {
    let candidate = |(store, zone): (u64, char)| Candidate {
        store: StoreId(store),
        availability: Up,
        hosts: true,
        location: vec![Some(zone.to_string())],
    };
    Group {
        peers: voters.iter().map(|id| Peer { id: *id, store_id: *id, ..Peer::default() }).collect(),
        leader: StoreId(voters[0]),
        caught_up: voters.iter().copied().map(PeerId).collect(),
        candidates: (1..).zip(zones.chars()).map(candidate).collect(),
        replicas,
    }
}

fn candidate(group: &mut Group, store: u64) -> &mut Candidate {
    group.candidates.iter_mut().find(|it| it.store.0 == store).unwrap()
}

/// Every peer whose node runs catches up.
fn replicate(group: &mut Group) {
    let runs = |it: &&Candidate| matches!(it.availability, Up | Removing) || it.store == group.leader;
    let running: BTreeSet<u64> = group.candidates.iter().filter(runs).map(|it| it.store.0).collect();
    group.caught_up = group.peers.iter().map(|peer| peer.id).filter(|id| running.contains(id)).map(PeerId).collect();
}

/// Takes a step, after checking what Raft and the group's availability demand of it.
fn take(group: &mut Group, step: &MemberStep) {
    let before = group.clone();
    let is_live = |store: &StoreId| before.caught_up.contains(&PeerId(store.0));
    match step {
        MemberStep::AddLearner(store) => {
            assert!(group.peers.iter().all(|peer| peer.store_id != store.0));
            let new = candidate(group, store.0);
            assert!(new.hosts && new.availability == Up, "{step:?} of {before:?}");
            group.peers.push(Peer { id: store.0, store_id: store.0, role: 1, ..Peer::default() });
        }
        MemberStep::Transfer(store) => {
            assert!(group.voters().contains(store) && is_live(store), "{step:?} of {before:?}");
            group.leader = *store;
        }
        MemberStep::Change(changes) => changes.iter().for_each(|change| apply(group, change, changes.len() > 1)),
    }
    let (old, new) = (before.voters(), group.voters());
    if old == new {
        return;
    }
    assert!(new.contains(&group.leader), "the leader goes: {step:?} of {before:?}");
    assert!(new.difference(&old).all(is_live), "a learner that lags votes: {step:?} of {before:?}");
    assert!(new.iter().filter(|it| is_live(it)).count() * 2 > new.len(), "no quorum: {step:?} of {before:?}");
    let availability = |store: &StoreId| before.candidates[usize::try_from(store.0).unwrap() - 1].availability;
    if old.iter().any(|store| availability(store) == Disconnected) {
        let is_lost = |store| matches!(availability(store), Down | Removing);
        assert!(old.difference(&new).all(is_lost), "a voter goes while another is missing: {step:?} of {before:?}");
    }
}

fn apply(group: &mut Group, change: &MemberChange, is_joint: bool) {
    let (id, from, to) = match change {
        MemberChange::AddVoter { peer, .. } => (peer.0, PeerRole::Learner, PeerRole::Voter),
        MemberChange::Demote(peer) => (peer.0, PeerRole::Voter, PeerRole::Learner),
        MemberChange::Remove(peer) if !is_joint => return group.peers.retain(|it| it.id != peer.0),
        other => panic!("{other:?}"),
    };
    let peer = group.peers.iter_mut().find(|peer| peer.id == id).unwrap();
    assert_eq!(peer.role(), from);
    peer.set_role(to);
}

/// Takes steps until none is left; returns the voters after each change of them.
fn converge(group: &mut Group) -> Vec<Vec<u64>> {
    let mut history = Vec::new();
    for _ in 0..40 {
        replicate(group);
        let Some(step) = group.next_step() else { return history };
        let before = group.voters();
        take(group, &step);
        if group.voters() != before {
            history.push(group.voters().iter().map(|store| store.0).collect());
        }
    }
    panic!("the steps do not end: {group:?}");
}

/// Pairs of `stores` that share a zone, and pairs that share a rack; fewer is better, zones first.
fn shared(stores: &[&Candidate]) -> (usize, usize) {
    let pairs = |levels: usize| {
        let same = |one: &Candidate, other: &Candidate| one.location[..levels] == other.location[..levels];
        stores.iter().enumerate().map(|(at, one)| stores[..at].iter().filter(|other| same(one, other)).count()).sum()
    };
    (pairs(1), pairs(2))
}

/// Compares the voters with every other possible set.
fn assert_optimal(group: &Group, seed: u64) {
    let usable: Vec<&Candidate> = group.candidates.iter().filter(|it| it.hosts && it.availability == Up).collect();
    let voters: Vec<&Candidate> = group.candidates.iter().filter(|it| group.voters().contains(&it.store)).collect();
    let size = usize::try_from(group.replicas).unwrap().max(3).min(usable.len());
    if size == 0 || size == 2 && voters.len() == 1 && usable.contains(&voters[0]) {
        return;
    }
    assert_eq!((voters.len(), group.peers.len()), (size, size), "seed {seed}: {group:?}");
    assert!(voters.iter().all(|it| usable.contains(it)), "seed {seed}: {group:?}");
    let subset = |bits: u32| -> Vec<&Candidate> {
        usable.iter().enumerate().filter(|(at, _)| bits >> at & 1 == 1).map(|(_, it)| *it).collect()
    };
    let sets = (0..1_u32 << usable.len()).map(subset).filter(|set| set.len() == size);
    assert_eq!(Some(shared(&voters)), sets.map(|set| shared(&set)).min(), "seed {seed}: {group:?}");
    assert_eq!(group.target(), group.voters(), "seed {seed}");
}

fn random_group(random: &mut Rng) -> Group {
    let zones = random.u8(1..=4);
    let layout: String = (0..random.usize(1..=8)).map(|_| char::from(b'a' + random.u8(..zones))).collect();
    let voters: Vec<u64> = (1..=random.u64(1..=layout.len() as u64)).collect();
    let mut group = group(&layout, &voters, random.u32(1..=7));
    for candidate in &mut group.candidates {
        candidate.hosts = voters.contains(&candidate.store.0) || random.u8(..8) > 0;
        candidate.location.push((random.u8(..5) > 0).then(|| random.u8(..2).to_string()));
    }
    group
}

#[test]
fn every_step_is_safe_and_the_group_ends_up_as_spread_as_possible() {
    let seeds = std::env::var("NOKV_MEMBERS_SEEDS").map_or(2_000, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let mut random = Rng::with_seed(seed);
        let mut group = random_group(&mut random);
        for _ in 0..random.usize(..40) {
            let store = random.u64(1..=group.candidates.len() as u64);
            match random.u8(..12) {
                0 | 1 => candidate(&mut group, store).availability = Up,
                2 => candidate(&mut group, store).availability = [Disconnected, Down, Removing][random.usize(..3)],
                3 => group.replicas = random.u32(1..=7),
                4 => group.leader = random.choice(group.voters()).unwrap(),
                _ => {}
            }
            replicate(&mut group);
            if random.u8(..5) == 0 && store != group.leader.0 {
                group.caught_up.remove(&PeerId(store));
            }
            if let Some(step) = group.next_step() {
                take(&mut group, &step);
            }
        }
        group.candidates.iter_mut().filter(|it| it.availability != Removing).for_each(|it| it.availability = Up);
        assert!(converge(&mut group).len() <= 2, "seed {seed}: members move back and forth");
        assert_optimal(&group, seed);
    }
}

#[test]
fn one_member_becomes_three_and_never_two() {
    let mut two = group("aa", &[1], 3);
    assert!(converge(&mut two).is_empty());
    assert_eq!((two.peers.len(), two.target().len()), (2, 1), "the second node is a learner");
    assert_eq!(converge(&mut group("aaaa", &[1], 3)), [[1, 2, 3]]);
    assert_eq!(converge(&mut group("aaaa", &[1, 2], 3)), [[1, 2, 3]]);
    assert_eq!(converge(&mut group("aaaa", &[1], 1)), [[1, 2, 3]], "also where regions have one replica");
}

#[test]
fn members_of_an_existing_cluster_are_spread_over_zones() {
    assert_eq!(converge(&mut group("aabc", &[1, 2, 3], 3)), [[1, 3, 4]]);
    assert_eq!(converge(&mut group("aabc", &[1, 2, 3, 4], 3)), [[1, 3, 4]]);
    assert!(converge(&mut group("aabc", &[2, 3, 4], 3)).is_empty());
}

#[test]
fn the_number_of_members_follows_the_number_of_replicas() {
    assert_eq!(converge(&mut group("aaaaaa", &[1, 2, 3], 5)), [[1, 2, 3, 4, 5]]);
    assert_eq!(converge(&mut group("aaaaaa", &[5, 1, 2, 3, 4], 3)), [[1, 2, 5]]);
    assert_eq!(converge(&mut group("aaa", &[1], 5)), [[1, 2, 3]], "as many as there are");
}

#[test]
fn a_member_that_is_down_stays_until_it_can_be_replaced() {
    let mut group = group("aaaa", &[1, 2, 3], 3);
    candidate(&mut group, 2).availability = Down;
    candidate(&mut group, 4).hosts = false;
    assert!(converge(&mut group).is_empty());
    candidate(&mut group, 4).hosts = true;
    assert_eq!(converge(&mut group), [[1, 3, 4]]);
}

#[test]
fn a_member_that_has_not_registered_yet_stays() {
    let mut group = group("aaaa", &[1, 2, 3], 3);
    group.candidates.remove(1);
    assert_eq!(group.next_step(), None);
}

#[test]
fn a_store_that_is_removed_goes_even_unreplaced_but_not_as_the_last() {
    let removing_the_leader = |zones, voters: &[u64]| {
        let mut group = group(zones, voters, 3);
        candidate(&mut group, 1).availability = Removing;
        converge(&mut group)
    };
    assert_eq!(removing_the_leader("aaaa", &[1, 2, 3]), [[2, 3, 4]]);
    assert_eq!(removing_the_leader("aaa", &[1, 2, 3]), [[2, 3]]);
    assert_eq!(removing_the_leader("aa", &[1]), [vec![1, 2], vec![2]]);
    assert!(removing_the_leader("a", &[1]).is_empty());
}

#[test]
fn a_store_that_is_removed_votes_while_its_successor_is_disconnected() {
    for (successor, expected) in [(Up, vec![1, 3, 4]), (Down, vec![1, 3])] {
        let mut group = group("aaaa", &[1, 2, 3], 3);
        candidate(&mut group, 2).availability = Removing;
        candidate(&mut group, 4).availability = Disconnected;
        assert_eq!(group.next_step(), None);
        candidate(&mut group, 4).availability = successor;
        assert_eq!(converge(&mut group), [expected]);
    }
}

#[test]
fn nothing_is_begun_during_a_joint_change() {
    let mut group = group("aaa", &[1, 2], 3);
    group.peers[1].set_role(PeerRole::IncomingVoter);
    assert_eq!(group.next_step(), None);
}

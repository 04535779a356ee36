//! The rule of readiness against a model of three nodes, of which one returns with its disk or without.
//! When it turns ready, any other node can be stopped; it then stays ready until the quorum is gone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nokv_engine::failpoint;
use nokv_proto::metapb::{Peer, Region, RegionEpoch, Store, StoreLabel, StoreState};
use nokv_proto::nokvpb::{StoreView, ViewResponse};
use nokv_proto::view::StoreCondition::{self, Disconnected, Lagging, NotHeardOf, Unreachable, Up};
use nokv_server::placement::{HOSTS_LABEL, PLACEMENT_REGION};
use nokv_server::readiness::{Cluster, Evidence, FLAP_AT_ELECTIONS, IGNORE_LAG, IGNORE_REPLACED_STORE, Judge, Replica};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// The store that is judged, and the one whose disk it may have lost.
const ME: u64 = 4;
const OLD: u64 = 3;
/// What every group had committed when the node started.
const COMMITTED: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Start {
    Static,
    Restart,
    Emptied,
    EmptiedAndRestarted,
    EmptiedAtNewAddress,
    /// The node has run as the other store, which took its replicas, and has its own disk again.
    Remounted,
}

/// A Raft group that store 1 leads, except during an election.
struct Group {
    id: u64,
    voters: Vec<u64>,
    committed: u64,
    /// `None` while the node has no replica.
    applied: Option<u64>,
    is_electing: bool,
}

impl Group {
    fn replica(&self, leads: bool, applied: u64) -> Replica {
        let peers = self.voters.iter().map(|id| Peer { store_id: *id, ..Peer::default() }).collect();
        let [start_key, end_key] = [self.id, self.id + 1].map(|key| key.to_be_bytes().to_vec().into());
        let region_epoch = Some(RegionEpoch { version: 2, conf_ver: 1 });
        let region = Arc::new(Region { id: self.id, peers, start_key, end_key, region_epoch, ..Region::default() });
        Replica {
            region,
            leads: leads && !self.is_electing,
            knows_leader: !self.is_electing,
            applied,
            committed: applied,
        }
    }

    fn step(&mut self, random: &mut StdRng) {
        self.is_electing = !self.is_electing && random.random_bool(0.1);
        if !self.is_electing && random.random_bool(0.2) {
            if self.voters.contains(&ME) {
                self.voters.retain(|voter| *voter != OLD);
            } else {
                self.voters.push(ME);
            }
            self.applied = Some(self.committed);
        }
        self.committed += 10;
    }

    fn survives_without(&self, stopped: u64) -> bool {
        let works =
            |voter: &&u64| ![stopped, OLD].contains(voter) && (**voter != ME || self.applied >= Some(COMMITTED));
        self.voters.iter().filter(works).count() * 2 > self.voters.len()
    }
}

struct Model {
    start: Start,
    groups: Vec<Group>,
    random: StdRng,
    judge: Judge,
    seconds: u64,
}

impl Model {
    fn new(seed: u64, start: Start) -> Self {
        let (mut random, has_disk) = (StdRng::seed_from_u64(seed), matches!(start, Start::Static | Start::Restart));
        let ids = (1..=1 + seed % 5).chain((start != Start::Static).then_some(PLACEMENT_REGION.0));
        let group = |id| Group {
            id,
            voters: vec![1, 2, if has_disk { ME } else { OLD }],
            committed: COMMITTED,
            // A region may have been split off while the node was away.
            applied: (has_disk && random.random_bool(0.8)).then_some(COMMITTED - 1),
            is_electing: false,
        };
        let judge = Judge::new(ME, matches!(start, Start::Emptied | Start::EmptiedAtNewAddress));
        Self { start, groups: ids.map(group).collect(), random, judge, seconds: 0 }
    }

    fn regions(&self) -> impl Iterator<Item = &Group> {
        self.groups.iter().filter(|group| group.id != PLACEMENT_REGION.0)
    }

    fn cluster(&self, down: &[u64], own: StoreCondition) -> Cluster {
        let Some(placement) = self.groups.iter().find(|it| it.id == PLACEMENT_REGION.0) else { return Cluster::Static };
        if placement.is_electing || down.contains(&1) {
            return Cluster::Leaderless;
        }
        let store = |id: u64| {
            let is_replaced = id == OLD && self.start != Start::EmptiedAtNewAddress;
            let (host, state) = if is_replaced { (ME, StoreState::Offline) } else { (id, StoreState::Up) };
            let state = if self.start == Start::Remounted { StoreState::Up } else { state };
            let labels = vec![StoreLabel { key: HOSTS_LABEL.to_owned(), value: "yes".to_owned() }];
            let other = if down.contains(&id) { Disconnected } else { Up };
            StoreView {
                store: Some(Store {
                    id,
                    address: format!("{host}:1"),
                    state: state.into(),
                    labels,
                    ..Store::default()
                }),
                condition: if id == ME { own } else { other }.word().to_owned(),
                peers: self.regions().filter(|it| it.voters.contains(&id)).count() as u64,
                ..StoreView::default()
            }
        };
        let lacks = |it: &&Group| it.voters.iter().filter(|voter| !down.contains(voter)).count() < 3;
        Cluster::Seen(Box::new(ViewResponse {
            stores: (1..=ME).map(store).collect(),
            leader_store_id: 1,
            member_store_ids: placement.voters.clone(),
            committed_index: placement.committed,
            regions: self.regions().count() as u64,
            regions_lacking_replicas: self.regions().filter(lacks).count() as u64,
            ..ViewResponse::default()
        }))
    }

    /// One second passes, and the node is judged.
    fn is_ready(&mut self, down: &[u64], own: StoreCondition) -> bool {
        self.groups.iter_mut().for_each(|group| group.step(&mut self.random));
        self.seconds += 1;
        let listed = self.regions().filter(|it| !down.contains(&1) && (!it.is_electing || it.voters.contains(&ME)));
        let here = self.groups.iter().filter_map(|it| Some(it.replica(false, it.applied?)));
        // What is left of a region that was merged into the first.
        let mut merged =
            Group { id: 1, voters: vec![1, 2, ME], committed: 0, applied: None, is_electing: true }.replica(false, 0);
        merged.region = Arc::new(Region { id: 99, region_epoch: None, ..Region::clone(&merged.region) });
        let evidence = Evidence {
            cluster: self.cluster(down, own),
            absent: down.iter().copied().collect(),
            elsewhere: listed.map(|it| it.replica(true, it.committed)).collect(),
            here: here.chain((self.start == Start::Restart).then_some(merged)).collect(),
        };
        self.judge.judge(&evidence, Duration::from_secs(self.seconds)).is_ok()
    }

    fn run(mut self) -> Result<(), &'static str> {
        let check = |holds: bool, broken| if holds { Ok(()) } else { Err(broken) };
        check((0..500).any(|_| self.is_ready(&[OLD], Up)), "never ready")?;
        check(self.groups.iter().all(|it| it.survives_without(1) && it.survives_without(2)), "ready too early")?;
        let mut conditions = [Up, Up, NotHeardOf, Unreachable].into_iter().chain([Lagging; 20]).cycle().take(30);
        check(conditions.all(|own| self.is_ready(&[OLD, 2], own)), "flapped")?;
        check((0..12).any(|_| !self.is_ready(&[OLD, 1, 2], Up)), "ready without a quorum")?;
        check((0..20).all(|_| !self.is_ready(&[OLD, 1, 2], Up)), "ready again without a quorum")?;
        check((0..500).any(|_| self.is_ready(&[OLD, 2], Up)), "unready because another node is down")
    }
}

fn first_failure() -> Option<(&'static str, u64, Start)> {
    let starts = [
        Start::Static,
        Start::Restart,
        Start::Emptied,
        Start::EmptiedAndRestarted,
        Start::EmptiedAtNewAddress,
        Start::Remounted,
    ];
    let mut runs = (0..30).flat_map(|seed| starts.map(|start| (seed, start)));
    runs.find_map(|(seed, start)| Some((Model::new(seed, start).run().err()?, seed, start)))
}

#[test]
fn a_ready_node_lets_the_next_one_stop_and_stays_ready() {
    assert_eq!(first_failure(), None);
}

#[test]
fn a_ready_node_reads_its_replicas_only_after_a_change_and_misses_no_fault() {
    for (is_electing, down) in [(true, vec![]), (false, vec![1, 2])] {
        let (mut judge, mut now) = (Judge::new(ME, false), Duration::ZERO);
        // The number of walks in 11 seconds, and the last verdict.
        let mut rounds = |is_electing: bool, down: &[u64]| {
            let group = Group { id: 1, voters: vec![1, 2, ME], committed: 0, applied: None, is_electing };
            let mut walks = 0;
            for _ in 0..11 {
                let absent = BTreeSet::from_iter(down.iter().copied());
                let is_needed = judge.needs_replicas(is_electing.into(), &absent);
                let here = Vec::from_iter(is_needed.then(|| group.replica(true, 0)));
                (walks, now) = (walks + here.len(), now + Duration::from_secs(1));
                let _ = judge.judge(&Evidence { cluster: Cluster::Static, absent, elsewhere: Vec::new(), here }, now);
            }
            (walks, judge.is_ready())
        };
        assert!(rounds(false, &[]).1);
        assert_eq!(rounds(false, &[]), (0, true));
        assert_eq!(rounds(false, &[1]), (1, true));
        assert_eq!(rounds(is_electing, &down), (11, false));
    }
}

#[test]
fn planted_bugs_are_found() {
    for (bug, found) in
        [(IGNORE_LAG, "ready too early"), (IGNORE_REPLACED_STORE, "ready too early"), (FLAP_AT_ELECTIONS, "flapped")]
    {
        failpoint::set(Some(bug));
        assert_eq!(first_failure().map(|(broken, ..)| broken), Some(found), "{bug}");
    }
}

//! A model of rolling upgrades over placement's real state. Nodes are stopped, upgraded, downgraded, added and removed,
//! and the leader changes, at any moment between the rounds of `nokv cluster upgrade finish`.
//!
//! Properties: the cluster version never falls, no store runs a release below it, and the upgrade can be finished once
//! every node runs the new release.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use std::collections::BTreeMap;

use nokv_engine::{Engine as _, MemoryEngine, ReadView as _, WriteBatch};
use nokv_placement::state::{Command, RECORD_CF, Settings, State, UpgradeRefusal};
use nokv_proto::metapb::Store;
use nokv_proto::version::Version;
use nokv_raftstore::StoreId;
use prost::Message as _;

const OLD: Version = Version::BASE;
const NEW: Version = Version::new(0, 3);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// Stores are not called; their records count as confirmations.
    TrustRecords,
    /// Stores report their release, but do not close their directories.
    SkipFence,
}

#[derive(Clone, Copy)]
struct Node {
    runs: Option<Version>,
    /// The oldest release that its directory accepts.
    fence: Version,
}

/// The next round of a `finish` that is under way.
enum Round {
    Report,
    Fence(Version),
    Commit(BTreeMap<StoreId, Version>),
}

struct World {
    engine: MemoryEngine,
    state: State,
    nodes: BTreeMap<StoreId, Node>,
    leader: StoreId,
    round: Round,
    bug: Option<Bug>,
}

fn store(id: StoreId, release: Version) -> Store {
    let version = if release == OLD { "0.1.0".to_owned() } else { format!("{release}.0") };
    Store { id: id.0, address: format!("store-{id}:1"), version, ..Store::default() }
}

impl World {
    /// A cluster of one store.
    fn new(founder: Version, has_others: bool, bug: Option<Bug>) -> Self {
        let (engine, leader) = (MemoryEngine::new(), StoreId(1));
        let nodes = [(leader, Node { runs: Some(founder), fence: OLD })].into();
        let mut world = Self { engine, state: State::default(), nodes, leader, round: Round::Report, bug };
        assert!(world.decide(Command::Initialize { cluster_id: 7 }));
        assert!(world.decide(Command::Bootstrap { store: store(leader, founder), region: None }));
        world.write(|state, batch| state.begin_at(founder, has_others, batch));
        world
    }

    fn write<R>(&mut self, change: impl FnOnce(&mut State, &mut WriteBatch) -> R) -> R {
        let mut batch = WriteBatch::new();
        let result = change(&mut self.state, &mut batch);
        self.state.check_records(&batch).unwrap();
        self.engine.write(&batch, true).unwrap();
        result
    }

    fn decide(&mut self, command: Command) -> bool {
        self.write(|state, batch| state.decide(command, 0, batch)).is_ok()
    }

    fn join(&mut self, id: StoreId, release: Version) -> bool {
        let is_admitted = self.decide(Command::PutStore { store: store(id, release), directory: 0 });
        if is_admitted {
            self.nodes.entry(id).or_insert(Node { runs: Some(release), fence: self.state.cluster_version() });
        }
        is_admitted
    }

    /// A node starts without asking placement; it registers later.
    fn restart(&mut self, id: StoreId, release: Option<Version>) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.runs = release.filter(|release| *release >= node.fence);
        if id == self.leader {
            self.elect(id);
        }
    }

    fn elect(&mut self, id: StoreId) {
        (self.leader, self.round, self.state) = (id, Round::Report, State::load(&self.engine.view()).unwrap());
    }

    /// A leader of the old release writes the record without the fields that it does not know.
    fn change_settings(&mut self, replicas: u32) {
        let settings = Settings { replicas, ..Settings::initial() };
        if self.nodes[&self.leader].runs == Some(OLD) {
            self.write(|_, batch| batch.put(RECORD_CF, &[9], &settings.encode_to_vec()));
            self.elect(self.leader);
        } else {
            assert!(self.decide(Command::PutSettings(settings)));
        }
    }

    fn answers(&self) -> BTreeMap<StoreId, Version> {
        if self.bug == Some(Bug::TrustRecords) {
            return self.state.stores().map(|record| (record.id(), Version::of_field(&record.store.version))).collect();
        }
        self.nodes.iter().filter_map(|(id, node)| Some((*id, node.runs?))).collect()
    }

    fn next_round(&mut self) -> Result<(), UpgradeRefusal> {
        match std::mem::replace(&mut self.round, Round::Report) {
            Round::Report => self.round = Round::Fence(self.state.upgrade_target(&[], &self.answers())?),
            Round::Fence(target) => {
                let can_fence = |node: &&mut Node| node.runs >= Some(target) && self.bug != Some(Bug::SkipFence);
                self.nodes.values_mut().filter(can_fence).for_each(|node| node.fence = node.fence.max(target));
                self.round =
                    Round::Commit(self.answers().into_iter().map(|(id, runs)| (id, runs.min(target))).collect());
            }
            Round::Commit(fenced) => drop(self.write(|state, batch| state.finish_upgrade(&[], &fenced, batch))?),
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<Version, UpgradeRefusal> {
        self.round = Round::Report;
        (0..3).try_for_each(|_| self.next_round()).map(|()| self.state.cluster_version())
    }

    fn step(&mut self, random: &mut fastrand::Rng) {
        let id = *random.choice(self.nodes.keys()).unwrap();
        let release = if random.u8(..4) == 0 { OLD } else { NEW };
        match (random.u8(..16), self.nodes[&id].runs) {
            (0..3, _) => self.restart(id, Some(release)),
            (3, _) => self.restart(id, None),
            (4..8, Some(runs)) => drop(self.join(id, runs)),
            (8, Some(_)) => self.elect(id),
            (9, _) if self.nodes.len() < 4 => drop(self.join(StoreId(random.u64(100..1 << 30)), release)),
            (10, _) => self.change_settings(random.u32(1..6)),
            (11.., _) if self.nodes[&self.leader].runs == Some(NEW) => drop(self.next_round()),
            _ => {}
        }
    }
}

/// Whether the upgrade was finished among the faults; an error if a property is violated.
fn run(seed: u64, bug: Option<Bug>) -> Result<bool, String> {
    let (mut random, mut world, mut highest) = (fastrand::Rng::with_seed(seed), World::new(OLD, false, bug), OLD);
    assert!(world.join(StoreId(50), OLD));
    for step in 0..150 {
        world.step(&mut random);
        let version = State::load(&world.engine.view()).unwrap().cluster_version();
        if version < highest || world.nodes.values().any(|node| node.runs.is_some_and(|runs| runs < version)) {
            return Err(format!("seed {seed}, step {step}: version {version} after {highest}, or an older node runs"));
        }
        highest = version;
    }
    for id in world.nodes.keys().copied().collect::<Vec<_>>() {
        world.restart(id, Some(NEW));
        assert!(world.join(id, NEW));
    }
    assert_eq!(world.finish(), Ok(NEW), "seed {seed}");
    Ok(highest == NEW)
}

#[test]
fn no_node_runs_below_the_cluster_version() {
    let finished = (0..400).filter(|seed| run(*seed, None).unwrap()).count();
    assert!((20..380).contains(&finished), "{finished} runs finished the upgrade among the faults");
}

#[test]
fn the_model_finds_planted_bugs() {
    for bug in [Bug::TrustRecords, Bug::SkipFence] {
        assert!((0..400).any(|seed| run(seed, Some(bug)).is_err()), "{bug:?}");
    }
}

#[test]
fn a_stale_record_or_a_stopped_store_refuses_the_upgrade_and_closes_no_directory() {
    let (mut world, other) = (World::new(OLD, false, None), StoreId(50));
    world.restart(StoreId(1), Some(NEW));
    assert!(world.join(StoreId(1), NEW) && world.join(other, NEW));
    world.restart(other, Some(OLD));
    assert_eq!(world.finish(), Err(UpgradeRefusal::Older { store: other, runs: OLD, target: NEW }));
    world.restart(other, None);
    assert_eq!(world.finish(), Err(UpgradeRefusal::Unconfirmed(other)));
    assert!(world.nodes.values().all(|node| node.fence == OLD));
    assert!(world.decide(Command::RemoveStore(other)) && world.decide(Command::SetTombstone(other)));
    let hosts_placement = world.state.upgrade_target(&[other], &world.answers());
    assert_eq!(hosts_placement, Err(UpgradeRefusal::Unconfirmed(other)));
    assert_eq!(world.finish(), Ok(NEW));
    assert_eq!(
        [OLD, Version::new(0, 6), Version::new(0, 4)].map(|it| world.join(StoreId(60), it)),
        [false, false, true]
    );
}

#[test]
fn finishing_does_not_succeed_without_effect_before_a_restarted_store_has_registered() {
    let (mut world, only) = (World::new(OLD, false, None), StoreId(1));
    assert_eq!(world.finish(), Ok(OLD));
    world.restart(only, Some(NEW));
    assert_eq!(world.finish(), Err(UpgradeRefusal::Unregistered(only)));
    assert!(world.join(only, NEW));
    assert_eq!(world.finish(), Ok(NEW));
}

#[test]
fn a_new_cluster_starts_at_its_release_unless_a_first_member_is_older() {
    assert_eq!(World::new(NEW, false, None).state.cluster_version(), NEW);
    for (member, is_automatic) in [(NEW, true), (OLD, false)] {
        let mut world = World::new(NEW, true, None);
        assert!(world.join(StoreId(50), member));
        world.elect(StoreId(1));
        assert_eq!((world.state.cluster_version(), world.state.finishes_automatically()), (OLD, is_automatic));
    }
}

#[test]
fn a_member_that_registered_with_an_old_leader_prevents_an_automatic_finish() {
    let mut world = World::new(NEW, true, None);
    // An old leader stores the member's record, and leaves the settings record (key 09) as it is.
    let settings = world.engine.view().get(RECORD_CF, &[0x09]).unwrap().unwrap();
    assert!(world.join(StoreId(50), OLD));
    let mut batch = WriteBatch::new();
    batch.put(RECORD_CF, &[0x09], &settings);
    world.engine.write(&batch, true).unwrap();
    world.elect(StoreId(1));
    assert!(!world.state.finishes_automatically());
    assert!(world.join(StoreId(50), NEW));
    world.elect(StoreId(1));
    assert!(!world.state.finishes_automatically());
}

#[test]
fn a_new_cluster_of_two_releases_waits_for_an_administrator() {
    for (founder, member) in [(Version::CURRENT, NEW), (NEW, Version::CURRENT)] {
        let mut world = World::new(founder, true, None);
        assert!(world.join(StoreId(50), member));
        for id in [StoreId(1), StoreId(50)] {
            world.restart(id, Some(Version::CURRENT));
            assert!(world.join(id, Version::CURRENT) && !world.state.finishes_automatically());
        }
        assert_eq!(world.finish(), Ok(Version::CURRENT));
    }
}

#[test]
fn an_upgrade_to_this_release_is_finished_from_every_cluster_version() {
    for earlier in [OLD, NEW, Version::new(0, 4)] {
        let mut world = World::new(earlier, false, None);
        world.restart(StoreId(1), Some(Version::CURRENT));
        assert!(world.join(StoreId(1), Version::CURRENT));
        assert_eq!(world.state.cluster_version(), earlier);
        assert_eq!(world.finish(), Ok(Version::CURRENT));
    }
}

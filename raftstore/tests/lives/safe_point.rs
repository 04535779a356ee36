//! Lives in which the safe point is raised store by store, and never through a log. Once all members have listed a
//! region as idle, whoever serves any of its keys has the safe point, after any crash, split, merge or snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_proto::kvrpcpb::IdleReplica;
use nokv_proto::metapb::{Peer, Region};
use nokv_raftstore::{MemberChange, PeerId, RegionExt as _, StoreId};

use super::check::overlap;
use super::{Life, STEPS};

#[derive(Default)]
struct Model {
    /// Members that need not list a region: more than none is a bug.
    excused: usize,
    /// Regions, and the safe points that their keys have.
    promised: Vec<(Region, u64)>,
}

impl Model {
    /// Asks the stores while life goes on. The fourth is mostly left out, so that only snapshots can tell it.
    fn raise(&mut self, life: &mut Life, number: u64) -> Result<(), String> {
        let mut lists = BTreeMap::new();
        for store in 1..=if life.random.u8(..4) == 0 { 4 } else { 3 } {
            if !life.down.contains(&store) {
                let handle = &life.cluster.node(store).handle;
                handle.store_safe_point(number).expect("a sound disk");
                lists.insert(store, handle.idle_replicas().1);
            }
            if life.random.bool() {
                self.step(life)?;
            }
        }
        let position = |it: &IdleReplica| (it.region_id, it.term, it.index);
        for leader in lists.values().flatten() {
            let Some(region) = &leader.region else { continue };
            let differs = |peer: &&Peer| {
                lists.get(&peer.store_id).into_iter().flatten().all(|it| position(it) != position(leader))
            };
            if region.peers.iter().filter(differs).count() <= self.excused {
                self.promised.push((region.clone(), number));
            }
        }
        Ok(())
    }

    fn step(&self, life: &mut Life) -> Result<(), String> {
        life.act();
        let ms = life.random.u64(0..400);
        life.pass(Duration::from_millis(ms))?;
        for node in life.cluster.up() {
            let has = node.handle.safe_point();
            for served in node.handle.regions().iter().filter(|status| status.lease_ms > 0) {
                let mut higher = self.promised.iter().filter(|(_, number)| has < *number);
                if let Some(promise) = higher.find(|(region, _)| overlap(region.range(), served.state.region.range())) {
                    return Err(format!("store {} serves with safe point {has} after {promise:?}", node.store));
                }
            }
        }
        Ok(())
    }
}

/// Returns the number of promises.
fn live(seed: u64, excused: usize) -> Result<usize, String> {
    let (mut life, mut model) = (Life::begin(seed), Model { excused, ..Model::default() });
    life.pass(Duration::from_secs(3))?;
    for step in 0..STEPS as u64 {
        if step % 20 == 0 {
            model.raise(&mut life, step + 1)?;
        }
        model.step(&mut life)?;
    }
    Ok(model.promised.len())
}

#[test]
fn no_later_leader_lacks_the_safe_point_of_an_idle_region() {
    let promises = (0..24).map(|seed| live(seed, 0).unwrap_or_else(|error| panic!("seed {seed}: {error}")));
    assert!(promises.sum::<usize>() > 100);
}

#[test]
fn a_safe_point_that_misses_one_member_is_found() {
    let found = (0..24).find_map(|seed| live(seed, 1).err()).expect("the bug is found");
    assert!(found.contains("serves with safe point"), "{found}");
}

#[test]
fn a_stores_safe_point_survives_a_power_cut_and_reaches_a_new_member() {
    let Life { mut cluster, .. } = Life::begin(0);
    for store in 1..=3 {
        for number in [50, 40] {
            cluster.node(store).handle.store_safe_point(number).expect("a sound disk");
        }
        cluster.crash(store, 0);
        cluster.start(store);
    }
    let leader = cluster.elect(1);
    let learner = MemberChange::AddLearner { store: StoreId(4), peer: PeerId(14) };
    let _added = cluster.node(leader).change_members(1, vec![learner], true);
    cluster.run(Duration::from_secs(3));
    cluster.crash(4, 0);
    cluster.start(4);
    assert_eq!(cluster.up().map(|node| node.handle.safe_point()).collect::<Vec<_>>(), [50; 4]);
}

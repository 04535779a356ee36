//! Sharded spaces that receive ascending keys: the stores' shares of the writes, the data that a new store takes, and
//! the regions that remain after a drop.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use nokv_placement::regions::{Flow, RegionInfo, Report, ScanBounds};
use nokv_placement::schedule::ShardedSpace;
use nokv_placement::state::{Command, Settings};
use nokv_raftstore::StoreId;

use crate::simulation::world::{MIB, World};

const SHARDS: u8 = 32;

fn space(id: usize) -> ShardedSpace {
    let bound = |shard| Bytes::from([format!("s{id:04}").as_bytes(), &[shard]].concat());
    ShardedSpace { name: format!("space {id}"), account: 0, bounds: (0..=SHARDS).map(bound).collect() }
}

/// A cluster with default settings and one empty region. With as many zones as stores, labels restrict nothing.
fn cluster(stores: u64, zones: u64, seed: u64) -> World {
    let mut world = World::new(stores, 1, zones, seed);
    let location_labels = vec!["zone".to_owned()];
    world.decide(Command::PutSettings(Settings { location_labels, ..Settings::initial() }));
    let only = World::as_it_is(world.state.regions().iter().next().unwrap());
    world.report(Report { size_bytes: 0, flow: Flow::default(), ..only });
    world
}

impl World {
    /// Runs until no operator has been in flight for longer than the cooldown.
    fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..2_000 {
            self.tick();
            // A real leader reports a step in a heartbeat, which also advances its operator.
            for id in self.scheduler.operators().map(|operator| operator.region).collect::<Vec<_>>() {
                self.scheduler.on_region(&self.state, id, self.now_ms, &mut || None);
            }
            quiet = if self.scheduler.operators().next().is_none() { quiet + 1 } else { 0 };
            if quiet > 40 {
                return;
            }
        }
        panic!("it does not come to rest: {:?}", self.scheduler.operators().next());
    }

    /// The region that takes the next key of a shard.
    fn last_region(&self, space: &ShardedSpace, shard: u8) -> &RegionInfo {
        self.state.regions().holding(&[&space.bounds[usize::from(shard)][..], b"\xff"].concat()).unwrap()
    }

    /// Appends to every shard. A region that has become large leaves half of its data behind.
    fn append(&mut self, space: &ShardedSpace, round: u8) {
        for shard in 0..SHARDS {
            let info = self.last_region(space, shard);
            let (id, size_bytes) = (info.id(), info.size_bytes + 6 * MIB);
            self.report(Report { size_bytes, ..World::as_it_is(info) });
            if size_bytes > 96 * MIB {
                self.split_at(id, &[&space.bounds[usize::from(shard)][..], &[round]].concat());
            }
        }
    }

    /// The writes that the busiest store leads, as a multiple of an even share.
    fn busiest(&self, space: &ShardedSpace) -> f64 {
        let mut led = BTreeMap::<StoreId, u32>::new();
        (0..SHARDS).for_each(|it| *led.entry(self.last_region(space, it).leader_store().unwrap()).or_default() += 1);
        f64::from(led.into_values().max().unwrap()) * self.state.stores_up().count() as f64 / f64::from(SHARDS)
    }

    fn regions_of(&self, space: &ShardedSpace) -> Vec<&RegionInfo> {
        let (start, end) = (space.bounds[0].clone(), space.bounds[usize::from(SHARDS)].clone());
        self.state.regions().scan(&ScanBounds { start, end, limit: 0 })
    }
}

#[test]
fn ascending_keys_are_spread_over_five_stores_and_a_sixth_takes_only_its_share() {
    // From four shards in a region to four regions in a shard.
    for rounds in [1, 5, 11, 17, 21, 33] {
        let (mut world, space) = (cluster(5, 6, rounds.into()), space(1));
        world.scheduler.add_sharded_space(&space);
        world.settle();
        assert_eq!(world.regions_of(&space).len(), 5);
        assert!(world.busiest(&space) <= 1.25, "{rounds} rounds: {}", world.busiest(&space));
        for round in 0..rounds {
            world.append(&space, round);
            world.settle();
            assert!(world.busiest(&space) <= 1.5, "round {round} of {rounds}: {}", world.busiest(&space));
        }
        let regions = world.regions_of(&space);
        let total: u64 = regions.iter().map(|info| 3 * info.size_bytes).sum();
        let before: Vec<Report> = regions.into_iter().map(World::as_it_is).collect();
        world.join(6);
        world.settle();
        let moved = |info: &RegionInfo| {
            let then = before.iter().rfind(|then| then.region.start_key <= info.region.start_key).unwrap();
            let is_new = |store| then.region.peers.iter().all(|peer| peer.store_id != store);
            info.voters().filter(|peer| is_new(peer.store_id)).count() as u64 * info.size_bytes
        };
        let moved: u64 = world.regions_of(&space).into_iter().map(moved).sum();
        println!("{rounds} rounds: {} % of the data was moved", moved * 100 / total);
        assert!(total / 10 <= moved && moved <= total / 4, "{rounds} rounds: {moved} of {total} bytes were moved");
        // Seven of the 32 shards.
        assert!(world.busiest(&space) <= 1.32, "{rounds} rounds: {}", world.busiest(&space));
    }
}

#[test]
fn each_of_many_spaces_is_even_and_replicas_stay_in_different_zones() {
    let mut world = cluster(9, 3, 5);
    let spaces: Vec<ShardedSpace> = (0..12).map(space).collect();
    spaces.iter().for_each(|space| assert!(world.scheduler.add_sharded_space(space)));
    world.settle();
    for space in &spaces {
        assert!(world.busiest(space) <= 1.25, "{}: {}", space.name, world.busiest(space));
    }
    for info in world.state.regions().iter() {
        assert_eq!(info.voters().map(|peer| peer.store_id % 3).collect::<BTreeSet<_>>().len(), 3, "{info:?}");
    }
    let leaders = (1..=9).map(|store| world.state.regions().on_store(StoreId(store)).leaders.len());
    let (most, mean) = (leaders.max().unwrap(), world.state.regions().len() / 9);
    assert!(most * 4 <= mean * 5, "a store leads {most} regions, against a mean of {mean}");
}

#[test]
fn empty_shards_are_merged_only_after_the_drop() {
    let (mut world, space) = (cluster(5, 6, 1), space(1));
    let wait_two_hours = |world: &mut World| (0..720).for_each(|_| world.tick());
    world.scheduler.add_sharded_space(&space);
    world.settle();
    let ids = |world: &World| world.regions_of(&space).iter().map(|info| info.id()).collect::<Vec<_>>();
    let before = ids(&world);
    wait_two_hours(&mut world);
    assert_eq!(ids(&world), before);
    world.scheduler.remove_sharded_space(&space.bounds[0]);
    (0..4).for_each(|_| wait_two_hours(&mut world));
    assert_eq!(world.state.regions().len(), 1);
}

#[test]
fn the_number_of_spaces_is_limited() {
    let mut world = cluster(3, 3, 1);
    assert!((0..1_000).all(|id| world.scheduler.add_sharded_space(&space(id))));
    assert!(!world.scheduler.add_sharded_space(&space(1_000)));
    assert!(world.scheduler.add_sharded_space(&space(0)), "a known one is known again");
}

#[test]
fn an_account_gets_a_place_back_only_when_the_regions_are_merged() {
    let mut world = cluster(3, 3, 1);
    let of = |account, id| ShardedSpace { account, ..space(id) };
    world.scheduler.add_sharded_space(&of(1, 0));
    world.settle();
    world.scheduler.remove_sharded_space(&space(0).bounds[0]);
    world.tick();
    let added = (1..100).filter(|id| world.scheduler.add_sharded_space(&of(1, *id))).count();
    assert_eq!(added, 63);
    assert!(world.scheduler.add_sharded_space(&of(2, 100)));
    (1..=100).for_each(|id| world.scheduler.remove_sharded_space(&space(id).bounds[0]));
    (0..2_880).for_each(|_| world.tick());
    assert_eq!((1..100).filter(|id| world.scheduler.add_sharded_space(&of(1, *id))).count(), 64);
}

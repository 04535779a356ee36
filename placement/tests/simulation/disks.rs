//! Stores whose disks are small, full or slow, and stores that restart. A disk frees the space of a replica only some
//! minutes after it has left, and other programs write to it too.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use nokv_engine::failpoint;
use nokv_placement::schedule::space_failpoints::{FILL_SMALL_DISKS, FORGET_UNRECLAIMED_SPACE, LEAD_ON_FULL_STORES};
use nokv_placement::schedule::{Kind, Scheduler, StoreReport};
use nokv_placement::state::{Command, Settings};
use nokv_raftstore::{RegionId, StoreId};

use super::world::{MIB, World};

const GIB: u64 = 1 << 30;
/// As on a large disk, the reserve is a small share, and equals `enough-free-mib`.
const RESERVE: u64 = 64 * MIB;
const RECLAIM_TICKS: usize = 18;

#[derive(Default)]
struct Disk {
    bytes: u64,
    of_others: u64,
    recent_loads: VecDeque<u64>,
    sync_ms: u64,
}

impl Disk {
    fn free(&self) -> u64 {
        self.bytes.saturating_sub(self.of_others + self.recent_loads.iter().max().unwrap())
    }
}

struct Cluster {
    world: World,
    disks: BTreeMap<u64, Disk>,
}

impl Cluster {
    fn balanced(stores: u64, regions: u64, seed: u64) -> Self {
        let mut world = World::new(stores, regions, 100, seed);
        let settings = Settings { hot_bytes_min: 0, free_bytes_enough: RESERVE, ..world.state.settings().clone() };
        world.decide(Command::PutSettings(settings));
        let disks = (1..=stores).map(|id| (id, Disk { bytes: regions * 70 * MIB, ..Disk::default() })).collect();
        let mut cluster = Cluster { world, disks };
        cluster.run(if stores > 3 { 80 } else { 1 });
        cluster
    }

    fn disk(&mut self, store: u64) -> &mut Disk {
        self.disks.get_mut(&store).unwrap()
    }

    fn load(&self, store: u64) -> u64 {
        self.world.state.regions().on_store(StoreId(store)).load_bytes
    }

    fn leaders(&self, store: u64) -> usize {
        self.world.state.regions().on_store(StoreId(store)).leaders.len()
    }

    /// Another program leaves this share of a disk free.
    fn fill(&mut self, store: u64, free_percent: u64) {
        let disk = self.disk(store);
        disk.of_others += disk.free() - disk.bytes * free_percent / 100;
    }

    fn run(&mut self, ticks: usize) {
        (0..ticks).for_each(|_| _ = self.tick());
    }

    /// One tick, and the transfers that follow without another. Returns the number of their round trips.
    fn tick(&mut self) -> usize {
        let world = &mut self.world;
        for (id, disk) in &mut self.disks {
            disk.recent_loads.push_front(world.state.regions().on_store(StoreId(*id)).load_bytes);
            disk.recent_loads.truncate(RECLAIM_TICKS);
            let report = StoreReport {
                capacity_bytes: disk.bytes,
                available_bytes: if disk.free() < RESERVE { 0 } else { disk.free() },
                slow_score: StoreReport::slow_score_of(Duration::from_millis(disk.sync_ms)),
                ..StoreReport::default()
            };
            world.reports.insert(StoreId(*id), report);
        }
        world.tick();
        let is_over = |_: &usize| {
            let transfers = world.scheduler.operators().filter(|it| it.kind == Kind::Leader);
            let regions: Vec<RegionId> = transfers.map(|it| it.region).collect();
            regions.iter().chain(&regions).for_each(|id| world.beat(*id));
            world.now_ms += 1;
            world.scheduler.resume(&world.state, world.now_ms, &mut || None);
            regions.is_empty()
        };
        (0..1_000).find(is_over).expect("the transfers end")
    }

    fn split_one(&mut self) {
        let at = self.world.random.usize(1..500);
        let info = self.world.state.regions().iter().nth(at).unwrap();
        let (id, middle) = (info.id(), [&info.bounds().0[..], &[0x80]].concat());
        if middle[..] < info.bounds().1[..] && self.world.scheduler.operator(id).is_none() {
            self.world.split_at(id, &middle);
        }
    }
}

/// Returns the first rule that is broken.
fn unequal_disks(seed: u64) -> Result<(), &'static str> {
    let rule = |holds: bool, name| holds.then_some(()).ok_or(name);
    let mut cluster = Cluster::balanced(6, 600, seed);
    cluster.world.join(7);
    cluster.disks.insert(7, Disk { bytes: 6 * GIB, ..Disk::default() });
    for tick in 0..80 {
        cluster.tick();
        cluster.split_one();
        rule(cluster.disk(7).free() >= 6 * GIB / 10, "a small disk keeps its free space")?;
        if tick == 8 {
            // Another node leads placement.
            cluster.world.scheduler = Scheduler::new(cluster.world.now_ms, seed);
            cluster.world.moves = Default::default();
        }
    }
    rule(cluster.load(7) > 4 * GIB, "a small disk is used")?;

    let (before, percent) = (cluster.load(2), cluster.disk(2).bytes / 100);
    cluster.fill(2, 7);
    for _ in 0..70 {
        cluster.tick();
        rule(cluster.load(2) + 5 * percent > before, "no more leaves than is needed")?;
    }
    rule(cluster.disk(2).free() >= 10 * percent, "a disk that is short gets its free space back")?;

    cluster.fill(3, 0);
    cluster.tick();
    rule(cluster.leaders(3) == 0, "a full store leads nothing")?;
    cluster.run(120);
    rule(cluster.disk(3).free() >= 10 * percent && cluster.leaders(3) > 0, "a full store recovers")?;
    let loads = [1, 4, 5, 6].map(|store| cluster.load(store));
    rule(loads.iter().all(|load| load.abs_diff(loads[0]) < loads[0] / 20), "the other stores are even")?;
    let ended = cluster.world.scheduler.counts().clone();
    cluster.world.now_ms += 2 * 3_600_000;
    cluster.run(10);
    rule(*cluster.world.scheduler.counts() == ended && cluster.world.unhealthy() == 0, "it comes to rest")
}

#[test]
fn small_and_full_disks_are_relieved() {
    assert_eq!([1, 2, 3].map(unequal_disks), [Ok(()); 3]);
}

#[test]
fn planted_bugs_are_found() {
    for (bug, rule) in [
        (FILL_SMALL_DISKS, "a small disk keeps its free space"),
        (FORGET_UNRECLAIMED_SPACE, "no more leaves than is needed"),
        (LEAD_ON_FULL_STORES, "a full store leads nothing"),
    ] {
        failpoint::set(Some(bug));
        let found = unequal_disks(1);
        failpoint::set(None);
        assert_eq!(found, Err(rule), "{bug}");
    }
}

#[test]
fn stores_on_one_nearly_full_disk_are_balanced() {
    let mut world = World::new(6, 600, 6, 1);
    let report = StoreReport { capacity_bytes: 1_000 * GIB, available_bytes: 30 * GIB, ..StoreReport::default() };
    world.reports = (1..=6).map(|id| (StoreId(id), report)).collect();
    assert!(world.spread().data > 20.0);
    (0..100).for_each(|_| world.tick());
    assert!(world.spread().data < 5.0, "{:?}", world.spread());
}

#[test]
fn growth_leaders_return_after_one_tick_in_a_rolling_restart() {
    for regions in [160, 1_600] {
        let mut cluster = Cluster::balanced(3, regions, 1);
        for store in [1, 2, 3, 3] {
            cluster.world.die(StoreId(store));
            cluster.world.join(store);
            let (round_trips, leaders) = (cluster.tick(), cluster.leaders(store));
            println!("{regions} regions: {leaders} leaders back after one tick and {round_trips} round trips");
            assert!(leaders as u64 >= regions * 5 / 16 && round_trips <= leaders / 8 + 3);
        }
    }
}

#[test]
fn growth_leaders_leave_a_full_store_after_one_tick_even_if_balancing_is_paused() {
    for regions in [24, 240] {
        let mut cluster = Cluster::balanced(4, regions, 1);
        let paused = Settings { balance_paused: true, ..cluster.world.state.settings().clone() };
        cluster.world.decide(Command::PutSettings(paused));
        assert!(cluster.leaders(4) > 0);
        cluster.fill(4, 0);
        cluster.tick();
        assert_eq!(cluster.leaders(4), 0);
    }
}

#[test]
fn a_store_is_slow_only_in_comparison() {
    let mut cluster = Cluster::balanced(3, 30, 1);
    for (sync_ms, leads) in [
        ([200, 200, 200], true),
        ([1, 200, 200], true),
        ([1, 1, 1], true),
        ([1, 1, 40], true),
        ([1, 1, 60], false),
        ([1, 1, 40], false),
        ([1, 1, 20], true),
        ([30, 30, 100], true),
        ([30, 30, 9_000], false),
    ] {
        (1..).zip(sync_ms).for_each(|(store, ms)| cluster.disk(store).sync_ms = ms);
        cluster.run(2);
        assert_eq!([1, 2, 3].map(|store| cluster.leaders(store) > 0), [true, true, leads], "{sync_ms:?}");
    }
}

#[test]
fn a_slow_store_leads_if_the_others_are_full() {
    let mut cluster = Cluster::balanced(3, 30, 1);
    cluster.disk(3).sync_ms = 200;
    cluster.fill(1, 0);
    cluster.tick();
    assert_eq!(cluster.leaders(2), 30);
    cluster.fill(2, 0);
    cluster.tick();
    assert_eq!(cluster.leaders(3), 30);
}

#[test]
fn leaders_leave_a_store_that_alone_cannot_keep_up_with_its_writes() {
    let mut cluster = Cluster::balanced(3, 30, 1);
    let mut leaders_of_first = |pressures: [u32; 3]| {
        for _ in 0..40 {
            let World { scheduler, now_ms, .. } = &mut cluster.world;
            (1..).zip(pressures).for_each(|(id, percent)| scheduler.on_store_pressure(StoreId(id), percent, *now_ms));
            cluster.tick();
        }
        cluster.leaders(1)
    };
    assert!(leaders_of_first([80, 80, 80]) > 0 && leaders_of_first([100, 80, 80]) > 0, "no store would do better");
    assert!(leaders_of_first([80, 0, 0]) > 0);
    assert_eq!([[100, 0, 0], [50, 0, 0]].map(&mut leaders_of_first), [0, 0]);
    assert!(leaders_of_first([0, 0, 0]) > 0);
}

#[test]
fn leaders_stay_while_the_pressure_of_equally_slow_stores_alternates() {
    let mut cluster = Cluster::balanced(3, 30, 1);
    let (began_ms, leaders) = (cluster.world.now_ms, cluster.leaders(1));
    while cluster.world.now_ms < began_ms + 300_000 {
        let World { scheduler, now_ms, .. } = &mut cluster.world;
        let pressures = if (*now_ms - began_ms) / 10_000 % 3 == 1 { [100; 3] } else { [100, 0, 0] };
        (1..).zip(pressures).for_each(|(id, percent)| scheduler.on_store_pressure(StoreId(id), percent, *now_ms));
        cluster.tick();
        assert_eq!(cluster.leaders(1), leaders);
    }
}

//! Placement's rows of the growth suite: a zone is lost, and its replicas are made anew. The cost is that of the
//! dearest call, because a request that shares the scheduler's thread waits for it.

use std::collections::VecDeque;

use nokv_growth::{Cost, CountingAllocator, Meter};
use nokv_placement::regions::Report;
use nokv_placement::schedule::{Kind, Outcome, PLAN_ALL_LOST, StoreReport};
use nokv_placement::state::{Command, Settings};
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_raftstore::{PeerId, RegionId, StoreId};

use crate::simulation::world::{MIB, World};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// The server's intervals of rounds and ticks, and its largest batch of heartbeats.
const ROUND_MS: u64 = 100;
const TICK_MS: u64 = 2_000;
const BATCH: usize = 256;

/// The dearest of some calls.
#[derive(Default)]
struct Dearest {
    bytes: Vec<u64>,
    cpu_ms: u64,
}

impl Dearest {
    fn measure<R>(&mut self, call: impl FnOnce() -> R) -> R {
        let (began_ms, meter) = (cpu_ms(), Meter::start());
        let result = call();
        self.bytes.push(meter.stop(0).bytes);
        self.cpu_ms = self.cpu_ms.max(cpu_ms() - began_ms);
        result
    }

    /// Leaves out one call in a hundred: a queue doubles now and then.
    fn cost(mut self, what: &str) -> Cost {
        self.bytes.sort_unstable();
        let bytes = self.bytes[self.bytes.len() * 99 / 100];
        println!("  {what}: {} KiB allocated, at most {} ms of CPU", bytes >> 10, self.cpu_ms);
        Cost { bytes, ..Cost::default() }
    }
}

/// This thread's CPU time, where the system reports it. It is only printed.
fn cpu_ms() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|ns| ns.parse::<u64>().ok()).unwrap_or(0) / 1_000_000
}

/// Each region has a replica in each of three zones. The stores of one have been silent for too long.
fn without_a_zone(stores: u64, regions: u64) -> World {
    let mut world = World::new(stores, 0, 3, 1);
    world.decide(Command::PutSettings(Settings { location_labels: vec!["zone".to_owned()], ..Settings::initial() }));
    let key = |at: u64| if at.is_multiple_of(regions) { Vec::new() } else { at.to_be_bytes().to_vec() };
    for at in 0..regions {
        let peers = [1 + at % 2, 2 - at % 2, 3].map(|zone| Peer {
            id: world.fresh_id(),
            store_id: 3 * world.random.u64(..stores / 3) + zone,
            ..Peer::default()
        });
        let region = Region {
            id: 1 + at,
            start_key: key(at).into(),
            end_key: key(at + 1).into(),
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 2 }),
            peers: peers.into(),
            ..Region::default()
        };
        world.report(Report {
            region: region.into(),
            leader: Some(peers[0]),
            size_bytes: 96 * MIB,
            ..Report::default()
        });
    }
    world.dead = (3..=stores).step_by(3).map(StoreId).collect();
    world.now_ms = TICK_MS + world.state.settings().store_down_ms;
    world
}

/// Repairs all regions. Returns the dearest tick, round, and batch of heartbeats.
fn repair(stores: u64, regions: u64) -> [Cost; 3] {
    let mut world = without_a_zone(stores, regions);
    let [mut ticks, mut rounds, mut batches] = <[Dearest; 3]>::default();
    let (began_ms, mut fresh) = (world.now_ms, (1 << 40..).map(PeerId));
    let mut reporting: VecDeque<RegionId> = (1..=regions).map(RegionId).collect();
    while world.scheduler.counts().get(&(Kind::Repair, Outcome::Done)) < Some(&regions) {
        // Twice the time that moves of five rounds take, at 8 for each store or 256 for each round.
        let rounds_max = 50 + 2 * regions / (stores * 2 / 3 * 8 / 5).min(256);
        assert!(world.now_ms - began_ms < rounds_max * ROUND_MS, "too slow: {:?}", world.scheduler.counts());
        let World { scheduler, state, now_ms, dead, .. } = &mut world;
        if now_ms.is_multiple_of(TICK_MS) {
            let alive = (1..=stores).map(StoreId).filter(|store| !dead.contains(store));
            alive.for_each(|store| scheduler.on_store(store, StoreReport::default(), *now_ms));
            ticks.measure(|| scheduler.tick(state, *now_ms, &mut || fresh.next()));
        }
        rounds.measure(|| scheduler.resume(state, *now_ms, &mut || fresh.next()));
        reporting.extend(scheduler.operators().map(|operator| operator.region));
        while !reporting.is_empty() {
            batches.measure(|| reporting.drain(..BATCH.min(reporting.len())).for_each(|id| world.beat(id)));
        }
        world.now_ms += ROUND_MS;
    }
    assert!(world.dead.iter().all(|store| world.state.regions().on_store(*store).peers() == 0));
    assert!(world.state.regions().iter().all(|info| info.voters().count() >= 3));
    println!("{stores} stores repaired {regions} regions in {} simulated seconds", (world.now_ms - began_ms) / 1_000);
    [ticks.cost("tick"), rounds.cost("round"), batches.cost("heartbeats")]
}

/// Compares the costs at `regions` and at ten times as many.
fn check(stores: u64, regions: u64) {
    for (small, large) in repair(stores, regions).into_iter().zip(repair(stores, 10 * regions)) {
        assert!(!large.outgrows(&small), "{small:?} grows to {large:?}");
    }
}

#[test]
fn no_call_grows_with_the_regions_of_a_lost_zone() {
    check(90, 1_200);
}

#[test]
#[should_panic(expected = "grows to")]
fn a_tick_over_all_lost_regions_is_found() {
    nokv_engine::failpoint::set(Some(PLAN_ALL_LOST));
    check(90, 1_200);
}

#[test]
fn a_stale_report_does_not_visit_all_regions_that_it_spans() {
    let [small, large] = [100, 1_000].map(|regions| {
        let mut map = without_a_zone(3, regions).state.regions().clone();
        let region_epoch = Some(RegionEpoch { conf_ver: 1, version: 1 });
        let region = Region { id: u64::MAX, region_epoch, ..Region::default() }.into();
        let meter = Meter::start();
        map.take_in(Report { region, ..Report::default() }, 0).unwrap_err();
        meter.stop(0).bytes
    });
    assert_eq!(small, large);
}

#[test]
#[ignore = "it takes minutes and 2 GiB"]
fn a_thousand_stores_and_a_million_regions_lose_a_zone() {
    check(1_000, 100_000);
}

//! What three stores do for each write while 64 clients write to one region, or to many. Time is virtual, so every
//! count is the same in each run. `scripts/test.sh --test raftstore --nocapture write_costs` prints the counts.

use std::time::Duration;

use nokv_engine::{Cf, WriteBatch};
use nokv_raftstore::{Config, RegionExt as _};
use nokv_transport::memory::LinkFaults;

use crate::cluster::Cluster;

const CLIENTS: usize = 64;
/// Clients write for so many steps.
const STEPS: usize = 4_000;
const STEP: Duration = Duration::from_micros(100);
/// A client looks for its response once in so many steps, and the clients take turns.
const TURNS: usize = 16;
/// The round trip is that of one rack, for which a raft loop paces its batches.
const LINK_DELAY: Duration = Duration::from_micros(300);
const NAMES: [&str; 7] = ["messages", "frames", "syncs", "visits", "allocations", "iterations", "wake-ups"];

/// The settings of a node with two cores.
fn few_cores() -> Config {
    let (sync_interval, follower_lag_max) = (Duration::from_millis(5), Duration::from_millis(50));
    Config { entries_under_way_max: 1, sync_interval, follower_lag_max, ..Config::default() }
}

/// The sums over all stores, in the order of `NAMES`.
fn totals(cluster: &mut Cluster) -> [u64; 7] {
    let of_stores = cluster.up().map(|node| {
        let counts = &node.counts;
        [counts.messages, counts.frames, counts.syncs, node.parts.store.visits(), 0, counts.iterations, counts.wake_ups]
    });
    let of_thread = [0, 0, 0, 0, nokv_growth::allocations(), 0, 0];
    of_stores.fold(of_thread, |mut sums, counts| {
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
        sums
    })
}

/// Has the clients write to random regions, and fails if a count for each write is above its bound.
fn check(regions: u16, config: Config, bounds: [f64; 7]) {
    let starts: Vec<_> = (1..regions).map(u16::to_be_bytes).collect();
    let mut cluster = Cluster::new(3, &starts.iter().map(|start| &start[..]).collect::<Vec<_>>(), config);
    cluster.network.set_faults_everywhere(LinkFaults::delay(LINK_DELAY, LINK_DELAY));
    let leader = |region| {
        let store = cluster.elect(region);
        (store, cluster.node(store).state(region))
    };
    let leaders: Vec<_> = (1..=regions.into()).map(leader).collect();
    let mut random = fastrand::Rng::with_seed(7);
    let mut put = |cluster: &mut Cluster| {
        let (number, mut batch) = (random.u16(..regions), WriteBatch::new());
        let (store, state) = leaders.get(usize::from(number)).expect("every region has a leader");
        batch.put(Cf::Raw, &number.to_be_bytes(), &[7; 256]);
        cluster.node(*store).propose(state.region.id, state.term, state.region.epoch(), batch)
    };
    let (before, mut writes) = (totals(&mut cluster), 0);
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| put(&mut cluster)).collect();
    for step in 0..STEPS {
        cluster.run(STEP);
        for client in clients.iter_mut().skip(step % TURNS).step_by(TURNS) {
            if let Some(result) = client.try_recv().expect("every write gets a response") {
                assert_eq!(result, Ok(()));
                (*client, writes) = (put(&mut cluster), writes + 1);
            }
        }
    }
    let after = totals(&mut cluster);
    let costs = after.iter().zip(before).map(|(after, before)| (after - before) as f64 / f64::from(writes));
    let shown: Vec<_> = NAMES.iter().zip(costs.clone()).map(|(name, cost)| format!("{cost:.3} {name}")).collect();
    println!("{regions} regions, {writes} writes: {}", shown.join(", "));
    for ((name, cost), bound) in NAMES.iter().zip(costs).zip(bounds) {
        assert!(
            cost > 0.0 && cost <= bound,
            "a write to one of {regions} regions takes {cost:.3} {name}, over {bound}"
        );
    }
}

#[test]
fn on_one_region() {
    check(1, few_cores(), [0.1, 0.1, 0.1, 0.36, 13.0, 0.36, 0.36]);
}

#[test]
fn on_four_regions() {
    check(4, few_cores(), [0.36, 0.19, 0.14, 1.1, 21.0, 0.63, 0.63]);
}

#[test]
fn on_256_regions() {
    check(256, few_cores(), [2.45, 0.57, 0.38, 3.75, 76.0, 0.47, 0.47]);
}

#[test]
fn on_256_regions_without_deferred_followers() {
    check(256, Config { entries_under_way_max: 4, ..Config::default() }, [4.1, 2.15, 1.2, 4.4, 120.0, 1.2, 1.2]);
}

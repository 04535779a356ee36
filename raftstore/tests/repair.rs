//! Many regions get a new replica at once: snapshots follow one another without waiting for a tick, in the order in
//! which they were needed. Time is virtual, and a message takes a millisecond.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "a test may fail by panicking")]

use std::time::Duration;

use nokv_engine::Engine as _;
use nokv_raftstore::{Config, MemberChange};
use nokv_transport::{PeerId, StoreId};

use crate::cluster::Cluster;

const REGIONS: u64 = 40;
const MS: Duration = Duration::from_millis(1);

/// One store that leads all regions, and an empty second one.
fn cluster(config: Config) -> Cluster {
    let splits: Vec<[u8; 1]> = (1..REGIONS).map(|at| [at as u8]).collect();
    let mut cluster = Cluster::new(1, &splits.iter().map(|key| &key[..]).collect::<Vec<_>>(), config);
    for region in 1..=REGIONS {
        cluster.elect(region);
    }
    cluster.join(2);
    cluster
}

fn add_learner(cluster: &mut Cluster, region: u64) {
    let change = MemberChange::AddLearner { store: StoreId(2), peer: PeerId(1_000 + region) };
    let mut added = cluster.node(1).change_members(region, vec![change], false);
    cluster.stabilize();
    assert_eq!(added.try_recv(), Ok(Some(Ok(()))));
}

/// Runs for `ms` milliseconds; the regions in the order in which they appear on the second store.
fn arrivals(cluster: &mut Cluster, ms: u64) -> Vec<u64> {
    let mut order = Vec::new();
    for _ in 0..ms {
        cluster.run(MS);
        let new = (1..=REGIONS).filter(|region| !order.contains(region) && cluster.node(2).find(*region).is_some());
        let new: Vec<u64> = new.collect();
        order.extend(new);
    }
    order
}

#[test]
fn snapshots_wait_for_no_tick() {
    let mut cluster = cluster(Config { tick: Duration::from_millis(600), ..Config::default() });
    // Right behind a tick, so that the next one is far away.
    let next_tick = cluster.node(1).parts.store.next_tick();
    cluster.run(next_tick.since(nokv_raftstore::Clock::now(cluster.clock.as_ref())) + MS);
    (1..=REGIONS).for_each(|region| add_learner(&mut cluster, region));
    assert_eq!(arrivals(&mut cluster, 500).len() as u64, REGIONS);
    assert_eq!(cluster.node(1).snapshots_begun as u64, REGIONS, "none was sent twice");
}

#[test]
fn regions_are_served_in_turn() {
    let mut cluster = cluster(Config { snapshots_ready_max: 1, ..Config::default() });
    let mut order: Vec<u64> = (1..=REGIONS).collect();
    fastrand::Rng::with_seed(7).shuffle(&mut order);
    // The first one keeps the only view until all others wait for it.
    cluster.node(1).late_reports = Some(Vec::new());
    for region in &order {
        add_learner(&mut cluster, *region);
        cluster.run(4 * MS);
    }
    let late = cluster.node(1).late_reports.take().unwrap();
    cluster.node(1).report(late).unwrap();
    assert_eq!(arrivals(&mut cluster, 500), order);
}

#[test]
fn a_region_whose_snapshots_fail_keeps_no_other_waiting() {
    let mut cluster = cluster(Config { snapshots_ready_max: 1, ..Config::default() });
    cluster.node(1).flips_snapshots = true;
    (1..=REGIONS).for_each(|region| add_learner(&mut cluster, region));
    assert_eq!(arrivals(&mut cluster, 500), [0; 0]);
    assert!(cluster.node(1).snapshots_begun as u64 >= REGIONS, "each has had its turn");
    cluster.node(1).flips_snapshots = false;
    assert_eq!(arrivals(&mut cluster, 1_000).len() as u64, REGIONS);
}

#[test]
fn deferred_snapshots_arrive_once_the_disk_is_accepted() {
    let mut cluster = cluster(Config::default());
    cluster.node(2).handle.defer_snapshots();
    add_learner(&mut cluster, 1);
    assert_eq!(arrivals(&mut cluster, 500), [0; 0]);
    cluster.node(2).handle.set_isolated(false);
    assert_eq!(arrivals(&mut cluster, 5_000), [1]);
}

/// A follower that applies slowly may be sent the same snapshot with every heartbeat.
#[test]
fn snapshots_do_not_pile_up_behind_a_stalled_apply_loop() {
    let mut cluster = Cluster::new(3, &[], Config { log_entries_slack: 2, log_entries_max: 5, ..Config::default() });
    let leader = cluster.elect(1);
    let follower = leader % 3 + 1;
    let put = |cluster: &mut Cluster, value| {
        drop(cluster.node(leader).put(1, b"k", &[value]));
        cluster.run(200 * MS);
    };
    cluster.node(follower).stalled_tasks = Some(Vec::new());
    put(&mut cluster, 0);
    cluster.network.partition(StoreId(leader), StoreId(follower));
    (1..=40).for_each(|value| put(&mut cluster, value));
    cluster.network.heal();
    cluster.run(10_000 * MS);
    assert_eq!(cluster.node(follower).engine.imports().unwrap().len(), 2);

    let node = cluster.node(follower);
    let tasks = node.stalled_tasks.take().unwrap();
    let reports = node.apply(tasks).unwrap();
    node.report(reports).unwrap();
    cluster.run(2_000 * MS);
    assert_eq!(cluster.node(follower).value(b"k"), Some(vec![40]));
    assert_eq!(cluster.node(follower).engine.imports().unwrap(), [""; 0]);
}

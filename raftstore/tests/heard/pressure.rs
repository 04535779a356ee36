//! Engines that cannot keep up: a leader learns which store limits its region, and leads on unless
//! its followers would do better. The tests set the pressures directly.

use std::time::Duration;

use nokv_engine::{PressureCause, WritePressure};
use nokv_raftstore::Config;
use nokv_transport::StoreId;

use crate::cluster::Cluster;

/// Sets the pressures of the stores, and returns the bottleneck that `leader` then reports.
fn bottleneck(cluster: &mut Cluster, leader: u64, pressures: &[(u64, u8)]) -> Option<(u64, u8)> {
    for (store, percent) in pressures {
        cluster.node(*store).handle.note_write_pressure(WritePressure::new(*percent, PressureCause::Level0Files));
    }
    cluster.run(Duration::from_millis(500));
    let region = cluster.node(leader).state(1).region.clone();
    cluster.node(leader).handle.write_bottleneck(&region).map(|(store, percent)| (store.0, percent))
}

#[test]
fn the_leader_and_the_fastest_majority_limit_a_region() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let leader = cluster.elect(1);
    let (slow, fast) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    assert_eq!(bottleneck(&mut cluster, leader, &[(slow, 100)]), None, "one follower limits nothing");
    assert_eq!(bottleneck(&mut cluster, leader, &[(fast, 40)]), Some((fast, 40)));
    assert_eq!(bottleneck(&mut cluster, leader, &[(leader, 60)]), Some((leader, 60)));
    assert_eq!(bottleneck(&mut cluster, leader, &[(leader, 0), (fast, 0)]), None);

    cluster.crash(fast, 0);
    cluster.run(Duration::from_millis(10));
    cluster.node(leader).parts.store.unreachable(StoreId(fast));
    assert_eq!(bottleneck(&mut cluster, leader, &[]), Some((slow, 100)), "the majority needs the slow follower");
    cluster.start(fast);
    assert_eq!(bottleneck(&mut cluster, leader, &[]), None);
}

/// Stalls apply on the leader, and with `stalls_all` on its followers too. Returns whether the leader is replaced.
fn is_replaced(stalls_all: bool) -> bool {
    let mut cluster = Cluster::new(3, &[], Config { apply_backlog_bytes_max: 1_000, ..Config::default() });
    let leader = cluster.elect(1);
    let stalled: Vec<_> = (1..=3).filter(|store| stalls_all || *store == leader).map(|store| (store, 100)).collect();
    bottleneck(&mut cluster, leader, &stalled);
    let term = cluster.node(leader).state(1).term;
    stalled.iter().for_each(|(store, _)| cluster.node(*store).stalled_tasks = Some(Vec::new()));
    let _write = cluster.node(leader).put(1, b"key", &[7; 2_000]);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.node(leader).value(b"key"), None);
    cluster.up().any(|node| node.state(1).term > term) || cluster.leader(1) != Some(leader)
}

#[test]
fn a_leader_that_cannot_apply_is_replaced_only_if_its_followers_can() {
    assert_eq!([true, false].map(is_replaced), [false, true]);
}

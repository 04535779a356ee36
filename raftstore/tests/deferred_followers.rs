//! Messages that a store saves while it has writes: appends to followers that no quorum needs, and heartbeats.
//! `testscripts/` has the deferral within one region.

use std::time::Duration;

use nokv_raftstore::{Config, RegionId};

use crate::cluster::Cluster;

/// Three stores, of which store 1 leads four regions. The next tick is more than 80 ms away.
fn four_regions() -> Cluster {
    let config = Config { follower_lag_max: Duration::from_millis(50), ..Config::default() };
    let mut cluster = Cluster::new(3, &[&[2], &[3], &[4]], config);
    (1..=4).for_each(|region| cluster.node(1).parts.store.campaign_first(RegionId(region)).expect("a new group"));
    cluster.run(Duration::from_millis(410));
    cluster
}

/// Writes once to each region, in one iteration. Returns the milliseconds until all writes are applied.
fn write(cluster: &mut Cluster, regions: &[u8]) -> u32 {
    let mut writes: Vec<_> = regions.iter().map(|at| cluster.node(1).put((*at).into(), &[*at], b"value")).collect();
    let mut ms = 0;
    while !writes.is_empty() {
        cluster.run(Duration::from_millis(1));
        writes.retain_mut(|write| write.try_recv().expect("a response").map(|it| it.expect("a success")).is_none());
        ms += 1;
    }
    ms
}

/// The stores that have the last entry of `region`.
fn holders(cluster: &mut Cluster, region: u64) -> Vec<u64> {
    let last = cluster.node(1).status(region).last_index;
    cluster.up().filter(|node| node.status(region).last_index == last).map(|node| node.store.0).collect()
}

#[test]
fn single_writes_to_different_regions_are_deferred_for_a_bounded_time() {
    let mut cluster = four_regions();
    assert!(write(&mut cluster, &[1, 2]) <= 2);
    cluster.run(Duration::from_millis(30));
    assert_eq!([1, 2].map(|region| holders(&mut cluster, region)), [[1, 2]; 2]);
    cluster.run(Duration::from_millis(20));
    assert_eq!([1, 2].map(|region| holders(&mut cluster, region)), [[1, 2, 3]; 2]);
}

#[test]
fn a_late_follower_is_replaced_in_all_regions() {
    let mut cluster = four_regions();
    cluster.node(2).held = true;
    assert_eq!(write(&mut cluster, &[1, 2]), 12, "10 ms for store 2, and a round trip to store 3");
    assert_eq!(write(&mut cluster, &[3, 4]), 2);
}

#[test]
fn a_follower_is_not_late_with_an_entry_that_it_has_only_just_been_sent() {
    let mut cluster = four_regions();
    cluster.node(2).held = true;
    let _first = [1, 2].map(|region| cluster.node(1).put(region.into(), &[region], b"value"));
    cluster.run(Duration::from_micros(10_500));
    assert!(write(&mut cluster, &[1, 1]) <= 2);
    assert!(write(&mut cluster, &[3, 4]) <= 2, "store 2 is not needed again");
}

#[test]
fn appends_replace_heartbeats_and_nobody_campaigns() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    cluster.node(1).parts.store.campaign_first(RegionId(1)).expect("a new group");
    cluster.run(Duration::from_millis(450));
    let (term, tick) = (cluster.node(1).state(1).term, cluster.config.tick);
    let mut messages = |writes: u32, pause: Duration| {
        let before = cluster.node(1).counts.messages;
        for _ in 0..writes {
            let ms = write(&mut cluster, &[1]);
            cluster.run(pause - Duration::from_millis(ms.into()));
        }
        assert!(cluster.up().all(|node| node.state(1).term == term && node.state(1).leader.is_some()));
        cluster.node(1).counts.messages - before
    };
    assert_eq!(messages(20, tick), 2 * 20, "one append for each follower and write");
    assert!(messages(20, tick * 5) > 2 * 20, "heartbeats resume between writes");
}

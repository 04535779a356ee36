//! A region leaves all stores that an absent replica knows. The tests take the part of the node's task, which learns
//! from placement whom that replica should ask.

use std::time::Duration;

use nokv_raftstore::{Config, MemberChange};
use nokv_transport::{PeerId, RegionId, StoreId};

use crate::cluster::Cluster;

/// Longer than a replica takes to become stray.
const LONG: Duration = Duration::from_secs(25);
const STEP: Duration = Duration::from_secs(1);

/// Regions on stores 1 to 3, led by store 1, and the empty stores 4 and 5.
fn cluster(splits: &[&[u8]], hibernate_after_ticks: usize) -> Cluster {
    let config = Config { seed: 7, hibernate_after_ticks, follower_lag_max: Duration::ZERO, ..Config::default() };
    let mut cluster = Cluster::new(3, splits, config);
    cluster.join(4);
    cluster.join(5);
    for region in (1..).take(splits.len() + 1) {
        cluster.node(1).parts.store.campaign_first(RegionId(region)).expect("it may campaign");
        assert_eq!(cluster.elect(region), 1);
    }
    cluster.run(STEP);
    cluster
}

fn change(cluster: &mut Cluster, region: u64, change: MemberChange) {
    let leader = cluster.elect(region);
    let mut outcome = cluster.node(leader).change_members(region, vec![change], true);
    cluster.run(STEP);
    let outcome = outcome.try_recv();
    assert!(matches!(outcome, Ok(Some(Ok(())))), "{outcome:?}");
}

/// Adds voters on stores 4 and 5, and removes those on `gone`.
fn replace(cluster: &mut Cluster, region: u64, gone: &[u64]) {
    for store in [4, 5] {
        let (store, peer) = (StoreId(store), PeerId(region * 10 + store));
        change(cluster, region, MemberChange::AddLearner { store, peer });
        change(cluster, region, MemberChange::AddVoter { store, peer });
    }
    for store in gone {
        change(cluster, region, MemberChange::Remove(PeerId(region * 10 + store)));
    }
}

fn strays(cluster: &mut Cluster, store: u64) -> Vec<u64> {
    cluster.node(store).handle.stray_replicas().iter().map(|region| region.id).collect()
}

fn ask_all(cluster: &mut Cluster, store: u64, region: u64) {
    cluster.node(store).handle.ask_stores(RegionId(region), (1..=5).map(StoreId).collect());
    cluster.run(STEP);
}

/// Stores 1 and 2 are lost for good, and store 3 returns.
fn return_late(cluster: &mut Cluster) {
    cluster.crash(1, 0);
    cluster.crash(2, 0);
    cluster.start(3);
    cluster.run(LONG);
}

#[test]
fn a_removed_replica_is_told_by_members_that_it_never_knew() {
    let mut cluster = cluster(&[], 0);
    cluster.crash(3, usize::MAX);
    replace(&mut cluster, 1, &[3, 2]);
    return_late(&mut cluster);
    assert_eq!(strays(&mut cluster, 3), [1]);
    assert_eq!(strays(&mut cluster, 4), [0; 0]);
    ask_all(&mut cluster, 3, 1);
    assert!(cluster.node(3).find(1).is_none());
}

#[test]
fn a_removed_replica_is_told_by_the_stores_that_merged_its_region() {
    let mut cluster = cluster(&[b"m"], 0);
    cluster.crash(3, usize::MAX);
    replace(&mut cluster, 1, &[3, 2]);
    replace(&mut cluster, 2, &[3, 2]);
    let mut merged = cluster.node(1).merge(2, 1);
    cluster.run(STEP);
    assert!(matches!(merged.try_recv(), Ok(Some(Ok(())))));
    return_late(&mut cluster);
    assert_eq!(strays(&mut cluster, 3), [1, 2]);
    ask_all(&mut cluster, 3, 2);
    assert!(cluster.node(3).find(2).is_none());
}

#[test]
fn a_member_that_lags_is_not_sent_off() {
    let mut cluster = cluster(&[], 0);
    cluster.crash(3, usize::MAX);
    replace(&mut cluster, 1, &[2]);
    // Without these there is no majority, so store 3 learns nothing from a leader.
    cluster.crash(1, usize::MAX);
    cluster.crash(5, usize::MAX);
    cluster.start(3);
    cluster.run(LONG);
    for store in [3, 4] {
        assert_eq!(strays(&mut cluster, store), [1]);
        ask_all(&mut cluster, store, 1);
    }
    assert!(cluster.node(3).find(1).is_some() && cluster.node(4).find(1).is_some());
}

#[test]
fn a_hibernated_leader_is_stray_only_while_its_members_are_silent() {
    let mut cluster = cluster(&[], 20);
    cluster.run(LONG);
    assert!(cluster.node(1).status(1).is_hibernated);
    assert!((1..=3).all(|store| strays(&mut cluster, store).is_empty()));
    cluster.crash(2, 0);
    cluster.crash(3, 0);
    cluster.run(LONG);
    assert_eq!(strays(&mut cluster, 1), [1]);
}

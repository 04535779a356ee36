//! A safe point costs one sync for each store, however many idle regions there are, and holds as if each had logged it.
//! A region with an old lock or an absent member is not taken for idle.

use std::time::Duration;

use nokv_client::{Client, Error, GrpcRpc, Rpc as _, Timestamp};
use nokv_proto::kvrpcpb::{GcRequest, StoreGcStep};

use super::cluster::{Cluster, STORES, context};
use super::gc::{client, prewrite};

async fn until_hibernated(cluster: &Cluster) {
    while !STORES.iter().all(|store| cluster.node(*store).raftstore().regions().iter().all(|it| it.is_hibernated)) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn assert_refused_below(client: &Client, safe_point: Timestamp) {
    for key in ["0", "z"] {
        let read = client.get_at(key, Timestamp(safe_point.0 - 1)).await;
        assert!(matches!(&read, Err(Error::Refused { reason, .. }) if reason.contains("safe point")), "{read:?}");
    }
}

async fn assert_no_log_is_synced(regions: u64) {
    let mut cluster = Cluster::start_with_regions(regions).await;
    let library = client(&cluster);
    let syncs_of = |store: &u64| cluster.node(*store).raftstore().metrics().log_write(true).get_sample_count();
    let (mut syncs, mut safe_point) = (Vec::new(), Timestamp::ZERO);
    // An election on a busy machine syncs too, so the cheapest round counts.
    while syncs.last() != Some(&0) {
        assert!(syncs.len() < 10, "{regions} regions: {syncs:?} syncs of the Raft log");
        until_hibernated(&cluster).await;
        let before: u64 = STORES.iter().map(syncs_of).sum();
        safe_point = library.timestamp().await.unwrap();
        assert_eq!(library.collect_garbage(safe_point).await.unwrap().regions, regions);
        syncs.push(STORES.iter().map(syncs_of).sum::<u64>() - before);
    }
    println!("{regions} regions: {syncs:?} syncs of the Raft log");
    assert_refused_below(&library, safe_point).await;
    cluster.stop_node(1).await;
    assert_refused_below(&library, safe_point).await;
    cluster.start_node(1).await;
    assert_eq!(STORES.map(|store| cluster.node(store).raftstore().safe_point()), [safe_point.0; 3]);
    drop(library);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_safe_point_writes_to_no_idle_region() {
    assert_no_log_is_synced(3).await;
    assert_no_log_is_synced(30).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: scripts/check_long.sh safe-point"]
async fn a_safe_point_writes_to_none_of_thousands_of_regions() {
    assert_no_log_is_synced(300).await;
    assert_no_log_is_synced(3_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_locks_and_absent_members_are_not_overlooked() {
    let mut cluster = Cluster::start().await;
    let library = client(&cluster);
    prewrite(&cluster, 2, library.timestamp().await.unwrap().0, "y", "y").await;
    until_hibernated(&cluster).await;
    let first = library.timestamp().await.unwrap();
    let report = library.collect_garbage(first).await.unwrap();
    assert_eq!((report.regions, report.locks_rolled_back), (2, 1));

    let (rpc, address) = (GrpcRpc::default(), cluster.node(1).address().to_string());
    let nokv_store_step = StoreGcStep::Raise.into();
    let raise = |store, safe_point| GcRequest { context: Some(context(0, store)), safe_point, nokv_store_step };
    let misdirected = rpc.kv_gc(&address, raise(2, first.0 + 1)).await.unwrap();
    assert!(misdirected.region_error.unwrap().store_not_match.is_some());
    assert!(rpc.kv_gc(&address, raise(1, u64::MAX)).await.unwrap_err().to_string().contains("future"));
    assert_eq!(cluster.node(1).raftstore().safe_point(), first.0);

    cluster.stop_node(3).await;
    let second = library.timestamp().await.unwrap();
    assert_eq!(library.collect_garbage(second).await.unwrap().regions, 2);
    cluster.start_node(3).await;
    until_hibernated(&cluster).await;
    assert_eq!(cluster.node(3).raftstore().safe_point(), second.0);
    drop((library, rpc));
    cluster.stop().await;
}

//! Three nodes: leaders, followers that say who leads, handing over, and coming back.
//! Each test has its own nodes, on directories and ports of their own.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nokv_proto::kvrpcpb::{Context, GetRequest, RawGetRequest, RawPutRequest};
use nokv_proto::pdpb::RegionHeartbeatResponse;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_server::admin::RegionAdmin;
use nokv_server::pd_client::execute;
use nokv_transport::RegionId;
use tonic::transport::Endpoint;

use super::cluster::{Cluster, STORES, context};
use super::rig::{connect, key, text};
use crate::harness::until_async;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_say_who_leads() {
    let cluster = Cluster::start().await;
    let leader = cluster.put(1, "a", "1").await;
    for store in STORES.into_iter().filter(|store| *store != leader) {
        let mut client = connect(cluster.node(store).address()).await;
        loop {
            let request = GetRequest { context: Some(context(1, store)), key: key("a"), ..Default::default() };
            let error = client.kv_get(request).await.unwrap().into_inner().region_error.unwrap();
            let not_leader = error.not_leader.unwrap();
            assert_eq!(not_leader.region_id, 1);
            // A follower that has not heard of the election yet knows of no leader.
            if let Some(peer) = not_leader.leader {
                assert_eq!((peer.store_id, peer.id), (leader, leader * 100 + 1));
                break;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
    cluster.stop().await;
}

/// Writes at the leader until it has handed region 1 over. Returns the store that the refusal names, and its delay.
async fn refusal_during_a_transfer(cluster: &Cluster, agent: &str) -> (Option<u64>, Duration) {
    let leader = cluster.put(1, "a", "1").await;
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.node(leader).address())).unwrap();
    let mut client = TikvClient::new(endpoint.user_agent(agent).unwrap().connect().await.unwrap());
    loop {
        let put = RawPutRequest { context: Some(context(1, leader)), key: key("a"), ..Default::default() };
        let began = Instant::now();
        let transfer = cluster.node(leader).raftstore().transfer_leader(RegionId(1), None);
        let (response, _) = tokio::join!(client.raw_put(put), transfer);
        if let Some(refusal) = response.unwrap().into_inner().region_error.and_then(|error| error.not_leader) {
            assert_ne!(refusal.leader.map(|peer| peer.store_id), Some(leader));
            return (refusal.leader.map(|peer| peer.store_id), began.elapsed());
        }
    }
}

/// NoKV's Go client and the lock resolver of TiKV's Java client change stores only on a hint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_client_is_told_the_next_leader_during_a_transfer() {
    let cluster = Cluster::start().await;
    let (mut unnamed, mut named) = (0, 0);
    while unnamed < 5 || named < 5 {
        unnamed += usize::from(refusal_during_a_transfer(&cluster, "app").await.0.is_none());
        match refusal_during_a_transfer(&cluster, "grpc-go/1.63.2").await {
            (Some(_), _) => named += 1,
            // A slow machine can only add to the delay.
            (None, delay) => assert!(delay >= Duration::from_millis(100), "the store did not wait: {delay:?}"),
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_hands_its_regions_over_and_comes_back() {
    let mut cluster = Cluster::start().await;
    cluster.put(1, "a", "1").await;
    cluster.put(2, "n", "1").await;
    // Two stores were enough for that. A successor stays in office only if the third has joined.
    cluster.alike(1, &STORES).await;
    let leader = cluster.put(1, "a", "1").await;
    cluster.stop_node(leader).await;
    assert!(cluster.leader_of(1).is_some(), "another store leads already when the stop is done");
    cluster.put(1, "a", "2").await;
    cluster.put(2, "n", "2").await;
    cluster.start_node(leader).await;
    assert_eq!((cluster.get(1, "a").await, cluster.get(2, "n").await), ("2".to_owned(), "2".to_owned()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_reads_and_writes_are_answered_with_an_error() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.put(1, "a", "1").await;
    for store in STORES.into_iter().filter(|store| *store != leader) {
        cluster.stop_node(store).await;
    }
    let mut client = connect(cluster.node(leader).address()).await;
    let put = RawPutRequest { context: Some(context(1, leader)), key: key("a"), ..Default::default() };
    let refused = client.raw_put(put).await.unwrap().into_inner().region_error;
    assert!(refused.is_some());
    let get = || RawGetRequest { context: Some(context(1, leader)), key: key("a"), ..Default::default() };
    // Until its lease ends it may still read.
    while client.raw_get(get()).await.unwrap().into_inner().region_error.is_none() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let back = STORES.into_iter().find(|store| *store != leader).unwrap();
    cluster.start_node(back).await;
    cluster.put(1, "a", "3").await;
    assert_eq!(cluster.get(1, "a").await, "3");
    drop(client);
    cluster.stop().await;
}

/// Each read begins after its write was acknowledged, so none may miss it, wherever it is served.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_serve_reads_that_miss_nothing() {
    let cluster = Cluster::start().await;
    let mut clients = BTreeMap::new();
    for store in STORES {
        clients.insert(store, connect(cluster.node(store).address()).await);
    }
    let mut served_by_followers = 0;
    for attempt in 0..50 {
        let value = attempt.to_string();
        let leader = cluster.put(1, "a", &value).await;
        for (store, client) in &mut clients {
            let context = Context { replica_read: true, ..context(1, *store) };
            let answer = loop {
                let get = RawGetRequest { context: Some(context.clone()), key: key("a"), ..Default::default() };
                let answer = client.raw_get(get).await.unwrap().into_inner();
                // A replica that has not heard of the election yet, or one whose leader has just changed.
                if answer.region_error.is_none() {
                    break answer;
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            };
            assert_eq!(text(&answer.value), value, "attempt {attempt}, store {store}");
            served_by_followers += usize::from(*store != leader);
        }
    }
    assert!(served_by_followers > 0);
    // Keys of another region are refused as they are by the leader.
    let follower = STORES.into_iter().find(|store| cluster.leader_of(1) != Some(*store)).unwrap();
    let context = Some(Context { replica_read: true, ..context(1, follower) });
    let get = RawGetRequest { context, key: key("z"), ..Default::default() };
    let error = clients.get_mut(&follower).unwrap().raw_get(get).await.unwrap().into_inner().region_error.unwrap();
    assert!(error.key_not_in_region.is_some(), "{error:?}");
    drop(clients);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn placement_cannot_transfer_a_leader_to_a_node_that_has_stopped() {
    let mut cluster = Cluster::start().await;
    cluster.stop_node(3).await;
    until_async("the leader has missed store 3", async || {
        let raftstore = cluster.node(cluster.put(1, "a", "1").await).raftstore();
        let progress = raftstore.progress(RegionId(1)).await.unwrap_or_default();
        let Some(absent) = progress.iter().find(|it| it.peer.store_id == 3 && !it.active) else { return false };
        let mut step = RegionHeartbeatResponse { region_id: 1, ..Default::default() };
        step.transfer_leader.get_or_insert_default().peer = Some(absent.peer);
        let refusal = execute(&RegionAdmin::new(raftstore.clone(), None), step).await.unwrap_err();
        refusal.to_string().contains("store 3 is not following")
    })
    .await;
    cluster.stop().await;
}

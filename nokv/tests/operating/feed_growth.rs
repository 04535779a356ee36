//! Rows of the growth suite for the change feed: its start costs the same for each region, and its memory on a node
//! does not grow with the regions or with subscribers that stop reading.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use nokv::node::NodeOptions;
use nokv_client::{ChangeEvent, Client, GrpcRpc, Options, Rpc as _, ScanRange, Timestamp};
use nokv_growth::Meter;
use nokv_percolator::Key;
use nokv_proto::kvrpcpb::Context;
use nokv_proto::nokvpb::{FollowRequest, RegionAtRequest, SubscribeRequest};
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{GetMembersRequest, RequestHeader, SplitRegionsRequest};
use nokv_transport::StoreId;
use tempfile::TempDir;

use crate::harness::{Node, PATIENCE, reserved_address, until_async};

fn key(number: usize) -> String {
    format!("k{number:05}")
}

/// Gives each of the first keys a region that has a leader, and a value of `bytes`.
async fn fill(address: &str, client: &Client, regions: usize, bytes: usize) {
    let mut pd = PdClient::connect(format!("http://{address}")).await.unwrap();
    let cluster_id =
        pd.get_members(GetMembersRequest::default()).await.unwrap().into_inner().header.unwrap().cluster_id;
    let keys = Vec::from_iter((0..regions).map(|number| Key::encode(key(number).as_bytes()).into_encoded()));
    for keys in keys.chunks(128) {
        until_async("the split", async || {
            let header = Some(RequestHeader { cluster_id, ..Default::default() });
            let request = SplitRegionsRequest { header, split_keys: keys.to_vec(), ..Default::default() };
            pd.split_regions(request).await.is_ok_and(|split| split.get_ref().finished_percentage == 100)
        })
        .await;
    }
    for number in 0..regions {
        client.put(key(number), vec![7; bytes]).await.unwrap();
    }
}

/// The number of changed keys before the first resolved timestamp, and that timestamp.
async fn catch_up(client: &Client, prefix: &'static str, from: Timestamp) -> (usize, Timestamp) {
    let (mut changes, mut keys) = (client.changes(ScanRange::prefix(prefix), from), BTreeSet::new());
    loop {
        match changes.next().await.unwrap() {
            ChangeEvent::Change(change) => keys.insert(change.key.to_vec()),
            ChangeEvent::Resolved(resolved) => return (keys.len(), resolved),
            other => panic!("{other:?}"),
        };
    }
}

/// The bytes that a new client and a node, both on this thread, allocate to start a feed.
async fn cost_of_start(regions: usize) -> u64 {
    let (dir, address) = (TempDir::new().unwrap(), reserved_address());
    let mut options = NodeOptions::new(StoreId(1), dir.path(), address.clone());
    options.placement = Some(Default::default());
    // Regular turns would make the cost depend on the speed of the machine.
    options.resolved_ts_interval = Duration::from_secs(3_600);
    let log = slog::Logger::root(slog::Discard, slog::o!());
    let node = nokv::node::Node::start(options, log, Arc::new(|why| panic!("{why}"))).await.unwrap();
    let connect =
        || Client::connect_to_cluster([address.clone()], Options { deadline: PATIENCE, ..Options::default() });
    let client = connect();
    let from = client.put("a", "1").await.unwrap();
    fill(&address, &client, regions, 1).await;

    let meter = Meter::start();
    let first = catch_up(&connect(), "k", from).await;
    let cost = meter.stop(regions);
    assert_eq!(first.0, regions);
    catch_up(&client, "a", from).await;
    assert_eq!(catch_up(&client, "k", from).await, first, "a new subscription has caused a turn for other regions");
    drop(client);
    node.stop().await;
    cost.bytes
}

async fn start_is_linear(regions: usize) {
    let (small, large) = (cost_of_start(regions).await, cost_of_start(10 * regions).await);
    println!("start of a feed: {small} bytes for {regions} regions, {large} for ten times as many");
    assert!(large <= 15 * small);
}

#[tokio::test]
async fn the_start_of_a_feed_costs_the_same_for_each_region() {
    start_is_linear(20).await;
}

#[tokio::test]
#[ignore = "long: scripts/check_long.sh feed-start"]
async fn the_start_of_a_feed_costs_the_same_for_each_of_3000_regions() {
    start_is_linear(300).await;
}

async fn subscription(rpc: &GrpcRpc, node: &Node, number: usize, from: Timestamp) -> SubscribeRequest {
    let request = RegionAtRequest { key: Key::encode(key(number).as_bytes()).into_encoded() };
    let found = rpc.region_at(&node.address, request).await.unwrap();
    let region = found.region.unwrap();
    let context =
        Context { region_id: region.id, region_epoch: region.region_epoch, peer: found.leader, ..Context::default() };
    SubscribeRequest {
        context: Some(context),
        start_key: key(number).into(),
        end_key: key(number + 1).into(),
        from_ts: from.0,
    }
}

#[tokio::test]
async fn a_subscription_that_is_refused_leaves_the_others_of_its_stream_running() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &[]);
    let (client, rpc) = (node.client(), GrpcRpc::default());
    let good = subscription(&rpc, &node, 0, client.put("a", "1").await.unwrap()).await;
    let reversed = SubscribeRequest { end_key: "a".into(), ..good.clone() };
    let requests = [(1, good), (2, reversed.clone())].map(|(id, it)| FollowRequest { id, subscribe: Some(it) });
    let responses = rpc.follow(&node.address, stream::iter(requests).boxed());
    let mut updates = responses.flat_map(|response| stream::iter(response.unwrap().updates));
    let refused = updates.by_ref().filter(|update| std::future::ready(update.id == 2)).next().await.unwrap();
    assert_eq!((refused.response, refused.code), (None, i32::from(tonic::Code::InvalidArgument)));
    client.put(key(0), "1").await.unwrap();
    while updates.next().await.unwrap().response.unwrap().events.is_empty() {}
    let alone = rpc.subscribe(&node.address, 1, reversed).next().await.unwrap();
    assert_eq!(alone, Err(nokv_client::RpcError::Refused(refused.message)));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_memory_of_feeds_does_not_grow_with_regions_or_stalled_subscribers() {
    const REGIONS: usize = 96;
    let (dir, flags) = (TempDir::new().unwrap(), ["--response-memory-mib", "16", "--block-cache-mib", "8"]);
    let node = Node::start(dir.path(), &flags);
    let from = node.client().put("a", "1").await.unwrap();
    fill(&node.address, &node.client(), REGIONS, 1 << 20).await;
    tokio::task::spawn_blocking(move || node.stop()).await.unwrap();
    let node = Node::start(dir.path(), &flags);
    let (client, rpc, mut requests) = (node.client(), GrpcRpc::default(), Vec::new());
    for number in 0..REGIONS {
        client.get(format!("{}-absent", key(number))).await.unwrap();
        requests.push(subscription(&rpc, &node, number, from).await);
    }
    let peak_mib = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.split_whitespace().next().unwrap().parse::<usize>().unwrap() >> 10
    };
    // Resets the peak, which the start has raised.
    std::fs::write(format!("/proc/{}/clear_refs", node.id()), "5").unwrap();
    let before = peak_mib();
    let check = |what: &str| {
        println!("{what}: from {before} to {} MiB", peak_mib());
        assert!(peak_mib() < before + REGIONS * 3 / 4, "{what}");
    };
    assert_eq!(catch_up(&client, "k", from).await.0, REGIONS);
    check("one stream");

    let mut separate = stream::select_all(requests.iter().map(|it| rpc.subscribe(&node.address, 1, it.clone())));
    let mut events = 0;
    while events < REGIONS {
        let response = separate.next().await.unwrap().unwrap();
        assert_eq!(response.region_error, None);
        events += response.events.len();
    }
    check("a stream for each region");
    drop(separate);

    let requests = Vec::from_iter((0..).zip(requests).map(|(id, it)| FollowRequest { id, subscribe: Some(it) }));
    let mut stalled = Vec::from_iter((0..4).map(|_| rpc.follow(&node.address, stream::iter(requests.clone()).boxed())));
    futures_util::future::join_all(stalled.iter_mut().map(|responses| responses.next())).await;
    assert_eq!(catch_up(&client, "k0000", from).await.0, 10);
    check("stalled subscribers");
}

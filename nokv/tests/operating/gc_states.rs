//! Garbage collection as PD's newer clients drive it: barriers and named snapshots hold it back, and clients see both.
//! External timestamps lie in the past, and only rise.

use std::time::{Duration, Instant};

use nokv_proto::etcdserverpb::kv_client::KvClient;
use nokv_proto::etcdserverpb::{PutRequest, RangeRequest};
use nokv_proto::pdpb::*;
use tempfile::TempDir;

use crate::harness::{Node, get};

fn error(header: Option<ResponseHeader>) -> String {
    header.unwrap().error.map(|error| error.message).unwrap_or_default()
}

fn barrier(barrier_id: &str, barrier_ts: u64, ttl_seconds: i64) -> SetGcBarrierRequest {
    SetGcBarrierRequest { barrier_id: barrier_id.to_owned(), barrier_ts, ttl_seconds, ..Default::default() }
}

fn advance(target: u64) -> AdvanceTxnSafePointRequest {
    AdvanceTxnSafePointRequest { target, ..Default::default() }
}

#[tokio::test]
async fn barriers_and_snapshots_hold_the_safe_point_back() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--status-addr", "off", "--gc-life", "0"]);
    let stamp = |key| node.json(&["put", key, "1"])["commit_ts"].as_u64().unwrap();
    let (early, middle) = (stamp("a"), stamp("b"));
    let taken = node.json(&["snapshot", "create", "kept"])["timestamp"].as_u64().unwrap();
    let late = stamp("c");
    let mut pd = node.pd().await;

    let set = pd.set_gc_barrier(barrier("backup", middle, 600)).await.unwrap().into_inner();
    assert_eq!(set.new_barrier_info.unwrap().barrier_ts, middle);
    let advanced = pd.advance_txn_safe_point(advance(late)).await.unwrap().into_inner();
    assert_eq!((advanced.old_txn_safe_point, advanced.new_txn_safe_point), (0, middle));
    assert!(advanced.blocker_description.starts_with("backup"), "{}", advanced.blocker_description);
    let refused = pd.set_gc_barrier(barrier("late", early, 600)).await.unwrap().into_inner();
    assert!(error(refused.header).contains("below the safe point"));
    for wrong in [barrier("", late, 600), barrier("gc_worker", late, 600), barrier("x", late, 0)] {
        assert_ne!(error(pd.set_gc_barrier(wrong.clone()).await.unwrap().into_inner().header), "", "{wrong:?}");
    }

    let asked = GetGcStateRequest { include_global_gc_barriers: true, ..Default::default() };
    let global = SetGlobalGcBarrierRequest {
        barrier_id: "all".to_owned(),
        barrier_ts: late,
        ttl_seconds: i64::MAX,
        header: None,
    };
    pd.set_global_gc_barrier(global).await.unwrap();
    let state = pd.get_gc_state(asked).await.unwrap().into_inner();
    let gc_state = state.gc_state.unwrap();
    assert_eq!((gc_state.txn_safe_point, gc_state.gc_safe_point), (middle, middle));
    let names: Vec<&str> = gc_state.gc_barriers.iter().map(|barrier| barrier.barrier_id.as_str()).collect();
    assert_eq!(names, ["backup", "snapshot kept"]);
    assert_eq!(state.global_gc_barriers.unwrap().barriers[0].barrier_id, "all");

    let gone = DeleteGcBarrierRequest { barrier_id: "backup".to_owned(), ..Default::default() };
    let gone = pd.delete_gc_barrier(gone).await.unwrap().into_inner().deleted_barrier_info.unwrap();
    assert_eq!(gone.barrier_ts, middle);
    let advanced = pd.advance_txn_safe_point(advance(late)).await.unwrap().into_inner();
    assert_eq!(advanced.new_txn_safe_point, taken);
    assert!(advanced.blocker_description.starts_with("snapshot kept"), "{}", advanced.blocker_description);

    // The data's safe point follows; it cannot pass the transactions', and no keyspace has one of its own.
    let data = |target| AdvanceGcSafePointRequest { target, ..Default::default() };
    assert_eq!(pd.advance_gc_safe_point(data(taken)).await.unwrap().into_inner().new_gc_safe_point, taken);
    assert_ne!(error(pd.advance_gc_safe_point(data(late)).await.unwrap().into_inner().header), "");
    let keyspace_scope = Some(KeyspaceScope { keyspace_id: Some(0) });
    let own = AdvanceTxnSafePointRequest { keyspace_scope, ..advance(late) };
    assert!(error(pd.advance_txn_safe_point(own).await.unwrap().into_inner().header).contains("keyspace"));
    let unknown =
        GetGcStateRequest { keyspace_scope: Some(KeyspaceScope { keyspace_id: Some(9) }), ..Default::default() };
    assert!(error(pd.get_gc_state(unknown).await.unwrap().into_inner().header).contains("no keyspace 9"));
}

#[test]
fn tools_of_tikv_find_the_form_of_keys() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--status-addr", "127.0.0.1:0"]);
    let (status, page) = get(&node.status, "/config");
    assert_eq!((status, page.as_str()), (200, r#"{"storage":{"api-version":1}}"#));
}

#[tokio::test]
async fn an_external_timestamp_lies_in_the_past_and_rises() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--status-addr", "off"]);
    let now = node.json(&["put", "a", "1"])["commit_ts"].as_u64().unwrap();
    let mut pd = node.pd().await;
    let mut set = async |timestamp| {
        let request = SetExternalTimestampRequest { timestamp, ..Default::default() };
        error(pd.set_external_timestamp(request).await.unwrap().into_inner().header)
    };
    assert_eq!(set(now - 1).await, "");
    assert_eq!(set(now).await, "");
    assert!(set(now).await.contains("current value") && set(now - 1).await.contains("current value"));
    assert!(set(now + (1 << 40)).await.contains("future"));
    let read = node.pd().await.get_external_timestamp(GetExternalTimestampRequest::default()).await.unwrap();
    assert_eq!(read.into_inner().timestamp, now);
}

#[tokio::test]
async fn etcd_does_not_set_the_external_timestamp() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--status-addr", "off"]);
    node.json(&["put", "a", "1"]);
    let mut etcd = KvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let put = PutRequest { key: "external_timestamp".into(), value: u64::MAX.to_string().into(), ..Default::default() };
    let refused = etcd.put(put).await.unwrap_err();
    assert!(refused.message().contains("use SetExternalTimestamp"), "{refused:?}");
    let read = node.pd().await.get_external_timestamp(GetExternalTimestampRequest::default()).await.unwrap();
    assert_eq!(read.into_inner().timestamp, 0);
}

#[tokio::test]
async fn holds_of_one_name_in_two_keyspaces_are_two_holds() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--status-addr", "off", "--gc-life", "0"]);
    let stamps = [(); 5].map(|()| node.json(&["put", "a", "1"])["commit_ts"].as_u64().unwrap());
    let shop = u32::try_from(node.json(&["keyspace", "create", "shop"])["id"].as_u64().unwrap()).unwrap();
    let mut pd = node.pd().await;
    let service = |keyspace, safe_point, ttl| UpdateServiceSafePointV2Request {
        keyspace_id: Some(keyspace),
        service_id: "backup".into(),
        safe_point,
        ttl,
        ..Default::default()
    };
    let scope = |keyspace| Some(KeyspaceScope { keyspace_id: Some(keyspace) });
    let least = pd.update_service_safe_point_v2(service(0, stamps[0], 600)).await.unwrap().into_inner();
    assert_eq!(least.service_id, "backup");
    pd.update_service_safe_point_v2(service(shop, stamps[1], 600)).await.unwrap();
    for (keyspace, at) in [(0, stamps[2]), (shop, stamps[3])] {
        let set = SetGcBarrierRequest { keyspace_scope: scope(keyspace), ..barrier("export", at, 600) };
        assert_eq!(error(pd.set_gc_barrier(set).await.unwrap().into_inner().header), "");
    }
    let state = pd.get_gc_state(GetGcStateRequest { keyspace_scope: scope(shop), ..Default::default() }).await;
    let barriers = state.unwrap().into_inner().gc_state.unwrap().gc_barriers;
    assert!(barriers.iter().any(|it| it.barrier_id == "export" && it.barrier_ts == stamps[3]), "{barriers:?}");

    let collect = || node.json(&["gc", "--safe-point", &stamps[4].to_string()])["safe_point"].as_u64().unwrap();
    for (keyspace, at) in [(0, stamps[0]), (shop, stamps[1])] {
        assert_eq!(collect(), at);
        pd.update_service_safe_point_v2(service(keyspace, 0, 0)).await.unwrap();
    }
    for (keyspace, at) in [(0, stamps[2]), (shop, stamps[3])] {
        assert_eq!(collect(), at);
        let barrier_id = "export".to_owned();
        let delete = DeleteGcBarrierRequest { keyspace_scope: scope(keyspace), barrier_id, header: None };
        let deleted = pd.delete_gc_barrier(delete).await.unwrap().into_inner().deleted_barrier_info.unwrap();
        assert_eq!((deleted.barrier_id.as_str(), deleted.barrier_ts), ("export", at));
    }
    assert_eq!(collect(), stamps[4]);
}

/// Go clients poll the key, and restart a scan only if they know the safe point before a store refuses their read.
#[tokio::test]
async fn the_safe_point_is_under_its_etcd_key_before_stores_enforce_it() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--status-addr", "off", "--gc-life", "1"]);
    node.json(&["put", "a", "0"]);
    let mut etcd = KvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let mut poll = async |prefix: &str| {
        let key = format!("{prefix}/tidb/store/gcworker/saved_safe_point").into();
        let found = etcd.range(RangeRequest { key, ..Default::default() }).await.unwrap().into_inner().kvs;
        found.first().map_or(0, |pair| std::str::from_utf8(&pair.value).unwrap().parse::<u64>().unwrap())
    };
    poll("").await;
    let at = node.json(&["put", "a", "1"])["commit_ts"].as_u64().unwrap();
    let (began, mut was_served_after_notice) = (Instant::now(), false);
    let refusal = loop {
        let is_published = poll("").await > at;
        let (code, _, said) = node.run(&["get", "a", "--at", &at.to_string()]);
        if code != 0 {
            break said;
        }
        was_served_after_notice |= is_published;
        assert!(began.elapsed() < Duration::from_secs(180), "the safe point does not rise");
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    assert!(refusal.contains("below the safe point") && was_served_after_notice, "{refusal}");
    assert!(poll("/keyspaces/tidb/0").await > at);
}

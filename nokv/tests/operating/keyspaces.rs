//! Keyspaces by command line, by PD's pages and by PD's calls: all show the same, through any node. They, and what else
//! clients keep in placement, outlive its leader.

use std::time::{Duration, Instant};

use nokv_proto::keyspacepb::keyspace_client::KeyspaceClient;
use nokv_proto::keyspacepb::*;
use nokv_proto::pdpb::*;
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::harness::{Node, until};

const OFF: [&str; 2] = ["--status-addr", "off"];
/// A little less than the second for which placement waits for a keyspace's regions before it answers without them.
const REGIONS_WAIT: Duration = Duration::from_millis(950);

fn page(answer: (u16, String)) -> Value {
    assert_eq!(answer.0, 200, "{}", answer.1);
    serde_json::from_str(&answer.1).unwrap()
}

/// How the regions of a node's cluster begin, but for the first.
fn bounds(node: &Node) -> Vec<String> {
    let regions = page(node.get("/pd/api/v1/regions"));
    let starts = regions["regions"].as_array().unwrap().iter().map(|it| it["start_key"].as_str().unwrap().to_owned());
    let mut starts: Vec<String> = starts.filter(|start| !start.is_empty()).collect();
    starts.sort();
    starts
}

/// Regions begin at these keys after a call that `took` so long: at once, unless placement may have stopped waiting.
#[track_caller]
fn assert_split_at(node: &Node, keys: &[&str], took: Duration) {
    until("the regions of the keyspace", || {
        let found = bounds(node);
        let is_split = keys.iter().all(|key| found.iter().any(|start| start == key));
        assert!(is_split || took >= REGIONS_WAIT, "{keys:?} in {found:?} after {took:?}");
        if is_split { Ok(()) } else { Err(format!("{keys:?} in {found:?}")) }
    });
}

async fn keyspaces(node: &Node) -> KeyspaceClient<Channel> {
    KeyspaceClient::connect(format!("http://{}", node.address)).await.unwrap()
}

#[tokio::test]
async fn commands_pages_and_calls_show_the_same() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &OFF);
    assert_eq!(node.json(&["keyspace", "list"])[0]["name"], "DEFAULT");
    assert!(bounds(&node).is_empty(), "a cluster that nobody opens by API V2 is as it was");

    let began = Instant::now();
    let (code, out, said) = node.run(&["keyspace", "create", "shop"]);
    assert_eq!((code, out.as_str()), (0, "keyspace shop created with id 1\n"), "{said}");
    let keys = ["7200000100000000FB", "7200000200000000FB", "7800000100000000FB", "7800000200000000FB"];
    assert_split_at(&node, &keys, began.elapsed());
    let (code, _, said) = node.run(&["keyspace", "create", "shop"]);
    assert!(code == 1 && said.contains("already"), "{code} {said}");

    let created = page(node.send("POST", "/pd/api/v2/keyspaces", r#"{"name":"bank","config":{"plan":"large"}}"#));
    assert_eq!(
        (&created["id"], &created["state"], &created["config"]["plan"]),
        (&json!(2), &json!("ENABLED"), &json!("large"))
    );
    assert_eq!(page(node.get("/pd/api/v2/keyspaces/bank")), created);
    assert_eq!(page(node.get("/pd/api/v2/keyspaces/id/2")), created);
    let (code, _, said) = node.run(&["keyspace", "disable", "bank"]);
    assert_eq!(code, 0, "{said}");
    assert_eq!(page(node.get("/pd/api/v2/keyspaces/bank"))["state"], "DISABLED");
    let enabled = page(node.send("PUT", "/pd/api/v2/keyspaces/bank/state", r#"{"state":"enabled"}"#));
    assert_eq!(enabled["state"], "ENABLED");
    let first = page(node.get("/pd/api/v2/keyspaces?limit=2"));
    assert_eq!((first["keyspaces"].as_array().unwrap().len(), &first["next_page_token"]), (2, &json!("2")));
    let rest = page(node.get("/pd/api/v2/keyspaces?limit=2&page_token=2"));
    assert_eq!((&rest["keyspaces"][0]["name"], &rest["next_page_token"]), (&json!("bank"), &json!("")));

    for (method, path, body, status) in [
        ("GET", "/pd/api/v2/keyspaces/lost", "", 500),
        ("POST", "/pd/api/v2/keyspaces", "name=x", 400),
        ("POST", "/pd/api/v2/keyspaces", r#"{"name":"no blanks"}"#, 500),
        ("PUT", "/pd/api/v2/keyspaces/bank/state", r#"{"state":"asleep"}"#, 400),
        ("PUT", "/pd/api/v2/keyspaces/bank/state", r#"{"state":"tombstone"}"#, 500),
        ("PUT", "/pd/api/v2/keyspaces/DEFAULT/state", r#"{"state":"disabled"}"#, 500),
        ("PATCH", "/pd/api/v2/keyspaces/bank/config", r#"{"config":{},"preconditions":{"plan":"small"}}"#, 409),
    ] {
        let (answered, said) = node.send(method, path, body);
        assert!(answered == status && said.starts_with('"'), "{method} {path} {body}: {answered} {said}");
    }

    // The default one is parted when a client loads it.
    let request = LoadKeyspaceRequest { name: "DEFAULT".to_owned(), ..Default::default() };
    let began = Instant::now();
    let loaded = keyspaces(&node).await.load_keyspace(request).await.unwrap().into_inner();
    assert_eq!(loaded.keyspace.unwrap().id, Some(0));
    assert_split_at(&node, &["7800000000000000FB"], began.elapsed());
    let lost = LoadKeyspaceRequest { name: "lost".to_owned(), ..Default::default() };
    let refused = keyspaces(&node).await.load_keyspace(lost).await.unwrap().into_inner().header.unwrap().error.unwrap();
    assert_eq!(refused.r#type(), ErrorType::EntryNotFound);
}

#[tokio::test]
async fn who_watches_gets_all_and_then_what_changes() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &OFF);
    node.json(&["keyspace", "create", "shop"]);
    let mut watch =
        keyspaces(&node).await.watch_keyspaces(WatchKeyspacesRequest::default()).await.unwrap().into_inner();
    let names = |seen: Option<WatchKeyspacesResponse>| -> Vec<(String, KeyspaceState)> {
        seen.unwrap().keyspaces.into_iter().map(|it| (it.name.clone(), it.state())).collect()
    };
    let enabled = |name: &str| (name.to_owned(), KeyspaceState::Enabled);
    assert_eq!(names(watch.message().await.unwrap()), [enabled("DEFAULT"), enabled("shop")]);
    node.json(&["keyspace", "disable", "shop"]);
    assert_eq!(names(watch.message().await.unwrap()), [("shop".to_owned(), KeyspaceState::Disabled)]);

    let mut pd = node.pd().await;
    let mut watch = pd.watch_global_config(WatchGlobalConfigRequest::default()).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().unwrap().changes.is_empty());
    let item = |kind: EventType| GlobalConfigItem {
        name: "a".to_owned(),
        payload: "1".into(),
        kind: kind.into(),
        ..Default::default()
    };
    for kind in [EventType::Put, EventType::Delete] {
        let changes = vec![item(kind)];
        pd.store_global_config(StoreGlobalConfigRequest { changes, ..Default::default() }).await.unwrap();
        let change = watch.message().await.unwrap().unwrap().changes.remove(0);
        assert_eq!((change.name.as_str(), change.kind()), ("/global/config/a", kind));
    }
    let elsewhere = LoadGlobalConfigRequest { config_path: "/tidb".to_owned(), ..Default::default() };
    assert_eq!(pd.load_global_config(elsewhere).await.unwrap_err().code(), tonic::Code::InvalidArgument);
}

#[tokio::test]
async fn what_clients_keep_outlives_placements_leader() {
    let folders = [TempDir::new().unwrap(), TempDir::new().unwrap(), TempDir::new().unwrap()];
    let first = Node::start(folders[0].path(), &OFF);
    first.json(&["keyspace", "create", "shop"]);
    let join = [&OFF[..], &["--join", &first.address]].concat();
    let others = [Node::start(folders[1].path(), &join), Node::start(folders[2].path(), &join)];
    until("three members of placement", || {
        let members = page(first.get("/pd/api/v1/members"));
        if members["members"].as_array().unwrap().len() == 3 { Ok(()) } else { Err(members) }
    });
    // Through a node that does not lead, as with PD.
    page(others[0].send("POST", "/pd/api/v2/keyspaces", r#"{"name":"bank"}"#));
    page(others[1].send("PUT", "/pd/api/v2/keyspaces/shop/state", r#"{"state":"disabled"}"#));
    let mut pd = first.pd().await;
    let item = GlobalConfigItem { name: "a".to_owned(), value: "1".to_owned(), ..Default::default() };
    pd.store_global_config(StoreGlobalConfigRequest { changes: vec![item], ..Default::default() }).await.unwrap();
    let set = SetExternalTimestampRequest { timestamp: 500, ..Default::default() };
    assert_eq!(pd.set_external_timestamp(set).await.unwrap().into_inner().header.unwrap().error, None);
    let listed = first.json(&["keyspace", "list"]);
    drop(first);

    let deadline = Instant::now() + Duration::from_secs(60);
    let mut pd = loop {
        let members = others[0].pd().await.get_members(GetMembersRequest::default()).await;
        let leader = members.ok().and_then(|members| members.into_inner().leader);
        let leads = leader.and_then(|leader| others.iter().find(|node| leader.client_urls[0].ends_with(&node.address)));
        match leads {
            Some(leads) => break leads.pd().await,
            None if Instant::now() > deadline => panic!("nobody leads placement"),
            None => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    };
    assert_eq!(others[1].json(&["keyspace", "list"]), listed);
    assert_eq!((&listed[1]["state"], &listed[2]["name"]), (&json!("disabled"), &json!("bank")));
    let request = LoadGlobalConfigRequest { names: vec!["a".to_owned(), "b".to_owned()], ..Default::default() };
    let items = pd.load_global_config(request).await.unwrap().into_inner().items;
    assert_eq!((&items[0].payload[..], items[1].error.is_some()), (&b"1"[..], true));
    let external = pd.get_external_timestamp(GetExternalTimestampRequest::default()).await.unwrap().into_inner();
    assert_eq!(external.timestamp, 500);
}

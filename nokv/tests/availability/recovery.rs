//! `nokv recover`: one node of three survives with all of its data, the cluster grows again, and the lost nodes are
//! stopped when they return. A range without any replica is created empty only on request.

use std::time::Duration;

use nokv_client::{Client, Options, PlacementLeader, PlacementLink, Timestamp};
use nokv_proto::pdpb::AllocIdRequest;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::cluster::{Cluster, until};
use crate::process;

const KEYS: [&str; 4] = ["apple", "kiwi", "plum", "zest"];

/// Runs a command whose first `command` words are its name; returns its JSON.
fn try_run(cluster: &Cluster, command: usize, line: &str) -> Result<Value, String> {
    let words: Vec<_> = line.split(' ').chain(["--json", "--timeout", "60"]).collect();
    let (code, out, said) = cluster.run(command, &words);
    if code == 0 { Ok(serde_json::from_str(&out).unwrap()) } else { Err(out + &said) }
}

#[track_caller]
fn assert_refused(result: Result<Value, String>, text: &str) {
    let said = result.unwrap_err();
    assert!(said.contains(text), "{said}");
}

fn recover_placement(cluster: &Cluster, store: usize, flags: &str) -> Result<Value, String> {
    let workdir = cluster.path(&format!("store-{store}"));
    let words = ["recover", "placement", "--json", "--workdir", workdir.to_str().unwrap()];
    let (code, out, said) = process::run(&Vec::from_iter(words.into_iter().chain(flags.split(' '))));
    if code == 0 { Ok(serde_json::from_str(&out).unwrap()) } else { Err(said) }
}

fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.add(flags));
    cluster.until_status("three members", |status| status["placement"]["member_store_ids"].get(2).is_some());
    cluster.until_healthy();
    cluster
}

fn put(cluster: &Cluster, key: &str, value: &str) {
    until("a write", || try_run(cluster, 1, &format!("put {key} {value}")));
}

fn get(cluster: &Cluster, key: &str) -> String {
    cluster.run(1, &["get", key, "--timeout", "60"]).1.trim().to_owned()
}

fn regions(cluster: &Cluster) -> Vec<Value> {
    until("the regions", || try_run(cluster, 1, "regions")).as_array().unwrap().clone()
}

/// Store 3 has applied everything that the leader of each region has committed.
fn until_replicated(cluster: &Cluster) {
    until("store 3 has caught up", || {
        let applied = |store| -> Vec<Value> {
            let regions = cluster.page(store, "/status").1["regions"].as_array().unwrap().clone();
            regions.iter().map(|it| json!([it["id"], it["applied_index"].as_u64().unwrap()])).collect()
        };
        let all = [1, 2, 3].map(applied);
        if all[0] == all[2] && all[1] == all[2] { Ok(()) } else { Err(format!("{all:?}")) }
    });
}

/// Without ids, no region can be split.
fn allocates_ids(cluster: &Cluster) -> bool {
    let (runtime, link) = (Runtime::new().unwrap(), PlacementLink::new([cluster.node(3).proxy.address.clone()]));
    let allocate = |leader: PlacementLeader| async move {
        leader.client().alloc_id(AllocIdRequest { header: Some(leader.header()), count: 1 }).await
    };
    until("a response", || runtime.block_on(link.ask(allocate)).map_err(|status| status.to_string())).id != 0
}

/// Stores 1 and 2 are gone; afterwards store 3 serves alone.
fn recover_on_store_3(cluster: &mut Cluster) {
    let status = try_run(cluster, 2, "recover status").unwrap();
    assert_eq!((&status["has_majority"], &status["most_advanced_store_id"]), (&json!(false), &json!(3)), "{status}");
    assert_refused(recover_placement(cluster, 3, "--lost 1,2 --lost-are-off"), "in use");
    cluster.kill(3);
    assert_refused(recover_placement(cluster, 3, "--lost 1,2"), "--lost-are-off");
    assert_refused(recover_placement(cluster, 3, "--lost 1 --lost-are-off"), "neither running nor named as lost");
    assert_refused(recover_placement(cluster, 3, "--lost 1,2,3 --lost-are-off"), "which is named as lost");
    assert_refused(recover_placement(cluster, 3, "--lost 1,2,9 --lost-are-off"), "store 9 not found");
    assert_eq!(recover_placement(cluster, 3, "--lost 1,2 --lost-are-off").unwrap()["recovery_number"], 1);
    assert_refused(recover_placement(cluster, 3, "--lost 1,2 --lost-are-off"), "needs no recovery");
    cluster.start(3);

    let file = cluster.path("plan.json");
    let plan = try_run(cluster, 2, &format!("recover plan --out {}", file.display())).unwrap();
    assert_eq!((plan["regions"].as_array().unwrap().len(), &plan["lost_ranges"]), (3, &json!([])), "{plan}");
    cluster.until_status("it is paused", |status| status["problems"].to_string().contains("recovery 1 is in progress"));
    assert!(!allocates_ids(cluster));
    let apply = format!("recover apply {} --lost-are-off", file.display());
    let edits = [("recovery_number", json!(2), "outdated"), ("regions", json!([]), "outdated")];
    for (field, value, why) in edits.into_iter().chain([("cluster_id", json!("1"), "another cluster")]) {
        let mut edited = plan.clone();
        edited[field] = value;
        std::fs::write(&file, edited.to_string()).unwrap();
        assert_refused(try_run(cluster, 2, &apply), why);
    }
    std::fs::write(&file, plan.to_string()).unwrap();
    let report = try_run(cluster, 2, &apply).unwrap();
    let recovered = report["regions"].as_array().unwrap();
    assert!(recovered.len() == 3 && recovered.iter().all(|it| it["newest_commit"] != 0), "{report}");
    try_run(cluster, 2, &apply).unwrap();
    assert!(allocates_ids(cluster));
}

#[test]
fn one_node_of_three_is_recovered_and_the_lost_ones_are_stopped_when_they_return() {
    let (mut cluster, runtime) = (start(&[]), Runtime::new().unwrap());
    let addresses = [1, 2, 3].map(|store| cluster.node(store).proxy.address.clone());
    let options = Options { deadline: Duration::from_secs(2), ..Options::default() };
    let client = runtime.block_on(async { Client::connect_to_cluster(addresses.clone(), options) });
    let timestamp = || -> Timestamp {
        until("a timestamp", || runtime.block_on(client.timestamp()).map_err(|error| error.to_string()))
    };
    KEYS.iter().for_each(|key| put(&cluster, key, "before"));
    until("a split", || match regions(&cluster).as_slice() {
        [only] => try_run(&cluster, 2, &format!("region split {} h q", only["id"])).map(drop),
        _ => Ok(()),
    });
    until_replicated(&cluster);
    assert_refused(try_run(&cluster, 2, "recover plan --lost 2"), "store 2 is named as lost, but is running");
    // The client keeps the regions in its cache across the recovery.
    let read = |key| until("a read", || runtime.block_on(client.get(key)).map_err(|error| error.to_string())).unwrap();
    assert_eq!(KEYS.map(read), ["before"; 4]);
    let before = timestamp();
    cluster.kill(1);
    cluster.kill(2);

    recover_on_store_3(&mut cluster);
    assert_eq!(KEYS.map(read), ["before"; 4]);
    let after = timestamp();
    assert!(after.physical_ms() >= before.physical_ms() + 60_000, "{before:?}, {after:?}");
    KEYS.iter().for_each(|key| put(&cluster, key, "after"));

    // Without the survivor, the lost nodes are a majority of the old cluster. A client that knows better refuses them.
    cluster.kill(3);
    cluster.start(1);
    cluster.start(2);
    assert_eq!(get(&cluster, KEYS[0]), "before");
    assert!(runtime.block_on(client.timestamp()).is_err());
    cluster.start(3);
    assert_eq!([1, 2].map(|store| cluster.until_exited(store)), [1, 1]);
    assert!(timestamp() > after);
    let workdir = cluster.path("store-1");
    let (code, _, said) = process::run(&["serve", "--addr", "127.0.0.1:0", "--workdir", workdir.to_str().unwrap()]);
    assert!(code == 1 && said.contains("recovered without this store"), "{said}");

    let join = format!("--join={}", addresses[2]);
    (0..2).for_each(|_| cluster.add(&[&join]));
    cluster.until_status("three members", |status| status["placement"]["member_store_ids"].get(2).is_some());
    cluster.until_healthy();
    cluster.kill(3);
    assert_eq!(KEYS.map(|key| get(&cluster, key)), ["after"; 4]);
}

#[test]
fn a_range_without_a_replica_is_created_empty_only_on_request() {
    let mut cluster = start(&["--replicas", "1"]);
    put(&cluster, "key", "before");
    let lost = regions(&cluster)[0]["peers"][0]["store_id"].as_u64().unwrap();
    let (file, other) = (cluster.path("plan.json"), lost % 3 + 1);
    let plan =
        |cluster: &Cluster, lost| try_run(cluster, 2, &format!("recover plan --lost {lost} --out {}", file.display()));
    cluster.kill(lost as usize);
    assert_refused(plan(&cluster, other), "is named as lost, but is running");
    assert_refused(plan(&cluster, 9), "store 9 not found");
    assert_eq!(plan(&cluster, lost).unwrap()["lost_ranges"], json!(["- .. -"]));

    let apply = format!("recover apply {}", file.display());
    assert_refused(try_run(&cluster, 2, &apply), "--lost-are-off");
    assert_refused(try_run(&cluster, 2, &format!("{apply} --lost-are-off")), "--accept-loss");
    let report = try_run(&cluster, 2, &format!("{apply} --lost-are-off --accept-loss")).unwrap();
    assert_eq!(report["regions"][0]["created_empty"], true, "{report}");
    put(&cluster, "other", "after");
    let rows = try_run(&cluster, 1, "scan").unwrap().to_string();
    assert!(rows.contains("after") && !rows.contains("before"), "{rows}");
    assert_refused(plan(&cluster, lost), "no region has lost its majority");
}

//! `/livez`, `/readyz` and `nokv health` on real nodes that start, return, are cut off or are removed.
//! `readiness_model.rs` tests the rule itself.

use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{ViewRequest, ViewResponse};
use tempfile::TempDir;

use super::cluster::Cluster;
use super::proxy::Proxy;
use crate::harness::{Node, Process, get, reserved_addresses, run, try_request, until};

fn until_ready(node: &Node) {
    until("ready", || match node.run(&["health", "--ready"]) {
        (0, ..) => Ok(()),
        (_, out, _) => Err(out),
    });
}

/// Waits until a node is alive, and unready for one of `reasons`.
fn until_unready((address, status): (&str, &str), reasons: &[&str]) {
    until("unready", || match run(&["health", "--ready", "--addr", address]) {
        (1, out, _) if out.contains(": unready: ") && reasons.iter().any(|reason| out.contains(reason)) => Ok(()),
        (_, out, _) => Err(out),
    });
    assert_eq!(get(status, "/readyz"), (503, r#"{"status":"unready"}"#.to_owned()));
    until("live", || get(status, "/livez").0 == 200 && run(&["health", "--addr", address]).0 == 0);
}

fn ports(node: &Node) -> (&str, &str) {
    (&node.address, &node.status)
}

#[test]
fn once_an_emptied_node_is_ready_the_next_can_stop() {
    let folder = TempDir::new().unwrap();
    let start = |name: &str, flags: &[&str]| Node::start(&folder.path().join(name), flags);
    let first = start("1", &["--region-min-mib", "0"]);
    let [second, third] = ["2", "3"].map(|name| start(name, &["--join", &first.address]));
    first.does(&["store", "can-stop", "1", "--wait", "100"]);
    let keys = Vec::from_iter((10..50).map(|key| format!("k{key}")));
    first.does(&Vec::from_iter(["region", "split", "1"].into_iter().chain(keys.iter().map(String::as_str))));
    [&first, &second, &third].into_iter().for_each(until_ready);
    third.stop();
    let third = start("emptied", &["--join", &first.address, "--addr", &third.address]);
    until_ready(&third);
    second.kill();
    third.does(&["scan", "--timeout", "60"]);
    until("both are ready", || [&first, &third].iter().all(|node| get(&node.status, "/readyz").0 == 200));
    first.kill();
    until_unready(ports(&third), &["no quorum"]);
    // One node is still down.
    let first = start("1", &["--addr", &first.address]);
    [&first, &third].into_iter().for_each(until_ready);
}

#[test]
fn an_unreachable_and_a_removed_node_are_unready() {
    let (folder, proxy) = (TempDir::new().unwrap(), Proxy::new());
    let first = Node::start(&folder.path().join("1"), &["--replicas", "1"]);
    let flags = ["--join", &first.address, "--store-id", "20", "--no-placement", "--advertise-addr", &proxy.address];
    let second = Node::start(&folder.path().join("2"), &flags);
    until_unready(ports(&second), &["as unreachable"]);
    assert!(!second.log().contains("the readiness check passes"));
    proxy.forward_to(&second.address);
    [&first, &second].into_iter().for_each(until_ready);
    first.does(&["store", "remove", "20"]);
    until_unready(ports(&second), &["was removed", "no longer a member"]);
}

#[test]
fn a_ready_node_is_told_only_of_itself_and_of_absent_stores() {
    let (folder, runtime) = (TempDir::new().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let first = Node::start(&folder.path().join("1"), &["--replicas", "1"]);
    let flags = ["--join", &first.address, "--store-id", "20", "--no-placement"];
    let second = Node::start(&folder.path().join("2"), &flags);
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", first.address)).unwrap();
    let mut client = PlacementClient::new(runtime.block_on(channel.connect()).unwrap());
    let mut is_told_of = |expected: &[u64]| {
        let mut request = tonic::Request::new(ViewRequest::default());
        request.metadata_mut().insert("nokv-ready-store", 1_u64.into());
        let Ok(mut view) = runtime.block_on(client.view(request)).map(tonic::Response::into_inner) else {
            return false;
        };
        let stores = Vec::from_iter(view.stores.drain(..).map(|it| it.store.unwrap().id));
        assert_eq!(view, ViewResponse { cluster_id: view.cluster_id, ..ViewResponse::default() });
        stores == expected
    };
    until_ready(&second);
    until("a running store is left out", || is_told_of(&[1]));
    second.kill();
    until("an absent store is listed", || is_told_of(&[1, 20]));
}

#[test]
fn a_hibernated_static_cluster_is_ready_while_it_has_a_quorum() {
    let (folder, addresses) = (TempDir::new().unwrap(), reserved_addresses::<3>());
    let spawn = |id: usize| {
        let flags = ["--store-id", &id.to_string(), "--addr", &addresses[id - 1], "--hibernate-after", "1"];
        let peers = (1..=3).filter(|peer| *peer != id).map(|peer| format!("--peer={peer}={}", addresses[peer - 1]));
        Process::spawn(Node::command(&folder.path().join(id.to_string()), &flags).arg("--no-placement").args(peers))
    };
    let mut nodes = [1, 2, 3].map(spawn).map(Node::ready);
    let region = |node: &Node| {
        serde_json::from_str::<serde_json::Value>(&get(&node.status, "/status").1).unwrap()["regions"][0].take()
    };
    until("hibernated", || nodes.iter().all(|node| region(node)["hibernated"] == true));
    nodes.iter().for_each(until_ready);
    nodes.sort_by_cached_key(|node| region(node)["role"] != "leader");
    let [leader, followers @ ..] = nodes;
    drop(followers);
    until_unready(ports(&leader), &["no leader is known for 1 region"]);
}

#[test]
fn a_node_that_opens_its_data_is_alive_and_health_waits_for_it() {
    let (cluster, [address, status]) = (Cluster::new(), reserved_addresses());
    std::fs::write(cluster.path("hurt-1"), [0; 24]).unwrap();
    cluster.hang_syncs(1);
    let flags = ["--addr", &address, "--status-addr", &status, "--rpc-threads", "1"];
    let mut command = Node::command(&cluster.path("data"), &flags);
    let _node =
        Process::spawn(command.env("LD_PRELOAD", cluster.path("hurt.so")).env("NOKV_HURT", cluster.path("hurt-1")));
    assert_eq!(until("it listens", || try_request(&status, "GET", "/health", &[], b"")).status, 503);
    for (flags, state) in [(&["--ready"][..], "unready"), (&[][..], "starting")] {
        until(state, || match run(&[&["health", "--addr", &address][..], flags].concat()) {
            (1, out, _) if out.contains(&format!(": {state}: the node is opening its data")) => Ok(()),
            (_, out, _) => Err(out),
        });
    }
    assert_eq!(["/livez", "/readyz"].map(|path| get(&status, path).0), [200, 503]);
}

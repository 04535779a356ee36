//! A node that joined a cluster and has no regions yet is restarted without `--join`: it finds its cluster at the
//! addresses in its directory, or says that it needs the flag.

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, serve, until};

#[test]
fn a_joined_node_without_regions_restarts_without_join() {
    let folder = TempDir::new().unwrap();
    let (one, two) = (folder.path().join("one"), folder.path().join("two"));
    // With one replica of one region, nothing is moved to the second store.
    let first = Node::start(&one, &["--status-addr", "off", "--replicas", "1"]);
    first.json(&["put", "apple", "red"]);
    Node::start(&two, &["--status-addr", "off", "--store-id", "7", "--join", &first.address]).stop();

    // Without placement, it has no way to reach its cluster.
    let refused = serve(&two, &["--addr", "127.0.0.1:0", "--status-addr", "off", "--no-placement"]).output().unwrap();
    let error = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(2), "{error}");
    assert!(error.contains("store 7 joined cluster") && error.contains("start it with --join"), "{error}");

    let second = Node::start(&two, &["--status-addr", "off"]);
    until("the cluster knows the new address of store 7", || {
        let stores = first.json(&["store", "list"]);
        let is_second = |store: &Value| store["address"] == second.address;
        if stores.as_array().unwrap().iter().any(is_second) { Ok(()) } else { Err(stores) }
    });
    assert_eq!(second.run(&["get", "apple"]).1.trim_end(), "red");
}

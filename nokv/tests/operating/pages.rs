//! The pages that PD's tools read, from any node: who does not lead placement passes the leader's answer on.
//! What is served nowhere is "not found", and not an empty page.

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, until};

#[test]
fn any_node_gives_the_leaders_pages() {
    let folders = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let off = ["--status-addr", "off"];
    let first = Node::start(folders[0].path(), &off);
    first.json(&["store", "list"]);
    let second = Node::start(folders[1].path(), &[&off[..], &["--join", &first.address]].concat());
    until("the second to be known", || {
        let stores = first.json(&["store", "list"]);
        if stores.as_array().unwrap().len() == 2 { Ok(()) } else { Err(stores) }
    });
    let page = |node: &Node, path: &str| -> Value {
        let (status, body) = node.get(path);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    };
    for node in [&first, &second] {
        assert_eq!(page(node, "/pd/api/v1/stores")["count"], 2);
        assert_eq!(page(node, "/pd/api/v1/stores?state=2")["count"], 0, "nobody has left for good");
        assert!(page(node, "/pd/api/v1/regions")["count"].as_u64() >= Some(1));
        assert_eq!(page(node, "/pd/api/v1/members")["leader"]["client_urls"][0], format!("http://{}", first.address));
        assert_eq!(page(node, "/pd/api/v1/health")[0]["health"], true);
    }
    let earlier = page(&second, "/tso?batch=10")["timestamp"].as_u64().unwrap();
    assert!(page(&first, "/tso")["timestamp"].as_u64().unwrap() >= earlier + 10);
    // What is wrong is the caller's to hear, through another node as well.
    for node in [&first, &second] {
        assert_eq!(node.get("/pd/api/v1/stores?state=9").0, 400);
        assert_eq!(node.get("/tso?batch=0").0, 400);
        let (status, body) = node.get("/pd/api/v1/nothing");
        assert_eq!(status, 404);
        assert!(body.contains("/pd/api/v1"), "{body}");
    }
}

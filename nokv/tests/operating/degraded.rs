//! The commands that an operator needs while nodes are down, or while a cluster refuses reads.
//! They ask the stores, not placement or the data.

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, get, until};

#[test]
fn an_incomplete_standby_shows_its_leaders() {
    let folder = TempDir::new().unwrap();
    let [east, west] = ["east", "west"].map(|name| Node::start(&folder.path().join(name), &[]));
    east.does(&["replication", "start", "--no-run", "--peer-addr", &west.address]);
    assert!(west.does(&["regions"]).contains(" leads"));
}

#[test]
fn one_dead_node_is_counted_alike_everywhere_and_two_leave_the_stores_visible() {
    let folder = TempDir::new().unwrap();
    let first = Node::start(&folder.path().join("1"), &[]);
    let [second, third] = ["2", "3"].map(|name| Node::start(&folder.path().join(name), &["--join", &first.address]));
    until("there are three of everything", || {
        let status = first.try_json(&["cluster", "status"])?;
        let is_complete = status["placement"]["member_store_ids"][2].is_u64() && status["stores"][2]["peers"] == 1;
        (is_complete && status["regions_lacking_replicas"] == 0).then_some(()).ok_or(status.to_string())
    });
    third.kill();
    until("all count the region", || {
        let page: Value = serde_json::from_str(&get(&first.status, "/ui/api/cluster").1).unwrap();
        let counts = |node: &Node| get(&node.status, "/metrics").1.contains("regions_under_replicated 1\n");
        page["view"]["regions_lacking_replicas"] == 1
            && (counts(&first) || counts(&second))
            && first.run(&["cluster", "status", "--json"]).1.contains(r#""regions_lacking_replicas":1"#)
            && first.run(&["doctor"]).1.contains("warning: regions: 1 region has too few replicas")
    });

    second.kill();
    let run = |line: &str| first.run(&Vec::from_iter(line.split(' ').chain(["--timeout", "2"])));
    for (line, exit, printed, noted) in [
        ("regions", 1, "refused", "1 of 1 region has no leader\nnote: placement is unavailable"),
        ("region show 1", 0, "voter", ""),
        ("stats", 1, &second.address, "2 of 3 stores are unavailable"),
        ("slow", 0, "TOTAL_MS", "placement is unavailable"),
    ] {
        until(line, || {
            let (code, out, err) = run(line);
            (code == exit && out.contains(printed) && err.contains(noted)).then_some(()).ok_or(out + &err)
        });
    }
    let changed = first.does(&["store", "set", "1", "log-level", "debug"]);
    assert!(changed.contains("to debug") && changed.contains("placement is unavailable"), "{changed}");
}

#[test]
fn a_replaced_store_is_not_missed_without_placement() {
    let folder = TempDir::new().unwrap();
    let first = Node::start(&folder.path().join("1"), &[]);
    let join = |name: &str, flags: &[&str]| {
        Node::start(&folder.path().join(name), &[&["--join", first.address.as_str()], flags].concat())
    };
    let settle = || {
        until("three stores have everything", || {
            let (stores, status) = (first.try_json(&["store", "list"])?, first.try_json(&["cluster", "status"])?);
            let members = status["placement"]["member_store_ids"].as_array().unwrap();
            let has_all = |at: usize| stores[at]["peers"] == 1 && members.contains(&stores[at]["store_id"]);
            ((0..3).all(has_all) && stores[3].is_null()).then_some(()).ok_or(status.to_string())
        });
    };
    let (second, old) = (join("2", &[]), join("3", &[]));
    settle();
    let id = first.json(&["store", "list"])[2]["store_id"].to_string();
    old.kill();
    let new = join("4", &["--addr", &old.address]);
    until("it is in no region", || first.try_json(&["store", "show", &id]).is_ok_and(|store| store["peers"] == 0));
    settle();
    second.kill();
    new.kill();
    let noted = until("placement is down", || {
        let (_, _, err) = first.run(&["stats", "--timeout", "2"]);
        if err.contains("asked directly") { Ok(err) } else { Err(err) }
    });
    assert!(noted.contains(" of 3 stores"), "{noted}");
    let found = first.json(&["doctor", "--timeout", "2"]);
    let mut named = found["findings"].as_array().unwrap().iter().filter_map(|it| it["store_ids"].as_array()).flatten();
    assert!(named.all(|store| store.as_u64() != id.parse().ok()), "{found}");
}

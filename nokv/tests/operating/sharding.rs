//! Sharded spaces from the command line, and what placement does with them on real nodes: it finds a space again
//! after a restart, and splits and spreads it when the cluster grows.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Node, run, until};

#[track_caller]
fn does(node: &Node, command: &str) -> String {
    let (code, out, said) = node.run(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(code, 0, "{command}: {said}");
    out
}

/// The different values of a field of `nokv locate`, over many keys of the space `logs`.
fn located(node: &Node, pointer: &str) -> BTreeSet<u64> {
    let keys: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let words: Vec<&str> = ["locate", "--space", "logs"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    node.json(&words).as_array().unwrap().iter().filter_map(|row| row.pointer(pointer)?.as_u64()).collect()
}

#[test]
fn the_data_commands_work_in_a_sharded_space() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(&dir.path().join("data"), &["--status-addr", "off"]);
    assert_eq!(does(&node, "space create logs --shard-by hash --shards 4"), "space logs created\n");
    assert_eq!(does(&node, "space create logs --shard-by hash --shards 4"), "space logs already exists\n");
    does(&node, "space create plain");
    let listed =
        "NAME   ID  SHARD BY  SHARDS  TWO-WAY\nlogs   1   hash      4       no\nplain  2   range     -       no\n";
    assert_eq!(does(&node, "space list"), listed);
    for (command, code, reason) in [
        ("space create logs", 1, "already exists"),
        ("space create logs --shard-by tag", 1, "cannot be changed"),
        ("space create plain --shard-by hash", 1, "cannot be changed"),
        ("space create new --shard-by modulo", 2, "unknown sharding"),
        ("space create new --shards 4", 2, "requires a --shard-by"),
        ("space drop new", 1, "not found"),
        ("put --space new a 1", 1, "not found"),
        ("put --ttl 5 a 1", 2, "--space"),
        ("get --raw --space logs a", 2, "cannot be used with"),
    ] {
        let (got, _, said) = node.run(&command.split(' ').collect::<Vec<_>>());
        assert!(got == code && said.contains(reason), "{command}: {got} {said}");
    }

    let file = dir.path().join("logs.ndjson");
    std::fs::write(&file, ["a", "b", "c", "d"].map(|key| format!("{}\n", json!({"key": key, "value": "1"}))).concat())
        .unwrap();
    assert_eq!(node.run(&["load", "--space", "logs", file.to_str().unwrap()]).1, "4 pairs loaded\n");
    assert_eq!(node.run(&["load", "--space", "new", file.to_str().unwrap()]).0, 1);
    let before = node.json(&["put", "--space", "logs", "--ttl", "3600", "e", "2"])["commit_ts"].clone();
    does(&node, "delete --space logs b");
    let script = "put f 3 -- delete a -- get c".split(' ');
    let words: Vec<&str> = ["txn", "--space", "logs", "--addr", &node.address].into_iter().chain(script).collect();
    assert!(run(&words).1.starts_with("c\t1\ncommitted"));
    assert_eq!(does(&node, "scan --space logs"), "c\t1\nd\t1\ne\t2\nf\t3\n");
    assert_eq!(does(&node, &format!("scan --space logs b e --at {before}")), "b\t1\nc\t1\nd\t1\n");
    assert_eq!(node.json(&["scan", "--space", "logs", "--limit", "2"])["next"], "e");
    assert_eq!((does(&node, "get --space logs e"), does(&node, "scan")), ("2\n".to_owned(), String::new()));
    assert_eq!(located(&node, "/shard"), BTreeSet::from([0, 1, 2, 3]));
    node.until_healthy(&[]);
    let plain = &node.json(&["locate", "a"])[0];
    assert_eq!((&plain["shard"], &plain["leader"]["address"]), (&Value::Null, &json!(node.address)));
    assert_eq!(does(&node, "space drop logs"), "space logs dropped\n");
}

#[test]
fn a_space_is_found_after_a_restart_and_spread_when_a_node_joins() {
    let dir = TempDir::new().unwrap();
    let first = Node::start(&dir.path().join("1"), &["--status-addr", "off"]);
    does(&first, "space create logs --shard-by hash");
    assert_eq!(located(&first, "/region_id").len(), 1);
    first.stop();
    let first = Node::start(&dir.path().join("1"), &["--status-addr", "off"]);
    let _second = Node::start(&dir.path().join("2"), &["--status-addr", "off", "--join", &first.address]);
    until("each node leads a half", || match (located(&first, "/region_id"), located(&first, "/leader/store_id")) {
        (regions, leaders) if regions.len() == 2 && leaders.len() == 2 => Ok(()),
        seen => Err(json!(seen)),
    });
}

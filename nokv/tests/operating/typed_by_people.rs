//! What people type: moments, prefixes, wrong addresses, flags that come too late. Each is understood, or refused with
//! a text that says what to write instead.

use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, run, until};

const STATUS: [&str; 2] = ["--status-addr", "127.0.0.1:0"];

#[test]
fn the_past_is_named_by_age_date_or_snapshot() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &STATUS);
    node.json(&["put", "apple", "1"]);
    let created = node.run(&["snapshot", "create", "before"]);
    assert!(created.1.contains(" created at 20") && created.0 == 0, "{created:?}");
    node.json(&["put", "apple", "2"]);
    let at = |moment: &str| node.run(&["get", "apple", "--at", moment]);
    assert_eq!(at("before").1, "1\n");
    assert_eq!(at("0s").1, "2\n");
    let (code, _, said) = at("1000-01-01");
    assert!(code == 1 && said.contains("snapshot \"1000-01-01\" not found") && said.contains("2026-01-31"), "{said}");
    let (code, _, said) = at("2999-01-01 12:00");
    assert!(code == 1 && said.contains("in the future"), "{said}");

    // Nothing is too old before the safe point has risen for the first time.
    until("a safe point", || if at("5").2.contains("safe point") { Ok(()) } else { Err(Value::Null) });
    let (code, _, said) = at("5");
    assert!(code == 1 && said.contains("the oldest readable time is 20"), "{said}");
    assert!(said.contains("nokv snapshot create NAME") && !said.contains("correct the cause"), "{said}");
    let (_, _, said) = node.run(&["scan", "--at", "5", "--json"]);
    assert_eq!(serde_json::from_str::<Value>(&said).unwrap()["reason"], "snapshot_too_old");
}

#[test]
fn a_scan_takes_a_prefix_and_goes_on_within_it() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &STATUS);
    for key in ["b/1", "b/2", "b0", "c"] {
        node.json(&["put", key, "v"]);
    }
    assert_eq!(node.run(&["scan", "--prefix", "b/"]).1, "b/1\tv\nb/2\tv\n");
    assert_eq!(node.run(&["scan", "--prefix", "b/", "b/2"]).1, "b/2\tv\n");
    assert_eq!(node.run(&["scan", "a", "z", "--prefix", "b/"]).0, 2);
    let (_, help, _) = run(&["txn", "--help"]);
    assert!(["put KEY VALUE", "get KEY", "delete KEY", "-- put bob"].iter().all(|part| help.contains(part)), "{help}");
}

#[test]
fn a_transaction_takes_an_isolation_level() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &STATUS);
    node.json(&["put", "a", "1"]);
    let address = node.address.as_str();
    let txn = |level| run(&["txn", "--addr", address, "--isolation", level, "get", "a", "--", "put", "b", level]);
    for level in ["read-uncommitted", "READ COMMITTED", "repeatable_read", "snapshot", "serializable"] {
        let (code, output, error) = txn(level);
        assert!(code == 0 && output.starts_with("a\t1\ncommitted"), "{level}: {output}{error}");
    }
    let (code, _, error) = txn("strict");
    assert!(code == 2 && error.contains("expected read-committed, snapshot or serializable"), "{error}");
    assert_eq!(node.run(&["get", "b"]).1, "serializable\n");
}

#[test]
fn a_wrong_address_is_called_by_its_name() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &STATUS);
    for words in [&["get", "a"][..], &["cluster", "status"]] {
        let (code, _, said) = run(&[words, &["--addr", &node.status, "--timeout", "1"]].concat());
        assert!(code == 1 && said.contains("not a gRPC endpoint; is it the status port?"), "{words:?}: {said}");
        let began = Instant::now();
        let (code, _, said) = run(&[words, &["--addr", "node-1", "--timeout", "300"]].concat());
        assert!(code == 1 && said.contains("expected HOST:PORT"), "{words:?}: {said}");
        assert!(began.elapsed() < Duration::from_secs(300), "it waited for its timeout");
    }
}

#[test]
fn programs_learn_why_a_keyspace_is_refused() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &STATUS);
    node.json(&["keyspace", "create", "shop"]);
    let refused = |words: &[&str], exit: i32| {
        let (code, _, said) = node.run(&[words, &["--json"]].concat());
        assert_eq!(code, exit, "{said}");
        let error: Value = serde_json::from_str(&said).unwrap();
        [error["kind"].as_str().unwrap().to_owned(), error["reason"].as_str().unwrap_or_default().to_owned()]
    };
    assert_eq!(refused(&["keyspace", "create", "shop"], 1), ["error", "exists"]);
    assert_eq!(refused(&["keyspace", "disable", "Shop"], 1), ["error", "not_found"]);
    assert_eq!(refused(&["keyspace", "create", "a b"], 1), ["error", "refused"]);
    assert_eq!(refused(&["keyspace", "create"], 2), ["usage", ""]);
    assert_eq!(refused(&["snapshot", "drop", "none"], 1), ["error", "not_found"]);
}

#[test]
fn flags_of_a_new_cluster_that_come_too_late_are_named_in_the_log() {
    let folder = TempDir::new().unwrap();
    let workdir = folder.path().join("store");
    let first = Node::start(&workdir, &["--gc-life", "900", "--status-addr", "off"]);
    first.json(&["put", "apple", "1"]);
    drop(first);
    let again = Node::start(&workdir, &["--status-addr", "off", "--gc-life", "60", "--replicas", "3"]);
    again.logs("ignoring flags");
    let text = again.stop();
    assert!(text.contains("--gc-life 60 (current value: 900)") && !text.contains("--replicas 3"), "{text}");
    assert!(!text.contains("failed to transfer"), "a single node has nobody to ask: {text}");
    assert!(text.contains("region: placement") && !text.contains("18446744073709551614"), "{text}");
    assert!(text.lines().all(|line| line.starts_with("20") && line.get(10..11) == Some("T")), "{text}");
}

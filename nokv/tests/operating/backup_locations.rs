//! A backup location on real nodes: its owner, its identity on every store, and its histories.
//! The rules themselves are tested in `server/backup`.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, until};

fn start(dir: &Path, name: &str) -> Node {
    let node = Node::start(&dir.join(name), &["--backup-location", &format!("file://{}/backups", dir.display())]);
    ok(&node, "backup schedule show --timeout 60");
    node
}

fn json(node: &Node, line: &str) -> Value {
    node.json(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn ok(node: &Node, line: &str) -> String {
    let (code, out, said) = node.run(&Vec::from_iter(line.split(' ')));
    assert_eq!(code, 0, "{line}: {said}");
    out
}

#[track_caller]
fn refused(node: &Node, line: &str, text: &str) {
    let (code, _, said) = node.run(&Vec::from_iter(line.split(' ')));
    assert!(code == 1 && said.contains(text), "{line}: {said}");
}

fn when(node: &Node, line: &str, holds: impl Fn(&Value) -> bool) -> Value {
    until(line, || Some(json(node, line)).filter(|it| !holds(it)).map_or(Ok(()), Err));
    json(node, line)
}

const WRITERS: [&str; 3] = ["backup create", "backup log start", "backup schedule set --every 1d --keep 1d"];

#[test]
fn only_the_owner_changes_a_location() {
    let dir = TempDir::new().unwrap();
    let [first, second] = ["first", "second"].map(|name| start(dir.path(), name));
    ok(&first, "put k 1");
    let id = json(&first, "backup create")["id"].clone();
    let (listed, delete) = (json(&first, "backup list"), format!("backup delete {id}"));
    for line in WRITERS.into_iter().chain([delete.as_str()]) {
        refused(&second, line, &format!("belongs to cluster {}", listed["owner"]));
    }
    assert_eq!(json(&second, &format!("{delete} --take-over --dry-run"))["backups"][0], id);
    assert_eq!(json(&first, "backup list"), listed);

    ok(&first, "backup log start --flush-interval 1s");
    ok(&second, "backup create --take-over");
    when(&first, "backup log status", |it| it["state"] == "failed");
    refused(&first, "backup create", "belongs to cluster");

    let backups = dir.path().join("backups");
    std::fs::remove_dir_all(backups.join(format!("backups/{id}/data"))).unwrap();
    assert_eq!(json(&second, "backup list")["backups"][0]["state"], "damaged");
    std::fs::remove_dir_all(&backups).unwrap();
    WRITERS.into_iter().for_each(|line| refused(&second, line, "is mounted"));
    assert!(!backups.exists());
    ok(&second, "backup create --take-over");
}

#[test]
fn a_store_that_leads_nothing_must_reach_the_location_too() {
    let dir = TempDir::new().unwrap();
    let first = start(dir.path(), "first");
    let _joined = Node::start(&dir.path().join("joined"), &["--join", &first.address]);
    WRITERS.into_iter().for_each(|line| refused(&first, line, "is not allowed"));
    assert_eq!(json(&first, "backup list")["owner"], Value::Null);
}

#[test]
fn an_old_copy_of_the_disk_begins_a_history_and_the_lost_commits_stay_restorable() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path(), "data");
    ok(&node, "backup log start --flush-interval 1s");
    ok(&node, "backup create --hold-for 1h");
    drop(node);
    assert!(Command::new("cp").args(["-a", "data", "copy"]).current_dir(dir.path()).status().unwrap().success());
    let node = start(dir.path(), "data");
    ok(&node, "put lost 1");
    let increment = json(&node, "backup create --incremental --hold-for 1h");
    assert_eq!(increment["kind"], "incremental", "a restart ends no history");
    let moment = increment["id"].as_u64().unwrap() - 1;
    when(&node, "backup log status", |it| it["checkpoint"].as_u64() > Some(moment));
    drop(node);

    let node = start(dir.path(), "copy");
    let listed = when(&node, "backup list", |it| it["windows"][1].is_object());
    let (old, new) = (&listed["backups"][0], &listed["backups"][2]);
    assert!(new["kind"] == "full" && new["cluster_id"] == old["cluster_id"] && new["history"] != old["history"]);
    ok(&node, "backup verify");
    ok(&node, &format!("restore --prefix lost --to {moment} --history {}", old["history"]));
    assert_eq!(ok(&node, "get lost").trim(), "1");
}

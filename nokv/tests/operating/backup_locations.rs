//! A backup location on real nodes: its owner, its identity on every store, and its histories.
//! The rules themselves are tested in `server/backup`.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use nokv_backup::{DirectoryTarget, Storage};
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

/// Puts another file system at the location's path.
fn lose_mount(dir: &TempDir) -> TempDir {
    let (backups, device) = (dir.path().join("backups"), |it: &TempDir| it.path().metadata().unwrap().dev());
    let mut others = ["/dev/shm", env!("CARGO_TARGET_TMPDIR")].into_iter().flat_map(TempDir::new_in);
    let elsewhere = others.find(|it| device(it) != device(dir)).expect("a second file system");
    std::fs::remove_dir_all(&backups).unwrap();
    std::os::unix::fs::symlink(elsewhere.path(), backups).unwrap();
    elsewhere
}

#[test]
fn a_lost_mount_is_noticed_if_only_a_folder_of_the_location_was_used() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path(), "data");
    ok(&node, &format!("backup create --location file://{}/backups/monday", dir.path().display()));
    let _elsewhere = lose_mount(&dir);
    refused(&node, "backup create", "is mounted");
}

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
    refused(&second, &format!("backup create --take-over --resume {id}"), "is not an unfinished");
    refused(&second, "backup log start --take-over --flush-interval 2m", "at most 60s");
    refused(&second, "backup delete 5 --take-over", "not found");
    assert_eq!(json(&first, "backup list"), listed);

    ok(&first, "backup log start --flush-interval 1s");
    ok(&second, "backup create --take-over");
    when(&first, "backup log status", |it| it["state"] == "failed");
    refused(&first, "backup create", "belongs to cluster");

    let backups = dir.path().join("backups");
    std::fs::remove_dir_all(backups.join(format!("backups/{id}/data"))).unwrap();
    assert_eq!(json(&second, "backup list")["backups"][0]["state"], "damaged");
    let elsewhere = lose_mount(&dir);
    WRITERS.into_iter().for_each(|line| refused(&second, line, "is mounted"));
    refused(&second, &format!("backup create --location file://{}/new", backups.display()), "is mounted");
    assert_eq!(elsewhere.path().read_dir().unwrap().count(), 0);

    // It was only emptied, which matters only while a schedule or a log uses it.
    std::fs::remove_file(&backups).unwrap();
    ok(&second, "backup create");
    ok(&second, WRITERS[2]);
    when(&second, "backup schedule show", |it| it["last_backup"].is_u64());
    std::fs::remove_dir_all(&backups).unwrap();
    WRITERS.into_iter().for_each(|line| refused(&second, line, "is mounted"));
    ok(&second, "backup create --take-over");

    // No log can be written below a broken link.
    std::os::unix::fs::symlink("missing", backups.join("log")).unwrap();
    let (code, _, said) = first.run(&["backup", "log", "start", "--take-over"]);
    assert!(code == 3 && said.contains("has taken the location over"), "{code}: {said}");
}

#[test]
fn a_restored_cluster_knows_its_parent_and_replaces_it_in_the_location() {
    let dir = TempDir::new().unwrap();
    let [first, second, third] = ["first", "second", "third"].map(|name| start(dir.path(), name));
    ok(&first, "put k 1");
    let id = json(&first, "backup create")["id"].clone();
    ok(&second, "backup create --take-over");
    refused(&second, "restore", "--history");
    ok(&second, &format!("restore --backup {id}"));
    let [parent, child] = [&first, &second].map(|node| json(node, "cluster status")["history"].clone());
    assert_eq!((&child["parent"], &child["branch_ts"]), (&parent["id"], &id));
    refused(&third, "restore", "--history");
    ok(&second, "put k 2");
    ok(&second, "backup create");
    ok(&third, "restore");
    assert_eq!(ok(&third, "get k").trim(), "2");
    ok(&first, "backup create --take-over");
    refused(&second, "restore --prefix k --as copy", "--history");
}

#[tokio::test]
async fn the_log_has_users_only_after_a_backup_that_has_them() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path(), "data");
    let storage = Storage::new(Arc::new(DirectoryTarget::new(dir.path().join("backups"))), None);
    let log_after = async |lines: &[&str]| {
        lines.iter().for_each(|line| drop(ok(&node, line)));
        let now = json(&node, "put k 1")["commit_ts"].as_u64().unwrap();
        when(&node, "backup log status", |it| it["checkpoint"].as_u64() > Some(now));
        let (folder, mut text) = (format!("log/{}/segments", json(&node, "backup list")["history"]), String::new());
        for file in storage.target.list(&folder).await.unwrap().files.iter().filter(|it| !it.contains('.')) {
            text += &String::from_utf8_lossy(&storage.read(&format!("{folder}/{file}")).await.unwrap());
        }
        text
    };
    log_after(&["user create user-a", "token create user-a --name token-a", "backup log start --flush-interval 1s"])
        .await;
    let log = log_after(&["backup create --without-users", "token create user-a --name token-b"]).await;
    assert!(!log.contains("user-") && !log.contains("token-"), "{log}");
    let with_users = json(&node, "backup create")["id"].clone();
    assert!(log_after(&["user create user-b", "backup create --without-users"]).await.contains("user-b"));
    assert!(!log_after(&["user create user-c", "keyspace create shop"]).await.contains("user-c"));

    let restored = start(dir.path(), "restored");
    assert!(ok(&restored, &format!("restore --backup {with_users} --to latest")).contains("users, tokens"));
    assert!(ok(&restored, "auth export").contains("user-b") && ok(&restored, "keyspace list").contains("shop"));

    let delete = format!("backup delete {}", json(&node, "backup list")["backups"][2]["id"]);
    log_after(&[&delete, "user drop user-b"]).await;
    let restored = start(dir.path(), "after the gap");
    ok(&restored, "restore --to latest");
    let users = ok(&restored, "auth export");
    assert!(users.contains("user-c") && !users.contains("user-b"), "{users}");
}

#[test]
fn a_backup_with_damaged_content_replaces_no_other_and_is_no_parent() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path(), "data");
    ok(&node, "put k 1");
    let damage = |id: &Value| {
        let files = dir.path().join(format!("backups/backups/{id}/data")).read_dir().unwrap();
        files.for_each(|file| std::fs::write(file.unwrap().path(), "damaged").unwrap());
    };
    let [old, new] = [(); 2].map(|()| json(&node, "backup create --hold-for 1h")["id"].clone());
    damage(&new);
    refused(&node, &format!("backup delete {old}"), "no newer backup is intact");
    refused(&node, "backup verify", "");
    assert_eq!(json(&node, "backup list")["backups"][1]["state"], "damaged");
    assert_eq!(json(&node, "backup create --incremental")["kind"], "full");
    ok(&node, &format!("backup delete {old}"));
}

#[test]
fn a_store_that_leads_nothing_must_reach_the_location_too() {
    let dir = TempDir::new().unwrap();
    let first = start(dir.path(), "first");
    let other = format!("file://{}/other", dir.path().display());
    let _joined = Node::start(&dir.path().join("joined"), &["--join", &first.address, "--backup-location", &other]);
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

    let (backups, history) = (dir.path().join("backups"), &old["history"]);
    ok(&node, &format!("backup delete {}", increment["id"]));
    std::fs::write(backups.join(format!("backups/{}/manifest", old["id"])), "damaged").unwrap();
    ok(&node, &format!("backup delete {} --with-log", old["id"]));
    assert!(!backups.join(format!("log/{history}/segments")).exists());
}

//! `nokv backup` on three nodes: a chain has exactly the cluster's keys, damage is named, and the schedule survives the
//! loss of placement's leader.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use nokv_backup::{DirectoryTarget, EncryptionKey, RecordKind, Storage};
use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::harness::until;

const KEY: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

fn start() -> (Cluster, String) {
    let mut cluster = Cluster::new();
    std::fs::write(cluster.path("key"), KEY).unwrap();
    let (location, key) = (format!("file://{}", cluster.path("backups").display()), cluster.path("key"));
    for _ in 0..3 {
        cluster.add(&["--backup-location", &location, "--backup-key-file", key.to_str().unwrap()]);
    }
    cluster.until_written();
    until("the cluster version has backups", || try_run(&cluster, "backup list"));
    (cluster, location)
}

/// Runs a command with `--json`; `command` is separated from its arguments by two blanks.
pub fn try_run(cluster: &Cluster, line: &str) -> Result<Value, String> {
    let words: Vec<_> = line.split_whitespace().chain(["--json", "--timeout", "60"]).collect();
    let (code, out, said) = cluster.run(line.split("  ").next().unwrap().split(' ').count(), &words);
    if code == 0 { Ok(serde_json::from_str(&out).unwrap()) } else { Err(out + &said) }
}

#[track_caller]
fn run(cluster: &Cluster, line: &str) -> Value {
    try_run(cluster, line).unwrap()
}

#[track_caller]
fn refused(cluster: &Cluster, line: &str, text: &str) {
    let said = try_run(cluster, line).unwrap_err();
    assert!(said.contains(text), "{said}");
}

/// The pairs of a chain, as `key=value`.
fn content(directory: &Path, id: &Value) -> Vec<String> {
    let storage = Storage::new(Arc::new(DirectoryTarget::new(directory)), EncryptionKey::parse(KEY).ok());
    let mut pairs = BTreeMap::new();
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        for piece in storage.chain(id.as_u64().unwrap()).await.unwrap().pieces() {
            for it in storage.read_data(&piece.file).await.unwrap().into_iter().filter(|it| piece.contains(it)) {
                let _ =
                    if it.kind == RecordKind::Delete { pairs.remove(&it.key) } else { pairs.insert(it.key, it.value) };
            }
        }
    });
    pairs.iter().map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii())).collect()
}

#[test]
fn a_chain_has_the_keys_of_the_cluster_and_damage_is_named() {
    let (cluster, location) = start();
    let (directory, large) = (cluster.path("backups"), format!("large={}", "x".repeat(5_000)));
    for line in ["put  gone 1", &format!("put  {}", large.replace('=', " ")), "put  --raw raw 2"] {
        run(&cluster, line);
    }
    let full = run(&cluster, "backup create  --incremental --hold-for 1h");
    assert_eq!(full["kind"], "full");
    run(&cluster, "delete  gone");
    run(&cluster, "put  new 3");
    // The hold keeps the deletion.
    let _ = try_run(&cluster, "gc  --before 0s");
    let second = run(&cluster, "backup create  --incremental");
    assert_eq!((&second["parent"], &second["records"]), (&full["id"], &json!(2)));
    assert_eq!(content(&directory, &full["id"]), ["gone=1", "key=value", &large, "raw=2"]);
    assert_eq!(content(&directory, &second["id"]), ["key=value", &large, "new=3", "raw=2"]);
    assert_eq!(run(&cluster, "backup verify")["damaged"], 0);

    refused(&cluster, &format!("backup delete  {}", full["id"]), "depends on it");
    refused(&cluster, &format!("backup create  --location {location}2"), "is not allowed");
    refused(&cluster, &format!("backup create  --location {location}/../other"), "invalid backup location");
    refused(&cluster, "backup create  --resume 5", "not an unfinished backup");

    let data = directory.join(format!("backups/{}/data", full["id"]));
    let file = std::fs::read_dir(data).unwrap().next().unwrap().unwrap();
    std::fs::write(file.path(), "damaged").unwrap();
    let name = file.file_name().into_string().unwrap();
    refused(&cluster, &format!("backup verify  {}", second["id"]), &name);
    let offline = ["backup", "verify", "--offline", "--location", &location];
    assert!(crate::harness::run(&offline).1.contains("--backup-key-file"));
    let (code, out, _) =
        crate::harness::run(&[&offline[..], &["--backup-key-file", cluster.path("key").to_str().unwrap()]].concat());
    assert!(code == 1 && out.contains(&name), "{out}");

    let deleted = run(&cluster, &format!("backup delete  {} --cascade", full["id"]));
    assert_eq!(deleted["deleted"], json!([second["id"], full["id"]]));
    assert_eq!(Vec::from_iter(std::fs::read_dir(&directory).unwrap().map(|it| it.unwrap().file_name())), ["owners"]);

    // Without a hold, garbage collection makes the next backup full.
    run(&cluster, "backup create");
    run(&cluster, "delete  new");
    run(&cluster, "gc  --before 0s");
    assert_eq!(run(&cluster, "backup create  --incremental")["kind"], "full");
}

#[test]
fn the_schedule_continues_on_the_next_leader_and_deletes_only_its_own_backups() {
    let (mut cluster, _) = start();
    cluster.until_healthy();
    let manual = run(&cluster, "backup create");
    run(&cluster, "backup schedule set  --every 1s --full-every 1d --keep 1s");
    let list =
        |cluster: &Cluster| Ok::<_, String>(try_run(cluster, "backup list")?["backups"].as_array().unwrap().clone());
    let first = until("an incremental backup", || {
        let backups = list(&cluster)?;
        let found = backups.iter().find(|it| it["kind"] == "incremental" && it["state"] == "complete");
        found.map(|it| it["parent"].clone()).ok_or(format!("{backups:?}"))
    });
    run(&cluster, "backup schedule set  --every 1s --keep 1s");
    let status = cluster.until_healthy();
    cluster.kill(usize::try_from(status["placement"]["leader_store_id"].as_u64().unwrap()).unwrap());
    until("a write", || try_run(&cluster, "put  after kill"));
    let last = until("a backup by the next leader, and retention", || {
        let written = try_run(&cluster, "put  after kill")?["commit_ts"].as_u64().unwrap();
        let last = until("a later backup", || {
            let shown = try_run(&cluster, "backup schedule show")?;
            shown["last_backup"].as_u64().filter(|&id| id > written).ok_or(shown.to_string())
        });
        if list(&cluster)?.iter().any(|it| it["id"] == first) { Err("not expired".to_owned()) } else { Ok(last) }
    });
    assert_eq!(run(&cluster, "backup schedule remove")["schedule"], Value::Null);
    let backups = list(&cluster).unwrap();
    assert_eq!(backups[0]["id"], manual["id"]);
    let newest = &backups.iter().rfind(|it| it["state"] == "complete").unwrap()["id"];
    assert!(newest.as_u64() >= Some(last));
    assert_eq!(content(&cluster.path("backups"), newest), ["after=kill", "key=value"]);
}

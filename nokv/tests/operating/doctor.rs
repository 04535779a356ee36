//! `nokv doctor`, `nokv health` and `nokv support-bundle` against real nodes: the facts must come from the cluster.
//! Faults of disks and clocks are in `scripts/scenarios/doctor.sh`.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::Path;

use nokv_proto::kvrpcpb::{Context, Mutation, PrewriteRequest};
use nokv_proto::pdpb::GetRegionRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Node, nokv, run, until};

/// The level and the message of a check's first finding.
fn verdict(report: &Value, check: &str) -> String {
    let found = report["findings"].as_array().unwrap().iter().find(|found| found["check"] == check).expect(check);
    format!("{}: {}", found["level"].as_str().unwrap(), found["message"].as_str().unwrap())
}

#[track_caller]
fn assert_verdict(report: &Value, check: &str, beginning: &str) {
    assert!(verdict(report, check).starts_with(beginning), "{}", verdict(report, check));
}

#[tokio::test]
async fn doctor_finds_an_abandoned_lock_an_old_backup_and_a_single_replica() {
    let (folder, backups) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let location = format!("file://{}", backups.path().display());
    let node = Node::start(folder.path(), &["--backup-location", &location, "--memory-limit", "256"]);
    node.json(&["put", "apple", "1"]);
    let report = node.json(&["doctor"]);
    assert_verdict(&report, "backups", "warning: this cluster has no backup");
    assert_verdict(&report, "failure-domains", "warning: 1 region with fewer than three replicas");
    assert_eq!(node.run(&["doctor", "--strict"]).0, 1);

    node.json(&["backup", "create"]);
    let start_version = node.json(&["put", "apple", "2"])["commit_ts"].as_u64().unwrap();
    let region = node.pd().await.get_region(GetRegionRequest::default()).await.unwrap().into_inner();
    let (region, peer) = (region.region.unwrap(), region.leader);
    let context = Some(Context { region_id: region.id, region_epoch: region.region_epoch, peer, ..Context::default() });
    let mutations = vec![Mutation { key: "pear".into(), value: "1".into(), ..Default::default() }];
    let (primary_lock, lock_ttl) = ("pear".into(), 3_600_000);
    let prewrite = PrewriteRequest { context, mutations, primary_lock, start_version, lock_ttl, ..Default::default() };
    let mut store = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let answer = store.kv_prewrite(prewrite).await.unwrap().into_inner();
    assert!(answer.errors.is_empty() && answer.region_error.is_none(), "{answer:?}");

    let report = node.json(&["doctor"]);
    assert_verdict(&report, "backups", "ok: the last backup is");
    assert_verdict(&report, "locks", &format!("ok: transaction {start_version} "));
    until("the lock and the backup are too old", || {
        let report = node.json(&["doctor", "--max-backup-age", "0s", "--max-lock-age", "0s"]);
        let are_old = ["locks", "backups"].iter().all(|check| verdict(&report, check).starts_with("warning"));
        are_old.then_some(()).ok_or(report)
    });
}

#[test]
fn a_node_that_hangs_is_unhealthy_and_the_others_are_still_examined() {
    let folder = TempDir::new().unwrap();
    let first = Node::start(&folder.path().join("1"), &["--replicas", "1"]);
    let second = Node::start(&folder.path().join("2"), &["--join", &first.address, "--no-placement"]);
    let health = |timeout| {
        let mut command = nokv(&["health", "--json", "--timeout", timeout]);
        let output = command.env("NOKV_ADDR", &second.address).output().unwrap();
        (output.status.code().unwrap(), serde_json::from_slice::<Value>(&output.stdout).unwrap())
    };
    until("healthy", || Some(health("60")).filter(|(code, _)| *code != 0).map_or(Ok(()), |it| Err(it.1)));
    second.signal("STOP");
    let (code, said) = health("1");
    assert_eq!((code, &said["nodes"][0]["status"]), (1, &json!("unreachable")));
    let (code, out, _) = first.run(&["doctor", "--timeout", "6", "--verbose"]);
    second.signal("CONT");
    assert!(code == 1 && out.contains(&format!("no answer from {}", second.address)), "{out}");
    assert!(out.contains("open-files on store 1:"), "{out}");
}

#[test]
fn offline_tells_a_stopped_a_running_and_a_damaged_directory_apart() {
    let folder = TempDir::new().unwrap();
    let offline = || {
        let (code, out, said) = run(&["doctor", "--json", "--offline", folder.path().to_str().unwrap()]);
        (code, serde_json::from_str::<Value>(&out).expect(&said))
    };
    assert_verdict(&offline().1, "directory", "ok: the directory is empty");
    let node = Node::start(folder.path(), &[]);
    node.json(&["put", "apple", "1"]);
    assert!(verdict(&offline().1, "directory").contains("in use"));
    node.stop();
    let names = || Vec::from_iter(fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()));
    let before = names();
    assert_verdict(&offline().1, "directory", "ok: store 1 with 1 region was shut down gracefully");
    assert_eq!(names(), before);
    fs::remove_dir_all(folder.path().join("raft-log")).unwrap();
    let (code, report) = offline();
    assert!(code == 1 && verdict(&report, "directory").contains("raft-log"), "{report}");
}

fn unpack(file: &Path) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(zstd::Decoder::new(fs::File::open(file).unwrap()).unwrap());
    let entries = archive.entries().unwrap().map(|entry| {
        let (mut entry, mut text) = (entry.unwrap(), String::new());
        entry.read_to_string(&mut text).unwrap();
        (entry.path().unwrap().display().to_string(), text)
    });
    entries.collect()
}

#[test]
fn a_bundle_has_keys_only_on_request_and_never_from_a_node_that_redacts() {
    for (redaction, may_send_keys) in [("off", true), ("on", false)] {
        let folder = TempDir::new().unwrap();
        let node = Node::start(&folder.path().join("data"), &["--slow-request-ms", "1", "--redact-keys", redaction]);
        let (value, mut number) = (folder.path().join("value"), 0);
        fs::write(&value, "secret-value".repeat(200_000)).unwrap();
        until("a request is slow", || {
            node.json(&["put", "secret-key", "--value-file", value.to_str().unwrap()]);
            let (_, slow, _) = node.run(&["slow"]);
            slow.contains("rewrite").then_some(()).ok_or(json!(slow))
        });
        node.json(&["region", "split", "1", "secret-bound"]);
        let mut bundle = |flags: &[&str]| {
            number += 1;
            let file = folder.path().join(format!("{number}.tar.zst"));
            let command = [&["support-bundle", file.to_str().unwrap()], flags].concat();
            assert_eq!(node.json(&command)["missing"], json!([]));
            assert!(node.run(&command).2.contains("already exists"));
            unpack(&file)
        };
        let files = bundle(&[]);
        for (file, start) in
            [("events.txt", "TIME "), ("store-1/slow.txt", "TIME "), ("store-1/node.txt", "sync.error ")]
        {
            let text = &files[&format!("nokv-support/{file}")];
            assert!(text.lines().any(|line| line.starts_with(start)) && !text.contains(" {"), "{text}");
        }
        assert!(files["nokv-support/store-1/log.txt"].contains("store started"));
        assert!(files["nokv-support/store-1/metrics.txt"].contains("\nnokv_regions "));
        assert_eq!(files.iter().find(|(_, text)| text.contains("secret")), None);
        let all: String = bundle(&["--with-keys"]).into_values().collect();
        assert_eq!((all.contains("secret-key"), all.contains("secret-value")), (may_send_keys, false));
    }
}

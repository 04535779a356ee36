//! `nokv backup log` on a real node: the log has every commit although its node is killed and garbage is collected,
//! reports range deletions, and fails when its location stays unavailable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nokv_backup::{DirectoryTarget, Storage};
use nokv_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, get, until, until_async};

fn status_when(node: &Node, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let status = || node.json(&["backup", "log", "status", "--timeout", "60"]);
    until(what, || Some(status()).filter(|status| !holds(status)).map_or(Ok(()), Err));
    status()
}

fn metric(node: &Node, name: &str) -> u64 {
    let text = get(&node.status, "/metrics").1;
    let prefix = format!("nokv_log_backup_{name} ");
    text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

#[track_caller]
fn refused(node: &Node, line: &str, text: &str) {
    let (code, _, said) = node.run(&line.split(' ').collect::<Vec<_>>());
    assert!(code != 0 && said.contains(text), "{line}: {said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_has_every_commit_across_a_kill_and_garbage_collection() {
    let dir = TempDir::new().unwrap();
    let (data, backups) = (dir.path().join("data"), dir.path().join("backups"));
    let location = format!("file://{}", backups.display());
    let flags = ["--gc-life", "0", "--status-addr", "127.0.0.1:0", "--backup-location", &location];
    let node = Node::start(&data, &flags);
    let client = node.client();
    client.put("before", "0").await.unwrap();
    refused(&node, "backup log status", "not found");
    refused(&node, "backup log start --location file:///elsewhere", "is not allowed");
    refused(&node, "backup log start --flush-interval 2m", "at most 60s");
    let start = node.json(&["backup", "log", "start", "--flush-interval", "1s"])["start"].as_u64().unwrap();
    refused(&node, "backup log start", "already running");
    let mut written = BTreeSet::from([(client.put("k", "1").await.unwrap().0, 1)]);
    status_when(&node, "a first checkpoint", |status| status["checkpoint"].as_u64() > Some(start));
    written.insert((client.put("k", vec![2; 1_000]).await.unwrap().0, 1_000));
    written.insert((client.delete("k").await.unwrap().0, 0));
    client.collect_garbage(client.timestamp().await.unwrap()).await.unwrap();
    drop(node);

    let node = Node::start(&data, &flags);
    let client = node.client();
    let last = client.put("m", "33").await.unwrap().0;
    written.insert((last, 2));
    status_when(&node, "the checkpoint passes the writes", |status| status["checkpoint"].as_u64() >= Some(last));
    let storage = Storage::new(Arc::new(DirectoryTarget::new(&backups)), None);
    let cluster_id = storage.target.list("log").await.unwrap().folders[0].parse().unwrap();
    let mut logged = BTreeSet::new();
    for file in storage.log_plan(cluster_id, start, last).await.unwrap().files {
        logged.extend(storage.read_data(&file).await.unwrap().iter().map(|it| (it.commit_ts, it.value.len())));
    }
    assert_eq!(logged, written);
    assert!(metric(&node, "uploaded_bytes_total") > 0);

    let mut tikv = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let request = UnsafeDestroyRangeRequest { start_key: "m".into(), end_key: "n".into(), context: None };
    tikv.unsafe_destroy_range(request).await.unwrap();
    let status = status_when(&node, "the checkpoint passes the range deletion", |status| {
        status["last_range_deletion"].as_u64().is_some_and(|deleted| status["checkpoint"].as_u64() >= Some(deleted))
    });
    assert!(node.run(&["backup", "list"]).2.contains("a key range was deleted"));
    let plan = storage.log_plan(cluster_id, start, status["checkpoint"].as_u64().unwrap()).await.unwrap();
    assert_eq!((plan.breaks[0].start.as_ref(), plan.breaks[0].end.as_ref()), (&b"m"[..], &b"n"[..]));

    assert_eq!(node.json(&["backup", "log", "stop"])["state"], "stopped");
    assert_eq!(node.json(&["backup", "log", "start", "--flush-interval", "1s"])["start"], start, "it continues");
    assert_eq!(node.json(&["backup", "log", "stop"])["state"], "stopped");
    let now = client.timestamp().await.unwrap();
    until_async("the hold ends", async || client.collect_garbage(now).await.unwrap().safe_point >= now).await;
    refused(&node, &format!("backup log start --from {start}"), "safe point");
    assert!(node.json(&["backup", "log", "start"])["start"].as_u64() > Some(now.0), "it leaves a gap");
}

#[test]
fn a_stop_waits_for_the_last_upload() {
    let dir = TempDir::new().unwrap();
    let location = format!("file://{}/backups", dir.path().display());
    let node = Node::start(&dir.path().join("data"), &["--backup-location", &location]);
    let start = node.json(&["backup", "log", "start", "--flush-interval", "5s"])["start"].as_u64().unwrap();
    status_when(&node, "a first checkpoint", |status| status["checkpoint"].as_u64() > Some(start));
    let last = node.json(&["put", "k", "v"])["commit_ts"].as_u64().unwrap();
    let stopped = node.json(&["backup", "log", "stop"]);
    assert!(stopped["state"] == "stopped" && stopped["checkpoint"].as_u64() >= Some(last), "{last}: {stopped}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_backup_that_cannot_upload_holds_garbage_collection_only_up_to_its_limit() {
    let dir = TempDir::new().unwrap();
    let backups = dir.path().join("backups");
    std::fs::create_dir(&backups).unwrap();
    std::fs::write(backups.join("log"), "a file where the folder belongs").unwrap();
    let location = format!("file://{}", backups.display());
    let flags = ["--gc-life", "0", "--status-addr", "127.0.0.1:0", "--backup-location", &location];
    let node = Node::start(&dir.path().join("data"), &flags);
    let client = node.client();
    client.put("k", "0").await.unwrap();
    refused(&node, "backup log start", "could not access log");
    std::fs::remove_file(backups.join("log")).unwrap();
    node.json(&["backup", "create"]);
    let log = backups.join(format!("log/{}", node.json(&["backup", "list"])["backups"][0]["cluster_id"]));
    std::fs::create_dir_all(&log).unwrap();
    std::fs::write(log.join("segments"), "a file where the folder belongs").unwrap();
    let start = node.json(&["backup", "log", "start", "--flush-interval", "1s"])["start"].as_u64().unwrap();
    let is_shown = |status: &Value| status["error"].as_str().is_some_and(|it| it.starts_with("could not access log/"));
    let status = status_when(&node, "the error is shown", is_shown);
    assert_eq!((&status["state"], node.run(&["backup", "log", "status"]).0), (&"running".into(), 1));
    assert!(metric(&node, "errors_total") > 0);
    let now = client.timestamp().await.unwrap();
    assert_eq!(client.collect_garbage(now).await.unwrap().safe_point.0, start);

    let (code, _, said) = node.run(&["backup", "log", "stop"]);
    assert!(code == 0 && said.contains("commits after the checkpoint are not in the log"), "{said}");
    node.json(&["backup", "log", "start", "--flush-interval", "1s", "--log-hold-max", "5s"]);
    let status = status_when(&node, "the task fails", |status| status["state"] == "failed");
    assert!(status["error"].as_str().unwrap().contains("--log-hold-max") && status["checkpoint"] == start, "{status}");
    until("the lag is shown", || {
        Some(metric(&node, "checkpoint_lag_seconds")).filter(|&lag| lag < 5).map_or(Ok(()), Err)
    });
    until_async("the hold ends", async || client.collect_garbage(now).await.unwrap().safe_point >= now).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_waits_for_a_missing_mount_and_verify_notices_lost_files() {
    let dir = TempDir::new().unwrap();
    let [data, backups, unmounted] = ["data", "backups", "unmounted"].map(|name| dir.path().join(name));
    let flags = ["--backup-location", &format!("file://{}", backups.display())];
    let node = Node::start(&data, &flags);
    node.client().put("k", "0").await.unwrap();
    node.json(&["backup", "log", "start", "--flush-interval", "1s"]);
    node.json(&["backup", "create"]);
    drop(node);
    std::fs::rename(&backups, &unmounted).unwrap();

    let node = Node::start(&data, &flags);
    let written = node.client().put("k", "1").await.unwrap().0;
    let is_past = |status: &Value| status["checkpoint"].as_u64() >= Some(written);
    let is_unmounted = |status: &Value| status["error"].as_str().is_some_and(|it| it.contains("is mounted"));
    let status = status_when(&node, "the error is shown", |status| is_unmounted(status) || is_past(status));
    assert!(!is_past(&status) && !backups.exists(), "{status}");
    let note = node.run(&["backup", "list", "--location", flags[1]]).2;
    assert!(note.contains(&format!("no backups in \"{}\"", flags[1])), "{note}");
    std::fs::rename(&unmounted, &backups).unwrap();
    status_when(&node, "the log continues", is_past);
    assert_eq!(node.run(&["backup", "verify"]).0, 0);

    drop(node);
    std::fs::remove_dir_all(backups.join("log")).unwrap();
    let node = Node::start(&data, &flags);
    status_when(&node, "the error is shown", is_unmounted);
    let (code, out, _) = node.run(&["backup", "verify"]);
    assert!(code == 1 && out.contains("markers/task-"), "{out}");
    refused(&node, "restore --prefix k --as r --to latest", "markers/task-");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_schedule_backs_up_after_a_range_deletion_and_its_retention_deletes_the_log() {
    let dir = TempDir::new().unwrap();
    let backups = dir.path().join("backups");
    let node = Node::start(&dir.path().join("data"), &["--backup-location", &format!("file://{}", backups.display())]);
    let client = node.client();
    client.put("m", "0").await.unwrap();
    node.json(&["backup", "log", "start", "--flush-interval", "1s"]);
    node.json(&["backup", "schedule", "set", "--every", "1d", "--keep", "1s"]);
    let list = || node.json(&["backup", "list", "--timeout", "60"]);
    let await_list = |what: &str, holds: &dyn Fn(&Value) -> bool| {
        until(what, || Some(list()).filter(|list| !holds(list)).map_or(Ok(()), Err));
        list()
    };
    let first = await_list("a window", &|list| list["windows"][0].is_object())["backups"][0]["id"].as_u64().unwrap();
    let mut tikv = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let request = UnsafeDestroyRangeRequest { start_key: "m".into(), end_key: "n".into(), context: None };
    tikv.unsafe_destroy_range(request).await.unwrap();
    let second = await_list("a second window", &|list| list["windows"][1].is_object())["backups"][1].clone();
    assert_eq!(second["scheduled"], true);

    node.json(&["backup", "schedule", "set", "--every", "1s", "--keep", "1s"]);
    let storage = Storage::new(Arc::new(DirectoryTarget::new(&backups)), None);
    let (cluster_id, began) = (second["cluster_id"].as_u64().unwrap(), std::time::Instant::now());
    while storage.log_intervals(cluster_id).await.unwrap().first().is_none_or(|&(from, _)| from <= first) {
        assert!(began.elapsed() < Duration::from_secs(120), "the log is not deleted: {}", list());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_not_uploaded_faster_than_the_rate_limit() {
    const MIB: u64 = 6;
    let dir = TempDir::new().unwrap();
    let location = format!("file://{}", dir.path().join("backups").display());
    let node = Node::start(&dir.path().join("data"), &["--backup-rate-limit", "1", "--backup-location", &location]);
    let client = node.client();
    client.put("k", "0").await.unwrap();
    node.json(&["backup", "log", "start", "--flush-interval", "1s"]);
    let began = std::time::Instant::now();
    // The second upload waits for the first one's share of time. A slow machine only makes it later.
    for (keys, bytes) in [(MIB * 2, 512 << 10), (1, 1)] {
        let mut last = 0;
        for key in 0..keys {
            last = client.put(key.to_string(), vec![0; bytes]).await.unwrap().0;
        }
        status_when(&node, "the checkpoint passes the writes", |status| status["checkpoint"].as_u64() >= Some(last));
    }
    assert!(began.elapsed() >= Duration::from_secs(MIB));
}

//! Backups and restores as jobs: they outlive their commands, can be paused and cancelled, and their troubles are
//! problems of the cluster. Locations are moved, fill up and hang.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use nokv_backup::log::Segment;
use nokv_backup::{DirectoryTarget, Manifest, Part, Record, Storage, data_name};
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::{BatchRollbackRequest, Context, Mutation, PrewriteRequest, UnsafeDestroyRangeRequest};
use nokv_proto::nokvpb::ListBackupsRequest;
use nokv_proto::nokvpb::backup_client::BackupClient;
use nokv_proto::pdpb::GetRegionRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use serde_json::Value;
use tempfile::TempDir;
use tonic::transport::Channel;

use super::made_backups::file;
use super::s3::{CUT, S3};
use crate::harness::{Node, Process, nokv, until};

/// A node that serves, with the locations `one` and `two` in `folder`.
fn start(folder: &Path) -> Node {
    let [one, two] = ["one", "two"].map(|name| format!("file://{}/{name}", folder.display()));
    let flags = ["--gc-life", "0", "--backup-location", &one, "--backup-location", &two];
    let node = Node::start(&folder.join("data"), &flags);
    put(&node, "k");
    node
}

pub fn words(line: &str) -> Vec<&str> {
    line.split(' ').chain(["--timeout", "60"]).collect()
}

/// The JSON of a command that must succeed.
#[track_caller]
pub fn does(node: &Node, line: &str) -> Value {
    serde_json::from_str(&node.does(&words(&format!("{line} --json")))).unwrap()
}

fn fails(node: &Node, line: &str, text: &str) -> Result<(), String> {
    let (code, out, err) = node.run(&words(line));
    let said = out + &err;
    if code != 0 && said.contains(text) { Ok(()) } else { Err(format!("{line}: exit code {code}: {said}")) }
}

#[track_caller]
fn until_it_passes(node: &Node, line: &str) {
    until(line, || match node.run(&words(line)) {
        (0, ..) => Ok(()),
        (_, out, err) => Err(out + &err),
    });
}

/// Waits until `cluster status` and `doctor` show a problem.
#[track_caller]
fn until_reported(node: &Node, text: &str) {
    until(text, || fails(node, "cluster status", text));
    let out = node.run(&["doctor"]).1;
    assert!(out.contains(text), "{out}");
}

pub fn put(node: &Node, key: &str) -> u64 {
    does(node, &format!("put {key} value"))["commit_ts"].as_u64().unwrap()
}

pub fn until_logged(node: &Node, timestamp: u64) {
    until("the checkpoint", || node.json(&words("backup log status"))["checkpoint"].as_u64() >= Some(timestamp));
}

/// Starts a command, and waits until its job of this kind has reached its first backup file or range.
fn begin(node: &Node, line: &str, kind: &str) -> (Process, Value) {
    let command = Process::spawn(nokv(&words(line)).args(["--addr", &node.address]));
    let has_begun =
        |job: &Value| job["progress"].as_str().is_some_and(|text| text.contains(" of ") && !text.contains(" of 0 "));
    (command, node.until_job(kind, |job| job["state"] == "running" && has_begun(job))["id"].clone())
}

#[track_caller]
fn until_state(node: &Node, kind: &str, state: &str) -> Value {
    node.until_job(kind, |job| job["state"] == state)["id"].clone()
}

/// A transaction for which backups wait.
struct OpenTransaction(TikvClient<Channel>, BatchRollbackRequest);

impl OpenTransaction {
    async fn begin(node: &Node) -> Self {
        let start_version = put(node, "k");
        let region =
            node.pd().await.get_region(GetRegionRequest::default()).await.unwrap().into_inner().region.unwrap();
        let context = Some(Context { region_id: region.id, region_epoch: region.region_epoch, ..Context::default() });
        let request = PrewriteRequest {
            context: context.clone(),
            mutations: vec![Mutation { key: "a".into(), value: "open".into(), ..Mutation::default() }],
            primary_lock: "a".into(),
            start_version,
            lock_ttl: 3_600_000,
            ..Default::default()
        };
        let mut store = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
        assert_eq!(store.kv_prewrite(request).await.unwrap().into_inner(), Default::default());
        let mut rollback = BatchRollbackRequest { context, start_version, ..Default::default() };
        rollback.keys.push("a".into());
        Self(store, rollback)
    }

    async fn end(mut self) {
        assert_eq!(self.0.kv_batch_rollback(self.1).await.unwrap().into_inner(), Default::default());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_paused_cancelled_or_finished_without_its_command() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path());
    let old = does(&node, "backup create")["id"].clone();
    let transaction = OpenTransaction::begin(&node).await;
    let (command, job) = begin(&node, "backup create", "backup");
    does(&node, &format!("backup delete {old}"));
    let id = does(&node, "backup list")["backups"][0]["id"].clone();
    fails(&node, &format!("backup delete {id}"), &format!("nokv job cancel {job}")).unwrap();
    let (code, said) = command.end_by("INT");
    assert!(code == Some(1) && said.contains(&format!("--resume {id}")), "{code:?}: {said}");
    until_reported(&node, "is paused");
    assert_eq!(does(&node, &format!("job resume {job}"))["state"], "running");
    assert_eq!(does(&node, &format!("job pause {job}"))["state"], "paused");
    does(&node, &format!("job cancel {job}"));
    until_state(&node, "backup", "cancelled");
    assert_eq!(does(&node, "backup list")["backups"][0], Value::Null);
    fails(&node, &format!("job resume {job}"), "has ended").unwrap();
    fails(&node, "job cancel 987654", "987654").unwrap();

    let (command, job) = begin(&node, "backup create", "backup");
    does(&node, &format!("job cancel {job}"));
    let said = command.wait().1;
    assert!(said.contains("was cancelled") && !said.contains("--resume"), "{said}");

    let (command, job) = begin(&node, "backup create", "backup");
    command.kill();
    transaction.end().await;
    assert_eq!(until_state(&node, "backup", "done"), job);
    let backup = &does(&node, "backup list")["backups"][0];
    assert_eq!(backup["state"], "complete");
    node.until_healthy(&[]);
    until("no hold is left", || does(&node, "gc --before 0s")["safe_point"].as_u64() > backup["id"].as_u64());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_is_reported_while_it_is_paused_and_finishes_without_its_command() {
    let dir = TempDir::new().unwrap();
    let storage = Storage::new(Arc::new(DirectoryTarget::new(dir.path().join("one"))), None);
    let now_s = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let [from, to] = [now_s - 3_600, now_s + 3_600].map(|seconds| Timestamp::compose(seconds * 1_000, 0).0);
    let name = data_name(from, "0");
    let data = file(&storage, &name, &[Record::put("p1", "old", from - 2, from - 1)]).await;
    let parts = vec![Part { replaces: true, file: Some(data), ..Part::default() }];
    storage.write_manifest(&Manifest { timestamp: from, parts, ..Manifest::default() }).await.unwrap();
    let files = vec![file(&storage, "log/0/data/1-1", &[Record::put("p2", "new", from + 1, from + 2)]).await];
    storage.write_segment(0, 1, &Segment { from, to, files, ..Segment::default() }).await.unwrap();
    // Reading a socket fails in a way that is retried.
    let (path, aside) = (dir.path().join("one").join(name), dir.path().join("aside"));
    fs::rename(&path, &aside).unwrap();
    std::os::unix::net::UnixListener::bind(&path).unwrap();

    let (node, line) = (start(dir.path()), "restore --prefix p --as q --to 5s");
    let (command, job) = begin(&node, line, "restore");
    does(&node, &format!("job cancel {job}"));
    assert!(command.wait().1.contains("aborted"));
    does(&node, "delete q1");

    let (command, job) = begin(&node, line, "restore");
    command.end_by("INT");
    until_reported(&node, "closed to clients, and is paused");
    fails(&node, "restore --prefix p --as q --to 9s", "another restore is unfinished").unwrap();
    let timestamp = does(&node, "restore --status")["timestamp"].clone();
    let (command, resumed) = begin(&node, line, "restore");
    assert_eq!(resumed, job);
    command.kill();
    drop(node);
    fs::rename(&aside, &path).unwrap();
    let node = start(dir.path());
    assert_eq!(until_state(&node, "restore", "done"), job);
    assert_eq!(node.does(&words("get q1")), "old\n");
    assert_eq!(does(&node, "restore --status")["timestamp"], timestamp);
    node.until_healthy(&[]);
}

#[test]
fn a_log_is_healthy_only_if_it_can_be_restored_and_continues_in_a_moved_location() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path());
    let first = does(&node, "backup log start --flush-interval 1s")["start"].clone();
    until_reported(&node, "no complete backup");
    fails(&node, "backup log status", "no complete backup").unwrap();
    let id = does(&node, "backup create")["id"].clone();
    until_it_passes(&node, "backup log status");
    let job = until_state(&node, "log-backup", "running");
    fails(&node, &format!("job pause {job}"), "only a backup or a restore").unwrap();
    does(&node, &format!("job cancel {job}"));

    let (moved, written) = (dir.path().join("two"), put(&node, "p1"));
    fs::rename(dir.path().join("one"), &moved).unwrap();
    let location = format!("file://{}", moved.display());
    let restart = format!("backup log start --flush-interval 1s --location {location}");
    assert_eq!(does(&node, &restart)["start"], first);
    until_logged(&node, written);
    does(&node, "backup log status");
    does(&node, "backup log stop");
    let other = Node::start(&dir.path().join("other"), &["--backup-location", &location]);
    does(&other, "restore --to latest");
    does(&other, "get p1");

    fs::remove_dir_all(moved.join(format!("backups/{id}/data"))).unwrap();
    does(&node, &restart);
    until_reported(&node, &format!("backups/{id}/data/"));
}

#[test]
fn damage_that_a_verification_finds_is_a_problem_and_no_backup_builds_on_it() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path());
    does(&node, "backup log start --flush-interval 1s");
    let id = does(&node, "backup create --hold-for 1h")["id"].clone();
    let file = fs::read_dir(dir.path().join(format!("one/backups/{id}/data"))).unwrap().next().unwrap().unwrap().path();
    let mut content = fs::read(&file).unwrap();
    *content.last_mut().unwrap() ^= 1;
    fs::write(&file, content).unwrap();
    fails(&node, "backup verify", "is damaged").unwrap();
    fails(&node, "cluster status", "is damaged").unwrap();
    drop(node);
    let node = start(dir.path());
    until_logged(&node, put(&node, "k"));
    fails(&node, "backup log status", "is damaged").unwrap();
    let next = does(&node, "backup create --incremental --hold-for 1h");
    assert_eq!(next["kind"], "full");
    node.until_healthy(&[]);

    // Earlier moments are recent still, but the log will never lead past this file.
    until_logged(&node, put(&node, "k"));
    let log = fs::read_dir(dir.path().join("one/log")).unwrap().next().unwrap().unwrap().path();
    fs::remove_dir_all(log.join("data")).unwrap();
    fails(&node, "backup verify", "backup file log/").unwrap();
    fails(&node, "cluster status", "backup file log/").unwrap();
    fails(&node, "restore --prefix k --as copy --to latest", "`nokv backup list`").unwrap();

    does(&node, "backup log stop");
    fs::remove_dir_all(dir.path().join(format!("one/backups/{}/data", next["id"]))).unwrap();
    assert_eq!(does(&node, "backup create --incremental")["kind"], "full");
}

#[test]
fn each_restore_is_followed_by_a_backup_that_makes_the_log_restorable() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path());
    does(&node, "backup log start --flush-interval 1s");
    let id = does(&node, "backup create")["id"].clone();
    for copy in ["p", "q"] {
        let before = put(&node, "k");
        does(&node, &format!("restore --backup {id} --prefix k --as {copy}"));
        let is_later = |backup: &Value| backup["state"] == "complete" && backup["id"].as_u64() > Some(before);
        until("the backup", || does(&node, "backup list")["backups"].as_array().unwrap().iter().any(is_later));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_overlapped_a_range_deletion_is_marked_and_counts_from_the_deletion_on() {
    let dir = TempDir::new().unwrap();
    let node = start(dir.path());
    does(&node, "backup log start --flush-interval 1s");
    until_logged(&node, put(&node, "p/tmp/before"));
    let mut transaction = OpenTransaction::begin(&node).await;
    let command = Process::spawn(nokv(&words("backup create")).args(["--addr", &node.address]));
    until("the backup", || does(&node, "backup list")["backups"][0].is_object());
    let [_, before] = ["p/kept", "p/tmp/during"].map(|key| put(&node, key));
    let request = UnsafeDestroyRangeRequest { start_key: "p/tmp/".into(), end_key: "p/tmp0".into(), context: None };
    transaction.0.unsafe_destroy_range(request).await.unwrap();
    let after = put(&node, "p/tmp/after");
    transaction.end().await;
    assert_eq!(command.wait().0, Some(0));
    until_logged(&node, after);

    let list = does(&node, "backup list");
    let (backup, from) = (&list["backups"][0], &list["windows"][0]["from"]);
    assert!(&backup["overlapped_until"] == from && from.as_u64() > Some(before), "{list}");
    assert!(node.does(&words("backup list")).contains("complete,overlapped"));
    fails(&node, &format!("restore --prefix p/ --as q/ --to {before}"), "may lack them").unwrap();
    assert_eq!(does(&node, &format!("restore --prefix p/ --as q/ --to {after}"))["backup"], backup["id"]);
    let found = node.does(&words("scan"));
    let keys = Vec::from_iter(found.split_whitespace().filter(|word| word.starts_with("q/")));
    assert_eq!(keys, ["q/kept", "q/tmp/after"]);
}

#[test]
fn a_full_location_is_reported_at_once_and_backups_can_be_deleted_from_it() {
    let (dir, s3) = (TempDir::new().unwrap(), S3::start());
    let node = s3.node(dir.path());
    put(&node, "k");
    static IS_CUT: AtomicBool = AtomicBool::new(true);
    s3.fail(|_| IS_CUT.fetch_not(Ordering::Relaxed).then_some(CUT));
    let old = does(&node, "backup create")["id"].clone();
    s3.fail(|request| (request.starts_with("PUT") && !request.contains("/run/")).then_some(507));
    does(&node, "backup schedule set --every 1d --keep 7d");
    until_reported(&node, "507 Insufficient Storage");
    assert!(node.run(&words("backup schedule show")).1.contains("free space"));
    node.logs("backup failed");
    does(&node, &format!("backup delete {old}"));
    s3.fail(|_| None);
    let job = until_state(&node, "backup-schedule", "running");
    does(&node, &format!("job resume {job}"));
    until("the backup", || does(&node, "backup list")["backups"][0]["state"] == "complete");
    node.until_healthy(&[]);

    // A backup that may not be read is not listed as damaged.
    s3.fail(|request| request.contains("/manifest").then_some(403));
    fails(&node, "backup list", "permissions").unwrap();
    s3.fail(|_| Some(403));
    fails(&node, "backup list", "permissions").unwrap();
    does(&node, &format!("job cancel {job}"));
    assert_eq!(does(&node, "backup schedule show")["schedule"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_hangs_gives_an_error_and_disturbs_nothing_else() {
    let dir = TempDir::new().unwrap();
    let (node, folder) = (start(dir.path()), dir.path().join("one/backups/1"));
    fs::create_dir_all(&folder).unwrap();
    nix::unistd::mkfifo(&folder.join("manifest"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let threads = || fs::read_dir(format!("/proc/{}/task", node.id())).map_or(0, Iterator::count);
    let (before, client) = (threads(), BackupClient::connect(format!("http://{}", node.address)).await.unwrap());
    let list = || async { client.clone().list_backups(ListBackupsRequest::default()).await };
    futures_util::future::join_all((0..100).map(|_| tokio::time::timeout(Duration::from_secs(2), list()))).await;
    assert!(threads() < before + 50, "{before} threads have become {}", threads());
    put(&node, "k");
    does(&node, &format!("backup create --location file://{}/two", dir.path().display()));
    fails(&node, "backup list", "backups/1/manifest in the backup location: no response").unwrap();
    node.stop();
}

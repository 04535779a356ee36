//! `nokv db`: a program's directory from the command line, and a stopped node's.
//! Of the latter no byte changes.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nokv_embedded::Db;
use nokv_proto::kvrpcpb::{CommitRequest, Context, Mutation, Op, PrewriteRequest};
use nokv_proto::pdpb::{GetRegionRequest, TsoRequest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;

use crate::harness::{Node, nokv, run};

fn db(dir: &Path, words: &[&str]) -> (i32, String, String) {
    run(&[&["db"], words, &["--dir", dir.to_str().unwrap()]].concat())
}

/// What it prints; it must succeed.
fn says(dir: &Path, words: &[&str]) -> String {
    let (code, out, error) = db(dir, words);
    assert_eq!(code, 0, "{words:?}: {error}");
    out
}

/// Every file with its content.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&entry.path()));
        } else {
            found.insert(entry.path(), fs::read(entry.path()).unwrap());
        }
    }
    found
}

#[test]
fn a_programs_directory_is_read_written_and_copied() {
    let folder = TempDir::new().unwrap();
    let [dir, copy, other] = ["data", "copy", "other"].map(|name| folder.path().join(name));
    says(&dir, &["put", "apple", "red"]);
    says(&dir, &["put", "pear", "green"]);
    assert_eq!(says(&dir, &["get", "apple"]), "red\n");
    says(&dir, &["checkpoint", copy.to_str().unwrap()]);
    // A path need not be text.
    let odd = folder.path().join(OsStr::from_bytes(b"odd-\xff"));
    let copied = nokv(&["db", "--dir", dir.to_str().unwrap(), "checkpoint"]).arg(&odd).output().unwrap();
    assert!(copied.status.success() && odd.exists(), "{copied:?}");
    says(&dir, &["delete", "apple"]);
    assert_eq!(db(&dir, &["get", "apple"]).0, 1);
    let export = folder.path().join("export");
    says(&copy, &["export", export.to_str().unwrap()]);
    says(&other, &["import", export.to_str().unwrap()]);
    assert_eq!(says(&other, &["scan"]), "apple\tred\npear\tgreen\n");
    assert!(says(&other, &["check"]).starts_with("2 keys"));
    assert!(says(&other, &["stats", "--json"]).contains("\"kind\":\"embedded\""));
}

#[test]
fn an_export_says_that_it_omits_spaces() {
    let folder = TempDir::new().unwrap();
    let [dir, first, second] = ["data", "first", "second"].map(|name| folder.path().join(name));
    says(&dir, &["put", "apple", "red"]);
    assert_eq!(db(&dir, &["export", first.to_str().unwrap()]).2, "");
    Db::open(&dir).unwrap().space("users").unwrap().put("ann", "1").unwrap();
    let (code, _, note) = db(&dir, &["export", second.to_str().unwrap()]);
    assert!(code == 0 && note.contains("spaces") && note.contains("nokv db checkpoint"), "{code} {note}");
}

#[test]
fn commands_keep_the_history_of_a_program() {
    let folder = TempDir::new().unwrap();
    let [dir, copy] = ["data", "copy"].map(|name| folder.path().join(name));
    let program = Db::builder(&dir).history(Duration::from_secs(86_400)).open().unwrap();
    let then = program.put("apple", "green").unwrap();
    program.put("apple", "red").unwrap();
    program.close().unwrap();
    says(&dir, &["put", "pear", "green"]);
    says(&dir, &["delete", "apple"]);
    says(&dir, &["checkpoint", copy.to_str().unwrap()]);
    for path in [dir, copy] {
        let reader = Db::open_read_only(path).unwrap();
        assert_eq!(reader.snapshot_at(then).unwrap().get("apple").unwrap().unwrap(), "green");
    }
}

#[test]
fn a_checkpoint_and_a_deletion_need_an_existing_database() {
    let folder = TempDir::new().unwrap();
    let [missing, empty, copy] = ["missing", "empty", "copy"].map(|name| folder.path().join(name));
    fs::create_dir(&empty).unwrap();
    for dir in [&missing, &empty] {
        for words in [["checkpoint", copy.to_str().unwrap()], ["delete", "apple"]] {
            let (code, _, error) = db(dir, &words);
            assert!(code == 1 && error.contains("not a NoKV database"), "{words:?}: {code} {error}");
        }
    }
    assert!(!missing.exists() && !copy.exists() && files(&empty).is_empty());
}

#[test]
fn a_stopped_nodes_directory_is_read_and_stays_as_it_is() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    let long = "v".repeat(3_000);
    for (key, value) in [("apple", "red"), ("pear", &long), ("plum", "blue")] {
        node.json(&["put", key, value]);
    }
    let (code, _, in_use) = db(dir.path(), &["get", "apple"]);
    assert!(code == 1 && in_use.contains("in use"), "{in_use}");
    drop(node);
    let (code, _, killed) = db(dir.path(), &["get", "apple"]);
    assert!(code == 1 && killed.contains("did not shut down gracefully"), "{killed}");

    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    node.json(&["delete", "plum"]);
    assert_eq!(node.run(&["region", "split", "1", "p"]).0, 0);
    node.stop();
    let before = files(dir.path());
    assert_eq!(says(dir.path(), &["get", "apple"]), "red\n");
    assert_eq!(says(dir.path(), &["scan"]), format!("apple\tred\npear\t{long}\n"));
    assert_eq!(says(dir.path(), &["scan", "--limit", "1"]), "apple\tred\n");
    assert!(says(dir.path(), &["check"]).starts_with("2 keys"));
    assert!(says(dir.path(), &["stats"]).contains("store 1 of cluster"));
    for refused in [&["put", "apple", "x"][..], &["import", "-"]] {
        assert_eq!(db(dir.path(), refused).0, 1, "{refused:?}");
    }
    let after = files(dir.path());
    let changed = |name: &&PathBuf| before.get(*name) != after.get(*name);
    assert_eq!(before.keys().chain(after.keys()).filter(changed).collect::<Vec<_>>(), [] as [&PathBuf; 0]);
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    assert_eq!(node.run(&["get", "apple"]).1, "red\n");
}

/// A transaction's locks on two keys, of which the second names the first; and then, if `commits`, its end on the first
/// alone, as when its client dies.
async fn leave_locks(node: &Node, names: [&'static str; 2], commits: bool) {
    let draw = async || {
        let asked = tokio_stream::once(TsoRequest { count: 1, ..Default::default() });
        let given = node.pd().await.tso(asked).await.unwrap().into_inner().message().await.unwrap().unwrap();
        let given = given.timestamp.unwrap();
        (given.physical << 18 | given.logical) as u64
    };
    let region = node.pd().await.get_region(GetRegionRequest::default()).await.unwrap().into_inner().region.unwrap();
    let (region_epoch, peer) = (region.region_epoch, region.peers.first().copied());
    let context = Some(Context { region_id: region.id, region_epoch, peer, ..Context::default() });
    let mut client = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let put = |name: &'static str| Mutation {
        op: Op::Put.into(),
        key: name.into(),
        value: "new".into(),
        ..Default::default()
    };
    let start_version = draw().await;
    let request = PrewriteRequest {
        context: context.clone(),
        mutations: names.map(put).to_vec(),
        primary_lock: names[0].into(),
        start_version,
        lock_ttl: 60_000,
        ..Default::default()
    };
    assert_eq!(client.kv_prewrite(request).await.unwrap().into_inner().errors, []);
    if commits {
        let (commit_version, keys) = (draw().await, vec![names[0].into()]);
        let request = CommitRequest { context, start_version, keys, commit_version, ..Default::default() };
        assert_eq!(client.kv_commit(request).await.unwrap().into_inner(), Default::default());
    }
}

#[tokio::test]
async fn a_lock_is_judged_by_its_primary() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--status-addr", "off"]);
    for name in ["a", "b", "c", "d", "e"] {
        node.json(&["put", name, "before"]);
    }
    leave_locks(&node, ["a", "b"], true).await;
    leave_locks(&node, ["c", "d"], false).await;
    node.stop();
    assert_eq!(says(dir.path(), &["scan"]), "a\tnew\nb\tnew\nc\tbefore\ne\tbefore\n");
    // A key that is left out counts: the next one is not lost.
    let (_, rows, note) = db(dir.path(), &["scan", "--limit", "4"]);
    assert!(rows.ends_with("c\tbefore\n") && note.contains("continue from e"), "{rows}{note}");
    let (code, _, open) = db(dir.path(), &["get", "d"]);
    assert!(code == 1 && open.contains("d is locked by transaction") && open.ends_with("value: before\n"), "{open}");

    // An export must not lose the committed value under a lock.
    let saved = TempDir::new().unwrap();
    let [export, restored] = ["export", "restored"].map(|name| saved.path().join(name));
    let (code, _, note) = db(dir.path(), &["export", export.to_str().unwrap()]);
    assert!(code == 0 && note.contains("1 locked keys") && !note.contains("no replica"), "{note}");
    says(&restored, &["import", export.to_str().unwrap()]);
    assert_eq!(says(&restored, &["scan"]), "a\tnew\nb\tnew\nc\tbefore\nd\tbefore\ne\tbefore\n");
}

#[test]
fn a_check_reads_the_entries_of_spaces_too() {
    let dir = tempfile::tempdir().unwrap();
    let store = nokv_embedded::Db::open(dir.path()).unwrap();
    store.put("plain", "1").unwrap();
    let carts = store.space("carts").unwrap();
    carts.put("alice", "apples").unwrap();
    carts.put("bob", "pears").unwrap();
    drop((carts, store));
    let (code, out, err) = db(dir.path(), &["check"]);
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(out.starts_with("3 keys verified"), "{out}");
}

//! `nokv export`, `count`, `delete --prefix` and conditions in `txn`, with buckets, failures and other writers.
//! `permissions/round_trip.rs` has the random keys and values.

use std::fs::File;
use std::io::Read as _;
use std::process::Stdio;

use nokv_client::{Mutation, ScanRange};
use nokv_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_spaces::{ExportEncoder, Value};
use serde_json::json;
use tempfile::TempDir;

use super::files::piped;
use super::indexes::{USERS, keys, with_indexes};
use super::served::Served;
use crate::harness::{Node, Process, finish, nokv};

/// The exit code and all output of a command.
pub fn ask(node: &Node, command: &str, input: impl AsRef<[u8]>) -> (i32, String) {
    piped(&format!("{command} --addr {} --timeout 120", node.address), input)
}

#[track_caller]
pub fn does(node: &Node, command: &str) -> String {
    let (code, said) = ask(node, command, "");
    assert_eq!(code, 0, "{command}: {said}");
    said
}

#[test]
fn a_bucket_comes_back_with_its_index_and_content_types() {
    let (served, dir) = (Served::start(1), TempDir::new().unwrap());
    let (node, dir) = (&served.node, dir.path().display());
    let in_bucket = |command: &str| does(node, &format!("{command} --bucket shop/users"));
    let before = node.json(&["put", "a", "1"])["commit_ts"].clone();
    with_indexes(&served, &json!([{"name": "n", "path": "/n", "unique": true}]));
    for (path, value) in [("ann?ttl=3600", r#"{"n":1}"#), ("bob", r#"{"n":2}"#)] {
        served.ask("PUT", &format!("{USERS}/kv/{path}"), &["Content-Type: application/ld+json"], value);
    }
    assert_eq!([in_bucket("get ann"), in_bucket("scan b")], ["{\"n\":1}\n", "bob\t{\"n\":2}\n"]);
    assert_eq!(in_bucket(&format!("export {dir}/1")), "2 pairs exported\n");
    let index_entries = || does(node, "scan --prefix hex:ff4e4b05").lines().filter(|it| it.ends_with("\tann")).count();
    assert_eq!((index_entries(), in_bucket("delete --prefix a").as_str(), index_entries()), (1, "1 key deleted\n", 0));
    in_bucket("delete bob");
    assert_eq!(in_bucket("count"), "0\n");

    let export = std::fs::read(format!("{dir}/1")).unwrap();
    let loaded = served.ask("POST", &format!("{USERS}/load"), &["Content-Type: application/octet-stream"], &export);
    assert_eq!(loaded.json(), json!({"pairs": 2}));
    assert_eq!(keys(&served, "index=n"), ["ann", "bob"]);
    assert_eq!(served.ask("GET", &format!("{USERS}/kv/ann"), &[], "").header("content-type"), "application/ld+json");
    in_bucket(&format!("export {dir}/2"));
    assert_eq!(std::fs::read(format!("{dir}/2")).unwrap(), export);
    assert!(ask(node, "load -", &export).1.contains("a time to live is not supported for plain keys"));
    assert_eq!(ask(node, &format!("export {dir}/3 --bucket shop/users --at {before}"), "").0, 1);

    for at in (0..export.len()).rev().step_by(16) {
        let mut flipped = export.clone();
        flipped[at] ^= 1;
        for damaged in [&export[..at], &flipped] {
            assert_eq!(ask(node, "load - --bucket shop/users", damaged).0, 1, "{at}");
        }
    }
    let mut old = Vec::new();
    let mut encoder = ExportEncoder::begin_entries(&mut old);
    encoder.add(b"bob", &Value::bytes("gone".into(), Some(1)).encode(), &mut old).unwrap();
    encoder.finish(&mut old);
    assert_eq!(ask(node, "load - --bucket shop/users --json", old).1, "{\"expired\":1,\"pairs\":0}\n");
    assert_eq!(in_bucket("delete --all"), "2 keys deleted\n");
}

#[cfg(target_os = "linux")]
#[test]
fn output_that_cannot_be_written_is_an_error() {
    let (served, dir) = (Served::start(0), TempDir::new().unwrap());
    does(&served.node, "put a 1");
    for command in ["scan", "export"] {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let (code, _, said) = finish(nokv(&[command, "--addr", &served.node.address]).stdout(full));
        assert!(code != 0 && said.contains("No space left"), "{command}: {said}");
    }
    let export = |name: &str| ask(&served.node, &format!("export {}/{name}", dir.path().display()), "").0;
    assert_eq!(["a", "a", "b --space none", "c.csv", "d/e"].map(export), [0, 1, 1, 2, 1]);
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    let redirected = File::create(dir.path().join("b")).unwrap();
    finish(nokv(&["export", "/dev/stdout", "--addr", &served.node.address]).stdout(redirected));
    assert_eq!(std::fs::read(dir.path().join("a")).unwrap(), std::fs::read(dir.path().join("b")).unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_slow_export_outlasts_a_deletion_and_garbage_collection() {
    let served = Served::start(0);
    let (node, client) = (&served.node, served.node.client());
    let puts = (0..2_500).map(|number| Mutation::put(format!("k{number:04}"), vec![7; 1_000]));
    let written = client.write_together(puts.collect()).await.unwrap();
    let mut command = nokv(&["export", "--prefix", "k", "--addr", &node.address, "--timeout", "120"]);
    let (mut child, mut export) = (command.stdout(Stdio::piped()).spawn().unwrap(), vec![0]);
    child.stdout.as_mut().unwrap().read_exact(&mut export).unwrap();

    assert_eq!(does(node, "delete --prefix k"), "2500 keys deleted\n");
    let changes = does(node, &format!("changes --from {written} --no-follow"));
    let deletions = changes.lines().filter(|line| line.contains("\tdelete\t"));
    assert_eq!(std::collections::BTreeSet::from_iter(deletions).len(), 2_500);
    let collect = format!("gc --safe-point {}", client.timestamp().await.unwrap());
    ask(node, &collect, "");
    let rest = child.wait_with_output().unwrap();
    assert!(rest.status.success());
    assert_eq!(ask(node, "load -", [export, rest.stdout].concat()), (0, "2500 pairs loaded\n".to_owned()));

    does(node, &collect);
    let (code, said) = ask(node, &format!("export --at {written} --json"), "");
    assert!(code == 1 && said.contains("snapshot_too_old"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_export_from_before_a_range_deletion_fails_in_that_range() {
    let served = Served::start(1);
    let (node, client) = (&served.node, served.node.client());
    let at = client.write_together(vec![Mutation::put("a", "1"), Mutation::put("m", "2")]).await.unwrap();
    let mut store = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let request = UnsafeDestroyRangeRequest { start_key: "m".into(), end_key: "n".into(), context: None };
    assert_eq!(store.unsafe_destroy_range(request).await.unwrap().into_inner(), Default::default());

    let (code, said) = ask(node, &format!("export --at {at} --json"), "");
    assert!(code == 1 && said.contains("snapshot_too_old"), "{said}");
    assert_eq!(served.ask("GET", &format!("/export?at={at}"), &[], "").status, 410);
    assert_eq!(served.ask("GET", &format!("/export?prefix=a&at={at}"), &[], "").status, 200);
    assert_eq!(served.ask("GET", "/export", &[], "").status, 200);
    assert_eq!(client.scan_at(ScanRange::all(), 9, at).await.unwrap().len(), 1, "other readers get what is left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_prefix_spares_spaces_and_keyspaces_and_leaves_tombstones() {
    let served = Served::start(0);
    let (node, client) = (&served.node, served.node.client());
    let space = client.two_way_space("both", None).await.unwrap();
    for key in ["k --space both", "hex:ff00", "hex:ffff", "hex:7800000161"] {
        does(node, &format!("put {key} 1"));
    }
    for (flags, code) in [("--prefix=", 2), ("--all", 2), ("--prefix hex:ff4e4b01", 2), ("--prefix x", 1)] {
        assert_eq!(ask(node, &format!("delete {flags}"), "").0, code, "{flags}");
    }
    assert_eq!(ask(node, "delete hex:ff00 --dry-run", "").0, 2);
    assert_eq!([does(node, "count"), does(node, "delete --prefix hex:ff")], ["3\n", "2 keys deleted\n"]);
    assert_eq!(does(node, "delete --space both --all"), "1 key deleted\n");
    assert_eq!(does(node, "count --space both"), "0\n");
    let stored = client.scan(ScanRange::prefix(space.layout().key(b"k").unwrap()), 1).await.unwrap();
    assert_eq!(stored[0].1, nokv_spaces::two_way::tombstone());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_load_into_a_space_tries_for_as_long_as_its_timeout() {
    let (served, file) = (Served::start(0), tempfile::NamedTempFile::new().unwrap());
    let client = served.node.client();
    let space = client.space("s").await.unwrap();
    let mut blocker = client.begin_pessimistic().await.unwrap();
    blocker.space(&space).get_for_update("k").await.unwrap();
    std::fs::write(&file, "key,value,ttl\nk,1,3600\n").unwrap();
    let mut load = nokv(&["load", "--space", "s", "--timeout", "120", "--addr", &served.node.address]);
    let load = Process::spawn(load.arg(file.path()).env("NOKV_TEST_BUCKET_WRITE_MS", "1000"));
    assert_ne!(served.node.run(&["put", "k", "2", "--space", "s", "--timeout", "3"]).0, 0);
    blocker.rollback();
    assert_eq!(load.wait().0, Some(0));
    assert_eq!(space.get("k").await.unwrap().unwrap(), "1");
}

#[test]
fn a_condition_holds_at_the_commit() {
    let served = Served::start(0);
    let txn = |script: &str| ask(&served.node, "txn --json --isolation read-committed", script);
    assert_eq!(txn("require-absent a\nput a \"\"\nrequire-present a\nrequire a \"\"").0, 0);
    for condition in ["require-absent a", "require a 1", "require b \"\"", "require-present b"] {
        let (code, said) = txn(&format!("put c 1\n{condition}"));
        assert!(code == 1 && said.contains("condition_failed"), "{condition}: {said}");
    }
    assert_eq!(does(&served.node, "count"), "1\n");
    // Write skew. The reads make the transactions overlap.
    for round in 0..5 {
        let claim =
            |own, other| txn(&format!("require-absent {other}{round}\n{}put {own}{round} 1", "get a\n".repeat(50)));
        let codes = std::thread::scope(|scope| {
            [scope.spawn(|| claim("x", "y")), scope.spawn(|| claim("y", "x"))].map(|it| it.join().unwrap().0)
        });
        assert_ne!(codes, [0, 0]);
    }
}

#[test]
fn lines_are_text_and_escape_sequences_are_not() {
    let served = Served::start(0);
    for (value, shown) in [(" a\r\n\tb\n", " a\r\n\tb\n"), ("a\rb", "hex:610d62"), ("\n\u{9b}", "hex:0ac29b")] {
        served.node.does(&["put", "k", value]);
        assert_eq!(served.node.json(&["get", "k"])["value"], shown);
        assert_eq!(does(&served.node, "get k"), format!("{shown}\n"));
        assert_eq!(does(&served.node, "scan").lines().count(), 1);
    }
}

//! `nokv stats`, `manifest` and `vlog`, `/debug/vars`, `--max-writes-per-key` and `NOKV_ADDR`, by the built binary.
//! Sizes are compared with the files on disk, and the fields with the manual.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Node, Process, get, nokv, run, until};

#[track_caller]
fn json_of(words: &[&str]) -> Value {
    let (code, out, said) = run(&[words, &["--json"]].concat());
    assert_eq!(code, 0, "{words:?}: {said}");
    serde_json::from_str(&out).unwrap()
}

#[track_caller]
fn does(node: &Node, words: &[&str]) {
    let (code, _, said) = node.run(words);
    assert_eq!(code, 0, "{words:?}: {said}");
}

fn vars(node: &Node) -> Value {
    let (status, body) = get(&node.status, "/debug/vars");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str::<Value>(&body).unwrap()["NoKV.Stats"].take()
}

/// The paths of a document's fields, with a list as one field.
fn fields(document: &Value) -> Vec<String> {
    let within = |(name, value): (&String, &Value)| match value {
        Value::Object(_) => fields(value).iter().map(|inner| format!("{name}.{inner}")).collect(),
        _ => vec![name.clone()],
    };
    document.as_object().unwrap().iter().flat_map(within).collect()
}

fn files(directory: &Path) -> BTreeMap<String, u64> {
    let entries = std::fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), entry.metadata().unwrap().len())).collect()
}

#[test]
fn a_node_and_then_its_directory_show_what_was_done_to_it() {
    let folder = TempDir::new().unwrap();
    let workdir = folder.path().to_str().unwrap();
    let node = Node::start(folder.path(), &[]);
    let large = "v".repeat(5_000);
    (0..3).for_each(|_| does(&node, &["put", "k", &large]));
    let mut running = json_of(&["stats", "--expvar", &node.status]);
    assert_eq!(running.as_object_mut().unwrap().remove("store_id_str"), Some(json!("1")));
    assert_eq!(fields(&running), fields(&vars(&node)));
    assert_eq!(running["txn"], json!({ "started": 3, "committed": 3, "conflicts": 0 }));
    assert_eq!((&running["region"]["total"], &running["region"]["leaders"]), (&json!(1), &json!(1)));
    assert_eq!(running["cache"].get("block_hit_rate"), None, "no block has been read");
    assert!(running["wal"]["active_size"].as_u64() > Some(15_000), "{running}");
    for command in ["stats", "manifest", "vlog"] {
        let (code, _, said) = run(&[command, "--workdir", workdir]);
        assert!(code == 1 && said.contains("--expvar"), "{command}: {said}");
    }
    let (code, _, said) = run(&["stats", "--expvar", &node.address]);
    assert!(code == 1 && said.contains("status port"), "{said}");
    node.stop();

    let on_disk = files(folder.path());
    let stopped = json_of(&["stats", "--workdir", workdir]);
    assert_eq!((stopped.get("txn"), &stopped["region"]), (None, &json!({ "total": 1 })));
    let (manifest, vlog) = (json_of(&["manifest", "--workdir", workdir]), json_of(&["vlog", "--workdir", workdir]));
    let bytes_of = |end: &str| on_disk.iter().filter(|(name, _)| name.ends_with(end)).map(|it| it.1).sum::<u64>();
    let sum =
        |list: &Value, name: &str| list.as_array().unwrap().iter().map(|it| it[name].as_u64().unwrap()).sum::<u64>();
    assert_eq!(sum(&manifest["levels"], "total_bytes"), bytes_of(".sst"));
    assert_eq!(sum(&stopped["lsm"]["levels"], "size_bytes"), bytes_of(".sst"));
    assert_eq!((sum(&vlog["files"], "values"), sum(&vlog["files"], "size_bytes")), (3, bytes_of(".blob")));
    assert_eq!(
        (&manifest["value_logs"], &stopped["value_log"]["size_bytes"]),
        (&vlog["files"], &json!(bytes_of(".blob")))
    );
    assert_eq!(files(folder.path()), on_disk);

    let node = Node::start(folder.path(), &[]);
    (0..2).for_each(|_| does(&node, &["get", "k"]));
    let again = vars(&node);
    assert!(again["cache"]["block_hit_rate"].as_f64().is_some_and(|rate| 0.0 < rate && rate < 1.0), "{again}");
    let manual = include_str!("../../../docs/monitoring.md");
    let manual = manual.split("\n## ").find(|section| section.starts_with("Fields")).unwrap();
    let cells = manual.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
    let mut documented: Vec<_> = cells.flat_map(|cell| cell.split('`').step_by(2)).collect();
    documented.sort_unstable();
    assert_eq!(documented, fields(&again));
}

#[test]
fn a_missing_directory_is_an_error_and_is_not_created() {
    let folder = TempDir::new().unwrap();
    let missing = folder.path().join("missing");
    for command in ["stats", "manifest", "vlog"] {
        let (code, _, said) = run(&[command, "--workdir", missing.to_str().unwrap()]);
        assert!(code == 1 && said.contains("not a NoKV database") && !missing.exists(), "{command}: {said}");
    }
}

#[test]
fn the_cluster_view_shows_load_hot_keys_and_a_store_that_is_down() {
    let folders = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let first = Node::start(folders[0].path(), &["--max-writes-per-key", "1"]);
    does(&first, &["put", "<b>", "v"]);
    let mut command = nokv(&["stats", "--watch", "1", "--json", "--addr", &first.address]);
    let watcher = Process::spawn(&mut command);
    let next = || serde_json::from_str::<Value>(&watcher.prints("\n")).unwrap();
    until("a hot key, over its limit, in a busy region", || {
        // The client waits and retries.
        std::thread::scope(|all| (0..3).for_each(|_| drop(all.spawn(|| first.run(&["put", "<b>", "v", "--raw"])))));
        let view = next();
        let (store, region) = (&view["stores"][0], &view["busiest_regions"][0]);
        let is_shown = store["hot"]["write_keys"][0]["key"] == "<b>"
            && store["limited_per_second"].as_f64() > Some(0.0)
            && store["writes"]["p99_ms"].as_f64() > Some(0.0)
            && region["leader_store_id"] == store["id"]
            && region["records_written_per_second"].as_f64() > Some(0.0);
        if is_shown { Ok(()) } else { Err(view) }
    });
    assert!(vars(&first)["write"]["hot_key_limited"].as_u64() > Some(0));

    let second = Node::start(folders[1].path(), &["--join", &first.address]);
    let wait_for = |what, is_so: fn(&Value) -> bool| {
        until(what, || Some(next()).filter(|view| !is_so(&view["stores"][1])).map_or(Ok(()), Err));
    };
    wait_for("the new store", |store| store["reads"].is_object());
    drop(second);
    wait_for("the store that is down", |store| store["error"].is_string() && store["reads"].is_null());
}

#[test]
fn hot_keys_are_redacted() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--redact-keys", "marker"]);
    until("a hot key", || {
        does(&node, &["put", "secret", "v"]);
        let lists = [vars(&node)["hot"].take(), node.json(&["stats"])["stores"][0]["hot"].take()];
        assert!(!json!(lists).to_string().contains("secret"));
        if lists.iter().all(|hot| hot["write_keys"][0]["key"] == "?") { Ok(()) } else { Err(json!(lists)) }
    });
}

#[test]
fn nokv_addr_is_the_default_of_addr_and_flags_override_it() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    let with = |value: &str, words: &[&str]| {
        let output = nokv(words).env("NOKV_ADDR", value).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let twice = format!("{0},{0}", node.address);
    for words in [&["put", "k", "v"][..], &["regions"], &["store", "list"], &["user", "list"], &["stats"]] {
        let (code, said) = with(&twice, words);
        assert_eq!(code, 0, "{words:?}: {said}");
    }
    assert_eq!(with("no address", &["get", "k", "--addr", &node.address]), (0, "v\n".into()));
    assert_eq!(with("no address", &["stats", "--expvar", &node.status]).0, 0);
    let file = folder.path().join("missing.json");
    let (code, said) = with(&node.address, &["get", "k", "--config", file.to_str().unwrap()]);
    assert!(code == 1 && said.contains("missing.json"), "{said}");
    assert_eq!(with("", &["get", "k"]).0, 2);
}

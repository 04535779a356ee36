//! `nokv cluster status`, `nokv doctor`, the dashboard and the metrics report the same problems.
//! Their figures are those that an operator expects.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Node, Process, get, nokv, until};

fn page(node: &Node, route: &str) -> Value {
    serde_json::from_str(&get(&node.status, &format!("/ui/api/{route}")).1).unwrap()
}

fn of_check(list: &Value, check: &str) -> Value {
    list.as_array().into_iter().flatten().find(|it| it["check"] == check).cloned().unwrap_or_default()
}

/// Waits until all four report a problem of this check.
fn until_reported(node: &Node, check: &str, is_failure: bool) {
    let (level, severity) = if is_failure { ("failure", "critical") } else { ("warning", "warning") };
    let series = format!("nokv_placement_problems{{check=\"{check}\",severity=\"{severity}\"}} 1");
    until("it is counted", || get(&node.status, "/metrics").1.contains(&series));
    until("all agree", || {
        let listed = of_check(&node.json(&["cluster", "status"])["problem_details"], check);
        let found = of_check(&node.json(&["doctor"])["findings"], check);
        let shown = of_check(&page(node, "cluster")["view"]["problems"], check);
        let agree = listed == shown && found["level"] == level && found["remedy"] == listed["remedy"];
        agree.then_some(()).ok_or(json!([listed, found, shown]))
    });
}

fn until_healthy(node: &Node) {
    until("no problem is left", || {
        let (code, out, _) = node.run(&["cluster", "status"]);
        (code == 0).then_some(()).ok_or(out)
    });
}

#[test]
fn a_standby_without_its_copy_is_a_problem_on_both_sides() {
    let folder = TempDir::new().unwrap();
    let [east, west] = ["east", "west"].map(|name| Node::start(&folder.path().join(name), &[]));
    east.does(&["replication", "start", "--no-run", "--peer-addr", &west.address]);
    assert_eq!(east.json(&["cluster", "status"])["replication"]["phase"], "copying");
    until_reported(&east, "replication", false);
    until_reported(&west, "replication", true);
    assert_eq!(page(&west, "jobs")["jobs"][0]["kind"], "replication");
    let run = ["replication", "run", "--addr", &east.address, "--peer-addr", &west.address];
    let _replicator = Process::spawn(&mut nokv(&run));
    [&east, &west].into_iter().for_each(until_healthy);
}

#[test]
fn a_lost_backup_folder_is_a_problem_and_placement_is_not_blamed() {
    let folder = TempDir::new().unwrap();
    let [data, backups, moved, bundle] = ["data", "backups", "moved", "bundle"].map(|name| folder.path().join(name));
    fs::create_dir(&backups).unwrap();
    let node = Node::start(&data, &["--backup-location", &format!("file://{}", backups.display())]);
    node.does(&["backup", "log", "start"]);
    node.does(&["backup", "create"]);
    until_healthy(&node);
    fs::rename(&backups, &moved).unwrap();
    fs::write(&backups, "not a folder").unwrap();
    let error = &page(&node, "backups")["details"]["list_error"];
    assert!(!error.as_str().unwrap().contains("placement"), "{error}");
    until_reported(&node, "log-backup", true);
    node.does(&["support-bundle", bundle.to_str().unwrap()]);
    let files = zstd::decode_all(fs::File::open(bundle).unwrap()).unwrap();
    let files = String::from_utf8_lossy(&files);
    let causes: Vec<_> = files.lines().filter(|line| line.contains("(log-backup, ")).collect();
    assert!(!causes.is_empty() && causes.iter().all(|line| line.contains("Not a directory")), "{causes:?}");
}

#[test]
fn small_regions_are_shown_as_small() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &[]);
    for key in ["a", "b", "c"] {
        node.does(&["put", key, "1"]);
    }
    node.does(&["region", "split", "1", "b", "c"]);
    let bytes = until("the sizes are known", || {
        let status = node.json(&["cluster", "status"]);
        status["stores"][0]["bytes"].as_u64().filter(|bytes| *bytes > 0 && status["regions"] == 3).ok_or(status)
    });
    assert!(bytes < 256 << 10, "{bytes}");
}

//! A location that a node of release 0.3 has written: a full backup, an incremental one and a log.
//! It is restored, and then taken over by the restored cluster.

use std::process::Command;

use tempfile::TempDir;

use super::checks::refuses;
use super::jobs::{does, put, until_logged, words};
use crate::harness::Node;

#[test]
fn the_location_of_release_0_3_is_restored_and_adopted() {
    let dir = TempDir::new().unwrap();
    let (sample, copy) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/../server/backup/testdata/0.3-node"), dir.path().join("copy"));
    assert!(Command::new("cp").args(["-R", sample]).arg(&copy).status().unwrap().success());
    let history = copy.join("log").read_dir().unwrap().next().unwrap().unwrap().file_name().into_string().unwrap();
    let node = Node::start(&dir.path().join("data"), &["--backup-location", &format!("file://{}", copy.display())]);
    let shows = |line| node.does(&words(line));
    does(&node, "restore --to latest");
    assert_eq!([shows("scan a w"), shows("scan --space notes")], ["apple\tlog\n", "first\tfull\nsecond\tlog\n"]);
    assert!(["shop", "restored-2"].iter().all(|name| shows("keyspace list").contains(name)));
    assert!(shows("auth export").contains("app"));

    refuses(&node, &format!("backup delete {}", does(&node, "backup list")["backups"][1]["id"]), "--take-over");
    does(&node, "backup log start --flush-interval 1s --take-over");
    refuses(&node, "restore --prefix apple --as any --to latest", &format!("use --history {history}"));
    let own = does(&node, "backup create")["id"].clone();
    until_logged(&node, put(&node, "apple"));
    does(&node, "backup verify");
    assert_eq!(does(&node, "restore --prefix apple --as any --to latest")["backup"], own);
    let increment = &does(&node, "backup list")["backups"][1]["id"];
    for command in ["list", "verify"] {
        let notes = node.run(&["backup", command]).2;
        assert!(notes.contains(&format!("raw keys are not in incremental backup {increment},")), "{notes}");
        assert!(notes.contains("raw keys are not in the log"), "{notes}");
    }
    let full = &does(&node, "backup list")["backups"][0]["id"];
    for (choice, value) in [
        (format!("--backup {own} --to latest"), "value"),
        (format!("--backup {full}"), "full"),
        (format!("--history {history}"), "incremental"),
        (format!("--history {history} --to latest"), "log"),
    ] {
        does(&node, &format!("restore --prefix apple --as {value} {choice}"));
        assert_eq!(node.does(&["get", value]).trim_end(), value);
    }
}

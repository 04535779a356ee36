//! Ids and timestamps survive a reader that keeps numbers as doubles, such as JavaScript or jq 1.6.
//! The harness checks the JSON of the commands in all other suites, too.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::words;
use crate::harness::{Node, rounded_fields, run};

#[test]
fn ids_and_timestamps_come_as_strings_that_commands_accept() {
    let [data, backups] = [(); 2].map(|()| TempDir::new().unwrap());
    let node = Node::start(data.path(), &["--backup-location", &format!("file://{}", backups.path().display())]);
    let ask = |line: &str| -> Value {
        let out = node.does(&words(&format!("{line} --json")));
        assert_eq!(rounded_fields(&out), [""; 0], "{line}: {out}");
        serde_json::from_str(out.lines().next().unwrap()).unwrap()
    };
    node.until_healthy(&[]);
    let own = r#"{"id":471347273655648257}"#;
    let put = ask(&format!("put k {own}"));
    let at = put["commit_ts_str"].as_str().unwrap();
    assert_eq!(put["commit_ts"].to_string(), at);
    ask("txn put k later");
    assert_eq!(ask(&format!("get k --at {at}"))["value"], own);
    ask(&format!("changes --no-follow --from {at}"));

    let backup = ask("backup create");
    // Small and absent values have their strings too.
    assert_eq!(backup.get("parent_str"), Some(&Value::Null));
    assert_eq!(ask("cluster status")["placement"]["member_store_ids_str"], json!(["1"]));
    let lines = "backup create --incremental,backup log start --flush-interval 1s,backup list,backup log stop,\
                 snapshot create s,snapshot list,cluster status,cluster events,job list,regions,locate k,slow,\
                 gc --before 1h";
    for line in lines.split(',') {
        ask(line);
    }
    for command in ["verify", "delete --cascade --with-log --dry-run", "delete --cascade --with-log"] {
        ask(&format!("backup {command} {}", backup["id_str"].as_str().unwrap()));
    }
    let enable = format!("backup enable {} --keep 1d --flush-interval 1s", backups.path().display());
    for line in [format!("{enable} --dry-run").as_str(), enable.as_str(), "backup disable"] {
        ask(line);
    }
    node.stop();
    let (_, out, error) = run(&["db", "stats", "--json", "--workdir", data.path().to_str().unwrap()]);
    assert!(out.contains("cluster_str") && rounded_fields(&out).is_empty(), "{out} {error}");
}

#[test]
fn the_check_finds_a_number_without_its_string() {
    let line = r#"[{"a":9007199254740993,"b":[9007199254740993],"b_str":["9007199254740992"],"c":1}]"#;
    assert_eq!(rounded_fields(line), ["a", "b"]);
}

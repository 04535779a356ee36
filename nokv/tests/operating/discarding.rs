//! Walks the commands that discard data: a dry run and a declined question change nothing, and a confirmed one does.
//! The tests of recovery, backup and standbys have the dry runs of their own commands.

use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{BINARY, Node, finish, run};

/// Runs a command in the foreground of a pseudo-terminal, which is its standard input and error, and types a line.
const TERMINAL: &str = "
import fcntl, os, subprocess, sys, termios
master, slave = os.openpty()
os.write(master, sys.argv[1].encode() + b'\\n')
take_terminal = lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0)
code = subprocess.call(sys.argv[2:], stdin=slave, stderr=slave, start_new_session=True, preexec_fn=take_terminal)
os.write(slave, b'\\0')
shown = b''
while not shown.endswith(b'\\0'): shown += os.read(master, 4096)
sys.stderr.buffer.write(shown[:-1])
sys.exit(code)";

/// The exit code, and whether the command has asked. `parent` is the program that starts the command, if any.
fn on_terminal(reply: &str, parent: &[&str], command: &str) -> (i32, bool) {
    let mut python = Command::new("python3");
    let (code, _, shown) =
        finish(python.args(["-c", TERMINAL, reply]).args(parent).arg(BINARY).args(command.split(' ')));
    (code, shown.contains("This will ") && shown.contains("Continue? [y/N]"))
}

fn typing(reply: &str, command: &str) -> (i32, bool) {
    on_terminal(reply, &[], command)
}

fn ask(command: &str) -> (i32, String, String) {
    run(&Vec::from_iter(command.split(' ')))
}

#[track_caller]
fn does(command: &str) -> String {
    let (code, out, error) = ask(command);
    assert_eq!(code, 0, "{command}: {error}");
    out
}

#[test]
fn a_script_on_a_terminal_is_not_asked() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &[]);
    node.does(&["space", "create", "carts"]);
    node.does(&["put", "k", "1", "--space", "carts"]);
    let command = format!("space drop carts --addr {}", node.address);
    assert_eq!(typing("n", &command), (1, true));
    assert_eq!(on_terminal("n", &["sh", "-c", r#""$@"; exit $?"#, "script"], &command), (0, false));
    assert!(!node.does(&["space", "list"]).contains("carts"));
}

#[test]
fn nothing_is_discarded_without_consent() {
    let temporary = TempDir::new().unwrap();
    let dir = temporary.path().display();
    let flags = ["--backup-location", &format!("file://{dir}/backups")];
    let [node, other] = ["node", "other"].map(|name| Node::start(&temporary.path().join(name), &flags));
    let (at, peer, db) = (format!("--addr {}", node.address), &other.address, format!("db --dir {dir}/db"));
    let here = |command: &str| format!("{command} {at}");
    for command in ["space create carts", "put k 1 --space carts", "snapshot create old", "user create ann"] {
        does(&here(command));
    }
    std::fs::write(format!("{dir}/users"), does(&here("auth export"))).unwrap();
    std::fs::write(format!("{dir}/invalid"), r#"{"users": [{"name": "bob", "roles": ["none"]}]}"#).unwrap();
    std::fs::write(format!("{dir}/pairs"), r#"{"key": "k", "value": "2"}"#).unwrap();
    does(&here("user grant ann root"));
    does(&format!("{db} put k 1"));
    does(&here(&format!("two-way create both --peer-addr {peer}")));
    assert_eq!(typing("n", &format!("space drop both --addr {peer}")), (0, false), "it is empty");
    let [before, now] = [(); 2].map(|()| node.json(&["put", "k", "1"])["commit_ts"].clone());
    let cluster_id = node.json(&["cluster", "status"])["cluster_id"].clone();

    let walk = |command: &str, probe: &str, (field, value): (&str, Value)| {
        let state = ask(probe);
        let preview: Value = serde_json::from_str(&does(&format!("{command} --dry-run --json"))).unwrap();
        assert_eq!(preview[field], value, "{command}: {preview}");
        assert!(command.starts_with("db") || preview["cluster_id"] == cluster_id, "{command}: {preview}");
        assert_eq!([typing("n", command), typing("", command)], [(1, true); 2], "{command}");
        assert_eq!(ask(probe), state, "{command}");
        assert_eq!(typing("y", command), (0, true), "{command}");
        assert_ne!(ask(probe), state, "{command}");
    };
    let any = || ("dry_run", json!(true));
    walk(&here("space drop carts"), &here("scan --space carts"), ("entries", json!(1)));
    walk(&here("delete --prefix k"), &here("count"), ("keys", json!(1)));
    walk(&here("snapshot drop old"), &here("snapshot list"), any());
    walk(&here(&format!("gc --safe-point {now}")), &here(&format!("get k --at {before}")), ("safe_point", now));
    walk(&here(&format!("auth import {dir}/users")), &here("user list"), ("users_to_replace", json!(1)));
    walk(&format!("{db} import {dir}/pairs"), &format!("{db} get k"), ("values_to_replace", json!(1)));
    let wrong_way = ask(&format!("two-way create both --replace-peer --addr {peer} --peer-addr {}", node.address));
    assert!(wrong_way.0 == 1 && wrong_way.2.contains("exchange the addresses"), "{wrong_way:?}");
    walk(
        &here(&format!("two-way create both --replace-peer --peer-addr {peer}")),
        &format!("space list --addr {peer}"),
        any(),
    );
    does(&here("backup schedule set --every 24h --keep 7d"));
    let job = node.until_job("backup-schedule", |_| true)["id"].clone();
    let cancel = here(&format!("job cancel {job}"));
    does(&format!("{cancel} --dry-run"));
    assert_eq!(typing("n", &cancel), (1, true), "the job has not ended");
    assert_eq!(typing("n", &format!("{cancel} --yes")), (0, false));
    node.until_job("backup-schedule", |job| job["state"] == "cancelled");

    let (import, gc) = (format!("auth import {dir}/invalid"), format!("gc --safe-point {}", 1_u64 << 62));
    for refused in ["space drop carts", "snapshot drop old", "job cancel 99999", &import, &gc].map(here) {
        assert_eq!((ask(&format!("{refused} --dry-run")).0, typing("y", &refused)), (1, (1, false)), "{refused}");
    }
}

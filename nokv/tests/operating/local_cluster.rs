//! The commands that `scripts/run_local_cluster.sh` prints work as they are printed.
//! The script's flags and its choice of ports are tested in `scripts/tests/cargo_test.py`.

use std::process::Command;

use tempfile::TempDir;

use crate::harness::{BINARY, Process, finish, get};

/// Lets the script stop its nodes also if the test fails.
struct Script(Process);

impl Drop for Script {
    fn drop(&mut self) {
        if !self.0.has_ended() {
            self.0.end_by("TERM");
        }
    }
}

#[test]
fn the_printed_commands_restore_a_backup_that_the_gateway_serves() {
    let folder = TempDir::new().unwrap();
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/run_local_cluster.sh"));
    command.args(["--nodes", "1", "--redis-port", "0", "--http-port", "0", "--workdir"]).arg(folder.path().join("a b"));
    let script = Script(Process::spawn(command.env("NOKV_BIN", BINARY)));
    let printed = script.0.prints("Dashboard:");
    let line_with = |words: &str| printed.lines().find(|line| line.starts_with("  ") && line.contains(words)).unwrap();
    for words in [" put ", " backup enable ", " restore "] {
        let (code, _, error) = finish(Command::new("sh").args(["-c", line_with(words)]));
        assert_eq!(code, 0, "{}: {error}", line_with(words));
    }
    let http = line_with("curl").split('/').nth(2).unwrap();
    assert_eq!(get(http, "/kv/restored/greeting"), (200, "hello".to_owned()));
}

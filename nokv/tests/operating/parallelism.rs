//! The number of cores is a setting: by flag, else by environment variable, and a wrong one is refused.
//! The node's own log line shows what it runs with.

use std::process::Command;

use tempfile::TempDir;

use crate::harness::{Node, Process, serve};

fn command(folder: &TempDir, variables: [&str; 2], flags: &[&str]) -> Command {
    let mut command = serve(folder.path(), &[&["--addr", "127.0.0.1:0", "--status-addr", "off"], flags].concat());
    command.env("NOKV_CORES", variables[0]).env("NOKV_RAFT_LOOPS", variables[1]);
    command
}

/// Request threads, raft loops and entries in flight.
fn chosen(variables: [&str; 2], flags: &[&str]) -> [u32; 3] {
    let folder = TempDir::new().unwrap();
    let line = Process::spawn(&mut command(&folder, variables, flags)).logs("rpc_threads");
    ["rpc_threads", "raft_loops", "entries_in_flight"].map(|name| {
        let behind = line.split(name).nth(1).unwrap();
        behind.split(|it: char| !it.is_ascii_digit()).find_map(|digits| digits.parse().ok()).unwrap()
    })
}

#[test]
fn a_flag_overrides_its_variable_and_that_the_machine() {
    assert_eq!(chosen(["2", ""], &[]), [1, 1, 1]);
    assert_eq!(chosen(["12", "3"], &[]), [6, 3, 6]);
    assert_eq!(chosen(["12", "3"], &["--cores", "8", "--raft-loops", "2", "--rpc-threads", "5"]), [5, 2, 4]);
}

#[test]
fn rocksdb_gets_its_threads_by_the_cores_or_by_flags() {
    let expect = |flags: &[&str], settings: [&str; 2]| {
        let folder = TempDir::new().unwrap();
        Node::start(folder.path(), flags).stop();
        let files = std::fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap().path());
        let newest = files.filter(|path| path.to_string_lossy().contains("/OPTIONS-")).max().unwrap();
        let options = std::fs::read_to_string(newest).unwrap();
        assert!(settings.iter().all(|it| options.lines().any(|line| line.trim() == *it)), "{settings:?}: {options}");
    };
    expect(&["--cores", "32"], ["max_background_jobs=16", "max_subcompactions=4"]);
    expect(&["--background-jobs", "5", "--max-open-tables", "99"], ["max_background_jobs=5", "max_open_files=99"]);
}

#[test]
fn a_variable_that_is_not_valid_is_a_usage_error() {
    let folder = TempDir::new().unwrap();
    for (variables, name) in [(["many", ""], "NOKV_CORES"), (["0", ""], "NOKV_CORES"), (["", "65"], "NOKV_RAFT_LOOPS")]
    {
        let output = command(&folder, variables, &[]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains(name), "{variables:?}: {said}");
    }
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "nothing was begun");
}

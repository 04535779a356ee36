//! A node ends although its disk hangs or its log is blocked: after a signal, after a failed start and after a fatal
//! error. It says why, and exits with 1.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::process::Command;

use super::cluster::Cluster;
use crate::harness::{Node, Process, reserved_address, try_request, until};

const CUT_OFF: &str = "the shutdown did not finish";

/// A node with a short deadline, whose disk `cluster` controls as that of store 1.
fn command(cluster: &Cluster, flags: &[&str]) -> Command {
    std::fs::write(cluster.path("hurt-1"), [0_u8; 24]).unwrap();
    let mut command = Node::command(&cluster.path("data"), flags);
    command.env("LD_PRELOAD", cluster.path("hurt.so")).env("NOKV_HURT", cluster.path("hurt-1"));
    command.env("NOKV_TEST_SHUTDOWN_MS", "2000");
    command
}

/// A full pipe, which blocks every writer while the returned file is open, and the flag that sends the log there.
fn blocked_log(cluster: &Cluster) -> (File, String) {
    let path = cluster.path("log");
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let mut pipe = File::options().read(true).write(true).custom_flags(nix::libc::O_NONBLOCK).open(&path).unwrap();
    while pipe.write_all(b"x").is_ok() {}
    (pipe, format!("--log-file={}", path.display()))
}

#[track_caller]
fn assert_failed((code, log): (Option<i32>, String), phrases: &[&str]) {
    assert!(code == Some(1) && phrases.iter().all(|phrase| log.contains(*phrase)), "{code:?}: {log}");
}

#[test]
fn sigterm_ends_a_node_whose_disk_hangs_and_no_write_is_lost() {
    let cluster = Cluster::new();
    let node = Node::spawn(&mut command(&cluster, &[]));
    node.does(&["put", "balance", "100"]);
    cluster.hang_syncs(1);
    assert_failed(node.end_by("TERM"), &[CUT_OFF, "SIGTERM"]);
    assert!(!cluster.path("data").join("STOPPED").exists());

    let node = Node::start(&cluster.path("data"), &["--addr", &node.address]);
    assert_eq!(node.does(&["get", "balance"]), "100\n");
    node.stop();
    assert!(cluster.path("data").join("STOPPED").exists());
}

#[test]
fn sigterm_ends_a_node_whose_disk_hangs_during_its_start() {
    let (cluster, status) = (Cluster::new(), reserved_address());
    let mut command = command(&cluster, &["--status-addr", &status]);
    cluster.hang_syncs(1);
    let node = Process::spawn(&mut command);
    until("it listens", || try_request(&status, "GET", "/health", &[], b""));
    assert_failed(node.end_by("TERM"), &[CUT_OFF]);
}

#[test]
fn sigterm_ends_a_node_whose_log_is_blocked() {
    let cluster = Cluster::new();
    let (_pipe, flag) = blocked_log(&cluster);
    assert_failed(Node::spawn(&mut command(&cluster, &[&flag])).end_by("TERM"), &[CUT_OFF]);
}

#[test]
fn a_second_signal_does_not_wait_for_the_deadline() {
    let cluster = Cluster::new();
    let node = Node::spawn(command(&cluster, &[]).env_remove("NOKV_TEST_SHUTDOWN_MS"));
    cluster.hang_syncs(1);
    node.signal("TERM");
    node.logs("signal: SIGTERM");
    assert_eq!(node.end_by("INT").0, Some(130));
}

#[test]
fn a_failed_start_ends_although_the_log_is_blocked() {
    let cluster = Cluster::new();
    let (_pipe, flag) = blocked_log(&cluster);
    std::fs::write(cluster.path("data"), "a file").unwrap();
    assert_failed(Process::spawn(&mut command(&cluster, &[&flag])).wait(), &[CUT_OFF, "not a directory"]);
}

#[test]
fn a_failed_disk_ends_a_node_although_the_log_is_blocked() {
    let cluster = Cluster::new();
    let (_pipe, flag) = blocked_log(&cluster);
    let node = Node::spawn(&mut command(&cluster, &[&flag]));
    // The second word is the number of syncs that fail.
    let hurt = File::options().write(true).open(cluster.path("hurt-1")).unwrap();
    hurt.write_all_at(&i64::MAX.to_le_bytes(), 8).unwrap();
    until("it ends", || {
        node.run(&["put", "key", "value", "--timeout", "1"]);
        node.has_ended()
    });
    assert_failed(node.wait(), &["cannot continue"]);
}

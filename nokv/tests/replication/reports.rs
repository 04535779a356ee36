//! What the clusters say about their roles and their replicator.
//! A standby is one even while it has no timestamp to give.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::clusters::{Cluster, does, spawn};
use crate::harness::until;

#[test]
fn a_standby_without_timestamps_is_no_master_and_the_job_shows_the_replicators_error() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&["--redis", "127.0.0.1:0"]));
    does(&east.with(&west, "start --no-run"));
    let redis = west.node.serves("redis");
    until("the role is reported", || {
        let (mut socket, mut reply) = (TcpStream::connect(&redis).unwrap(), String::new());
        socket.write_all(b"ROLE\r\nQUIT\r\n").unwrap();
        socket.read_to_string(&mut reply).unwrap();
        reply.contains("slave")
    });

    let replicator = spawn(&east.with(&west, "run").replace("--timeout 60", "--timeout 2"));
    replicator.prints("streaming:");
    for cluster in [&east, &west] {
        cluster.node.until_job("replication", |job| job["owner"].is_string());
    }
    let (code, _, note) = east.node.run(&["replication", "switchover", "--peer-addr", &west.node.address]);
    assert!(code == 0 && note.contains("a log backup and a backup schedule do not move"), "{note}");
    east.node.signal("STOP");
    west.node.until_job("replication", |job| job["error"].as_str().is_some_and(|it| it.contains(&east.node.address)));
    east.node.signal("CONT");
    west.node.until_job("replication", |job| job["error"].is_null());
}

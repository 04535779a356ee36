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

#[test]
fn a_promoted_cluster_warns_until_its_former_primary_is_fenced_has_rejoined_or_is_given_up() {
    let [east, west, other] = [(); 3].map(|()| Cluster::start(&[]));
    let warns = |cluster: &Cluster| cluster.node.json(&["cluster", "status"]).to_string().contains("is not fenced");
    // The command does not find the primary at that address.
    let promote_unaware = |standby: &Cluster| {
        does(&standby.with(&other, "promote --accept-loss"));
        assert!(warns(standby));
    };
    let rejoin = |promoted: &Cluster| {
        does(&east.with(&west, "rejoin --accept-loss --no-save"));
        assert!(!warns(promoted));
        spawn(&east.with(&west, "run")).prints("streaming:");
    };
    spawn(&east.with(&west, "start")).prints("streaming:");
    promote_unaware(&west);
    assert!(does(&east.with(&west, "run")).contains("fenced:") && !warns(&west));
    rejoin(&west);

    promote_unaware(&east);
    rejoin(&east);

    promote_unaware(&west);
    does(&west.command("replication promote --accept-loss"));
    assert!(!warns(&west));
    rejoin(&west);

    promote_unaware(&east);
    assert!(does(&east.command("replication stop --dry-run")).contains("is not fenced") && warns(&east));
    does(&east.command("replication stop"));
    assert!(!warns(&east));
    assert!(does(&east.with(&west, "run")).contains("fenced:"), "a primary that returns is fenced all the same");
}

#[test]
fn a_drill_and_a_promotion_after_replication_was_stopped_leave_no_warning() {
    let [east, west] = [(); 2].map(|()| Cluster::start(&["--disk-reserve-mib", "0"]));
    spawn(&east.with(&west, "start")).prints("streaming:");
    does(&west.command("replication promote --drill"));
    west.node.until_healthy(&[]);
    does(&east.command("replication stop"));
    does(&west.command("replication promote --accept-loss"));
    west.node.until_healthy(&[]);
}

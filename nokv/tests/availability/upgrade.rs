//! The cluster version: a new cluster starts at this release, every directory records that, and raising it can fail.
//! `scripts/scenarios/upgrade.sh` tests the upgrade from a released binary.

use super::cluster::Cluster;
use crate::harness::{Node, Process, until};
use crate::old_directories::unpack;

#[test]
fn the_first_store_has_the_cluster_version_before_it_serves() {
    let dir = tempfile::tempdir().unwrap();
    // This start fails before any heartbeat, which would store the version too.
    let log = dir.path().join("missing/audit.log");
    let (code, said) = Process::spawn(&mut Node::command(dir.path(), &["--audit-log", log.to_str().unwrap()])).wait();
    assert!(code != Some(0) && said.contains("audit"), "{said}");
    let marker = std::fs::read_to_string(dir.path().join("NOKV")).unwrap();
    assert!(marker.contains("requires NoKV 0.5"), "{marker}");
}

#[test]
fn a_new_cluster_starts_at_this_release_and_so_does_a_store_that_joins() {
    let mut cluster = Cluster::new();
    cluster.add(&[]);
    assert_eq!(cluster.until_status("a leader", |_| true)["cluster_version"], "0.5");
    cluster.add(&[]);
    for store in ["store-1", "store-2"] {
        until("the directory is closed to release 0.2", || {
            let marker = std::fs::read_to_string(cluster.path(store).join("NOKV")).unwrap();
            if marker.contains("requires NoKV 0.5") { Ok(()) } else { Err(marker) }
        });
    }
}

#[test]
fn finish_names_a_store_that_hangs_and_says_whether_it_has_begun() {
    let mut cluster = Cluster::new();
    unpack("formats-2-3", &cluster.path(""));
    std::fs::rename(cluster.path("stopped"), cluster.path("store-1")).unwrap();
    (0..2).for_each(|_| cluster.add(&[]));
    let finish = || cluster.run(3, &["cluster", "upgrade", "finish"]);
    let is_closed = || std::fs::read_to_string(cluster.path("store-1/NOKV")).unwrap().contains("requires NoKV 0.5");
    until("both stores have registered", || {
        cluster.run(3, &["cluster", "upgrade", "status"]).1.contains("all stores run 0.5")
    });

    cluster.signal(2, "STOP");
    let (code, _, said) = finish();
    assert!(code == 1 && said.contains("store 2 did not confirm its version") && !is_closed(), "{code}: {said}");

    cluster.signal(2, "CONT");
    let (code, _, said) = until("store 2 reports", || {
        // Only the second round names the new version.
        cluster.node(2).proxy.cut_at(b"\x030.5");
        let outcome = finish();
        if is_closed() { Ok(outcome) } else { Err(outcome.2) }
    });
    assert!(
        code == 3 && said.contains("interrupted at store 2") && said.contains("do not downgrade"),
        "{code}: {said}"
    );
}

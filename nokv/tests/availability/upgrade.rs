//! The cluster version of a new cluster: it starts at this release, and every directory records that.
//! `scripts/scenarios/upgrade.sh` tests the upgrade from a released binary.

use super::cluster::Cluster;
use crate::harness::{Node, Process, until};

#[test]
fn the_first_store_has_the_cluster_version_before_it_serves() {
    let dir = tempfile::tempdir().unwrap();
    // This start fails before any heartbeat, which would store the version too.
    let log = dir.path().join("missing/audit.log");
    let (code, said) = Process::spawn(&mut Node::command(dir.path(), &["--audit-log", log.to_str().unwrap()])).wait();
    assert!(code != Some(0) && said.contains("audit"), "{said}");
    let marker = std::fs::read_to_string(dir.path().join("NOKV")).unwrap();
    assert!(marker.contains("requires NoKV 0.4"), "{marker}");
}

#[test]
fn a_new_cluster_starts_at_this_release_and_so_does_a_store_that_joins() {
    let mut cluster = Cluster::new();
    cluster.add(&[]);
    assert_eq!(cluster.until_status("a leader", |_| true)["cluster_version"], "0.4");
    cluster.add(&[]);
    for store in ["store-1", "store-2"] {
        until("the directory is closed to release 0.2", || {
            let marker = std::fs::read_to_string(cluster.path(store).join("NOKV")).unwrap();
            if marker.contains("requires NoKV 0.4") { Ok(()) } else { Err(marker) }
        });
    }
}

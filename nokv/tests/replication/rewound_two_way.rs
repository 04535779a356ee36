//! One site of a two-way space goes back in time, in each way in turn, after the tombstones have been removed.
//! It gets the other site's writes and deletions again, and keeps its own new ones.

use std::path::Path;
use std::process::Command;

use nokv_client::ScanRange;
use nokv_replication::two_way::TwoWay;
use nokv_spaces::two_way::Records;
use serde_json::json;
use tempfile::TempDir;

use super::clusters::{Cluster, spawn};
use crate::harness::{Node, Process, run, until, until_async};

fn between(one: &Node, other: &Node, command: &str) -> Process {
    spawn(&format!("{command} --addr {} --peer-addr {}", one.address, other.address))
}

fn in_space(node: &Node, command: &str) -> String {
    node.does(&Vec::from_iter(command.split(' ').chain(["--space", "carts", "--timeout", "60"])))
}

fn verify(one: &Node, other: &Node, flags: &[&str]) -> serde_json::Value {
    one.json(&[&["replication", "verify", "--space", "carts", "--peer-addr", &other.address], flags].concat())
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-R").args([from, to]).status().unwrap().success());
}

/// Waits until both sites store these keys and values, and no tombstone.
async fn until_both_store(sites: [&Node; 2], expected: &str) {
    for site in sites {
        let client = site.client();
        let (start, end) = client.space("carts").await.unwrap().layout().space.prefix_range(&[]);
        until_async(expected, async || {
            let stored = client.scan(ScanRange::new(&start, &end), usize::MAX).await.unwrap().len();
            let shown = in_space(site, "scan");
            let is_met = shown.split_whitespace().eq(expected.split([' ', '='])) && stored == shown.lines().count();
            if is_met { Ok(()) } else { Err(format!("{stored} stored: {shown}")) }
        })
        .await;
    }
}

#[tokio::test]
async fn the_sites_converge_after_an_old_disk_a_failover_and_a_restore() {
    let dir = TempDir::new().unwrap();
    let location = format!("file://{}", dir.path().join("backups").display());
    let start = |name: &str| Node::start(&dir.path().join(name), &["--backup-location", &location]);
    let (east, west, spare) = (start("east"), start("west"), start("spare"));
    east.does(&["two-way", "create", "carts", "--peer-addr", &west.address]);
    let replicator = between(&east, &west, "two-way run carts");
    replicator.logs("compared all keys");
    drop(replicator);
    in_space(&east, "put a 1");
    in_space(&east, "put b 1");
    let standby = between(&east, &spare, "replication start");
    standby.prints("streaming");
    east.does(&["backup", "create"]);
    drop(standby);
    east.stop();
    copy(&dir.path().join("east"), &dir.path().join("old"));

    // The backup and the old disk have both keys as writes that were never replicated.
    let east = start("east");
    let replicator = between(&east, &west, "two-way run carts");
    until_both_store([&east, &west], "a=1 b=1").await;
    for command in ["delete a", "put b 2", "put c 2"] {
        in_space(&west, command);
    }
    until_both_store([&east, &west], "b=2 c=2").await;
    let standby = between(&east, &spare, "replication run");
    until("the standby has the positions", || in_space(&spare, "scan").contains('c'));
    drop(standby);
    in_space(&west, "delete c");
    until_both_store([&east, &west], "b=2").await;
    drop((replicator, east));

    let old = start("old");
    let (code, _, error) = old.run(&["replication", "verify", "--repair", "--peer-addr", &spare.address]);
    assert!(code == 1 && error.contains("promote"), "the standby has the better data: {error}");
    spare.does(&["replication", "promote", "--accept-loss"]);
    let found = verify(&west, &spare, &["--timeout", "3"]);
    assert_eq!(found["examples"], json!([{ "key": "c", "difference": "extra" }]), "{found}");
    let restored = start("restored");
    restored.does(&["restore", "--timeout", "60"]);

    let mut expected = "b=2".to_owned();
    for (site, key) in [(spare, "x"), (old, "y"), (restored, "z")] {
        in_space(&site, &format!("put {key} 3"));
        expected += &format!(" {key}=3");
        let _replicator = between(&site, &west, "two-way run carts");
        until_both_store([&site, &west], &expected).await;
        assert_eq!(verify(&site, &west, &[])["equal"], true);
    }
}

#[tokio::test]
async fn a_deleted_key_waits_for_the_operator_if_both_sites_have_lost_data() {
    let [mut east, mut west] = [(); 2].map(|()| Cluster::start(&["--disk-reserve-mib", "0"]));
    east.node.does(&["two-way", "create", "carts", "--peer-addr", &west.node.address]);
    let replicator = between(&east.node, &west.node, "two-way run carts");
    in_space(&east.node, "put a 1");
    in_space(&east.node, "put b 1");
    until_both_store([&east.node, &west.node], "a=1 b=1").await;
    east.copy_disk("node", "old");
    for command in ["delete a", "delete b", "put c 2"] {
        in_space(&west.node, command);
    }
    until_both_store([&east.node, &west.node], "c=2").await;
    drop(replicator);
    east.restart_from("old");
    west.node.stop();
    let [from, to] = ["node", "salvaged"].map(|name| west.data.path().join(name).display().to_string());
    run(&["db", "--dir", &from, "salvage", &to]);
    west.restart_from("salvaged");

    let (east, west) = (&east.node, &west.node);
    let replicator = between(east, west, "two-way run carts");
    in_space(east, "put d 3");
    until("new writes are replicated", || in_space(west, "scan").contains('d'));
    assert!(!in_space(west, "scan").contains('1'));
    replicator.logs("key \"a\" is not replicated");
    for site in [east, west] {
        until("the status names the remedy", || {
            let problems = site.json(&["cluster", "status"])["problems"].to_string();
            problems.contains("verify --repair --space carts").then_some(()).ok_or(problems)
        });
    }
    in_space(east, "delete a");
    let space = TwoWay::new("carts", east.client(), west.client());
    space.check_repair().await.unwrap();
    space.repair().await.unwrap();
    until_both_store([east, west], "b=1 c=2 d=3").await;
    for site in [east, west] {
        site.until_job("two-way", |job| {
            job["error"].is_null() && job["progress"].as_str().is_some_and(|it| it.starts_with("replicated up to"))
        });
    }
}

#[tokio::test]
async fn a_deleted_key_waits_for_the_operator_if_neither_site_has_a_receipt() {
    let [mut east, west] = [(); 2].map(|()| Cluster::start(&["--disk-reserve-mib", "0"]));
    east.node.does(&["two-way", "create", "carts", "--peer-addr", &west.node.address]);
    between(&east.node, &west.node, "two-way run carts").logs("compared all keys");
    // On the old disk, the key is above the stored position.
    in_space(&east.node, "put a 1");
    east.copy_disk("node", "old");
    let replicator = between(&east.node, &west.node, "two-way run carts");
    until_both_store([&east.node, &west.node], "a=1").await;
    in_space(&west.node, "delete a");
    in_space(&west.node, "put b 2");
    until_both_store([&east.node, &west.node], "b=2").await;
    drop(replicator);
    east.restart_from("old");
    // As release 0.3 leaves them.
    for site in [&east, &west] {
        let records = Records::of(site.client.space("carts").await.unwrap().layout().space);
        site.client.with_reserved_keys().delete(records.receipt_key()).await.unwrap();
    }
    let refusal = TwoWay::new("carts", east.client.clone(), west.client.clone()).repair().await.unwrap_err();
    assert!(refusal.to_string().contains("deleted keys"), "{refusal}");

    let replicator = between(&east.node, &west.node, "two-way run carts");
    in_space(&east.node, "put d 3");
    until("new writes are replicated", || in_space(&west.node, "scan").contains('d'));
    assert!(!in_space(&west.node, "scan").contains('1'));
    replicator.logs("key \"a\" is not replicated");
}

#[test]
fn a_replicator_that_names_a_fenced_cluster_orders_no_comparison() {
    let [west, east, spare] = [(); 3].map(|()| Cluster::start(&[]));
    west.node.does(&["two-way", "create", "carts", "--peer-addr", &east.node.address]);
    between(&west.node, &east.node, "two-way run carts").logs("compared all keys");
    between(&east.node, &spare.node, "replication start").prints("streaming");
    assert_eq!(spare.node.json(&["replication", "promote", "--accept-loss", "--timeout", "60"])["fenced"], true);
    let status = || west.node.json(&["two-way", "status", "carts", "--peer-addr", &spare.node.address]);
    let replicator = between(&west.node, &spare.node, "two-way run carts");
    replicator.logs(&format!("compared all keys of {}", west.node.address));
    until("the position is stored", || status()["clusters"][0]["state"] == "following");
    drop(replicator);

    between(&west.node, &east.node, "two-way run carts").logs("retrying");
    assert_eq!(status()["clusters"][0]["state"], "following");
}

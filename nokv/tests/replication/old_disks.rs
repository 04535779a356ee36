//! A cluster that returns with less data than it had: from a snapshot of its disk, or salvaged.
//! The better copy is never overwritten without the operator's word.

use nokv_client::{ChangeEvent, ErrorCode, ScanRange};

use super::clusters::{Cluster, does, ends, json, refuses, spawn};
use crate::harness::{run, until};

fn pair() -> [Cluster; 2] {
    [(); 2].map(|()| Cluster::start(&["--disk-reserve-mib", "0"]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_primary_that_went_back_is_refused_until_either_cluster_is_chosen() {
    let [mut east, west] = pair();
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    east.copy_disk("node", "old");
    east.client.put("bob", "100").await.unwrap();
    west.catches_up_with(&east).await;
    east.restart_from("old");
    east.client.put("carol", "100").await.unwrap();
    assert!(replicator.wait().1.contains("has lost data"));
    assert_eq!([&east.status()["state"], &west.status()["state"]], ["diverged", "diverged"]);
    for command in ["start --overwrite", "switchover", "run"] {
        refuses(&east.with(&west, command), "has lost data");
    }
    assert_eq!(west.keys().await, ["bob"]);

    let replicator =
        spawn(&east.with(&west, &format!("start --overwrite --confirm-cluster {}", east.status()["peer_cluster_id"])));
    west.catches_up_with(&east).await;
    assert_eq!(west.keys().await, ["carol"]);

    east.copy_disk("old", "older");
    east.client.put("dave", "100").await.unwrap();
    west.catches_up_with(&east).await;
    east.node.kill();
    assert_eq!(
        json(&west.command("replication promote --accept-loss").replace("--timeout 60", "--timeout 10"))["fenced"],
        false
    );
    east.restart_from("older");
    replicator.prints("fenced:");
    ends(&replicator);
    assert_eq!(east.client.put("eve", "100").await.unwrap_err().code(), ErrorCode::ReadOnly);
    does(&east.with(&west, "rejoin --accept-loss --no-save"));
    let _replicator = spawn(&east.with(&west, "run"));
    east.catches_up_with(&west).await;
    assert_eq!(east.keys().await, ["carol", "dave"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_standby_that_went_back_or_was_salvaged_is_copied_again() {
    let [east, mut west] = pair();
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    west.copy_disk("node", "old");
    let written = east.client.put("k", "v").await.unwrap();
    until("the standby confirms", || east.status()["resolved_ts"].as_u64() >= Some(written.0));
    drop(replicator);
    west.restart_from("old");
    refuses(&east.with(&west, "verify"), "has lost data");
    refuses(&west.command("replication promote --accept-loss"), "is incomplete");
    for command in ["run", "start --overwrite"] {
        let replicator = spawn(&east.with(&west, command));
        replicator.prints("copying:");
        west.catches_up_with(&east).await;
    }

    west.node.kill();
    let [from, to] = ["old", "salvaged"].map(|name| west.data.path().join(name).display().to_string());
    let (_, report, errors) = run(&["db", "--dir", &from, "salvage", &to]);
    assert!(report.contains("the standby is incomplete"), "{report}{errors}");
    std::fs::remove_dir_all(format!("{from}/placement")).unwrap();
    let (_, report, errors) = run(&["db", "--dir", &from, "salvage", &format!("{to}-without-placement")]);
    assert!(report.contains("its last transactions may be incomplete"), "{report}{errors}");
    west.restart_from("salvaged");
    assert_eq!(west.client.raw_put("raw", "v").await.unwrap_err().code(), ErrorCode::ReadOnly);
    refuses(&west.command("replication promote --accept-loss"), "is incomplete");
    let _replicator = spawn(&east.with(&west, "start --overwrite"));
    west.catches_up_with(&east).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_running_replicator_notices_that_its_standby_went_back() {
    let [east, mut west] = pair();
    let _replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    west.copy_disk("node", "old");
    east.client.put("bob", "100").await.unwrap();
    west.catches_up_with(&east).await;
    west.restart_from("old");
    west.catches_up_with(&east).await;
    assert_eq!(west.keys().await, ["bob"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_running_replicator_forgets_the_regions_that_an_incomplete_standby_has_lost() {
    let [east, mut west] = pair();
    east.client.put("bob", "100").await.unwrap();
    does(&east.with(&west, "start --no-run"));
    west.copy_disk("node", "old");
    does(&west.command("region split 1 m"));
    let _replicator = spawn(&east.with(&west, "run"));
    west.catches_up_with(&east).await;
    west.restart_from("old");
    west.catches_up_with(&east).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_feed_does_not_deliver_a_lost_change_from_its_buffer() {
    let mut east = Cluster::start(&["--disk-reserve-mib", "0"]);
    let mut feed = east.client.changes(ScanRange::prefix("k/"), east.client.timestamp().await.unwrap());
    feed.next().await.unwrap();
    east.copy_disk("node", "old");
    east.client.put("k/lost", "v").await.unwrap();
    east.restart_from("old");
    east.client.put("k/kept", "v").await.unwrap();
    loop {
        match feed.next().await.unwrap() {
            ChangeEvent::Change(change) => {
                assert_eq!(change.key, "k/kept");
                break;
            }
            ChangeEvent::Invalidated { .. } => break,
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_whose_disk_precedes_the_fence_is_fenced_until_that_is_lifted() {
    let [mut east, west] = pair();
    spawn(&east.with(&west, "start")).prints("streaming:");
    east.copy_disk("node", "old");
    assert_eq!(json(&west.command("replication promote --accept-loss"))["fenced"], true);
    east.restart_store_from("old");
    for _ in 0..2 {
        assert_eq!(east.client.get("k").await.unwrap_err().code(), ErrorCode::ReadOnly);
        assert_eq!(east.client.put("k", "v").await.unwrap_err().code(), ErrorCode::ReadOnly);
        assert_eq!(east.client.raw_put("raw", "v").await.unwrap_err().code(), ErrorCode::ReadOnly);
        east.restart_from("old");
    }
    does(&east.command("replication stop"));
    east.client.put("k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_salvaged_former_standby_refuses_reads_below_its_copy_and_can_replicate_again() {
    let [east, mut west] = pair();
    let first = east.client.put("k", "1").await.unwrap();
    east.client.put("k", "2").await.unwrap();
    spawn(&east.with(&west, "start")).prints("streaming:");
    does(&west.command("replication promote --accept-loss"));
    west.node.kill();
    let [from, to] = ["node", "salvaged"].map(|name| west.data.path().join(name).display().to_string());
    does(&format!("db --dir {from} salvage {to}"));
    west.restart_from("salvaged");
    assert_eq!(west.client.get_at("k", first).await.unwrap_err().code(), ErrorCode::SnapshotTooOld);
    assert_eq!(west.client.get("k").await.unwrap().unwrap(), "2");

    let id = &west.node.until_healthy(&[])["cluster_id"];
    let north = Cluster::start(&["--disk-reserve-mib", "0"]);
    north.client.put("n", "1").await.unwrap();
    let _replicator =
        spawn(&north.with(&west, &format!("start --overwrite --confirm-cluster {}", id.as_u64().unwrap())));
    west.catches_up_with(&north).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_whose_disk_precedes_the_promotion_is_closed_until_it_is_accepted() {
    let [east, mut west] = pair();
    spawn(&east.with(&west, "start")).prints("streaming:");
    west.copy_disk("node", "old");
    does(&west.command("replication promote --accept-loss"));
    west.restart_store_from("old");
    until("the refusal names its cause", || {
        let (code, _, errors) = west.node.run(&["scan", "--timeout", "2"]);
        assert_ne!(code, 0);
        errors.contains("before the cluster was promoted").then_some(()).ok_or(errors)
    });
    assert_ne!(west.node.run(&["put", "k", "v", "--timeout", "2"]).0, 0);
    assert!(does(&west.command("recover rewound")).contains("parts of transactions"));
    until("the regions open", || run(&["put", "k", "v", "--addr", &west.node.address]).0 == 0);
    assert_eq!(west.client.raw_get("raw").await.unwrap(), None);
}

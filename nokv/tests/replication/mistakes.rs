//! Commands around a failover that name the wrong cluster, are repeated, or come in an unusual order.
//! None may harm the cluster that is in use.

use nokv_client::ErrorCode;

use super::clusters::{Cluster, does, ends, json, refuses, spawn};

/// A promotion that does not find the primary at `other`.
fn promote_unaware(standby: &Cluster, other: &Cluster, flag: &str) -> String {
    standby.with(other, &format!("promote {flag}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_replay_writes_a_change_once_and_does_not_take_another_write_for_it() {
    let [east, west, other] = [(); 3].map(|()| Cluster::start(&[]));
    does(&(east.command("txn") + " put counter 10 -- put lease ann"));
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    drop(replicator);
    does(&(east.command("txn") + " put counter 11 -- put job pay -- put done pay -- delete lease"));
    does(&west.command("replication promote --accept-loss"));
    does(&(west.command("txn") + " put counter 11 -- put done pay -- put lease ann"));
    west.client.delete("done").await.unwrap();
    let file = east.data.path().join("saved").display().to_string();
    does(&east.with(&west, &format!("rejoin --accept-loss --save {file}")));

    refuses(&west.command(&format!("replication replay {file}")), "key \"counter\"");
    let replay = format!("replication replay {file} --skip-conflicts");
    assert_eq!(json(&west.command(&replay))["written"], 1);
    west.client.delete("job").await.unwrap();
    assert_eq!(json(&west.command(&replay))["present"], 1);
    assert_eq!(west.client.get("job").await.unwrap(), None);

    refuses(&other.command(&replay), "another cluster");
    refuses(&other.command(&format!("{replay} --confirm-cluster 7")), "not 7");
    let preview = json(&other.command("replication stop --dry-run"));
    does(&other.command(&format!("{replay} --confirm-cluster {}", preview["cluster_id"])));
    assert_eq!(other.client.get("job").await.unwrap().unwrap(), "pay");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_drill_reaches_no_third_cluster_and_a_new_standby_does_not_prevent_the_fence() {
    let [east, west, north] = [(); 3].map(|()| Cluster::start(&[]));
    let two_way =
        |site: &Cluster, verb| site.command(&format!("two-way {verb} carts --peer-addr {}", north.node.address));
    does(&two_way(&east, "create"));
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    refuses(&promote_unaware(&west, &north, "--drill"), "--peer-addr");
    does(&west.command("replication promote --drill"));
    ends(&replicator);
    assert!(spawn(&two_way(&west, "run")).wait().1.contains("promoted for a drill"));
    let start = west.with(&north, "start --overwrite --no-run");
    refuses(&start, "promoted for a drill");

    assert_eq!(json(&promote_unaware(&west, &north, "--accept-loss"))["fenced"], false);
    spawn(&two_way(&west, "run")).logs("compared all keys");
    does(&start);
    assert!(does(&east.with(&west, "run")).contains("fenced:"));
    assert_eq!(east.client.put("k", "v").await.unwrap_err().code(), ErrorCode::ReadOnly);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_former_primary_is_fenced_after_a_switchover_to_a_new_standby_but_not_after_a_drill() {
    let [east, west, north] = [(); 3].map(|()| Cluster::start(&[]));
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    drop(replicator);
    does(&promote_unaware(&west, &north, "--accept-loss"));
    let replicator = spawn(&west.with(&north, "start"));
    north.catches_up_with(&west).await;
    does(&west.with(&north, "switchover"));
    assert!(does(&east.with(&west, "run")).contains("fenced:"));
    assert_eq!(east.client.put("k", "v").await.unwrap_err().code(), ErrorCode::ReadOnly);

    // The cluster of a drill is put to another use.
    west.catches_up_with(&north).await;
    does(&west.command("replication promote --drill"));
    ends(&replicator);
    does(&east.command("replication stop"));
    let preview = json(&west.command("replication stop --dry-run"));
    does(&east.with(&west, &format!("start --overwrite --no-run --confirm-cluster {}", preview["cluster_id"])));
    refuses(&north.with(&west, "run"), "is the standby of cluster");
    north.client.put("k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_promotion_that_returns_with_old_disks_does_not_demote_the_primary() {
    let [east, mut west] = [(); 2].map(|()| Cluster::start(&["--disk-reserve-mib", "0"]));
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    does(&west.command("replication promote --accept-loss"));
    ends(&replicator);
    west.copy_disk("node", "old");
    let rejoin = east.with(&west, "rejoin --accept-loss --no-save");
    does(&rejoin);
    let replicator = spawn(&east.with(&west, "run"));
    east.catches_up_with(&west).await;
    does(&west.with(&east, "switchover"));
    east.client.put("k", "v").await.unwrap();
    drop(replicator);

    west.restart_from("old");
    refuses(&rejoin, "older copy of its disks");
    assert!(does(&east.with(&west, "run")).contains("fenced:"));
    assert_eq!(west.client.put("stale", "v").await.unwrap_err().code(), ErrorCode::ReadOnly);
    refuses(&rejoin, "older copy of its disks");
    does(&east.command("replication stop"));
    does(&east.with(&west, "start --overwrite --no-run"));
    assert_eq!(east.keys().await, ["k"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_change_without_an_earlier_value_is_not_taken_for_new_after_garbage_collection() {
    let [east, west] = [(); 2].map(|()| Cluster::start(&[]));
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    does(&west.command("replication promote --accept-loss"));
    ends(&replicator);
    does(&east.command("replication stop"));
    // Its saved deletion is like that of a replicated key whose first version was collected.
    east.client.put("job", "taken").await.unwrap();
    let written = east.client.put("k", "v").await.unwrap();
    does(&east.command(&format!("gc --safe-point {written}")));
    east.client.delete("job").await.unwrap();
    west.client.delete("job").await.unwrap();
    let file = east.data.path().join("saved").display().to_string();
    does(&east.with(&west, &format!("rejoin --accept-loss --save {file}")));

    let replay = west.command(&format!("replication replay {file}"));
    refuses(&replay, "key \"job\"");
    refuses(&replay, "--assume-new");
    assert_eq!(json(&format!("{replay} --assume-new"))["written"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_key_is_not_taken_for_new_if_its_deletion_on_the_new_primary_has_left_no_version() {
    let [east, west] = [(); 2].map(|()| Cluster::start(&[]));
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    drop(replicator);
    does(&(east.command("txn") + " put a v -- put x v"));
    does(&west.command("replication promote --accept-loss"));
    let file = east.data.path().join("saved").display().to_string();
    does(&east.with(&west, &format!("rejoin --accept-loss --save {file}")));
    does(&west.command("replication stop"));
    west.split("m");

    let replay = |flag| json(&west.command(&format!("replication replay {file} --dry-run {flag}")));
    west.client.put("a", "v").await.unwrap();
    west.destroy("a", "b").await;
    assert_eq!(replay("--skip-conflicts")["keys_to_write"], 1);
    assert_eq!(replay("--assume-new")["keys_to_write"], 2);
    west.client.put("x", "v").await.unwrap();
    does(&west.command(&format!("gc --safe-point {}", west.client.delete("x").await.unwrap())));
    assert_eq!(replay("--skip-conflicts")["keys_to_write"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_replay_on_a_recovered_cluster_brings_no_deleted_key_back() {
    let [east, west] = [(); 2].map(|()| Cluster::start(&[]));
    east.client.put("deleted", "v").await.unwrap();
    spawn(&east.with(&west, "start")).prints("streaming:");
    east.client.put("new", "v").await.unwrap();
    does(&west.command("replication promote --accept-loss"));
    west.client.delete("deleted").await.unwrap();
    does(&west.command("recover rewound"));
    let file = east.data.path().join("saved").display().to_string();
    does(&east.with(&west, &format!("rejoin --accept-loss --save {file}")));
    let replay = west.command(&format!("replication replay {file} --skip-conflicts"));
    assert_eq!(json(&replay)["written"], 0);
    does(&format!("{replay} --assume-new"));
    assert_eq!(Vec::from_iter(west.client.batch_get(["deleted", "new"]).await.unwrap().into_keys()), ["new"]);
}

//! Commands that name the wrong cluster, or come at the wrong time.
//! Each is refused with advice, and leaves the clusters as they were.

use super::clusters::{Cluster, does, json, refuses, spawn};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn mistakes_are_refused_and_change_nothing() {
    let (east, west, north) = (Cluster::start(&[]), Cluster::start(&[]), Cluster::start(&[]));
    east.client.put("theirs", "v").await.unwrap();
    west.client.raw_put("raw", "v").await.unwrap();
    refuses(&east.with(&west, "start"), "it has raw keys");
    west.client.put("own", "v").await.unwrap();
    refuses(&north.with(&west, "start --overwrite"), "has no keys to replicate");
    refuses(&east.with(&west, "start --overwrite --confirm-cluster 1"), "not 1;");
    assert_eq!(json(&east.with(&west, "start --overwrite --dry-run"))["keys_to_discard"], 1);
    refuses(&east.with(&east, "start"), "the same cluster");
    refuses(&east.with(&west, "start"), "is not empty");
    refuses(&east.with(&west, "run"), "is not set up");
    refuses(&west.command("replication promote --accept-loss"), "is not a standby");
    assert_eq!([&east.status()["role"], &west.status()["role"]], ["none", "none"]);
    west.client.put("own2", "v").await.unwrap();

    does(&east.with(&north, "start --no-run"));
    assert_eq!([&east.status()["state"], &north.status()["state"]], ["copying", "copying"]);
    refuses(&north.command("replication promote --accept-loss"), "is incomplete");
    refuses(&east.with(&north, "switchover"), "is incomplete");
    refuses(&east.with(&west, "start --overwrite"), "is the primary of cluster");
    refuses(&west.with(&north, "run"), "is the standby of cluster");
    assert_eq!(west.keys().await, ["own", "own2"]);
    does(&north.command("replication stop"));
    north.client.put("free", "v").await.unwrap();
    refuses(&east.with(&north, "start"), "from an earlier replication");
    does(&east.command("replication stop"));

    let replicator = spawn(&east.with(&west, "start --overwrite"));
    west.catches_up_with(&east).await;
    assert_eq!(west.keys().await, ["theirs"]);
    drop(replicator);
    east.client.put("late", "v").await.unwrap();
    refuses(&east.with(&west, "switchover --catch-up 1s"), "did not catch up");
    refuses(&east.with(&west, "switchover --catch-up 1s"), "is still the primary");
    east.client.put("later", "v").await.unwrap();
    assert_eq!([&east.status()["role"], &west.status()["role"]], ["primary", "standby"]);
    assert_eq!(json(&west.command("replication promote --dry-run"))["keys_not_replicated"], 2);
    does(&west.command("replication promote --accept-loss"));
    refuses(&north.with(&west, "start --overwrite"), "is not its former primary");
    assert_eq!(west.keys().await, ["theirs"]);
}

#[test]
fn a_switchover_to_a_standby_whose_disk_is_full_is_rejected() {
    // No disk has that much free. The primary is empty, so the standby catches up all the same.
    let (east, west) = (Cluster::start(&[]), Cluster::start(&["--disk-reserve-mib", "4000000000"]));
    west.node.logs("disk is nearly full");
    let replicator = spawn(&east.with(&west, "start"));
    replicator.prints("streaming:");
    for command in ["switchover --dry-run", "switchover"] {
        refuses(&east.with(&west, command), "are nearly full");
    }
    assert_eq!([&east.status()["role"], &west.status()["role"]], ["primary", "standby"]);
    does(&east.command("put k v"));
}

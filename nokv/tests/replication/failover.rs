//! Forced promotion, and the return of the former primary.
//! What the standby had not received is lost on both clusters, and nothing else.

use nokv_client::{ErrorCode, Timestamp};

use super::clusters::{Cluster, ends, json, refuses, spawn};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_promoted_standby_is_complete_up_to_a_moment_to_which_the_former_primary_returns() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    let replicator = spawn(&east.with(&west, "start"));
    replicator.prints("streaming:");
    let kept = east.client.put("kept", "v").await.unwrap();
    west.catches_up_with(&east).await;
    refuses(&east.with(&west, "rejoin --accept-loss"), "nothing to rejoin");
    refuses(&west.command("replication promote"), "--accept-loss");

    let promoted = json(&west.command("replication promote --accept-loss"));
    let complete = Timestamp(promoted["complete_up_to"].as_u64().unwrap());
    ends(&replicator);
    assert_eq!(json(&west.command("replication promote --accept-loss")), promoted);
    east.client.put("lost", "v").await.unwrap();
    east.client.delete("kept").await.unwrap();
    assert!(kept <= complete && west.client.put("new", "v").await.unwrap() > complete);
    assert_eq!(west.pairs_at(complete).await, east.pairs_at(complete).await);
    refuses(&east.with(&west, "start"), "nokv replication rejoin");
    refuses(&east.with(&west, "switchover"), "nokv replication rejoin");

    assert_eq!(json(&east.with(&west, "rejoin --accept-loss"))["kept_up_to"], complete.0);
    assert_eq!(east.client.raw_put("refused", "v").await.unwrap_err().code(), ErrorCode::ReadOnly);
    let replicator = spawn(&east.with(&west, "run"));
    assert!(!replicator.prints("streaming:").contains("copying:"), "only the changes are sent");
    east.catches_up_with(&west).await;
    assert_eq!(east.keys().await, ["kept", "new"]);

    // A range deletion after the promotion cannot be undone by removing versions.
    json(&east.command("replication promote --accept-loss"));
    ends(&replicator);
    west.destroy("k", "l").await;
    json(&east.with(&west, "rejoin --accept-loss"));
    let replicator = spawn(&east.with(&west, "run"));
    replicator.prints("copying: 2 keys");
    west.catches_up_with(&east).await;
    assert_eq!(west.keys().await, ["kept", "new"]);
}

//! A standby that follows its primary: through kills of the replicator, range deletions, garbage collection, and a
//! switchover and back under load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nokv_client::{Client, ErrorCode, ScanRange, Sharding};
use nokv_proto::nokvpb::replication_client::ReplicationClient;
use nokv_proto::nokvpb::replication_record::Phase;
use nokv_proto::nokvpb::{ChangeReplicationRequest, GetReplicationRequest};

use super::clusters::{Cluster, does, ends, json, refuses, spawn};
use crate::harness::PATIENCE;

/// Moves 1 from `a` to `z`, which are in different regions, on whichever cluster accepts it. Returns how often that
/// was acknowledged.
async fn transfer(clients: [Client; 2], is_over: Arc<AtomicBool>) -> i64 {
    let mut acknowledged = 0;
    while !is_over.load(Ordering::Relaxed) {
        for client in &clients {
            let mut transaction = client.begin().await.unwrap();
            let (a, z) = (transaction.get("a").await.unwrap(), transaction.get("z").await.unwrap());
            let (a, z) = (number(&a.unwrap()), number(&z.unwrap()));
            assert_eq!(a + z, 0, "a part of a transaction is visible");
            transaction.put("a", (a - 1).to_string()).unwrap();
            transaction.put("z", (z + 1).to_string()).unwrap();
            match transaction.commit().await {
                Ok(_) => acknowledged += 1,
                Err(error) => assert!(error.code() == ErrorCode::ReadOnly || error.is_retryable(), "{error}"),
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    acknowledged
}

fn number(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_standby_outlives_its_replicators_and_a_switchover_loses_nothing() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    let mut load = east.client.begin().await.unwrap();
    (0..5_000).for_each(|number| load.put(format!("k{number}"), "v").unwrap());
    ["a", "z"].into_iter().for_each(|key| load.put(key, "0").unwrap());
    load.commit().await.unwrap();
    let version = east.client.put("large", vec![7; 3 << 20]).await.unwrap();
    east.client.sharded_space("events", Sharding::hash().with_shards(2)).await.unwrap().put("e", "1").await.unwrap();
    east.client.raw_put("raw", "v").await.unwrap();
    does(&east.command(&format!("region split {} m", json(&east.command("regions"))[0]["id"])));

    let first = spawn(&east.with(&west, "start"));
    first.prints("not replicated: raw keys");
    drop(first);
    let second = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    assert!(json(&west.command("regions")).as_array().unwrap().len() > 1, "the standby is split like the primary");
    assert_eq!(west.client.get_with_version("large").await.unwrap().unwrap().version, version);
    assert_eq!(west.client.space("events").await.unwrap().get("e").await.unwrap().unwrap(), "1");
    assert_eq!(west.client.put("a", "1").await.unwrap_err().code(), ErrorCode::ReadOnly);
    assert_eq!(west.client.raw_get("raw").await.unwrap_err().code(), ErrorCode::ReadOnly);

    let is_over = Arc::new(AtomicBool::new(false));
    let transfers = tokio::spawn(transfer([east.client.clone(), west.client.clone()], is_over.clone()));
    let third = spawn(&west.with(&east, "run"));
    third.prints("streaming:");
    east.client.delete("k7").await.unwrap();
    east.destroy("k1", "k2").await;
    drop(second);
    west.catches_up_with(&east).await;
    assert_eq!(west.client.scan(ScanRange::prefix("k1"), 1).await.unwrap(), []);

    let (now, began) = (east.client.timestamp().await.unwrap(), Instant::now());
    while west.client.timestamp().await.unwrap() < now {
        assert!(began.elapsed() < PATIENCE, "frequent range deletions have stopped the standby");
        east.destroy("y", "z").await;
    }

    for (old, new) in [(&east, &west), (&west, &east)] {
        let switched = json(&old.with(new, "switchover"));
        assert_eq!(json(&old.with(new, "switchover")), switched, "a repetition changes nothing");
        assert_eq!([&old.status()["role"], &new.status()["role"]], ["standby", "primary"]);
        assert!(new.client.put("switched", "v").await.unwrap().0 > switched["switched_at"].as_u64().unwrap());
        assert_eq!(old.client.put("switched", "w").await.unwrap_err().code(), ErrorCode::ReadOnly);
        old.catches_up_with(new).await;
    }
    is_over.store(true, Ordering::Relaxed);
    let acknowledged = transfers.await.unwrap();
    west.catches_up_with(&east).await;
    assert!(acknowledged > 0);
    assert_eq!(number(&west.client.get("z").await.unwrap().unwrap()), acknowledged);
    assert_eq!(east.client.raw_get("raw").await.unwrap().unwrap(), "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_standby_holds_garbage_collection_and_is_copied_again_when_it_is_behind() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    east.client.put("deleted", "v").await.unwrap();
    east.split("e");
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    drop(replicator);
    east.client.delete("deleted").await.unwrap();
    let written = east.client.put("new", "v").await.unwrap();
    assert!(east.client.collect_garbage(written).await.unwrap().safe_point < written);

    does(&east.command("replication stop"));
    refuses(&west.command("replication stop"), "is a standby");
    assert_eq!(east.client.collect_garbage(written).await.unwrap().safe_point, written);
    assert_eq!(west.keys().await, ["deleted"]);
    let replicator = spawn(&east.with(&west, "start"));
    replicator.prints("behind the primary's safe point");
    west.catches_up_with(&east).await;
    assert_eq!(west.keys().await, ["new"]);
    does(&east.command("replication stop"));
    ends(&replicator);
}

/// The test stores what `start --overwrite` does if the replicator advances after the command has chosen a timestamp.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_copy_below_the_resolved_timestamp_starts_again() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    let _replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    let chosen = east.client.timestamp().await.unwrap();
    east.client.put("k", "v").await.unwrap();
    west.catches_up_with(&east).await;

    let mut placement = ReplicationClient::connect(format!("http://{}", west.node.address)).await.unwrap();
    let mut found = placement.get_replication(GetReplicationRequest {}).await.unwrap().into_inner();
    let record = found.record.as_mut().unwrap();
    (record.copy_ts, record.copy_ranges, record.epoch) = (chosen.0, vec![Default::default()], record.epoch + 1);
    record.set_phase(Phase::Syncing);
    let request = ChangeReplicationRequest { cluster_id: found.cluster_id, record: found.record, history: 0 };
    let changed = placement.change_replication(request).await.unwrap().into_inner();
    assert!(!changed.stale && changed.code.is_empty(), "{changed:?}");
    west.catches_up_with(&east).await;
    assert_eq!(west.keys().await, ["k"]);
}

//! Prewrites and commits look for newer records only where there can be any: among those of earlier leaders, and where
//! this store has written since. Nothing is overlooked for it.

use nokv_engine::{Cf, WriteBatch};
use nokv_percolator::{KeyError, WriteKind, WriteRecord};
use nokv_raftstore::{MergeRequest, NewRegion, PeerId, RegionExt as _, SplitRequest};

use super::in_memory_locks::{commit, with_oracle};
use super::*;

/// A record that no executor of this store has written.
fn write_record(rig: &Rig, key: &str, at: u64) {
    let mut batch = WriteBatch::new();
    let record = WriteRecord::commit(WriteKind::Put, Timestamp(at - 1), Some(b"value"));
    batch.put(Cf::Write, &Key::encode(key.as_bytes()).append_ts(Timestamp(at)), &record.encode());
    rig.write_directly(&batch);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_is_older_than_a_record_meets_it_and_nobody_else_looks() {
    let options = ExecutorOptions { ahead_of_clock_max: Duration::ZERO, ..Default::default() };
    // The first timestamp that the oracle gives is 100: this store has led since.
    let (rig, _) = with_oracle(options).await;
    let conflict = async |key, start_ts| {
        let reply = commit(&rig.executor, key, start_ts, 0).await;
        reply.errors.first().map(|error| match error {
            KeyError::WriteConflict { conflict_commit_ts, .. } => conflict_commit_ts.0,
            other => panic!("{other}"),
        })
    };
    write_record(&rig, "earlier", 90);
    assert_eq!(conflict("earlier", 80).await, Some(90), "of an earlier leader");
    assert_eq!(conflict("its own", 110).await, None);
    assert_eq!(conflict("its own", 111).await, Some(111), "its own, and at the same timestamp");
    assert_eq!(conflict("its own", 112).await, None);

    assert_eq!(rig.prewrite("in two phases", 200).await.unwrap(), 0);
    let second =
        Commit { keys: vec![Key::encode(b"in two phases")], start_ts: Timestamp(200), commit_ts: Timestamp(300) };
    rig.executor.write(&context(1), &second).await.unwrap().unwrap();
    assert_eq!(conflict("in two phases", 250).await, Some(300));

    write_record(&rig, "by nobody", 900);
    assert_eq!(conflict("by nobody", 800).await, None, "nobody can have written it, so nobody looks");
}

/// Programs may bring timestamps of their own, as TinyKV's do. An earlier leader has written theirs as well.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_clock_than_the_oracles_overlooks_nothing() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    assert_eq!(rig.prewrite("a", 50).await.unwrap(), 0);
    let hour = Timestamp::compose(3_600_000, 0).0;
    write_record(&rig, "k", hour + 20);
    assert_eq!(rig.prewrite("k", hour + 10).await.unwrap(), 1);
    assert_eq!(rig.prewrite("k", hour + 30).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bound_survives_splits_but_not_a_merge() {
    let (rig, oracle) = with_oracle(ExecutorOptions { ahead_of_clock_max: Duration::ZERO, ..Default::default() }).await;
    // Nobody can have written this record while the bound holds, so only a lookup finds it.
    let looks_up = async |region, key| {
        write_record(&rig, key, 500);
        let command = Prewrite { commit_by: CommitBy::OnePhase, ..prewrite(&[key], 400) };
        !rig.executor.prewrite(&context(region), command, Timestamp::ZERO).await.unwrap().errors.is_empty()
    };
    let epoch = |region| rig.raftstore.region(RegionId(region)).unwrap().state.region.epoch();
    assert!(!looks_up(1, "a").await, "this store has led since 100");

    oracle.0.store(900, Ordering::SeqCst);
    for (parent, id, start) in [(1, 3, b"c"), (3, 4, b"e")] {
        let start_key = Key::encode(start).into_encoded();
        let new = vec![NewRegion { id: RegionId(id), start_key, peer_ids: vec![PeerId(100 + id)] }];
        rig.raftstore.split(SplitRequest { region_id: RegionId(parent), epoch: epoch(parent), new }).await.unwrap();
        rig.until_led(id).await;
    }
    assert_eq!([looks_up(4, "f").await, looks_up(1, "b").await, looks_up(3, "d").await], [false; 3]);

    let (source, target) = (RegionId(2), RegionId(4));
    rig.raftstore.merge(MergeRequest { source, source_epoch: epoch(2), target, target_epoch: epoch(4) }).await.unwrap();
    assert!(looks_up(4, "x").await, "another store may have led the source until 1,000");
}

//! Hot keys, the counters of transactions and the limit on writes per key, through every kind of command.
//! The wall clock stands still unless a test moves it.

use std::sync::atomic::AtomicU64;

use futures_util::future::join_all;
use nokv_percolator::{BatchGet, BatchRollback};
use nokv_raftstore::RegionError;

use super::super::ActivityTotals;
use super::*;

async fn limited_to(writes_per_key_max: u32) -> (Rig, Arc<AtomicU64>) {
    let mut rig = Rig::start(ExecutorOptions::default()).await;
    let now_ms = Arc::new(AtomicU64::new(1_000_000));
    let clock = now_ms.clone();
    let limited = rig.executor.clone().with_writes_per_key_max(writes_per_key_max);
    rig.executor = limited.with_wall_clock(Arc::new(move || clock.load(Ordering::SeqCst)));
    (rig, now_ms)
}

fn keys(keys: &[&str]) -> Vec<Key> {
    keys.iter().map(|key| Key::encode(key.as_bytes())).collect()
}

async fn commit(rig: &Rig, names: &[&str], start_ts: u64) {
    let command = Commit { keys: keys(names), start_ts: Timestamp(start_ts), commit_ts: Timestamp(start_ts + 1) };
    rig.executor.write(&context(1), &command).await.unwrap().unwrap();
}

#[track_caller]
fn busy<T: std::fmt::Debug>(result: Result<T, ExecuteError>) -> (String, u64) {
    match result {
        Err(ExecuteError::Region(RegionError::ServerIsBusy { reason, backoff_ms })) => (reason, backoff_ms),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_prewrite_over_the_limit_writes_nothing_and_transactions_can_always_end() {
    let (rig, now_ms) = limited_to(2).await;
    assert_eq!(rig.prewrite("b", 10).await.unwrap(), 0);
    assert_eq!(rig.prewrite("b", 10).await.unwrap(), 0, "a repeated request is not counted");
    assert_eq!(rig.prewrite("b", 12).await.unwrap(), 1, "nor is one that meets a lock");
    let rollback = BatchRollback { keys: keys(&["b"]), start_ts: Timestamp(10) };
    rig.executor.write(&context(1), &rollback).await.unwrap().unwrap();
    assert_eq!(rig.prewrite("b", 20).await.unwrap(), 0);
    assert_eq!(rig.prewrite("b", 20).await.unwrap(), 0, "a repeated request is not rejected either");
    commit(&rig, &["b"], 20).await;

    let both = prewrite(&["a", "b"], 30);
    let expected = ("too many writes to key \"b\" (limit 2 per second)".to_owned(), 500);
    assert_eq!(busy(rig.executor.write(&context(1), &both).await), expected);
    let one_phase = Prewrite { commit_by: CommitBy::OnePhase, ..both.clone() };
    assert_eq!(busy(rig.executor.prewrite(&context(1), one_phase, Timestamp(u64::MAX)).await), expected);
    assert_eq!(rig.lock_on("a").await, None);
    assert_eq!(rig.executor.writes_under_way(), (0, 0));

    let mut only_locks = prewrite(&["b"], 40);
    only_locks.mutations[0].op = MutationOp::Lock;
    assert_eq!(rig.executor.write(&context(1), &only_locks).await.unwrap().errors, []);
    commit(&rig, &["b"], 40).await;
    now_ms.fetch_add(500, Ordering::SeqCst);
    assert_eq!(rig.prewrite("b", 50).await.unwrap(), 0);
    assert_eq!(rig.executor.activity().writes_limited, 2);
}

#[tokio::test]
async fn concurrent_raw_writers_of_every_kind_share_the_limit() {
    let (rig, _) = limited_to(5).await;
    let (executor, context) = (&rig.executor, &context(1));
    for space in [RawSpace::Plain, RawSpace::Encoded] {
        let key = &space.kept(Bytes::from_static(b"k"))[..];
        let swap = |expected| executor.raw_compare_and_swap(context, space, expected, raw(key, b"v"));
        assert!(!swap(Some(&b"other"[..])).await.unwrap().0, "a failed comparison is not counted");
        assert!(swap(None).await.unwrap().0);
        let expiring = [RawWrite { ttl_s: u64::from(space == RawSpace::Encoded), ..raw(key, b"v") }];
        let results = join_all((0..20).map(|_| executor.raw_write(context, space, &expiring))).await;
        assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 4);
        busy(swap(Some(&b"v"[..])).await);
        busy(executor.raw_write_in_order(context, space, &[RawWrite { key, value: None, ttl_s: 0 }]).await);
        assert_eq!(executor.raw_get(context, space, key).await.unwrap().unwrap(), "v");
    }
    assert_eq!(executor.activity().writes_limited, 2 * 18);
    let [_, writes] = executor.hot_keys();
    let writes: Vec<_> = writes.iter().map(|key| (&key.key[..], key.is_raw, key.count)).collect();
    assert_eq!(writes, [(&b"k"[..], true, 23); 2]);
}

#[tokio::test]
async fn a_transaction_counts_once_and_so_does_each_of_its_keys() {
    let (rig, _) = limited_to(0).await;
    let (executor, context) = (&rig.executor, &context(1));
    for start_ts in [10, 20, 30] {
        let with_primary = |names| Prewrite { primary: "b".into(), ..prewrite(names, start_ts) };
        executor.write(context, &with_primary(&["a", "b"][..])).await.unwrap();
        executor.write(context, &with_primary(&["c"][..])).await.unwrap();
        for names in [&["a", "b"][..], &["c"], &["a", "b"]] {
            commit(&rig, names, start_ts).await;
        }
    }
    assert_eq!(rig.prewrite("a", 25).await.unwrap(), 1);
    assert_eq!(rig.prewrite("d", 40).await.unwrap(), 0);
    let expected = ActivityTotals { txns_started: 4, txns_committed: 3, conflicts: 1, writes_limited: 0 };
    assert_eq!(executor.activity(), expected);

    let read = ReadPoint::snapshot(Timestamp(35));
    for _ in 0..3 {
        executor.get(context, &Get { key: Key::encode(b"c"), read: read.clone() }).await.unwrap().unwrap();
        executor.batch_get(context, &BatchGet { keys: keys(&["a", "c"]), read: read.clone() }).await.unwrap().unwrap();
        executor.raw_get(context, RawSpace::Plain, b"e").await.unwrap();
        executor.raw_batch_get(context, RawSpace::Plain, &["e".into(), "e".into()]).await.unwrap();
    }
    let [reads, writes] = executor.hot_keys().map(|keys| {
        keys.iter().map(|key| format!("{} {}", key.key.escape_ascii(), key.count)).collect::<Vec<_>>().join(", ")
    });
    assert_eq!((reads.as_str(), writes.as_str()), ("e 9, c 6, a 3", "a 4, b 3, c 3"));
}

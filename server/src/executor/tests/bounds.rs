//! What happens at the executor's bounds, and that work in bounded parts comes to the same as in one.
//! The bounds are set so low that each is met at once.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;

use nokv_engine::{Cf, WriteBatch};
use nokv_percolator::{BatchGet, Commit, PessimisticLock};

use super::super::{RawRange, RegionLocks, RegionScan, ResolveRegion};
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_budget_is_answered_with_the_bound() {
    let options = ExecutorOptions { write_commands_max: 1, ..Default::default() };
    let rig = Rig::start(options).await;
    rig.log.hold();
    let executor = rig.executor.clone();
    let first = tokio::spawn(async move { executor.write(&context(1), &prewrite(&["k"], 10)).await });
    rig.log.until_waited_for().await;
    let busy = rig.prewrite("h", 20).await.unwrap_err().to_string();
    assert!(busy.contains("too many pending writes on this store (limit 1 writes)"), "{busy}");
    rig.log.release();
    first.await.unwrap().unwrap();
    assert_eq!(rig.prewrite("h", 20).await.unwrap(), 0);
}

#[tokio::test]
async fn many_locks_are_resolved_in_bounded_batches() {
    let options = ExecutorOptions { resolve_keys_max: 2, ..Default::default() };
    let rig = Rig::start(options).await;
    let keys = ["a", "b", "c", "d", "e"];
    rig.executor.write(&context(1), &prewrite(&keys, 10)).await.unwrap();
    rig.prewrite("h", 11).await.unwrap();
    let before = rig.last_index(1);
    let resolve = ResolveRegion { start_ts: Timestamp(10), commit_ts: Timestamp(12) };
    rig.executor.resolve_region(&context(1), resolve, |_| true).await.unwrap().unwrap();
    assert_eq!(rig.last_index(1) - before, 3, "two, two and one");
    let scan = RegionScan { lower: Key::encode(b"a").into_encoded(), limit: 10, ..at(13) };
    let pairs = rig.executor.scan(&context(1), &scan).await.unwrap().unwrap();
    let committed: Vec<&[u8]> = pairs.iter().filter(|pair| pair.result.is_ok()).map(|pair| &pair.key[..]).collect();
    assert_eq!(committed, [b"a", b"b", b"c", b"d", b"e"]);
    assert_eq!(rig.lock_on("h").await, Some(11));
}

#[tokio::test]
async fn keys_too_long_for_one_batch_are_resolved_one_by_one() {
    let options = ExecutorOptions { resolve_bytes_max: 1, ..Default::default() };
    let rig = Rig::start(options).await;
    rig.executor.write(&context(1), &prewrite(&["a", "b", "c"], 10)).await.unwrap();
    let before = rig.last_index(1);
    let resolve = ResolveRegion { start_ts: Timestamp(10), commit_ts: Timestamp::ZERO };
    rig.executor.resolve_region(&context(1), resolve, |_| true).await.unwrap().unwrap();
    assert_eq!(rig.last_index(1) - before, 3);
    assert_eq!(rig.lock_on("b").await, None);
}

#[tokio::test]
async fn a_scan_in_steps_is_the_scan() {
    let options = ExecutorOptions { read_step_bytes: 1, ..Default::default() };
    let rig = Rig::start(options).await;
    let keys = ["a", "b", "c", "d"];
    rig.executor.write(&context(1), &prewrite(&keys, 10)).await.unwrap();
    let commit = Commit {
        keys: keys.iter().map(|key| Key::encode(key.as_bytes())).collect(),
        start_ts: Timestamp(10),
        commit_ts: Timestamp(11),
    };
    rig.executor.write(&context(1), &commit).await.unwrap().unwrap();
    for (reverse, limit, expected) in [
        (false, 10, &["a", "b", "c", "d"][..]),
        (false, 3, &["a", "b", "c"]),
        (true, 10, &["d", "c", "b", "a"]),
        (true, 2, &["d", "c"]),
        (false, 0, &[]),
    ] {
        let encoded = |key| Key::encode(key).into_encoded();
        let (lower, upper) = if reverse { (Bytes::new(), encoded(b"m")) } else { (encoded(b""), Bytes::new()) };
        let scan = RegionScan { lower, upper, limit, reverse, ..at(12) };
        let pairs = rig.executor.scan(&context(1), &scan).await.unwrap().unwrap();
        let found: Vec<&[u8]> = pairs.iter().map(|pair| &pair.key[..]).collect();
        let expected: Vec<&[u8]> = expected.iter().map(|key| key.as_bytes()).collect();
        assert_eq!(found, expected, "reverse {reverse}, limit {limit}");
    }
    for key in keys {
        rig.executor.raw_write(&context(1), RawSpace::Plain, &[raw(key.as_bytes(), b"raw")]).await.unwrap();
    }
    let range = RawRange { lower: Bytes::from_static(b"b"), limit: 2, ..Default::default() };
    let pairs = rig.executor.raw_scan(&context(1), RawSpace::Plain, &range).await.unwrap();
    assert_eq!(pairs.iter().map(|(key, _)| &key[..]).collect::<Vec<_>>(), [b"b", b"c"]);
    let upper = Bytes::from_static(b"d");
    let range = RawRange { upper, limit: 9, reverse: true, ..Default::default() };
    let pairs = rig.executor.raw_scan(&context(1), RawSpace::Plain, &range).await.unwrap();
    assert_eq!(pairs.iter().map(|(key, _)| &key[..]).collect::<Vec<_>>(), [b"c", b"b", b"a"]);
}

#[tokio::test]
async fn a_scan_that_finds_too_much_is_refused_and_never_cut_short() {
    let options = ExecutorOptions { answer_bytes_max: 20, read_step_bytes: 8, ..Default::default() };
    let rig = Rig::start(options).await;
    for key in ["a", "b", "c", "d"] {
        rig.executor.raw_write(&context(1), RawSpace::Plain, &[raw(key.as_bytes(), b"12345")]).await.unwrap();
    }
    let range = |limit| RawRange { limit, ..Default::default() };
    assert_eq!(rig.executor.raw_scan(&context(1), RawSpace::Plain, &range(3)).await.unwrap().len(), 3);
    let refused = rig.executor.raw_scan(&context(1), RawSpace::Plain, &range(4)).await.unwrap_err();
    assert!(matches!(refused, ExecuteError::AnswerTooLarge { bytes_max: 20 }), "{refused:?}");
    let keys = rig.executor.raw_scan_ranges(&context(1), RawSpace::Plain, &[range(4)], true).await.unwrap();
    assert_eq!(keys, ["a", "b", "c", "d"].map(|key| (Bytes::from(key), Bytes::new())));
}

#[tokio::test]
async fn a_lock_whose_values_exceed_a_response_locks_nothing() {
    let rig = Rig::start(ExecutorOptions { answer_bytes_max: 100, ..Default::default() }).await;
    rig.prewrite("k", 10).await.unwrap();
    let commit = Commit { keys: vec![Key::encode(b"k")], start_ts: Timestamp(10), commit_ts: Timestamp(11) };
    rig.executor.write(&context(1), &commit).await.unwrap().unwrap();
    let lock = |times: usize| PessimisticLock {
        keys: [vec![(Key::encode(b"k"), false); times], vec![(Key::encode(b"j"), false)]].concat(),
        primary: "k".into(),
        start_ts: Timestamp(20),
        ttl_ms: 3_000,
        for_update_ts: Timestamp(20),
        min_commit_ts: Timestamp::ZERO,
        returns_values: true,
        only_if_exists: false,
    };
    let executor = rig.executor.unrestricted();
    let request = || crate::executor::LockRequest::exclusive(lock(101), std::time::Duration::ZERO);
    let refused = executor.lock_keys(&context(1), request()).await.unwrap_err();
    assert!(matches!(refused, ExecuteError::AnswerTooLarge { bytes_max: 100 }), "{refused:?}");
    let locks = RegionLocks { lower: Bytes::new(), upper: Bytes::new(), max_ts: Timestamp(20), limit: 9 };
    assert!(rig.executor.scan_locks(&context(1), &locks).await.unwrap().is_empty());
    let exist = executor.lock_keys_without_values(&context(1), request()).await.unwrap().unwrap();
    assert_eq!(exist, [vec![Some(Bytes::new()); 101], vec![None]].concat());
    assert_eq!(rig.executor.scan_locks(&context(1), &locks).await.unwrap().len(), 2);
}

/// In how many turns a read is done; in between others of the thread can run.
async fn turns_of<T>(read: impl Future<Output = T>) -> (T, usize) {
    let mut read = pin!(read);
    let mut turns = 0;
    let read = poll_fn(|cx| {
        turns += 1;
        read.as_mut().poll(cx)
    })
    .await;
    (read, turns)
}

/// A store in which these keys were deleted at 11.
async fn with_deleted(keys: &[Key]) -> Rig {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let delete = |key: &Key| Mutation {
        key: key.clone(),
        op: MutationOp::Delete,
        assertion: Default::default(),
        guard: Default::default(),
    };
    let deletes = Prewrite { mutations: keys.iter().map(delete).collect(), ..prewrite(&["0000"], 10) };
    rig.executor.write(&context(1), &deletes).await.unwrap();
    let commit = Commit { keys: keys.to_vec(), start_ts: Timestamp(10), commit_ts: Timestamp(11) };
    rig.executor.write(&context(1), &commit).await.unwrap().unwrap();
    rig
}

#[tokio::test]
async fn a_read_that_finds_nothing_lets_others_run() {
    let keys: Vec<Key> = (0..5_000).map(|number| Key::encode(format!("{number:04}").as_bytes())).collect();
    for reverse in [false, true] {
        let rig = with_deleted(&keys).await;
        let (lower, upper) = (Key::encode(b"").into_encoded(), Key::encode(b"m").into_encoded());
        let scan = RegionScan { lower, upper, limit: 10, reverse, ..at(12) };
        let (pairs, turns) = turns_of(rig.executor.scan(&context(1), &scan)).await;
        assert!(pairs.unwrap().unwrap().is_empty());
        assert!(turns >= 4, "{turns} turns, reverse {reverse}");
        let (pairs, turns) = turns_of(rig.executor.scan(&context(1), &scan)).await;
        assert!(pairs.unwrap().unwrap().is_empty());
        assert!(turns < 4, "{turns} turns for what the first scan has passed, reverse {reverse}");
    }
    let rig = with_deleted(&keys).await;
    let get = BatchGet { keys, read: ReadPoint::snapshot(Timestamp(12)) };
    let (pairs, turns) = turns_of(rig.executor.batch_get(&context(1), &get)).await;
    assert!(pairs.unwrap().unwrap().is_empty());
    assert!(turns >= 30, "{turns} turns");
}

#[tokio::test]
async fn locks_count_with_all_the_keys_that_they_name() {
    let options = ExecutorOptions { answer_bytes_max: 100_000, ..Default::default() };
    let rig = Rig::start(options).await;
    let names: Vec<String> = (0..20).map(|number| format!("{number:02}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let long_primary = Prewrite { primary: vec![b'p'; 10_000].into(), ..prewrite(&names, 10) };
    rig.executor.write(&context(1), &long_primary).await.unwrap();
    let secondaries = vec![Bytes::from_static(b"secondary"); 3_000];
    let many = Prewrite { commit_by: CommitBy::Async { secondaries }, ..prewrite(&["k"], 10) };
    rig.executor.write(&context(1), &many).await.unwrap();

    let too_large = |error: ExecuteError| matches!(error, ExecuteError::AnswerTooLarge { bytes_max: 100_000 });
    let from = |name: &str, limit| RegionScan { lower: Key::encode(name.as_bytes()).into_encoded(), limit, ..at(12) };
    assert_eq!(rig.executor.scan(&context(1), &from("0", 5)).await.unwrap().unwrap().len(), 5);
    assert!(too_large(rig.executor.scan(&context(1), &from("0", 20)).await.unwrap_err()));
    assert!(too_large(rig.executor.scan(&context(1), &from("k", 1)).await.unwrap_err()));
    let keys = names.iter().map(|name| Key::encode(name.as_bytes())).collect();
    let get = BatchGet { keys, read: ReadPoint::snapshot(Timestamp(12)) };
    assert!(too_large(rig.executor.batch_get(&context(1), &get).await.unwrap_err()));
    let locks = |limit| RegionLocks { lower: Bytes::new(), upper: Bytes::new(), max_ts: Timestamp(12), limit };
    assert_eq!(rig.executor.scan_locks(&context(1), &locks(5)).await.unwrap().len(), 5);
    assert!(too_large(rig.executor.scan_locks(&context(1), &locks(20)).await.unwrap_err()));
}

#[tokio::test]
async fn a_record_that_cannot_be_read_is_reported_to_the_node() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let mut garbage = WriteBatch::new();
    garbage.put(Cf::Lock, Key::encode(b"k").as_encoded(), b"no lock");
    rig.write_directly(&garbage);
    assert_eq!(rig.failures.load(Ordering::SeqCst), 0);
    let error = rig.prewrite("k", 10).await.unwrap_err();
    assert!(matches!(error, ExecuteError::Machine(_)), "{error:?}");
    assert_eq!(rig.failures.load(Ordering::SeqCst), 1);
}

fn at(version: u64) -> RegionScan {
    RegionScan { read: ReadPoint::snapshot(Timestamp(version)), ..Default::default() }
}

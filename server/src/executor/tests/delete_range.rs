//! A range deletion beside transactions: its order with their commands, and the outcomes that it keeps.
//! Also the reads of a record whose value an earlier release has lost.

use std::pin::pin;

use futures_util::FutureExt as _;
use nokv_engine::{Cf, Cursor as _, KeyRange, ReadView as _, WriteBatch, WriteOp};
use nokv_percolator::{BatchGet, BatchRollback, CheckSecondaryLocks, KeyError, SecondaryLocks, WriteKind, WriteRecord};
use nokv_proto::nokvpb::restore_step_request::Step;
use nokv_proto::nokvpb::{RestoreMapping, RestoreRange, RestoreStepRequest};
use nokv_proto::version::Version;

use super::*;
use crate::executor::erasure::Erasure;
use crate::executor::{DoomedRange, RangeKind, RegionScan};

const LARGE: &[u8] = &[7; 300];
const ALL: DoomedRange = DoomedRange { lower: Bytes::new(), upper: Bytes::new(), kind: RangeKind::Transactional };

fn key(name: &str) -> Key {
    Key::encode(name.as_bytes())
}

fn large(name: &str, start_ts: u64) -> Prewrite {
    let mut command = prewrite(&[name], start_ts);
    command.mutations[0].op = MutationOp::Put(LARGE.into());
    command
}

fn commit(name: &str, start_ts: u64) -> Commit {
    Commit { keys: vec![key(name)], start_ts: Timestamp(start_ts), commit_ts: Timestamp(start_ts + 1) }
}

fn get(name: &str) -> Get {
    Get { key: key(name), read: ReadPoint::snapshot(Timestamp(1 << 30)) }
}

async fn lock(rig: &Rig, command: &Prewrite) {
    assert_eq!(rig.executor.write(&context(1), command).await.unwrap().errors, []);
}

async fn put(rig: &Rig, name: &str, start_ts: u64) {
    lock(rig, &large(name, start_ts)).await;
    rig.executor.write(&context(1), &commit(name, start_ts)).await.unwrap().unwrap();
}

async fn is_gone(rig: &Rig, name: &str) -> bool {
    matches!(rig.executor.get(&context(1), &get(name)).await, Ok(Ok(None)))
}

async fn status(rig: &Rig, name: &str, start_ts: u64) -> SecondaryLocks {
    let command = CheckSecondaryLocks { keys: vec![key(name)], start_ts: Timestamp(start_ts) };
    rig.executor.write(&context(1), &command).await.unwrap()
}

fn count(engine: &MemoryEngine, cf: Cf) -> usize {
    let (view, mut count) = (engine.view(), 0);
    let mut cursor = view.cursor(cf, KeyRange::ALL).unwrap();
    cursor.seek_to_first().unwrap();
    while cursor.key().is_some() {
        count += 1;
        cursor.next().unwrap();
    }
    count
}

/// Begins `second` while `first` is proposed and not applied.
pub(super) async fn overlap<A: Future, B: Future>(rig: &Rig, first: A, second: B) -> (A::Output, B::Output) {
    rig.log.hold();
    let second = async {
        rig.log.until_waited_for().await;
        let mut second = pin!(second);
        let at_once = second.as_mut().now_or_never();
        rig.log.release();
        if let Some(output) = at_once { output } else { second.await }
    };
    tokio::join!(first, second)
}

/// For each race, whether it has ended as if one side had run after the other.
async fn races() -> [bool; 3] {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let (executor, at) = (&rig.executor, &context(1));
    lock(&rig, &large("a", 10)).await;
    let (deleted, committed) =
        overlap(&rig, executor.delete_range(at, &ALL), executor.write(at, &commit("a", 10))).await;
    assert_eq!((deleted.unwrap(), committed.unwrap()), ((), Ok(())));
    let commit_behind = is_gone(&rig, "a").await;

    put(&rig, "b", 20).await;
    overlap(&rig, lock(&rig, &large("c", 30)), executor.delete_range(at, &ALL)).await.1.unwrap();
    executor.write(at, &commit("c", 30)).await.unwrap().unwrap();
    let prewrite_ahead = is_gone(&rig, "c").await;

    let all = DoomedRange { kind: RangeKind::Raw(RawSpace::Plain), ..ALL };
    executor.raw_write(at, RawSpace::Plain, &[raw(b"d", b"1")]).await.unwrap();
    let swap = executor.raw_compare_and_swap(at, RawSpace::Plain, Some(b"1"), raw(b"d", b"2"));
    let swapped = overlap(&rig, executor.delete_range(at, &all), swap).await.1.unwrap();
    [commit_behind, prewrite_ahead, swapped == (false, None)]
}

#[tokio::test]
async fn a_deletion_is_ordered_with_commits_prewrites_and_swaps() {
    assert_eq!(races().await, [true; 3]);
}

#[tokio::test]
async fn a_range_latch_holds_up_only_its_own_keys() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let latch = |from, to| rig.executor.latch_range(RegionId(1), key(from).into_encoded(), key(to).into_encoded());
    let held = latch("b", "d").await.unwrap();
    let (mut inside, mut overlapping) = (pin!(put(&rig, "b", 10)), pin!(latch("c", "d")));
    assert!(inside.as_mut().now_or_never().is_none() && overlapping.as_mut().now_or_never().is_none());
    put(&rig, "d", 10).await;
    latch("a", "b").await.unwrap();
    assert_eq!(rig.lock_on("b").await, None);
    drop(held);
    inside.await;
    overlapping.await.unwrap();
}

/// For transactions in each state, whether they are in it still after their keys were deleted.
async fn outcomes(by_restore: bool) -> [bool; 5] {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let (executor, at) = (&rig.executor, &context(1));
    put(&rig, "a", 10).await;
    executor.write(at, &BatchRollback { keys: vec![key("b")], start_ts: Timestamp(20) }).await.unwrap().unwrap();
    lock(&rig, &large("c", 30)).await;
    lock(&rig, &Prewrite { commit_by: CommitBy::Async { secondaries: vec!["z".into()] }, ..large("d", 40) }).await;
    put(&rig, "e", 50).await;
    if by_restore {
        clear_for_restore(&rig).await;
    } else {
        executor.delete_range(at, &ALL).await.unwrap();
    }
    let late = executor.write(at, &large("b", 20)).await.unwrap();
    let kept = [
        status(&rig, "a", 10).await == SecondaryLocks::Committed(Timestamp(11)),
        matches!(late.errors[..], [KeyError::WriteConflict { .. }]),
        executor.write(at, &commit("c", 30)).await.unwrap().is_ok(),
        matches!(status(&rig, "d", 40).await, SecondaryLocks::AllLocked(_)),
        executor.write(at, &large("e", 50)).await.unwrap().commit_ts == Timestamp(51),
    ];
    assert!(is_gone(&rig, "a").await && is_gone(&rig, "c").await && is_gone(&rig, "d").await);
    kept
}

async fn clear_for_restore(rig: &Rig) {
    rig.raftstore.cluster_version().assume(Version::CURRENT);
    let steps = crate::restore::RestoreSteps::new(rig.executor.clone(), Default::default());
    for step in [Step::Mark, Step::Clear, Step::Unmark] {
        let (ranges, mapping) =
            (vec![RestoreRange::default()], Some(RestoreMapping { txn: true, ..Default::default() }));
        let request = RestoreStepRequest { step: step.into(), restore: 7, ranges, mapping, ..Default::default() };
        assert_eq!(steps.step(&request).await.unavailable, "");
    }
}

#[tokio::test]
async fn neither_a_deletion_nor_a_restore_changes_the_outcome_of_a_transaction() {
    assert_eq!([outcomes(false).await, outcomes(true).await], [[true; 5]; 2]);
}

#[cfg(feature = "failpoints")]
#[tokio::test]
async fn planted_mistakes_are_found() {
    use crate::executor::range_failpoints::{DELETE_RANGE_UNORDERED, DELETE_UNRESOLVED_PRIMARIES};

    nokv_engine::failpoint::set(Some(DELETE_RANGE_UNORDERED));
    assert_eq!(races().await, [false; 3]);
    nokv_engine::failpoint::set(Some(DELETE_UNRESOLVED_PRIMARIES));
    assert_eq!([outcomes(false).await, outcomes(true).await], [[false; 5]; 2]);
    nokv_engine::failpoint::set(None);
}

#[tokio::test]
async fn nothing_stays_below_the_safe_point_and_a_repeated_deletion_writes_nothing() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    put(&rig, "a", 10).await;
    put(&rig, "b", 20).await;
    rig.executor.raise_safe_point(&context(2), Timestamp(21)).await.unwrap();
    rig.executor.delete_range(&context(1), &ALL).await.unwrap();
    assert_eq!([Cf::Write, Cf::Default].map(|cf| count(rig.raftstore.engine(), cf)), [1, 0]);
    rig.log.hold();
    rig.executor.delete_range(&context(1), &ALL).await.unwrap();
}

#[tokio::test]
async fn a_large_range_goes_in_bounded_batches_that_never_show_an_older_value() {
    // Long keys make many batches of few records. One key has too many versions for a batch.
    let (engine, mut all) = (MemoryEngine::new(), WriteBatch::new());
    let versions = |number| if number == 70 { 400 } else { 2 };
    let keys: Vec<(String, u64)> = (0..200).map(|number| (format!("{number:04000}"), versions(number))).collect();
    for (name, versions) in &keys {
        for start_ts in (1..=*versions).map(|version| Timestamp(2 * version)) {
            let record = WriteRecord::commit(WriteKind::Put, start_ts, None);
            all.put(Cf::Write, &key(name).append_ts(start_ts.next()), &record.encode());
            all.put(Cf::Default, &key(name).append_ts(start_ts), LARGE);
        }
    }
    engine.write(&all, false).unwrap();
    let (view, mut left) = (engine.view(), keys.clone());
    let mut erasure = Erasure::new(&view, KeyRange::ALL, Timestamp(4)..=Timestamp::MAX);
    while let Some(batch) = erasure.next_batch().await.unwrap() {
        assert!(batch.encoded_bytes() < 600 << 10);
        engine.write(&batch, false).unwrap();
        left.retain(|(name, versions)| {
            let found = get(name).execute(&engine.view()).unwrap().unwrap();
            found.inspect(|found| assert_eq!(found.commit_ts.0, 2 * versions + 1)).is_some()
        });
    }
    assert_eq!((left.len(), count(&engine, Cf::Default), count(&engine, Cf::Write)), (0, 0, 199 + 399));
    assert!(
        Erasure::new(&engine.view(), KeyRange::ALL, Timestamp(4)..=Timestamp::MAX)
            .next_batch()
            .await
            .unwrap()
            .is_none()
    );
}

#[tokio::test]
async fn a_missing_value_fails_its_readers_and_not_the_node() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let (executor, at, mut loss) = (&rig.executor, &context(1), WriteBatch::new());
    put(&rig, "a", 10).await;
    put(&rig, "b", 10).await;
    loss.delete(Cf::Default, &key("b").append_ts(Timestamp(10)));
    rig.write_directly(&loss);
    let check = |error: ExecuteError| {
        assert!(error.to_string().contains("Missing values"), "{error}");
        assert_eq!((rig.raftstore.inconsistent_regions(), rig.failures.load(Ordering::SeqCst)), (vec![RegionId(1)], 0));
        rig.raftstore.digests().set_missing_values(RegionId(1), false);
    };
    let scan = RegionScan { limit: 10, read: get("b").read, ..RegionScan::default() };
    check(executor.get(at, &get("b")).await.unwrap_err());
    check(executor.batch_get(at, &BatchGet { keys: vec![key("b")], read: get("b").read }).await.unwrap_err());
    check(executor.scan(at, &scan).await.unwrap_err());
    executor.delete_range(at, &DoomedRange { lower: key("b").into_encoded(), ..ALL }).await.unwrap();
    assert!(is_gone(&rig, "b").await && executor.scan(at, &scan).await.is_ok());
}

#[tokio::test]
async fn records_and_locks_far_ahead_of_the_clock_no_longer_block_their_keys() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    put(&rig, "a", 1_000).await;
    lock(&rig, &large("b", 1_000)).await;
    let view = rig.raftstore.engine().view();
    let batch = Erasure::new(&view, KeyRange::ALL, Timestamp::ZERO..=Timestamp(999)).next_batch().await.unwrap();
    rig.write_directly(&batch.unwrap());
    put(&rig, "a", 10).await;
    put(&rig, "b", 10).await;
}

#[tokio::test]
async fn feeds_learn_of_the_deletion_of_a_key_that_has_only_a_lock() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    lock(&rig, &prewrite(&["b"], 10)).await;
    let (view, locked, end) = (rig.raftstore.engine().view(), key("b"), key("c"));
    for range in [KeyRange::ALL, KeyRange::new(locked.as_encoded(), end.as_encoded())] {
        let batch = Erasure::new(&view, range, Timestamp::ZERO..=Timestamp::MAX).next_batch().await.unwrap().unwrap();
        assert!(batch.ops().flatten().any(|op| match op {
            WriteOp::DeleteRange { cf: Cf::Write, start, end } =>
                KeyRange::new(start, end).contains(locked.as_encoded()),
            _ => false,
        }));
    }
}

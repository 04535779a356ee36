//! A command sees every earlier write of its keys, whatever becomes of the request that asked for that.
//! If it did not, the second prewrite would not see the first one's lock, and both would succeed.

use std::time::Duration;

use nokv_raftstore::RegionError;

use super::delete_range::overlap;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_write_of_a_request_that_is_given_up_is_seen_by_the_next() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    rig.log.hold();
    let executor = rig.executor.clone();
    let first = tokio::spawn(async move { executor.write(&context(1), &prewrite(&["k"], 10)).await });
    rig.log.until_waited_for().await;
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    assert_eq!(rig.executor.writes_under_way().0, 1, "the write itself goes on, and counts");

    let executor = rig.executor.clone();
    let second = tokio::spawn(async move { executor.write(&context(1), &prewrite(&["k"], 20)).await });
    while rig.executor.writes_under_way().0 < 2 {
        tokio::task::yield_now().await;
    }
    rig.log.release();
    let errors = second.await.unwrap().unwrap().errors;
    assert!(
        matches!(&errors[..], [nokv_percolator::KeyError::Locked(lock)] if lock.start_ts.0 == 10),
        "the second must meet the first one's lock: {errors:?}"
    );
    assert_eq!(rig.lock_on("k").await, Some(10));
    // The first write's effects are known before its count goes: the second may have been answered in between.
    while rig.executor.writes_under_way() != (0, 0) {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_takes_too_long_is_answered_as_unknown_and_goes_on() {
    let options = ExecutorOptions { write_wait_max: Duration::from_millis(20), ..Default::default() };
    let rig = Rig::start(options).await;
    rig.log.hold();
    let late = rig.prewrite("k", 10).await.unwrap_err();
    assert!(matches!(late, ExecuteError::Region(RegionError::StaleCommand)), "{late:?}");
    rig.log.release();
    while rig.executor.writes_under_way().0 > 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(rig.lock_on("k").await, Some(10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_latches_ends_with_a_reason() {
    let options = ExecutorOptions { latch_wait_max: Duration::from_millis(20), ..Default::default() };
    let rig = Rig::start(options).await;
    rig.log.hold();
    let executor = rig.executor.clone();
    let first = tokio::spawn(async move { executor.write(&context(1), &prewrite(&["k"], 10)).await });
    rig.log.until_waited_for().await;
    let busy = rig.prewrite("k", 20).await.unwrap_err().to_string();
    assert!(busy.contains("same keys"), "{busy}");
    rig.log.release();
    assert!(first.await.unwrap().unwrap().errors.is_empty());
}

#[tokio::test]
async fn a_swap_is_ordered_with_raw_writes_that_take_no_latch() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let (executor, at) = (&rig.executor, &context(1));
    for space in [RawSpace::Plain, RawSpace::Encoded] {
        let kept = space.kept(Bytes::from_static(b"k"));
        let key = &kept[..];
        for value in [Some(&b"written"[..]), None] {
            // A batch may name a key twice.
            let writes = [RawWrite { key, value, ttl_s: 0 }; 2];
            executor.raw_write(at, space, &[raw(key, b"old")]).await.unwrap();
            let swap = executor.raw_compare_and_swap(at, space, Some(b"old"), raw(key, b"swapped"));
            let (written, swapped) = overlap(&rig, executor.raw_write(at, space, &writes), swap).await;
            written.unwrap();
            assert_eq!(swapped.unwrap(), (false, value.map(Bytes::copy_from_slice)));

            let swap = executor.raw_compare_and_swap(at, space, value, raw(key, b"swapped"));
            let (swapped, written) = overlap(&rig, swap, executor.raw_write(at, space, &writes)).await;
            written.unwrap();
            assert!(swapped.unwrap().0);
            assert_eq!(executor.raw_get(at, space, key).await.unwrap().as_deref(), value);
        }
    }
}

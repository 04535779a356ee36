//! Commands that read a key and leave no lock on it: they count as reads, and contribute no commit timestamp.
//! The oracle's timestamps begin at 100.

use nokv_percolator::{CheckTxnStatus, KeyError, PessimisticLock};

use super::in_memory_locks::{commit, with_oracle};
use super::*;

fn check_absent(key: &str, start_ts: u64, commit_by: CommitBy) -> Prewrite {
    let mut command = Prewrite { commit_by, primary: "primary".into(), ..prewrite(&[key], start_ts) };
    command.mutations[0].op = MutationOp::CheckNotExists;
    command
}

fn lock_if_exists(key: &'static str, for_update_ts: Timestamp) -> PessimisticLock {
    PessimisticLock {
        keys: vec![(Key::encode(key.as_bytes()), false)],
        primary: key.into(),
        start_ts: Timestamp(5),
        ttl_ms: 3_000,
        for_update_ts,
        min_commit_ts: Timestamp::ZERO,
        returns_values: true,
        only_if_exists: true,
    }
}

fn status(current_ts: Timestamp) -> CheckTxnStatus {
    CheckTxnStatus {
        primary: Key::encode(b"c"),
        lock_ts: Timestamp(5),
        caller_start_ts: Timestamp::ZERO,
        current_ts,
        rollback_if_not_exist: true,
        verify_is_primary: true,
        force_sync_commit: false,
        resolving_pessimistic_lock: false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_commits_below_a_read_that_left_no_lock() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    let (executor, at) = (&rig.executor, context(1));
    let found = executor.lock_keys(&at, &lock_if_exists("a", Timestamp(500)), Duration::ZERO).await.unwrap();
    assert_eq!(found, Ok(vec![None]));
    assert_eq!(commit(executor, "a", 10, 0).await.commit_ts.0, 501);
    let checked = executor.prewrite(&at, check_absent("b", 600, CommitBy::TwoPhases), Timestamp::ZERO).await.unwrap();
    assert_eq!(checked.errors, []);
    assert_eq!(commit(executor, "b", 11, 0).await.commit_ts.0, 601);
    executor.unrestricted().check_txn_status(&at, &status(Timestamp(700)), true).await.unwrap().unwrap();
    assert_eq!(commit(executor, "c", 12, 0).await.commit_ts.0, 701);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn such_a_read_in_the_future_drives_no_commit_there() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    let (executor, at, ahead) = (&rig.executor, context(1), Timestamp::compose(3_600_000, 0));
    let found = executor.lock_keys(&at, &lock_if_exists("a", ahead), Duration::ZERO).await.unwrap();
    assert!(matches!(found, Err(KeyError::NotGivenOut { .. })), "{found:?}");
    let checked = executor.prewrite(&at, check_absent("a", ahead.0, CommitBy::TwoPhases), Timestamp::ZERO).await;
    assert!(matches!(checked.unwrap().errors[..], [KeyError::NotGivenOut { .. }]));
    executor.unrestricted().check_txn_status(&at, &status(ahead), true).await.unwrap().unwrap();
    assert!(commit(executor, "a", 10, 0).await.commit_ts.0 < 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_neither_raises_the_bound_of_an_async_commit_nor_makes_it_fall_back() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    rig.executor.commit_order.raise_max_ts(Timestamp(500));
    for (asked, max_commit_ts, expected) in [(0, 0, 11), (20, 0, 20), (20, 30, 20)] {
        let command = check_absent("a", 10, CommitBy::Async { secondaries: Vec::new() });
        let command = Prewrite { min_commit_ts: Timestamp(asked), ..command };
        let reply = rig.executor.prewrite(&context(1), command, Timestamp(max_commit_ts)).await.unwrap();
        assert_eq!((reply.errors, reply.min_commit_ts.0), (Vec::new(), expected));
    }
}

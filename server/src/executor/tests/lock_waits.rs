//! Deadlocks that lead over other stores: somebody else sees the circle, and one of its transactions is refused where
//! it waits.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use nokv_percolator::{Key, KeyError, PessimisticLock, Timestamp, WaitFor};

use super::*;
use crate::executor::DeadlockDetector;
use crate::response_memory::{Growing, ResponseMemory, Within};

/// Knows of a wait at another store: that of transaction 10 for transaction 20.
struct Elsewhere;

impl DeadlockDetector for Elsewhere {
    fn report(&self, mut waits: Vec<WaitFor>) -> BoxFuture<'_, Vec<Vec<WaitFor>>> {
        waits.push(WaitFor { txn: Timestamp(10), holder: Timestamp(20), key: Bytes::from_static(b"there") });
        Box::pin(std::future::ready(WaitFor::find_circle(&waits, Timestamp(20)).into_iter().collect()))
    }
}

fn lock(start_ts: u64) -> PessimisticLock {
    PessimisticLock {
        keys: vec![(Key::encode(b"k"), false)],
        primary: Bytes::from_static(b"k"),
        start_ts: Timestamp(start_ts),
        ttl_ms: 3_000,
        for_update_ts: Timestamp(start_ts),
        min_commit_ts: Timestamp::ZERO,
        returns_values: false,
        only_if_exists: false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_waits_in_a_circle_over_other_stores_is_refused() {
    let mut rig = Rig::start(ExecutorOptions::default()).await;
    rig.executor = rig.executor.clone().with_deadlock_detector(Arc::new(Elsewhere));
    let looking = tokio::spawn(rig.executor.clone().refuse_deadlocks());
    let long = Duration::from_secs(3_600);
    assert!(rig.executor.lock_keys(&context(1), &lock(10), long).await.unwrap().is_ok());
    let refused = rig.executor.lock_keys(&context(1), &lock(20), long).await.unwrap().unwrap_err();
    let KeyError::Deadlock { lock, chain } = refused else { panic!("{refused:?}") };
    let chain: Vec<_> = chain.iter().map(|wait| (wait.txn.0, wait.holder.0)).collect();
    assert_eq!((lock.start_ts.0, &chain[..]), (10, &[(20, 10), (10, 20)][..]));
    assert!(rig.executor.lock_waits().is_empty());
    looking.abort();
    // It holds the store.
    assert!(looking.await.unwrap_err().is_cancelled());
}

#[tokio::test]
async fn a_request_that_waits_for_a_lock_leaves_response_memory_to_others() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let (long, context) = (Duration::from_secs(3_600), context(1));
    assert!(rig.executor.lock_keys(&context, &lock(10), long).await.unwrap().is_ok());
    let wait = async |start_ts| {
        rig.executor.lock_keys(&context, &PessimisticLock { returns_values: true, ..lock(start_ts) }, long).await
    };
    let both_wait = async {
        while rig.executor.lock_waits().len() < 2 {
            tokio::task::yield_now().await;
        }
    };
    let requests = async {
        // From here on, only one response at a time may be built.
        let mut unfinished = [Growing::new(usize::MAX), Growing::new(usize::MAX)];
        unfinished.iter_mut().for_each(|response| response.add(1, 60_000).unwrap());
        tokio::select! {
            ended = wait(20) => panic!("{ended:?}"),
            ended = wait(30) => panic!("{ended:?}"),
            outcome = tokio::time::timeout(Duration::from_secs(60), both_wait) => outcome.unwrap(),
        }
    };
    Within::new(Some(ResponseMemory::new(200_000).connection(None)), Box::pin(requests)).await;
}

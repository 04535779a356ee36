//! How far a client may raise the safe point: as far as the cluster agrees, and by the clock from which transactions
//! have their timestamps, whatever this machine's clock shows.

use std::sync::Arc;

use futures_util::future::{BoxFuture, ready};
use nokv_client::{OracleError, TimestampOracle};
use nokv_engine::MemoryEngine;
use nokv_percolator::{Get, Key, ReadPoint, Timestamp};

use super::super::{Executor, SafePointKeeper, SafePointRefusal};
use super::context;
use super::{ExecutorOptions, Rig};

/// What this machine's clock shows, in milliseconds.
const CLOCK_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;

/// Always the same present; zero = unavailable.
struct Present(Timestamp);

impl TimestampOracle for Present {
    fn timestamps(&self, _count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        let unavailable = || OracleError::Unavailable("down".to_owned());
        Box::pin(ready((!self.0.is_zero()).then_some(self.0).ok_or_else(unavailable)))
    }
}

/// Agrees up to a named snapshot.
struct HeldAt(Timestamp);

impl SafePointKeeper for HeldAt {
    fn agree(&self, target: Timestamp) -> BoxFuture<'_, Result<(), SafePointRefusal>> {
        let refusal = SafePointRefusal::Held { asked: target, held_at: self.0 };
        Box::pin(ready(if target <= self.0 { Ok(()) } else { Err(refusal) }))
    }
}

fn at(ms: u64) -> Timestamp {
    Timestamp::compose(ms, 0)
}

async fn raise(executor: &Executor<MemoryEngine>, safe_point: Timestamp) -> Result<(), SafePointRefusal> {
    executor.accept_safe_point(&context(1), safe_point, CLOCK_MS).await.unwrap()
}

#[tokio::test]
async fn the_present_is_that_of_timestamps_and_not_of_this_machine() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    // The timestamp server's clock was an hour ahead, and its timestamps go on from there.
    let ahead = rig.executor.clone().with_oracle(Arc::new(Present(at(CLOCK_MS + HOUR_MS))));
    let safe_point = at(CLOCK_MS + HOUR_MS - 600_000);
    assert_eq!(raise(&ahead, safe_point).await, Ok(()));
    assert_eq!(rig.executor.safe_point(), safe_point);
    let future = at(CLOCK_MS + HOUR_MS + 1);
    assert_eq!(raise(&ahead, future).await, Err(SafePointRefusal::Ahead { asked: future }));
    // It was an hour behind: what this machine takes for the past is the future of all transactions.
    let behind = rig.executor.clone().with_oracle(Arc::new(Present(at(CLOCK_MS - HOUR_MS))));
    assert_eq!(raise(&behind, at(1)).await, Ok(()), "what was agreed once stays so");
    let unavailable = rig.executor.clone().with_oracle(Arc::new(Present(Timestamp::ZERO)));
    assert!(matches!(raise(&unavailable, at(CLOCK_MS + HOUR_MS)).await, Err(SafePointRefusal::NotKnown(_))));
}

#[tokio::test]
async fn without_a_source_of_timestamps_what_was_read_shows_the_present() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let later = at(CLOCK_MS + HOUR_MS);
    assert_eq!(raise(&rig.executor, later).await, Err(SafePointRefusal::Ahead { asked: later }));
    let read = Get { key: Key::encode(b"a"), read: ReadPoint::snapshot(later) };
    rig.executor.get(&context(1), &read).await.unwrap().unwrap();
    assert_eq!(raise(&rig.executor, later).await, Ok(()));
    assert_eq!(raise(&rig.executor, Timestamp::MAX).await, Err(SafePointRefusal::Ahead { asked: Timestamp::MAX }));
}

#[tokio::test]
async fn nobody_goes_past_what_the_cluster_holds() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let executor = rig.executor.clone().with_safe_point_keeper(Arc::new(HeldAt(at(500))));
    let refused = raise(&executor, at(501)).await;
    assert_eq!(refused, Err(SafePointRefusal::Held { asked: at(501), held_at: at(500) }));
    assert_eq!(executor.safe_point(), Timestamp::ZERO);
    assert_eq!(raise(&executor, at(500)).await, Ok(()));
    assert_eq!(executor.safe_point(), at(500));
}

#[tokio::test]
async fn a_store_lists_no_idle_replica_until_its_disk_is_accepted() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let mut executor = rig.executor.clone();
    executor = executor.with_histories(true);
    assert!(executor.idle_without_locks(at(1)).await.unwrap().is_empty());
    assert!(executor.accept_store_safe_point(at(1), CLOCK_MS).await.unwrap().unwrap().is_empty());
    assert_eq!(executor.safe_point(), Timestamp::ZERO);
    executor.old_disk_check().conclude(None);
    executor.accept_store_safe_point(at(1), CLOCK_MS).await.unwrap().unwrap();
    assert_eq!(executor.safe_point(), at(1));
}

//! The reads of NoKV's Go client. It resolves no lock by itself, its `Scan` cannot show one to the program, and its
//! Redis gateway takes a lock in a `BatchGet` for an empty value. So the store waits for locks, and resolves them.

use std::time::Duration;

use nokv_engine::{Engine, failpoint};
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, GetRequest, GetResponse, KvPair, LockInfo, ScanRequest, ScanResponse,
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::executor::Authorized;
use crate::executor::commit_failpoints::CUT_PAGE_AT_LOCK;
use crate::service::handlers::txn_read;

/// How long a read waits for locks: longer than the usual time to live of 3 seconds.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(4);
/// How long it tries to resolve them before it reads again, and the pause after a failure.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);

/// At a timestamp it returns a lock at once: that is how a program obtains one.
pub(super) async fn get<E: Engine>(executor: Authorized<'_, E>, request: GetRequest) -> Result<GetResponse, Status> {
    if request.version != u64::MAX {
        return txn_read::get(executor, request).await;
    }
    let locks = |response: &GetResponse| response.error.iter().filter_map(|error| error.locked.clone()).collect();
    past_locks(
        executor,
        request.version,
        |version| txn_read::get(executor, GetRequest { version, ..request.clone() }),
        locks,
    )
    .await
}

pub(super) async fn batch_get<E: Engine>(
    executor: Authorized<'_, E>,
    request: BatchGetRequest,
) -> Result<BatchGetResponse, Status> {
    let read = |version| txn_read::batch_get(executor, BatchGetRequest { version, ..request.clone() });
    past_locks(executor, request.version, read, |response| locks_of(&response.pairs)).await
}

pub(super) async fn scan<E: Engine>(executor: Authorized<'_, E>, request: ScanRequest) -> Result<ScanResponse, Status> {
    let read = |version| txn_read::scan(executor, ScanRequest { version, ..request.clone() });
    if failpoint::is_on(CUT_PAGE_AT_LOCK) {
        let mut response = read(request.version).await?;
        response.pairs.truncate(response.pairs.iter().take_while(|pair| pair.error.is_none()).count().max(1));
        return Ok(response);
    }
    past_locks(executor, request.version, read, |response| locks_of(&response.pairs)).await
}

fn locks_of(pairs: &[KvPair]) -> Vec<LockInfo> {
    pairs.iter().filter_map(|pair| pair.error.as_ref()?.locked.clone()).collect()
}

/// Repeats `read` until it meets no lock. A response that still has one is returned when the time is over.
async fn past_locks<E: Engine, A, F: Future<Output = Result<A, Status>>>(
    executor: Authorized<'_, E>,
    mut version: u64,
    read: impl Fn(u64) -> F,
    locks_in: fn(&A) -> Vec<LockInfo>,
) -> Result<A, Status> {
    let began = Instant::now();
    loop {
        let response = read(version).await?;
        let (locks, left) = (locks_in(&response), LOCK_WAIT_MAX.saturating_sub(began.elapsed()));
        // By the cluster's clock, the lock of a counter has expired when it is written.
        let can_wait = !left.is_zero() && locks.iter().all(|lock| executor.orders_commit(Timestamp(lock.lock_version)));
        if let Some(client) = executor.client().filter(|_| can_wait && !locks.is_empty()) {
            // It must not hold memory for responses while it waits.
            drop(response);
            if version == u64::MAX {
                // Transactions that begin from now on must not stop it again.
                version = executor.new_timestamp().await.map_or(version, |now| now.0);
            }
            // Whatever fails, the lock may be gone by then.
            if client.with_deadline(left.min(LOOK_AGAIN_AFTER)).finish_locks(locks).await.is_err() {
                sleep(PAUSE).await;
            }
            continue;
        }
        if version == u64::MAX {
            // Now the read lies below the timestamps that its caller takes next.
            executor.timestamp_reads().await;
        }
        return Ok(response);
    }
}

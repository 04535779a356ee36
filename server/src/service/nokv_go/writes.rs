//! The writes of NoKV's Go client. It allocates its commit timestamp before it locks, sends that one to every region,
//! and neither retries nor rolls back a failed commit. So the stores choose for it: see `later_commit.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_engine::Engine;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::kvrpcpb::{
    CommitRequest, CommitResponse, KeyError, LockInfo, PrewriteRequest, PrewriteResponse, ResolveLockRequest,
    ResolveLockResponse,
};
use tokio::time::timeout;
use tonic::Status;

use crate::executor::Authorized;
use crate::service::handlers::answer::answer;
use crate::service::handlers::context::request_context;
use crate::service::handlers::region_error::KeySpace;
use crate::service::handlers::{key_error, prewrite, txn_write};

/// How long a prewrite spends on resolving conflicting locks, or on rolling back its own primary.
const RESOLVE_MAX: Duration = Duration::from_secs(1);

pub(super) async fn prewrite<E: Engine>(
    executor: Authorized<'_, E>,
    mut request: PrewriteRequest,
) -> Result<PrewriteResponse, Status> {
    let (start_ts, primary) = (Timestamp(request.start_version), request.primary_lock.clone());
    if !executor.pushes_primary(start_ts) || request.mutations.is_empty() {
        return prewrite::prewrite(executor, request).await;
    }
    let context = request_context(request.context.as_ref())?;
    let keys: Vec<_> = request.mutations.iter().map(|mutation| Key::encode(&mutation.key)).collect();
    // Only a lock with a `min_commit_ts` can be pushed.
    request.min_commit_ts = request.min_commit_ts.max(start_ts.next().0);
    let response = prewrite_past_ended_locks(executor, request).await?;
    if response != PrewriteResponse::default() {
        // The transaction can never commit, and its primary lock would block the program's retry until it expires.
        let is_final = response.errors.iter().any(|error| error.conflict.is_some() || error.already_exist.is_some());
        if is_final && !keys.contains(&Key::encode(&primary)) {
            // After a failure the lock expires instead.
            let _ = timeout(RESOLVE_MAX, executor.force_outcome(start_ts, &primary)).await;
        }
        return Ok(response);
    }
    let pushed = executor.push_above_reads(&context, &keys, (start_ts, &primary)).await;
    answer(pushed, KeySpace::Transactional, |is_pushed| {
        let retryable =
            "the transaction's primary key is not locked: its lock has expired, or it was not written first";
        let error = (!is_pushed).then(|| KeyError { retryable: retryable.to_owned(), ..KeyError::default() });
        PrewriteResponse { errors: error.into_iter().collect(), ..PrewriteResponse::default() }
    })
}

/// The client leaves the locks of a failed call behind, and the program's retry would meet them.
async fn prewrite_past_ended_locks<E: Engine>(
    executor: Authorized<'_, E>,
    request: PrewriteRequest,
) -> Result<PrewriteResponse, Status> {
    let response = prewrite::prewrite(executor, request.clone()).await?;
    let locks: Option<Vec<_>> = response.errors.iter().map(|error| error.locked.clone()).collect();
    if let Some((client, locks)) = executor.client().zip(locks.filter(|locks| !locks.is_empty()))
        && may_resolve(executor, &locks).await
        && client.with_deadline(RESOLVE_MAX).finish_locks(locks).await.is_ok()
    {
        return prewrite::prewrite(executor, request).await;
    }
    Ok(response)
}

/// By the cluster's clock, every lock with a counter has expired. Such a lock is therefore resolved only if its
/// transaction is already decided.
async fn may_resolve<E: Engine>(executor: Authorized<'_, E>, locks: &[LockInfo]) -> bool {
    let owners: BTreeMap<_, _> = locks.iter().map(|it| (Timestamp(it.lock_version), &it.primary_lock)).collect();
    for (start_ts, primary) in owners {
        if !executor.orders_commit(start_ts) && !executor.is_decided(start_ts, primary.clone()).await {
            return false;
        }
    }
    true
}

pub(super) async fn commit<E: Engine>(
    executor: Authorized<'_, E>,
    request: CommitRequest,
) -> Result<CommitResponse, Status> {
    if !executor.orders_commit(Timestamp(request.start_version)) {
        return txn_write::commit_or_roll_back(executor, request).await;
    }
    txn_write::commit_at_least(executor, request, false, key_error::to_wire).await
}

/// A caller may pass the commit timestamp that it had asked for.
pub(super) async fn resolve_lock<E: Engine>(
    executor: Authorized<'_, E>,
    request: ResolveLockRequest,
) -> Result<ResolveLockResponse, Status> {
    if request.commit_version == 0 || !executor.orders_commit(Timestamp(request.start_version)) {
        return txn_write::resolve_lock(executor, request).await;
    }
    let ResolveLockRequest { context, keys, start_version, commit_version, .. } = request;
    let request = CommitRequest { context, keys, start_version, commit_version, ..CommitRequest::default() };
    let CommitResponse { region_error, error, .. } =
        txn_write::commit_at_least(executor, request, true, key_error::to_wire).await?;
    Ok(ResolveLockResponse { region_error, error, ..ResolveLockResponse::default() })
}

//! Converts the TinyKV messages that differ from kvproto's, so that both services can share the handlers.
//! An error about an invalid request cites TinyKV's enum values, which are the values that the client sent.

use nokv_engine::{Engine, ShownKey, as_key};
use nokv_percolator::KeyError;
use nokv_proto::kvrpcpb::{self, PrewriteResponse};
use nokv_proto::tinykvpb;
use tonic::Status;

use crate::executor::Authorized;
use crate::service::handlers::context::{check_write_key, request_context};
use crate::service::handlers::key_error;
use crate::service::handlers::prewrite;
use crate::service::handlers::raw;
use crate::service::handlers::txn_write;

pub(crate) async fn prewrite<E: Engine>(
    executor: Authorized<'_, E>,
    request: tinykvpb::PrewriteRequest,
) -> Result<PrewriteResponse, Status> {
    let tinykvpb::PrewriteRequest { context, mutations, primary_lock, start_version, lock_ttl } = request;
    let mutations = mutations.into_iter().enumerate().map(mutation).collect::<Result<_, _>>()?;
    let request =
        kvrpcpb::PrewriteRequest { context, mutations, primary_lock, start_version, lock_ttl, ..Default::default() };
    prewrite::prewrite(executor, request).await
}

/// TinyKV rejects an empty raw key, although TiKV accepts it.
pub(crate) async fn raw_put<E: Engine>(
    executor: Authorized<'_, E>,
    request: kvrpcpb::RawPutRequest,
) -> Result<kvrpcpb::RawPutResponse, Status> {
    check_raw_key(request.context.as_ref(), &request.key)?;
    raw::put(executor, request).await
}

/// As [`raw_put`].
pub(crate) async fn raw_delete<E: Engine>(
    executor: Authorized<'_, E>,
    request: kvrpcpb::RawDeleteRequest,
) -> Result<kvrpcpb::RawDeleteResponse, Status> {
    check_raw_key(request.context.as_ref(), &request.key)?;
    raw::delete(executor, request).await
}

fn check_raw_key(context: Option<&kvrpcpb::Context>, key: &[u8]) -> Result<(), Status> {
    if key.is_empty() {
        request_context(context)?;
        check_write_key(key, "key")?;
    }
    Ok(())
}

fn mutation((at, mutation): (usize, tinykvpb::Mutation)) -> Result<kvrpcpb::Mutation, Status> {
    let op = match tinykvpb::Op::try_from(mutation.op) {
        Ok(tinykvpb::Op::Put) => kvrpcpb::Op::Put,
        Ok(tinykvpb::Op::Del) => kvrpcpb::Op::Del,
        Ok(tinykvpb::Op::Lock) => kvrpcpb::Op::Lock,
        Ok(tinykvpb::Op::Rollback) => {
            let text = format!("invalid mutations[{at}].op Rollback: not a mutation; call KvBatchRollback");
            return Err(Status::invalid_argument(text));
        }
        Err(_) => {
            let text = format!("invalid mutations[{at}].op {}: must be one of Put 0, Del 1, Lock 3", mutation.op);
            return Err(Status::invalid_argument(text));
        }
    };
    Ok(kvrpcpb::Mutation { op: op.into(), key: mutation.key, value: mutation.value, ..Default::default() })
}

/// TinyKV's clients do not know `commit_ts_expired`, so they get a `retryable` error and retry with a later timestamp.
/// A commit after a rollback is also `retryable`, because TinySQL restarts a transaction only after such an error.
pub(crate) async fn commit<E: Engine>(
    executor: Authorized<'_, E>,
    request: kvrpcpb::CommitRequest,
) -> Result<kvrpcpb::CommitResponse, Status> {
    let to_wire = |error: KeyError| match error {
        KeyError::RolledBack { .. } => kvrpcpb::KeyError { retryable: error.to_string(), ..Default::default() },
        error => key_error::to_wire(error),
    };
    let mut answer = txn_write::commit_with(executor, request, to_wire).await?;
    answer.error = answer.error.map(retryable_if_expired);
    Ok(answer)
}

/// Reports `commit_ts_expired` as `retryable`, as [`commit`] does.
pub(crate) async fn resolve_lock<E: Engine>(
    executor: Authorized<'_, E>,
    request: kvrpcpb::ResolveLockRequest,
) -> Result<kvrpcpb::ResolveLockResponse, Status> {
    let mut answer = txn_write::resolve_lock(executor, request).await?;
    answer.error = answer.error.map(retryable_if_expired);
    Ok(answer)
}

fn retryable_if_expired(mut error: Box<kvrpcpb::KeyError>) -> Box<kvrpcpb::KeyError> {
    if let Some(expired) = error.commit_ts_expired.take() {
        let kvrpcpb::CommitTsExpired { start_ts, attempted_commit_ts, key, min_commit_ts } = expired;
        error.retryable = format!(
            "transaction {start_ts} cannot commit key \"{}\" at {attempted_commit_ts}: the minimum commit timestamp is \
             {min_commit_ts}",
            ShownKey::new(&key)
        );
    }
    error
}

/// TinyKV's request has no caller timestamp, so it never pushes `min_commit_ts`. If the primary has neither a lock nor
/// a commit record, the transaction is rolled back.
pub(crate) async fn check_txn_status<E: Engine>(
    executor: Authorized<'_, E>,
    request: tinykvpb::CheckTxnStatusRequest,
) -> Result<tinykvpb::CheckTxnStatusResponse, Status> {
    let tinykvpb::CheckTxnStatusRequest { context, primary_key, lock_ts, current_ts } = request;
    let rollback_if_not_exist = true;
    let request = kvrpcpb::CheckTxnStatusRequest {
        context,
        primary_key,
        lock_ts,
        current_ts,
        rollback_if_not_exist,
        ..Default::default()
    };
    let answer = txn_write::check_or_finish_txn(executor, request).await?;
    if let Some(error) = answer.error {
        // The response has no field for errors. A lock that this call must not remove is reported as alive.
        if let Some(lock) =
            error.locked.as_ref().or(error.primary_mismatch.as_ref().and_then(|it| it.lock_info.as_ref()))
        {
            return Ok(tinykvpb::CheckTxnStatusResponse { lock_ttl: lock.lock_ttl.max(1), ..Default::default() });
        }
        if !error.abort.is_empty() {
            return Err(Status::aborted(error.abort));
        }
        return Err(Status::internal(as_key(format!("{error:?}"))));
    }
    let kvrpcpb::CheckTxnStatusResponse { region_error, lock_ttl, commit_version, action, .. } = answer;
    Ok(tinykvpb::CheckTxnStatusResponse { region_error, lock_ttl, commit_version, action })
}

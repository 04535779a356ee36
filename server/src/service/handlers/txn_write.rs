//! The calls that finish a transaction or check its status: commit, rollback, status checks and lock resolution.
//! Each handler decodes kvproto's request into Percolator's command, and encodes the reply.

use std::collections::BTreeSet;
use std::time::Duration;

use nokv_engine::Engine;
use nokv_percolator::{
    BatchRollback, CheckSecondaryLocks, CheckTxnStatus, Cleanup, Commit, Key, KeyError, SecondaryLocks, StatusAction,
    Timestamp, TxnHeartBeat, TxnStatus,
};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::kvrpcpb::{
    self, Action, BatchRollbackRequest, BatchRollbackResponse, CheckSecondaryLocksRequest, CheckSecondaryLocksResponse,
    CheckTxnStatusRequest, CheckTxnStatusResponse, CleanupRequest, CleanupResponse, CommitRequest, CommitResponse,
    ResolveLockRequest, ResolveLockResponse, TxnHeartBeatRequest, TxnHeartBeatResponse,
};
use nokv_raftstore::RequestContext;
use slog::info;
use tonic::Status;

use super::answer::answer;
use super::context::{check_write_key, request_context, write_keys};
use super::key_error;
use super::region_error::KeySpace;
use crate::executor::{Authorized, CommitRejection, NotCommitted, Rejection, ResolveRegion};
use crate::service::permissions::busy_with_foreign_lock;

/// How long a status check tries to resolve an async commit before it reports the lock as alive.
const FINISH_MAX: Duration = Duration::from_secs(1);

pub(crate) async fn commit<E: Engine>(
    executor: Authorized<'_, E>,
    request: CommitRequest,
) -> Result<CommitResponse, Status> {
    if executor.request.is_mutate {
        return Box::pin(commit_at_least(executor, request, false, key_error::of_commit)).await;
    }
    commit_with(executor, request, key_error::of_commit).await
}

/// Commits at exactly the request's timestamp. `to_wire` encodes a key error for the caller's protocol.
pub(crate) async fn commit_with<E: Engine>(
    executor: Authorized<'_, E>,
    request: CommitRequest,
    to_wire: fn(KeyError) -> kvrpcpb::KeyError,
) -> Result<CommitResponse, Status> {
    let (context, command) = commit_command(request)?;
    commit_response(executor.commit(&context, &command).await, command.commit_ts, to_wire)
}

/// Like [`commit_with`], but rolls the transaction back if the commit fails because the primary lock's `min_commit_ts`
/// is above the commit timestamp. This is for clients that would neither retry nor roll back themselves.
pub(crate) async fn commit_or_roll_back<E: Engine>(
    executor: Authorized<'_, E>,
    request: CommitRequest,
) -> Result<CommitResponse, Status> {
    let (context, command) = commit_command(request)?;
    commit_response(executor.commit_or_roll_back(&context, &command).await, command.commit_ts, key_error::to_wire)
}

fn commit_response(
    result: Result<Result<(), NotCommitted>, Rejection>,
    commit_ts: Timestamp,
    to_wire: fn(KeyError) -> kvrpcpb::KeyError,
) -> Result<CommitResponse, Status> {
    answer(result, KeySpace::Transactional, |reply| match reply {
        Ok(()) => CommitResponse::default(),
        Err(reason) => not_committed(reason, commit_ts, to_wire),
    })
}

/// Like [`commit_with`], but may commit above the requested timestamp, and returns the timestamp that was used. If
/// `resolves` is true, keys without a lock are skipped, as in ResolveLock.
pub(crate) async fn commit_at_least<E: Engine>(
    executor: Authorized<'_, E>,
    request: CommitRequest,
    resolves: bool,
    to_wire: fn(KeyError) -> kvrpcpb::KeyError,
) -> Result<CommitResponse, Status> {
    let (context, command) = commit_command(request)?;
    let asked = command.commit_ts;
    answer(executor.commit_at_least(&context, command, resolves).await, KeySpace::Transactional, |reply| match reply {
        Ok(commit_ts) => CommitResponse { commit_version: commit_ts.0, ..Default::default() },
        Err(reason) => not_committed(reason, asked, to_wire),
    })
}

fn not_committed(reason: NotCommitted, asked: Timestamp, to_wire: fn(KeyError) -> kvrpcpb::KeyError) -> CommitResponse {
    let rejected = |why: &str| {
        let text = format!("the transaction is rolled back: its commit timestamp {asked} {why}");
        kvrpcpb::KeyError { abort: errors::tag(ErrorCode::Refused, text), ..Default::default() }
    };
    let error = match reason {
        NotCommitted::Key(error) | NotCommitted::Rejected(CommitRejection::InFuture(error)) => to_wire(error),
        NotCommitted::Rejected(CommitRejection::TooOld) => rejected(
            "is older than its locks, so a reader or a copy could miss it; allocate the commit timestamp after the \
             prewrite, or begin again with higher timestamps",
        ),
        NotCommitted::Rejected(CommitRejection::Counter) => rejected(
            "is not from the cluster, so a change feed, log backup or standby would miss it; use the cluster's \
             timestamps",
        ),
        NotCommitted::Rejected(CommitRejection::NotUpgraded) => rejected(
            "may have been read already; retry with new timestamps. To have such transactions committed later, run \
             `nokv cluster upgrade finish`, or start all nodes of a static cluster with --later-commits",
        ),
        NotCommitted::Undecided => {
            let retryable = "the transaction's primary key is not committed; commit it first".to_owned();
            kvrpcpb::KeyError { retryable, ..Default::default() }
        }
    };
    CommitResponse { error: Some(Box::new(error)), ..Default::default() }
}

fn commit_command(request: CommitRequest) -> Result<(RequestContext, Commit), Status> {
    let context = request_context(request.context.as_ref())?;
    let command = Commit {
        keys: write_keys(&request.keys, "keys")?,
        start_ts: Timestamp(request.start_version),
        commit_ts: Timestamp(request.commit_version),
    };
    Ok((context, command))
}

pub(crate) async fn batch_rollback<E: Engine>(
    executor: Authorized<'_, E>,
    request: BatchRollbackRequest,
) -> Result<BatchRollbackResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    let keys = write_keys(&request.keys, "keys")?;
    let command = BatchRollback { keys, start_ts: Timestamp(request.start_version) };
    let result = executor.roll_back_uncommitted(&context, &command).await;
    answer(result, KeySpace::Transactional, |reply| BatchRollbackResponse {
        error: key_error::of_reply(reply),
        ..Default::default()
    })
}

/// Serves KvCheckTxnStatus. TiKV's clients ask about another transaction only after encountering one of its locks, so
/// `has_met_lock` is true. The executor recognizes a client's check of its own transaction by the timestamps.
pub(crate) async fn check_txn_status<E: Engine>(
    executor: Authorized<'_, E>,
    request: CheckTxnStatusRequest,
) -> Result<CheckTxnStatusResponse, Status> {
    txn_status(executor, request, true).await
}

async fn txn_status<E: Engine>(
    executor: Authorized<'_, E>,
    request: CheckTxnStatusRequest,
    has_met_lock: bool,
) -> Result<CheckTxnStatusResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    check_write_key(&request.primary_key, "primary_key")?;
    let command = CheckTxnStatus {
        primary: Key::encode(&request.primary_key),
        lock_ts: Timestamp(request.lock_ts),
        caller_start_ts: Timestamp(request.caller_start_ts),
        current_ts: Timestamp(request.current_ts),
        rollback_if_not_exist: request.rollback_if_not_exist,
        verify_is_primary: request.verify_is_primary,
        force_sync_commit: request.force_sync_commit,
        resolving_pessimistic_lock: request.resolving_pessimistic_lock,
    };
    let result = executor.check_txn_status(&context, &command, has_met_lock).await;
    answer(result, KeySpace::Transactional, |reply| {
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => {
                let error = key_error::of_reply::<()>(Err(error));
                return CheckTxnStatusResponse { error, ..Default::default() };
            }
        };
        let mut answer = CheckTxnStatusResponse { action: action(reply.action).into(), ..Default::default() };
        match reply.status {
            TxnStatus::Alive(lock) => {
                answer.lock_ttl = lock.ttl_ms;
                answer.lock_info = Some(key_error::lock_to_wire(lock));
            }
            TxnStatus::Committed(commit_ts) => answer.commit_version = commit_ts.0,
            TxnStatus::RolledBack => {}
        }
        answer
    })
}

/// Like [`check_txn_status`], for protocols without CheckSecondaryLocks. Their clients cannot resolve an abandoned
/// async commit, and would wait forever. So the store resolves the transaction when its primary lock has expired.
pub(crate) async fn check_or_finish_txn<E: Engine>(
    executor: Authorized<'_, E>,
    request: CheckTxnStatusRequest,
) -> Result<CheckTxnStatusResponse, Status> {
    let response = txn_status(executor, request.clone(), false).await?;
    let start_ts = Timestamp(request.lock_ts);
    // Resolve only transactions whose timestamps come from the cluster's oracle (`orders_commit`). `finish_locks`
    // checks the TTL again with the oracle's clock, which cannot be compared with timestamps that an application
    // generates.
    let has_expired =
        executor.orders_commit(start_ts) && start_ts.ttl_over(response.lock_ttl, Timestamp(request.current_ts));
    // The node's own client resolves the lock with full permissions. That is safe, because `lock_info` is set only if
    // the caller may write all keys that the lock names.
    let abandoned = response.lock_info.as_ref().filter(|lock| lock.use_async_commit && has_expired);
    let Some((client, lock)) = executor.client().zip(abandoned) else { return Ok(response) };
    let locks = vec![lock.clone()];
    if let Err(error) = client.with_deadline(FINISH_MAX).finish_locks(locks).await {
        info!(executor.log(), "failed to finish an abandoned async commit"; "start_ts" => start_ts.0, "why" => %error);
        return Ok(response);
    }
    txn_status(executor, request, false).await
}

fn action(action: StatusAction) -> Action {
    match action {
        StatusAction::None => Action::NoAction,
        StatusAction::TtlExpireRollback => Action::TtlExpireRollback,
        StatusAction::LockNotExistRollback => Action::LockNotExistRollback,
        StatusAction::MinCommitTsPushed => Action::MinCommitTsPushed,
        StatusAction::TtlExpirePessimisticRollback => Action::TtlExpirePessimisticRollback,
        StatusAction::LockNotExistDoNothing => Action::LockNotExistDoNothing,
    }
}

pub(crate) async fn check_secondary_locks<E: Engine>(
    executor: Authorized<'_, E>,
    request: CheckSecondaryLocksRequest,
) -> Result<CheckSecondaryLocksResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    let command =
        CheckSecondaryLocks { keys: write_keys(&request.keys, "keys")?, start_ts: Timestamp(request.start_version) };
    let result = executor.write(&context, &command).await;
    answer(result, KeySpace::Transactional, |reply| secondary_locks_response(reply, &command.keys))
}

/// Encodes the reply. If the caller has no permission to change a lock, the executor replies with that lock alone. Such
/// a reply is sent with a region error, because a client that gets fewer locks than keys and no commit timestamp
/// concludes that the transaction was rolled back.
fn secondary_locks_response(reply: SecondaryLocks, keys: &[Key]) -> CheckSecondaryLocksResponse {
    match reply {
        SecondaryLocks::AllLocked(locks) => {
            let is_refusal = locks.len() < keys.iter().collect::<BTreeSet<_>>().len();
            let response = if is_refusal { busy_with_foreign_lock() } else { CheckSecondaryLocksResponse::default() };
            CheckSecondaryLocksResponse { locks: locks.into_iter().map(key_error::lock_to_wire).collect(), ..response }
        }
        SecondaryLocks::Committed(at) => CheckSecondaryLocksResponse { commit_ts: at.0, ..Default::default() },
        SecondaryLocks::RolledBack => CheckSecondaryLocksResponse::default(),
    }
}

pub(crate) async fn cleanup<E: Engine>(
    executor: Authorized<'_, E>,
    request: CleanupRequest,
) -> Result<CleanupResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    check_write_key(&request.key, "key")?;
    let command = Cleanup {
        key: Key::encode(&request.key),
        start_ts: Timestamp(request.start_version),
        current_ts: Timestamp(request.current_ts),
    };
    let result = executor.clean_up(&context, &command).await;
    answer(result, KeySpace::Transactional, |reply| match reply {
        // Cleanup reports an already committed transaction in `commit_version`, not as an error.
        Err(KeyError::Committed { commit_ts, .. }) => {
            CleanupResponse { commit_version: commit_ts.0, ..Default::default() }
        }
        reply => CleanupResponse { error: key_error::of_reply(reply), ..Default::default() },
    })
}

pub(crate) async fn txn_heart_beat<E: Engine>(
    executor: Authorized<'_, E>,
    request: TxnHeartBeatRequest,
) -> Result<TxnHeartBeatResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    check_write_key(&request.primary_lock, "primary_lock")?;
    let command = TxnHeartBeat {
        primary: Key::encode(&request.primary_lock),
        start_ts: Timestamp(request.start_version),
        advise_ttl_ms: request.advise_lock_ttl,
        min_commit_ts: Timestamp(request.min_commit_ts),
    };
    let result = executor.write(&context, &command).await;
    answer(result, KeySpace::Transactional, |reply| match reply {
        Ok(lock_ttl) => TxnHeartBeatResponse { lock_ttl, ..Default::default() },
        Err(error) => TxnHeartBeatResponse { error: key_error::of_reply::<()>(Err(error)), ..Default::default() },
    })
}

/// Resolves the locks on `keys`. If the request has no keys, resolves all locks in the region that belong to the
/// transactions in `txn_infos`, or to `start_version` if `txn_infos` is empty.
pub(crate) async fn resolve_lock<E: Engine>(
    executor: Authorized<'_, E>,
    request: ResolveLockRequest,
) -> Result<ResolveLockResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    let keys = write_keys(&request.keys, "keys")?;
    let one =
        ResolveRegion { start_ts: Timestamp(request.start_version), commit_ts: Timestamp(request.commit_version) };
    let result = if !keys.is_empty() {
        executor.resolve_named(&context, one, keys).await
    } else if request.txn_infos.is_empty() {
        executor.resolve_region(&context, one, |_| true).await
    } else {
        let mut result = Ok(Ok(()));
        for info in request.txn_infos {
            let each = ResolveRegion { start_ts: Timestamp(info.txn), commit_ts: Timestamp(info.status) };
            result = executor.resolve_region(&context, each, |_| true).await;
            if !matches!(result, Ok(Ok(()))) {
                break;
            }
        }
        result
    };
    answer(result, KeySpace::Transactional, |reply| ResolveLockResponse {
        error: key_error::of_reply(reply),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_locks_than_keys_are_an_error_and_not_a_rollback() {
        let is_error = |keys: &[&str]| {
            let keys: Vec<_> = keys.iter().map(|key| Key::encode(key.as_bytes())).collect();
            secondary_locks_response(SecondaryLocks::AllLocked(Vec::new()), &keys).region_error.is_some()
        };
        assert_eq!((is_error(&[]), is_error(&["a", "b"])), (false, true));
        assert_eq!(secondary_locks_response(SecondaryLocks::RolledBack, &[Key::encode(b"a")]).region_error, None);
    }
}

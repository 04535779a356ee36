//! The calls that write transactional keys: prewrite, commit, rollback, status, resolving, and older clients' clean-up.
//! They are kvproto's; `tinykv_compat` turns TinyKV's own messages into these.
//! Each turns its request into a command, and the reply into the response; the rules are percolator's.

use std::collections::BTreeSet;
use std::time::Duration;

use nokv_client::MUTATE_SOURCE;
use nokv_engine::Engine;
use nokv_percolator::{
    Assertion, AssertionLevel, BatchRollback, CheckSecondaryLocks, CheckTxnStatus, Cleanup, Commit, CommitBy, Key,
    KeyError, KeyGuard, LockConstraints, Mutation, MutationOp, Prewrite, PrewriteReply, SecondaryLocks, StatusAction,
    Timestamp, TxnHeartBeat, TxnStatus,
};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::kvrpcpb::prewrite_request::PessimisticAction;
use nokv_proto::kvrpcpb::{
    self, Action, BatchRollbackRequest, BatchRollbackResponse, CheckSecondaryLocksRequest, CheckSecondaryLocksResponse,
    CheckTxnStatusRequest, CheckTxnStatusResponse, CleanupRequest, CleanupResponse, CommitRequest, CommitResponse, Op,
    PrewriteRequest, PrewriteResponse, ResolveLockRequest, ResolveLockResponse, TxnHeartBeatRequest,
    TxnHeartBeatResponse,
};
use nokv_raftstore::RequestContext;
use slog::info;
use tonic::Status;

use super::answer::{answer, other_history};
use super::context::{check_write_key, history_of, request_context, write_keys};
use super::key_error;
use super::region_error::KeySpace;
use crate::executor::{Authorized, CommitRefusal, ExecuteError, NotCommitted, PrewriteTerms, ReadTag, ResolveRegion};
use crate::service::permissions::busy_with_foreign_lock;

/// How long a status check tries to finish an async commit, before it reports the lock as alive.
const FINISH_MAX: Duration = Duration::from_secs(1);

pub(crate) async fn prewrite<E: Engine>(
    executor: Authorized<'_, E>,
    request: PrewriteRequest,
) -> Result<PrewriteResponse, Status> {
    let (one_phase, is_async) = (request.try_one_pc, request.use_async_commit);
    let tag = ReadTag::of(request.context.as_ref());
    let terms = PrewriteTerms {
        constraints: lock_constraints(&request)?,
        max_commit_ts: Timestamp(request.max_commit_ts),
        is_blind: request.nokv_blind_write && one_phase && request.for_update_ts == 0,
        learns_bound: !one_phase && !is_async && is_of_mutate(request.context.as_ref()),
    };
    let history = history_of(request.context.as_ref());
    if let Some(at) = request.mutations.iter().position(|mutation| executor.hides(&mutation.key)) {
        let text = format!("mutations[{at}].key begins with the bytes ff 4e 4b, which are reserved; use another key");
        return Err(Status::invalid_argument(text));
    }
    // client-rust expects a lock on a checked key too, so its commit would be acknowledged and then rolled back.
    let is_check = |mutation: &kvrpcpb::Mutation| mutation.op() == Op::CheckNotExists;
    if is_async && !one_phase && executor.serves_client_rust() && request.mutations.iter().any(is_check) {
        let text = "tikv-client cannot use async commit in a transaction that inserts a key and deletes it again; \
                    use put instead of insert, or a pessimistic transaction";
        let refusal = kvrpcpb::KeyError { abort: errors::tag(ErrorCode::Refused, text), ..Default::default() };
        return Ok(PrewriteResponse { errors: vec![refusal], ..Default::default() });
    }
    let (context, command) = prewrite_command(request)?;
    if !executor.is_in_history(context.region_id, history).await {
        return Ok(other_history());
    }
    let keys: Option<Vec<_>> = terms.learns_bound.then(|| command.keys().cloned().collect());
    match (executor.prewrite_on(&context, command, &terms).await, keys) {
        (Ok(reply), Some(keys)) if reply == PrewriteReply::default() => {
            let bound = Box::pin(executor.read_bound(&context, &keys, tag)).await;
            answer(bound, KeySpace::Transactional, |bound| PrewriteResponse {
                one_pc_commit_ts: bound.map_or(0, |bound| bound.next().0),
                ..Default::default()
            })
        }
        (Err(ExecuteError::ClockUnknown { .. }), _) if !one_phase && executor.awaits_standby() => {
            let text = "async commit is not available in semi-synchronous replication; commit in one or two phases";
            Err(Status::invalid_argument(text))
        }
        (result, _) => prewrite_response(result, one_phase),
    }
}

/// See [`MUTATE_SOURCE`].
fn is_of_mutate(context: Option<&kvrpcpb::Context>) -> bool {
    context.is_some_and(|context| context.request_source == MUTATE_SOURCE)
}

fn prewrite_response(result: Result<PrewriteReply, ExecuteError>, one_phase: bool) -> Result<PrewriteResponse, Status> {
    answer(result, KeySpace::Transactional, |mut reply| {
        // Clients report the first error. After a write conflict, a failed assertion says nothing about the data.
        reply.errors.sort_by_key(|error| matches!(error, KeyError::AssertionFailed { .. }));
        // Where neither is set, who asked for an asynchronous commit, or for one phase, has to commit in two. That the
        // transaction is committed already is said in the field that was asked for: client-go ends its process if the
        // other one is set.
        let (min_commit_ts, one_pc_commit_ts) = if one_phase {
            (reply.min_commit_ts, reply.commit_ts)
        } else {
            (reply.min_commit_ts.max(reply.commit_ts), Timestamp::ZERO)
        };
        PrewriteResponse {
            errors: reply.errors.into_iter().map(key_error::to_wire).collect(),
            min_commit_ts: min_commit_ts.0,
            one_pc_commit_ts: one_pc_commit_ts.0,
            ..Default::default()
        }
    })
}

fn prewrite_command(request: PrewriteRequest) -> Result<(RequestContext, Prewrite), Status> {
    let context = request_context(request.context.as_ref())?;
    check_served(&request)?;
    if !request.mutations.is_empty() {
        check_write_key(&request.primary_lock, "primary_lock")?;
    }
    let assertion_level = match request.assertion_level() {
        kvrpcpb::AssertionLevel::Off => AssertionLevel::Off,
        kvrpcpb::AssertionLevel::Fast => AssertionLevel::Fast,
        kvrpcpb::AssertionLevel::Strict => AssertionLevel::Strict,
    };
    let commit_by = if request.try_one_pc {
        CommitBy::OnePhase
    } else if request.use_async_commit {
        CommitBy::Async { secondaries: request.secondaries }
    } else {
        CommitBy::TwoPhases
    };
    let command = Prewrite {
        mutations: mutations(request.mutations, request.for_update_ts != 0, &request.pessimistic_actions)?,
        primary: request.primary_lock,
        start_ts: Timestamp(request.start_version),
        ttl_ms: request.lock_ttl,
        txn_size: request.txn_size,
        min_commit_ts: Timestamp(request.min_commit_ts),
        for_update_ts: Timestamp(request.for_update_ts),
        commit_by,
        assertion_level,
    };
    Ok((context, command))
}

fn lock_constraints(request: &PrewriteRequest) -> Result<LockConstraints, Status> {
    let by_key = request.for_update_ts_constraints.iter().map(|constraint| {
        let Some(mutation) = request.mutations.get(constraint.index as usize) else {
            let (index, count) = (constraint.index, request.mutations.len());
            let text = format!("a lock constraint has index {index}, but the request has {count} mutations");
            return Err(Status::invalid_argument(text));
        };
        Ok((Key::encode(&mutation.key), Timestamp(constraint.expected_for_update_ts)))
    });
    by_key.collect()
}

/// Refuses what would be a misunderstanding to leave out.
fn check_served(request: &PrewriteRequest) -> Result<(), Status> {
    let unserved = if request.skip_constraint_check {
        "skip_constraint_check is not supported; omit it"
    } else if !request.txn_file_chunks.is_empty() {
        "txn_file_chunks is not supported; send mutations"
    } else {
        return Ok(());
    };
    Err(Status::invalid_argument(unserved))
}

/// The mutations with what guards their keys. Of a part of a transaction, client-rust sends the actions of the whole.
fn mutations(
    mutations: Vec<kvrpcpb::Mutation>,
    is_pessimistic: bool,
    actions: &[i32],
) -> Result<Vec<Mutation>, Status> {
    let guard = |at: usize| match actions.get(at).map(|action| PessimisticAction::try_from(*action)) {
        Some(Ok(PessimisticAction::DoPessimisticCheck)) => Ok(KeyGuard::PessimisticLock),
        Some(Ok(PessimisticAction::DoConstraintCheck)) => Ok(KeyGuard::Prewrite),
        Some(Err(_)) => Err(Status::invalid_argument(format!("pessimistic_actions[{at}] has an unknown value"))),
        None | Some(Ok(PessimisticAction::SkipPessimisticCheck)) if is_pessimistic => Ok(KeyGuard::OtherKey),
        None | Some(Ok(PessimisticAction::SkipPessimisticCheck)) => Ok(KeyGuard::Prewrite),
    };
    mutations.into_iter().enumerate().map(|(at, each)| mutation(at, each, guard(at)?)).collect()
}

fn mutation(at: usize, mutation: kvrpcpb::Mutation, guard: KeyGuard) -> Result<Mutation, Status> {
    check_write_key(&mutation.key, &format!("mutations[{at}].key"))?;
    let assertion = match mutation.assertion() {
        kvrpcpb::Assertion::None => Assertion::None,
        kvrpcpb::Assertion::Exist => Assertion::Exist,
        kvrpcpb::Assertion::NotExist => Assertion::NotExist,
    };
    let op = match Op::try_from(mutation.op) {
        Ok(Op::Put) => MutationOp::Put(mutation.value),
        Ok(Op::Del) => MutationOp::Delete,
        // The pessimistic lock decides the mode. One that was lost is taken again as an exclusive lock.
        Ok(Op::Lock | Op::SharedLock) => MutationOp::Lock,
        Ok(Op::Insert) => MutationOp::Insert(mutation.value),
        Ok(Op::CheckNotExists) => MutationOp::CheckNotExists,
        _ => {
            let known = "Put 0, Del 1, Lock 2, Insert 4, CheckNotExists 6, SharedLock 7";
            let text = format!("invalid mutations[{at}].op {}: must be one of {known}", mutation.op);
            return Err(Status::invalid_argument(text));
        }
    };
    Ok(Mutation { key: Key::encode(&mutation.key), op, assertion, guard })
}

pub(crate) async fn commit<E: Engine>(
    executor: Authorized<'_, E>,
    request: CommitRequest,
) -> Result<CommitResponse, Status> {
    if is_of_mutate(request.context.as_ref()) {
        return Box::pin(commit_at_least(executor, request, false, key_error::of_commit)).await;
    }
    commit_with(executor, request, key_error::of_commit).await
}

/// As [`commit`], its error in the words of `to_wire`.
pub(crate) async fn commit_with<E: Engine>(
    executor: Authorized<'_, E>,
    request: CommitRequest,
    to_wire: fn(KeyError) -> kvrpcpb::KeyError,
) -> Result<CommitResponse, Status> {
    let (context, command) = commit_command(request)?;
    let result = match executor.guard_commit(&context, &command.keys, (command.start_ts, command.commit_ts)).await {
        Ok(None) => executor.write(&context, &command).await.map(|reply| reply.map_err(NotCommitted::Key)),
        Ok(Some(refusal)) => Ok(Err(NotCommitted::Refused(refusal))),
        Err(error) => Err(error),
    };
    answer(result, KeySpace::Transactional, |reply| match reply {
        Ok(()) => CommitResponse::default(),
        Err(reason) => not_committed(reason, command.commit_ts, to_wire),
    })
}

/// As [`commit_with`], for a caller whose commit timestamp is a lower bound. If it `resolves`, keys may lack a lock.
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
    let refused = |why: &str| {
        let text = format!("the transaction is rolled back: its commit timestamp {asked} {why}");
        kvrpcpb::KeyError { abort: errors::tag(ErrorCode::Refused, text), ..Default::default() }
    };
    let error = match reason {
        NotCommitted::Key(error) | NotCommitted::Refused(CommitRefusal::InFuture(error)) => to_wire(error),
        NotCommitted::Refused(CommitRefusal::TooOld) => refused(
            "is older than its locks, so a reader or a copy could miss it; allocate the commit timestamp after the \
             prewrite",
        ),
        NotCommitted::Refused(CommitRefusal::Counter) => refused(
            "is not from the cluster, so a change feed, log backup or standby would miss it; use the cluster's \
             timestamps",
        ),
        NotCommitted::Refused(CommitRefusal::NotUpgraded) => refused(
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

pub(crate) async fn check_txn_status<E: Engine>(
    executor: Authorized<'_, E>,
    request: CheckTxnStatusRequest,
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
    let result = executor.check_txn_status(&context, &command).await;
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

/// As [`check_txn_status`], for protocols that cannot check secondaries. To their clients an abandoned async commit
/// would stay alive, so the store finishes its primary once that has expired.
pub(crate) async fn check_or_finish_txn<E: Engine>(
    executor: Authorized<'_, E>,
    request: CheckTxnStatusRequest,
) -> Result<CheckTxnStatusResponse, Status> {
    let response = check_txn_status(executor, request.clone()).await?;
    let start_ts = Timestamp(request.lock_ts);
    // The store's client judges the lock again by the cluster's clock, which says nothing about a counter.
    let has_expired = !start_ts.is_counter() && start_ts.ttl_over(response.lock_ttl, Timestamp(request.current_ts));
    // A caller that may not write all keys of the lock has got an error instead of it.
    let abandoned = response.lock_info.as_ref().filter(|lock| lock.use_async_commit && has_expired);
    let Some((client, lock)) = executor.client().zip(abandoned) else { return Ok(response) };
    let locks = vec![lock.clone()];
    if let Err(error) = client.with_deadline(FINISH_MAX).finish_locks(locks).await {
        info!(executor.log(), "failed to finish an abandoned async commit"; "start_ts" => start_ts.0, "why" => %error);
        return Ok(response);
    }
    check_txn_status(executor, request).await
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

/// To a client, fewer locks than keys mean that the transaction is decided: committed if there is a timestamp, else
/// rolled back. The executor's refusal for a lock that the caller may not change has only that lock, so it must never
/// reach a client without an error.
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
        // That it has committed is what was asked, not an error.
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

/// TinyKV knows the form for a whole region only; kvproto's two others come with the message.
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

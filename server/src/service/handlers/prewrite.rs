//! KvPrewrite: decodes kvproto's request into Percolator's command, and encodes the reply.
//! The services of TinyKV and of NoKV's Go client convert their own prewrites to this request.

use nokv_engine::Engine;
use nokv_percolator::{
    Assertion, AssertionLevel, CommitBy, Key, KeyError, KeyGuard, LockConstraints, Mutation, MutationOp, Prewrite,
    PrewriteReply, Timestamp,
};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::kvrpcpb::prewrite_request::PessimisticAction;
use nokv_proto::kvrpcpb::{self, Op, PrewriteRequest, PrewriteResponse};
use nokv_raftstore::RequestContext;
use tonic::Status;

use super::answer::answer;
use super::context::{check_write_key, request_context};
use super::key_error;
use super::region_error::KeySpace;
use crate::executor::{Authorized, ClientKind, PrewriteTerms};

pub(crate) async fn prewrite<E: Engine>(
    executor: Authorized<'_, E>,
    request: PrewriteRequest,
) -> Result<PrewriteResponse, Status> {
    if let Some(error) = check_client(executor.request.client, &request)? {
        return Ok(PrewriteResponse { errors: vec![error], ..Default::default() });
    }
    let is_one_phase = request.try_one_pc;
    let (context, command, terms) = decode(request)?;
    let result = executor.prewrite_with(&context, command, &terms).await;
    answer(result, KeySpace::Transactional, |(reply, lowest_commit_ts)| encode(reply, lowest_commit_ts, is_one_phase))
}

/// Rejects the prewrites that are unsafe for clients other than NoKV's Rust client: writes to NoKV's reserved keys, and
/// client-rust's async commit with `CheckNotExists`.
fn check_client(client: ClientKind, request: &PrewriteRequest) -> Result<Option<kvrpcpb::KeyError>, Status> {
    if let Some(at) = request.mutations.iter().position(|mutation| client.cannot_see(&mutation.key)) {
        let text = format!("mutations[{at}].key begins with the bytes ff 4e 4b, which are reserved; use another key");
        return Err(Status::invalid_argument(text));
    }
    // `CheckNotExists` writes no lock, but client-rust expects the key to be locked like the other keys of an async
    // commit. Lock resolution would find no lock there, and roll back a transaction that was already acknowledged.
    let is_check = |mutation: &kvrpcpb::Mutation| mutation.op() == Op::CheckNotExists;
    let is_async = request.use_async_commit && !request.try_one_pc;
    let text = "tikv-client cannot use async commit in a transaction that inserts a key and deletes it again; use put \
                instead of insert, or a pessimistic transaction";
    Ok((is_async && client == ClientKind::ClientRust && request.mutations.iter().any(is_check))
        .then(|| kvrpcpb::KeyError { abort: errors::tag(ErrorCode::Refused, text), ..Default::default() }))
}

fn decode(request: PrewriteRequest) -> Result<(RequestContext, Prewrite, PrewriteTerms), Status> {
    let terms = PrewriteTerms {
        constraints: lock_constraints(&request)?,
        max_commit_ts: Timestamp(request.max_commit_ts),
        is_blind: request.nokv_blind_write && request.try_one_pc && request.for_update_ts == 0,
    };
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
    Ok((context, command, terms))
}

/// Encodes the reply. For one-phase commit and async commit, a response without a timestamp tells the client to fall
/// back to two-phase commit.
fn encode(mut reply: PrewriteReply, lowest_commit_ts: Option<Timestamp>, is_one_phase: bool) -> PrewriteResponse {
    // Put failed assertions last, because clients report only the first error. If there is also a write conflict, the
    // assertion may have failed only because of that conflict.
    reply.errors.sort_by_key(|error| matches!(error, KeyError::AssertionFailed { .. }));
    // `reply.commit_ts` is set after a one-phase commit, and when a retry finds its transaction committed. If the
    // request is not one-phase, return that timestamp in `min_commit_ts`, because client-go exits on an unexpected
    // `one_pc_commit_ts`.
    //
    // `lowest_commit_ts` is set only for a two-phase `Client::mutate` of NoKV's Rust client, which reads the lowest
    // timestamp at which it may commit from `one_pc_commit_ts`.
    let (min_commit_ts, one_pc_commit_ts) = if is_one_phase {
        (reply.min_commit_ts, reply.commit_ts)
    } else {
        (reply.min_commit_ts.max(reply.commit_ts), lowest_commit_ts.unwrap_or_default())
    };
    PrewriteResponse {
        errors: reply.errors.into_iter().map(key_error::to_wire).collect(),
        min_commit_ts: min_commit_ts.0,
        one_pc_commit_ts: one_pc_commit_ts.0,
        ..Default::default()
    }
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

/// Rejects the unsupported fields that would change the meaning of the request.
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

/// Decodes the mutations. `actions` may be longer than `mutations`, because client-rust sends the actions of the whole
/// transaction with each request. The extra actions are ignored.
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
        // Both ops decode alike, because the prewrite takes the mode (shared or exclusive) from the key's pessimistic
        // lock. If the pessimistic lock was lost, the new lock is exclusive.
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

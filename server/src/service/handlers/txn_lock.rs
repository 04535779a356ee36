//! The calls that lock transactional keys before their values are known, and release them again.
//! A lock is waited for here, on this call alone: others of the same stream go on.

use std::time::Duration;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::{Key, KeyError, LockMode, PessimisticLock, PessimisticRollback, Timestamp};
use nokv_proto::kvrpcpb::{
    Assertion, Mutation, Op, PessimisticLockKeyResult, PessimisticLockKeyResultType as ResultType,
    PessimisticLockRequest, PessimisticLockResponse, PessimisticLockWakeUpMode, PessimisticRollbackRequest,
    PessimisticRollbackResponse,
};
use nokv_proto::version::Feature;
use tonic::Status;

use super::answer::answer;
use super::context::{check_write_key, request_context, write_keys};
use super::key_error;
use super::region_error::KeySpace;
use crate::executor::{Authorized, Executor, LockRefusal, LockRequest};

/// The longest wait, and that of a client that names none: client-rust gives a request up after two seconds.
const WAIT_MAX: Duration = Duration::from_secs(1);

pub(crate) async fn pessimistic_lock<E: Engine>(
    executor: Authorized<'_, E>,
    request: PessimisticLockRequest,
) -> Result<PessimisticLockResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    let takes_newest = request.wake_up_mode() == PessimisticLockWakeUpMode::WakeUpModeForceLock;
    if takes_newest && request.mutations.len() != 1 {
        return Err(Status::invalid_argument("wake_up_mode is for requests with one mutation; leave it out"));
    }
    if request.lock_only_if_exists && !request.return_values {
        return Err(Status::invalid_argument("lock_only_if_exists requires return_values"));
    }
    check_write_key(&request.primary_lock, "primary_lock")?;
    let wait_max = match request.wait_timeout {
        0 => WAIT_MAX,
        wait_ms => u64::try_from(wait_ms).map_or(Duration::ZERO, Duration::from_millis).min(WAIT_MAX),
    };
    let wants_existence = request.return_values || request.check_existence;
    let mode = mode(&request)?;
    if mode == LockMode::Shared {
        executor.raftstore().cluster_version().require(Feature::SharedLocks)?;
    }
    let command = PessimisticLock {
        keys: request.mutations.iter().enumerate().map(key_to_lock).collect::<Result<_, _>>()?,
        primary: request.primary_lock,
        start_ts: Timestamp(request.start_version),
        ttl_ms: request.lock_ttl,
        for_update_ts: Timestamp(request.for_update_ts.max(request.start_version)),
        min_commit_ts: Timestamp(request.min_commit_ts),
        returns_values: wants_existence || takes_newest,
        only_if_exists: request.lock_only_if_exists,
    };
    let tag = request.context.map(|context| context.resource_group_tag).filter(|tag| !tag.is_empty());
    let _tagged = tag.map(|tag| executor.tag_wait(command.start_ts, tag));
    let for_update_ts = command.for_update_ts;
    let locking = LockRequest { command, mode, wait_max };
    if takes_newest {
        let result = executor.lock_newest(&context, locking).await;
        return answer(result, KeySpace::Transactional, |reply| match reply {
            Ok((value, locked_ts)) => locked_newest(value, (locked_ts > for_update_ts).then_some(locked_ts)),
            Err(error) => {
                // Clients look for a result of each key, too.
                let failed =
                    PessimisticLockKeyResult { r#type: ResultType::LockResultFailed.into(), ..Default::default() };
                PessimisticLockResponse { results: vec![failed], ..refused(&executor, error) }
            }
        });
    }
    let result = match request.return_values {
        true => executor.lock_keys(&context, locking).await,
        false => executor.lock_keys_without_values(&context, locking).await,
    };
    answer(result, KeySpace::Transactional, |reply| match reply {
        Ok(values) => locked(values, request.return_values, wants_existence),
        Err(error) => refused(&executor, error),
    })
}

/// Each holder of a shared lock is an error of its own. TiKV nests them in one lock, which only recent versions of
/// client-go can resolve.
fn refused<E: Engine>(executor: &Executor<E>, LockRefusal { error, shared }: LockRefusal) -> PessimisticLockResponse {
    let errors = if shared.is_empty() { vec![error] } else { shared.into_iter().map(KeyError::Locked).collect() };
    let mut errors: Vec<_> = errors.into_iter().map(key_error::to_wire).collect();
    for wait in errors.iter_mut().flat_map(|error| &mut error.deadlock).flat_map(|deadlock| &mut deadlock.wait_chain) {
        wait.resource_group_tag = executor.wait_tag(Timestamp(wait.txn));
    }
    PessimisticLockResponse { errors, ..Default::default() }
}

/// One key, locked with a newer timestamp than its client knew if there was a `conflict`.
fn locked_newest(value: Option<Bytes>, conflict: Option<Timestamp>) -> PessimisticLockResponse {
    let kind = if conflict.is_some() { ResultType::LockResultLockedWithConflict } else { ResultType::LockResultNormal };
    let result = PessimisticLockKeyResult {
        r#type: kind.into(),
        existence: value.is_some(),
        value: value.unwrap_or_default(),
        locked_with_conflict_ts: conflict.unwrap_or_default().0,
        ..Default::default()
    };
    PessimisticLockResponse { results: vec![result], ..Default::default() }
}

fn mode(request: &PessimisticLockRequest) -> Result<LockMode, Status> {
    let shares = |mutation: &Mutation| mutation.op() == Op::SharedPessimisticLock;
    let refusal = if !request.mutations.iter().any(shares) {
        return Ok(LockMode::Exclusive);
    } else if !request.mutations.iter().all(shares) {
        "a request cannot mix shared and exclusive locks; send one request for each mode"
    } else if request.mutations.iter().any(|mutation| mutation.key == request.primary_lock) {
        "the primary key cannot have a shared lock; lock another key in exclusive mode first"
    } else {
        return Ok(LockMode::Shared);
    };
    Err(Status::invalid_argument(refusal))
}

fn key_to_lock((at, mutation): (usize, &Mutation)) -> Result<(Key, bool), Status> {
    check_write_key(&mutation.key, &format!("mutations[{at}].key"))?;
    if !matches!(mutation.op(), Op::PessimisticLock | Op::SharedPessimisticLock) {
        let known = "PessimisticLock (5) or SharedPessimisticLock (8)";
        let text = format!("invalid mutations[{at}].op {}: must be {known}", mutation.op);
        return Err(Status::invalid_argument(text));
    }
    Ok((Key::encode(&mutation.key), mutation.assertion() == Assertion::NotExist))
}

/// Clients take the values, and whether there are any, by the place of their keys in the request.
fn locked(values: Vec<Option<Bytes>>, returns_values: bool, wants_existence: bool) -> PessimisticLockResponse {
    let not_founds = if wants_existence { values.iter().map(Option::is_none).collect() } else { Vec::new() };
    let values = if returns_values { values.into_iter().map(Option::unwrap_or_default).collect() } else { Vec::new() };
    PessimisticLockResponse { values, not_founds, ..Default::default() }
}

pub(crate) async fn pessimistic_rollback<E: Engine>(
    executor: Authorized<'_, E>,
    request: PessimisticRollbackRequest,
) -> Result<PessimisticRollbackResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    let command = PessimisticRollback {
        keys: write_keys(&request.keys, "keys")?,
        start_ts: Timestamp(request.start_version),
        for_update_ts: Timestamp(request.for_update_ts),
    };
    executor.cancel_waits(&command);
    let result = if command.keys.is_empty() {
        // Without keys it means all pessimistic locks of the transaction in the region.
        executor.release_region(&context, command.start_ts, command.for_update_ts).await
    } else {
        executor.write(&context, &command).await
    };
    answer(result, KeySpace::Transactional, |reply: Result<(), KeyError>| PessimisticRollbackResponse {
        errors: reply.err().map(key_error::to_wire).into_iter().collect(),
        ..Default::default()
    })
}

//! Converts kvproto requests for stores that support only TinyKv. Fields that TinyKv lacks are dropped. A prewrite
//! response then has neither `min_commit_ts` nor a commit timestamp, so the transaction commits in two phases.

use bytes::Bytes;
use futures_util::future::try_join_all;
use nokv_proto::{kvrpcpb, tinykvpb};

use crate::rpc::{Reply, RpcError};

/// Converts a prewrite request. TinyKv supports all mutations that this client sends: puts, deletions and locks.
pub(crate) fn prewrite(request: kvrpcpb::PrewriteRequest) -> tinykvpb::PrewriteRequest {
    let mutation = |mutation: kvrpcpb::Mutation| tinykvpb::Mutation {
        op: op_number(mutation.op),
        key: mutation.key,
        value: mutation.value,
    };
    tinykvpb::PrewriteRequest {
        context: request.context,
        mutations: request.mutations.into_iter().map(mutation).collect(),
        primary_lock: request.primary_lock,
        start_version: request.start_version,
        lock_ttl: request.lock_ttl,
    }
}

/// Converts a kvproto operation code to TinyKV's code. Any other operation becomes -1, which is invalid in both
/// protocols.
fn op_number(op: i32) -> i32 {
    match kvrpcpb::Op::try_from(op) {
        Ok(kvrpcpb::Op::Put) => tinykvpb::Op::Put.into(),
        Ok(kvrpcpb::Op::Del) => tinykvpb::Op::Del.into(),
        Ok(kvrpcpb::Op::Lock) => tinykvpb::Op::Lock.into(),
        _ => -1,
    }
}

/// Converts a status request. TinyKv's call always rolls back a transaction that it does not find.
pub(crate) fn status(request: kvrpcpb::CheckTxnStatusRequest) -> tinykvpb::CheckTxnStatusRequest {
    tinykvpb::CheckTxnStatusRequest {
        context: request.context,
        primary_key: request.primary_key,
        lock_ts: request.lock_ts,
        current_ts: request.current_ts,
    }
}

/// Converts the response to a status request.
pub(crate) fn status_answer(answer: tinykvpb::CheckTxnStatusResponse) -> kvrpcpb::CheckTxnStatusResponse {
    kvrpcpb::CheckTxnStatusResponse {
        region_error: answer.region_error,
        lock_ttl: answer.lock_ttl,
        commit_version: answer.commit_version,
        action: answer.action,
        ..Default::default()
    }
}

/// Reads the keys of a batch one by one with `get`.
pub(crate) async fn batch_get<'a>(
    request: kvrpcpb::BatchGetRequest,
    get: impl Fn(kvrpcpb::GetRequest) -> Reply<'a, kvrpcpb::GetResponse>,
) -> Result<kvrpcpb::BatchGetResponse, RpcError> {
    let kvrpcpb::BatchGetRequest { context, keys, version, need_commit_ts } = request;
    let one = |key: &Bytes| {
        let (context, key) = (context.clone(), key.clone());
        get(kvrpcpb::GetRequest { context, key, version, need_commit_ts, nokv_written_after: 0 })
    };
    let mut response = kvrpcpb::BatchGetResponse::default();
    for (found, key) in try_join_all(keys.iter().map(one)).await?.into_iter().zip(&keys) {
        let kvrpcpb::GetResponse { region_error, error, value, not_found, commit_ts, .. } = found;
        if region_error.is_some() {
            return Ok(kvrpcpb::BatchGetResponse { region_error, ..Default::default() });
        }
        if !not_found || error.is_some() {
            response.pairs.push(kvrpcpb::KvPair { error, key: key.clone(), value, commit_ts });
        }
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiny_kv_operation_codes_are_converted() {
        let mutations = [0, 1, 2, 3, 4, 6].map(|op| kvrpcpb::Mutation { op, ..Default::default() }).to_vec();
        let tiny = prewrite(kvrpcpb::PrewriteRequest { mutations, try_one_pc: true, ..Default::default() });
        let ops: Vec<i32> = tiny.mutations.iter().map(|mutation| mutation.op).collect();
        assert_eq!(ops, [0, 1, 3, -1, -1, -1]);
        let asked = kvrpcpb::CheckTxnStatusRequest { lock_ts: 7, current_ts: 9, ..Default::default() };
        assert_eq!((status(asked.clone()).lock_ts, status(asked).current_ts), (7, 9));
        let answer = tinykvpb::CheckTxnStatusResponse { lock_ttl: 3, commit_version: 4, ..Default::default() };
        assert_eq!((status_answer(answer.clone()).lock_ttl, status_answer(answer).commit_version), (3, 4));
    }
}

//! The calls that read transactional keys: KvGet, KvBatchGet, KvScan and KvScanLock.
//! Each handler decodes kvproto's request into Percolator's command, and encodes the reply.

use nokv_engine::Engine;
use nokv_percolator::{BatchGet, Get, Key, KeyError, Pair, Timestamp};
use nokv_proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, GetRequest, GetResponse, KvPair, OmittedEntries, ScanLockRequest,
    ScanLockResponse, ScanRequest, ScanResponse,
};
use nokv_raftstore::RequestContext;
use nokv_spaces::Tally;
use tonic::Status;

use super::answer::answer;
use super::context::{encoded_bound, read_point, request_context};
use super::key_error;
use super::region_error::KeySpace;
use crate::executor::{Authorized, Executor, RegionLocks, RegionScan};

pub(crate) async fn get<E: Engine>(executor: Authorized<'_, E>, request: GetRequest) -> Result<GetResponse, Status> {
    let (with_commit_ts, written_after) = (request.need_commit_ts, Timestamp(request.nokv_written_after));
    let (context, command) = get_command(request)?;
    let result = executor.read_key(&context, command, written_after).await;
    answer(result, KeySpace::Transactional, |reply| match reply {
        Ok(Some(found)) => {
            let commit_ts = if with_commit_ts { found.commit_ts.0 } else { 0 };
            GetResponse { value: found.value, commit_ts, ..Default::default() }
        }
        Ok(None) => GetResponse { not_found: true, ..Default::default() },
        Err(error) => GetResponse { error: key_error::of_reply::<()>(Err(error)), ..Default::default() },
    })
}

/// Decodes a Get. Takes the request by value, so that the handler's future does not have to store it.
fn get_command(request: GetRequest) -> Result<(RequestContext, Get), Status> {
    let context = request_context(request.context.as_ref())?;
    let read = read_point(request.context.as_ref(), request.version, request.need_commit_ts)?;
    Ok((context, Get { key: Key::encode(&request.key), read }))
}

pub(crate) async fn batch_get<E: Engine>(
    executor: Authorized<'_, E>,
    request: BatchGetRequest,
) -> Result<BatchGetResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    let read = read_point(request.context.as_ref(), request.version, request.need_commit_ts)?;
    let command = BatchGet { keys: request.keys.iter().map(|key| Key::encode(key)).collect(), read };
    let result = executor.read_keys(&context, command).await;
    let with_commit_ts = request.need_commit_ts;
    answer(result, KeySpace::Transactional, |reply| {
        let pairs = match reply {
            Ok(pairs) => pairs,
            Err(error) => {
                let (error, pairs) = key_error::of_whole(key_error::to_wire(error));
                return BatchGetResponse { error, pairs, ..Default::default() };
            }
        };
        let pair = |pair: Pair| {
            let commit_ts = pair.result.as_ref().map_or(0, |found| found.commit_ts.0);
            KvPair { commit_ts: if with_commit_ts { commit_ts } else { 0 }, ..pair_to_wire(pair) }
        };
        BatchGetResponse { pairs: pairs.into_iter().map(pair).collect(), ..Default::default() }
    })
}

pub(crate) async fn scan<E: Engine>(executor: Authorized<'_, E>, request: ScanRequest) -> Result<ScanResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    if request.sample_step != 0 {
        return Err(Status::invalid_argument("sample_step is not supported; omit it"));
    }
    if request.reverse && request.nokv_changed_since != 0 {
        return Err(Status::invalid_argument("nokv_changed_since is not supported in a reverse scan"));
    }
    let (lower, upper) = if request.reverse {
        check_reverse_start(&executor, &context, &request.start_key)?;
        (encoded_bound(&request.end_key), encoded_bound(&request.start_key))
    } else {
        (Key::encode(&request.start_key).into_encoded(), encoded_bound(&request.end_key))
    };
    let scan = RegionScan {
        lower,
        upper,
        read: read_point(request.context.as_ref(), request.version, false)?,
        limit: usize::try_from(request.limit).unwrap_or(usize::MAX),
        key_only: request.key_only,
        reverse: request.reverse,
    };
    if request.nokv_changed_since != 0 {
        // Boxed, so that this path does not enlarge the future of every scan.
        let result = Box::pin(executor.changed_keys(&context, scan, Timestamp(request.nokv_changed_since))).await;
        return answer(result, KeySpace::Transactional, |reply| match reply {
            Ok((keys, nokv_has_deletions)) => {
                let pairs = keys.into_iter().map(|key| KvPair { key, ..Default::default() }).collect();
                ScanResponse { pairs, nokv_has_deletions, ..Default::default() }
            }
            Err(error) => failed_scan(error),
        });
    }
    let result = executor.read_range(&context, scan).await;
    answer(result, KeySpace::Transactional, |reply| match reply {
        Ok(mut pairs) => {
            let omits =
                request.nokv_omit_unexpired && !request.key_only && pairs.iter().all(|pair| pair.result.is_ok());
            let nokv_omitted = omits.then(|| Box::new(omit_unexpired(&mut pairs, Timestamp(request.version))));
            ScanResponse { pairs: pairs.into_iter().map(pair_to_wire).collect(), nokv_omitted, ..Default::default() }
        }
        Err(error) => failed_scan(error),
    })
}

fn failed_scan(error: KeyError) -> ScanResponse {
    let (error, pairs) = key_error::of_whole(key_error::to_wire(error));
    ScanResponse { error, pairs, ..Default::default() }
}

/// Removes the entries whose TTL has not expired from `pairs`, and returns statistics about them. The job that deletes
/// expired entries needs only those statistics. The last pair is always kept, because the client starts its next page
/// after that key.
fn omit_unexpired(pairs: &mut Vec<Pair>, now: Timestamp) -> OmittedEntries {
    let (last, mut tally) = (pairs.pop(), Tally::default());
    pairs.retain(|pair| {
        let omitted = pair.result.as_ref().ok().and_then(|found| Tally::of_omitted(&pair.key, &found.value, now));
        tally.add(omitted.unwrap_or_default());
        omitted.is_none()
    });
    pairs.extend(last);
    let Tally { due_ms, weight, counts } = tally;
    OmittedEntries { entries: counts.entries, ending: counts.ending, earliest_end_ms: due_ms, weight }
}

pub(crate) async fn scan_lock<E: Engine>(
    executor: Authorized<'_, E>,
    request: ScanLockRequest,
) -> Result<ScanLockResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    let limit = usize::try_from(request.limit).unwrap_or(usize::MAX);
    let locks = RegionLocks {
        lower: encoded_bound(&request.start_key),
        upper: encoded_bound(&request.end_key),
        max_ts: Timestamp(request.max_version),
        // In TiKV's protocol, 0 means unlimited.
        limit: if limit == 0 { usize::MAX } else { limit },
    };
    let result = executor.scan_locks(&context, &locks).await;
    answer(result, KeySpace::Transactional, |locks| ScanLockResponse {
        locks: locks.into_iter().map(key_error::lock_to_wire).collect(),
        ..Default::default()
    })
}

/// Rejects a reverse scan without a start key, unless the region is the last one. Such a scan starts at the end of the
/// key space, but client-go sends it to the first region, where any result would be wrong.
pub(crate) fn check_reverse_start<E: Engine>(
    executor: &Executor<E>,
    context: &RequestContext,
    start_key: &[u8],
) -> Result<(), Status> {
    let Some(status) = executor.raftstore().region(context.region_id).filter(|_| start_key.is_empty()) else {
        return Ok(());
    };
    // If the client's epoch is stale, skip this check, so that the client gets `epoch_not_match` from the executor.
    let is_known =
        context.epoch.is_none_or(|epoch| epoch.version == status.state.region.region_epoch.unwrap_or_default().version);
    if status.state.region.end_key.is_empty() || !is_known {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "a reverse scan without start_key starts at the end of the key space, but region {} is not the last region; \
         specify start_key",
        context.region_id
    )))
}

fn pair_to_wire(pair: Pair) -> KvPair {
    match pair.result {
        Ok(found) => KvPair { key: pair.key, value: found.value, ..Default::default() },
        Err(error) => KvPair { key: pair.key, error: key_error::of_reply::<()>(Err(error)), ..Default::default() },
    }
}

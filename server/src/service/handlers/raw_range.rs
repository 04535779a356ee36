//! The calls on many raw keys: RawBatchGet, RawBatchPut, RawBatchDelete, RawScan, RawBatchScan and RawChecksum. Answers
//! of the reads have no place for an error that TiKV's clients would look at, but for a region error. So what is wrong
//! with such a request is said in a gRPC status; `tikv_refusal` knows how to say it in a batch.

use nokv_engine::Engine;
use nokv_proto::kvrpcpb::{
    ChecksumAlgorithm, Context, KeyRange, KvPair, RawBatchDeleteRequest, RawBatchDeleteResponse, RawBatchGetRequest,
    RawBatchGetResponse, RawBatchPutRequest, RawBatchPutResponse, RawBatchScanRequest, RawBatchScanResponse,
    RawChecksumRequest, RawChecksumResponse, RawScanRequest, RawScanResponse,
};
use nokv_proto::{errorpb, tinykvpb};
use nokv_raftstore::RequestContext;
use tonic::Status;

use super::answer::Answer as _;
use super::answer::answer;
use super::context::{check_key_size, request_context};
use super::raw::refuse_cf;
use super::raw_api::RawKeys;
use super::region_error;
use super::txn_read::check_reverse_start;
use crate::executor::{Authorized, ExecuteError, RawChecksum, RawPair, RawRange, RawSpace, RawWrite};

/// Each key that exists, in the order in which they were asked for.
pub(crate) async fn batch_get<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawBatchGetRequest,
) -> Result<RawBatchGetResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    check_cf(&request.cf)?;
    let keys = RawKeys::of(&executor, request.context.as_ref());
    let result = executor.raw_batch_get(&context, keys.space, &keys.keys(request.keys)?).await;
    answer(result, keys.space.into(), |pairs| RawBatchGetResponse { pairs: to_wire(pairs), ..Default::default() })
}

/// All or nothing, in one entry of the region's log.
pub(crate) async fn batch_put<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawBatchPutRequest,
) -> Result<RawBatchPutResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    if let Some(error) = refuse_cf(&request.cf) {
        return Ok(RawBatchPutResponse { error, ..Default::default() });
    }
    let keys = RawKeys::of(&executor, request.context.as_ref());
    let ttls = ttls(&request)?;
    ttls.iter().try_for_each(|ttl| keys.check_ttl(*ttl))?;
    for (at, pair) in request.pairs.iter().enumerate() {
        check_key_size(&pair.key, &format!("pairs[{at}].key"))?;
    }
    let kept = keys.keys(request.pairs.iter().map(|pair| pair.key.clone()))?;
    let each = kept.iter().zip(&request.pairs).zip(ttls);
    let writes: Vec<_> = each.map(|((key, pair), ttl_s)| RawWrite { key, value: Some(&pair.value), ttl_s }).collect();
    let result = write(executor, &context, keys.space, &writes, request.for_cas).await;
    answer(result, keys.space.into(), |()| RawBatchPutResponse::default())
}

/// The time to live of each pair: older clients name one for all, newer ones one for all or for each.
fn ttls(request: &RawBatchPutRequest) -> Result<Vec<u64>, Status> {
    #[expect(deprecated, reason = "older clients name one time to live for all pairs")]
    let for_all = request.ttl;
    let (named, pairs) = (&request.ttls, request.pairs.len());
    match named[..] {
        [] => Ok(vec![for_all; pairs]),
        [for_all] => Ok(vec![for_all; pairs]),
        _ if named.len() == pairs => Ok(named.clone()),
        _ => Err(Status::invalid_argument(format!(
            "got {} ttls for {pairs} pairs; specify one for all pairs, or one per pair",
            named.len()
        ))),
    }
}

/// `in_order`: some of the keys are also compared and swapped.
async fn write<E: Engine>(
    executor: Authorized<'_, E>,
    context: &RequestContext,
    space: RawSpace,
    writes: &[RawWrite<'_>],
    in_order: bool,
) -> Result<(), ExecuteError> {
    if in_order {
        executor.raw_write_in_order(context, space, writes).await
    } else {
        executor.raw_write(context, space, writes).await
    }
}

/// As [`batch_put`].
pub(crate) async fn batch_delete<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawBatchDeleteRequest,
) -> Result<RawBatchDeleteResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    if let Some(error) = refuse_cf(&request.cf) {
        return Ok(RawBatchDeleteResponse { error, ..Default::default() });
    }
    for (at, key) in request.keys.iter().enumerate() {
        check_key_size(key, &format!("keys[{at}]"))?;
    }
    let keys = RawKeys::of(&executor, request.context.as_ref());
    let kept = keys.keys(request.keys)?;
    let writes: Vec<_> = kept.iter().map(|key| RawWrite { key, ..RawWrite::default() }).collect();
    let result = write(executor, &context, keys.space, &writes, request.for_cas).await;
    answer(result, keys.space.into(), |()| RawBatchDeleteResponse::default())
}

/// TinyKv's RawScan, whose answer has a text.
pub(crate) async fn scan_tiny<E: Engine>(
    executor: Authorized<'_, E>,
    request: tinykvpb::RawScanRequest,
) -> Result<tinykvpb::RawScanResponse, Status> {
    let tinykvpb::RawScanRequest { context, start_key, limit, cf } = request;
    if let Some(error) = refuse_cf(&cf) {
        request_context(context.as_ref())?;
        return Ok(tinykvpb::RawScanResponse { error, ..Default::default() });
    }
    let answer = scan(executor, RawScanRequest { context, start_key, limit, ..Default::default() }).await?;
    Ok(tinykvpb::RawScanResponse { region_error: answer.region_error, kvs: answer.kvs, ..Default::default() })
}

/// TiKV's RawScan.
pub(crate) async fn scan<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawScanRequest,
) -> Result<RawScanResponse, Status> {
    let scanned = Scans {
        context: request.context,
        ranges: vec![KeyRange { start_key: request.start_key, end_key: request.end_key }],
        each_limit: request.limit,
        key_only: request.key_only,
        reverse: request.reverse,
        cf: request.cf,
    };
    Ok(match scanned.run(executor).await? {
        Ok(kvs) => RawScanResponse { kvs, ..Default::default() },
        Err(error) => RawScanResponse::refused(error),
    })
}

/// Several ranges of one region, one after the other.
pub(crate) async fn batch_scan<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawBatchScanRequest,
) -> Result<RawBatchScanResponse, Status> {
    let RawBatchScanRequest { context, ranges, each_limit, key_only, cf, reverse } = request;
    let scanned = Scans { context, ranges, each_limit, key_only, reverse, cf };
    Ok(match scanned.run(executor).await? {
        Ok(kvs) => RawBatchScanResponse { kvs, ..Default::default() },
        Err(error) => RawBatchScanResponse::refused(error),
    })
}

/// A number for all pairs of some ranges of one region.
pub(crate) async fn checksum<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawChecksumRequest,
) -> Result<RawChecksumResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    if ChecksumAlgorithm::try_from(request.algorithm) != Ok(ChecksumAlgorithm::Crc64Xor) {
        return Err(Status::invalid_argument("the checksum algorithm is not supported; use Crc64_Xor"));
    }
    let keys = RawKeys::of(&executor, request.context.as_ref());
    let mut ranges = Vec::with_capacity(request.ranges.len());
    for KeyRange { start_key, end_key } in request.ranges {
        let (lower, upper) = keys.range(start_key, end_key)?;
        ranges.push(RawRange { lower, upper, ..RawRange::default() });
    }
    let result = executor.raw_checksum(&context, keys.space, &ranges).await;
    answer(result, keys.space.into(), |RawChecksum { checksum, pairs, bytes }| RawChecksumResponse {
        checksum,
        total_kvs: pairs,
        total_bytes: bytes,
        ..Default::default()
    })
}

struct Scans {
    context: Option<Context>,
    ranges: Vec<KeyRange>,
    each_limit: u32,
    key_only: bool,
    reverse: bool,
    cf: String,
}

impl Scans {
    async fn run<E: Engine>(
        self,
        executor: Authorized<'_, E>,
    ) -> Result<Result<Vec<KvPair>, Box<errorpb::Error>>, Status> {
        let context = request_context(self.context.as_ref())?;
        check_cf(&self.cf)?;
        let keys = RawKeys::of(&executor, self.context.as_ref());
        let limit = usize::try_from(self.each_limit).unwrap_or(usize::MAX);
        let mut ranges = Vec::with_capacity(self.ranges.len());
        for KeyRange { start_key, end_key } in self.ranges {
            if self.reverse {
                check_reverse_start(&executor, &context, &start_key)?;
            }
            let (lower, upper) = if self.reverse { (end_key, start_key) } else { (start_key, end_key) };
            let (lower, upper) = keys.range(lower, upper)?;
            ranges.push(RawRange { lower, upper, limit, reverse: self.reverse });
        }
        Ok(match executor.raw_scan_ranges(&context, keys.space, &ranges, self.key_only).await {
            Ok(pairs) => Ok(to_wire(pairs)),
            Err(error) => Err(region_error::to_wire(error.into(), keys.space.into())?),
        })
    }
}

fn check_cf(cf: &str) -> Result<(), Status> {
    refuse_cf(cf).map_or(Ok(()), |text| Err(Status::invalid_argument(text)))
}

fn to_wire(pairs: Vec<RawPair>) -> Vec<KvPair> {
    pairs.into_iter().map(|(key, value)| KvPair { key, value, ..Default::default() }).collect()
}

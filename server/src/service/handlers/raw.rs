//! The calls on one raw key: RawGet, RawPut, RawDelete, RawCompareAndSwap, RawGetKeyTTL. There is one column family for
//! them, which clients call `default` or nothing; any other is refused in the response, as TinyKV does.

use nokv_engine::Engine;
use nokv_proto::kvrpcpb::{
    RawCasRequest, RawCasResponse, RawDeleteRequest, RawDeleteResponse, RawGetKeyTtlRequest, RawGetKeyTtlResponse,
    RawGetRequest, RawGetResponse, RawPutRequest, RawPutResponse,
};
use tonic::Status;

use super::answer::answer;
use super::context::{check_key_size, request_context};
use super::raw_api::RawKeys;
use crate::executor::{Authorized, RawWrite};

/// What is wrong with a column family's name, if anything.
pub(crate) fn refuse_cf(cf: &str) -> Option<String> {
    let served = cf.is_empty() || cf == "default";
    (!served).then(|| format!("unknown column family {cf:?} for raw keys; use \"default\" or omit it"))
}

pub(crate) async fn get<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawGetRequest,
) -> Result<RawGetResponse, Status> {
    let (context, space, key) = {
        // It ends with the block: what an async function has borrowed from, its future keeps.
        let request = request;
        let context = request_context(request.context.as_ref())?;
        if let Some(error) = refuse_cf(&request.cf) {
            return Ok(RawGetResponse { error, ..Default::default() });
        }
        let keys = RawKeys::of(&executor, request.context.as_ref());
        (context, keys.space, keys.key(request.key)?)
    };
    let result = executor.raw_get(&context, space, &key).await;
    answer(result, space.into(), |value| RawGetResponse {
        not_found: value.is_none(),
        value: value.unwrap_or_default(),
        ..Default::default()
    })
}

pub(crate) async fn put<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawPutRequest,
) -> Result<RawPutResponse, Status> {
    let (context, space, key, value, ttl_s, in_order) = {
        let request = request;
        let context = request_context(request.context.as_ref())?;
        check_key_size(&request.key, "key")?;
        let keys = RawKeys::of(&executor, request.context.as_ref());
        keys.check_ttl(request.ttl)?;
        if let Some(error) = refuse_cf(&request.cf) {
            return Ok(RawPutResponse { error, ..Default::default() });
        }
        (context, keys.space, keys.key(request.key)?, request.value, request.ttl, request.for_cas)
    };
    let write = [RawWrite { key: &key, value: Some(&value), ttl_s }];
    let result = if in_order {
        Box::pin(executor.raw_write_in_order(&context, space, &write)).await
    } else {
        executor.raw_write(&context, space, &write).await
    };
    answer(result, space.into(), |()| RawPutResponse::default())
}

pub(crate) async fn delete<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawDeleteRequest,
) -> Result<RawDeleteResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    check_key_size(&request.key, "key")?;
    if let Some(error) = refuse_cf(&request.cf) {
        return Ok(RawDeleteResponse { error, ..Default::default() });
    }
    let keys = RawKeys::of(&executor, request.context.as_ref());
    let key = keys.key(request.key)?;
    let write = [RawWrite { key: &key, ..RawWrite::default() }];
    let result = if request.for_cas {
        executor.raw_write_in_order(&context, keys.space, &write).await
    } else {
        executor.raw_write(&context, keys.space, &write).await
    };
    answer(result, keys.space.into(), |()| RawDeleteResponse::default())
}

pub(crate) async fn compare_and_swap<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawCasRequest,
) -> Result<RawCasResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    check_key_size(&request.key, "key")?;
    let keys = RawKeys::of(&executor, request.context.as_ref());
    keys.check_ttl(request.ttl)?;
    if let Some(error) = refuse_cf(&request.cf) {
        return Ok(RawCasResponse { error, ..Default::default() });
    }
    let key = keys.key(request.key)?;
    let expected = (!request.previous_not_exist).then_some(&request.previous_value[..]);
    let value = (!request.delete).then_some(&request.value[..]);
    let write = RawWrite { key: &key, value, ttl_s: request.ttl };
    let result = executor.raw_compare_and_swap(&context, keys.space, expected, write).await;
    answer(result, keys.space.into(), |(succeed, found)| RawCasResponse {
        succeed,
        previous_not_exist: found.is_none(),
        previous_value: found.unwrap_or_default(),
        ..Default::default()
    })
}

/// How many seconds a key still has; 0 = it does not end by itself.
pub(crate) async fn get_key_ttl<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawGetKeyTtlRequest,
) -> Result<RawGetKeyTtlResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    if let Some(error) = refuse_cf(&request.cf) {
        return Ok(RawGetKeyTtlResponse { error, ..Default::default() });
    }
    let keys = RawKeys::of(&executor, request.context.as_ref());
    let key = keys.key(request.key)?;
    let result = executor.raw_ttl(&context, keys.space, &key).await;
    answer(result, keys.space.into(), |ttl| RawGetKeyTtlResponse {
        not_found: ttl.is_none(),
        ttl: ttl.unwrap_or_default(),
        ..Default::default()
    })
}

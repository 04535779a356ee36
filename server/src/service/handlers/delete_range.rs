//! KvDeleteRange, RawDeleteRange and UnsafeDestroyRange: ranges that nobody uses any more go at once.
//! Their bounds are user keys, encoded here where the range is transactional; an empty one is none.
//! UnsafeDestroyRange is about no region: a client asks all stores, and reads nothing of the answers but `error`.

use nokv_engine::Engine;
use nokv_proto::kvrpcpb::{
    DeleteRangeRequest, DeleteRangeResponse, RawDeleteRangeRequest, RawDeleteRangeResponse, UnsafeDestroyRangeRequest,
    UnsafeDestroyRangeResponse,
};
use tonic::Status;

use super::answer::answer;
use super::context::{encoded_bound, request_context};
use super::raw::refuse_cf;
use super::raw_api::RawKeys;
use super::region_error::KeySpace;
use crate::executor::{Authorized, DoomedRange, RangeKind};
use crate::service::{GuardedExecutor, RequestScope};

pub(crate) async fn delete_range<E: Engine>(
    executor: Authorized<'_, E>,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    if request.notify_only {
        return Err(Status::invalid_argument("notify_only is not supported; omit it"));
    }
    check_order(&request.start_key, &request.end_key)?;
    let range = transactional(&request.start_key, &request.end_key);
    let result = executor.delete_visible(&context, &range).await;
    answer(result, KeySpace::Transactional, |()| DeleteRangeResponse::default())
}

pub(crate) async fn raw_delete_range<E: Engine>(
    executor: Authorized<'_, E>,
    request: RawDeleteRangeRequest,
) -> Result<RawDeleteRangeResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    if let Some(error) = refuse_cf(&request.cf) {
        return Ok(RawDeleteRangeResponse { error, ..Default::default() });
    }
    check_order(&request.start_key, &request.end_key)?;
    let keys = RawKeys::of(&executor, request.context.as_ref());
    let (lower, upper) = keys.range(request.start_key, request.end_key)?;
    let range = DoomedRange { lower, upper, kind: RangeKind::Raw(keys.space) };
    let result = executor.delete_range(&context, &range).await;
    answer(result, keys.space.into(), |()| RawDeleteRangeResponse::default())
}

/// On the regions of this store; the one in the context, if any, says nothing.
pub(crate) async fn unsafe_destroy_range<E: Engine>(
    executor: &GuardedExecutor<E>,
    scope: &RequestScope,
    request: UnsafeDestroyRangeRequest,
) -> Result<UnsafeDestroyRangeResponse, Status> {
    check_order(&request.start_key, &request.end_key)?;
    let executor = executor.authorize_destroy(scope, &request)?;
    let range = transactional(&request.start_key, &request.end_key);
    let error = match executor.destroy_visible(&range).await {
        Ok(()) => String::new(),
        Err(error) => format!("the range may be only partly deleted, retry the request: {error}"),
    };
    Ok(UnsafeDestroyRangeResponse { error, ..Default::default() })
}

fn transactional(start_key: &[u8], end_key: &[u8]) -> DoomedRange {
    DoomedRange { lower: encoded_bound(start_key), upper: encoded_bound(end_key), kind: RangeKind::Transactional }
}

/// A range that ends where it begins is a mistake; taken as "everything behind" it would be a bad one.
fn check_order(start: &[u8], end: &[u8]) -> Result<(), Status> {
    if end.is_empty() || start < end {
        return Ok(());
    }
    Err(Status::invalid_argument("end_key must be greater than start_key"))
}

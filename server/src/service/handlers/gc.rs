//! KvGC: the safe point of garbage collection, sent to one region or to a whole store. It is durable when this is
//! answered; the garbage below it is removed in the background.

use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::{GcRequest, GcResponse, KeyError, StoreGcStep};
use nokv_raftstore::{RegionError, StoreId};
use tonic::Status;

use super::answer::answer;
use super::context::request_context;
use super::region_error::KeySpace;
use crate::executor::{Authorized, SafePointRefusal};

/// How long a client waits before it asks again whether the safe point may rise.
const ASK_AGAIN_MS: u64 = 500;

pub(crate) async fn gc<E: Engine>(executor: Authorized<'_, E>, request: GcRequest) -> Result<GcResponse, Status> {
    let (safe_point, clock_ms) = (Timestamp(request.safe_point), executor.wall_clock_ms());
    let request_store = StoreId(request.context.as_ref().and_then(|it| it.peer).map_or(0, |peer| peer.store_id));
    let actual_store = executor.raftstore().store_id();
    let accepted = match request.nokv_store_step() {
        StoreGcStep::Unspecified => {
            let context = request_context(request.context.as_ref())?;
            executor.accept_safe_point(&context, safe_point, clock_ms).await.map(|it| it.map(|()| Vec::new()))
        }
        _ if request_store != actual_store => Err(RegionError::StoreNotMatch { request_store, actual_store }.into()),
        StoreGcStep::CheckLocks => executor.idle_without_locks(safe_point).await.map(Ok),
        StoreGcStep::Raise => executor.accept_store_safe_point(safe_point, clock_ms).await,
    };
    let accepted = match accepted {
        Ok(Err(refusal @ SafePointRefusal::Ahead { .. })) => return Err(Status::invalid_argument(refusal.to_string())),
        Ok(Err(SafePointRefusal::NotKnown(reason))) => {
            Err(RegionError::ServerIsBusy { reason, backoff_ms: ASK_AGAIN_MS }.into())
        }
        accepted => accepted,
    };
    answer(accepted, KeySpace::Transactional, |accepted| match accepted {
        Ok(nokv_idle) => GcResponse { nokv_idle, ..GcResponse::default() },
        Err(refusal) => {
            let error = KeyError { abort: refusal.to_string(), ..KeyError::default() };
            GcResponse { error: Some(Box::new(error)), ..GcResponse::default() }
        }
    })
}

//! KvGC: the safe point of garbage collection, sent to one region. It is in the region's log when this is answered;
//! what goes below it goes by and by, in the background.

use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::{GcRequest, GcResponse, KeyError};
use nokv_raftstore::RegionError;
use tonic::Status;

use super::answer::answer;
use super::context::request_context;
use super::region_error::KeySpace;
use crate::executor::{Authorized, SafePointRefusal};

/// How long a client waits before it asks again whether the safe point may rise.
const ASK_AGAIN_MS: u64 = 500;

pub(crate) async fn gc<E: Engine>(executor: Authorized<'_, E>, request: GcRequest) -> Result<GcResponse, Status> {
    let context = request_context(request.context.as_ref())?;
    let safe_point = Timestamp(request.safe_point);
    let accepted = match executor.accept_safe_point(&context, safe_point, executor.wall_clock_ms()).await {
        Ok(Err(refusal @ SafePointRefusal::Ahead { .. })) => return Err(Status::invalid_argument(refusal.to_string())),
        Ok(Err(SafePointRefusal::NotKnown(reason))) => {
            Err(RegionError::ServerIsBusy { reason, backoff_ms: ASK_AGAIN_MS }.into())
        }
        accepted => accepted,
    };
    answer(accepted, KeySpace::Transactional, |accepted| {
        let refused = accepted.err().map(|refusal| KeyError { abort: refusal.to_string(), ..KeyError::default() });
        GcResponse { error: refused.map(Box::new), ..GcResponse::default() }
    })
}

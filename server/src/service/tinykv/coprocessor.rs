//! TinyKV's `Coprocessor`, which TinySQL calls for every read of a table or an index.
//! TinySQL treats any gRPC error as a dead store and retries for 40 seconds, so errors are returned in the response.

use std::time::Duration;

use nokv_coprocessor::KeyRange;
use nokv_engine::Engine;
use nokv_percolator::KeyError;
use nokv_proto::coprocessor::{Request, Response};
use tonic::{Code, Status};

use crate::executor::{Authorized, Coprocess, CoprocessError};
use crate::service::handlers::answer::answer;
use crate::service::handlers::context::{read_point, request_context};
use crate::service::handlers::key_error;
use crate::service::handlers::region_error::KeySpace;

/// The longest that a request may take; TinySQL waits no longer. `max_execution_duration_ms` can shorten it.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn coprocess<E: Engine>(executor: Authorized<'_, E>, request: Request) -> Result<Response, Status> {
    let context = request_context(request.context.as_ref())?;
    if request.start_ts == 0 {
        return Err(Status::invalid_argument("start_ts is required"));
    }
    if request.ranges.is_empty() {
        return Err(Status::invalid_argument("the request has no ranges; at least one is required"));
    }
    let timeout = match request.context.as_ref().map_or(0, |context| context.max_execution_duration_ms) {
        0 => TIMEOUT_MAX,
        ms => TIMEOUT_MAX.min(Duration::from_millis(ms)),
    };
    let read = read_point(request.context.as_ref(), request.start_ts, false)?;
    let ranges = request.ranges.into_iter().map(|range| KeyRange { start: range.start.into(), end: range.end.into() });
    let request = Coprocess { kind: request.tp, data: request.data, ranges: ranges.collect(), read, timeout };
    answer(executor.coprocess(&context, request).await, KeySpace::Transactional, |computed| match computed {
        Ok(data) => Response { data, ..Response::default() },
        Err(CoprocessError::Key(KeyError::Locked(lock))) => {
            Response { locked: Some(key_error::lock_to_wire(lock)), ..Response::default() }
        }
        // The other errors of a read are aborts, whose text carries their error code.
        Err(CoprocessError::Key(error)) => failed(key_error::to_wire(error).abort),
        Err(error) => failed(error.to_string()),
    })
}

/// Moves an error into the response. Only `Unavailable` stays a gRPC status, because another node may serve a retry.
pub(crate) fn in_response(refusal: Status) -> Result<tonic::Response<Response>, Status> {
    if refusal.code() == Code::Unavailable {
        return Err(refusal);
    }
    Ok(tonic::Response::new(failed(refusal.message().to_owned())))
}

fn failed(other_error: String) -> Response {
    Response { other_error, ..Response::default() }
}

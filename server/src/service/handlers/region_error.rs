//! Maps the cause of a rejection to a region error or a gRPC status.
//! Region bounds in an error stay encoded, as TinyKV's clients expect.

use nokv_percolator::Key;
use nokv_proto::errorpb;
use nokv_proto::errors::{ErrorCode, tag};
use nokv_raftstore::RegionError;
use tonic::Status;

use crate::executor::{ExecuteError, Rejection};

/// The form of the keys in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeySpace {
    /// User keys that the store encodes: transactional keys, and raw keys of API V2.
    Transactional,
    /// Raw keys that are stored unchanged.
    Raw,
}

/// The region error for a rejection.
///
/// # Errors
/// The gRPC status for a rejection that the client must not handle as a region error.
pub(crate) fn to_wire(rejection: Rejection, keys: KeySpace) -> Result<Box<errorpb::Error>, Status> {
    let error = match rejection {
        // The transaction is committed, but the standby has not confirmed it. Return a gRPC status, because a client
        // would retry after a region error, and would take a key error for a rollback.
        Rejection::Unconfirmed(unconfirmed) => return Err(Status::unknown(unconfirmed.to_string())),
        Rejection::AsyncCommitUnavailable { .. } => return Err(Status::invalid_argument(Rejection::NO_ASYNC_COMMIT)),
        Rejection::EndedHistory => {
            let message = tag(ErrorCode::HistoryEnded, Rejection::OTHER_HISTORY);
            return Ok(Box::new(errorpb::Error { message, ..Default::default() }));
        }
        rejection => ExecuteError::from(rejection),
    };
    match error {
        ExecuteError::Region(error) => Ok(Box::new(undetermined_alone(as_asked(error, keys).into()))),
        ExecuteError::ClockUnknown { .. } => Ok(Box::new(errorpb::Error {
            message: error.to_string(),
            max_timestamp_not_synced: Some(errorpb::MaxTimestampNotSynced {}),
            ..Default::default()
        })),
        ExecuteError::AnswerTooLarge { .. } => Err(Status::resource_exhausted(error.to_string())),
        ExecuteError::Machine(error) if error.is_missing_value() => Err(Status::data_loss(error.to_string())),
        ExecuteError::Machine(error) => Err(Status::unavailable(format!("this node is unavailable: {error}"))),
    }
}

/// Removes `stale_command` from an undetermined result. client-go checks `stale_command` first, and would retry a
/// request that it should report as undetermined.
fn undetermined_alone(mut error: errorpb::Error) -> errorpb::Error {
    if error.undetermined_result.is_some() {
        error.stale_command = None;
    }
    error
}

/// Decodes the key in a `key_not_in_region` error back to the request's user key. The region's bounds stay encoded.
fn as_asked(mut error: RegionError, keys: KeySpace) -> RegionError {
    if keys == KeySpace::Transactional
        && let RegionError::KeyNotInRegion { key, .. } = &mut error
        && let Ok(user_key) = Key::decode_encoded(key)
    {
        *key = user_key.into();
    }
    error
}

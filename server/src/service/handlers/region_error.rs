//! What stopped a command, as the response's region error or as a gRPC status.
//! Keys in it are in the form in which the region's bounds are kept, as TinyKv's clients expect.

use nokv_percolator::Key;
use nokv_proto::errorpb;
use nokv_proto::errors::{ErrorCode, code_of};
use nokv_raftstore::RegionError;
use tonic::Status;

use crate::executor::ExecuteError;

/// In which form a request names its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeySpace {
    /// User keys, encoded here; also raw ones of API V2.
    Transactional,
    /// Kept as they are.
    Raw,
}

/// The region error to answer.
///
/// # Errors
/// The status to answer if it is none of the region's.
pub(crate) fn to_wire(error: ExecuteError, keys: KeySpace) -> Result<Box<errorpb::Error>, Status> {
    match error {
        // A client would repeat the request after a region error, and take a key error for a rollback.
        ExecuteError::Region(RegionError::ServerIsBusy { reason, .. })
            if code_of(&reason) == Some(ErrorCode::Unconfirmed) =>
        {
            Err(Status::unknown(reason))
        }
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

/// client-go looks at `stale_command` first, and repeats what it should report as undetermined.
fn undetermined_alone(mut error: errorpb::Error) -> errorpb::Error {
    if error.undetermined_result.is_some() {
        error.stale_command = None;
    }
    error
}

/// Names a key as the request did; the bounds stay encoded, as regions are described everywhere.
fn as_asked(mut error: RegionError, keys: KeySpace) -> RegionError {
    if keys == KeySpace::Transactional
        && let RegionError::KeyNotInRegion { key, .. } = &mut error
        && let Ok(user_key) = Key::decode_encoded(key)
    {
        *key = user_key.into();
    }
    error
}

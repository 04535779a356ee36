//! Errors as gRPC has them. `UNKNOWN` is said of nothing but a write that may have taken effect.
//! The text says what to do, as everywhere.

use nokv_client::{Error, InvalidInput};
use nokv_proto::errors::METADATA_KEY;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::kv::error::KvError;

/// Metadata of a condition that does not hold: the version that is there.
const MODIFIED_AT: &str = "modified-at";
const COMPLETE_UP_TO: &str = "complete-up-to";

pub(super) fn status(error: KvError) -> Status {
    let code = match &error {
        _ if error.is_too_old() => Code::OutOfRange,
        _ if error.is_unidentified() => Code::Unauthenticated,
        _ if error.is_forbidden() => Code::PermissionDenied,
        _ if error.may_be_written() => Code::Unknown,
        KvError::Invalid(_) | KvError::InFuture { .. } | KvError::TooLarge(_) => Code::InvalidArgument,
        KvError::Changed { .. } => Code::Aborted,
        KvError::InUse(_) | KvError::OtherSharding { .. } => Code::FailedPrecondition,
        KvError::BucketDeleted => Code::NotFound,
        KvError::KeyReused | KvError::Taken { .. } => Code::AlreadyExists,
        KvError::NotReady { .. } => Code::Unavailable,
        KvError::TooEarly { .. } => Code::OutOfRange,
        KvError::Damaged { .. } => Code::DataLoss,
        KvError::Client(error) => match error {
            _ if error.code() == nokv_client::ErrorCode::HistoryEnded => Code::Unavailable,
            _ if error.code() == nokv_client::ErrorCode::ReadOnly => Code::FailedPrecondition,
            Error::InvalidInput(InvalidInput::MessageTooLarge { .. }) => Code::ResourceExhausted,
            Error::InvalidInput(_) => Code::InvalidArgument,
            Error::Aborted { .. } | Error::Unavailable { .. } | Error::Locked { .. } => Code::Unavailable,
            Error::Refused { .. } | Error::Undetermined { .. } | Error::Protocol(_) => Code::Internal,
        },
    };
    let mut status = Status::new(code, error.detail());
    if let Some(code) = error.code() {
        status.metadata_mut().insert(METADATA_KEY, MetadataValue::from_static(code.name()));
    }
    status
}

/// The error of a load of which so many pairs are written, all before the first that may not be.
pub(super) fn complete_up_to(mut error: Status, pairs: u64) -> Status {
    error.metadata_mut().insert(COMPLETE_UP_TO, MetadataValue::from(pairs));
    error
}

/// The condition does not hold for a key that has this version, or is not there.
pub(super) fn condition(version: Option<u64>) -> Status {
    let Some(version) = version else { return Status::failed_precondition("key not found") };
    let mut status = Status::failed_precondition(format!("the key has version {version}"));
    status.metadata_mut().insert(MODIFIED_AT, MetadataValue::from(version));
    status
}

#[cfg(test)]
mod tests {
    use nokv_client::Timestamp;

    use super::*;

    #[test]
    fn unknown_is_what_may_have_been_written_and_nothing_else() {
        let refused = |reason: &str| Error::Refused { address: "store".to_owned(), reason: reason.to_owned() };
        let undetermined = Error::Undetermined { operation: "commit", start_ts: None, last: String::new() };
        let locked = Error::Locked { key: "a".into(), owner: Timestamp(7), waited: std::time::Duration::ZERO };
        for (error, code) in [
            (undetermined, Code::Unknown),
            (Error::Protocol(String::new()), Code::Unknown),
            (InvalidInput::EmptyKey.into(), Code::InvalidArgument),
            (locked, Code::Unavailable),
            (refused("the disk is full"), Code::Internal),
            (refused("timestamp 5 is below the safe point 70"), Code::OutOfRange),
        ] {
            assert_eq!(status(error.clone().into()).code(), code, "{error}");
        }
        let denied = status(refused("[permission_denied] blah").into());
        assert_eq!(denied.code(), Code::PermissionDenied);
        assert_eq!(denied.metadata().get(METADATA_KEY).unwrap(), "permission_denied");
        assert_eq!(condition(Some(7)).metadata().get(MODIFIED_AT).unwrap(), "7");
    }
}

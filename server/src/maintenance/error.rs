//! Why a recovery or a check has stopped, and what the operator can do.
//! The command line chooses the exit code from the cause.

use nokv_client::PlacementLink;
use nokv_proto::errors::{self, ErrorCode};
use tonic::Status;

/// A cause with advice.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct Error {
    /// What went wrong.
    pub cause: Cause,
    /// What to do.
    pub advice: Option<String>,
}

/// A text may begin with the tag of an error code.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// The request is incomplete.
    #[error("{0}")]
    Usage(String),
    /// The request does not fit the cluster.
    #[error("{0}")]
    Refused(String),
    /// A step failed, and may be repeated.
    #[error("{0}")]
    Failed(String),
    /// These ranges have no replica, and their loss was not accepted.
    #[error("no replica is left of {0}")]
    RangesLost(String),
    /// Placement does not respond, or a node rejects the caller.
    #[error("placement is unavailable: {}", PlacementLink::reason(.0))]
    Unreached(Status),
}

impl Error {
    pub(super) fn new(cause: Cause) -> Self {
        Self { cause, advice: None }
    }

    pub(super) fn refused(text: impl Into<String>) -> Self {
        Self::new(Cause::Refused(text.into()))
    }

    pub(super) fn failed(text: impl Into<String>) -> Self {
        Self::new(Cause::Failed(text.into()))
    }

    pub(super) fn unreached(status: Status) -> Self {
        Self::new(Cause::Unreached(status))
    }

    pub(super) fn unknown_store(id: u64) -> Self {
        Self::refused(errors::tag(ErrorCode::NotFound, format_args!("store {id} not found")))
    }

    pub(super) fn with_advice(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }
}

//! Why placement did not answer. What the cluster's state decides stands in the answer's header; the rest is a status.
//! Clients look the leader up again if the text says "not leader".

use nokv_placement::clock::AllocateError;
use nokv_placement::state::Refusal;
use nokv_proto::errors::{ErrorCode, Tagged, tag};
use nokv_raftstore::RegionError;
use tonic::Status;

/// Why placement could not serve a request.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PlacementError {
    /// Another node leads placement, or none does. Ask for the members, and ask the leader.
    #[error("not leader of placement")]
    NotLeader,
    /// Placement's region does not take it now. Ask again.
    #[error("placement's region: {0}")]
    Region(#[from] RegionError),
    /// The command was refused; what to do stands there.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No timestamps; what to do stands there.
    #[error(transparent)]
    Timestamps(#[from] AllocateError),
    /// The node is going down. Ask another.
    #[error("the node is shutting down")]
    Stopping,
}

impl PlacementError {
    /// A standby has no timestamp to give, for this reason. Ask the same leader again later.
    pub(super) fn of_standby(why: &str) -> Self {
        RegionError::ServerIsBusy { reason: tag(ErrorCode::Unavailable, why), backoff_ms: 1_000 }.into()
    }

    /// The reason, if it is [`PlacementError::of_standby`].
    pub(super) fn standby_reason(&self) -> Option<&str> {
        let Self::Region(RegionError::ServerIsBusy { reason, .. }) = self else { return None };
        Tagged::parse(reason).filter(|tagged| tagged.code == ErrorCode::Unavailable).map(|tagged| tagged.message)
    }
}

impl From<PlacementError> for Status {
    fn from(error: PlacementError) -> Status {
        let text = error.standby_reason().map_or_else(|| error.to_string(), str::to_owned);
        match error {
            PlacementError::NotLeader | PlacementError::Region(RegionError::NotLeader { .. }) => {
                Status::unavailable("not leader of placement")
            }
            // Asked again, it would be as wrong.
            PlacementError::Timestamps(AllocateError::BatchSize { .. }) => Status::invalid_argument(text),
            PlacementError::Region(_) | PlacementError::Timestamps(_) | PlacementError::Stopping => {
                Status::unavailable(text)
            }
            PlacementError::Refused(Refusal::Wrong(_) | Refusal::SafePointAhead { .. }) => {
                Status::invalid_argument(text)
            }
            PlacementError::Refused(why) => Status::failed_precondition(why.wire_text()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn only_what_may_work_later_is_unavailable() {
        let code = |error: AllocateError| Status::from(PlacementError::from(error)).code();
        assert_eq!(code(AllocateError::BatchSize { count: 0 }), Code::InvalidArgument);
        assert_eq!(code(AllocateError::TooFast { wait_ms: 1 }), Code::Unavailable);
    }
}

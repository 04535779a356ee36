//! The errors that end a command without a result. Key errors, such as write conflicts, are part of the result instead.
//! [`Rejection`] is the internal cause. [`ExecuteError`] is the public form, which tells the client what to do next.

use nokv_client::Unconfirmed;
use nokv_percolator::Error as MvccError;
use nokv_proto::errors::{ErrorCode, tag};
use nokv_raftstore::RegionError;
use nokv_transport::RegionId;

use super::Hold;
use crate::response_memory::TooLarge;

/// Why a command has no result.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ExecuteError {
    /// The region does not serve the command. The region error tells the client what to do.
    #[error(transparent)]
    Region(#[from] RegionError),
    /// The response would exceed its size limit. The client must request less data.
    #[error("the response would exceed the limit of {bytes_max} bytes; request less data at a time")]
    AnswerTooLarge {
        /// The limit, in bytes.
        bytes_max: usize,
    },
    /// The store cannot choose a commit timestamp because the oracle is unavailable, and the client does not accept a
    /// fallback to two-phase commit. Nothing was written. The client retries, or commits in two phases.
    #[error(
        "no timestamps are to be had for region {region}, so a transaction cannot choose when it commits; try again"
    )]
    ClockUnknown {
        /// The region.
        region: RegionId,
    },
    /// The storage of this node has failed. The node stops, and the client retries on the next leader. The exception is
    /// a record whose value is missing: the node then keeps running, and the client gives up.
    #[error(transparent)]
    Machine(MvccError),
}

impl From<TooLarge> for ExecuteError {
    fn from(TooLarge(bytes_max): TooLarge) -> Self {
        Self::AnswerTooLarge { bytes_max }
    }
}

/// The cause of a rejected request. `service/handlers/region_error.rs` maps it to the response.
#[derive(Debug)]
pub(crate) enum Rejection {
    /// An error that is already in its public form.
    Other(ExecuteError),
    /// The disk of this store, or of placement, was restored from an older snapshot.
    OldDisk(Hold),
    /// The cluster was promoted from standby to primary, but the region's disk is a copy from before the promotion.
    PrecedesPromotion,
    /// The cluster is a standby, and the request is a write.
    Standby,
    /// The cluster is a standby, and the request reads raw keys.
    RawKeysOnStandby,
    /// The cluster is a standby that cannot serve the request yet: its resolved timestamp is unknown, or the store's
    /// disk may be out of date.
    StandbyBehind,
    /// The region's replication role changed to standby while the read was in flight.
    RoleChanged,
    /// The cluster accepts no new writes, because it is being switched over to its standby or is fenced.
    Draining,
    /// The cluster is fenced: it rejects reads because its standby was promoted, which makes the data here stale.
    Fenced,
    /// The transaction began while this cluster was still a standby.
    BeganOnStandby,
    /// The cluster may have lost data since the client looked up the ids in its keys; see `admission/history.rs`.
    EndedHistory,
    /// The write needs a timestamp, and placement does not respond.
    PlacementUnreachable,
    /// Async commit would keep a semi-synchronous standby from confirming the transaction.
    AsyncCommitUnavailable { region: RegionId },
    /// The transaction is committed, but the semi-synchronous standby has not confirmed it.
    Unconfirmed(Unconfirmed),
}

impl Rejection {
    pub(crate) const OTHER_HISTORY: &str =
        "the cluster has begun another history, or this store cannot reach placement";
    pub(crate) const NO_ASYNC_COMMIT: &str =
        "async commit is not available in semi-synchronous replication; commit in one or two phases";

    /// `server_is_busy`: the client retries after `backoff_ms`.
    pub(super) fn busy(reason: impl Into<String>, backoff_ms: u64) -> Self {
        RegionError::ServerIsBusy { reason: reason.into(), backoff_ms }.into()
    }
}

impl From<ExecuteError> for Rejection {
    fn from(error: ExecuteError) -> Self {
        Self::Other(error)
    }
}

impl From<RegionError> for Rejection {
    fn from(error: RegionError) -> Self {
        Self::Other(error.into())
    }
}

impl From<TooLarge> for Rejection {
    fn from(error: TooLarge) -> Self {
        Self::Other(error.into())
    }
}

impl From<Rejection> for ExecuteError {
    fn from(rejection: Rejection) -> Self {
        let busy = |reason: &str, backoff_ms| RegionError::ServerIsBusy { reason: reason.to_owned(), backoff_ms };
        Self::Region(match rejection {
            Rejection::Other(error) => return error,
            Rejection::OldDisk(hold) => hold.into(),
            Rejection::PrecedesPromotion => busy(
                "this store's disk is from before the cluster was promoted, and may have parts of transactions; \
                 restore a backup, or accept the data with `nokv recover rewound`",
                100,
            ),
            Rejection::Standby => {
                RegionError::read_only("this cluster is a read-only standby; write to the primary cluster")
            }
            Rejection::RawKeysOnStandby => RegionError::read_only(
                "this cluster is a standby, and raw keys are not replicated; use the primary cluster",
            ),
            Rejection::StandbyBehind => {
                busy("this standby has not caught up with its primary yet, or placement is unavailable", 100)
            }
            Rejection::RoleChanged => busy("the replication role of the region has changed", 1),
            Rejection::Draining => RegionError::read_only(
                "this cluster is fenced or being switched over, and accepts no new writes; write to the new primary",
            ),
            Rejection::Fenced => RegionError::read_only(
                "this cluster is fenced, because its standby was promoted; use the new primary, or read the old data \
                 with `nokv export`",
            ),
            Rejection::BeganOnStandby => {
                RegionError::read_only("the transaction began before this cluster was promoted; begin a new one")
            }
            Rejection::EndedHistory => busy(&tag(ErrorCode::HistoryEnded, Rejection::OTHER_HISTORY), 100),
            // client-rust gives up on `server_is_busy`. All clients except NoKV's Go client retry `TermMoved`.
            Rejection::PlacementUnreachable => RegionError::TermMoved,
            Rejection::AsyncCommitUnavailable { region } => return ExecuteError::ClockUnknown { region },
            Rejection::Unconfirmed(unconfirmed) => busy(&unconfirmed.to_string(), 0),
        })
    }
}

//! Why a backup, or a step of it, has failed.
//! Between nodes the gRPC code says whether to retry.

use nokv_placement::state::JobRefusal;
use tonic::{Code, Status};

use crate::executor::ExecuteError;
use crate::jobs::JobError;
use crate::placement::PlacementError;

/// An error of a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// A region or a node is not available. Retry.
    #[error("{0}")]
    Unavailable(String),
    /// This node does not lead placement. Resume the backup on the one that does.
    #[error("not leader of placement")]
    NotLeader,
    /// The safe point has passed a timestamp that the backup needs. Start a new backup.
    #[error(
        "backup {id} has failed: versions that it needs may have been garbage collected; delete it and create a new \
         backup"
    )]
    HoldLost {
        /// The backup.
        id: u64,
    },
    /// The location has failed; the error says whether to retry.
    #[error(transparent)]
    Storage(#[from] nokv_backup::Error),
    /// Give up.
    #[error("{0}")]
    Failed(String),
}

impl BackupError {
    pub(super) fn not_resumable(id: u64) -> Self {
        Self::Failed(format!("backup {id} is not an unfinished backup of this cluster's history"))
    }

    pub(super) fn is_retryable(&self) -> bool {
        match self {
            Self::Unavailable(_) => true,
            Self::Storage(error) => error.is_retryable() && !error.needs_operator(),
            Self::NotLeader | Self::HoldLost { .. } | Self::Failed(_) => false,
        }
    }
}

impl From<ExecuteError> for BackupError {
    fn from(error: ExecuteError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<PlacementError> for BackupError {
    fn from(error: PlacementError) -> Self {
        match error {
            PlacementError::NotLeader | PlacementError::Stopping => Self::NotLeader,
            PlacementError::Refused(why) => Self::Failed(why.to_string()),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<JobError> for BackupError {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Placement(error) => error.into(),
            JobError::Refused(JobRefusal::NotOwner) => Self::NotLeader,
            JobError::Refused(why) => Self::Failed(why.to_string()),
        }
    }
}

impl From<BackupError> for Status {
    fn from(error: BackupError) -> Self {
        let code = match &error {
            BackupError::NotLeader | BackupError::Unavailable(_) => Code::Unavailable,
            // Not UNAVAILABLE, on which clients look for another leader.
            BackupError::Storage(_) if error.is_retryable() => Code::Aborted,
            _ => Code::FailedPrecondition,
        };
        Status::new(code, error.to_string())
    }
}

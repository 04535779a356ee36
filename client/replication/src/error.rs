//! Errors, by what the caller must do about them.
//! An operation that fails may have stored some of its phases; repeating it continues from there.

use std::time::Duration;

use nokv_client::ErrorCode;
use nokv_client::jobs::{Owner, without_keys};

/// Result of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Reason why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request to a cluster failed. Repeat the operation when the cause is removed.
    #[error("cluster {site}: {source}")]
    Cluster {
        /// The name of the cluster's [`crate::Site`].
        site: String,
        /// The failure.
        source: nokv_client::Error,
    },
    /// The state of the clusters does not allow the operation. Do what the message says.
    #[error("{0}")]
    Refused(String),
    /// The standby did not catch up in time. Make sure that a replicator is running, and repeat the operation.
    #[error("standby {site} did not catch up within {} s", .waited.as_secs())]
    Lagging {
        /// The name of the standby's [`crate::Site`].
        site: String,
        /// Duration of the wait.
        waited: Duration,
    },
    /// Another operation changed the state of replication meanwhile. Repeat the operation.
    #[error("another operation changed the state of replication")]
    Superseded,
}

impl Error {
    /// True if repeating the operation may succeed without anybody's help.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Cluster { source, .. } => source.is_retryable() || source.is_undetermined(),
            Error::Lagging { .. } | Error::Superseded => true,
            Error::Refused(_) => false,
        }
    }

    pub(crate) fn report_to(&self, jobs: &[Owner]) {
        let text = match self {
            Error::Cluster { site, source } => format!("cluster {site}: {}", without_keys(source)),
            _ => self.to_string(),
        };
        jobs.iter().for_each(|job| job.set_error(text.clone(), self.code().is_permanent()));
    }

    /// The stable code of this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Error::Cluster { source, .. } => source.code(),
            Error::Refused(_) => ErrorCode::Refused,
            Error::Lagging { .. } | Error::Superseded => ErrorCode::Unavailable,
        }
    }
}

pub(crate) fn refuse<T>(reason: String) -> Result<T> {
    Err(Error::Refused(reason))
}

//! Why two-way replication fails.
//! The replicator retries whatever can pass by itself, and returns the rest.

use nokv_client::ErrorCode;

/// Result of two-way replication.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Reason why two-way replication failed. Nothing is lost: remove the cause, and call again.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request to one of the clusters failed.
    #[error("{cluster}: {source}")]
    Cluster {
        /// The name of the cluster.
        cluster: String,
        /// The client's error.
        source: nokv_client::Error,
    },
    /// The spaces are missing, do not belong together, or need another replicator. The text says what to do.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// False if the cause remains until somebody changes the arguments, the credentials or the spaces. A full disk, for
    /// example, does not count as that.
    pub fn is_retryable(&self) -> bool {
        let Self::Cluster { source, .. } = self else { return false };
        !matches!(
            source.code(),
            ErrorCode::InvalidInput
                | ErrorCode::Protocol
                | ErrorCode::Unauthenticated
                | ErrorCode::PermissionDenied
                | ErrorCode::CertificateRejected
        )
    }
}

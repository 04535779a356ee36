//! Why two-way replication fails.
//! The replicator retries whatever can pass by itself, and returns the rest.

use nokv_client::jobs::{Owner, without_keys};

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
        matches!(self, Self::Cluster { source, .. } if !source.code().is_permanent())
    }

    pub(super) fn report_to(&self, jobs: &[Owner]) {
        let text = match self {
            Self::Cluster { cluster, source } => format!("{cluster}: {}", without_keys(source)),
            Self::Refused(_) => "the replicator has stopped at an entry that it cannot read; see its log".to_owned(),
        };
        jobs.iter().for_each(|job| job.set_error(text.clone(), !self.is_retryable()));
    }
}

//! Errors of this crate, by what the caller must do.
//! File names are relative to the location.

/// The result of an operation on backups.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation on backups failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The file does not exist. Give up.
    #[error("backup file {file} not found")]
    NotFound {
        /// Its name.
        file: String,
    },
    /// The file is not what was written. Give up.
    #[error("backup file {file} is damaged: {reason}")]
    Damaged {
        /// Its name.
        file: String,
        /// What is wrong.
        reason: String,
    },
    /// The file is intact, but its key is not the given one. Give up.
    #[error("backup file {file} is encrypted {reason}")]
    WrongKey {
        /// Its name.
        file: String,
        /// Whether the key is missing or different.
        reason: &'static str,
    },
    /// The target failed. Retry later.
    #[error("could not access {file} in the backup location: {reason}")]
    Unavailable {
        /// The file or folder.
        file: String,
        /// The target's error.
        reason: String,
    },
    /// The request or a setting is not acceptable. Give up.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// [`Self::Damaged`].
    pub fn damaged(file: &str, reason: impl Into<String>) -> Self {
        Self::Damaged { file: file.to_owned(), reason: reason.into() }
    }

    pub(crate) fn unavailable(file: &str, reason: impl ToString) -> Self {
        Self::Unavailable { file: file.to_owned(), reason: reason.to_string() }
    }

    /// True if the same request may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }
}

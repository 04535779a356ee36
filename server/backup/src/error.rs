//! Errors of this crate, by what the caller must do.
//! File names are relative to the location.

/// The result of an operation on backups.
pub type Result<T> = std::result::Result<T, Error>;

/// Marks the reason of an error that needs an operator. Released code matches on all variants and fields.
const REPAIR: &str = "; check the location's permissions and free space";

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

    /// [`Self::Unavailable`] for a location that is full, read-only or denies access.
    #[doc(hidden)]
    pub fn unusable(file: &str, reason: impl ToString) -> Self {
        Self::unavailable(file, reason.to_string() + REPAIR)
    }

    /// True if it lasts until someone repairs the location. It is retryable too, since it says nothing about the file.
    #[doc(hidden)]
    pub fn needs_operator(&self) -> bool {
        matches!(self, Self::Unavailable { reason, .. } if reason.ends_with(REPAIR))
    }

    /// The name of the file, if it is missing or damaged.
    #[doc(hidden)]
    pub fn damaged_file(&self) -> Option<&str> {
        match self {
            Self::NotFound { file } | Self::Damaged { file, .. } => Some(file),
            _ => None,
        }
    }

    /// True if the same request may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }
}

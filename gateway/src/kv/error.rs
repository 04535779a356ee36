//! What can go wrong with a request, by what its sender must do. Each protocol has its own form for them; whether
//! something was written is said in all of them.

use bytes::Bytes;
use nokv_client::jobs::without_keys;
use nokv_client::{ErrorCode, InvalidInput, Refusal, ShownKey, TransactionError};
use nokv_spaces::Damage;

use crate::limits::budget::is_over_budget;

/// Result of this module.
pub(crate) type Result<T, E = KvError> = std::result::Result<T, E>;

/// Reason why a request has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KvError {
    /// The cluster's client has the reason, and says what to do.
    #[error(transparent)]
    Client(nokv_client::Error),
    /// The request makes no sense. Correct it.
    #[error("{0}")]
    Invalid(String),
    /// The cluster has not allocated the timestamp yet. Read at an earlier one.
    #[error("version {at} is in the future: the latest timestamp is {now}")]
    InFuture {
        /// The requested timestamp.
        at: u64,
        /// The latest timestamp.
        now: u64,
    },
    /// The request or its answer is too large. Ask for less at once.
    #[error("{0}")]
    TooLarge(String),
    /// A key has changed since it was read. Begin again, with a new timestamp.
    #[error("key {:?} has changed since timestamp {since}: retry with a new timestamp", ShownKey::new(.key))]
    Changed {
        /// The key.
        key: Bytes,
        /// The timestamp that was read at.
        since: u64,
    },
    /// Another request was sent under the same idempotency key. Give each request its own.
    #[error("this idempotency key was used for a different request: use a unique key for each request")]
    KeyReused,
    /// What is to be removed has something in it. Remove that first.
    #[error("{0}")]
    InUse(String),
    /// The bucket exists and is distributed differently. Leave the choice out, or load the entries into a new bucket.
    #[error("the bucket already exists with another sharding ({stored}), which cannot be changed: use another name")]
    OtherSharding {
        /// The bucket's own.
        stored: String,
    },
    /// The bucket was deleted after the request began, or after the version that it reads at. Begin again.
    #[error("bucket not found: it was deleted while the request was in progress, or after the requested version")]
    BucketDeleted,
    /// Another key has a value that may be there once only. Take another value, or change that key first.
    #[error("duplicate value in unique index {index:?}: another key has the same value as {:?}", ShownKey::new(.key))]
    Taken {
        /// The index.
        index: String,
        /// The key that was to be written.
        key: Bytes,
    },
    /// An index is being made. Ask again in some seconds.
    #[error("the index {index:?} is still building; retry shortly")]
    NotReady {
        /// The index.
        index: String,
    },
    /// An index was made after the moment that was asked for. Ask for a later one.
    #[error("the index {index:?} was built after the requested timestamp: omit `at`, or use a later one")]
    TooEarly {
        /// The index.
        index: String,
    },
    /// An entry is none that the gateway has written. Write it anew, or delete it.
    #[error("key \"{}\": {damage}", ShownKey::new(.key))]
    Damaged {
        /// The key.
        key: Bytes,
        /// The fault.
        damage: Damage,
    },
}

impl KvError {
    /// For an error in removing the data of a bucket or an account whose deletion is committed. A sweep finishes it.
    pub(crate) fn after_deletion(error: nokv_client::Error) -> Self {
        Self::Client(nokv_client::Error::Undetermined { operation: "delete", start_ts: None, last: error.to_string() })
    }

    /// The error code, unless the error is one that only the gateway has.
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Client(error) => Some(error.code()),
            Self::Invalid(_) | Self::TooLarge(_) | Self::KeyReused => Some(ErrorCode::InvalidInput),
            Self::InFuture { .. } => Some(ErrorCode::TimestampInFuture),
            Self::Changed { .. } => Some(ErrorCode::Aborted),
            Self::Taken { .. } | Self::OtherSharding { .. } => Some(ErrorCode::AlreadyExists),
            Self::BucketDeleted => Some(ErrorCode::NotFound),
            Self::InUse(_) => Some(ErrorCode::Refused),
            Self::NotReady { .. } => Some(ErrorCode::Unavailable),
            Self::TooEarly { .. } => Some(ErrorCode::SnapshotTooOld),
            Self::Damaged { .. } => None,
        }
    }

    /// True if a job should report it at once, and not retry.
    pub(crate) fn is_permanent(&self) -> bool {
        self.code().is_none_or(ErrorCode::is_permanent)
    }

    /// The text for the caller.
    pub(crate) fn detail(&self) -> String {
        match self.code() {
            Some(ErrorCode::PermissionDenied) => {
                format!("{self}; keys are granted by `nokv role grant` with --prefix KEY or --bucket ACCOUNT/BUCKET")
            }
            _ if self.is_pair_too_large() => {
                format!("{self}; a bucket adds up to 15 bytes to a key, and up to 266 bytes to a value")
            }
            _ => self.to_string(),
        }
    }

    fn is_pair_too_large(&self) -> bool {
        let Self::Client(nokv_client::Error::InvalidInput(input)) = self else { return false };
        matches!(input, InvalidInput::KeyTooLong { .. } | InvalidInput::ValueTooLarge { .. })
    }

    /// The text for a job's record.
    pub(crate) fn without_keys(&self) -> String {
        match self {
            Self::Client(error) => without_keys(error),
            Self::Damaged { damage, .. } => format!("an entry cannot be read: {damage}; the gateway's log has its key"),
            _ => "a bucket or an entry is invalid; see the gateway's log".to_owned(),
        }
    }

    /// True if a write may have taken effect all the same.
    pub(crate) fn may_be_written(&self) -> bool {
        matches!(self, Self::Client(nokv_client::Error::Undetermined { .. } | nokv_client::Error::Protocol(_)))
    }

    /// True if the cluster does not know who asks.
    pub(crate) fn is_unidentified(&self) -> bool {
        matches!(self, Self::Client(error) if error.refusal().is_some_and(|refusal| refusal.is_unidentified()))
    }

    /// True if the cluster does not let whoever asks do so.
    pub(crate) fn is_forbidden(&self) -> bool {
        matches!(self, Self::Client(error) if matches!(error.refusal(), Some(Refusal::NotPermitted { .. })))
    }

    /// True if what a read asked for may have been removed for its age.
    pub(crate) fn is_too_old(&self) -> bool {
        matches!(self, Self::Client(error) if matches!(error.refusal(), Some(Refusal::SnapshotTooOld { .. })))
    }
}

impl From<nokv_client::Error> for KvError {
    fn from(error: nokv_client::Error) -> Self {
        if is_over_budget(&error) { Self::TooLarge(error.to_string()) } else { Self::Client(error) }
    }
}

impl TransactionError for KvError {
    fn client_error(&self) -> Option<&nokv_client::Error> {
        match self {
            Self::Client(error) => Some(error),
            _ => None,
        }
    }
}

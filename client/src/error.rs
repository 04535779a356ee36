//! The client's errors, classified by what the caller must do next.
//! Programs should match on the variants. The messages are meant for people.

use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::{ShownKey, Timestamp};
use nokv_proto::errors::{ErrorCode, code_of, plain};

use crate::refusal::THIS_CLIENT;

/// Result of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why an operation failed. Each variant describes what the caller should do next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input is invalid or exceeds a limit. Nothing was sent. Fix the input; retrying cannot help.
    #[error("invalid input: {0}")]
    InvalidInput(InvalidInput),

    /// The transaction did not commit and never will; none of its writes become visible. Retry its reads and writes in
    /// a new transaction. Its locks are cleaned up in the background.
    #[error("transaction {start_ts} was aborted, retry it: {reason}")]
    Aborted {
        /// Start timestamp of the transaction.
        start_ts: Timestamp,
        /// Why it was aborted.
        reason: AbortReason,
    },

    /// The write may or may not have taken effect. Either the deadline passed before the outcome could be determined,
    /// or a raw write received no response. Do not repeat the write unless it is idempotent.
    ///
    /// To learn the outcome, read the keys in a new transaction. A write that is visible is final. A write that is not
    /// visible may still be applied by a request in flight. To rule that out, commit a transaction that writes or locks
    /// one of the keys ([`crate::Transaction::lock_key`]), and read the keys again.
    ///
    /// With the code [`crate::ErrorCode::Unconfirmed`], the write has taken effect in this cluster, and it is unknown
    /// whether it would survive a forced promotion of the standby: see [`Error::unconfirmed_commit`].
    #[error("{}", undetermined(.operation, .start_ts, .last))]
    Undetermined {
        /// The operation.
        operation: &'static str,
        /// Start timestamp of the transaction, or `None` for a raw write.
        start_ts: Option<Timestamp>,
        /// The last error.
        last: String,
    },

    /// The deadline passed before a store served the request. A read has no result; a write has certainly not taken
    /// effect and will not. Try again later, or with a longer deadline.
    #[error("{operation} timed out after {} ms: {last}", .waited.as_millis())]
    Unavailable {
        /// The operation.
        operation: &'static str,
        /// Duration of the attempts.
        waited: Duration,
        /// The last error.
        last: String,
    },

    /// A read waited until its deadline for the lock of an active transaction. Retry later; the lock is released when
    /// its owner commits or its time to live expires.
    #[error("key {} remained locked by active transaction {owner} for {} ms", ShownKey::new(.key), .waited.as_millis())]
    Locked {
        /// The locked user key.
        key: Bytes,
        /// Start timestamp of the lock's owner.
        owner: Timestamp,
        /// Duration of the wait.
        waited: Duration,
    },

    /// A server rejected the request permanently: the call is unsupported, the request is invalid, or the disk is full.
    /// Retrying cannot help: follow the advice in the reason, or check versions and limits. [`Error::refusal`] returns
    /// the reasons that a program can act on.
    #[error("{}{}", refused_by(.address), plain(.reason))]
    Refused {
        /// The server's address.
        address: String,
        /// The server's reason. It may start with a tag such as `[permission_denied] `, which [`Error::code`] reads and
        /// `Display` omits.
        reason: String,
    },

    /// A response violates the protocol. This is a bug in the server or the timestamp oracle: stop and report it.
    #[error("protocol violation in a response: {0}")]
    Protocol(String),
}

impl Error {
    /// True if running the whole transaction (or the read) again, from a new timestamp, is safe and may succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Error::Aborted { .. } | Error::Unavailable { .. } | Error::Locked { .. })
    }

    /// True if the write may have taken effect despite the error.
    pub fn is_undetermined(&self) -> bool {
        matches!(self, Error::Undetermined { .. })
    }
}

fn undetermined(operation: &str, start_ts: &Option<Timestamp>, last: &str) -> String {
    if code_of(last) == Some(ErrorCode::Unconfirmed) {
        return plain(last).into_owned();
    }
    format!("outcome of {operation} is undetermined, {}: {last}", to_find_out(start_ts))
}

fn to_find_out(start_ts: &Option<Timestamp>) -> &'static str {
    match start_ts {
        Some(_) => {
            "read the keys to find out (a missing write is final once a later transaction has written or locked one \
             of them)"
        }
        None => "read the key to find out",
    }
}

fn refused_by(address: &str) -> String {
    if address == THIS_CLIENT { String::new() } else { format!("refused by the server at {address}: ") }
}

impl From<InvalidInput> for Error {
    fn from(input: InvalidInput) -> Self {
        Error::InvalidInput(input)
    }
}

/// What is wrong with the caller's input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidInput {
    /// A key to read or write must not be empty.
    #[error("the key is empty")]
    EmptyKey,
    /// The key is too long.
    #[error("a key of {bytes} bytes exceeds the limit of {bytes_max} bytes")]
    KeyTooLong {
        /// Its length.
        bytes: usize,
        /// The limit ([`crate::Options::key_bytes_max`]).
        bytes_max: usize,
    },
    /// The value is too large.
    #[error("the value of {bytes} bytes for key {} exceeds the limit of {bytes_max} bytes", ShownKey::new(.key))]
    ValueTooLarge {
        /// The key.
        key: Bytes,
        /// Size of the value.
        bytes: usize,
        /// The limit ([`crate::Options::value_bytes_max`]).
        bytes_max: usize,
    },
    /// The transaction exceeds the size limit. Split it.
    #[error(
        "a transaction of {keys} keys and {bytes} bytes exceeds the limit of {keys_max} keys and {bytes_max} bytes"
    )]
    TransactionTooLarge {
        /// Keys that it writes, or keys and ranges that it has read under serializable isolation.
        keys: usize,
        /// Bytes of keys and values.
        bytes: usize,
        /// The limit ([`crate::Options::transaction_keys_max`]).
        keys_max: usize,
        /// The limit ([`crate::Options::transaction_bytes_max`]).
        bytes_max: usize,
    },
    /// The write exceeds the store's size limit, although the client's limits allow it. Write less at once.
    #[error("a write of {entry_bytes} bytes is too large for region {region}")]
    WriteTooLarge {
        /// The region.
        region: u64,
        /// Size of the log entry that would be needed.
        entry_bytes: u64,
    },
    /// A request or response exceeds the message size limit. Write or read less at once. (Scans shrink their pages
    /// automatically, unless a single row is too large.)
    #[error("message to or from {address} is too large: {reason}")]
    MessageTooLarge {
        /// The store's address.
        address: String,
        /// The limit, and the side that enforces it.
        reason: String,
    },
    /// The transaction has no mutations.
    #[error("the transaction has no mutations")]
    NoMutations,
    /// The primary must be one of the mutated keys.
    #[error("primary key {} is not among the mutations", ShownKey::new(.primary))]
    PrimaryNotMutated {
        /// The primary given.
        primary: Bytes,
    },
    /// A timestamp of 0, or commit timestamp not above the start timestamp.
    #[error("timestamps are out of order: start {start_ts}, commit {commit_ts}")]
    Timestamps {
        /// Start timestamp given.
        start_ts: Timestamp,
        /// Commit timestamp given.
        commit_ts: Timestamp,
    },
    /// A safe point must be in the past.
    #[error("the safe point {safe_point} must be earlier than the current timestamp {now}")]
    SafePoint {
        /// The safe point given.
        safe_point: Timestamp,
        /// The current timestamp.
        now: Timestamp,
    },
    /// The end of the range is before its start.
    #[error("the range ends before it starts")]
    EmptyRange,
    /// The topology is invalid.
    #[error("topology: {0}")]
    Topology(String),
    /// An address or URL that cannot be parsed.
    #[error("address {address}: {reason}")]
    Address {
        /// The text given.
        address: String,
        /// What is wrong with it.
        reason: String,
    },
}

/// Reason why a transaction was aborted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AbortReason {
    /// Write conflict: another transaction committed a key after this one began.
    #[error("write conflict: key {} was written by concurrent transaction {by}", ShownKey::new(.key))]
    Conflict {
        /// The user key.
        key: Bytes,
        /// The start timestamp of the conflicting transaction.
        by: Timestamp,
    },
    /// An active transaction held a key's lock for longer than the lock wait timeout.
    #[error("key {} is locked by active transaction {owner}", ShownKey::new(.key))]
    Locked {
        /// The user key.
        key: Bytes,
        /// Start timestamp of the lock's owner.
        owner: Timestamp,
    },
    /// Another transaction, possibly of the same client, rolled this one back because its locks had expired or its
    /// primary lock was missing.
    #[error(
        "another transaction rolled it back because its locks had expired or its primary lock was missing: {}",
        plain(.0)
    )]
    RolledBack(String),
    /// Another reason, such as a deadlock or a serialization failure.
    #[error("{}", plain(.0))]
    Refused(String),
}

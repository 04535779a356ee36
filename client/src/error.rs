//! Errors, by what the caller must do about them. Every failure of the client is one of seven; text is for people,
//! variants are for code.

use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::{ShownKey, Timestamp};

use crate::refusal::THIS_CLIENT;

/// Result of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Reason why an operation failed. The variant says what to do next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input breaks a rule or a bound. Nothing was sent. Fix the input; asking again cannot help.
    #[error("invalid input: {0}")]
    InvalidInput(InvalidInput),

    /// The transaction did not commit and never will; nothing of it is or becomes visible. Begin a new transaction
    /// and run its reads and writes again. What it left behind is cleaned up in the background.
    #[error("transaction {start_ts} was aborted, retry it: {reason}")]
    Aborted {
        /// Start timestamp of the transaction.
        start_ts: Timestamp,
        /// The obstacle.
        reason: AbortReason,
    },

    /// The write may or may not have taken effect, and the deadline passed before that could be determined. It is
    /// neither a success nor a failure. Never simply repeat a write that is not idempotent.
    ///
    /// Read the keys in a new transaction to find out. A value that is there stays. One that is absent may still come,
    /// for as long as a request is on its way: commit a transaction that writes one of the keys, or locks it
    /// ([`crate::Transaction::lock_key`]). What its keys show then is final.
    #[error("outcome of {operation} is undetermined, {}: {last}", to_find_out(.start_ts))]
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

    /// A read waited until its deadline for a transaction that is alive and has not decided. Ask again later; the
    /// lock goes away when its owner commits or its time to live ends.
    #[error("key {} remained locked by active transaction {owner} for {} ms", ShownKey::new(.key), .waited.as_millis())]
    Locked {
        /// The locked user key.
        key: Bytes,
        /// Start timestamp of the lock's owner.
        owner: Timestamp,
        /// Duration of the wait.
        waited: Duration,
    },

    /// A server refuses the request for good: it does not know the call, finds the request wrong, or has no room on its
    /// disk for it. Trying again cannot help: do what the reason says, or check versions and limits.
    /// [`Error::refusal`] has the reasons that a program can act on.
    #[error("{}{reason}", refused_by(.address))]
    Refused {
        /// The server's address.
        address: String,
        /// Its reason.
        reason: String,
    },

    /// A response breaks the protocol. A defect of the server or the timestamp oracle: report it, do not go on.
    #[error("protocol violation in a response: {0}")]
    Protocol(String),
}

impl Error {
    /// True if running the whole transaction (or the read) again, from a new timestamp, is safe and may succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Error::Aborted { .. } | Error::Unavailable { .. } | Error::Locked { .. })
    }

    /// True if the write may have taken effect all the same.
    pub fn is_undetermined(&self) -> bool {
        matches!(self, Error::Undetermined { .. })
    }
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

/// Fault in the caller's input.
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
        /// The bound ([`crate::Options::key_bytes_max`]).
        bytes_max: usize,
    },
    /// The value is too large.
    #[error("the value of {bytes} bytes for key {} exceeds the limit of {bytes_max} bytes", ShownKey::new(.key))]
    ValueTooLarge {
        /// The key.
        key: Bytes,
        /// Size of the value.
        bytes: usize,
        /// The bound ([`crate::Options::value_bytes_max`]).
        bytes_max: usize,
    },
    /// The transaction writes more than one transaction may. Split it.
    #[error(
        "a transaction of {keys} keys and {bytes} bytes exceeds the limit of {keys_max} keys and {bytes_max} bytes"
    )]
    TransactionTooLarge {
        /// Keys it writes.
        keys: usize,
        /// Bytes of keys and values.
        bytes: usize,
        /// The bound ([`crate::Options::transaction_keys_max`]).
        keys_max: usize,
        /// The bound ([`crate::Options::transaction_bytes_max`]).
        bytes_max: usize,
    },
    /// The store takes no write of this size, though the client's bounds allow it. Write less at once.
    #[error("a write of {entry_bytes} bytes is too large for region {region}")]
    WriteTooLarge {
        /// The region.
        region: u64,
        /// Size of the log entry that would be needed.
        entry_bytes: u64,
    },
    /// A request or its answer is larger than a message may be. Write or read less at once. (Scans do so by themselves
    /// until a single row is too large.)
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
    /// A safe point has to lie in the past.
    #[error("the safe point {safe_point} must be earlier than the current timestamp {now}")]
    SafePoint {
        /// The safe point given.
        safe_point: Timestamp,
        /// The current timestamp.
        now: Timestamp,
    },
    /// A range whose end lies before its start.
    #[error("the range ends before it starts")]
    EmptyRange,
    /// The topology does not make sense.
    #[error("topology: {0}")]
    Topology(String),
    /// An address or URL that cannot be parsed.
    #[error("address {address}: {reason}")]
    Address {
        /// The text given.
        address: String,
        /// The fault in it.
        reason: String,
    },
}

/// Reason why a transaction was aborted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AbortReason {
    /// Another transaction committed a key after this one began.
    #[error("write conflict: key {} was written by concurrent transaction {by}", ShownKey::new(.key))]
    Conflict {
        /// The user key.
        key: Bytes,
        /// Start timestamp of the transaction that came first.
        by: Timestamp,
    },
    /// Another transaction, alive, held a key's lock for longer than a writer waits.
    #[error("key {} is locked by active transaction {owner}", ShownKey::new(.key))]
    Locked {
        /// The user key.
        key: Bytes,
        /// Start timestamp of the lock's owner.
        owner: Timestamp,
    },
    /// Another transaction found this one's locks expired, or one without its primary, and rolled it back. That may be
    /// one of the same client.
    #[error("another transaction rolled it back because its locks had expired or its primary lock was missing: {0}")]
    RolledBack(String),
    /// The store refused it for a reason of its own.
    #[error("{0}")]
    Refused(String),
}

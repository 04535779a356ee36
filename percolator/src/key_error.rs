//! The reasons for which a command is rejected. They are normal replies, not failures. Each error tells the client what
//! to do next, and carries the data for the fields of `kvrpcpb.KeyError`. All keys in these errors are user keys.

use bytes::Bytes;
use nokv_engine::ShownKey;

use crate::{Assertion, LockInfo, Timestamp, WaitFor};

/// A command's reply: either its result, or the reason why it was rejected.
pub type Reply<T> = std::result::Result<T, KeyError>;

/// The reason why a command was rejected. A rejected command writes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Another transaction has locked the key. Check that transaction's status at its primary, resolve the lock or back
    /// off, and retry.
    #[error("key \"{}\" is locked by transaction {}", ShownKey::new(&.0.key), .0.start_ts)]
    Locked(LockInfo),
    /// The read or transaction is older than the safe point, so the versions that it needs may have been removed.
    /// Restart it at a newer timestamp.
    #[error(
        "timestamp {ts} is below the safe point {safe_point}: older versions may have been garbage collected, or never \
         replicated here"
    )]
    BelowSafePoint {
        /// The read timestamp, or the transaction's start timestamp.
        ts: Timestamp,
        /// The safe point.
        safe_point: Timestamp,
    },
    /// The read timestamp is in the future: the oracle has not allocated it, so the result could still change. Read at
    /// an allocated timestamp, or at [`Timestamp::MAX`] for the newest values.
    #[error(
        "timestamp {ts} lies {} ms ahead of the cluster's clock, which is at {newest}: read at a timestamp that the \
         cluster has given out, or at {} for the newest values",
        ts.physical_ms().saturating_sub(newest.physical_ms()),
        Timestamp::MAX
    )]
    NotGivenOut {
        /// The read timestamp.
        ts: Timestamp,
        /// The newest allocated timestamp.
        newest: Timestamp,
    },
    /// Another transaction committed the key after this transaction started, or this transaction was already rolled
    /// back. Restart the transaction at a newer timestamp.
    #[error(
        "write conflict on key \"{}\": transaction {start_ts} conflicts with transaction {conflict_start_ts} at \
         {conflict_commit_ts} ({reason:?})",
        ShownKey::new(key)
    )]
    WriteConflict {
        /// The start timestamp of the rejected transaction.
        start_ts: Timestamp,
        /// The start timestamp of the conflicting transaction.
        conflict_start_ts: Timestamp,
        /// The timestamp of the conflicting record.
        conflict_commit_ts: Timestamp,
        /// The user key.
        key: Bytes,
        /// The primary key of the rejected transaction.
        primary: Bytes,
        /// Kind of conflict.
        reason: ConflictReason,
    },
    /// The lock's holder is waiting, directly or indirectly, for this transaction. Roll back and restart this
    /// transaction, so that the others can proceed.
    #[error(
        "deadlock: key \"{}\" is locked by transaction {}, which is waiting for this transaction",
        ShownKey::new(&.lock.key),
        .lock.start_ts
    )]
    Deadlock {
        /// The lock that this transaction would have waited for.
        lock: LockInfo,
        /// The wait-for cycle, starting and ending at this transaction.
        chain: Vec<WaitFor>,
    },
    /// The key of an `Insert` or `CheckNotExists` already exists. Report the error to the user; a retry does not help.
    #[error("key \"{}\" already exists", ShownKey::new(key))]
    AlreadyExists {
        /// The user key.
        key: Bytes,
    },
    /// An assertion about the key failed. Abort the transaction and report a bug.
    #[error("assertion {assertion:?} failed on key \"{}\" in transaction {start_ts}", ShownKey::new(key))]
    AssertionFailed {
        /// The start timestamp of the rejected transaction.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
        /// The assertion.
        assertion: Assertion,
        /// The start timestamp of the transaction that wrote the existing value; zero if the key has no value.
        existing_start_ts: Timestamp,
        /// The commit timestamp of the existing value; zero if the key has no value.
        existing_commit_ts: Timestamp,
    },
    /// A rollback is rejected because the transaction has already committed.
    #[error("transaction {start_ts} is committed at {commit_ts} on key \"{}\"", ShownKey::new(key))]
    Committed {
        /// The transaction.
        start_ts: Timestamp,
        /// Its commit timestamp.
        commit_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// A commit is rejected because the transaction was rolled back. None of its writes will ever be visible.
    #[error("transaction {start_ts} is rolled back on key \"{}\"", ShownKey::new(key))]
    RolledBack {
        /// The transaction.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// A commit is rejected because the key has neither a lock nor a record of this transaction. The prewrite was lost
    /// or is still in flight. Retry the commit, or restart the transaction.
    #[error("transaction {start_ts} has no lock on key \"{}\"", ShownKey::new(key))]
    TxnLockNotFound {
        /// The transaction.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// A prewrite is rejected because the key's pessimistic lock was lost and the key may have changed since. The
    /// transaction may have read a stale value, so restart it.
    #[error("transaction {start_ts} has lost its pessimistic lock on key \"{}\"", ShownKey::new(key))]
    PessimisticLockNotFound {
        /// The transaction.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// The primary has neither a lock nor a record of the transaction, and the caller did not request a rollback. The
    /// prewrite may still be in flight. Retry later, and set `rollback_if_not_exist` once the TTL has expired.
    #[error("transaction {start_ts} not found at its primary key \"{}\"", ShownKey::new(primary))]
    TxnNotFound {
        /// The transaction.
        start_ts: Timestamp,
        /// The user key that the request named as the primary.
        primary: Bytes,
    },
    /// The commit timestamp is too low, usually because a reader has pushed the transaction's `min_commit_ts`. Allocate
    /// a new commit timestamp and retry.
    #[error(
        "transaction {start_ts} cannot commit key \"{}\" at {attempted_commit_ts}: the minimum commit timestamp is \
         {min_commit_ts}",
        ShownKey::new(key)
    )]
    CommitTsExpired {
        /// The transaction.
        start_ts: Timestamp,
        /// The rejected commit timestamp.
        attempted_commit_ts: Timestamp,
        /// The user key.
        key: Bytes,
        /// The earliest commit timestamp that is accepted.
        min_commit_ts: Timestamp,
    },
    /// The commit timestamp is not greater than the start timestamp. This is a bug in the client; abort.
    #[error("commit timestamp {commit_ts} is not after start timestamp {start_ts}")]
    CommitTsNotAfterStart {
        /// The transaction.
        start_ts: Timestamp,
        /// The rejected commit timestamp.
        commit_ts: Timestamp,
    },
    /// A status check named a key that is not the transaction's primary. Repeat the check at the lock's primary.
    #[error("key \"{}\" is not the primary of transaction {}", ShownKey::new(&.0.key), .0.start_ts)]
    PrimaryMismatch(LockInfo),
}

impl KeyError {
    /// The memory used by the keys in this error, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Locked(lock) | Self::PrimaryMismatch(lock) => lock.bytes(),
            Self::Deadlock { lock, chain } => lock.bytes() + chain.iter().map(|wait| wait.key.len()).sum::<usize>(),
            Self::WriteConflict { key, primary, .. } => key.len() + primary.len(),
            Self::AlreadyExists { key }
            | Self::AssertionFailed { key, .. }
            | Self::Committed { key, .. }
            | Self::RolledBack { key, .. }
            | Self::TxnLockNotFound { key, .. }
            | Self::PessimisticLockNotFound { key, .. }
            | Self::CommitTsExpired { key, .. }
            | Self::TxnNotFound { primary: key, .. } => key.len(),
            Self::BelowSafePoint { .. } | Self::NotGivenOut { .. } | Self::CommitTsNotAfterStart { .. } => 0,
        }
    }
}

/// Kind of write conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConflictReason {
    /// Another transaction's commit is newer than this transaction's start.
    Optimistic,
    /// This transaction was already rolled back.
    SelfRolledBack,
    /// A commit is newer than the `for_update_ts` of a pessimistic lock request. Retry with a newer timestamp.
    PessimisticRetry,
}

//! Refusals of a command. They are replies, not failures: each says what the client must do, and carries all that
//! `kvrpcpb.KeyError` has a field for. Keys in them are user keys.

use bytes::Bytes;
use nokv_engine::ShownKey;

use crate::{Assertion, LockInfo, Timestamp, WaitFor};

/// A reply: the result, or the reason why the keys' state does not allow it.
pub type Reply<T> = std::result::Result<T, KeyError>;

/// Reason why a key's state does not allow a command. Nothing has been written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Another transaction holds the key. Ask for its status at its primary, resolve the lock or back off, and try
    /// again.
    #[error("key \"{}\" is locked by transaction {}", ShownKey::new(&.0.key), .0.start_ts)]
    Locked(LockInfo),
    /// The read, or the transaction, is older than the safe point: what it would have to see may be gone. Begin anew
    /// at a newer timestamp.
    #[error(
        "timestamp {ts} is below the safe point {safe_point}: older versions may have been garbage collected, or never \
         replicated here"
    )]
    BelowSafePoint {
        /// The read's version, or the transaction's start.
        ts: Timestamp,
        /// The safe point.
        safe_point: Timestamp,
    },
    /// The read is as of a time that has not come: nobody was given its timestamp, and what it would show could still
    /// change. Read at a timestamp that was given out, or at the largest there is for the newest values.
    #[error(
        "timestamp {ts} lies {} ms ahead of the cluster's clock, which is at {newest}: read at a timestamp that the \
         cluster has given out, or at {} for the newest values",
        ts.physical_ms().saturating_sub(newest.physical_ms()),
        Timestamp::MAX
    )]
    NotGivenOut {
        /// The read's version.
        ts: Timestamp,
        /// The newest timestamp that was given out.
        newest: Timestamp,
    },
    /// A transaction committed the key after this one started, or this one was rolled back before. Start over at a
    /// newer timestamp.
    #[error(
        "write conflict on key \"{}\": transaction {start_ts} conflicts with transaction {conflict_start_ts} at \
         {conflict_commit_ts} ({reason:?})",
        ShownKey::new(key)
    )]
    WriteConflict {
        /// The refused transaction.
        start_ts: Timestamp,
        /// The transaction it met.
        conflict_start_ts: Timestamp,
        /// Timestamp of that one's record.
        conflict_commit_ts: Timestamp,
        /// The user key.
        key: Bytes,
        /// The refused transaction's primary, a user key.
        primary: Bytes,
        /// Kind of conflict.
        reason: ConflictReason,
    },
    /// The holder of a lock waits, directly or through others, for this transaction. Roll it back and begin anew, so
    /// that the others can go on.
    #[error(
        "deadlock: key \"{}\" is locked by transaction {}, which is waiting for this transaction",
        ShownKey::new(&.lock.key),
        .lock.start_ts
    )]
    Deadlock {
        /// The lock that was to be waited for.
        lock: LockInfo,
        /// The cycle of waiting transactions, from this one round to itself.
        chain: Vec<WaitFor>,
    },
    /// The key to insert, or that must not exist, exists. Show it to the user; trying again does not help.
    #[error("key \"{}\" already exists", ShownKey::new(key))]
    AlreadyExists {
        /// The user key.
        key: Bytes,
    },
    /// An assertion about the key does not hold: the client's idea of the data is wrong. Abort and report a bug.
    #[error("assertion {assertion:?} failed on key \"{}\" in transaction {start_ts}", ShownKey::new(key))]
    AssertionFailed {
        /// The refused transaction.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
        /// The assertion.
        assertion: Assertion,
        /// The transaction that wrote what exists; zero if nothing does.
        existing_start_ts: Timestamp,
        /// Its commit timestamp; zero if nothing exists.
        existing_commit_ts: Timestamp,
    },
    /// A rollback is refused: the transaction has committed. Abort the rollback: the data stays.
    #[error("transaction {start_ts} is committed at {commit_ts} on key \"{}\"", ShownKey::new(key))]
    Committed {
        /// The transaction.
        start_ts: Timestamp,
        /// Its commit timestamp.
        commit_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// A commit is refused: the transaction is rolled back for ever. Abort: nothing of it is visible, or ever will be.
    #[error("transaction {start_ts} is rolled back on key \"{}\"", ShownKey::new(key))]
    RolledBack {
        /// The transaction.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// A commit is refused: the key holds neither this transaction's lock nor a record of it. Its prewrite is missing
    /// or still on its way: try again, or start over.
    #[error("transaction {start_ts} has no lock on key \"{}\"", ShownKey::new(key))]
    TxnLockNotFound {
        /// The transaction.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// To be prewritten, but the key's pessimistic lock is gone, and it was changed since: the transaction may have
    /// read what is no more. Begin it anew.
    #[error("transaction {start_ts} has lost its pessimistic lock on key \"{}\"", ShownKey::new(key))]
    PessimisticLockNotFound {
        /// The transaction.
        start_ts: Timestamp,
        /// The user key.
        key: Bytes,
    },
    /// Nothing is known of the transaction at its primary, and the caller did not want that turned into a rollback.
    /// Its prewrite may yet come: ask again later, with `rollback_if_not_exist` once its time is over.
    #[error("transaction {start_ts} not found at its primary key \"{}\"", ShownKey::new(primary))]
    TxnNotFound {
        /// The transaction.
        start_ts: Timestamp,
        /// The user key that was taken for the primary.
        primary: Bytes,
    },
    /// A reader has pushed the transaction: it must commit later. Draw a new commit timestamp and commit again.
    #[error(
        "transaction {start_ts} cannot commit key \"{}\" at {attempted_commit_ts}: the minimum commit timestamp is \
         {min_commit_ts}",
        ShownKey::new(key)
    )]
    CommitTsExpired {
        /// The transaction.
        start_ts: Timestamp,
        /// The refused commit timestamp.
        attempted_commit_ts: Timestamp,
        /// The user key.
        key: Bytes,
        /// The earliest commit timestamp that is accepted.
        min_commit_ts: Timestamp,
    },
    /// A commit timestamp must lie after the start timestamp. The client is at fault: abort.
    #[error("commit timestamp {commit_ts} is not after start timestamp {start_ts}")]
    CommitTsNotAfterStart {
        /// The transaction.
        start_ts: Timestamp,
        /// The refused commit timestamp.
        commit_ts: Timestamp,
    },
    /// The status was asked for at a key that is not the transaction's primary. Ask at the lock's primary.
    #[error("key \"{}\" is not the primary of transaction {}", ShownKey::new(&.0.key), .0.start_ts)]
    PrimaryMismatch(LockInfo),
}

impl KeyError {
    /// Bytes that it takes in memory, for the keys that it names.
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
    /// This transaction itself was rolled back before.
    SelfRolledBack,
    /// A commit is newer than what the transaction knew when it asked for a lock: lock again with a newer timestamp.
    PessimisticRetry,
}

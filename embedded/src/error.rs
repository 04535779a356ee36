//! Errors, by what the caller must do about them. Text is for people, variants are for code.
//! Where `nokv-client` has an error for the same thing, it has the same name.

use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::Timestamp;

/// Result of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Reason why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Write conflict: another transaction committed this key first. Nothing was written: retry the transaction,
    /// including its reads. [`Db::update`](crate::Db::update) does that automatically.
    #[error("write conflict: key \"{}\" was committed concurrently; retry the transaction", key.escape_ascii())]
    Conflict {
        /// The key; for an entry of a space, its key within the space.
        key: Bytes,
    },
    /// More was committed since the transaction began than the store tracks, so its reads cannot be validated
    /// ([`Isolation::Serializable`](crate::Isolation)). Nothing was written: retry it, shorten it, or raise
    /// [`Builder::recent_commits_bytes`](crate::Builder::recent_commits_bytes).
    #[error(
        "transaction too old: it started at {began}, but commits are tracked only from {known_from}; retry or shorten \
         it"
    )]
    TransactionTooOld {
        /// The transaction's start timestamp.
        began: Timestamp,
        /// The timestamp from which all commits are tracked.
        known_from: Timestamp,
    },
    /// The key of an [`insert`](crate::Transaction::insert) already exists. The transaction is unchanged.
    #[error("key \"{}\" already exists", key.escape_ascii())]
    AlreadyExists {
        /// The key.
        key: Bytes,
    },
    /// The disk cannot keep up: flushes or compactions are behind. Nothing was written: try again later, or write less.
    #[error("write stall: the disk cannot keep up, nothing was written in {} ms; retry later", waited.as_millis())]
    Busy {
        /// Time that the commit waited ([`Builder::write_wait`](crate::Builder::write_wait)).
        waited: Duration,
    },
    /// The key is committed more often than [`Builder::key_writes_max`](crate::Builder::key_writes_max) allows. Nothing
    /// was written.
    #[error("key \"{}\" exceeded its write rate limit; retry in {} ms", key.escape_ascii(), retry_after.as_millis())]
    HotKey {
        /// The key; for an entry of a space, its key within the space.
        key: Bytes,
        /// Time after which it may be committed again.
        retry_after: Duration,
    },
    /// The input is invalid or exceeds a limit. Nothing was written. Fix the input.
    #[error("invalid input: {0}")]
    InvalidInput(#[from] InvalidInput),
    /// The versions at that timestamp have been garbage collected. Read at a later one, or retain more from here on
    /// with [`Builder::history`](crate::Builder::history).
    #[error("snapshot too old: cannot read as of {timestamp}, versions below {oldest} have been garbage collected")]
    SnapshotTooOld {
        /// The requested timestamp.
        timestamp: Timestamp,
        /// The oldest one that can be read.
        oldest: Timestamp,
    },
    /// The snapshot, transaction or range exceeded [`Builder::snapshot_age_max`](crate::Builder::snapshot_age_max).
    /// Nothing was written: start a new one and finish it sooner.
    #[error("snapshot exceeded `snapshot_age_max`; start a new snapshot or transaction and finish it sooner")]
    SnapshotEnded,
    /// The directory is already open, in this or another process. Clone the existing handle, or drop it and all its
    /// snapshots first.
    #[error("{path} is in use: close it in the other process first, or clone this process's existing handle")]
    InUse {
        /// The directory.
        path: String,
    },
    /// The directory belongs to a cluster node. Connect to the cluster with `nokv-client` instead.
    #[error("{path} belongs to store {store} of cluster {cluster}: start it with nokv serve, and connect to that node")]
    BelongsToCluster {
        /// The directory.
        path: String,
        /// The store.
        store: u64,
        /// The cluster id; 0 if it has none.
        cluster: u64,
    },
    /// The directory cannot be opened; `reason` says why.
    #[error("cannot open {path}: {reason}")]
    Open {
        /// The directory.
        path: String,
        /// The reason.
        reason: String,
    },
    /// A newer version of this crate wrote something that this one does not know. Use that version.
    #[error("written by a newer version of nokv-embedded: {0}; use that version")]
    NewerFormat(String),
    /// The store is open read-only: use [`Db::open`](crate::Db::open) to write.
    #[error("the store is open read-only")]
    ReadOnly,
    /// An export could not be written or read. The store remains usable; a damaged export has changed nothing.
    #[error("export: {0}")]
    Stream(String),
    /// The disk failed. Further writes are rejected; reads continue, except for the keys of a commit whose sync
    /// failed. It is unknown whether the failed commit is on disk: repair the disk or free space, reopen the directory,
    /// and read to find out.
    #[error("{}, then reopen the directory and check which writes were applied", explain_disk(.0))]
    Disk(String),
    /// Data on disk is damaged. Keep the directory, and restore a backup into another one.
    #[error(
        "damaged data: {0}; keep the directory: it may hold the only copy. Restore a backup into another one, or save \
         the data with `nokv db salvage` (see \"Damaged files\" in docs/operations.md)"
    )]
    Corrupt(String),
    /// The space was dropped. Reopening the name ([`Db::space`](crate::Db::space)) creates an empty space.
    #[error("the space \"{name}\" was dropped; open it again to begin an empty one")]
    SpaceDropped {
        /// Its name.
        name: String,
    },
    /// An entry of a space, or of the directory of spaces, cannot be decoded. The message says what to do.
    #[error("entry \"{}\": {damage}", key.escape_ascii())]
    DamagedEntry {
        /// Its key within the space; for a directory record, the name of the space.
        key: Bytes,
        /// The damage.
        damage: nokv_spaces::Damage,
    },
    /// The store was closed. Open it again to write.
    #[error("the store is closed; reopen it to write")]
    Closed,
    /// The handle was inherited through `fork`. Nothing was written. Open the store after the fork.
    #[error("the store was opened by another process and cannot be written after a fork; open it after the fork")]
    Forked,
}

/// An I/O error with the advice that fits its cause.
fn explain_disk(cause: &str) -> String {
    if nokv_engine::is_out_of_files(cause) {
        return format!("{cause}; raise the limit of open files (ulimit -n) or lower `RocksOptions::open_files_max`");
    }
    format!("disk failed: {cause}; repair it or free space")
}

impl Error {
    /// True if running the whole transaction again, from its first read on, may succeed.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Error::Conflict { .. } | Error::TransactionTooOld { .. } | Error::Busy { .. } | Error::HotKey { .. }
        )
    }

    /// True if the write may have taken effect despite the error. That happens only after a disk failure.
    pub fn is_undetermined(&self) -> bool {
        matches!(self, Error::Disk(_))
    }
}

/// What is wrong with the caller's input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidInput {
    /// A key must not be empty.
    #[error("the key is empty")]
    EmptyKey,
    /// The key is too long.
    #[error("a key of {bytes} bytes exceeds the limit of {bytes_max} bytes")]
    KeyTooLong {
        /// Its length.
        bytes: usize,
        /// The limit ([`KEY_BYTES_MAX`](crate::KEY_BYTES_MAX)).
        bytes_max: usize,
    },
    /// Keys that begin with the bytes `FF 4E 4B` are reserved.
    #[error("keys that begin with the bytes ff 4e 4b are reserved")]
    ReservedKey,
    /// The value is too large.
    #[error("the value of {bytes} bytes for key \"{}\" exceeds the limit of {bytes_max} bytes", .key.escape_ascii())]
    ValueTooLarge {
        /// The key.
        key: Bytes,
        /// Size of the value.
        bytes: usize,
        /// The limit ([`VALUE_BYTES_MAX`](crate::VALUE_BYTES_MAX)).
        bytes_max: usize,
    },
    /// The transaction exceeds the size limit. Split it.
    #[error(
        "a transaction of {keys} keys and {bytes} bytes exceeds the limit of {keys_max} keys and {bytes_max} bytes"
    )]
    TransactionTooLarge {
        /// Keys it writes.
        keys: usize,
        /// Bytes of keys and values.
        bytes: usize,
        /// The limit ([`Builder::transaction_keys_max`](crate::Builder::transaction_keys_max)).
        keys_max: usize,
        /// The limit ([`Builder::transaction_bytes_max`](crate::Builder::transaction_bytes_max)).
        bytes_max: usize,
    },
    /// The savepoint belongs to another transaction, or was discarded by a rollback to an earlier one.
    #[error("savepoint not found in this transaction")]
    NoSuchSavepoint,
    /// The name of a space is empty or too long.
    #[error("a space name must be 1 to {bytes_max} bytes long, not {bytes}")]
    SpaceName {
        /// Its length.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The space belongs to another store than the snapshot or transaction.
    #[error("the space belongs to another store; open it in the same store as the snapshot or transaction")]
    OtherStore,
    /// An entry cannot have this time to live.
    #[error(transparent)]
    Ttl(nokv_spaces::InvalidTtl),
    /// The sharding is invalid or not that of the space, or the space was opened without its shard function.
    #[error(transparent)]
    Sharding(nokv_spaces::ShardingError),
    /// The timestamp is in the future.
    #[error("timestamp {timestamp} is in the future; specify a time in the past")]
    InFuture {
        /// The requested timestamp.
        timestamp: Timestamp,
    },
}

impl From<nokv_engine::Error> for Error {
    fn from(error: nokv_engine::Error) -> Self {
        use nokv_engine::Error as Engine;
        match error {
            Engine::Disk(text) => Error::Disk(text),
            Engine::Corrupt { what } => Error::Corrupt(what.to_owned()),
            Engine::CorruptFile(text) => Error::Corrupt(text),
            Engine::InUse { path, .. } => Error::InUse { path },
            Engine::Open { path, reason } => Error::Open { path, reason },
            Engine::Closed => Error::Closed,
        }
    }
}

impl From<nokv_percolator::Error> for Error {
    fn from(error: nokv_percolator::Error) -> Self {
        use nokv_percolator::Error as Mvcc;
        match error {
            Mvcc::Engine(error) => error.into(),
            Mvcc::Corrupt { what } => Error::Corrupt(what.to_owned()),
            Mvcc::UnknownFormat { what, tag } => Error::NewerFormat(format!("{what} {tag:#04x}")),
        }
    }
}

impl From<nokv_percolator::KeyError> for Error {
    /// Locks and the like, which only a server leaves.
    fn from(error: nokv_percolator::KeyError) -> Self {
        Error::Corrupt(format!("found a server's record in a directory that no server has used: {error}"))
    }
}

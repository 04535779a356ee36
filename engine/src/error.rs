//! Storage errors, classified by what the caller must do. They do not depend on the command that is running, so they
//! are never returned to a client as a reply. Instead, the peer or the node stops.

/// The result type of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// The advice for a damaged directory. It must be safe to follow even if there is no other copy of the data.
const DAMAGE_ADVICE: &str = "keep the directory: it may hold the only copy. If other stores have replicas of all its \
                             regions, move it aside and start the node on an empty one with --join; otherwise save the \
                             data with `nokv db salvage` or `nokv db export` (see \"Damaged files\" in \
                             docs/operations.md)";

/// True if the text of an [`Error::Disk`] reports the open file limit. RocksDB has no error type for that case.
#[must_use]
pub fn is_out_of_files(cause: &str) -> bool {
    cause.contains("Too many open files")
}

/// Formats an I/O error with advice that fits its cause.
fn explain_disk(cause: &str) -> String {
    if is_out_of_files(cause) {
        return format!("{cause}; raise the limit of open files (ulimit -n, LimitNOFILE), and start the node again");
    }
    if cause.contains("Permission denied") {
        return format!("{cause}; make the node's user the owner of all files (chown -R), and start the node again");
    }
    format!("disk failed: {cause}; stop this node, repair the disk or free space, and start it again")
}

/// An error of the engine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The disk or file system failed (no space, I/O error or failed sync). The engine accepts no further writes. Stop
    /// the node and report the error. On a healthy disk, the node restarts from its last synced state.
    #[error("engine: {}", explain_disk(.0))]
    Disk(String),
    /// A record cannot be decoded, because it is corrupt or another program wrote it. Stop; never skip the record.
    #[error("engine: corrupt {what}; {DAMAGE_ADVICE}")]
    Corrupt {
        /// Describes what is corrupt.
        what: &'static str,
    },
    /// A file of the engine fails its checksum or is missing. Stop, as for [`Error::Corrupt`]; the text names the file.
    #[error("engine: corrupt file: {0}; {DAMAGE_ADVICE}")]
    CorruptFile(String),
    /// The directory is already open, in this process or in another one.
    #[error("engine: cannot open {path}: in use by another process ({reason})")]
    InUse {
        /// The directory.
        path: String,
        /// Reason that the engine gives.
        reason: String,
    },
    /// The directory cannot be opened (not a database, no permission): show this to the user.
    #[error("engine: cannot open {path}: {reason}")]
    Open {
        /// The directory.
        path: String,
        /// Reason that the engine gives.
        reason: String,
    },
    /// The engine was closed, or its simulated machine crashed. End the task that uses this handle.
    #[error("engine: closed")]
    Closed,
}

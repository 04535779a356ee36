//! Errors of a disk, by what the caller must do about them. None of these depends on the command being run, so none is
//! ever a response to a client: the peer or node stops.

/// The crate's result.
pub type Result<T> = std::result::Result<T, Error>;

/// What to do about a node's damaged directory. It must be safe if there is no other copy of the data.
const DAMAGE_ADVICE: &str = "keep the directory: it may hold the only copy. If other stores have replicas of all its \
                             regions, move it aside and start the node on an empty one with --join; otherwise save the \
                             data with `nokv db salvage` or `nokv db export` (see \"Damaged files\" in \
                             docs/operations.md)";

/// True if the text of an [`Error::Disk`] says that the open file limit is reached. RocksDB has no type for it.
#[must_use]
pub fn is_out_of_files(cause: &str) -> bool {
    cause.contains("Too many open files")
}

/// An I/O error with the advice that fits its cause.
fn explain_disk(cause: &str) -> String {
    if is_out_of_files(cause) {
        return format!("{cause}; raise the limit of open files (ulimit -n, LimitNOFILE), and start the node again");
    }
    format!("disk failed: {cause}; stop this node, repair the disk or free space, and start it again")
}

/// An error of the engine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The disk or file system failed (full, I/O error, failed sync). The engine accepts no further writes:
    /// stop the node loudly; on a sound disk it resumes from its last synced state.
    #[error("engine: {}", explain_disk(.0))]
    Disk(String),
    /// Bytes do not decode: a corrupt or foreign record. Stop; never skip the record.
    #[error("engine: corrupt {what}; {DAMAGE_ADVICE}")]
    Corrupt {
        /// The record.
        what: &'static str,
    },
    /// A file of the engine fails its checksum or is missing. Stop, as for [`Error::Corrupt`]; the text names the file.
    #[error("engine: corrupt file: {0}; {DAMAGE_ADVICE}")]
    CorruptFile(String),
    /// The directory is open already, in another process or in this one: close it there first.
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
    /// This handle outlived its engine, which was closed (or whose simulated machine crashed): end the task using it.
    #[error("engine: closed")]
    Closed,
}

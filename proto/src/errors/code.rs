//! The table of error codes: name, meaning, and what the caller should do.
//! A name never changes and is never reused. `docs/errors.md` has the same table; a test compares them.

use std::fmt;

macro_rules! codes {
    ($($variant:ident, $name:literal, $meaning:literal, $action:literal;)*) => {
        /// Stable identifier of an error. Later releases add codes: treat an unknown one as [`ErrorCode::Refused`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $(#[doc = concat!("`", $name, "`. ", $meaning, ". ", $action, ".")] $variant,)*
        }

        impl ErrorCode {
            /// All codes of this release.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The name on the wire and in JSON.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// What happened.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$variant => $meaning,)* }
            }

            /// What the caller should do.
            #[must_use]
            pub const fn action(self) -> &'static str {
                match self { $(Self::$variant => $action,)* }
            }
        }
    };
}

codes! {
    InvalidInput, "invalid_input", "The input is malformed or exceeds a limit", "Correct the input";
    Unauthenticated, "unauthenticated", "No valid token or certificate was presented", "Present one";
    CertificateRejected, "certificate_rejected", "The client's certificate is expired, revoked or not allowed",
        "Issue a new certificate";
    PermissionDenied, "permission_denied", "The user lacks a permission", "Ask an administrator for a role";
    NotFound, "not_found", "The named object, such as a store, snapshot or user, does not exist",
        "Check the name, or create it";
    AlreadyExists, "already_exists", "An object with that name exists", "Use it, or choose another name";
    KeyExists, "key_exists", "The key to insert exists", "Overwrite it, or choose another key";
    SpaceDropped, "space_dropped", "The space was dropped", "Open it again; it starts empty";
    SnapshotTooOld, "snapshot_too_old",
        "The timestamp is below the safe point or a restore of the keys, or a standby never received its versions",
        "Read at a later timestamp";
    TimestampInFuture, "timestamp_in_future", "The cluster has not allocated the timestamp yet",
        "Use a timestamp that the cluster has allocated";
    HistoryEnded, "history_ended",
        "The cluster's data was replaced or set back, for example by a restore or a failover",
        "Discard what was read before, and read it again";
    Aborted, "aborted", "The transaction did not commit, usually because of a write conflict",
        "Run the transaction again";
    LockLost, "lock_lost", "A pessimistic lock of the transaction is gone", "Run the transaction again";
    Locked, "locked", "A running transaction held the key until the deadline", "Retry later";
    Unavailable, "unavailable", "The request was not served in time and had no effect", "Retry later";
    Undetermined, "undetermined", "The write may or may not have taken effect", "Read the keys before writing again";
    Unconfirmed, "unconfirmed", "The transaction is committed, but the standby has not confirmed it in time",
        "Do not repeat it; check the replication";
    TryAgain, "try_again", "The region is not ready for this membership change or merge", "Retry shortly";
    DiskFull, "disk_full", "The disks of the region's stores are nearly full", "Delete data or add space";
    ReadOnly, "read_only",
        "The cluster is a standby, is being switched over, or is fenced and refuses reads too; nothing was written",
        "Send the request to the primary cluster";
    StoreIdTaken, "store_id_taken", "The store id belongs to another data directory",
        "Use that directory, or join with an empty one";
    ClusterMismatch, "cluster_mismatch", "The client's addresses belong to different clusters",
        "Specify addresses of one cluster";
    Refused, "refused", "The request was rejected for another reason", "Do what the message says";
    Protocol, "protocol", "A response violates the protocol", "Report it as a bug";
}

impl ErrorCode {
    /// The code with this name, if this release knows it.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

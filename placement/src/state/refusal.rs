//! Refusal of a command. Nothing has changed then.
//! The text is for people; the variant says what the caller does.

use nokv_access::TableError;
use nokv_proto::errors::released::{EXISTS, NOT_FOUND, OTHER_DIRECTORY};
use nokv_proto::errors::{self, ErrorCode};
use nokv_raftstore::StoreId;

use super::KeyspaceRef;
use crate::regions::StaleReport;

/// Reason why a command was refused.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// The cluster has no id yet. Its first leader initializes it; ask again.
    #[error("the cluster has not been initialized yet")]
    NotInitialized,
    /// The cluster has another id: a node has reached another cluster. Give up; an administrator has to check the
    /// addresses.
    #[error("cluster id mismatch: this is cluster {ours}, but the request is for cluster {theirs}")]
    OtherCluster {
        /// The id here.
        ours: u64,
        /// The id of the request.
        theirs: u64,
    },
    /// The cluster has no store yet. Bootstrap it.
    #[error("the cluster has no store yet: it must be bootstrapped first")]
    NotBootstrapped,
    /// The cluster has its first store already. Register as another one.
    #[error("the cluster was bootstrapped already")]
    AlreadyBootstrapped,
    /// There is no store with that id. Register it.
    #[error("{NOT_FOUND}store {0}")]
    StoreNotFound(StoreId),
    /// The store left for good. Start with an empty directory and a new id.
    #[error(
        "store {0} was permanently removed from the cluster; move its directory aside, and start with an empty \
         directory and a new store id"
    )]
    StoreTombstone(StoreId),
    /// Another directory has that id. Use that directory, or another id.
    #[error(
        "store {0}{OTHER_DIRECTORY}: a directory that was emptied or copied gets a new id, since what it once \
         acknowledged would be denied"
    )]
    OtherDirectory(StoreId),
    /// Another store is at that address, and may live. Use another, or ask again: once it has been disconnected for
    /// long enough, the new store takes its place.
    #[error(
        "address {address} is in use by store {store}; a new store can replace it after it has been disconnected for a \
         while"
    )]
    AddressTaken {
        /// The store there.
        store: StoreId,
        /// The address.
        address: String,
    },
    /// The program is too old or too new for this cluster.
    #[error("version {version} is incompatible with this cluster, whose stores have version {ours}.*")]
    Version {
        /// The store's.
        version: String,
        /// The major version here.
        ours: u64,
    },
    /// Too few stores would remain for the replicas that regions have. Add a store first.
    #[error(
        "removing store {store} would leave {remaining} stores, but regions must have {replicas} replicas: add a store \
         first"
    )]
    TooFewStores {
        /// The store that is to leave.
        store: StoreId,
        /// The stores that would remain.
        remaining: usize,
        /// The number of replicas that regions must have.
        replicas: usize,
    },
    /// The store still holds peers. Wait until they have been moved.
    #[error("store {store} still holds {peers} peers")]
    NotEmpty {
        /// The store.
        store: StoreId,
        /// Number of peers.
        peers: usize,
    },
    /// The store is not being removed. Remove it first.
    #[error("store {0} is not being removed")]
    NotRemoving(StoreId),
    /// The map has a newer description of that region. Drop the report.
    #[error(transparent)]
    Stale(#[from] StaleReport),
    /// Versions that this timestamp reads may be gone already. Take a newer one.
    #[error("timestamp {asked} is below the safe point {safe_point}: what it would read may be gone")]
    BelowSafePoint {
        /// The timestamp asked for.
        asked: u64,
        /// The safe point.
        safe_point: u64,
    },
    /// A safe point lies before the present, or every read would be refused until then. Take an older one.
    #[error("safe point {asked} is in the future: the latest allocated timestamp is {now}")]
    SafePointAhead {
        /// The safe point asked for.
        asked: u64,
        /// A timestamp of just now.
        now: u64,
    },
    /// There is a snapshot of that name. Choose another, or drop that one.
    #[error("there is a snapshot {0:?}{EXISTS}")]
    SnapshotExists(String),
    /// There is no snapshot of that name.
    #[error("{NOT_FOUND}snapshot {0:?}")]
    SnapshotNotFound(String),
    /// There is a keyspace of that name. Use it, or choose another name.
    #[error("there is a keyspace {0:?}{EXISTS}")]
    KeyspaceExists(String),
    /// There is no such keyspace. Create it.
    #[error("{NOT_FOUND}keyspace {0}")]
    KeyspaceNotFound(KeyspaceRef),
    /// A keyspace goes from state to state in one order only. Take the step between, if there is one.
    #[error(
        "keyspace {name:?} cannot change from {from} to {to}: the allowed transitions are enabled to disabled, \
         disabled to enabled or archived, and archived to tombstone"
    )]
    KeyspaceStep {
        /// Its name.
        name: String,
        /// Its state.
        from: &'static str,
        /// The state asked for.
        to: &'static str,
    },
    /// What was expected of a keyspace's configuration is not so. Read it again.
    #[error("precondition failed for the configuration of keyspace {name:?}: {key:?} has a different value")]
    KeyspaceChanged {
        /// Its name.
        name: String,
        /// The key.
        key: String,
    },
    /// Users or roles were changed meanwhile. Read them again, and change what is there now.
    #[error("users and roles were modified concurrently; read them again and retry")]
    AccessChanged,
    /// There is no role, user or token of that name.
    #[error("{NOT_FOUND}{what} {name:?}")]
    AccessNotFound {
        /// Which of them.
        what: &'static str,
        /// The name.
        name: String,
    },
    /// There is a token of that name. Choose another, or revoke that one.
    #[error("there is a token {0:?}{EXISTS}")]
    TokenExists(String),
    /// A user has the role. Take it away first.
    #[error("user {user} has the role {role}; remove the role from the user first")]
    RoleInUse {
        /// The role.
        role: String,
        /// One of its users.
        user: String,
    },
    /// The table has no room. Remove what nobody needs.
    #[error("users, roles and tokens exceed the limit of 2 MiB; remove unused ones")]
    AccessFull,
    /// The change makes no sense. Correct it.
    #[error(transparent)]
    Access(#[from] TableError),
    /// Permissions were to count, and nobody knows who asks. Connect with a certificate or a token.
    #[error(
        "access control requires an authenticated caller: connect with a certificate, for example with --certs-dir DIR \
         --user NAME"
    )]
    CallerUnknown,
    /// Who asks would not be an administrator, and could not undo it. Give that user the right `admin` first, or ask as
    /// an administrator.
    #[error(
        "user {0} is not an administrator, or would no longer be one: connect as a user with the role root or another \
         role with the right admin, or with a node's certificate"
    )]
    NoAdministrator(String),
    /// The bound on what is kept here is reached. Drop something first.
    #[error("the limit of {count} {what} has been reached")]
    Full {
        /// Kind of object.
        what: &'static str,
        /// Number of them.
        count: usize,
    },
    /// The command makes no sense. Correct it.
    #[error("{0}")]
    Wrong(&'static str),
}

impl Refusal {
    /// The code by which a caller tells this refusal from others.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::StoreNotFound(_)
            | Self::SnapshotNotFound(_)
            | Self::KeyspaceNotFound(_)
            | Self::Access(TableError::NoSuchRole { .. } | TableError::NoSuchUser { .. })
            | Self::AccessNotFound { .. } => ErrorCode::NotFound,
            Self::AlreadyBootstrapped | Self::SnapshotExists(_) | Self::KeyspaceExists(_) | Self::TokenExists(_) => {
                ErrorCode::AlreadyExists
            }
            Self::OtherDirectory(_) => ErrorCode::StoreIdTaken,
            Self::BelowSafePoint { .. } => ErrorCode::SnapshotTooOld,
            _ => ErrorCode::Refused,
        }
    }

    /// The message on the wire. It has a tag where the fields beside it cannot carry the code or its arguments.
    #[must_use]
    pub fn wire_text(&self) -> String {
        match self {
            Self::BelowSafePoint { asked, safe_point } => errors::snapshot_too_old(*asked, *safe_point),
            Self::OtherDirectory(_) => errors::tag(self.code(), self),
            _ => self.to_string(),
        }
    }
}

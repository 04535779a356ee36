//! Who sent a request ([`Caller`]), and the request's options ([`RequestInfo`]). The result of a transactional command
//! depends on both, so such commands run on an [`Authorized`] executor, which carries them.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use nokv_access::{Action, KeySpace, Rights};
use nokv_engine::Engine;
use nokv_percolator::{Key, LockInfo, Timestamp};

use super::{Executor, ReadTag, StandbyWait};

/// The client library that sent a request. The variants are ordered by how many safeguards the store applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClientKind {
    /// NoKV's Rust client.
    #[default]
    Own,
    /// Another client, which does not know about NoKV's reserved keys.
    Foreign,
    /// TiKV's Rust client, or a binding of that client. The safeguards for `Foreign` apply too.
    ClientRust,
}

/// The properties of a request that are not part of its command. The default describes a request of the node itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestInfo {
    pub(crate) client: ClientKind,
    /// The request comes from `Client::mutate`, which chooses its commit timestamp before the prewrite. The store may
    /// commit at a later timestamp.
    pub(crate) is_mutate: bool,
    /// Requires that the cluster has lost no data since the client looked up the ids in its keys: the request is
    /// rejected unless this is the id of the current history (see `admission/history.rs`). 0 = no check.
    pub(crate) history: u64,
    pub(crate) read_tag: ReadTag,
    /// The start timestamp of the export that this read belongs to; zero for other requests.
    pub(crate) export_ts: Timestamp,
    /// Set if the store must wait for a semi-synchronous standby, because the client does not.
    pub(crate) standby_wait: Option<StandbyWait>,
}

/// The permissions of a caller. They are looked up for each check, because they can change during a request.
pub(crate) trait Caller: Sync {
    /// The transactional keys that the caller may write now.
    fn writable_keys(&self) -> WritableKeys;
}

/// The transactional keys that a caller may write.
pub(crate) enum WritableKeys {
    All,
    Granted(Arc<Rights>),
    /// No keys: the caller's credentials have expired since the request was admitted.
    Nothing,
}

impl WritableKeys {
    /// True if the user key is writable.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Granted(rights) => rights.covers_key(Action::Write, KeySpace::Txn, key),
            Self::Nothing => false,
        }
    }

    /// True if the encoded key is writable.
    pub(super) fn contains_encoded(&self, key: &Key) -> bool {
        matches!(self, Self::All) || key.decode().is_ok_and(|key| self.contains(&key))
    }

    /// True if the lock's key, its primary and all its secondaries are writable. The secondaries count because rolling
    /// back one key of an async commit rolls back the whole transaction.
    pub(super) fn may_change(&self, lock: &LockInfo) -> bool {
        lock.secondaries.iter().chain([&lock.primary, &lock.key]).all(|key| self.contains(key))
    }
}

/// Access to the executor for a request whose keys have been checked against its caller's permissions. Handlers get
/// this type only from a [`GuardedExecutor`](crate::service::GuardedExecutor).
///
/// This type dereferences to the [`Executor`], but has its own methods for transactional writes. They refuse to change
/// a lock whose primary or secondaries include a key that the caller may not write.
pub struct Authorized<'a, E: Engine> {
    pub(super) executor: &'a Executor<E>,
    pub(super) caller: &'a dyn Caller,
    pub(crate) request: RequestInfo,
}

impl<E: Engine> Executor<E> {
    /// The executor for a request of `caller`, whose permissions for the request's keys have been checked.
    pub(crate) fn on_behalf_of<'a>(&'a self, caller: &'a dyn Caller, request: RequestInfo) -> Authorized<'a, E> {
        Authorized { executor: self, caller, request }
    }
}

impl<E: Engine> Deref for Authorized<'_, E> {
    type Target = Executor<E>;

    fn deref(&self) -> &Executor<E> {
        self.executor
    }
}

impl<E: Engine> Clone for Authorized<'_, E> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E: Engine> Copy for Authorized<'_, E> {}

impl<E: Engine> fmt::Debug for Authorized<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authorized").field("executor", self.executor).finish_non_exhaustive()
    }
}

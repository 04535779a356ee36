//! The executor on behalf of one caller. Every transactional write runs through it, because which locks a command may
//! change depends on the caller's permissions.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use nokv_access::{Action, KeySpace, Rights};
use nokv_engine::Engine;
use nokv_percolator::{Key, LockInfo};

use super::{Executor, StandbyWait};

/// The caller of a command, as far as the executor needs to know it.
pub(crate) trait Caller: Sync {
    /// The transactional keys that the caller may write at this moment.
    fn writable_keys(&self) -> WritableKeys;

    /// Whether the caller is a client that knows nothing of spaces.
    fn is_foreign(&self) -> bool {
        false
    }

    /// Whether the caller is client-rust, or a binding of it.
    fn is_client_rust(&self) -> bool {
        false
    }
}

/// The transactional keys that a caller may write.
pub(crate) enum WritableKeys {
    All,
    /// Those that these rights cover.
    Granted(Arc<Rights>),
    /// None: the caller's credentials have expired since the request was admitted.
    Nothing,
}

impl WritableKeys {
    /// Whether a user key is one of them.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Granted(rights) => rights.covers_key(Action::Write, KeySpace::Txn, key),
            Self::Nothing => false,
        }
    }

    /// The same for a key as regions store it.
    pub(super) fn contains_encoded(&self, key: &Key) -> bool {
        matches!(self, Self::All) || key.decode().is_ok_and(|key| self.contains(&key))
    }

    /// Whether they include every key that `lock` names.
    pub(super) fn may_change(&self, lock: &LockInfo) -> bool {
        lock.secondaries.iter().chain([&lock.primary, &lock.key]).all(|key| self.contains(key))
    }
}

/// Access to the executor for a request whose keys have been checked against its caller's permissions. Handlers get it
/// from a [`GuardedExecutor`](crate::service::GuardedExecutor), and from nowhere else.
///
/// It dereferences to the [`Executor`]. Its own methods for transactional writes replace the executor's unrestricted
/// ones, and refuse to change a lock that names a key which the caller may not write.
pub struct Authorized<'a, E: Engine> {
    executor: &'a Executor<E>,
    pub(super) caller: &'a dyn Caller,
    pub(super) standby_wait: Option<StandbyWait>,
}

impl<E: Engine> Executor<E> {
    /// This executor on behalf of `caller`, who has been checked for the keys of the request.
    pub(crate) fn on_behalf_of<'a>(&'a self, caller: &'a dyn Caller) -> Authorized<'a, E> {
        Authorized { executor: self, caller, standby_wait: None }
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// The same, with every reply that reports a commit held until a semi-synchronous standby has it.
    pub(crate) fn waiting(self, standby_wait: Option<StandbyWait>) -> Self {
        Self { standby_wait, ..self }
    }

    /// See [`Caller::is_client_rust`].
    pub(crate) fn serves_client_rust(&self) -> bool {
        self.caller.is_client_rust()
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

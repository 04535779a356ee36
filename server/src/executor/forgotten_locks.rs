//! The failpoint of lost locks, for the simulator to find: a leader honours only those pessimistic locks that it has
//! granted itself, as if they were kept in its memory alone and were lost when another one leads.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::{Key, LockInfo, LockKind, PessimisticLock, PessimisticRollback, Timestamp};
use nokv_raftstore::RequestContext;

use super::{Authorized, ExecuteError};

thread_local! {
    /// Stores (by where they keep who waits), keys and transactions that asked them for these locks.
    static GRANTED: RefCell<BTreeSet<(usize, Bytes, Timestamp)>> = const { RefCell::new(BTreeSet::new()) };
}

impl<E: Engine> Authorized<'_, E> {
    /// Remembers the keys that a transaction is about to lock here.
    pub(super) fn remember_locks(&self, command: &PessimisticLock) {
        let store = Arc::as_ptr(&self.lock_waits).addr();
        let keys = command.keys.iter().map(|(key, _)| (store, key.clone().into_encoded(), command.start_ts));
        GRANTED.with_borrow_mut(|granted| granted.extend(keys));
    }

    /// True if the lock that was in the way is forgotten now.
    pub(super) async fn forgets_lock(&self, context: &RequestContext, lock: &LockInfo) -> Result<bool, ExecuteError> {
        let store = Arc::as_ptr(&self.lock_waits).addr();
        let key = Key::encode(&lock.key);
        let granted = (store, key.clone().into_encoded(), lock.start_ts);
        let is_known = GRANTED.with_borrow(|all| all.contains(&granted));
        if is_known || lock.kind != LockKind::Pessimistic {
            return Ok(false);
        }
        let forget = PessimisticRollback { keys: vec![key], start_ts: lock.start_ts, for_update_ts: Timestamp::MAX };
        self.write(context, &forget).await.map(|_| true)
    }
}

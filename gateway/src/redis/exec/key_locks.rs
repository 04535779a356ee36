//! Writers of one key take turns, so that those of one gateway never conflict with each other. A turn ends when it is
//! dropped, whatever became of the writer.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::view::Key;
use crate::redis::connection::serve::Shared;
use crate::redis::protocol::reply::Reply;

/// Whose turn it is, by key, and who waits for it. A key for which nobody has a turn is not here.
#[derive(Default)]
pub(crate) struct KeyLocks(Mutex<HashMap<Key, VecDeque<oneshot::Sender<Turn>>>>);

/// The right to write a key, until it is dropped.
pub(crate) struct Turn {
    shared: Arc<Shared>,
    /// `None`: it was given back.
    key: Option<Key>,
}

impl KeyLocks {
    /// Waits for the turns of all `keys`; `None` if that takes longer than `wait_max`. All take them in the same order,
    /// so nobody waits in a circle.
    pub(crate) async fn take(shared: &Arc<Shared>, keys: BTreeSet<Key>, wait_max: Duration) -> Option<Vec<Turn>> {
        let taking = async {
            let mut taken = Vec::with_capacity(keys.len());
            for key in keys {
                taken.push(Self::take_one(shared, key).await?);
            }
            Some(taken)
        };
        timeout(wait_max, taking).await.ok().flatten()
    }

    async fn take_one(shared: &Arc<Shared>, key: Key) -> Option<Turn> {
        let given = {
            let mut turns = shared.turns.0.lock();
            let Some(waiters) = turns.get_mut(&key) else {
                turns.insert(key.clone(), VecDeque::new());
                return Some(Turn { shared: shared.clone(), key: Some(key) });
            };
            let (turn, given) = oneshot::channel();
            waiters.push_back(turn);
            given
        };
        given.await.ok()
    }

    /// Who is next for `key`.
    fn next(&self, key: &Key) -> Option<oneshot::Sender<Turn>> {
        let mut turns = self.0.lock();
        let next = turns.get_mut(key)?.pop_front();
        if next.is_none() {
            turns.remove(key);
        }
        next
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(key) = self.key.take() else { return };
        self.shared.waiters.written(&key);
        while let Some(waiter) = self.shared.turns.next(&key) {
            match waiter.send(Turn { shared: self.shared.clone(), key: Some(key.clone()) }) {
                Ok(()) => return,
                // It waits no longer: the turn is the next one's.
                Err(mut refused) => refused.key = None,
            }
        }
    }
}

pub(crate) fn waited_too_long() -> Reply {
    Reply::error("TRYAGAIN timed out waiting for concurrent writes to the key; nothing was written")
}

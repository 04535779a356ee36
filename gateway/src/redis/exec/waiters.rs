//! Who waits for elements, by key. Whoever writes a key by this gateway wakes the one that has waited longest for it,
//! for each type; what others write is found by looking again.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::view::Key;
use crate::redis::connection::serve::Shared;

/// Waiters in the order in which they came. A key without waiters is not here.
type Queues = HashMap<Key, VecDeque<Arc<Notify>>>;

/// The connections that are blocked waiting for elements, by key.
#[derive(Default)]
pub(crate) struct Waiters {
    count: AtomicUsize,
    /// The queues for lists, and those for sorted sets.
    by_key: [Mutex<Queues>; 2],
}

/// A place among them, until it is dropped.
pub(crate) struct Waiter {
    shared: Arc<Shared>,
    keys: BTreeSet<Key>,
    for_sorted_set: bool,
    news: Arc<Notify>,
}

impl Waiters {
    /// How many wait.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Wakes who is first to look at a key that was written.
    pub(crate) fn written(&self, key: &Key) {
        // Every writer comes by.
        if self.count() == 0 {
            return;
        }
        for queues in &self.by_key {
            if let Some(first) = queues.lock().get(key).and_then(VecDeque::front) {
                first.notify_one();
            }
        }
    }

    fn queues(&self, for_sorted_set: bool) -> &Mutex<Queues> {
        let [lists, sorted_sets] = &self.by_key;
        if for_sorted_set { sorted_sets } else { lists }
    }
}

impl Waiter {
    pub(crate) fn new(shared: &Arc<Shared>, keys: BTreeSet<Key>, for_sorted_set: bool) -> Self {
        let news = Arc::new(Notify::new());
        shared.waiters.count.fetch_add(1, Ordering::Relaxed);
        let mut by_key = shared.waiters.queues(for_sorted_set).lock();
        keys.iter().for_each(|key| by_key.entry(key.clone()).or_default().push_back(news.clone()));
        Self { shared: shared.clone(), keys, for_sorted_set, news }
    }

    /// True if no connection has waited longer for the same type at one of its keys.
    pub(crate) fn is_first(&self) -> bool {
        let by_key = self.shared.waiters.queues(self.for_sorted_set).lock();
        self.keys.iter().filter_map(|key| by_key.get(key)?.front()).any(|first| Arc::ptr_eq(first, &self.news))
    }

    /// Waits until one of its keys was written, now or since it last did.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.shared.waiters.count.fetch_sub(1, Ordering::Relaxed);
        let mut by_key = self.shared.waiters.queues(self.for_sorted_set).lock();
        for key in &self.keys {
            let Some(waiting) = by_key.get_mut(key) else { continue };
            waiting.retain(|news| !Arc::ptr_eq(news, &self.news));
            match waiting.front() {
                // There may be more than this one has taken.
                Some(next) => next.notify_one(),
                None => drop(by_key.remove(key)),
            }
        }
    }
}

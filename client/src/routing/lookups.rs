//! Sharing of directory lookups between concurrent cache misses. The first caller does the lookup, and the other
//! callers wait for its result. If the first caller is cancelled, or is no longer polled, a waiting caller takes over.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// The time after which one more caller repeats an unfinished lookup. The time doubles with each repetition.
const TAKEOVER_AFTER: Duration = Duration::from_secs(1);

/// The lookups in progress, by key.
#[derive(Debug)]
pub(crate) struct Lookups<K, V>(Mutex<BTreeMap<K, Pending<V>>>);

#[derive(Debug)]
struct Pending<V> {
    began: Instant,
    takeover: Instant,
    waiters: Vec<oneshot::Sender<V>>,
}

/// The result of a lookup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome<V> {
    /// The result of the caller's own lookup.
    Own(V),
    /// The result of another caller's lookup, possibly for another key.
    Shared(V),
}

enum Turn<K, V> {
    LookUp(K),
    Wait(Instant, oneshot::Receiver<V>),
}

impl<K, V> Default for Lookups<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord + Clone, V: Clone> Lookups<K, V> {
    /// Waits for a lookup in progress whose key is within `near`, or else runs `look_up`. `near` must contain `key`.
    pub(crate) async fn share(
        &self,
        key: K,
        near: (Bound<K>, Bound<K>),
        look_up: impl Future<Output = V>,
    ) -> Outcome<V> {
        let key = loop {
            let (takeover, result) = match self.join(&key, &near) {
                Turn::LookUp(key) => break key,
                Turn::Wait(takeover, result) => (takeover, result),
            };
            if let Ok(Ok(value)) = timeout_at(takeover, result).await {
                return Outcome::Shared(value);
            }
        };
        let mut running = Running { lookups: self, key, value: None };
        let value = look_up.await;
        running.value = Some(value.clone());
        drop(running);
        Outcome::Own(value)
    }

    fn join(&self, key: &K, near: &(Bound<K>, Bound<K>)) -> Turn<K, V> {
        let (mut all, now) = (self.0.lock(), Instant::now());
        let Some((key, pending)) = all.range_mut::<K, _>((near.0.as_ref(), near.1.as_ref())).next() else {
            all.insert(key.clone(), Pending { began: now, takeover: now + TAKEOVER_AFTER, waiters: Vec::new() });
            return Turn::LookUp(key.clone());
        };
        if pending.takeover <= now {
            pending.takeover = now + TAKEOVER_AFTER + (now - pending.began);
            return Turn::LookUp(key.clone());
        }
        let (waiter, result) = oneshot::channel();
        pending.waiters.push(waiter);
        Turn::Wait(pending.takeover, result)
    }
}

/// A guard that wakes the waiters when a lookup completes or is cancelled.
struct Running<'a, K: Ord, V: Clone> {
    lookups: &'a Lookups<K, V>,
    key: K,
    value: Option<V>,
}

impl<K: Ord, V: Clone> Drop for Running<'_, K, V> {
    fn drop(&mut self) {
        let pending = self.lookups.0.lock().remove(&self.key);
        let (Some(pending), Some(value)) = (pending, &self.value) else { return };
        // The first waiter whose key is still missing does the next lookup. Shuffle the waiters, so that the next
        // lookup divides the missing keys even if they arrived in order. Both parts are then loaded concurrently.
        let mut waiters: Vec<_> = (1_u32..).zip(pending.waiters).collect();
        waiters.sort_unstable_by_key(|(number, _)| number.wrapping_mul(0x9e37_79b9));
        for (_, waiter) in waiters {
            // Sending fails only if the waiter has been cancelled or has timed out.
            let _ = waiter.send(value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::ops::Bound::Unbounded;

    use futures_util::future::{join_all, poll_immediate};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_waiter_takes_over_a_cancelled_or_suspended_lookup() {
        for is_cancelled in [true, false] {
            let (lookups, began) = (Lookups::<u32, u32>::default(), Instant::now());
            let mut first = Some(Box::pin(lookups.share(0, (Unbounded, Unbounded), pending())));
            assert_eq!(poll_immediate(first.as_mut().unwrap()).await, None);
            let look_up = async || {
                tokio::time::sleep(Duration::from_millis(1)).await;
                7
            };
            let mut others =
                Box::pin(join_all((1..=9).map(|key| lookups.share(key, (Unbounded, Unbounded), look_up()))));
            assert_eq!(poll_immediate(&mut others).await, None);
            first.take_if(|_| is_cancelled);
            assert_eq!(others.await.iter().filter(|outcome| **outcome == Outcome::Shared(7)).count(), 8);
            assert_eq!(began.elapsed() < TAKEOVER_AFTER, is_cancelled);
            assert_eq!(lookups.share(0, (Unbounded, Unbounded), ready(8)).await, Outcome::Own(8));
        }
    }
}

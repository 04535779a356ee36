//! Makes the two-phase prewrites of one transaction in one region respond in the order in which they held the latches.
//!
//! Until it responds, the first attempt may still raise the lower bound for the commit timestamp (`lower_bounds.rs`).
//! If a retry responded earlier, a correct client could allocate a commit timestamp below that bound and be rejected.

use std::collections::BTreeSet;

use nokv_percolator::Timestamp;
use nokv_raftstore::RegionId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The start timestamp of a transaction, and a region.
type Queue = (Timestamp, RegionId);

/// The prewrites that have run under their latches and have not responded yet.
#[derive(Debug, Default)]
pub(super) struct PrewriteOrder {
    /// The queue and the sequence number of each prewrite.
    places: Mutex<BTreeSet<(Queue, u64)>>,
    vacated: Notify,
}

/// A prewrite's position among the prewrites of its transaction and region. Later ones wait until it is dropped.
pub(super) struct Place<'a> {
    order: &'a PrewriteOrder,
    queue: Queue,
    number: u64,
}

impl PrewriteOrder {
    /// Appends a prewrite to the queue of its transaction and region. The prewrite's latches must be held.
    pub(super) fn enter(&self, start_ts: Timestamp, region: RegionId) -> Place<'_> {
        let (queue, mut places) = ((start_ts, region), self.places.lock());
        let number = last_of(&places, queue).map_or(0, |last| last + 1);
        places.insert((queue, number));
        Place { order: self, queue, number }
    }
}

impl Place<'_> {
    /// Waits until the earlier prewrites of the queue have finished. They have their own timeouts, so this needs none.
    pub(super) async fn until_first(&self) {
        loop {
            let vacated = self.order.vacated.notified();
            if self.order.places.lock().range((self.queue, 0)..(self.queue, self.number)).next().is_none() {
                return;
            }
            vacated.await;
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut places = self.order.places.lock();
        places.remove(&(self.queue, self.number));
        let has_later = last_of(&places, self.queue) > Some(self.number);
        drop(places);
        if has_later {
            self.order.vacated.notify_waiters();
        }
    }
}

fn last_of(places: &BTreeSet<(Queue, u64)>, queue: Queue) -> Option<u64> {
    places.range((queue, 0)..=(queue, u64::MAX)).next_back().map(|(_, number)| *number)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_prewrite_waits_for_all_earlier_ones_of_its_queue_and_no_others() {
        let order = PrewriteOrder::default();
        let enter = |(start_ts, region)| order.enter(Timestamp(start_ts), RegionId(region));
        let others = [(1, 2), (2, 1)].map(enter);
        let [first, cancelled, third, later] = [(2, 2); 4].map(enter);
        let mut waiting = Box::pin(third.until_first());
        drop(cancelled);
        assert_eq!(waiting.as_mut().now_or_never(), None);
        drop(first);
        assert_eq!(waiting.now_or_never(), Some(()));
        drop((others, third, later));
        assert!(order.places.lock().is_empty());
    }
}

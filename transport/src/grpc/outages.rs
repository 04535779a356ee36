//! Tracks the stores to which snapshots cannot connect. Each snapshot opens its own connection, so a firewall or a
//! certificate that rejects only new connections stops snapshots while Raft messages still arrive.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::StoreId;

/// An outage is forgotten after this time without a failure. Raft retries a failed snapshot much sooner.
const FORGET_AFTER: Duration = Duration::from_secs(30);

/// By store: the first and the last of the consecutive snapshots whose connection failed.
#[derive(Default)]
pub(super) struct Outages(Mutex<BTreeMap<StoreId, (Instant, Instant)>>);

impl Outages {
    pub(super) fn note_failure(&self, store: StoreId, now: Instant) {
        let mut outages = self.0.lock();
        outages.retain(|_, (_, last)| now.duration_since(*last) < FORGET_AFTER);
        outages.entry(store).or_insert((now, now)).1 = now;
    }

    pub(super) fn end(&self, store: StoreId) {
        self.0.lock().remove(&store);
    }

    /// The time from the first failure to the last. It does not grow during a long transfer that follows a failure.
    pub(super) fn length(&self, store: StoreId, now: Instant) -> Duration {
        let outage = self.0.lock().get(&store).copied().filter(|(_, last)| now.duration_since(*last) < FORGET_AFTER);
        outage.map_or(Duration::ZERO, |(first, last)| last.duration_since(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_lasts_from_its_first_failure_to_its_last() {
        let (outages, store, began) = (Outages::default(), StoreId(2), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        let seconds = |now| outages.length(store, at(now)).as_secs();
        [0, 2, 3].into_iter().for_each(|second| outages.note_failure(store, at(second)));
        assert_eq!([3, 32, 33].map(seconds), [3, 3, 0]);
        [40, 41].into_iter().for_each(|second| outages.note_failure(store, at(second)));
        assert_eq!(seconds(41), 1);
    }
}

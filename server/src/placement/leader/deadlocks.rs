//! Deadlocks across stores. Each store that has transactions waiting reports them a few times a second to whoever leads
//! placement; the youngest transaction of a circle is refused by the store at which it waits. Nothing of this is kept:
//! a new leader knows everything with the next reports.

use std::collections::{BTreeMap, BTreeSet};

use nokv_engine::Engine;
use nokv_percolator::WaitFor;
use nokv_raftstore::StoreId;
use parking_lot::Mutex;

use crate::placement::{Placement, PlacementError};

/// A store that reports nothing for so long has nobody waiting, or is gone.
const FORGOTTEN_AFTER_MS: u64 = 1_000;

/// The waits of all stores, as they reported them last, and when.
#[derive(Debug, Default)]
pub(crate) struct Deadlocks(Mutex<BTreeMap<StoreId, (u64, Vec<WaitFor>)>>);

impl Deadlocks {
    /// Takes in the waits of `store`. The circles of which it is to refuse the first one.
    pub(crate) fn report(&self, store: StoreId, waits: Vec<WaitFor>, now_ms: u64) -> Vec<Vec<WaitFor>> {
        let mut stores = self.0.lock();
        stores.insert(store, (now_ms, waits));
        stores.retain(|_, (at_ms, waits)| !waits.is_empty() && now_ms.saturating_sub(*at_ms) < FORGOTTEN_AFTER_MS);
        let Some((_, here)) = stores.get(&store) else { return Vec::new() };
        let reported = || stores.values().flat_map(|(_, waits)| waits);
        // A request may wait for many holders of shared locks. Only those that wait themselves can be in a circle.
        let waiting: BTreeSet<_> = reported().map(|wait| wait.txn).collect();
        let all: Vec<WaitFor> = reported().filter(|wait| waiting.contains(&wait.holder)).cloned().collect();
        let here: BTreeSet<_> = here.iter().map(|wait| wait.txn).collect();
        let mut circles: Vec<Vec<WaitFor>> =
            here.into_iter().filter_map(|txn| WaitFor::find_circle(&all, txn)).collect();
        // One is enough: the same for all stores.
        circles.retain(|circle| {
            let youngest = circle.iter().map(|wait| wait.txn).max();
            circle.first().map(|wait| wait.txn) == youngest
        });
        circles
    }
}

impl<E: Engine> Placement<E> {
    /// Takes in who waits for whom at `store`. The circles of which it is to refuse the first transaction.
    ///
    /// # Errors
    /// [`PlacementError::NotLeader`]: it does not hear of all.
    pub fn report_lock_waits(&self, store: StoreId, waits: Vec<WaitFor>) -> Result<Vec<Vec<WaitFor>>, PlacementError> {
        self.look(|_| ())?;
        Ok(self.inner.deadlocks.report(store, waits, self.now_ms()))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use nokv_percolator::Timestamp;

    use super::*;

    fn wait(txn: u64, holder: u64) -> Vec<WaitFor> {
        vec![WaitFor { txn: Timestamp(txn), holder: Timestamp(holder), key: Bytes::new() }]
    }

    #[test]
    fn the_youngest_of_a_circle_is_refused_where_it_waits() {
        let deadlocks = Deadlocks::default();
        let report = |store, waits, now_ms| deadlocks.report(StoreId(store), waits, now_ms);
        assert!(report(1, wait(10, 20), 0).is_empty());
        assert!(report(2, wait(20, 30), 100).is_empty());
        assert_eq!(report(3, wait(30, 10), 200), [[wait(30, 10), wait(10, 20), wait(20, 30)].concat()]);
        assert!(report(1, wait(10, 20), 300).is_empty(), "the others are spared");
        // It has given up: the circle is open.
        assert!(report(3, Vec::new(), 400).is_empty());
        assert!(report(3, wait(30, 10), 1_350).is_empty(), "store 2 has not reported for too long");
    }
}

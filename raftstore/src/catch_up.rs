//! The store's limit on entries that its leaders have read from disk for followers, and that are not acknowledged yet.
//! Raft limits them only for each region, and a store that returns lags in all regions at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_transport::StoreId;
use parking_lot::Mutex;

/// All stores together may have as much in flight as this many.
const STORES_MAX: usize = 4;

/// Bytes in flight, by the follower's store. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatchUpBytes(Arc<Mutex<BTreeMap<StoreId, usize>>>);

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    all: CatchUpBytes,
    store: StoreId,
    bytes: usize,
}

impl CatchUpBytes {
    /// Bytes that may still be sent to `store`, if each store's limit is `bytes_max`.
    pub(crate) fn room(&self, store: StoreId, bytes_max: usize) -> usize {
        let stores = self.0.lock();
        let of_all = bytes_max.saturating_mul(STORES_MAX).saturating_sub(stores.values().sum());
        bytes_max.saturating_sub(stores.get(&store).copied().unwrap_or(0)).min(of_all)
    }

    pub(crate) fn charge(&self, store: StoreId, bytes: usize) -> Charge {
        *self.0.lock().entry(store).or_default() += bytes;
        Charge { all: self.clone(), store, bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut stores = self.all.0.lock();
        if let Some(left @ 1..) = stores.remove(&self.store).map(|bytes| bytes - self.bytes) {
            stores.insert(self.store, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_store_has_a_limit_and_so_have_all_together() {
        let all = CatchUpBytes::default();
        let mut charges = vec![all.charge(StoreId(1), 70), all.charge(StoreId(1), 50)];
        assert_eq!([1, 9].map(|store| all.room(StoreId(store), 100)), [0, 100]);
        charges.extend([2, 3, 4].map(|store| all.charge(StoreId(store), 90)));
        assert_eq!(all.room(StoreId(9), 100), 10);
        charges.truncate(1);
        assert_eq!([1, 9].map(|store| all.room(StoreId(store), 100)), [30, 100]);
    }
}

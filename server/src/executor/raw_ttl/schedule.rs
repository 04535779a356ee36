//! Raw keys that end by themselves: when the next one does in each region, and the order between those who write and
//! whoever removes what has ended. Writers do not wait for each other. A removal waits for all that are under way in
//! the region, looks once more, and holds new ones up until it is applied: it can so never remove what was written
//! after it looked.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_transport::RegionId;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// The number of locks. Regions that share a lock sometimes wait for each other.
const ORDERS: usize = 256;

/// The next expiry of a raw key in each region, and the exclusion between writers and the deletion of expired keys.
#[derive(Debug)]
pub(crate) struct RawEndings {
    orders: [Arc<RwLock<()>>; ORDERS],
    /// The earliest end, in milliseconds since 1970, of all keys that were written since it was taken last.
    earliest: Mutex<BTreeMap<RegionId, u64>>,
}

/// A key that ends was written; noted when this is dropped, as soon as the outcome is known.
#[derive(Debug)]
pub(crate) struct RawEnding {
    pub(crate) endings: Arc<RawEndings>,
    pub(crate) region: RegionId,
    pub(crate) expires_at_ms: u64,
}

impl Default for RawEndings {
    fn default() -> Self {
        Self { orders: std::array::from_fn(|_| Arc::default()), earliest: Mutex::default() }
    }
}

impl RawEndings {
    fn order(&self, region: RegionId) -> Arc<RwLock<()>> {
        let [first, ..] = &self.orders;
        self.orders.get(region.shard(ORDERS)).unwrap_or(first).clone()
    }

    /// Waits until no removal is under way. To be held until the write is applied.
    pub(crate) async fn write(&self, region: RegionId) -> OwnedRwLockReadGuard<()> {
        self.order(region).read_owned().await
    }

    /// Waits until no write is under way. To be held until the removal is applied.
    pub(crate) async fn remove(&self, region: RegionId) -> OwnedRwLockWriteGuard<()> {
        self.order(region).write_owned().await
    }

    /// The earliest end of what was written in the region since the last call.
    pub(crate) fn take_earliest(&self, region: RegionId) -> Option<u64> {
        self.earliest.lock().remove(&region)
    }

    /// The same; it stays noted.
    pub(crate) fn earliest(&self, region: RegionId) -> Option<u64> {
        self.earliest.lock().get(&region).copied()
    }
}

impl Drop for RawEnding {
    fn drop(&mut self) {
        let mut earliest = self.endings.earliest.lock();
        let known = earliest.entry(self.region).or_insert(self.expires_at_ms);
        *known = self.expires_at_ms.min(*known);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_fourth_region_id_uses_all_locks() {
        let endings = RawEndings::default();
        let regions = (1_003..).step_by(4).take(4 * ORDERS).map(RegionId);
        let locks: BTreeSet<_> = regions.map(|region| Arc::as_ptr(&endings.order(region))).collect();
        assert_eq!(locks.len(), ORDERS);
    }
}

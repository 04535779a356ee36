//! The order between compare-and-swap and the raw writes that take no latch. Those share the slots of their keys, so
//! they never wait for each other. A swap has its slot alone, from before its view until it is applied.
//!
//! Slots are waited for in ascending order, after latches and before the order with the removal of expired keys.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt as _;
use nokv_engine::Engine;
use nokv_percolator::Key;
use nokv_raftstore::RegionError;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::{Executor, RawWrite};

/// Keys with the same slot wait for each other's swaps.
const SLOTS: usize = 1 << 14;

type Shares = Vec<OwnedRwLockReadGuard<()>>;

/// The slots of one store; each is allocated at its first use.
pub(super) struct RawSlots(Vec<OnceLock<Arc<RwLock<()>>>>);

impl Default for RawSlots {
    fn default() -> Self {
        Self(vec![OnceLock::new(); SLOTS])
    }
}

impl RawSlots {
    fn slot(&self, index: usize) -> Arc<RwLock<()>> {
        self.0.get(index).expect("an index is a remainder of SLOTS").get_or_init(Arc::default).clone()
    }

    fn try_share(&self, writes: &[RawWrite<'_>]) -> Option<Shares> {
        writes.iter().map(|write| self.slot(index_of(write.key)).try_read_owned().ok()).collect()
    }

    async fn share(&self, indexes: BTreeSet<usize>) -> Shares {
        let mut shares = Vec::with_capacity(indexes.len());
        for index in indexes {
            shares.push(self.slot(index).read_owned().await);
        }
        shares
    }
}

fn index_of(key: &[u8]) -> usize {
    Key::hash(key) as usize % SLOTS
}

impl<E: Engine> Executor<E> {
    /// Waits for the swaps of these keys. To be held until the write is applied.
    pub(super) async fn share_raw_slots(&self, writes: &[RawWrite<'_>]) -> Result<Shares, RegionError> {
        if let Some(shares) = self.raw_slots.try_share(writes) {
            return Ok(shares);
        }
        let indexes = writes.iter().map(|write| index_of(write.key)).collect();
        // In a box, so that other writes pay nothing for it.
        self.wait_for_keys(self.raw_slots.share(indexes)).boxed().await
    }

    /// Waits for the writes of `key` that are under way, and keeps new ones out. To be held until the swap is applied.
    pub(super) async fn take_raw_slot(&self, key: &[u8]) -> Result<OwnedRwLockWriteGuard<()>, RegionError> {
        self.wait_for_keys(self.raw_slots.slot(index_of(key)).write_owned()).await
    }
}

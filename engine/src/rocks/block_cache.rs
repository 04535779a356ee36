//! Resizing the block cache of an open database.
//! The size lasts until the database is closed.

use rocksdb::properties;

use super::engine::RocksEngine;
use crate::Cf;

/// The read cache has this part of the block cache's size for newest versions, in addition.
pub(super) const READ_CACHE_SHARE: usize = 4;

impl RocksEngine {
    /// Sets the capacity of the block cache. Blocks beyond it are evicted at once, unless a reader uses them.
    /// The read cache follows.
    pub fn set_block_cache_bytes(&self, bytes: usize) {
        self.shared.cache.clone().set_capacity(bytes);
        self.shared.read_cache.set_newest_bytes(bytes / READ_CACHE_SHARE);
    }

    /// The capacity of the block cache, in bytes.
    pub fn block_cache_capacity(&self) -> u64 {
        let capacity = self.text_property(Cf::Default, properties::BLOCK_CACHE_CAPACITY.as_str());
        capacity.ok().flatten().and_then(|text| text.parse().ok()).unwrap_or_default()
    }
}

//! What a store rejects while its process is close to its memory limit: writes that add data, and large reads.
//! Commits, rollbacks and deletions continue, because they end transactions and free memory.

use std::sync::atomic::Ordering;

use nokv_engine::Engine;
use nokv_raftstore::RegionError;

use super::Executor;
use crate::response_memory::memory_is_short;

impl<E: Engine> Executor<E> {
    /// Notes whether the process is close to its memory limit.
    pub fn note_memory(&self, is_short: bool) {
        self.budget.is_memory_short.store(is_short, Ordering::Relaxed);
    }

    /// What was noted last.
    pub fn is_memory_short(&self) -> bool {
        self.budget.is_memory_short.load(Ordering::Relaxed)
    }

    pub(crate) fn check_memory(&self) -> Result<(), RegionError> {
        if self.is_memory_short() { Err(memory_is_short()) } else { Ok(()) }
    }
}

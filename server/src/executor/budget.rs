//! Limits on the number and the size of the writes in flight on a node. A write counts until its outcome is known, even
//! if its client has given up, because the limits protect memory.
//!
//! Near the process's memory limit, writes that add data and large reads are rejected. Commits, rollbacks and deletions
//! continue, because they end transactions and free memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use nokv_engine::Engine;
use nokv_raftstore::RegionError;

use super::Executor;
use crate::response_memory::memory_is_short;

/// The backoff that `server_is_busy` suggests when a limit is exceeded.
const BACKOFF_MS: u64 = 50;

#[derive(Debug)]
pub(super) struct Budget {
    commands: AtomicUsize,
    bytes: AtomicUsize,
    commands_max: usize,
    bytes_max: usize,
    is_memory_short: AtomicBool,
}

/// Counts one write against the limits until it is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Budget {
    pub(super) fn new(commands_max: usize, bytes_max: usize) -> Self {
        let (commands, bytes) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Self { commands, bytes, commands_max, bytes_max, is_memory_short: AtomicBool::new(false) }
    }

    /// The number of writes in flight, and their bytes.
    pub(super) fn in_use(&self) -> (usize, usize) {
        (self.commands.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }

    /// Counts a write of `bytes`.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] with the limit that the write would exceed.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Result<Charge, RegionError> {
        // Count the write before checking the limits, so that two concurrent writes cannot both take the last slot.
        let commands = self.commands.fetch_add(1, Ordering::Relaxed) + 1;
        let total = self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        let charge = Charge { budget: self.clone(), bytes };
        let reason = if commands > self.commands_max {
            format!("too many pending writes on this store (limit {} writes)", self.commands_max)
        } else if total > self.bytes_max {
            format!("too much pending write data on this store (limit {} bytes)", self.bytes_max)
        } else {
            return Ok(charge);
        };
        Err(RegionError::ServerIsBusy { reason, backoff_ms: BACKOFF_MS })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.commands.fetch_sub(1, Ordering::Relaxed);
        self.budget.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl<E: Engine> Executor<E> {
    /// Records whether the process is close to its memory limit.
    pub fn note_memory(&self, is_short: bool) {
        self.budget.is_memory_short.store(is_short, Ordering::Relaxed);
    }

    /// The last value that [`Executor::note_memory`] has recorded.
    pub fn is_memory_short(&self) -> bool {
        self.budget.is_memory_short.load(Ordering::Relaxed)
    }

    pub(super) fn check_memory(&self) -> Result<(), RegionError> {
        if self.is_memory_short() { Err(memory_is_short()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(result: Result<Charge, RegionError>) -> String {
        match result {
            Err(RegionError::ServerIsBusy { reason, .. }) => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn each_limit_has_its_reason_and_a_rejected_write_is_not_counted() {
        let budget = Arc::new(Budget::new(2, 100));
        let first = budget.charge(60).unwrap();
        assert!(reason(budget.charge(41)).contains("100 bytes"));
        assert_eq!(budget.in_use(), (1, 60));
        let second = budget.charge(40).unwrap();
        assert!(reason(budget.charge(0)).contains("2 writes"));
        drop(first);
        assert_eq!(budget.in_use(), (1, 40));
        drop(second);
        assert_eq!(budget.in_use(), (0, 0));
    }
}

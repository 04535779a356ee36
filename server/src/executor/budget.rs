//! How many writes may be under way on this node, and how large together. A write is counted until its outcome is
//! known, even if nobody waits for it any more: what is bounded is memory, not time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use nokv_raftstore::RegionError;

/// Backoff that a client is asked for when the budget is used up.
const BACKOFF_MS: u64 = 50;

/// Counts what is under way.
#[derive(Debug)]
pub(super) struct Budget {
    commands: AtomicUsize,
    bytes: AtomicUsize,
    commands_max: usize,
    bytes_max: usize,
    /// The process is close to its memory limit.
    pub(super) is_memory_short: AtomicBool,
}

/// A write's share; given back when dropped.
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

    /// Commands under way, and their bytes.
    pub(super) fn in_use(&self) -> (usize, usize) {
        (self.commands.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }

    /// Counts a write of `bytes`.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] with the bound that it would exceed.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Result<Charge, RegionError> {
        // Counted first and looked at afterwards, so that two at a time cannot both take the last place.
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
    fn each_bound_refuses_with_its_reason_and_a_refusal_costs_nothing() {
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

//! A cache of transaction outcomes. An outcome never changes, so entries need no invalidation.
//!
//! Outcomes found during lock resolution are cached, so that further locks of the same transaction need no status
//! request. This client's own commits are cached while their secondary keys are being committed, so that a read need
//! not wait for those locks.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nokv_percolator::Timestamp;
use parking_lot::Mutex;

const OUTCOMES_MAX: usize = 4_096;

/// Outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnOutcome {
    Committed(Timestamp),
    RolledBack,
}

impl TxnOutcome {
    /// The `commit_version` field of a request: the commit timestamp, or 0 for a rollback.
    pub(crate) fn commit_version(self) -> u64 {
        match self {
            TxnOutcome::Committed(commit_ts) => commit_ts.0,
            TxnOutcome::RolledBack => 0,
        }
    }
}

/// The cache key. It includes the primary key, because callers that supply their own start timestamps may reuse one.
type Transaction = (Timestamp, Bytes);

/// The latest outcomes found by lock resolution, and this client's commits whose secondary keys are still locked.
#[derive(Debug, Default)]
pub(crate) struct KnownOutcomes {
    found: Mutex<BTreeMap<Transaction, TxnOutcome>>,
    finishing: Mutex<BTreeMap<Transaction, TxnOutcome>>,
}

impl KnownOutcomes {
    pub(crate) fn get(&self, start_ts: Timestamp, primary: &Bytes) -> Option<TxnOutcome> {
        self.finishing(start_ts, primary).or_else(|| self.found.lock().get(&(start_ts, primary.clone())).copied())
    }

    /// Returns the outcome of a transaction whose secondary keys this client is currently committing.
    pub(crate) fn finishing(&self, start_ts: Timestamp, primary: &Bytes) -> Option<TxnOutcome> {
        self.finishing.lock().get(&(start_ts, primary.clone())).copied()
    }

    pub(crate) fn insert(&self, start_ts: Timestamp, primary: Bytes, outcome: TxnOutcome) {
        let mut found = self.found.lock();
        found.insert((start_ts, primary), outcome);
        if found.len() > OUTCOMES_MAX {
            found.pop_first();
        }
    }

    /// Records that this client is committing a transaction's secondary keys at `commit_ts`, until the guard is
    /// dropped.
    pub(crate) fn finish(self: &Arc<Self>, start_ts: Timestamp, primary: Bytes, commit_ts: Timestamp) -> Finishing {
        let transaction = (start_ts, primary);
        self.finishing.lock().insert(transaction.clone(), TxnOutcome::Committed(commit_ts));
        Finishing { outcomes: self.clone(), transaction }
    }
}

/// A guard that keeps a transaction's outcome cached while its secondary keys are being committed.
#[derive(Debug)]
pub(crate) struct Finishing {
    outcomes: Arc<KnownOutcomes>,
    transaction: Transaction,
}

impl Drop for Finishing {
    fn drop(&mut self) {
        self.outcomes.finishing.lock().remove(&self.transaction);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_outcome_is_evicted() {
        let known = KnownOutcomes::default();
        let primary = Bytes::from_static(b"p");
        for ts in 0..=OUTCOMES_MAX as u64 {
            known.insert(Timestamp(ts), primary.clone(), TxnOutcome::RolledBack);
        }
        assert_eq!(known.get(Timestamp(0), &primary), None);
        assert_eq!(known.get(Timestamp(1), &primary), Some(TxnOutcome::RolledBack));
        assert_eq!(known.get(Timestamp(1), &Bytes::from_static(b"q")), None);
    }
}

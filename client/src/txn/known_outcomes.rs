//! Outcomes of transactions: of others, found while resolving locks, so that the thousandth lock of a dead one costs no
//! further request; and of this client's own while it turns their locks into commit records, so that a read which meets
//! one in that moment need not wait for it. An outcome never changes, so there is nothing to invalidate.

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
    /// Commit version on the wire: 0 for rolled back.
    pub(crate) fn commit_version(self) -> u64 {
        match self {
            TxnOutcome::Committed(commit_ts) => commit_ts.0,
            TxnOutcome::RolledBack => 0,
        }
    }
}

/// Known by start timestamp *and* primary: callers that bring their own timestamps may use one twice.
type Transaction = (Timestamp, Bytes);

/// The newest few thousand outcomes of others, and those of own transactions whose locks are about to go.
#[derive(Debug, Default)]
pub(crate) struct KnownOutcomes {
    found: Mutex<BTreeMap<Transaction, TxnOutcome>>,
    finishing: Mutex<BTreeMap<Transaction, TxnOutcome>>,
}

impl KnownOutcomes {
    pub(crate) fn get(&self, start_ts: Timestamp, primary: &Bytes) -> Option<TxnOutcome> {
        self.finishing(start_ts, primary).or_else(|| self.found.lock().get(&(start_ts, primary.clone())).copied())
    }

    /// The outcome of a transaction whose locks this client is turning into commit records.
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

    /// Records that the locks of an own transaction are about to become commit records at `commit_ts`, until the guard
    /// is dropped.
    pub(crate) fn finish(self: &Arc<Self>, start_ts: Timestamp, primary: Bytes, commit_ts: Timestamp) -> Finishing {
        let transaction = (start_ts, primary);
        self.finishing.lock().insert(transaction.clone(), TxnOutcome::Committed(commit_ts));
        Finishing { outcomes: self.clone(), transaction }
    }
}

/// An own transaction whose locks are about to go.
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
    fn the_oldest_outcome_makes_room() {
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

//! The bound below which the records of each key lie, so that a commit need not look for conflicts that cannot exist.
//! The newest versions themselves are in the engine's read cache.

use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::WriteBatch;
use nokv_percolator::{KnownRecords, NewestRecords, Timestamp};

/// Slots for the newest commits of keys, 8 bytes each.
const RECORDS_SLOTS: usize = 1 << 16;

/// Knowledge of the newest commits of keys.
#[derive(Debug)]
pub(crate) struct NewestCommits {
    records: NewestRecords,
    /// No commit that was not noted is newer.
    others_until: AtomicU64,
}

impl NewestCommits {
    /// With no commit after `others_until` yet.
    pub(crate) fn new(others_until: Timestamp) -> Self {
        Self { records: NewestRecords::new(RECORDS_SLOTS), others_until: AtomicU64::new(others_until.0) }
    }

    /// Bounds for the records of keys.
    pub(crate) fn known(&self) -> KnownRecords<'_> {
        self.records.known(Timestamp(self.others_until.load(Ordering::SeqCst)), Timestamp::MAX)
    }

    /// Notes a batch that is about to be written.
    pub(crate) fn note(&self, batch: &WriteBatch) {
        self.records.note(batch);
    }

    /// Notes that any key may have been written at `commit_ts`, before that is published.
    pub(crate) fn note_all(&self, commit_ts: Timestamp) {
        self.others_until.fetch_max(commit_ts.0, Ordering::SeqCst);
    }
}

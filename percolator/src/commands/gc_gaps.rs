//! Garbage collection reports a key's long history as a [gap](nokv_engine::Gap). A scan can seek past old versions, but
//! not past the tombstones that their removal leaves: the engine walks all of them within one step.
//!
//! A gap rests only on a change that the step's own view shows, so it holds whether or not the batch is applied.

use bytes::Bytes;
use nokv_engine::{CacheView, KeyRange, is_change, tombstones_passed};

use crate::{Key, Result, Timestamp};

/// How many times more steps such a gap has to save than a scan's, because its key may never be scanned.
const STEPS_FACTOR: u64 = 4;

/// Follows the records that one step reads.
pub(super) struct GcGaps<'v> {
    cache: Option<CacheView<'v>>,
    safe_point: Timestamp,
    /// The encoded key of `change`.
    key: Vec<u8>,
    /// The current key's first change at or below the safe point, and the steps up to it.
    change: Option<(Timestamp, u64)>,
    records: u64,
}

impl<'v> GcGaps<'v> {
    pub(super) fn new(cache: Option<CacheView<'v>>, safe_point: Timestamp) -> Self {
        Self { cache, safe_point, key: Vec::new(), change: None, records: 0 }
    }

    /// Notes the next record.
    pub(super) fn pass(&mut self, versioned: &[u8], record: &[u8]) -> Result<()> {
        let (key, at) = Key::split_ts(versioned)?;
        if key != self.key {
            self.leave_key();
        }
        self.records += 1;
        if self.change.is_none() && at <= self.safe_point && is_change(record) {
            key.clone_into(&mut self.key);
            self.change = Some((at, self.steps()));
        }
        Ok(())
    }

    /// Reports all records below the current key's change, also those that later steps will read.
    pub(super) fn leave_key(&mut self) {
        let (Some((at, steps_before)), Some(cache)) = (self.change.take(), self.cache) else { return };
        let steps = self.steps().saturating_sub(steps_before);
        if steps / STEPS_FACTOR >= cache.gap_steps_min() {
            let key = Key::from_encoded(Bytes::copy_from_slice(&self.key));
            let mut start = key.append_ts(at);
            start.push(0);
            cache.keep_gap(KeyRange::new(&start, &key.behind_versions()), at.0, steps);
        }
    }

    /// Includes the tombstones of earlier collections.
    fn steps(&self) -> u64 {
        self.records + tombstones_passed()
    }
}

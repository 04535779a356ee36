//! Garbage collection reports a key's long history as a [gap](nokv_engine::Gap). A scan can seek past old versions, but
//! not past the tombstones that their removal leaves: the engine walks all of them within one step.
//!
//! A gap rests only on a change that the step's own view shows, so it holds whether or not the batch is applied.

use bytes::Bytes;
use nokv_engine::{CacheView, KeyRange, tombstones_passed};

use crate::{Key, Timestamp};

/// How many times more steps such a gap has to save than a scan's, because its key may never be scanned.
const STEPS_FACTOR: u64 = 4;

/// Follows the records that one step reads.
pub(super) struct GcGaps<'v> {
    cache: Option<CacheView<'v>>,
    /// The current key's first change at or below the safe point, and the steps up to it.
    change: Option<(Timestamp, u64)>,
    records: u64,
}

impl<'v> GcGaps<'v> {
    pub(super) fn new(cache: Option<CacheView<'v>>) -> Self {
        Self { cache, change: None, records: 0 }
    }

    /// Notes the next record of the current key. It `hides_older` ones if it is a change at or below the safe point.
    pub(super) fn pass(&mut self, at: Timestamp, hides_older: bool) {
        self.records += 1;
        if self.change.is_none() && hides_older {
            self.change = Some((at, self.steps()));
        }
    }

    /// Reports all records below the current key's change, also those that later steps will read.
    pub(super) fn leave_key(&mut self, encoded: &[u8]) {
        let (Some((at, steps_before)), Some(cache)) = (self.change.take(), self.cache) else { return };
        let steps = self.steps().saturating_sub(steps_before);
        if steps / STEPS_FACTOR >= cache.gap_steps_min() {
            let key = Key::from_encoded(Bytes::copy_from_slice(encoded));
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

//! An in-memory upper bound on the timestamps of each key's write records. A write command must check for records newer
//! than its own timestamp. There are almost never any, but proving that in the engine takes a lookup in every table.
//!
//! ```text
//!   records written before this store became leader ──▶ below a timestamp allocated after the election
//!   records written since then                      ──▶ tracked here, by key hash
//!   upper bound = the larger of the two
//! ```

use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::fail_point;
use nokv_engine::{Cf, WriteBatch, WriteOp};

use crate::{Key, Timestamp};

/// The timestamps of the newest write records written by this process, indexed by key hash. A hash collision can cause
/// a needless lookup, but never a wrong result.
#[derive(Debug)]
pub struct NewestRecords {
    slots: Box<[AtomicU64]>,
}

/// Tells a command which write records cannot exist in its view, so that it can skip lookups.
#[derive(Clone, Copy, Debug, Default)]
pub struct KnownRecords<'n>(Option<Known<'n>>);

#[derive(Clone, Copy, Debug)]
struct Known<'n> {
    noted: &'n NewestRecords,
    others_until: Timestamp,
    now: Timestamp,
}

impl NewestRecords {
    /// A table with at least `slots` slots (rounded up to a power of two, at least 1) of 8 bytes each.
    pub fn new(slots: usize) -> Self {
        Self { slots: (0..slots.max(1).next_power_of_two()).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Tracks the write records in `batch`. Call this while the keys are latched, before the batch is visible in any
    /// view.
    pub fn note(&self, batch: &WriteBatch) {
        fail_point!(FORGET_NEWEST_RECORDS, return);
        for op in batch.ops().flatten() {
            if let WriteOp::Put { cf: Cf::Write, key, .. } = op
                && let Ok((key, at)) = Key::split_ts(key)
            {
                self.slot(key).fetch_max(at.0, Ordering::Relaxed);
            }
        }
    }

    /// Returns the bounds for views in which every record either was passed to [`Self::note`], or has an oracle
    /// timestamp at or below `others_until`. A timestamp above `now` always requires a lookup: it does not come from
    /// the oracle, so the existing records may not come from the oracle either.
    pub fn known(&self, others_until: Timestamp, now: Timestamp) -> KnownRecords<'_> {
        KnownRecords(Some(Known { noted: self, others_until, now }))
    }

    /// The highest timestamp tracked for `key` or for another key in the same slot; zero if there is none.
    pub fn newest(&self, key: &Key) -> Timestamp {
        Timestamp(self.slot(key.as_encoded()).load(Ordering::Relaxed))
    }

    fn slot(&self, key: &[u8]) -> &AtomicU64 {
        let index = Key::hash(key) as usize & (self.slots.len() - 1);
        self.slots.get(index).expect("it is masked to the table's length")
    }
}

impl KnownRecords<'_> {
    /// Rules out nothing, so every record must be looked up.
    pub const NONE: Self = Self(None);

    /// True if `key` may have a write record at or above `from`. The caller must hold the key's latch.
    pub fn may_reach(&self, key: &Key, from: Timestamp) -> bool {
        self.0.is_none_or(|Known { noted, others_until, now }| {
            from <= others_until || from > now || noted.newest(key) >= from
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_are_skipped_only_above_all_known_records() {
        let (noted, key, other) = (NewestRecords::new(1 << 10), Key::encode(b"k"), Key::encode(b"other"));
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, &key.append_ts(Timestamp(20)), b"");
        batch.put(Cf::Write, &key.append_ts(Timestamp(12)), b"");
        batch.put(Cf::Lock, other.as_encoded(), b"");
        batch.delete(Cf::Write, &other.append_ts(Timestamp(30)));
        noted.note(&batch);
        let reaches = |key: &Key, from| noted.known(Timestamp(10), Timestamp(40)).may_reach(key, Timestamp(from));
        assert_eq!([10, 11, 20, 21].map(|from| reaches(&key, from)), [true, true, true, false]);
        assert_eq!([10, 11, 40, 41].map(|from| reaches(&other, from)), [true, false, false, true]);
        assert!(KnownRecords::NONE.may_reach(&other, Timestamp::MAX));
    }
}

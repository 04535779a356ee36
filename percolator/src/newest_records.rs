//! Upper bound for the timestamps of a key's records, without a lookup. A write has to know of records above its own
//! timestamp: there are none, nearly always, and to find that out takes a lookup in every table.
//!
//! ```text
//!   written before this store led ──▶ older than a timestamp that the oracle gave since
//!   written since                 ──▶ noted here, by hash of the key        newest = the later of the two
//! ```

use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::fail_point;
use nokv_engine::{Cf, WriteBatch, WriteOp};

use crate::{Key, Timestamp};

/// The newest records that were written since this process began. Keys that share a slot cost each other a lookup at
/// times, never a mistake.
#[derive(Debug)]
pub struct NewestRecords {
    slots: Box<[AtomicU64]>,
}

/// Knowledge of the records in a command's view.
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

    /// Notes the records of a batch: before it can be in any view, and while its keys are latched.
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

    /// Knowledge of views in which every record was either noted here or lies at or below `others_until`, by the
    /// oracle's clock. It does not cover timestamps above `now`: they come from another clock, and so may those of the
    /// records.
    pub fn known(&self, others_until: Timestamp, now: Timestamp) -> KnownRecords<'_> {
        KnownRecords(Some(Known { noted: self, others_until, now }))
    }

    /// The newest record that was noted for `key`, or for another key in its slot; zero if there is none.
    pub fn newest(&self, key: &Key) -> Timestamp {
        Timestamp(self.slot(key.as_encoded()).load(Ordering::Relaxed))
    }

    fn slot(&self, key: &[u8]) -> &AtomicU64 {
        let index = Key::hash(key) as usize & (self.slots.len() - 1);
        self.slots.get(index).expect("it is masked to the table's length")
    }
}

impl KnownRecords<'_> {
    /// No knowledge: every record has to be looked up.
    pub const NONE: Self = Self(None);

    /// True if `key`, which is latched, may have a record at `from` or above.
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
    fn only_records_that_were_noted_or_may_be_older_than_that_are_expected() {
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

//! A timestamp is handed out once, and is larger than all that anybody got before it was asked for.
//! Broken by an oracle that forgets its bound or follows its clock back, and by two that take each other's place.

use std::collections::BTreeMap;

use nokv_percolator::Timestamp;
use parking_lot::Mutex;

/// Placement writes its bound at least once in so many milliseconds of timestamps.
const BOUND_AHEAD_MS: u64 = 3_000;

/// Timestamps handed out.
#[derive(Debug, Default)]
pub struct Timestamps {
    highest: Mutex<u64>,
    /// The highest that a standby has given to those who accept a repeat.
    repeated: Mutex<Timestamp>,
    /// Batches that were given by one of several: the first of each, and the last.
    given: Mutex<BTreeMap<u64, u64>>,
    /// The highest at the beginning of each term of placement.
    elections: Mutex<BTreeMap<u64, Timestamp>>,
}

impl Timestamps {
    /// Forgets all timestamps so far, as is needed when the disks have gone back in time.
    pub(crate) fn forget(&self) {
        (*self.highest.lock(), *self.repeated.lock()) = (0, Timestamp::ZERO);
        self.given.lock().clear();
        self.elections.lock().clear();
    }

    /// Placement has a leader in `term`.
    pub(crate) fn placement_leads(&self, term: u64) {
        self.elections.lock().entry(term).or_insert_with(|| self.highest());
    }

    /// True if it is among the last timestamps of a leader of placement that has been replaced.
    pub(crate) fn is_just_before_election(&self, timestamp: Timestamp) -> bool {
        let ms = timestamp.physical_ms();
        self.elections.lock().values().any(|last| (ms..=ms + BOUND_AHEAD_MS).contains(&last.physical_ms()))
    }

    /// The highest so far.
    pub fn highest(&self) -> Timestamp {
        Timestamp(*self.highest.lock())
    }

    /// The highest so far, those of a standby included.
    pub fn newest(&self) -> Timestamp {
        self.highest().max(*self.repeated.lock())
    }

    /// A standby has given its resolved timestamp to a client that asked when `floor` was the newest.
    ///
    /// # Errors
    /// It has fallen.
    pub fn repeated(&self, floor: Timestamp, resolved: Timestamp) -> Result<(), String> {
        let mut repeated = self.repeated.lock();
        *repeated = resolved.max(*repeated);
        if resolved < floor { Err(format!("a standby handed out {resolved} after {floor}")) } else { Ok(()) }
    }

    /// `count` timestamps from `first` were handed out to a client that asked when `floor` was the highest.
    ///
    /// # Errors
    /// One of them was handed out before, or does not rise.
    pub fn granted(&self, floor: Timestamp, first: Timestamp, count: u32) -> Result<(), String> {
        let mut highest = self.highest.lock();
        let before = *highest;
        *highest = before.max(first.0 + u64::from(count) - 1);
        if first <= floor {
            return Err(format!("{first} was handed out after {floor}"));
        }
        // One allocator hands out in order, so whatever lies below the highest may have been handed out already.
        if first.0 <= before {
            return Err(format!("{first} was handed out, and {before} before it"));
        }
        Ok(())
    }

    /// The same for several oracles: a batch that was taken earlier may be reported later.
    ///
    /// # Errors
    /// One of them was handed out before, or is not above what anybody got before they were asked for.
    pub fn given(&self, floor: Timestamp, first: Timestamp, count: u32) -> Result<(), String> {
        let last = first.0 + u64::from(count) - 1;
        {
            let mut highest = self.highest.lock();
            *highest = (*highest).max(last);
        }
        if first <= floor {
            return Err(format!("{first} was handed out after {floor}"));
        }
        let mut given = self.given.lock();
        if let Some((before, end)) = given.range(..=last).next_back().filter(|(_, end)| **end >= first.0) {
            return Err(format!("{} to {} were handed out, and {} to {} before", first.0, last, before, end));
        }
        given.insert(first.0, last);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_and_falls_are_found() {
        let rule = Timestamps::default();
        assert_eq!(rule.granted(Timestamp(0), Timestamp(10), 5), Ok(()));
        assert_eq!(rule.highest(), Timestamp(14));
        assert_eq!(rule.granted(Timestamp(14), Timestamp(15), 1), Ok(()));
        assert!(rule.granted(Timestamp(15), Timestamp(15), 1).is_err());
        assert!(rule.granted(Timestamp(0), Timestamp(12), 1).is_err());
    }

    #[test]
    fn what_was_taken_earlier_may_be_reported_later_and_once() {
        let rule = Timestamps::default();
        assert_eq!(rule.given(Timestamp(0), Timestamp(15), 5), Ok(()));
        assert_eq!(rule.given(Timestamp(0), Timestamp(10), 5), Ok(()));
        assert!(rule.given(Timestamp(0), Timestamp(14), 1).is_err());
        assert!(rule.given(Timestamp(0), Timestamp(9), 12).is_err());
        assert!(rule.given(Timestamp(0), Timestamp(17), 5).is_err());
        assert_eq!(rule.highest(), Timestamp(21));
        assert!(rule.given(Timestamp(21), Timestamp(9), 1).is_err());
    }

    #[test]
    fn a_standby_may_repeat_a_timestamp_but_not_go_back() {
        let rule = Timestamps::default();
        assert_eq!(rule.repeated(rule.newest(), Timestamp(10)), Ok(()));
        assert_eq!(rule.repeated(rule.newest(), Timestamp(10)), Ok(()));
        assert!(rule.repeated(rule.newest(), Timestamp(9)).is_err());
    }
}

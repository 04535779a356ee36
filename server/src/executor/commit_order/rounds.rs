//! Gives a timestamp to reads of the newest version, without a request to the oracle for each read. A *turn* is the
//! interval between two of a store's requests to the oracle. The request that ends a turn returns a timestamp that was
//! allocated after every read of that turn began.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_percolator::Timestamp;
use parking_lot::Mutex;

/// The number of ended turns that are kept. An older turn gets the timestamp of the oldest kept turn.
const ENDED_MAX: usize = 4_096;

/// The sequence number of a turn, which is the interval between two of this store's requests to the oracle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn(pub(super) u64);

impl Turn {
    /// Precedes the first turn.
    pub(super) const NONE: Turn = Turn(0);
}

/// The turns of one store.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The current turn is `last_ended + 1`.
    last_ended: AtomicU64,
    last_used: AtomicU64,
    /// Ascending by turn.
    timestamps: Mutex<VecDeque<(Turn, Timestamp)>>,
}

impl Turns {
    /// Returns the current turn, and notes that a read has used it. Call this function after the read has arrived.
    pub(super) fn current(&self) -> Turn {
        let turn = self.last_ended.load(Ordering::SeqCst) + 1;
        if self.last_used.load(Ordering::Relaxed) < turn {
            self.last_used.fetch_max(turn, Ordering::Relaxed);
        }
        Turn(turn)
    }

    /// The last turn with a read.
    pub(super) fn last_used(&self) -> Turn {
        Turn(self.last_used.load(Ordering::Relaxed))
    }

    /// Ends the current turn and returns it. Call this function before a request to the oracle is sent.
    pub(super) fn end(&self) -> Turn {
        Turn(self.last_ended.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// Records the oracle's response to the request that ended `turn`.
    pub(super) fn record(&self, turn: Turn, timestamp: Timestamp) {
        let mut timestamps = self.timestamps.lock();
        if timestamps.back().is_none_or(|(last, _)| *last < turn) {
            if timestamps.len() == ENDED_MAX {
                timestamps.pop_front();
            }
            timestamps.push_back((turn, timestamp));
        }
    }

    /// A timestamp that was allocated after `turn`, if there is one yet.
    pub(super) fn timestamp_after(&self, turn: Turn) -> Option<Timestamp> {
        if turn == Turn::NONE {
            return Some(Timestamp::ZERO);
        }
        let timestamps = self.timestamps.lock();
        timestamps.get(timestamps.partition_point(|(ended, _)| *ended < turn)).map(|(_, timestamp)| *timestamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_began_after_a_read_gives_it_a_timestamp() {
        let turns = Turns::default();
        let (before, read, _lost, after) = (turns.end(), turns.current(), turns.end(), turns.end());
        turns.record(before, Timestamp(10));
        assert_eq!(turns.timestamp_after(read), None);
        turns.record(after, Timestamp(20));
        turns.record(turns.end(), Timestamp(30));
        assert_eq!((turns.last_used(), turns.timestamp_after(read)), (read, Some(Timestamp(20))));
        (0..ENDED_MAX).for_each(|_| turns.record(turns.end(), Timestamp(40)));
        assert_eq!(turns.timestamp_after(read), Some(Timestamp(40)));
    }
}

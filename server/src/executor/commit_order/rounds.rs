//! Assigns read timestamps to reads at [`Timestamp::MAX`], without a request to the oracle for each read. A *round* is
//! the interval between two of a store's requests to the oracle. The request that ends a round returns a timestamp
//! allocated after every read of that round began, so those reads all count as reads at that timestamp.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_percolator::Timestamp;
use parking_lot::Mutex;

/// The number of rounds whose timestamps are kept. An older round gets the oldest kept timestamp, which is later.
const ENDED_MAX: usize = 4_096;

/// The sequence number of a round, which is the interval between two of this store's requests to the oracle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Round(pub(super) u64);

impl Round {
    /// Stands for "no read at [`Timestamp::MAX`]". It compares below every real round.
    pub(super) const NONE: Round = Round(0);
}

/// Numbers the intervals between one store's requests to the oracle, and keeps the timestamp that ended each interval.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The current round is `last_ended + 1`.
    last_ended: AtomicU64,
    last_used: AtomicU64,
    /// Each ended round with the timestamp that the oracle returned for it, in ascending order of rounds.
    timestamps: Mutex<VecDeque<(Round, Timestamp)>>,
}

impl Rounds {
    /// Returns the current round, and marks it as used by a read. Call this after the read request has arrived.
    pub(super) fn current(&self) -> Round {
        let round = self.last_ended.load(Ordering::SeqCst) + 1;
        if self.last_used.load(Ordering::Relaxed) < round {
            self.last_used.fetch_max(round, Ordering::Relaxed);
        }
        Round(round)
    }

    /// The last round in which a read at [`Timestamp::MAX`] ran.
    pub(super) fn last_used(&self) -> Round {
        Round(self.last_used.load(Ordering::Relaxed))
    }

    /// Ends the current round and returns it. Call this function before a request to the oracle is sent.
    pub(super) fn end(&self) -> Round {
        Round(self.last_ended.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// Records the oracle's response to the request that ended `round`.
    pub(super) fn record(&self, round: Round, timestamp: Timestamp) {
        let mut timestamps = self.timestamps.lock();
        if timestamps.back().is_none_or(|(last, _)| *last < round) {
            if timestamps.len() == ENDED_MAX {
                timestamps.pop_front();
            }
            timestamps.push_back((round, timestamp));
        }
    }

    /// A timestamp that was allocated after `round` ended; `None` if the oracle has not returned one yet.
    pub(super) fn timestamp_after(&self, round: Round) -> Option<Timestamp> {
        if round == Round::NONE {
            return Some(Timestamp::ZERO);
        }
        let timestamps = self.timestamps.lock();
        timestamps.get(timestamps.partition_point(|(ended, _)| *ended < round)).map(|(_, timestamp)| *timestamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_began_after_a_read_gives_it_a_timestamp() {
        let rounds = Rounds::default();
        let (before, read, _lost, after) = (rounds.end(), rounds.current(), rounds.end(), rounds.end());
        rounds.record(before, Timestamp(10));
        assert_eq!(rounds.timestamp_after(read), None);
        rounds.record(after, Timestamp(20));
        rounds.record(rounds.end(), Timestamp(30));
        assert_eq!((rounds.last_used(), rounds.timestamp_after(read)), (read, Some(Timestamp(20))));
        (0..ENDED_MAX).for_each(|_| rounds.record(rounds.end(), Timestamp(40)));
        assert_eq!(rounds.timestamp_after(read), Some(Timestamp(40)));
    }
}

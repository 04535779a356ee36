//! A leader's round trip: the time from proposing an entry to its commit, and how many entries it keeps in flight.
//! With one entry in flight, a write waits for up to two round trips; with many, entries are small and cost CPU.
//!
//! The estimate is the shortest recent round trip. Queues and busy processors lengthen the others, and more entries
//! would not help against those.

use std::time::Duration;

use crate::{Config, MonotonicTime};

/// The estimate covers the last one to two periods of so many samples.
const PERIOD_SAMPLES: u32 = 512;
/// One entry may be in flight for each such part of the round trip. Four times this is longer than a commit
/// takes within one rack, so that entries stay large there.
const ROUND_TRIP_PER_ENTRY: Duration = Duration::from_micros(250);
/// Fewer gain little: a burst of writes takes them all, and the rest of it waits for a whole round trip.
const ENTRIES_MIN: u64 = 4;
/// Beyond so many entries in flight, the wait for the next one is small beside the round trip.
const ENTRIES_MAX: u64 = 16;

/// Measures one entry at a time.
#[derive(Debug, Default)]
pub(super) struct RoundTrip {
    /// The entry that is being timed, and when it was proposed.
    timed: Option<(u64, MonotonicTime)>,
    /// The shortest of this period, and of the one before.
    shortest: Option<Duration>,
    shortest_before: Option<Duration>,
    samples: u32,
    /// A first sample alone may have met a pause, so the estimate is 0 until there are two.
    estimate: Duration,
}

impl RoundTrip {
    /// Notes that entries up to `index` are about to be sent.
    pub(super) fn appended(&mut self, index: u64, now: MonotonicTime) {
        self.timed.get_or_insert((index, now));
    }

    /// Notes that entries up to `committed` are committed.
    pub(super) fn committed(&mut self, committed: u64, now: MonotonicTime) {
        let Some((_, proposed)) = self.timed.take_if(|(index, _)| *index <= committed) else { return };
        let sample = now.since(proposed);
        if let Some(known) = self.shortest.into_iter().chain(self.shortest_before).min() {
            self.estimate = known.min(sample);
        }
        self.shortest = Some(self.shortest.map_or(sample, |shortest| shortest.min(sample)));
        self.samples += 1;
        if self.samples == PERIOD_SAMPLES {
            (self.shortest_before, self.samples) = (self.shortest.take(), 0);
        }
    }

    /// Whether the round trip is too short to call for more entries in flight.
    pub(super) fn is_short(&self) -> bool {
        self.entries_wanted() < ENTRIES_MIN
    }

    fn entries_wanted(&self) -> u64 {
        u64::try_from(self.estimate.as_nanos() / ROUND_TRIP_PER_ENTRY.as_nanos()).unwrap_or(ENTRIES_MAX)
    }

    /// Entries that may be in flight before further proposals wait.
    pub(super) fn entries_max(&self, config: &Config) -> u64 {
        let raised = if self.is_short() { 0 } else { self.entries_wanted().min(ENTRIES_MAX) };
        raised.max(config.entries_under_way_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Config {
        Config { entries_under_way_max: 1, ..Config::default() }
    }

    /// The limit after so many entries that each take so long.
    fn after(trip: &mut RoundTrip, entries: u32, micros: u64) -> u64 {
        for _ in 0..entries {
            trip.appended(7, MonotonicTime(0));
            trip.appended(8, MonotonicTime(1));
            trip.committed(6, MonotonicTime(1));
            trip.committed(7, MonotonicTime(micros * 1_000));
        }
        trip.entries_max(&config())
    }

    #[test]
    fn the_limit_follows_the_round_trip_within_its_bounds() {
        let limits = [0, 900, 2_400, 60_000].map(|micros| after(&mut RoundTrip::default(), 2, micros));
        assert_eq!(limits, [1, 1, 9, ENTRIES_MAX]);

        let mut far = RoundTrip::default();
        assert_eq!(after(&mut far, 1, 2_400), 1, "one sample is no estimate");
        after(&mut far, 1, 2_400);
        assert_eq!(far.entries_max(&Config { entries_under_way_max: 256, ..config() }), 256);
    }

    #[test]
    fn a_busy_moment_changes_nothing_but_a_longer_way_does() {
        let mut trip = RoundTrip::default();
        assert_eq!(after(&mut trip, PERIOD_SAMPLES, 300), 1);
        assert_eq!(after(&mut trip, PERIOD_SAMPLES, 1_500), 1);
        assert_eq!(after(&mut trip, 1, 1_500), 6);
        assert_eq!(after(&mut trip, 1, 300), 1, "a shorter way counts at once");
    }
}

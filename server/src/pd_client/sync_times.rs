//! How long a sync of the Raft log usually takes on this node. Placement compares the stores by it, and moves leaders
//! away from a slow one, so a short disturbance must not count.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Number of samples that are judged: ten seconds of a store that writes all the time.
const SAMPLES: usize = 20;
/// Age at which a sample is dropped, so that an idle store does not count as slow for ever.
const SAMPLE_LIFE: Duration = Duration::from_mins(10);

/// The mean duration of a sync in each of the last intervals that had one.
#[derive(Debug, Default)]
pub(super) struct SyncTimes {
    totals: (u64, f64),
    samples: VecDeque<(Instant, Duration)>,
}

impl SyncTimes {
    /// Takes the number and the seconds of all syncs so far. Returns the duration that three quarters of the samples
    /// reach; missing samples count as fast.
    pub(super) fn usual(&mut self, totals: (u64, f64), now: Instant) -> Duration {
        let (count, seconds) = std::mem::replace(&mut self.totals, totals);
        if totals.0 > count {
            let mean = Duration::try_from_secs_f64((totals.1 - seconds) / (totals.0 - count) as f64);
            self.samples.push_front((now, mean.unwrap_or_default()));
            self.samples.truncate(SAMPLES);
        }
        self.samples.retain(|(at, _)| now.duration_since(*at) < SAMPLE_LIFE);
        let mut means: Vec<Duration> = self.samples.iter().map(|(_, mean)| *mean).collect();
        means.sort_unstable();
        means.into_iter().nth_back(SAMPLES * 3 / 4 - 1).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_slowness_counts_and_it_ends_with_fast_syncs_or_with_time() {
        let (mut times, mut totals, mut now) = (SyncTimes::default(), (0, 0.0), Instant::now());
        let mut after = |intervals: usize, syncs: u64, seconds: f64| {
            let mut usual = Duration::ZERO;
            for _ in 0..intervals {
                now += Duration::from_millis(500);
                totals = (totals.0 + syncs, totals.1 + seconds);
                usual = times.usual(totals, now);
            }
            usual.as_millis()
        };
        assert_eq!(after(1, 1, 30.0), 0, "one stall");
        assert_eq!([after(20, 100, 0.25), after(14, 2, 0.5), after(1, 2, 0.5)], [2, 2, 250]);
        assert_eq!([after(6, 100, 0.25), after(20, 2, 0.5)], [2, 250]);
        assert_eq!([after(600, 0, 0.0), after(600, 0, 0.0)], [250, 0], "idle");
    }
}

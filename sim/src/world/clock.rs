//! Each node's own clock: it started at another moment and runs a little faster or slower than the others'.
//! It never goes back and goes on while the node is paused or down, as a machine's boot-time clock does; but not while
//! a hypervisor has stopped the machine itself.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use nokv_raftstore::{Clock, MonotonicTime};
use tokio::time::Instant;

/// Initial time of a correct wall clock, in milliseconds: a day in 2023.
pub const WALL_MS: u64 = 1_700_000_000_000;

/// A drifting monotonic clock over the run's virtual time.
#[derive(Debug)]
pub struct SimClock {
    begin: Instant,
    offset: Duration,
    /// Nanoseconds that it shows for each million of virtual time.
    parts_per_million: u64,
    /// Error of the wall clock beside it, in milliseconds; negative = behind.
    wall_off_ms: AtomicI64,
    /// Its time while the machine is stopped; 0 = it runs.
    stopped_at: AtomicU64,
    /// Nanoseconds that went by unseen.
    unseen: AtomicU64,
}

impl SimClock {
    /// A clock that showed `offset` when the run began, and runs `drift_ppm` millionths fast (or slow, if negative).
    pub fn new(begin: Instant, offset: Duration, drift_ppm: i64) -> Self {
        SimClock {
            begin,
            offset,
            parts_per_million: 1_000_000u64.saturating_add_signed(drift_ppm),
            wall_off_ms: AtomicI64::new(0),
            stopped_at: AtomicU64::new(0),
            unseen: AtomicU64::new(0),
        }
    }

    /// Sets the wall clock to be so far off, in milliseconds; not while the machine is stopped: who sets it runs there.
    /// (A step as long as the stop would hide it. Against that no clock of the machine's own helps.)
    pub fn set_wall_off(&self, off_ms: i64) {
        if self.stopped_at.load(Ordering::Relaxed) == 0 {
            self.wall_off_ms.store(off_ms, Ordering::Relaxed);
        }
    }

    /// Time of the wall clock, in milliseconds.
    pub fn wall_ms(&self) -> u64 {
        let passed_ms = u64::try_from(self.begin.elapsed().as_millis()).unwrap_or(u64::MAX / 2);
        (WALL_MS + passed_ms).saturating_add_signed(self.wall_off_ms.load(Ordering::Relaxed))
    }

    /// The machine stands still, and will not know.
    pub fn stop(&self) {
        self.stopped_at.store(self.now().0.max(1), Ordering::Relaxed);
    }

    /// The machine goes on, if it was stopped, and its wall clock is set right.
    pub fn go_on(&self) {
        let at = self.stopped_at.swap(0, Ordering::Relaxed);
        if at != 0 {
            self.unseen.fetch_add(self.now().0.saturating_sub(at), Ordering::Relaxed);
        }
    }

    /// Virtual time until this clock shows `at`.
    pub fn until(&self, at: MonotonicTime) -> Duration {
        let shown = at.since(self.now());
        let nanos = u128::from(u64::try_from(shown.as_nanos()).unwrap_or(u64::MAX));
        let real = (nanos * 1_000_000).div_ceil(u128::from(self.parts_per_million.max(1)));
        Duration::from_nanos(u64::try_from(real).unwrap_or(u64::MAX))
    }
}

impl Clock for SimClock {
    fn now(&self) -> MonotonicTime {
        let stopped_at = self.stopped_at.load(Ordering::Relaxed);
        if stopped_at != 0 {
            return MonotonicTime(stopped_at);
        }
        let elapsed = self.begin.elapsed().as_nanos() * u128::from(self.parts_per_million) / 1_000_000;
        let seen = u64::try_from(elapsed).unwrap_or(u64::MAX).saturating_sub(self.unseen.load(Ordering::Relaxed));
        MonotonicTime::default() + self.offset + Duration::from_nanos(seen)
    }

    fn wall_lead(&self) -> i64 {
        let passed = i64::try_from(self.begin.elapsed().as_nanos()).unwrap_or(i64::MAX);
        let off = self.wall_off_ms.load(Ordering::Relaxed) * 1_000_000;
        passed.saturating_add(off).saturating_sub_unsigned(self.now().0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stopped machine cannot detect the stop if its wall clock is set back by the same duration meanwhile.
    #[tokio::test(start_paused = true)]
    async fn a_step_of_the_wall_clock_cannot_hide_a_stop() {
        let clock = SimClock::new(Instant::now(), Duration::from_secs(1), 0);
        let lead = clock.wall_lead();
        clock.stop();
        tokio::time::advance(Duration::from_secs(2)).await;
        clock.set_wall_off(-2_000);
        clock.go_on();
        assert_eq!(clock.wall_lead() - lead, 2_000_000_000);
    }
}

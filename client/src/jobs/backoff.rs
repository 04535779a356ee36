//! The pause before a job repeats a step that has failed.
//! It has no jitter: a job has few owners, and the client's own retries have some.

use std::time::Duration;

use tokio::time::{Instant, sleep};

const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Counts consecutive failures. The pause doubles from 20 ms to 2 s.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backoff {
    failures: usize,
}

impl Backoff {
    /// The pause after so many consecutive failures.
    pub fn pause_after(failures: usize) -> Duration {
        failures.checked_sub(1).map_or(Duration::ZERO, |earlier| PAUSE_MAX.min(PAUSE_MIN * (1 << earlier.min(16))))
    }

    /// Counts a failure, and pauses.
    pub async fn wait(&mut self) {
        self.failures += 1;
        sleep(Self::pause_after(self.failures)).await;
    }

    /// Failures since the last reset.
    pub fn failures(&self) -> usize {
        self.failures
    }

    /// Call it after progress.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// For work that ends only by failing: an attempt that has outlasted the longest pause counts as progress.
    pub fn reset_if_lasted(&mut self, began: Instant) {
        if began.elapsed() > PAUSE_MAX {
            self.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_its_limit() {
        let pauses = [0, 1, 2, 7, 8, usize::MAX].map(|failures| Backoff::pause_after(failures).as_millis());
        assert_eq!(pauses, [0, 20, 40, 1_280, 2_000, 2_000]);
    }
}

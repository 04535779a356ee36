//! The rate at which something may be taken, as the generic cell rate algorithm has it: one number, the moment up to
//! which all is used up. The clock is an argument.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Who was idle may take at once what it may take in this time.
const BURST_US: u64 = 1_000_000;

/// How much has been taken, in microseconds of the caller's clock.
#[derive(Debug, Default)]
pub struct Rate(AtomicU64);

impl Rate {
    /// Takes so many at `now_us`, of which there are `per_s` a second (0: any number). What is begun may go beyond the
    /// bound; then the next one waits.
    ///
    /// # Errors
    /// How long to wait.
    pub fn take(&self, now_us: u64, count: u64, per_s: u64) -> Result<(), Duration> {
        if per_s == 0 {
            return Ok(());
        }
        let cost_us = cost_us(count, per_s);
        let taken = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |used_up| {
            let used_up = used_up.max(now_us);
            (used_up - now_us <= BURST_US).then_some(used_up.saturating_add(cost_us))
        });
        taken.map(drop).map_err(|used_up| Duration::from_micros(used_up - now_us - BURST_US))
    }

    /// Counts what was taken already.
    pub fn use_up(&self, now_us: u64, count: u64, per_s: u64) {
        if per_s != 0 {
            let more = |used_up: u64| used_up.max(now_us).saturating_add(cost_us(count, per_s));
            self.0.update(Ordering::Relaxed, Ordering::Relaxed, more);
        }
    }

    /// False if it is as good as new.
    pub fn is_used(&self, now_us: u64) -> bool {
        self.0.load(Ordering::Relaxed) > now_us
    }
}

fn cost_us(count: u64, per_s: u64) -> u64 {
    count.saturating_mul(1_000_000) / per_s
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_is_there_at_once_and_then_the_rate_holds() {
        let rate = Rate::default();
        let taken = (0..1_000).take_while(|_| rate.take(5_000_000, 1, 100).is_ok()).count();
        assert_eq!(taken, 101, "what a second holds, and one that begins before it is used up");
        assert_eq!(rate.take(5_000_000, 1, 100), Err(Duration::from_millis(10)));
        let ten_seconds = (5_000_000..15_000_000).step_by(1_000);
        let taken = ten_seconds.filter(|now_us| rate.take(*now_us, 1, 100).is_ok()).count();
        assert!((999..=1_001).contains(&taken), "{taken}");
        assert!((0..1_000).all(|_| rate.take(0, u64::MAX, 0).is_ok()), "0 is no limit");
    }

    #[test]
    fn what_is_large_is_served_and_the_next_one_waits() {
        let rate = Rate::default();
        assert_eq!(rate.take(0, 10_000, 1_000), Ok(()));
        assert_eq!(rate.take(0, 1, 1_000), Err(Duration::from_secs(9)));
        assert_eq!(rate.take(9_000_000, 1, 1_000), Ok(()));
    }

    #[test]
    fn what_was_used_up_is_waited_for() {
        let rate = Rate::default();
        rate.use_up(0, 10_000, 1_000);
        assert_eq!((rate.take(0, 0, 1_000), rate.is_used(9_999_999)), (Err(Duration::from_secs(9)), true));
        assert_eq!((rate.take(9_000_000, 0, 1_000), rate.is_used(10_000_000)), (Ok(()), false));
    }
}

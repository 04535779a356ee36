//! Allocation of timestamps. Pure: clocks are arguments, and what must be on disk first is returned as data.
//!
//! A timestamp is physical milliseconds << 18 | logical. The allocator hands out only what lies below a bound that its
//! caller has made durable; after a crash it begins at that bound, so nothing is ever handed out twice.
//!
//! A start at the bound puts timestamps ahead of the wall clock. Such leads must not add up, or each crash would make
//! entries expire earlier. So a bound lies at most one window ahead of the wall clock or, if the last bound was further
//! ahead already, moves no faster than time passes.

use nokv_engine::failpoint::{self, FORGET_TIMESTAMP_BOUND};

use super::steady_clock::{ClockEvent, ClockReading, SteadyClock, WALL_MS_MAX};

/// Width of a timestamp's counter, below its milliseconds.
pub const LOGICAL_BITS: u32 = 18;
/// Timestamps in one millisecond.
const LOGICAL_COUNT: u64 = 1 << LOGICAL_BITS;
/// The last millisecond that a timestamp can hold.
const PHYSICAL_MS_MAX: u64 = (1 << (64 - LOGICAL_BITS)) - 1;
/// The most timestamps in one batch: a quarter of a millisecond's, so that a batch always fits into one millisecond
/// and little is skipped where it does not fit into the current one.
pub const BATCH_MAX: u32 = 1 << 16;
/// Largest distance of a new bound from the clock, in milliseconds: one sync per this time under load, and this much
/// skipped by a restart.
const WINDOW_MS: u64 = 3_000;
/// Time for which timestamps stay below a bound that passed while callers waited for it, in milliseconds from the first
/// grant on: long enough to serve the others that waited.
const LAG_MS: u64 = 10;
/// Maximum lead of timestamps over the clock under heavy demand, in milliseconds.
const AHEAD_MS_MAX: u64 = 50;

/// Timestamp allocator. Belongs to one process at a time.
#[derive(Clone, Debug)]
pub struct Allocator {
    clock: SteadyClock,
    /// The lowest timestamp not handed out.
    next: u64,
    /// Timestamps with a physical part below this may be handed out: it is durable.
    bound_ms: u64,
    /// The furthest that a new bound may lie, as of `steady_ms`.
    reach_ms: u64,
    steady_ms: u64,
    wait: Option<Wait>,
    news: Option<ClockEvent>,
}

/// The last wait for a bound. Soon after a start a bound may be so near that the clock passes it before it is durable.
/// Callers then get timestamps from just below it, or they would wait for one bound after another.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// The time at which the first caller asked, and up to which timestamps may lag for it.
    since_ms: u64,
    until_ms: u64,
}

/// Outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// `first`, `first + 1`, … are the caller's, all of one millisecond.
    Granted {
        /// The lowest timestamp of the batch.
        first: u64,
    },
    /// Nothing was handed out. Make this bound durable, report it by [`Allocator::bound_is_durable`], ask again.
    BoundNeeded {
        /// Milliseconds.
        bound_ms: u64,
    },
}

/// Reason why nothing was handed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AllocateError {
    /// The caller asked for none or for too many; ask for 1 to [`BATCH_MAX`].
    #[error("invalid batch size {count}: must be between 1 and {BATCH_MAX} timestamps")]
    BatchSize {
        /// Number of timestamps asked for.
        count: u64,
    },
    /// Demand has outrun the clock; ask again after this time.
    #[error("timestamps are being allocated faster than the clock advances; retry in {wait_ms} ms")]
    TooFast {
        /// Milliseconds, at least 1.
        wait_ms: u64,
    },
    /// The year 4199 has been reached. There is nothing to be done with this directory.
    #[error("the timestamp space is exhausted")]
    NoneLeft,
}

impl Allocator {
    /// An allocator that begins where everything handed out before lies behind: at the bound last made durable, in
    /// milliseconds; 0 if there never was one.
    pub fn starting_at(bound_ms: u64, now: ClockReading) -> Self {
        let bound_ms = if failpoint::is_on(FORGET_TIMESTAMP_BOUND) { 0 } else { bound_ms };
        Allocator {
            clock: SteadyClock::starting_at(bound_ms, now),
            // Never below millisecond 1: the timestamp 0 means "none" in every protocol here.
            next: bound_ms.clamp(1, PHYSICAL_MS_MAX) << LOGICAL_BITS,
            bound_ms,
            reach_ms: bound_ms,
            steady_ms: now.steady_ms,
            wait: None,
            news: None,
        }
    }

    /// Takes `count` timestamps that follow one another.
    ///
    /// # Errors
    /// [`AllocateError`]; nothing is handed out then.
    pub fn allocate(&mut self, now: ClockReading, count: u32) -> Result<Decision, AllocateError> {
        if count == 0 || count > BATCH_MAX {
            return Err(AllocateError::BatchSize { count: count.into() });
        }
        let now_ms = self.now_ms(now);
        let time_ms = if self.may_lag(now_ms, now) { now_ms.min(self.bound_ms - 1) } else { now_ms };
        let mut first = self.next.max(time_ms.min(PHYSICAL_MS_MAX) << LOGICAL_BITS);
        if first % LOGICAL_COUNT + u64::from(count) > LOGICAL_COUNT {
            first = (first >> LOGICAL_BITS).saturating_add(1).min(PHYSICAL_MS_MAX) << LOGICAL_BITS;
        }
        let physical_ms = first >> LOGICAL_BITS;
        if physical_ms >= PHYSICAL_MS_MAX {
            return Err(AllocateError::NoneLeft);
        }
        let ahead_ms = physical_ms.saturating_sub(now_ms);
        if ahead_ms > AHEAD_MS_MAX {
            return Err(AllocateError::TooFast { wait_ms: ahead_ms - AHEAD_MS_MAX });
        }
        if physical_ms >= self.bound_ms {
            let is_open = |wait: &Wait| wait.since_ms >= self.bound_ms && now_ms <= wait.until_ms;
            let begun = Wait { since_ms: now_ms, until_ms: now_ms.saturating_add(WINDOW_MS) };
            self.wait = self.wait.filter(is_open).or(Some(begun));
            return Ok(Decision::BoundNeeded { bound_ms: self.bound_after(physical_ms.max(now_ms)) });
        }
        assert!(first >= self.next, "timestamps never go back: {first} after {}", self.next);
        self.next = first + u64::from(count);
        if let Some(wait) = &mut self.wait {
            wait.until_ms = wait.until_ms.min(now_ms.saturating_add(LAG_MS));
        }
        Ok(Decision::Granted { first })
    }

    /// A timestamp near `present_ms` that is above all those handed out, and not above any that will be.
    #[doc(hidden)]
    pub fn lowest_next(&self, present_ms: u64) -> u64 {
        self.next.max(present_ms.min(self.bound_ms.saturating_sub(1)).min(PHYSICAL_MS_MAX) << LOGICAL_BITS)
    }

    /// Gives up the timestamps before the present, and returns the lowest one that may still be handed out.
    #[doc(hidden)]
    pub fn skip_to_present(&mut self, now: ClockReading) -> u64 {
        self.next = self.next.max(self.now_ms(now).min(PHYSICAL_MS_MAX) << LOGICAL_BITS);
        self.next
    }

    /// The next bound, if it is time to make it durable so that nobody has to wait for it.
    pub fn bound_soon_needed(&self) -> Option<u64> {
        let physical_ms = self.next >> LOGICAL_BITS;
        let bound_ms = self.bound_after(physical_ms);
        let halfway_ms = physical_ms + bound_ms.saturating_sub(physical_ms) / 2;
        (halfway_ms >= self.bound_ms && bound_ms > self.bound_ms).then_some(bound_ms)
    }

    /// The bound to record so that a restart begins after `time_ms`, a time that [`Allocator::present_ms`] has shown.
    pub fn bound_covering(&mut self, time_ms: u64, now: ClockReading) -> u64 {
        self.now_ms(now);
        self.bound_after(time_ms)
    }

    /// Reports that this bound is on disk and will be found there after any crash.
    pub fn bound_is_durable(&mut self, bound_ms: u64) {
        self.bound_ms = self.bound_ms.max(bound_ms);
    }

    /// The time by which timestamps are made, in milliseconds. Unlike this machine's wall clock it goes on from where
    /// an earlier leader's was, so what is kept with a time until which it holds is held against this one.
    pub fn present_ms(&mut self, now: ClockReading) -> u64 {
        self.now_ms(now)
    }

    /// News about the machine's clock since the last call; the latest if there were several.
    pub fn take_news(&mut self) -> Option<ClockEvent> {
        self.news.take()
    }

    fn now_ms(&mut self, now: ClockReading) -> u64 {
        let (now_ms, news) = self.clock.observe(now);
        self.news = news.or(self.news);
        let elapsed_ms = now.steady_ms.saturating_sub(self.steady_ms);
        self.steady_ms += elapsed_ms;
        self.reach_ms = self.reach_ms.saturating_add(elapsed_ms).max(sane_wall_ms(now) + WINDOW_MS);
        now_ms
    }

    /// True if the bound covers the time at which callers began to wait, and is still ahead of the wall clock.
    fn may_lag(&self, now_ms: u64, now: ClockReading) -> bool {
        sane_wall_ms(now) < self.bound_ms
            && self.wait.is_some_and(|wait| wait.since_ms < self.bound_ms && now_ms <= wait.until_ms)
    }

    fn bound_after(&self, physical_ms: u64) -> u64 {
        self.reach_ms.clamp(physical_ms.saturating_add(1), physical_ms.saturating_add(WINDOW_MS)).min(PHYSICAL_MS_MAX)
    }
}

/// The wall clock, or 0 if it is not followed.
fn sane_wall_ms(now: ClockReading) -> u64 {
    if now.wall_ms > WALL_MS_MAX { 0 } else { now.wall_ms }
}

#[cfg(test)]
#[path = "allocator_tests.rs"]
mod tests;

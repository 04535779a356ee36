//! A store's estimate of the cluster's clock, and the waits for timestamps that the clock has not reached.
//!
//! A read that is slightly ahead of the clock waits, and a read that is further ahead is rejected. Otherwise the read
//! would raise `max_ts`, and one-phase and async commits would land in the future, invisible to later transactions.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{Either, select};
use nokv_engine::Engine;
use nokv_engine::failpoint::{self, SERVE_FUTURE_READS};
use nokv_percolator::{KeyError, Reply, Timestamp};
use nokv_raftstore::{Leadership, Raftstore, RegionError};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::oracle::BACKOFF;
use super::{CommitOrder, OracleRequest, WRITE_AHEAD_MAX_MS};

/// A read that is at most this far ahead of the clock waits instead of failing, in case the client's clock is fast.
const READ_AHEAD_MAX_MS: u64 = 100;
/// While the oracle does not respond, a read is rejected only if it is this far ahead of the estimated clock.
const READ_AHEAD_WITHOUT_ORACLE_MS: u64 = 10_000;
/// How long an unavailable oracle is retried before a read is rejected for being ahead of the estimated clock. The read
/// may be valid, if the oracle's clock has jumped forward, and clients do not retry the rejection.
const RETRY_MAX: Duration = Duration::from_millis(800);
/// While the oracle does not respond, a write is rejected only if it is this far ahead of this store's own clocks.
const WRITE_AHEAD_WITHOUT_ORACLE_MS: u64 = 24 * 3_600_000;
/// The longest that the response to a commit waits for the clock. Clients time out much earlier.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(10);
/// The oracle's clock is assumed to run slower than this machine's clock by at most 1/2000.
const DRIFT_DIVISOR: i64 = 2_000;
/// While its timestamps are ahead of the wall clock, the oracle advances 1/8 more slowly than real time.
const SLOWDOWN_DIVISOR: u32 = 8;
/// For this long after the oracle responds, no other placement leader can take over, so its clock cannot go back.
const CERTAIN_FOR: Duration = Duration::from_millis(50);
/// The value of `ClusterClock::offset_us` while the oracle has not responded yet.
const UNKNOWN: i64 = i64::MIN;

/// The oracle's clock, estimated from its last response and the time since then. The resolved-timestamp worker
/// refreshes the estimate every second, in case an oracle with a slower clock takes over.
#[derive(Debug)]
pub(in crate::executor) struct ClusterClock {
    began: Instant,
    /// The estimate minus the time since `began`, in microseconds.
    offset_us: AtomicI64,
    /// True if a request has used the estimate since the last refresh.
    in_use: AtomicBool,
    /// The newest timestamp that the oracle has returned to this store, and the time of that response.
    newest: Mutex<(Timestamp, Instant)>,
    /// How long the last one-phase or async prewrite took to be applied, in microseconds.
    write_us: AtomicU64,
}

impl ClusterClock {
    pub(super) fn new() -> Self {
        let began = Instant::now();
        Self {
            began,
            offset_us: AtomicI64::new(UNKNOWN),
            in_use: AtomicBool::new(false),
            newest: Mutex::new((Timestamp::ZERO, began)),
            write_us: AtomicU64::new(0),
        }
    }

    /// Updates the estimate with a timestamp that the oracle `allocated` for a request sent at `sent_at`.
    pub(super) fn observe(&self, allocated: Timestamp, sent_at: Instant) {
        let now = Instant::now();
        {
            let mut newest = self.newest.lock();
            *newest = (*newest).max((allocated, now));
        }
        let allocated_us = physical_us(allocated);
        let offset_us = allocated_us - self.elapsed_us(now);
        // The estimate normally only moves forward. Reset it if, at `sent_at`, it was already a millisecond ahead of
        // the response: another oracle has taken over, or the oracle's clock was set back.
        if self.estimate_us(sent_at).is_some_and(|estimate_us| estimate_us >= allocated_us + 1_000) {
            self.offset_us.store(offset_us, Ordering::Relaxed);
        } else {
            self.offset_us.fetch_max(offset_us, Ordering::Relaxed);
        }
    }

    /// True if the estimate has reached the millisecond of `version`.
    pub(in crate::executor) fn has_reached(&self, version: Timestamp) -> bool {
        if !self.in_use.load(Ordering::Relaxed) {
            self.in_use.store(true, Ordering::Relaxed);
        }
        self.estimate_us(Instant::now()).is_some_and(|us| physical_us(version) <= us)
    }

    /// True if the oracle is certain to allocate no timestamp below `ts` from the instant `then` on.
    pub(in crate::executor) fn has_passed(&self, ts: Timestamp, then: Instant) -> bool {
        let (newest, at) = *self.newest.lock();
        let elapsed = then.saturating_duration_since(at);
        let advanced_ms = u64::try_from((elapsed - elapsed / SLOWDOWN_DIVISOR).as_millis()).unwrap_or(0);
        ts <= newest || elapsed <= CERTAIN_FOR && ts.physical_ms() < newest.physical_ms() + advanced_ms
    }

    /// The estimate, rounded down to a millisecond; `None` before the first response.
    pub(super) fn now(&self) -> Option<Timestamp> {
        let us = u64::try_from(self.estimate_us(Instant::now())?).ok()?;
        Some(Timestamp::compose(us / 1_000, 0))
    }

    /// True if a request has used the estimate since the last call.
    pub(super) fn was_in_use(&self) -> bool {
        self.in_use.swap(false, Ordering::Relaxed)
    }

    fn estimate_us(&self, then: Instant) -> Option<i64> {
        let offset_us = self.offset_us.load(Ordering::Relaxed);
        (offset_us != UNKNOWN).then(|| offset_us + self.elapsed_us(then))
    }

    /// A lower bound on how far the oracle's clock has advanced since `began`, allowing for drift.
    fn elapsed_us(&self, now: Instant) -> i64 {
        let elapsed = i64::try_from(now.saturating_duration_since(self.began).as_micros()).unwrap_or(i64::MAX);
        elapsed - elapsed / DRIFT_DIVISOR
    }
}

fn physical_us(timestamp: Timestamp) -> i64 {
    i64::try_from(timestamp.physical_ms().saturating_mul(1_000)).unwrap_or(i64::MAX)
}

impl CommitOrder {
    /// Waits if a read at `version` is slightly ahead of the clock, and rejects the read if it is further ahead. While
    /// the oracle is unavailable, a read up to ten seconds ahead is accepted. Call this before the read is recorded.
    pub(in crate::executor) async fn wait_for_clock(&self, version: Timestamp) -> Reply<()> {
        let is_known = version == Timestamp::MAX || version <= self.max_ts() || failpoint::is_on(SERVE_FUTURE_READS);
        if is_known || self.clock().has_reached(version) {
            return Ok(());
        }
        // Boxed, so that this rare path does not enlarge the future of every read.
        Box::pin(self.await_clock(version)).await
    }

    /// The part of [`CommitOrder::wait_for_clock`] that calls the oracle.
    pub(super) async fn await_clock(&self, version: Timestamp) -> Reply<()> {
        let began = Instant::now();
        loop {
            let Some(newest) = self.allocate().await else {
                let is_far_ahead = |now: &Timestamp| version > now.later(READ_AHEAD_WITHOUT_ORACLE_MS);
                let Some(newest) = self.clock().now().filter(is_far_ahead) else { return Ok(()) };
                if began.elapsed() >= RETRY_MAX {
                    return Err(KeyError::NotGivenOut { ts: version, newest });
                }
                sleep(BACKOFF / 4).await;
                continue;
            };
            if version <= newest || self.clock().has_reached(version) {
                return Ok(());
            }
            let ahead_ms = version.physical_ms().saturating_sub(newest.physical_ms());
            if ahead_ms > READ_AHEAD_MAX_MS {
                return Err(KeyError::NotGivenOut { ts: version, newest });
            }
            sleep(Duration::from_millis(ahead_ms.max(1))).await;
        }
    }

    /// Rejects the timestamp of a write if it is far ahead of a newly allocated timestamp. If the oracle is
    /// unavailable, the write is compared with this store's estimate and wall clock instead.
    pub(super) async fn check_against_oracle(&self, ts: Timestamp, wall_clock_ms: u64) -> Reply<()> {
        let own = || self.clock().now().unwrap_or_default().max(Timestamp::compose(wall_clock_ms, 0));
        let (newest, allowed_ms) = match self.allocate().await {
            Some(newest) => (newest, WRITE_AHEAD_MAX_MS),
            None => (own(), WRITE_AHEAD_WITHOUT_ORACLE_MS),
        };
        if ts > newest.later(allowed_ms) { Err(KeyError::NotGivenOut { ts, newest }) } else { Ok(()) }
    }

    /// Waits until the clock reaches `ts`. Gives up if `ts` is far ahead, or if the oracle does not respond.
    pub(super) async fn try_to_reach(&self, ts: Timestamp) {
        while !self.clock().has_reached(ts)
            && let Some(newest) = self.allocate().await
            && let ahead_ms @ 1..=WRITE_AHEAD_MAX_MS = ts.physical_ms().saturating_sub(newest.physical_ms())
        {
            sleep(Duration::from_millis(ahead_ms)).await;
        }
    }

    /// Waits until a write is `applied`, and meanwhile sends the oracle request that the write needs, if any.
    ///
    /// `chosen_ts` is the commit timestamp that the store has chosen, or zero. If it is set, also waits until the
    /// oracle can allocate nothing below it. Otherwise the client's next transaction could miss the commit.
    ///
    /// `unsynced` is set if this store, as a new leader, has yet to sync its max timestamp with the oracle. A write
    /// without `chosen_ts` then does that sync, because the result lets later commands skip lookups.
    pub(in crate::executor) async fn await_applied<E: Engine>(
        &self,
        (raftstore, unsynced): (&Raftstore<E>, Option<Leadership>),
        chosen_ts: Timestamp,
        applied: impl Future<Output = Result<(), RegionError>>,
    ) -> Result<(), RegionError> {
        if chosen_ts.is_zero() || failpoint::is_on(SERVE_FUTURE_READS) {
            let Some(leadership) = unsynced.filter(|_| self.has_oracle()) else { return applied.await };
            return during(applied, Box::pin(self.fetch(raftstore, leadership, OracleRequest::LeaderTs))).await;
        }
        let (clock, began) = (self.clock(), Instant::now());
        let expected_end = began + Duration::from_micros(clock.write_us.load(Ordering::Relaxed));
        if clock.has_passed(chosen_ts, expected_end) {
            applied.await?;
        } else {
            during(applied, self.allocate()).await?;
        }
        clock.write_us.store(u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        self.wait_until_passed(chosen_ts).await
    }

    /// Waits until the oracle is certain to allocate no more timestamps below `ts`. The estimated clock cannot prove
    /// this, because an unavailable oracle may come back with a clock that is behind the estimate.
    ///
    /// # Errors
    /// [`RegionError::StaleCommand`] after a timeout. A commit that is already applied stays committed.
    pub(in crate::executor) async fn wait_until_passed(&self, ts: Timestamp) -> Result<(), RegionError> {
        let began = Instant::now();
        while !ts.is_zero() && self.has_oracle() && !self.clock().has_passed(ts, Instant::now()) {
            if began.elapsed() > COMMIT_WAIT_MAX {
                return Err(RegionError::StaleCommand);
            }
            match self.allocate().await {
                Some(newest) if ts <= newest => {}
                Some(newest) => {
                    let ahead_ms = ts.physical_ms().saturating_sub(newest.physical_ms());
                    sleep(Duration::from_millis(ahead_ms.max(1)).min(COMMIT_WAIT_MAX)).await;
                }
                None => sleep(BACKOFF / 4).await,
            }
        }
        Ok(())
    }
}

/// Runs `side` while `main` is pending, and returns the output of `main`.
async fn during<T>(main: impl Future<Output = T>, side: impl Future) -> T {
    match select(pin!(side), pin!(main)).await {
        Either::Left((_, main)) => main.await,
        Either::Right((output, _)) => output,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn the_estimate_advances_from_the_last_allocated_timestamp() {
        let clock = ClusterClock::new();
        assert!(!clock.has_reached(Timestamp(1)), "nothing is known");
        clock.observe(Timestamp::compose(5_000, 7), Instant::now());
        assert!(clock.has_reached(Timestamp::compose(5_000, 90)));
        assert!(!clock.has_reached(Timestamp::compose(5_001, 0)));
        sleep(1_000 * MS).await;
        assert!(clock.has_reached(Timestamp::compose(5_999, 0)), "it goes on");
        assert!(!clock.has_reached(Timestamp::compose(6_000, 0)), "though it may be a little slower");
        let asked = Instant::now();
        sleep(300 * MS).await;
        clock.observe(Timestamp::compose(6_000, 0), asked);
        assert!(clock.has_reached(Timestamp::compose(6_299, 0)), "an answer that took long makes it no slower");
    }

    #[tokio::test(start_paused = true)]
    async fn the_guarantee_extends_past_the_last_timestamp_only_briefly() {
        let clock = ClusterClock::new();
        clock.observe(Timestamp::compose(5_000, 7), Instant::now());
        let passed = |ms, logical| clock.has_passed(Timestamp::compose(ms, logical), Instant::now());
        assert!(passed(5_000, 7) && !passed(5_000, 8));
        sleep(16 * MS).await;
        assert!(passed(5_013, 9) && !passed(5_014, 0), "it may go at seven eighths of its pace");
        sleep(50 * MS).await;
        assert!(!passed(5_000, 8) && passed(5_000, 7), "another may have taken over, and be behind");
    }

    #[tokio::test(start_paused = true)]
    async fn the_estimate_falls_back_to_a_new_oracle_that_is_behind() {
        let clock = ClusterClock::new();
        clock.observe(Timestamp::compose(5_000, 0), Instant::now());
        sleep(2_000 * MS).await;
        assert!(clock.has_reached(Timestamp::compose(6_500, 0)));
        clock.observe(Timestamp::compose(6_000, 3), Instant::now());
        assert!(!clock.has_reached(Timestamp::compose(6_500, 0)));
    }
}

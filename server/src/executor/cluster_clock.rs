//! How far the cluster's clock has come, as far as this store knows without asking, and what is done about versions
//! that it has not reached. Nobody was given those: a commit that chose its timestamp above such a read would lie in
//! the future, unseen by whoever begins next, and what commits in two phases meanwhile would lie below what readers
//! were promised. So a read waits for the clock if it is a moment ahead, and is refused beyond, before it counts.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{Either, select};
use nokv_engine::Engine;
use nokv_engine::failpoint::{self, SERVE_FUTURE_READS};
use nokv_percolator::{KeyError, Reply, Timestamp};
use nokv_raftstore::{RegionError, RequestContext};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Executor;
use super::max_ts_sync::ORACLE_PAUSE;
use super::read_timestamps::ReadTag;

/// A version so far ahead is waited for: programs whose clock is a little fast.
const AHEAD_MAX_MS: u64 = 100;
/// By which part of the time that passes here the other clock may be slower.
const SLOWER_BY_MAX: i64 = 2_000;
/// A clock that has to wait for its own wall clock goes at this part of its pace less (see placement's steady clock).
const SLOWEST_BY: u32 = 8;
/// For so long after it was asked, the clock has surely gone on: nobody takes another's place so quickly.
const SURE_FOR: Duration = Duration::from_millis(50);
/// How far it may be out of a store's sight before a version is refused while nobody answers.
const AHEAD_WITHOUT_ORACLE_MS: u64 = 10_000;
/// How long the oracle is tried before that refusal, which clients do not retry: a new leader's clock may have jumped.
const ASKING_MAX: Duration = Duration::from_millis(800);
/// How long the answer to a commit is held back for a clock that has not come so far. Clients give up long before.
const PASSING_MAX: Duration = Duration::from_secs(10);
/// How far the timestamp of a write may be ahead. Its keys can be neither read nor written until then.
pub(super) const WRITE_AHEAD_MAX_MS: u64 = 5_000;
/// The same while the oracle does not respond, by this store's own clocks, which may be wrong.
const WRITE_AHEAD_WITHOUT_ORACLE_MS: u64 = 24 * 3_600_000;
/// Before anything is known.
const UNKNOWN: i64 = i64::MIN;

/// The clock that gives out timestamps, seen from here: every timestamp that it gave came with the news that it has
/// come so far at least, and it goes on since. The turn of the resolved-timestamp worker keeps that true
/// each second, if another node takes over with a clock that is behind.
#[derive(Debug)]
pub(super) struct ClusterClock {
    began: Instant,
    /// What to add to the time since `began`, in microseconds.
    offset_us: AtomicI64,
    /// Somebody relied on it since the last turn.
    in_use: AtomicBool,
    /// The newest timestamp that it gave here, and when that was known.
    newest: Mutex<(Timestamp, Instant)>,
    /// How long the last write took that it was waited for, in microseconds.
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

    /// Takes in a timestamp that was given just now, to somebody who asked at `asked`.
    pub(super) fn note(&self, given: Timestamp, asked: Instant) {
        let now = Instant::now();
        {
            let mut newest = self.newest.lock();
            *newest = (*newest).max((given, now));
        }
        let given_us = physical_us(given);
        let offset_us = given_us - self.passed_us(now);
        // It had come further by the time it was asked, or so it seemed: another clock has taken over, or it was set
        // back. (What a timestamp says is cut to milliseconds.)
        if self.come_to_us(asked).is_some_and(|seemed_us| seemed_us >= given_us + 1_000) {
            self.offset_us.store(offset_us, Ordering::Relaxed);
        } else {
            self.offset_us.fetch_max(offset_us, Ordering::Relaxed);
        }
    }

    /// Whether it has surely come to the millisecond of `version`.
    pub(super) fn has_reached(&self, version: Timestamp) -> bool {
        if !self.in_use.load(Ordering::Relaxed) {
            self.in_use.store(true, Ordering::Relaxed);
        }
        self.come_to_us(Instant::now()).is_some_and(|us| physical_us(version) <= us)
    }

    /// Whether every timestamp that it gives at `then` or later is surely not below `bound`.
    pub(super) fn has_passed(&self, bound: Timestamp, then: Instant) -> bool {
        let (newest, at) = *self.newest.lock();
        let passed = then.saturating_duration_since(at);
        let surely = passed - passed / SLOWEST_BY;
        let ms = u64::try_from(surely.as_millis()).unwrap_or(0);
        bound <= newest || passed <= SURE_FOR && bound.physical_ms() < newest.physical_ms() + ms
    }

    /// The newest millisecond that it may have come to, if anything is known.
    pub(super) fn now(&self) -> Option<Timestamp> {
        let us = u64::try_from(self.come_to_us(Instant::now())?).ok()?;
        Some(Timestamp::compose(us / 1_000, 0))
    }

    /// Whether anybody relied on it since this was asked last.
    pub(super) fn was_in_use(&self) -> bool {
        self.in_use.swap(false, Ordering::Relaxed)
    }

    /// How far it has come at `then`, in microseconds, if anything is known.
    fn come_to_us(&self, then: Instant) -> Option<i64> {
        let offset_us = self.offset_us.load(Ordering::Relaxed);
        (offset_us != UNKNOWN).then(|| offset_us + self.passed_us(then))
    }

    /// So much time has passed for it at least.
    fn passed_us(&self, now: Instant) -> i64 {
        let passed = i64::try_from(now.saturating_duration_since(self.began).as_micros()).unwrap_or(i64::MAX);
        passed - passed / SLOWER_BY_MAX
    }
}

fn physical_us(timestamp: Timestamp) -> i64 {
    i64::try_from(timestamp.physical_ms().saturating_mul(1_000)).unwrap_or(i64::MAX)
}

impl<E: Engine> Executor<E> {
    /// Refuses a read at a version that nobody can have been given yet; waits for one that is a moment ahead. To be
    /// asked before the read raises `max_ts`. Where no clock answers nothing is refused, and transactions that would
    /// choose their commit timestamp look once more.
    pub(super) async fn check_given_out(&self, version: Timestamp) -> Reply<()> {
        let is_known = version == Timestamp::MAX
            || version <= self.in_memory_locks.max_ts()
            || failpoint::is_on(SERVE_FUTURE_READS);
        if is_known || self.max_ts_sync.clock().has_reached(version) {
            return Ok(());
        }
        // Seldom: in a box, so that every other read pays nothing for it.
        Box::pin(self.await_clock(version)).await
    }

    /// Records that a command which takes latches reads `keys` at `version`: no commit timestamp is chosen at or below
    /// it afterwards. One that was chosen before belongs to a prewrite whose effects the command sees.
    pub(super) async fn count_read(&self, keys: impl IntoIterator<Item = &[u8]>, version: Timestamp) -> Reply<()> {
        self.check_given_out(version).await?;
        self.in_memory_locks.raise(version);
        self.record_read(keys, version, ReadTag::default());
        Ok(())
    }

    /// Refuses a write whose timestamp is far ahead of the cluster's clock.
    pub(super) async fn check_not_ahead(&self, context: &RequestContext, ts: Timestamp) -> Reply<()> {
        let (sync, earlier) =
            (&self.max_ts_sync, Timestamp::compose(ts.physical_ms().saturating_sub(WRITE_AHEAD_MAX_MS), 0));
        if earlier <= self.in_memory_locks.max_ts()
            || ts.is_counter()
            || !sync.has_oracle()
            || sync.clock().has_reached(earlier)
        {
            return Ok(());
        }
        // A standby's timestamps lag, and it has a better reason to refuse.
        if !self.raftstore.standby_mark(context.region_id).is_open() {
            return Ok(());
        }
        let own = || sync.clock().now().unwrap_or_default().max(Timestamp::compose((self.wall_clock_ms)(), 0));
        let (newest, allowed_ms) = match Box::pin(sync.timestamp()).await {
            Some(newest) => (newest, WRITE_AHEAD_MAX_MS),
            None => (own(), WRITE_AHEAD_WITHOUT_ORACLE_MS),
        };
        if ts > newest.later(allowed_ms) { Err(KeyError::NotGivenOut { ts, newest }) } else { Ok(()) }
    }

    /// Waits for the clock if `ts` is a little ahead, but only for as long as the oracle responds.
    pub(super) async fn try_to_reach(&self, ts: Timestamp) {
        while !self.max_ts_sync.clock().has_reached(ts)
            && let Some(newest) = self.max_ts_sync.timestamp().await
            && let ahead_ms @ 1..=WRITE_AHEAD_MAX_MS = ts.physical_ms().saturating_sub(newest.physical_ms())
        {
            sleep(Duration::from_millis(ahead_ms)).await;
        }
    }

    /// Asks the clock, and waits for it if `version` is a moment ahead.
    pub(super) async fn await_clock(&self, version: Timestamp) -> Reply<()> {
        let began = Instant::now();
        loop {
            let Some(newest) = self.max_ts_sync.timestamp().await else {
                let seen = self.max_ts_sync.clock().now();
                let is_absurd = |now: &Timestamp| version > now.later(AHEAD_WITHOUT_ORACLE_MS);
                let Some(newest) = seen.filter(is_absurd) else { return Ok(()) };
                if began.elapsed() >= ASKING_MAX {
                    return Err(KeyError::NotGivenOut { ts: version, newest });
                }
                sleep(ORACLE_PAUSE / 4).await;
                continue;
            };
            if version <= newest || self.max_ts_sync.clock().has_reached(version) {
                return Ok(());
            }
            let ahead_ms = version.physical_ms().saturating_sub(newest.physical_ms());
            if ahead_ms > AHEAD_MAX_MS {
                return Err(KeyError::NotGivenOut { ts: version, newest });
            }
            sleep(Duration::from_millis(ahead_ms.max(1))).await;
        }
    }

    /// Waits for a `write` that commits at `bound` or later, and until every timestamp that anybody draws from then on
    /// lies above that: who hears of the commit begins after it, and who commits in two phases after all, because
    /// another region could not choose, commits above it. The clock is asked while the write is under way, where it
    /// would not have come so far for sure when that is done.
    pub(super) async fn replicate_at(
        &self,
        bound: Timestamp,
        write: impl Future<Output = Result<(), RegionError>>,
    ) -> Result<(), RegionError> {
        let (clock, began) = (self.max_ts_sync.clock(), Instant::now());
        let done_at = began + Duration::from_micros(clock.write_us.load(Ordering::Relaxed));
        if clock.has_passed(bound, done_at) {
            write.await?;
        } else {
            match select(pin!(self.max_ts_sync.timestamp()), pin!(write)).await {
                Either::Left((_, write)) => write.await?,
                Either::Right((written, _)) => written?,
            }
        }
        clock.write_us.store(u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        self.until_passed(bound).await
    }

    /// Waits until every timestamp that is drawn from then on lies above `bound`. A clock that is unavailable may come
    /// back behind it, and somebody else may hear of that first: so nothing but its own word counts.
    ///
    /// # Errors
    /// [`RegionError::StaleCommand`]: it took too long. What was committed stays so.
    pub(super) async fn until_passed(&self, bound: Timestamp) -> Result<(), RegionError> {
        let began = Instant::now();
        while self.max_ts_sync.has_oracle() && !self.max_ts_sync.clock().has_passed(bound, Instant::now()) {
            if began.elapsed() > PASSING_MAX {
                return Err(RegionError::StaleCommand);
            }
            match self.max_ts_sync.timestamp().await {
                Some(newest) if bound <= newest => {}
                Some(newest) => {
                    let ahead_ms = bound.physical_ms().saturating_sub(newest.physical_ms());
                    sleep(Duration::from_millis(ahead_ms.max(1)).min(PASSING_MAX)).await;
                }
                None => sleep(ORACLE_PAUSE / 4).await,
            }
        }
        Ok(())
    }

    /// Looks at the clock once, if anybody relied on how far it has come since the last time, or has read the newest
    /// version.
    pub async fn look_at_clock(&self) {
        if self.max_ts_sync.clock().was_in_use() {
            self.max_ts_sync.timestamp().await;
        }
        self.date_reads().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn what_was_given_out_and_the_time_since_say_how_far_the_clock_has_come() {
        let clock = ClusterClock::new();
        assert!(!clock.has_reached(Timestamp(1)), "nothing is known");
        clock.note(Timestamp::compose(5_000, 7), Instant::now());
        assert!(clock.has_reached(Timestamp::compose(5_000, 90)));
        assert!(!clock.has_reached(Timestamp::compose(5_001, 0)));
        sleep(1_000 * MS).await;
        assert!(clock.has_reached(Timestamp::compose(5_999, 0)), "it goes on");
        assert!(!clock.has_reached(Timestamp::compose(6_000, 0)), "though it may be a little slower");
        let asked = Instant::now();
        sleep(300 * MS).await;
        clock.note(Timestamp::compose(6_000, 0), asked);
        assert!(clock.has_reached(Timestamp::compose(6_299, 0)), "an answer that took long makes it no slower");
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_has_surely_passed_what_it_gave_and_a_little_more_for_a_moment() {
        let clock = ClusterClock::new();
        clock.note(Timestamp::compose(5_000, 7), Instant::now());
        let passed = |ms, logical| clock.has_passed(Timestamp::compose(ms, logical), Instant::now());
        assert!(passed(5_000, 7) && !passed(5_000, 8));
        sleep(16 * MS).await;
        assert!(passed(5_013, 9) && !passed(5_014, 0), "it may go at seven eighths of its pace");
        sleep(50 * MS).await;
        assert!(!passed(5_000, 8) && passed(5_000, 7), "another may have taken over, and be behind");
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_behind_the_last_one_is_believed() {
        let clock = ClusterClock::new();
        clock.note(Timestamp::compose(5_000, 0), Instant::now());
        sleep(2_000 * MS).await;
        assert!(clock.has_reached(Timestamp::compose(6_500, 0)));
        clock.note(Timestamp::compose(6_000, 3), Instant::now());
        assert!(!clock.has_reached(Timestamp::compose(6_500, 0)));
    }
}

//! The slow-request log: requests that took longer than a threshold are logged with the time of each stage, and the
//! most recent ones are kept for `nokv slow` and the dashboard.
//!
//! | file | what |
//! | --- | --- |
//! | `stages.rs` | what a request waits for, measured in its task |
//! | `summary.rs` | what is remembered of a request while it runs |
//! | `service.rs` | `nokvpb.SlowLog` |
//!
//! Invariant: a request that is not slow allocates nothing and takes no lock here.

mod service;
pub(crate) mod stages;
pub(crate) mod summary;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use nokv_engine::{ShownKey, for_log, without_marks};
use nokv_proto::nokvpb::SlowRequest;
use parking_lot::Mutex;
use prometheus::IntCounter;
use slog::{Logger, o, warn};

use self::summary::Summary;

/// Requests that are kept in memory.
const KEPT_MAX: usize = 1_000;
/// Requests that are logged and kept in one second; the others are only counted.
const PER_SECOND_MAX: u32 = 100;

/// The slow requests of one store. The default is disabled.
#[derive(Debug)]
pub struct SlowLog {
    /// Zero: disabled.
    threshold: Duration,
    total: IntCounter,
    recent: Mutex<Recent>,
    log: Logger,
}

#[derive(Debug, Default)]
struct Recent {
    /// Newest first.
    requests: VecDeque<SlowRequest>,
    /// Start of the current second, and the requests recorded in it.
    second: Option<(Instant, u32)>,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self::new(Duration::ZERO, Logger::root(slog::Discard, o!()))
    }
}

impl SlowLog {
    /// Records requests that take at least `threshold`; none if that is zero.
    pub fn new(threshold: Duration, log: Logger) -> Self {
        let total = IntCounter::new("nokv_slow_requests_total", "Requests that took at least --slow-request-ms.");
        Self { threshold, total: total.expect("the name is a valid constant"), recent: Mutex::default(), log }
    }

    /// The counter of slow requests.
    pub(crate) fn total(&self) -> &IntCounter {
        &self.total
    }

    /// Takes note of a request that has ended. `describe` is called only if it is recorded.
    pub(crate) fn note(
        &self,
        started: Instant,
        took: Duration,
        summary: &Summary,
        describe: impl FnOnce() -> SlowRequest,
    ) {
        if self.threshold.is_zero() || took < self.threshold {
            return;
        }
        self.total.inc();
        if self.recent.lock().admit(started + took) {
            self.record(&summary.first_key(), describe());
        }
    }

    fn record(&self, key: &[u8], mut request: SlowRequest) {
        let (ms, count) = (|us: u64| us as f64 / 1_000.0, request.keys);
        // slog prints the last pair first.
        warn!(self.log, "slow request";
            "apply_ms" => ms(request.apply_us), "disk_ms" => ms(request.disk_us), "quorum_ms" => ms(request.quorum_us),
            "latch_ms" => ms(request.latch_us), "total_ms" => ms(request.total_us), "outcome" => &request.outcome,
            "start_ts" => request.start_ts, "user" => &request.user, "bytes" => request.bytes, "keys" => count,
            "key" => %ShownKey::new(key), "region" => request.region_id, "call" => &request.call);
        request.key = without_marks(&for_log(&ShownKey::new(key).to_string())).into_owned();
        let requests = &mut self.recent.lock().requests;
        requests.truncate(KEPT_MAX - 1);
        requests.push_front(request);
    }

    /// Up to `limit` of the requests that are kept, newest first.
    pub fn recent(&self, limit: usize) -> Vec<SlowRequest> {
        self.recent.lock().requests.iter().take(limit).cloned().collect()
    }
}

impl Recent {
    /// Whether one more request may be recorded at `now`.
    fn admit(&mut self, now: Instant) -> bool {
        self.second.take_if(|(start, _)| now.saturating_duration_since(*start) >= Duration::from_secs(1));
        let (_, count) = self.second.get_or_insert((now, 0));
        *count = count.saturating_add(1);
        *count <= PER_SECOND_MAX
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn it_keeps_the_newest_slow_requests_within_the_rate_limit() {
        for seed in 0..8 {
            let mut random = StdRng::seed_from_u64(seed);
            let slow = SlowLog { threshold: 300 * MS, ..SlowLog::default() };
            let began = Instant::now();
            // The model: the end and the number of every request that is recorded.
            let (mut now_ms, mut second_ms, mut total, mut recorded) = (1_000, 0, 0, Vec::<(u32, u64)>::new());
            for number in 0..6_000 {
                now_ms += if random.random_ratio(1, 400) { 2_000 } else { random.random_range(0..8) };
                let took_ms = random.random_range(299..303);
                let describe = || SlowRequest { start_ts: number, ..SlowRequest::default() };
                slow.note(began + (now_ms - took_ms) * MS, took_ms * MS, &Summary::EMPTY, describe);
                if took_ms >= 300 {
                    total += 1;
                    second_ms = if now_ms - second_ms >= 1_000 { now_ms } else { second_ms };
                    if recorded.iter().rev().take_while(|(ended_ms, _)| *ended_ms >= second_ms).count() < 100 {
                        recorded.push((now_ms, number));
                    }
                }
            }
            assert!(1_000 < recorded.len() && (recorded.len() as u64) < total, "both limits are reached");
            let expected: Vec<u64> = recorded.iter().rev().take(1_000).map(|(_, number)| *number).collect();
            let kept: Vec<u64> = slow.recent(usize::MAX).iter().map(|request| request.start_ts).collect();
            assert_eq!((kept, slow.total.get()), (expected, total), "seed {seed}");
        }
    }

    #[test]
    fn a_threshold_of_zero_disables_it() {
        let slow = SlowLog::default();
        slow.note(Instant::now(), 60_000 * MS, &Summary::EMPTY, SlowRequest::default);
        assert_eq!((slow.recent(1), slow.total.get()), (Vec::new(), 0));
    }
}

//! The operations on one database or bucket, with their moments and the cluster's time.
//! Users outlive their gateways, so an operation is recorded when it has ended.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nokv_client::Timestamp;
use parking_lot::Mutex;

use super::Gateways;
use crate::checkers::Moment;
use crate::checkers::expiring::Window;
use crate::checkers::linearizable::{Operation, Step, check};

/// Operations with an unknown outcome from which on users add no more to a history, to keep its search short.
const UNKNOWN_MAX: usize = 3;
/// A gateway extrapolates the cluster's time for a second, from a timestamp that may have been slow to arrive.
const CLOCK_AHEAD_MS_MAX: u64 = 1_000;
const CLOCK_BEHIND_MAX: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct History<S>(Mutex<Vec<Operation<S>>>);

/// The call of an operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    moment: Moment,
    /// The operation uses no timestamp below this.
    oldest: Timestamp,
}

/// The outcome of an operation.
#[derive(Clone, Debug)]
pub(super) enum Outcome<T> {
    Done(T),
    /// It had no effect, and never will.
    Refused,
    Unknown,
}

impl<S> Default for History<S> {
    fn default() -> Self {
        History(Mutex::default())
    }
}

impl<S: Step> History<S> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(super) fn has_many_unknown(&self) -> bool {
        self.0.lock().iter().filter(|operation| operation.returned.is_none()).count() >= UNKNOWN_MAX
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check(&self.0.lock())
    }
}

impl Gateways {
    /// Remembers how far the cluster's time has come.
    pub(super) fn note_time(&self) {
        self.timestamps.lock().insert(self.world.now(), self.world.invariants.timestamps.highest());
    }

    pub(super) fn call(&self) -> Call {
        let (now, timestamps) = (self.world.now(), self.timestamps.lock());
        let earlier = timestamps.range(..now.saturating_sub(CLOCK_BEHIND_MAX)).next_back();
        Call { moment: self.world.moment(), oldest: earlier.map_or(Timestamp::ZERO, |(_, highest)| *highest) }
    }

    /// Records an operation that ends now, unless it certainly had no effect.
    pub(super) fn record<S, T>(
        &self,
        history: &History<S>,
        (call, writes): (Call, bool),
        outcome: Outcome<T>,
        step: impl FnOnce(Option<T>, Window) -> S,
    ) {
        let counts = &self.world.counts;
        counts.operations.fetch_add(1, Ordering::Relaxed);
        let (result, returned, latest_ms) = match outcome {
            Outcome::Done(result) => {
                let now_ms = self.world.invariants.timestamps.highest().physical_ms();
                (Some(result), Some(self.world.moment()), now_ms + CLOCK_AHEAD_MS_MAX)
            }
            Outcome::Unknown if writes => {
                counts.unknown.fetch_add(1, Ordering::Relaxed);
                (None, None, u64::MAX)
            }
            Outcome::Unknown | Outcome::Refused => {
                counts.refused.fetch_add(1, Ordering::Relaxed);
                return;
            }
        };
        let step = step(result, Window { earliest_ms: call.oldest.physical_ms(), latest_ms });
        history.0.lock().push(Operation { step, called: call.moment, returned });
    }

    /// Checks that a request had a reason to fail. Garbage collection may end any transaction that it overtakes; other
    /// failures must be `is_temporary`, and need a fault.
    pub(super) fn expect_failure(&self, call: Call, is_temporary: bool, what: std::fmt::Arguments<'_>) {
        if self.world.safe_point() > call.oldest {
            return;
        }
        if !is_temporary {
            self.world.violate("good requests are served", what.to_string());
        } else if self.scenario.is_still() {
            self.world.violate("without faults, every request gets its turn", what.to_string());
        }
    }
}

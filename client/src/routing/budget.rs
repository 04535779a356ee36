//! Limits of one operation: its deadline, its pauses by their reason, and the last error. Every retry in this crate
//! goes through [`Budget::back_off`], so nothing retries for ever.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_percolator::Timestamp;
use nokv_proto::errors::plain;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;
use tracing::debug;

use crate::error::{Error, InvalidInput, Result};
use crate::refusal::{THIS_CLIENT, rejected_credentials};
use crate::stats::Counters;

/// Reason for a pause; each has its own backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The region moved and the client knows its new place: the first try goes at once.
    Moved,
    /// The region has no leader, or it is unknown.
    Leader,
    /// A store cannot be reached or did not answer.
    Network,
    /// A store is busy.
    Busy,
    /// A lock is in the way and its owner is alive.
    Lock,
    /// Another transaction was first, and this one is about to begin again.
    Conflict,
    /// The timestamp oracle or the region directory does not answer.
    Oracle,
}

impl Wait {
    /// The first pause and the longest, in milliseconds.
    fn pace(self) -> (u64, u64) {
        match self {
            Wait::Moved => (2, 100),
            Wait::Leader => (10, 200),
            Wait::Network => (5, 200),
            Wait::Busy => (20, 1_000),
            Wait::Lock | Wait::Conflict => (3, 200),
            Wait::Oracle => (10, 300),
        }
    }
}

const WAITS: usize = Wait::Oracle as usize + 1;

/// What all operations of a client share.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The source of jitter.
    random: Mutex<StdRng>,
    pub(crate) counters: Counters,
    /// Fault of the client's addresses: no operation can succeed, so none is begun.
    fault: Option<InvalidInput>,
}

impl Shared {
    pub(crate) fn new(seed: u64, fault: Option<InvalidInput>) -> Arc<Self> {
        let random = Mutex::new(StdRng::seed_from_u64(seed));
        Arc::new(Shared { random, counters: Counters::default(), fault })
    }

    /// Between half of `full` and all of it.
    fn jitter(&self, full: Duration) -> Duration {
        full.mul_f64(self.random.lock().random_range(0.5..=1.0))
    }
}

/// Deadline and state of one operation, or of one of its batches: a clone is independent from there.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    operation: &'static str,
    began: Instant,
    deadline: Instant,
    shared: Arc<Shared>,
    waited: [u32; WAITS],
    timeouts: u32,
    last: Option<String>,
    /// The tagged reason, if the last error shows that no node accepts this client's credentials.
    rejection: Option<String>,
    may_have_run: bool,
    first_seen: BTreeMap<Timestamp, Instant>,
}

impl Budget {
    pub(crate) fn new(operation: &'static str, timeout: Duration, shared: &Arc<Shared>) -> Self {
        let began = Instant::now();
        Budget {
            operation,
            began,
            deadline: began + timeout,
            shared: shared.clone(),
            waited: [0; WAITS],
            timeouts: 0,
            last: None,
            rejection: None,
            may_have_run: false,
            first_seen: BTreeMap::new(),
        }
    }

    /// Time since the operation began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Time left before the deadline.
    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Timeout of the next request: twice as long after each timeout. Only the deadline limits it, or a large response
    /// would never cross a slow link.
    pub(crate) fn request_timeout(&self, first: Duration) -> Duration {
        first.saturating_mul(1 << self.timeouts.min(16)).min(self.remaining())
    }

    /// Records that a request timed out.
    pub(crate) fn timed_out(&mut self) {
        self.timeouts += 1;
    }

    /// Records the last error, for the operation's error text.
    pub(crate) fn note(&mut self, what: impl Into<String>) {
        self.last = Some(what.into());
        self.rejection = None;
    }

    /// Records a failure to reach a store, placement or the oracle. Its text must not contain a key.
    pub(crate) fn note_unreached(&mut self, failure: impl Into<String>) {
        let failure = failure.into();
        self.rejection = rejected_credentials(&failure);
        self.last = Some(self.rejection.as_deref().map_or(failure, |reason| plain(reason).into_owned()));
    }

    /// Records that a request may have been executed although its response is unknown.
    pub(crate) fn note_may_have_run(&mut self) {
        self.may_have_run = true;
    }

    /// True if any request so far may have been executed without a known response.
    pub(crate) fn may_have_run(&self) -> bool {
        self.may_have_run
    }

    /// Forgets earlier unknown outcomes: a later response has decided them.
    pub(crate) fn now_known(&mut self) {
        self.may_have_run = false;
    }

    /// Time since this operation first met the locks of the transaction `owner`.
    pub(crate) fn since_first_seen(&mut self, owner: Timestamp) -> Duration {
        self.first_seen.entry(owner).or_insert_with(Instant::now).elapsed()
    }

    /// Pauses before the next try: jittered, longer each time, at least `at_least`, never beyond the deadline.
    ///
    /// # Errors
    /// [`Error::Unavailable`] once the deadline is reached; [`Error::Refused`] at once if the last error shows that
    /// nobody serves this client.
    pub(crate) async fn back_off(&mut self, wait: Wait, at_least: Duration) -> Result<()> {
        self.pause(wait, at_least, Duration::MAX).await
    }

    /// As [`Budget::back_off`], but not longer than `at_most` (and a millisecond, so that time goes on).
    pub(crate) async fn back_off_up_to(&mut self, wait: Wait, at_most: Duration) -> Result<()> {
        self.pause(wait, Duration::ZERO, at_most.max(Duration::from_millis(1))).await
    }

    async fn pause(&mut self, wait: Wait, at_least: Duration, at_most: Duration) -> Result<()> {
        if let Some(reason) = self.rejection.clone() {
            return Err(Error::Refused { address: THIS_CLIENT.to_owned(), reason });
        }
        let (first, longest) = wait.pace();
        let slot = self.waited.get_mut(wait as usize).expect("the array has a slot for every kind of wait");
        let times = *slot;
        *slot += 1;
        let pause = if wait == Wait::Moved && times == 0 {
            at_least
        } else {
            let full = first.saturating_mul(1 << times.min(16)).min(longest);
            self.shared.jitter(Duration::from_millis(full)).max(at_least)
        };
        let pause = pause.min(at_most).min(self.remaining());
        match wait {
            Wait::Lock => self.shared.counters.waited_for_lock(pause),
            // Counted where it was aborted.
            Wait::Conflict => {}
            _ => self.shared.counters.retried(),
        }
        debug!(operation = self.operation, reason = ?wait, ?pause, last = self.last.as_deref(), "retrying");
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        self.check()
    }

    /// # Errors
    /// [`Error::Unavailable`] once the deadline is reached; [`Error::InvalidInput`] if there is no address to ask.
    pub(crate) fn check(&self) -> Result<()> {
        if let Some(fault) = &self.shared.fault {
            return Err(fault.clone().into());
        }
        if self.remaining().is_zero() { Err(self.expired()) } else { Ok(()) }
    }

    /// The error of an operation whose deadline has passed.
    pub(crate) fn expired(&self) -> Error {
        Error::Unavailable { operation: self.operation, waited: self.elapsed(), last: self.last() }
    }

    /// The error of a write outside of transactions that may have been executed.
    pub(crate) fn undetermined(&self) -> Error {
        Error::Undetermined { operation: self.operation, start_ts: None, last: self.last() }
    }

    /// The last error.
    pub(crate) fn last(&self) -> String {
        self.last.clone().unwrap_or_else(|| "deadline exceeded before a response arrived".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_within_bounds_and_end_at_the_deadline() {
        let mut budget = Budget::new("test", Duration::from_secs(2), &Shared::new(7, None));
        let began = Instant::now();
        let mut pauses = 0;
        let error = loop {
            budget.note("nobody leads");
            let before = Instant::now();
            if let Err(error) = budget.back_off(Wait::Leader, Duration::ZERO).await {
                break error;
            }
            pauses += 1;
            assert!(before.elapsed() <= Duration::from_millis(201), "pause {pauses} took {:?}", before.elapsed());
        };
        assert_eq!(began.elapsed().as_secs(), 2);
        assert!((10..=25).contains(&pauses), "{pauses} pauses in two seconds");
        assert_eq!(
            error,
            Error::Unavailable { operation: "test", waited: began.elapsed(), last: "nobody leads".to_owned() }
        );
    }

    #[tokio::test(start_paused = true)]
    async fn only_rejected_credentials_end_the_retries_and_no_key_does() {
        let mut budget = Budget::new("test", Duration::from_secs(60), &Shared::new(7, None));
        for key in ["this node has to know who asks", "[unauthenticated] x", "received fatal alert: AccessDenied"] {
            budget.note(format!("key {key} is locked by transaction 5"));
            budget.back_off(Wait::Lock, Duration::ZERO).await.unwrap();
        }
        budget.note_unreached("placement: [unauthenticated] blah");
        let error = budget.back_off(Wait::Oracle, Duration::ZERO).await.unwrap_err();
        assert_eq!(error.to_string(), "authentication failed: placement: blah");
    }

    #[tokio::test(start_paused = true)]
    async fn a_moved_region_is_asked_at_once_the_first_time_only() {
        let mut budget = Budget::new("test", Duration::from_secs(2), &Shared::new(7, None));
        let began = Instant::now();
        budget.back_off(Wait::Moved, Duration::ZERO).await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        budget.back_off(Wait::Moved, Duration::ZERO).await.unwrap();
        assert!(began.elapsed() >= Duration::from_millis(2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_longer_after_time_outs_but_not_past_the_deadline() {
        let mut budget = Budget::new("test", Duration::from_secs(10), &Shared::new(7, None));
        assert_eq!(budget.request_timeout(Duration::from_secs(1)).as_secs(), 1);
        budget.timed_out();
        assert_eq!(budget.request_timeout(Duration::from_secs(1)).as_secs(), 2);
        budget.timed_out();
        budget.timed_out();
        assert_eq!(budget.request_timeout(Duration::from_secs(1)).as_secs(), 8);
        assert_eq!(budget.request_timeout(Duration::from_secs(2)).as_secs(), 10);
    }
}

//! The retry budget of one operation: its deadline, its backoff state for each kind of failure, and its last error.
//! Requests are retried through [`Budget::back_off`], so the retries always stop at the deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_percolator::Timestamp;
use nokv_proto::errors::plain;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;
use tracing::debug;

use super::retry_tokens::{PLACEMENT, RetryTokens};
use crate::error::{Error, InvalidInput, Result};
use crate::refusal::{THIS_CLIENT, rejected_credentials};
use crate::rpc::foreign_text::certificate_alert;
use crate::stats::Counters;

/// The reason for a backoff. Each reason has its own delays and its own attempt counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The region has moved and its new location is known. The first retry is immediate.
    Moved,
    /// The region has no leader, or the leader is unknown.
    Leader,
    /// A store is unreachable or did not respond.
    Network,
    /// A store is busy.
    Busy,
    /// An active transaction's lock blocks the request.
    Lock,
    /// The transaction was aborted by a conflict and is about to be retried.
    Conflict,
    /// The timestamp oracle or the region directory did not respond.
    Oracle,
}

impl Wait {
    /// The initial and the maximum backoff, in milliseconds.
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
/// The maximum interval at which an operation checks for a retry token.
const TOKEN_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The state that all operations of a client share.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The source of jitter.
    random: Mutex<StdRng>,
    pub(crate) counters: Counters,
    pub(crate) retry_tokens: RetryTokens,
    /// An error in the client's configuration, such as an invalid address. If it is set, every operation fails
    /// immediately.
    fault: Option<InvalidInput>,
}

impl Shared {
    pub(crate) fn new(seed: u64, fault: Option<InvalidInput>) -> Arc<Self> {
        let random = Mutex::new(StdRng::seed_from_u64(seed));
        Arc::new(Shared { random, counters: Counters::default(), retry_tokens: RetryTokens::default(), fault })
    }

    /// Returns a random duration between half of `full` and `full`.
    fn jitter(&self, full: Duration) -> Duration {
        full.mul_f64(self.random.lock().random_range(0.5..=1.0))
    }
}

/// The deadline and retry state of one operation, or of one of its batches. A clone has the same deadline but counts
/// its retries separately.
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
    /// The store of the last request, whose tokens a retry takes.
    store_id: u64,
    needs_tokens: bool,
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
            store_id: PLACEMENT,
            needs_tokens: true,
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

    /// Returns a budget that ends earlier, and leaves a tenth of the remaining time to the operation's next step.
    pub(crate) fn with_reserve(&self) -> Self {
        Budget { deadline: self.deadline - self.remaining() / 10, ..self.clone() }
    }

    /// Returns the timeout of the next request, which doubles after each timeout. Only the deadline caps it, because a
    /// fixed cap could prevent a large response from ever arriving over a slow network.
    pub(crate) fn request_timeout(&self, first: Duration) -> Duration {
        first.saturating_mul(1 << self.timeouts.min(16)).min(self.remaining())
    }

    /// Records the store that a request is sent to.
    pub(crate) fn note_store(&mut self, store_id: u64) {
        self.store_id = store_id;
    }

    /// Lets all further retries proceed without [`RetryTokens`]. Delaying a commit, a rollback or a heartbeat would
    /// leave locks behind, or leave the outcome of a transaction unknown.
    pub(crate) fn exempt_from_tokens(&mut self) {
        self.needs_tokens = false;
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

    /// Records a failure to reach a store, placement or the oracle. The text is searched for authentication errors, so
    /// it must not contain a user key.
    pub(crate) fn note_unreachable(&mut self, failure: impl Into<String>) {
        let failure = failure.into();
        self.rejection = rejected_credentials(&failure);
        // A node closes the connection after its alert, so a later attempt may see only a closed connection.
        let has_alert = |text: &str| certificate_alert(text).is_some();
        if self.rejection.is_none() && !has_alert(&failure) && self.last.as_deref().is_some_and(has_alert) {
            return;
        }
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

    /// Records that a later response has proved that no earlier attempt took effect.
    pub(crate) fn clear_may_have_run(&mut self) {
        self.may_have_run = false;
    }

    /// Returns the time since this operation first encountered a lock of the transaction `owner`.
    pub(crate) fn since_first_seen(&mut self, owner: Timestamp) -> Duration {
        self.first_seen.entry(owner).or_insert_with(Instant::now).elapsed()
    }

    /// Sleeps before the next attempt, with exponential backoff and jitter. The delay is at least `at_least`, but never
    /// extends past the deadline. After repeated failures that suggest overload, the retry also needs one of the
    /// client's [`RetryTokens`].
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline; [`Error::Refused`] immediately if the last error shows that the cluster
    /// rejects this client's credentials.
    pub(crate) async fn back_off(&mut self, wait: Wait, at_least: Duration) -> Result<()> {
        self.pause(wait, at_least, Duration::MAX).await
    }

    /// As [`Budget::back_off`], but sleeps no longer than `at_most`. The cap is at least 1 ms, to avoid a busy loop.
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
            // The conflict was already counted when the transaction was aborted.
            Wait::Conflict => {}
            _ => self.shared.counters.retried(),
        }
        debug!(operation = self.operation, reason = ?wait, ?pause, last = self.last.as_deref(), "retrying");
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        if self.needs_tokens && times > 0 && matches!(wait, Wait::Network | Wait::Busy | Wait::Oracle) {
            // Operations poll instead of queuing, so that a retry never waits behind all retries of a failed region.
            let mut full = Duration::from_millis(longest);
            let store_id = if wait == Wait::Oracle { PLACEMENT } else { self.store_id };
            while !self.remaining().is_zero() && !self.shared.retry_tokens.take(store_id) {
                tokio::time::sleep(self.shared.jitter(full).min(self.remaining())).await;
                full = TOKEN_PAUSE_MAX.min(2 * full);
            }
        }
        self.check()
    }

    /// # Errors
    /// [`Error::Unavailable`] at the deadline; [`Error::InvalidInput`] if the client's configuration is invalid.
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

    /// Returns the error for a raw write that may have been executed.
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
    async fn backoff_is_bounded_and_stops_at_the_deadline() {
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
    async fn a_closed_connection_does_not_hide_a_certificate_alert() {
        let mut budget = Budget::new("test", Duration::from_secs(60), &Shared::new(7, None));
        budget.note_unreachable("received fatal alert: CertificateRequired");
        budget.note_unreachable("connection closed");
        assert!(budget.last().contains("CertificateRequired"));
        budget.note("no leader");
        assert_eq!(budget.last(), "no leader");
    }

    #[tokio::test(start_paused = true)]
    async fn authentication_errors_stop_retries_but_keys_with_the_same_text_do_not() {
        let mut budget = Budget::new("test", Duration::from_secs(60), &Shared::new(7, None));
        for key in ["this node has to know who asks", "[unauthenticated] x", "received fatal alert: AccessDenied"] {
            budget.note(format!("key {key} is locked by transaction 5"));
            budget.back_off(Wait::Lock, Duration::ZERO).await.unwrap();
        }
        budget.note_unreachable("placement: [unauthenticated] blah");
        let error = budget.back_off(Wait::Oracle, Duration::ZERO).await.unwrap_err();
        assert_eq!(error.to_string(), "authentication failed: placement: blah");
    }

    #[tokio::test(start_paused = true)]
    async fn an_empty_bucket_delays_neither_other_stores_nor_exempt_operations() {
        for (store_id, is_exempt, is_delayed) in [(1, false, true), (2, false, false), (1, true, false)] {
            let shared = Shared::new(7, None);
            let mut budget = Budget::new("test", Duration::from_secs(60), &shared);
            budget.note_store(store_id);
            if is_exempt {
                budget.exempt_from_tokens();
            }
            budget.back_off(Wait::Busy, Duration::ZERO).await.unwrap();
            while shared.retry_tokens.take(1) {}
            // A pause of zero leaves no time for a refill.
            let retry = budget.pause(Wait::Busy, Duration::ZERO, Duration::ZERO);
            assert_eq!(futures_util::future::poll_immediate(retry).await.is_none(), is_delayed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_retry_of_a_moved_region_is_immediate() {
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

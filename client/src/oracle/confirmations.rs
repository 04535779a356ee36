//! Tracks which commits may be acknowledged under semi-synchronous replication. Each client and store caches the
//! timestamp up to which commits may be acknowledged, and requests later ones from placement. Waiting commits share one
//! request.
//!
//! In asynchronous mode the timestamp is a lease. It is [`MODE_LEASE_MS`] ahead of the cluster's clock and is renewed
//! before it expires, so commits do not wait. A client or store that misses a change of mode cannot acknowledge a
//! commit beyond its last lease.

use std::fmt;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_percolator::Timestamp;
use nokv_proto::errors::ErrorCode;
use nokv_proto::nokvpb::confirmation_request::Wait;
use nokv_proto::nokvpb::{ConfirmationRequest, ConfirmationResponse};
use tokio::runtime::{self, Handle};
use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard, watch};
use tokio::task;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::OracleError;

/// How far a lease of the asynchronous mode lies ahead of the cluster's clock. Part of the protocol.
pub const MODE_LEASE_MS: u64 = 3_000;
/// How long a commit waits if the semi-synchronous timeout is not known.
const UNKNOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a request to placement, which may delay its response by up to a second.
const REQUEST_MAX: Duration = Duration::from_secs(3);
/// How long [`Confirmations::is_required`] waits for placement.
const MODE_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long [`Confirmations::is_required`] trusts a response that reported semi-synchronous mode.
const REQUIRED_FOR: Duration = Duration::from_secs(1);
/// The backoff after a failed request.
const PAUSE: Duration = Duration::from_millis(50);

/// Placement, as the source of confirmations.
pub trait ConfirmationSource: Send + Sync + 'static {
    /// Sends one request, without retries.
    fn ask(&self, request: ConfirmationRequest) -> BoxFuture<'_, Result<ConfirmationResponse, OracleError>>;
}

/// The confirmation state of one client or store. Clones share the state.
#[derive(Clone)]
pub struct Confirmations {
    source: Arc<dyn ConfirmationSource>,
    known: watch::Sender<Known>,
    /// Held during a request, so that responses are applied in order.
    turn: Arc<Mutex<()>>,
    renewal: Arc<parking_lot::Mutex<Option<Renewal>>>,
}

/// A renewal of the lease in the background. The task does not own its turn, because its runtime may become idle. A
/// caller in another runtime takes the turn away, and the task then discards its response.
struct Renewal {
    runtime: runtime::Id,
    task: task::Id,
    _turn: OwnedMutexGuard<()>,
}

#[derive(Clone, Debug, Default)]
struct Known {
    /// Commits above `promoted` and up to `acknowledge` may be acknowledged.
    promoted: Timestamp,
    acknowledge: Timestamp,
    /// The semi-synchronous timeout and the time of the last response, if that response reported semi-synchronous mode.
    required: Option<(Duration, Instant)>,
    /// True if the last response came from a cluster that has a standby.
    has_standby: bool,
    /// Why the last request failed.
    failure: Option<String>,
}

/// The error for a transaction that is committed but must not be acknowledged. Its message starts with its error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unconfirmed {
    commit_ts: Timestamp,
    reason: String,
}

impl Unconfirmed {
    /// Creates the error. `reason` completes the sentence "the transaction is committed at T, but".
    pub fn new(commit_ts: Timestamp, reason: impl Into<String>) -> Self {
        Self { commit_ts, reason: reason.into() }
    }
}

impl Known {
    fn outcome(&self, commit_ts: Timestamp) -> Option<Result<(), Unconfirmed>> {
        if commit_ts <= self.promoted {
            let reason = "the cluster has been a standby since, and may have discarded it";
            return Some(Err(Unconfirmed::new(commit_ts, reason)));
        }
        (commit_ts <= self.acknowledge).then_some(Ok(()))
    }

    fn is_required(&self, now: Timestamp) -> Option<bool> {
        match self.required {
            Some((_, since)) => (since.elapsed() < REQUIRED_FOR).then_some(true),
            None => (now <= self.acknowledge).then_some(false),
        }
    }

    fn take(&mut self, response: &ConfirmationResponse) {
        if response.promoted_ts > self.promoted.0 {
            (self.promoted, self.acknowledge) = (Timestamp(response.promoted_ts), Timestamp::ZERO);
        }
        self.acknowledge = self.acknowledge.max(Timestamp(response.acknowledge_ts));
        self.required = response.required.then(|| (Duration::from_millis(response.timeout_ms), Instant::now()));
        self.has_standby = response.has_standby;
        self.failure = None;
    }

    fn timed_out(&self, commit_ts: Timestamp, waited: Duration) -> Unconfirmed {
        let ms = waited.as_millis();
        let failure = self.failure.as_ref().map(|failure| format!(" ({failure})")).unwrap_or_default();
        let reason = match self.required {
            Some(_) => format!("the standby did not confirm it within {ms} ms{failure}"),
            None => format!("placement did not say within {ms} ms whether a standby must confirm it{failure}"),
        };
        Unconfirmed::new(commit_ts, reason)
    }
}

impl Confirmations {
    /// Creates an empty state. No request is sent yet.
    pub fn new(source: Arc<dyn ConfirmationSource>) -> Self {
        Self { source, known: watch::Sender::default(), turn: Arc::default(), renewal: Arc::default() }
    }

    /// Renews the lease in the background if less than half of it is left at `now`. Call this when a commit begins.
    pub fn prepare(&self, now: Timestamp) {
        let is_due = {
            let known = self.known.borrow();
            known.required.is_none() && known.acknowledge < now.later(MODE_LEASE_MS / 2)
        };
        if is_due && let Ok(turn) = self.turn.clone().try_lock_owned() {
            let mut renewal = self.renewal.lock();
            let task = tokio::spawn(self.clone().renew()).id();
            *renewal = Some(Renewal { runtime: Handle::current().id(), task, _turn: turn });
        }
    }

    async fn renew(self) {
        let is_own = |renewal: &Renewal| renewal.task == task::id();
        let response = self.send(self.request(Wait::None)).await;
        let has_failed = self.renewal.lock().as_ref().is_some_and(|it| is_own(it) && self.record(response).is_none());
        if has_failed {
            sleep(PAUSE).await;
        }
        self.renewal.lock().take_if(|renewal| is_own(renewal));
    }

    async fn take_turn(&self) -> MutexGuard<'_, ()> {
        self.renewal.lock().take_if(|renewal| renewal.runtime != Handle::current().id());
        self.turn.lock().await
    }

    /// Returns whether a commit at about `now` will wait for the standby, or `None` if placement does not respond in
    /// time.
    pub async fn is_required(&self, now: Timestamp) -> Option<bool> {
        let known = || self.known.borrow().is_required(now);
        if let Some(is_required) = known() {
            return Some(is_required);
        }
        let asked = async {
            let _turn = self.take_turn().await;
            match known() {
                None => self.ask(Wait::None).await,
                known => known,
            }
        };
        Box::pin(timeout(MODE_WAIT_MAX, asked)).await.ok().flatten()
    }

    /// Returns whether a commit at about `now` will be replicated in either mode, or `None` if placement does not
    /// respond in time.
    pub async fn is_replicated(&self, now: Timestamp) -> Option<bool> {
        Some(self.is_required(now).await? || self.known.borrow().has_standby)
    }

    /// Requests the mode and a new lease from placement, unless a request is in flight. Stores use this method.
    #[doc(hidden)]
    pub async fn refresh(&self) {
        self.refresh_with(ConfirmationRequest::default()).await;
    }

    /// Like [`Self::refresh`], but requests a lease only if none was received yet.
    #[doc(hidden)]
    pub async fn refresh_mode(&self) {
        let without_lease = !self.known.borrow().acknowledge.is_zero();
        self.refresh_with(ConfirmationRequest { without_lease, ..ConfirmationRequest::default() }).await;
    }

    async fn refresh_with(&self, request: ConfirmationRequest) {
        // The mutex is not held during this request, so that a hung request cannot delay commits.
        let changes = self.known.subscribe();
        let is_idle = self.turn.try_lock().is_ok();
        if is_idle
            && let Ok(response) = self.send(request).await
            && let Ok(_turn) = self.turn.try_lock()
            && matches!(changes.has_changed(), Ok(false))
        {
            self.known.send_modify(|known| known.take(&response));
        }
    }

    /// True if placement's last response reported that commits must wait for the standby.
    #[doc(hidden)]
    pub fn was_required(&self) -> bool {
        self.known.borrow().required.is_some()
    }

    /// True if placement's last response reported that the cluster has a standby.
    #[doc(hidden)]
    pub fn had_standby(&self) -> bool {
        self.known.borrow().has_standby
    }

    /// True if a commit at `commit_ts` may be acknowledged without waiting.
    pub fn covers(&self, commit_ts: Timestamp) -> bool {
        matches!(self.known.borrow().outcome(commit_ts), Some(Ok(())))
    }

    pub(crate) fn precedes_promotion(&self, commit_ts: Timestamp) -> bool {
        commit_ts <= self.known.borrow().promoted
    }

    /// Waits until a finished commit may be acknowledged. The timeout is the semi-synchronous timeout, clamped to
    /// `limits`.
    ///
    /// # Errors
    /// [`Unconfirmed`].
    pub async fn wait(&self, commit_ts: Timestamp, limits: RangeInclusive<Duration>) -> Result<(), Unconfirmed> {
        let (began, mut changes) = (Instant::now(), self.known.subscribe());
        let mut asking = pin!(self.ask_until_known(commit_ts));
        loop {
            let patience = {
                let known = changes.borrow_and_update();
                if let Some(outcome) = known.outcome(commit_ts) {
                    return outcome;
                }
                let timeout = known.required.map_or(UNKNOWN_TIMEOUT, |(timeout, _)| timeout);
                timeout.max(*limits.start()).min(*limits.end())
            };
            tokio::select! {
                biased;
                outcome = &mut asking => return outcome,
                _ = changes.changed() => {}
                () = sleep_until(began + patience) => return Err(self.known.borrow().timed_out(commit_ts, patience)),
            }
        }
    }

    /// Waits up to a second until some commit in the cluster is waiting for the standby. Stores use this method.
    ///
    /// # Errors
    /// Placement did not respond.
    pub async fn watch_demand(&self) -> Result<ConfirmationResponse, OracleError> {
        self.send(ConfirmationRequest { wait: Wait::Demand.into(), ..ConfirmationRequest::default() }).await
    }

    async fn ask_until_known(&self, commit_ts: Timestamp) -> Result<(), Unconfirmed> {
        let outcome = || self.known.borrow().outcome(commit_ts);
        loop {
            let _turn = self.take_turn().await;
            if let Some(outcome) = outcome() {
                return outcome;
            }
            // In asynchronous mode, succeed even beyond the lease: the application may have supplied any timestamp.
            if self.ask(Wait::Progress).await == Some(false) {
                return outcome().unwrap_or(Ok(()));
            }
        }
    }

    /// Sends one request and returns whether commits must wait for the standby. The caller must hold the mutex.
    async fn ask(&self, wait: Wait) -> Option<bool> {
        let is_required = self.record(self.send(self.request(wait)).await);
        if is_required.is_none() {
            sleep(PAUSE).await;
        }
        is_required
    }

    fn request(&self, wait: Wait) -> ConfirmationRequest {
        ConfirmationRequest { wait: wait.into(), known_ts: self.known.borrow().acknowledge.0, without_lease: false }
    }

    fn record(&self, response: Result<ConfirmationResponse, OracleError>) -> Option<bool> {
        match response {
            Ok(response) => {
                self.known.send_modify(|known| known.take(&response));
                Some(response.required)
            }
            Err(OracleError::Unavailable(failure) | OracleError::Protocol(failure)) => {
                self.known.send_modify(|known| known.failure = Some(failure));
                None
            }
        }
    }

    async fn send(&self, request: ConfirmationRequest) -> Result<ConfirmationResponse, OracleError> {
        let late = |_| OracleError::Unavailable("placement: request timed out".to_owned());
        timeout(REQUEST_MAX, self.source.ask(request)).await.map_err(late)?
    }
}

impl fmt::Display for Unconfirmed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (code, Self { commit_ts: Timestamp(at), reason }) = (ErrorCode::Unconfirmed, self);
        write!(f, "[{code} commit_ts={at}] the transaction is committed at {at}, but {reason}")
    }
}

impl std::error::Error for Unconfirmed {}

impl fmt::Debug for Confirmations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Confirmations").field(&*self.known.borrow()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Asynchronous;

    impl ConfirmationSource for Asynchronous {
        fn ask(&self, _: ConfirmationRequest) -> BoxFuture<'_, Result<ConfirmationResponse, OracleError>> {
            Box::pin(std::future::ready(Ok(ConfirmationResponse::default())))
        }
    }

    #[test]
    fn a_renewal_in_an_idle_runtime_does_not_block_commits_in_another_runtime() {
        let new = || runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let (confirmations, idle) = (Confirmations::new(Arc::new(Asynchronous)), new());
        idle.block_on(async { confirmations.prepare(Timestamp(5)) });
        assert_eq!(new().block_on(confirmations.wait(Timestamp(6), Duration::ZERO..=UNKNOWN_TIMEOUT)), Ok(()));
    }
}

//! Which commits may be acknowledged in semi-synchronous replication. Clients and stores each keep one timestamp for
//! that, and ask placement for a later one, one request at a time however many commits wait.
//!
//! In the asynchronous mode the timestamp is a lease: it lies [`MODE_LEASE_MS`] ahead of the cluster's clock, and is
//! renewed before it is reached. So a commit waits for nothing, and whoever misses a change of the mode cannot
//! acknowledge a commit above the leases that were granted before it.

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
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::OracleError;

/// How far a lease of the asynchronous mode lies ahead of the cluster's clock. Part of the protocol.
pub const MODE_LEASE_MS: u64 = 3_000;
/// How long a commit waits while no timeout of the semi-synchronous mode is known.
const UNKNOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a request, which placement may hold for a second.
const REQUEST_MAX: Duration = Duration::from_secs(3);
/// How long [`Confirmations::is_required`] waits for placement.
const MODE_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long it relies on a response that names the semi-synchronous mode.
const REQUIRED_FOR: Duration = Duration::from_secs(1);
/// The pause after a failed request.
const PAUSE: Duration = Duration::from_millis(50);

/// Placement, as the source of confirmations.
pub trait ConfirmationSource: Send + Sync + 'static {
    /// Makes one attempt.
    fn ask(&self, request: ConfirmationRequest) -> BoxFuture<'_, Result<ConfirmationResponse, OracleError>>;
}

/// What one client or store knows of confirmations. Clones share it.
#[derive(Clone)]
pub struct Confirmations {
    source: Arc<dyn ConfirmationSource>,
    known: watch::Sender<Known>,
    /// Locked during a request, so that responses are taken in order.
    turn: Arc<Mutex<()>>,
}

#[derive(Clone, Debug, Default)]
struct Known {
    /// Commits above `promoted` and up to `acknowledge` may be acknowledged.
    promoted: Timestamp,
    acknowledge: Timestamp,
    /// If the last response named the semi-synchronous mode: its timeout, and when it came.
    required: Option<(Duration, Instant)>,
    /// The last response came from a primary.
    has_standby: bool,
    /// Why the last request failed.
    failure: Option<String>,
}

/// A transaction is committed, but must not be acknowledged. It is displayed with the tag of its error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unconfirmed {
    commit_ts: Timestamp,
    reason: String,
}

impl Unconfirmed {
    /// `reason` continues the words "committed at T, but".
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
    /// Nothing is known yet.
    pub fn new(source: Arc<dyn ConfirmationSource>) -> Self {
        Self { source, known: watch::Sender::default(), turn: Arc::default() }
    }

    /// Renews the lease in the background if less than half of it is left at `now`. For the start of a commit.
    pub fn prepare(&self, now: Timestamp) {
        let is_due = {
            let known = self.known.borrow();
            known.required.is_none() && known.acknowledge < now.later(MODE_LEASE_MS / 2)
        };
        if is_due && let Ok(turn) = self.turn.clone().try_lock_owned() {
            let this = self.clone();
            tokio::spawn(async move {
                this.ask(Wait::None).await;
                drop(turn);
            });
        }
    }

    /// Whether a commit at about `now` will wait for the standby; `None` if placement does not say so in time.
    pub async fn is_required(&self, now: Timestamp) -> Option<bool> {
        let known = || self.known.borrow().is_required(now);
        if let Some(is_required) = known() {
            return Some(is_required);
        }
        let asked = async {
            let _turn = self.turn.lock().await;
            match known() {
                None => self.ask(Wait::None).await,
                known => known,
            }
        };
        Box::pin(timeout(MODE_WAIT_MAX, asked)).await.ok().flatten()
    }

    /// Whether a commit at about `now` is to be replicated, in either mode; `None` as for [`Self::is_required`].
    pub async fn is_replicated(&self, now: Timestamp) -> Option<bool> {
        Some(self.is_required(now).await? || self.known.borrow().has_standby)
    }

    /// Asks placement for the mode and a new lease, unless a request is in progress. For stores.
    #[doc(hidden)]
    pub async fn refresh(&self) {
        // Not in a turn of its own: a request that hangs must not delay those of commits.
        let changes = self.known.subscribe();
        let request = ConfirmationRequest { wait: Wait::None.into(), known_ts: 0 };
        let is_idle = self.turn.try_lock().is_ok();
        if is_idle
            && let Ok(response) = self.send(request).await
            && let Ok(_turn) = self.turn.try_lock()
            && matches!(changes.has_changed(), Ok(false))
        {
            self.known.send_modify(|known| known.take(&response));
        }
    }

    /// True if placement's last response said that commits wait.
    #[doc(hidden)]
    pub fn was_required(&self) -> bool {
        self.known.borrow().required.is_some()
    }

    /// True if placement's last response came from a primary.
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

    /// Waits until a complete commit may be acknowledged: for the timeout of the mode, but within `limits`.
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

    /// Waits up to a second for any commit of the cluster to wait for the standby. For stores.
    ///
    /// # Errors
    /// Placement did not respond.
    pub async fn watch_demand(&self) -> Result<ConfirmationResponse, OracleError> {
        self.send(ConfirmationRequest { wait: Wait::Demand.into(), known_ts: 0 }).await
    }

    async fn ask_until_known(&self, commit_ts: Timestamp) -> Result<(), Unconfirmed> {
        let outcome = || self.known.borrow().outcome(commit_ts);
        loop {
            let _turn = self.turn.lock().await;
            if let Some(outcome) = outcome() {
                return outcome;
            }
            // A timestamp that the program made up may lie beyond every lease.
            if self.ask(Wait::Progress).await == Some(false) {
                return outcome().unwrap_or(Ok(()));
            }
        }
    }

    /// One request, in the caller's turn. Returns whether commits wait for the standby.
    async fn ask(&self, wait: Wait) -> Option<bool> {
        let known_ts = self.known.borrow().acknowledge.0;
        match self.send(ConfirmationRequest { wait: wait.into(), known_ts }).await {
            Ok(response) => {
                self.known.send_modify(|known| known.take(&response));
                Some(response.required)
            }
            Err(OracleError::Unavailable(failure) | OracleError::Protocol(failure)) => {
                self.known.send_modify(|known| known.failure = Some(failure));
                sleep(PAUSE).await;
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

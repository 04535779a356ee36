//! A store's requests to the timestamp oracle (TSO). Each response updates the estimate of the cluster's clock, and
//! serves as the read timestamp of the reads at [`Timestamp::MAX`] that preceded the request; see `rounds.rs`. During
//! the backoff after a failure, requests fail immediately.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::TimestampOracle;
use nokv_percolator::Timestamp;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::clock::ClusterClock;
use super::rounds::{Round, Rounds};

/// The timeout of a request. After a timeout, a one-phase or async prewrite falls back to two-phase commit.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The backoff after a failure. It is short, because a new region leader needs a timestamp before it can serve some
/// prewrites, and not every client retries them.
pub(super) const BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct Oracle {
    /// `None` if the store has no oracle, and clients generate all timestamps.
    pub(super) source: Option<Arc<dyn TimestampOracle>>,
    /// The end of the backoff, if the last request has failed.
    retry_at: Mutex<Option<Instant>>,
    pub(super) clock: ClusterClock,
    pub(super) rounds: Rounds,
    /// Held while timestamps are allocated for blind writes (one-phase commits that have read nothing), so that the
    /// waiting writes share one request.
    pub(super) blind_writes: tokio::sync::Mutex<()>,
}

impl Oracle {
    pub(super) fn new(source: Option<Arc<dyn TimestampOracle>>) -> Self {
        let (clock, rounds, blind_writes) = (ClusterClock::new(), Rounds::default(), tokio::sync::Mutex::default());
        Self { source, retry_at: Mutex::default(), clock, rounds, blind_writes }
    }

    /// True if the last request has failed.
    pub(super) fn is_unavailable(&self) -> bool {
        self.retry_at.lock().is_some()
    }

    /// Allocates `count` timestamps and returns the last. Returns `None` on a failure, and during the backoff.
    pub(super) async fn allocate(&self, count: u32) -> Option<Timestamp> {
        self.source.as_ref()?;
        let now = Instant::now();
        if let Some(retry_at) = self.retry_at.lock().as_mut() {
            if now < *retry_at {
                return None;
            }
            // Only one caller at a time probes an oracle that has failed.
            *retry_at = now + REQUEST_TIMEOUT;
        }
        let last = self.request(count).await;
        *self.retry_at.lock() = last.is_none().then(|| Instant::now() + BACKOFF);
        last
    }

    /// Like [`Oracle::allocate`], but calls the oracle even during a backoff, and starts no backoff on failure.
    pub(super) async fn request(&self, count: u32) -> Option<Timestamp> {
        let (source, sent_at, round) = (self.source.as_ref()?, Instant::now(), self.rounds.end());
        let first = timeout(REQUEST_TIMEOUT, source.timestamps(count)).await.ok()?.ok()?;
        let last = Timestamp(first.0 + u64::from(count - 1));
        self.clock.observe(last, sent_at);
        self.rounds.record(round, first);
        Some(last)
    }

    /// A timestamp allocated after all reads of the given [`Round`] began. Calls the oracle only if none is known yet.
    pub(super) async fn timestamp_after(&self, round: Round) -> Option<Timestamp> {
        match self.rounds.timestamp_after(round) {
            None => Box::pin(self.allocate(1)).await,
            known => known,
        }
    }
}

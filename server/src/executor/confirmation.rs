//! Semi-synchronous replication on a store: responses to commits are held for clients that do not wait for the standby
//! themselves, and resolved timestamps advance quickly while any commit of the cluster waits.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use nokv_client::{Confirmations, Unconfirmed};
use nokv_engine::Engine;
use nokv_engine::failpoint::{self, ANSWER_UNCONFIRMED};
use nokv_percolator::Timestamp;
use nokv_proto::version::Feature;
use nokv_raftstore::RegionError;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Executor;

/// Responses that may be held. At half as many, new transactions are refused.
pub(super) const HELD_MAX: usize = 8_192;
/// How long a store hurries after placement has said that a commit waits. It asks again after half of that.
const HURRY_FOR: Duration = Duration::from_millis(100);
/// The pause while there is nothing to watch, and after an error.
const PAUSE: Duration = Duration::from_millis(250);

/// A store's state of semi-synchronous replication.
#[derive(Debug, Default)]
pub(super) struct SemiSync {
    /// `None` without placement.
    confirmations: Option<Confirmations>,
    held: AtomicUsize,
    unconfirmed: AtomicU64,
    /// The mode, as of the last response to [`Executor::watch_waiting_commits`].
    is_on: AtomicBool,
    hurry_until: Mutex<Option<Instant>>,
}

/// Counts a held response.
struct Held<'a>(&'a AtomicUsize);

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl SemiSync {
    pub(super) fn new(confirmations: Option<Confirmations>) -> Self {
        Self { confirmations, ..Self::default() }
    }
}

impl<E: Engine> Executor<E> {
    /// The responses that wait for the standby now, and the number of waits that have ended without a confirmation.
    pub fn held_commits(&self) -> (usize, u64) {
        (self.semi_sync.held.load(Ordering::Relaxed), self.semi_sync.unconfirmed.load(Ordering::Relaxed))
    }

    /// Admits a prewrite, at about `now`, whose commit this store may have to hold.
    pub(crate) fn admit_to_hold(&self, now: Timestamp) -> Result<(), RegionError> {
        if self.semi_sync.held.load(Ordering::Relaxed) >= HELD_MAX / 2 {
            let reason = "too many commits are waiting for the standby".to_owned();
            return Err(RegionError::ServerIsBusy { reason, backoff_ms: 100 });
        }
        self.semi_sync.confirmations.iter().for_each(|confirmations| confirmations.prepare(now));
        Ok(())
    }

    /// Whether a commit at about `now` waits for the standby; `None` if placement does not say.
    pub(crate) async fn awaits_standby(&self, now: Timestamp) -> Option<bool> {
        match &self.semi_sync.confirmations {
            Some(confirmations) => confirmations.is_required(now).await,
            None => Some(false),
        }
    }

    /// Whether a commit at about `now` is sent to a standby; `None` if placement does not say.
    pub(super) async fn is_replicated(&self, now: Timestamp) -> Option<bool> {
        match &self.semi_sync.confirmations {
            Some(confirmations) => confirmations.is_replicated(now).await,
            None => Some(false),
        }
    }

    /// Whether the cluster has a standby. It asks at a new timestamp, because an old lease covers an old one.
    pub(crate) async fn has_standby(&self) -> Option<bool> {
        let Some(confirmations) = &self.semi_sync.confirmations else { return Some(false) };
        confirmations.is_replicated(self.max_ts_sync.timestamp().await?).await
    }

    /// Waits until a complete commit may be acknowledged: for the timeout of the mode, or `at_least`.
    pub(crate) async fn hold_commit(&self, commit_ts: Timestamp, at_least: Duration) -> Result<(), Unconfirmed> {
        let SemiSync { confirmations: Some(confirmations), held, unconfirmed, .. } = &*self.semi_sync else {
            return Ok(());
        };
        if confirmations.covers(commit_ts) || failpoint::is_on(ANSWER_UNCONFIRMED) {
            return Ok(());
        }
        let (others, counted) = (held.fetch_add(1, Ordering::Relaxed), Held(held));
        let outcome = if others < HELD_MAX {
            Box::pin(confirmations.wait(commit_ts, at_least..=Duration::MAX)).await
        } else {
            // Uncounted, it slows its client down like any other request.
            drop(counted);
            sleep(at_least).await;
            Err(Unconfirmed::new(commit_ts, "too many commits are waiting for the standby to confirm them"))
        };
        unconfirmed.fetch_add(outcome.is_err().into(), Ordering::Relaxed);
        outcome
    }

    /// True if the mode is semi-synchronous, as far as a store with change feeds knows.
    pub(crate) fn is_semi_synchronous(&self) -> bool {
        self.semi_sync.is_on.load(Ordering::Relaxed)
    }

    /// True while a commit of the cluster waits for the standby, and so for the resolved timestamps of all regions.
    pub(crate) fn is_hurried(&self) -> bool {
        self.semi_sync.hurry_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Asks placement whether commits wait, as long as this store resolves timestamps. Returns if it has no placement.
    pub(crate) async fn watch_waiting_commits(&self) {
        let Some(confirmations) = &self.semi_sync.confirmations else { return };
        loop {
            let is_needed =
                self.resolved.is_wanted() && self.raftstore.cluster_version().require(Feature::Standby).is_ok();
            let response = if is_needed { confirmations.watch_demand().await.ok() } else { None };
            self.semi_sync.is_on.store(response.as_ref().is_some_and(|it| it.required), Ordering::Relaxed);
            match response {
                None => sleep(PAUSE).await,
                Some(response) if response.awaited => {
                    let was_hurried = self.is_hurried();
                    *self.semi_sync.hurry_until.lock() = Some(Instant::now() + HURRY_FOR);
                    if !was_hurried {
                        self.resolved_ts_awaited().notify_one();
                    }
                    sleep(HURRY_FOR / 2).await;
                }
                // Placement has held the request for a second.
                Some(_) => {}
            }
        }
    }
}

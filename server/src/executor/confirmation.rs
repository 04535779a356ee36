//! Semi-synchronous replication on a store: responses to commits are held for clients that do not wait for the standby
//! themselves, and resolved timestamps advance quickly while any commit of the cluster waits.
//!
//! A region without a standby mark has no standby to wait for, so its commits need no word from placement. Its leader
//! marks it when it learns of the semi-synchronous mode, and resolves no timestamp of that mode before. The change of
//! the mode waits for resolved timestamps, and so for all marks.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nokv_client::{Confirmations, Unconfirmed};
use nokv_engine::failpoint::{self, ANSWER_UNCONFIRMED};
use nokv_engine::{Engine, WriteBatch};
use nokv_percolator::{BatchRollback, Holders, Key, KeyError, LockKind, Reply, Timestamp};
use nokv_proto::kvrpcpb::Context;
use nokv_proto::version::Feature;
use nokv_raftstore::marks::{Instruction, Step};
use nokv_raftstore::{RegionError, RequestContext};
use nokv_transport::RegionId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{Authorized, ExecuteError, Executor};

/// Responses that may be held. At half as many, new transactions are refused.
pub(super) const HELD_MAX: usize = 8_192;
/// How long a store hurries after placement has said that a commit waits. It asks again after half of that.
const HURRY_FOR: Duration = Duration::from_millis(100);
/// The pause while there is nothing to watch, and after an error.
const PAUSE: Duration = Duration::from_millis(250);
/// How often a store asks for the mode, which renews its lease.
const MODE_EVERY: Duration = Duration::from_secs(1);
/// The epoch of the mark that a leader sets. A primary's record has at least this one, and closes regions at a higher.
const FIRST_EPOCH: u64 = 1;
/// Regions that are marked side by side.
const MARKS_AT_ONCE: usize = 64;
/// client-go gives a request up 10 s after its `max_execution_duration_ms`. It reports an undetermined result only
/// then: it retries a region error until it reports a failure. So its response is held for this much longer.
const BEYOND_CLIENT_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest that a request can make its response be held.
const HOLD_MAX: Duration = Duration::from_secs(60);

/// The store's duty to wait for the standby on behalf of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StandbyWait {
    at_least: Duration,
}

impl StandbyWait {
    /// `None` if the client waits itself.
    pub(crate) fn of(context: Option<&Context>) -> Option<Self> {
        let context = context.filter(|context| !context.nokv_awaits_standby)?;
        let at_least = match context.max_execution_duration_ms {
            0 => Duration::ZERO,
            ms => Duration::from_millis(ms).saturating_add(BEYOND_CLIENT_TIMEOUT).min(HOLD_MAX),
        };
        Some(Self { at_least })
    }
}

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

impl<E: Engine> Authorized<'_, E> {
    /// Holds a reply that reports a commit at `commit_ts`, if the caller does not wait for the standby itself. The
    /// error has the code `unconfirmed`, and is sent as a gRPC status.
    pub(super) async fn await_standby(&self, region: RegionId, commit_ts: Timestamp) -> Result<(), RegionError> {
        let Some(StandbyWait { at_least }) = self.wait_in(region, commit_ts) else { return Ok(()) };
        let held = Box::pin(self.hold_commit(commit_ts, at_least)).await;
        held.map_err(|unconfirmed| RegionError::ServerIsBusy { reason: unconfirmed.to_string(), backoff_ms: 0 })
    }

    /// Admits a prewrite at about `now`, and returns whether it may commit in the way that it asks for. The locks of an
    /// async commit stay until all its prewrites are answered, and would keep the standby from confirming it.
    pub(super) async fn admit_beside_standby(
        &self,
        region: RegionId,
        now: Timestamp,
        is_async: bool,
    ) -> Result<bool, RegionError> {
        let Some((_, confirmations)) = self.wait_in(region, now).zip(self.semi_sync.confirmations.as_ref()) else {
            return Ok(true);
        };
        self.admit_to_hold(now)?;
        Ok(!is_async || Box::pin(confirmations.is_required(now)).await == Some(false))
    }

    /// Serves a client's rollback. client-rust takes an unconfirmed commit for a failed one, and then rolls back in all
    /// regions at once. So where commits are held, the locks of a committed primary stay.
    pub(crate) async fn roll_back_uncommitted(
        &self,
        context: &RequestContext,
        command: &BatchRollback,
    ) -> Result<Reply<()>, ExecuteError> {
        // The mark stays if the mode has changed since the commit.
        let holds_commits = self.wait_in(context.region_id, command.start_ts).is_some()
            || self.standby_wait.is_some() && self.is_marked(context.region_id);
        if holds_commits
            && let Some(key) = Box::pin(self.primary_elsewhere(context, command)).await?
            && let Ok(commit_ts) = Box::pin(self.commit_ts_at(command.start_ts, key.clone())).await?
        {
            return Ok(Err(KeyError::Committed { start_ts: command.start_ts, commit_ts, key }));
        }
        self.write(context, command).await
    }

    /// The primary of the prewritten locks that `command` would remove, unless it is among them.
    async fn primary_elsewhere(
        &self,
        context: &RequestContext,
        command: &BatchRollback,
    ) -> Result<Option<Bytes>, ExecuteError> {
        let view = self.view(context, command.keys.iter().map(Key::as_encoded)).await?;
        if self.refuse_foreign(&view.view, command)?.is_some() {
            return Ok(None);
        }
        for key in &command.keys {
            let lock = self.checked(Holders::load(&view.view, key))?.take(command.start_ts);
            if let Some(lock) = lock.filter(|lock| lock.kind != LockKind::Pessimistic) {
                return Ok((!command.keys.contains(&Key::encode(&lock.primary))).then_some(lock.primary));
            }
        }
        Ok(None)
    }

    /// `None` if this store certainly need not hold a commit at `commit_ts`.
    fn wait_in(&self, region: RegionId, commit_ts: Timestamp) -> Option<StandbyWait> {
        let (wait, confirmations) = self.standby_wait.zip(self.semi_sync.confirmations.as_ref())?;
        // Leaders of release 0.3 set no marks, and a region that has left this store has taken its mark along.
        let may_have_standby = || {
            self.is_marked(region)
                || self.raftstore.region(region).is_none()
                || self.raftstore.cluster_version().require(Feature::LaterCommit).is_err()
        };
        (confirmations.was_required() || !confirmations.covers(commit_ts) && may_have_standby()).then_some(wait)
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

    /// True if the cluster had a standby when placement responded last.
    pub(super) fn has_standby(&self) -> bool {
        self.semi_sync.confirmations.as_ref().is_some_and(Confirmations::had_standby)
    }

    /// The same, but it asks placement if that has not responded since this store started.
    pub(super) async fn learns_of_standby(&self) -> bool {
        let Some(confirmations) = &self.semi_sync.confirmations else { return false };
        confirmations.is_replicated(Timestamp::ZERO.next()).await.unwrap_or_else(|| self.has_standby())
    }

    /// True if commits waited for that standby.
    pub(crate) fn awaits_standby(&self) -> bool {
        self.has_standby() && self.semi_sync.confirmations.as_ref().is_some_and(Confirmations::was_required)
    }

    pub(super) fn is_marked(&self, region: RegionId) -> bool {
        self.raftstore.standby_mark(region).epoch >= FIRST_EPOCH
    }

    /// True unless the mode at `ts` is known not to be the semi-synchronous one.
    pub(super) async fn needs_marks_at(&self, ts: Timestamp) -> bool {
        match &self.semi_sync.confirmations {
            Some(confirmations) => confirmations.was_required() || confirmations.is_required(ts).await != Some(false),
            None => false,
        }
    }

    /// Keeps the mode and the lease current, and marks the regions of a semi-synchronous primary. Returns if this store
    /// has no placement.
    pub(crate) async fn follow_mode(&self) {
        let Some(confirmations) = &self.semi_sync.confirmations else { return };
        loop {
            confirmations.refresh().await;
            if self.awaits_standby() {
                let mut unmarked = self.raftstore.leader_regions();
                unmarked.retain(|region| !self.is_marked(*region));
                // What fails is tried again in the next turn.
                let mark = |region| async move { drop(self.mark(region).await) };
                stream::iter(unmarked).for_each_concurrent(MARKS_AT_ONCE, mark).await;
            }
            sleep(MODE_EVERY).await;
        }
    }

    pub(super) async fn mark(&self, region_id: RegionId) -> Result<(), ExecuteError> {
        let view = self.view_for_step(&RequestContext { region_id, ..RequestContext::default() }).await?;
        self.replicate_step(&view, Instruction::of_standby(Step::MarkOpen, FIRST_EPOCH, 0), |_| WriteBatch::new()).await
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

//! The store's part of semi-synchronous replication; see `docs/design/copies.md`. The store *holds* (delays) the
//! response to a commit until the standby cluster confirms the commit, unless the client waits for the standby itself.
//! While any commit waits, stores advance their resolved timestamps more often, so that the standby confirms sooner.
//!
//! A region's *standby mark* stores its role in replication between clusters. A commit in a region without a mark is
//! acknowledged without asking placement for the replication mode. So a change to semi-synchronous mode must wait until
//! all regions have a mark. It does so by waiting for their resolved timestamps, which a leader in that mode advances
//! only after it has marked the region.
//!
//! Locks hold the change feed back, and TiKV's clients commit their secondary keys only after the response. So the feed
//! itself resolves a lock whose primary is already committed or rolled back. Async commit is declined for these
//! clients, because its locks could not be resolved before they expire. Held responses do not count against a stream's
//! requests in progress, because the commit that they wait for may be queued behind them.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nokv_client::{Confirmations, Unconfirmed};
use nokv_engine::Engine;
use nokv_engine::failpoint::{self, ANSWER_UNCONFIRMED};
use nokv_percolator::{BatchRollback, CommitBy, Holders, Key, KeyError, LockKind, Prewrite, Reply, Timestamp};
use nokv_proto::version::Feature;
use nokv_raftstore::marks::StandbyMark;
use nokv_raftstore::{RegionError, RequestContext};
use nokv_transport::RegionId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::write::reject_foreign_lock;
use super::{Authorized, ExecuteError, Executor, Rejection};

/// The maximum number of commit responses that wait for the standby. At half of this number, prewrites are rejected.
pub(super) const HELD_MAX: usize = 8_192;
/// How long resolved timestamps advance faster after placement reports a waiting commit. The store polls placement
/// again after half of this time.
const HURRY_FOR: Duration = Duration::from_millis(100);
/// The polling interval while no change feed runs, and the backoff after an error.
const PAUSE: Duration = Duration::from_millis(250);
/// How often a store fetches the replication mode. In asynchronous mode, the response can renew a lease under which the
/// store acknowledges commits without asking placement.
const MODE_EVERY: Duration = Duration::from_secs(1);
/// The epoch of the standby mark that a leader sets by itself, which leaves the region writable. Placement's
/// replication record has at least this epoch, and uses only higher epochs for the marks that stop writes.
const FIRST_EPOCH: u64 = 1;
/// The number of regions whose standby mark is set concurrently.
const MARKS_AT_ONCE: usize = 64;
/// How much longer than `max_execution_duration_ms` a response waits for the standby. The wait must outlast client-go's
/// timeout, which is 10 s beyond that duration, because client-go reports an undetermined result only after a timeout.
const BEYOND_CLIENT_TIMEOUT_MS: u64 = 15_000;
/// The upper limit on the wait that is derived from a request's `max_execution_duration_ms`.
const HOLD_MAX_MS: u32 = 60_000;

/// Indicates that the store must wait for the standby on behalf of a client.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StandbyWait {
    at_least_ms: u32,
}

impl StandbyWait {
    /// The wait for a request with this `max_execution_duration_ms`; 0 = the request has no deadline.
    pub(crate) fn new(duration_ms: u64) -> Self {
        let at_least_ms = if duration_ms == 0 { 0 } else { duration_ms.saturating_add(BEYOND_CLIENT_TIMEOUT_MS) };
        Self { at_least_ms: u32::try_from(at_least_ms).unwrap_or(u32::MAX).min(HOLD_MAX_MS) }
    }
}

#[derive(Debug, Default)]
pub(super) struct SemiSync {
    /// `None` without placement.
    confirmations: Option<Confirmations>,
    held: AtomicUsize,
    unconfirmed: AtomicU64,
    /// True if the mode was semi-synchronous in the last response to [`Executor::watch_waiting_commits`].
    is_on: AtomicBool,
    /// True if a request has checked the lease since the mode was fetched last.
    is_lease_used: AtomicBool,
    hurry_until: Mutex<Option<Instant>>,
}

/// Decrements [`SemiSync::held`] when it is dropped.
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
    /// Waits until the standby confirms the commit at `commit_ts`. Returns immediately if the response reports no
    /// commit, if no confirmation is needed, or if the client waits for the standby itself.
    pub(super) async fn hold_response(&self, region: RegionId, commit_ts: Option<Timestamp>) -> Result<(), Rejection> {
        let Some((commit_ts, wait)) = commit_ts.and_then(|ts| Some((ts, self.wait_in(region, ts)?))) else {
            return Ok(());
        };
        let at_least = Duration::from_millis(wait.at_least_ms.into());
        Box::pin(self.hold_commit(commit_ts, at_least)).await.map_err(Rejection::Unconfirmed)
    }

    /// Admits a prewrite whose commit may have to wait for the standby. Returns false if the prewrite must not use
    /// async commit. An async prewrite would wait for the standby while holding its locks, and the standby cannot
    /// confirm the transaction until those locks are gone.
    pub(super) async fn admit_beside_standby(&self, region: RegionId, command: &Prewrite) -> Result<bool, RegionError> {
        let now = command.start_ts.max(command.for_update_ts).max(command.min_commit_ts);
        let Some((_, confirmations)) = self.wait_in(region, now).zip(self.semi_sync.confirmations.as_ref()) else {
            return Ok(true);
        };
        self.admit_to_hold(now)?;
        let is_async = matches!(command.commit_by, CommitBy::Async { .. });
        Ok(!is_async || Box::pin(confirmations.is_required(now)).await == Some(false))
    }

    /// Serves a client's rollback. If commits may wait for the standby, first checks the primary key, and rejects the
    /// rollback of a committed transaction. client-rust takes an unconfirmed commit for a failure and rolls back in all
    /// regions concurrently, which would remove the secondary locks of a committed transaction.
    pub(crate) async fn roll_back_uncommitted(
        &self,
        context: &RequestContext,
        command: &BatchRollback,
    ) -> Result<Reply<()>, ExecuteError> {
        // The mode may have been semi-synchronous at the commit and have changed since. A region keeps its standby mark
        // after such a change, so check the primary key in every region that has a mark.
        let holds_commits = self.wait_in(context.region_id, command.start_ts).is_some()
            || self.request.standby_wait.is_some() && self.is_marked(context.region_id);
        if holds_commits
            && let Some(key) = Box::pin(self.primary_elsewhere(context, command)).await?
            && let Ok(commit_ts) = Box::pin(self.commit_ts_at(command.start_ts, key.clone())).await?
        {
            return Ok(Err(KeyError::Committed { start_ts: command.start_ts, commit_ts, key }));
        }
        self.write(context, command).await
    }

    /// Returns the primary key named by the prewrite locks that `command` would remove. Returns `None` if there are no
    /// such locks, or if `command` rolls back the primary key too.
    async fn primary_elsewhere(
        &self,
        context: &RequestContext,
        command: &BatchRollback,
    ) -> Result<Option<Bytes>, ExecuteError> {
        let view = self.view_of_locks(context, &command.keys).await?;
        if self.checked(reject_foreign_lock(self.caller.writable_keys(), &view.view, command))?.is_some() {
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

    /// How long a commit at `commit_ts` must wait for the standby; `None` if the store certainly need not wait.
    fn wait_in(&self, region: RegionId, commit_ts: Timestamp) -> Option<StandbyWait> {
        let (wait, confirmations) = self.request.standby_wait.zip(self.semi_sync.confirmations.as_ref())?;
        // The load keeps the cache line shared between the request threads.
        if !self.semi_sync.is_lease_used.load(Ordering::Relaxed) {
            self.semi_sync.is_lease_used.store(true, Ordering::Relaxed);
        }
        // A region that replicates to a standby normally has a standby mark. The mark cannot be relied on if the region
        // has left this store, or if the cluster may have leaders of release 0.3, which set no marks.
        let may_have_standby = || {
            self.is_marked(region)
                || self.raftstore.region(region).is_none()
                || self.raftstore.cluster_version().require(Feature::LaterCommit).is_err()
        };
        (confirmations.was_required() || !confirmations.covers(commit_ts) && may_have_standby()).then_some(wait)
    }
}

impl<E: Engine> Executor<E> {
    /// The number of responses that are waiting for the standby, and the number of waits that have ended unconfirmed.
    pub fn held_commits(&self) -> (usize, u64) {
        (self.semi_sync.held.load(Ordering::Relaxed), self.semi_sync.unconfirmed.load(Ordering::Relaxed))
    }

    /// Rejects a prewrite if too many responses are waiting for the standby. Otherwise refreshes the replication mode
    /// in the background if necessary, so that the commit does not have to wait for placement.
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

    /// Like [`Executor::has_standby`], but sends a request if placement has not responded since this store started.
    pub(super) async fn learns_of_standby(&self) -> bool {
        let Some(confirmations) = &self.semi_sync.confirmations else { return false };
        confirmations.is_replicated(Timestamp::ZERO.next()).await.unwrap_or_else(|| self.has_standby())
    }

    /// True if the replication mode was semi-synchronous when placement responded last.
    pub(crate) fn awaits_standby(&self) -> bool {
        self.has_standby() && self.semi_sync.confirmations.as_ref().is_some_and(Confirmations::was_required)
    }

    /// True if the mode at `ts` may be semi-synchronous. A region then needs a standby mark before it resolves `ts`.
    pub(super) async fn needs_marks_at(&self, ts: Timestamp) -> bool {
        match &self.semi_sync.confirmations {
            Some(confirmations) => confirmations.was_required() || confirmations.is_required(ts).await != Some(false),
            None => false,
        }
    }

    /// Fetches the replication mode from placement periodically. In semi-synchronous mode, also sets a standby mark on
    /// each region that this store leads and that has none. Runs forever, unless this store has no placement.
    pub(crate) async fn follow_mode(&self) {
        let Some(confirmations) = &self.semi_sync.confirmations else { return };
        loop {
            // A lease costs placement a timestamp, so an idle store without a standby lets its lease expire.
            if self.semi_sync.is_lease_used.swap(false, Ordering::Relaxed) || self.has_standby() {
                confirmations.refresh().await;
            } else {
                confirmations.refresh_mode().await;
            }
            if self.awaits_standby() {
                let mut unmarked = self.raftstore.leader_regions();
                unmarked.retain(|region| !self.is_marked(*region));
                // Errors are ignored, because the next iteration retries the regions that still have no mark.
                let mark = |region| async move { drop(self.mark(region).await) };
                stream::iter(unmarked).for_each_concurrent(MARKS_AT_ONCE, mark).await;
            }
            sleep(MODE_EVERY).await;
        }
    }

    pub(super) async fn mark(&self, region_id: RegionId) -> Result<(), ExecuteError> {
        self.set_mark(region_id, StandbyMark { epoch: FIRST_EPOCH, ..StandbyMark::default() }).await
    }

    /// Waits until a finished commit may be acknowledged. The timeout is the mode's timeout, or `at_least` if longer.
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
            // Too many responses are waiting. Delay the error without counting it in `held`. The request then counts
            // against its stream's limit on requests in flight, which slows the client down.
            drop(counted);
            sleep(at_least).await;
            Err(Unconfirmed::new(commit_ts, "too many commits are waiting for the standby to confirm them"))
        };
        unconfirmed.fetch_add(outcome.is_err().into(), Ordering::Relaxed);
        outcome
    }

    /// True if the mode is known to be semi-synchronous. Always false while this store computes no resolved timestamps.
    pub(crate) fn is_semi_synchronous(&self) -> bool {
        self.semi_sync.is_on.load(Ordering::Relaxed)
    }

    /// True if this store should advance its resolved timestamps more often, because some commit in the cluster is
    /// waiting for the standby. The standby confirms a commit only after all regions have resolved its timestamp.
    pub(crate) fn is_hurried(&self) -> bool {
        self.semi_sync.hurry_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Polls placement to learn whether any commit is waiting for the standby; see [`Executor::is_hurried`]. Polls only
    /// while this store computes resolved timestamps. Runs forever, unless this store has no placement.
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
                // No commit is waiting. Placement has already delayed this response by a second, so poll again at once.
                Some(_) => {}
            }
        }
    }
}

//! The GC safe point. Old versions and rollback records below the safe point may have been removed, so a read below it
//! is rejected, and so is a new write of a transaction that started below it.
//!
//! The safe point is checked *after* the view is taken, because versions are removed only after it has advanced.
//!
//! When a client raises the safe point, the store validates the value with placement, which knows the timestamps that
//! named snapshots and services still read. Without placement, the safe point only has to be in the past.

use futures_util::future::BoxFuture;
use nokv_engine::failpoint::{self, READ_BELOW_SAFE_POINT};
use nokv_engine::{Engine, ReadView};
use nokv_percolator::{Error as MvccError, KeyError, Reply, ScanLock, Timestamp};
use nokv_proto::kvrpcpb::IdleReplica;
use nokv_proto::metapb::Region;
use nokv_raftstore::{RegionError, RegionExt as _, RequestContext};

use super::admission::write_is_pending;
use super::{ExecuteError, Executor};
use crate::blocking;

/// A bug that the simulator can inject: an idle region is assumed to have no locks.
#[doc(hidden)]
pub const OVERLOOK_IDLE_LOCKS: &str = "overlook the locks of idle regions";

/// How far a safe point may be ahead of this machine's clock, if the store has no oracle.
const AHEAD_OF_CLOCK_MS_MAX: u64 = 60_000;

/// Decides for the whole cluster how far the safe point may advance.
pub trait SafePointKeeper: Send + Sync + 'static {
    /// Raises the cluster's safe point to `target`, unless a snapshot or a service needs older versions. Afterwards, no
    /// hold can be placed below `target`.
    fn agree(&self, target: Timestamp) -> BoxFuture<'_, Result<(), SafePointRefusal>>;
}

/// Why a new safe point is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SafePointRefusal {
    /// The safe point is in the future, so every read would be rejected. Specify an older safe point.
    #[error(
        "safe point {asked} is in the future; specify one that is not later than the start of any running transaction"
    )]
    Ahead {
        /// What was asked for.
        asked: Timestamp,
    },
    /// A named snapshot or a service needs older versions. Specify at most `held_at`, or remove the hold.
    #[error("safe point {asked} is blocked at {held_at} by a named snapshot or a service; see `nokv cluster status`")]
    Held {
        /// What was asked for.
        asked: Timestamp,
        /// The highest safe point that is allowed.
        held_at: Timestamp,
    },
    /// Placement or the oracle does not respond. Retry the request.
    #[error("cannot validate the new safe point: {0}")]
    NotKnown(String),
}

impl<E: Engine> Executor<E> {
    /// Raises the safe point of a region at a client's request, if the cluster agrees; see
    /// [`Executor::raise_safe_point`]. `clock_ms` is this machine's clock, which is used only if the store has neither
    /// placement nor an oracle.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn accept_safe_point(
        &self,
        context: &RequestContext,
        safe_point: Timestamp,
        clock_ms: u64,
    ) -> Result<Result<(), SafePointRefusal>, ExecuteError> {
        self.admit(context, [])?;
        if let Err(refusal) = self.agree_on_safe_point(safe_point, clock_ms).await {
            return Ok(Err(refusal));
        }
        self.raise_safe_point(context, safe_point).await.map(Ok)
    }

    /// The idle replicas of this store, except the leaders that may have a lock below `safe_point`. Like
    /// [`Executor::scan_locks`], this call is recorded as a read, just below `safe_point`.
    pub(crate) async fn idle_without_locks(&self, safe_point: Timestamp) -> Result<Vec<IdleReplica>, ExecuteError> {
        let max_ts = Timestamp(safe_point.0.saturating_sub(1));
        if self.commit_order.wait_for_clock(max_ts).await.is_err() {
            return Ok(Vec::new());
        }
        let blocked = self.checked(self.commit_order.record_store_scan(max_ts))?;
        self.wait_for_locks(blocked).await.map_err(|_| write_is_pending())?;
        let raftstore = self.raftstore.clone();
        self.list_replicas(move || {
            let (view, idle) = raftstore.idle_replicas();
            let mut unlocked = Vec::new();
            for replica in idle {
                if replica.region.as_ref().map_or(Ok(true), |region| is_unlocked(&view, region, max_ts))? {
                    unlocked.push(replica);
                }
            }
            Ok(unlocked)
        })
        .await
    }

    /// Raises the safe point of the whole store durably, if the cluster agrees, and then lists the idle replicas.
    pub(crate) async fn accept_store_safe_point(
        &self,
        safe_point: Timestamp,
        clock_ms: u64,
    ) -> Result<Result<Vec<IdleReplica>, SafePointRefusal>, ExecuteError> {
        if let Err(refusal) = self.agree_on_safe_point(safe_point, clock_ms).await {
            return Ok(Err(refusal));
        }
        let raftstore = self.raftstore.clone();
        let listed = self.list_replicas(move || {
            raftstore.store_safe_point(safe_point.0).map_err(MvccError::Engine)?;
            Ok(raftstore.idle_replicas().1)
        });
        listed.await.map(Ok)
    }

    async fn list_replicas(
        &self,
        list: impl FnOnce() -> Result<Vec<IdleReplica>, MvccError> + Send + 'static,
    ) -> Result<Vec<IdleReplica>, ExecuteError> {
        // An old copy of a disk may lack locks, and its regions may have other members by now.
        if !self.old_disk_check().is_accepted().await? {
            return Ok(Vec::new());
        }
        let listed = blocking::run(list).await;
        self.checked(listed.map_err(|error| RegionError::ServerIsBusy { reason: error.to_string(), backoff_ms: 100 })?)
    }

    async fn agree_on_safe_point(&self, target: Timestamp, clock_ms: u64) -> Result<(), SafePointRefusal> {
        if target <= self.safe_point() {
            return Ok(());
        }
        if let Some(keeper) = &self.cluster.safe_point_keeper {
            return keeper.agree(target).await;
        }
        let is_past = if self.commit_order.has_oracle() {
            let unavailable = || SafePointRefusal::NotKnown("the timestamp server is not responding".to_owned());
            target < self.commit_order.allocate().await.ok_or_else(unavailable)?
        } else {
            // The clients supply their own timestamps, and `max_ts` shows how far those timestamps have advanced.
            target <= self.commit_order.max_ts()
                || target.physical_ms() <= clock_ms.saturating_add(AHEAD_OF_CLOCK_MS_MAX)
        };
        if is_past { Ok(()) } else { Err(SafePointRefusal::Ahead { asked: target }) }
    }

    /// The safe point of this store; zero if none has ever been set.
    pub fn safe_point(&self) -> Timestamp {
        Timestamp(self.raftstore.safe_point())
    }

    /// Raises the safe point through the Raft log of a region. After this call, neither this store nor any later leader
    /// of the region serves a read below the safe point, even after a restart. A value at or below the current safe
    /// point is not an error.
    ///
    /// The caller must have resolved all transactions below the safe point in all regions, and must know that no
    /// transaction still allocates timestamps below it. Client requests use [`Executor::accept_safe_point`].
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn raise_safe_point(&self, context: &RequestContext, safe_point: Timestamp) -> Result<(), ExecuteError> {
        self.admit(context, [])?;
        // The store's safe point may be higher, because of another region. This region must then record that value too.
        let number = safe_point.max(self.safe_point());
        Ok(self.raftstore.raise_safe_point(context.region_id, number.0).await?)
    }
}

/// True if one step of a lock scan proves that `region` has no lock up to `max_ts`.
fn is_unlocked(view: &impl ReadView, region: &Region, max_ts: Timestamp) -> Result<bool, MvccError> {
    let found = ScanLock { range: region.range(), max_ts, limit: 1 }.execute(view)?;
    Ok((found.locks.is_empty() && found.resume_at.is_none()) || failpoint::is_on(OVERLOOK_IDLE_LOCKS))
}

/// Rejects a timestamp below `safe_point`.
pub(super) fn check_at_least(ts: Timestamp, safe_point: Timestamp) -> Reply<()> {
    if ts < safe_point && !failpoint::is_on(READ_BELOW_SAFE_POINT) {
        return Err(KeyError::BelowSafePoint { ts, safe_point });
    }
    Ok(())
}

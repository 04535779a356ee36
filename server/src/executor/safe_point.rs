//! The safe point: below it, old versions and rollback marks may be gone, so whoever would read there, or begin to
//! write there, is refused.
//!
//! It is looked at *after* the view was taken: what is missing from a view was removed after the safe point was raised.
//!
//! A client that wants it to rise is asked for nothing; the cluster is: its placement knows what named snapshots and
//! services still read. Where there is none, the safe point only has to lie in the past of those who draw timestamps.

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

/// A bug for the simulator to plant: an idle region is taken to have no locks.
#[doc(hidden)]
pub const OVERLOOK_IDLE_LOCKS: &str = "overlook the locks of idle regions";

/// Without a source of timestamps, how far a safe point may lie ahead of this machine's clock.
const AHEAD_OF_CLOCK_MS_MAX: u64 = 60_000;

/// Knows for the whole cluster how far the safe point may rise.
pub trait SafePointKeeper: Send + Sync + 'static {
    /// Has the cluster's safe point rise to `target`, if nobody needs what is older. From then on nobody can hold
    /// anything below it.
    fn agree(&self, target: Timestamp) -> BoxFuture<'_, Result<(), SafePointRefusal>>;
}

/// Why a safe point may not be raised so far.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SafePointRefusal {
    /// No transaction has a timestamp from there yet: every read would be refused. Give an older one.
    #[error(
        "safe point {asked} is in the future; specify one that is not later than the start of any running transaction"
    )]
    Ahead {
        /// What was asked for.
        asked: Timestamp,
    },
    /// Somebody needs what is older. Go no further than this, or end what holds it.
    #[error("safe point {asked} is blocked at {held_at} by a named snapshot or a service; see `nokv cluster status`")]
    Held {
        /// What was asked for.
        asked: Timestamp,
        /// How far it may rise.
        held_at: Timestamp,
    },
    /// Whoever knows does not answer. Ask again.
    #[error("cannot validate the new safe point: {0}")]
    NotKnown(String),
}

impl<E: Engine> Executor<E> {
    /// Raises the safe point of a region on a client's word, if the cluster agrees; see
    /// [`Executor::raise_safe_point`]. `clock_ms` is what this machine's clock shows, for want of anything better.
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

    /// The idle replicas of this store, without the leaders that may have a lock below `safe_point`. Like
    /// [`Executor::scan_locks`], it counts as a read there.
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
            // Where timestamps come from is the clients' affair: what was read here shows how far they have come.
            target <= self.commit_order.max_ts()
                || target.physical_ms() <= clock_ms.saturating_add(AHEAD_OF_CLOCK_MS_MAX)
        };
        if is_past { Ok(()) } else { Err(SafePointRefusal::Ahead { asked: target }) }
    }

    /// The safe point of this store; zero = there has never been one.
    pub fn safe_point(&self) -> Timestamp {
        Timestamp(self.raftstore.safe_point())
    }

    /// Raises the safe point in the log of a region. When this resolves, neither this store nor any later leader of the
    /// region, after whatever restarts, answers from below it. A number that is not above the safe point is fine.
    ///
    /// Whoever calls has ended all transactions from below it, on all regions, and knows that no transaction still
    /// draws timestamps below it. For clients there is [`Executor::accept_safe_point`].
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn raise_safe_point(&self, context: &RequestContext, safe_point: Timestamp) -> Result<(), ExecuteError> {
        self.admit(context, [])?;
        // The store's, if that is higher: another region has heard of it, and this one will have to.
        let number = safe_point.max(self.safe_point());
        Ok(self.raftstore.raise_safe_point(context.region_id, number.0).await?)
    }
}

/// Whether one step of a scan shows that `region` has no lock up to `max_ts`.
fn is_unlocked(view: &impl ReadView, region: &Region, max_ts: Timestamp) -> Result<bool, MvccError> {
    let found = ScanLock { range: region.range(), max_ts, limit: 1 }.execute(view)?;
    Ok((found.locks.is_empty() && found.resume_at.is_none()) || failpoint::is_on(OVERLOOK_IDLE_LOCKS))
}

/// Refuses what comes from below `safe_point`.
pub(super) fn check_at_least(ts: Timestamp, safe_point: Timestamp) -> Reply<()> {
    if ts < safe_point && !failpoint::is_on(READ_BELOW_SAFE_POINT) {
        return Err(KeyError::BelowSafePoint { ts, safe_point });
    }
    Ok(())
}

//! Follower reads. The follower requests a read index from the leader, waits until it has applied that index, and reads
//! its own data. Each read makes one request, which the leader serves under its lease or after a quorum round.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use nokv_engine::Engine;
use nokv_engine::fail_point;
use nokv_engine::failpoint::{self, READ_RESOLVED_BEFORE_APPLY};
use nokv_percolator::{ReadPoint, Timestamp};
use nokv_proto::metapb::{Peer, Region};
use nokv_raftstore::{Raftstore, RegionError, RegionExt as _, RegionView, RequestContext};
use tokio::time::{Instant, sleep};

use crate::executor::{DoomedRange, ExecuteError, Executor};
use crate::slow_log::stages;

/// The interval at which a follower polls its applied index. Entries arrive with the leader's next message.
const APPLIED_POLL: Duration = Duration::from_millis(1);

/// The leaders of regions, on other stores.
pub trait Leaders: Send + Sync + 'static {
    /// Requests the index that a replica must apply to contain every write acknowledged so far. The leader records a
    /// read of the region at `version`, which is zero for raw keys.
    ///
    /// The error is the leader's region error, or `ServerIsBusy` if the leader does not respond in time.
    fn read_index<'a>(
        &'a self,
        leader: Peer,
        context: &'a RequestContext,
        version: Timestamp,
    ) -> BoxFuture<'a, Result<u64, RegionError>>;

    /// Requests that `leader` delete a range of transactional keys. An empty bound stands for the region's bound.
    ///
    /// The errors are those of [`Leaders::read_index`], and [`RegionError::StaleCommand`] if the outcome is unknown.
    fn delete_range<'a>(
        &'a self,
        leader: Peer,
        context: &'a RequestContext,
        range: &'a DoomedRange,
    ) -> BoxFuture<'a, Result<(), RegionError>>;
}

impl<E: Engine> Executor<E> {
    /// The view of a replica read or a stale read; `None` if the leader must serve the request. `check` validates the
    /// region.
    pub(super) async fn follower_view(
        &self,
        context: &RequestContext,
        version: Timestamp,
        check: impl Fn(&Region) -> Result<(), RegionError>,
    ) -> Result<Option<RegionView<E::View>>, ExecuteError> {
        if !context.replica_read {
            return Ok(None);
        }
        // The box keeps this path out of the future of every read on a leader.
        let found = Box::pin(async {
            self.admission.disk_check.is_accepted().await?;
            if let Some(view) = self.resolved_view(context, version) {
                return Ok(Some(view));
            }
            let Some(leaders) = self.cluster.leaders.as_ref() else { return Ok(None) };
            let Some(leader) = self.raftstore().leader_elsewhere(context)? else {
                self.request_resolved_ts(context);
                return Ok(None);
            };
            fail_point!(READ_REPLICA_AS_IT_IS, return self.applied_view(context, 0).await.map(Some));
            let read_index = stages::quorum(leaders.read_index(leader, context, version)).await?;
            let view = self.applied_view(context, read_index).await?;
            if version.is_zero() || version == Timestamp::MAX {
                // A raw read or a read of the newest version sees all that this follower has applied, which may be more
                // than the leader has applied.
                self.await_leader(leaders.as_ref(), leader, context, &view, read_index).await?;
            }
            Ok(Some(view))
        });
        let found: Result<_, RegionError> = found.await;
        let Some(view) = found? else { return Ok(None) };
        check(&view.region)?;
        // During a restore only the leader decides which keys may be read.
        Ok(view.check_open(view.range()).is_ok().then_some(view))
    }

    /// A view of this replica, if `version` is at or below the region's resolved timestamp.
    fn resolved_view(&self, context: &RequestContext, version: Timestamp) -> Option<RegionView<E::View>> {
        if !context.stale_read || version.is_zero() {
            return None;
        }
        let resolved = self.resolved_ts(context.region_id).filter(|resolved| version <= resolved.ts)?;
        let index = if failpoint::is_on(READ_RESOLVED_BEFORE_APPLY) { 0 } else { resolved.index };
        // Ignore an error. The read then falls back to a read index request, which reports the error.
        let view = self.raftstore.replica_view(context, index).ok().flatten()?;
        let has_same_range = view.epoch().version == resolved.version;
        if has_same_range {
            self.raftstore.metrics().count_resolved_ts_read();
        }
        has_same_range.then_some(view)
    }

    /// Returns the index that a follower must apply before it serves a read at `version`.
    ///
    /// # Errors
    /// [`RegionError`]; the follower passes it on to its client.
    pub async fn read_index(&self, context: &RequestContext, version: Timestamp) -> Result<u64, ExecuteError> {
        self.admission.disk_check.is_accepted().await?;
        if version.is_zero() {
            return Ok(self.raftstore().read_index(context).await?);
        }
        if let Err(error) = self.commit_order.wait_for_clock(version).await {
            // A read index response has no field for a key error. This case is rare, because the follower has already
            // made the same check.
            return Err(RegionError::ServerIsBusy { reason: error.to_string(), backoff_ms: 100 }.into());
        }
        self.request_resolved_ts(context);
        // The follower may read any key, so the read is recorded for the whole region.
        let (lower, read) = (self.raftstore().enter(context)?.region.start_key.clone(), ReadPoint::snapshot(version));
        let view = self.view_of_range(context, &read, (&lower, &Bytes::new()), |it| it.check_key(&lower)).await?;
        Ok(self.raftstore().broadcast_commit(&view)?)
    }

    /// Waits until the leader, whose last known index is `applied`, has applied all entries in `view`. Otherwise a
    /// client could read a value here, and then an older value from the leader.
    async fn await_leader(
        &self,
        leaders: &dyn Leaders,
        leader: Peer,
        context: &RequestContext,
        view: &RegionView<E::View>,
        mut applied: u64,
    ) -> Result<(), RegionError> {
        let shown = Raftstore::<E>::applied_index(view)?;
        let deadline = Instant::now() + self.options.replica_wait_max;
        while applied < shown {
            nokv_engine::coverage::hit(crate::executor::coverage::REPLICA_AHEAD);
            if Instant::now() >= deadline {
                let reason = format!("the leader of region {} is too far behind this replica", context.region_id);
                return Err(RegionError::ServerIsBusy { reason, backoff_ms: 100 });
            }
            sleep(APPLIED_POLL).await;
            applied = leaders.read_index(leader, context, Timestamp::ZERO).await?;
        }
        Ok(())
    }

    async fn applied_view(
        &self,
        context: &RequestContext,
        read_index: u64,
    ) -> Result<RegionView<E::View>, RegionError> {
        let deadline = Instant::now() + self.options.replica_wait_max;
        loop {
            if let Some(view) = self.raftstore().replica_view(context, read_index)? {
                return Ok(view);
            }
            if Instant::now() >= deadline {
                let reason = format!("this replica of region {} is too far behind its leader", context.region_id);
                return Err(RegionError::ServerIsBusy { reason, backoff_ms: 100 });
            }
            sleep(APPLIED_POLL).await;
        }
    }
}

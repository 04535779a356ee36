//! Takes the read views for read requests. Before the view is taken, a transactional read records its timestamp, so
//! that no transaction commits at or below that timestamp afterwards. After the view is taken, the read is rejected if
//! the versions that it needs may have been removed.

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange};
use nokv_percolator::{Key, KeyError, ReadPoint, Reply, Timestamp};
use nokv_proto::metapb::Region;
use nokv_raftstore::marks::{StandbyState, intersection};
use nokv_raftstore::{RegionError, RegionExt as _, RegionView, RequestContext};

use super::rules::{Access, check_after_view};
use crate::executor::read::{check_scan_start, clip};
use crate::executor::safe_point::check_at_least;
use crate::executor::{Authorized, Executor, Rejection};

/// The keys of a transactional read, all encoded.
#[derive(Clone, Copy)]
pub(in crate::executor) enum ReadKeys<'a> {
    /// The key of a Get.
    One(&'a Key),
    /// The keys of a BatchGet.
    Many(&'a [Key]),
    /// The range of a scan. The scan must start in the region; its other end is clipped to the region.
    Range { lower: &'a Bytes, upper: &'a Bytes, reverse: bool },
}

impl<'a> ReadKeys<'a> {
    /// The individual keys; a range has none.
    fn listed(self) -> impl Iterator<Item = &'a [u8]> {
        let keys = match self {
            Self::One(key) => std::slice::from_ref(key),
            Self::Many(keys) => keys,
            Self::Range { .. } => &[],
        };
        keys.iter().map(Key::as_encoded)
    }

    fn check(self, region: &Region) -> Result<(), RegionError> {
        match self {
            Self::Range { lower, upper, reverse } => check_scan_start(region, lower, upper, reverse),
            _ => self.listed().try_for_each(|key| region.check_key(key)),
        }
    }

    fn overlaps(self, range: KeyRange<'_>) -> bool {
        match self {
            Self::Range { lower, upper, .. } => intersection(range, KeyRange::new(lower, upper)).is_some(),
            _ => self.listed().any(|key| range.contains(key)),
        }
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Takes the read view for a transactional read, on the leader or on a follower. On a standby cluster, a
    /// `read.version` of `Timestamp::MAX` is replaced with the resolved timestamp.
    pub(in crate::executor) async fn view_to_read(
        &self,
        context: &RequestContext,
        read: &mut ReadPoint,
        keys: ReadKeys<'_>,
    ) -> Result<Reply<RegionView<E::View>>, Rejection> {
        self.check_history(context.region_id).await?;
        if let Err(error) = self.admit_read(context, read).await? {
            return Ok(Err(error));
        }
        let view = match (self.follower_view(context, read.version, |region| keys.check(region)).await?, keys) {
            (Some(view), _) => view,
            (None, ReadKeys::Range { lower, upper, .. }) => {
                let view = self.view_of_range(context, read, (lower, upper), |region| keys.check(region)).await?;
                view.check_open(KeyRange::new(lower, upper))?;
                view
            }
            (None, _) => {
                self.admit(context, keys.listed())?;
                let blocked =
                    self.checked(self.commit_order.record_read(|| keys.listed(), read, self.request.read_tag))?;
                match self.wait_for_locks(blocked).await {
                    // On a timeout, a Get reports the lock. A Get at `Timestamp::MAX` returns `server_is_busy` instead,
                    // because its client waits only for the first lock that it sees, and bypasses later locks.
                    Err(lock) if matches!(keys, ReadKeys::One(_)) && read.version != Timestamp::MAX => {
                        return Ok(Err(KeyError::Locked(*lock)));
                    }
                    waited => waited.map_err(|_| write_is_pending())?,
                }
                self.unchecked_view(context, keys.listed()).await?
            }
        };
        let access = Access::Read { version: read.version, is_export: !self.request.export_ts.is_zero() };
        self.check_read_state(context, self.raftstore.standby_mark_of(&view)?, access).await?;
        // Check again that the cluster has lost no data since the client looked up the ids in its keys. On a standby,
        // `admit_read` may have fetched a timestamp, and learned of such a loss from the response.
        self.check_history(context.region_id).await?;
        let versions = self.check_versions(&view, read.version, keys)?;
        Ok(versions.and(self.check_export(&view, read.version, keys)?).map(|()| view))
    }

    /// Rejects an export's scan if a range deletion or a recovery may have removed versions that the scan should
    /// return. Other reads are not rejected; they see the remaining data.
    fn check_export(
        &self,
        view: &RegionView<E::View>,
        version: Timestamp,
        keys: ReadKeys<'_>,
    ) -> Result<Reply<()>, RegionError> {
        let (export_ts, ReadKeys::Range { lower, upper, .. }) = (self.request.export_ts, keys) else {
            return Ok(Ok(()));
        };
        if export_ts.is_zero() || !self.commit_order.is_cluster_ts(version) {
            return Ok(Ok(()));
        }
        let Some(scanned) = intersection(KeyRange::new(lower, upper), view.range()) else { return Ok(Ok(())) };
        let record = view.marks_record()?;
        // `erased_after` misses recoveries, and range deletions below cluster version 0.4. Both only raise
        // `span.history`, the timestamp of the range's last bulk change. So also reject the scan if that timestamp is
        // after the start of the export. A standby skips this test, because it records exactly which versions it lacks.
        let is_standby = record.standby.state == StandbyState::Standby;
        let changed_at = record.spans(scanned).iter().map(|span| span.history).max();
        let changed_at = changed_at.filter(|at| !is_standby && *at > export_ts.0);
        let oldest_readable = record.erased_after(version.0, scanned).max(changed_at);
        Ok(oldest_readable.map_or(Ok(()), |at| check_at_least(version, Timestamp(at))))
    }
}

impl<E: Engine> Executor<E> {
    /// Checks that the region's state allows reads, and that the read's timestamp is not in the future. On a standby,
    /// the timestamp must not be above the resolved timestamp. Call this before the read is recorded.
    pub(super) async fn admit_read(
        &self,
        context: &RequestContext,
        read: &mut ReadPoint,
    ) -> Result<Reply<()>, Rejection> {
        let state = self.state_before_view(context, Access::Read { version: read.version, is_export: false }).await?;
        if !state.limits_reads() {
            Ok(self.commit_order.wait_for_clock(read.version).await)
        } else if state.is_resolved(read.version) {
            Ok(Ok(()))
        } else {
            Box::pin(self.resolve_read(state.mark, read)).await
        }
    }

    /// Records a read of the part of the range that lies in the region, and takes a read view on the leader. `check`
    /// tests that the request's keys belong to the region.
    pub(super) async fn view_of_range(
        &self,
        context: &RequestContext,
        read: &ReadPoint,
        (lower, upper): (&Bytes, &Bytes),
        check: impl Fn(&Region) -> Result<(), RegionError>,
    ) -> Result<RegionView<E::View>, Rejection> {
        loop {
            let admitted = self.admit_with(context, &check)?;
            let (lower, upper) = clip(lower, upper, &admitted.region);
            let blocked = self.commit_order.record_scan(context.region_id, KeyRange::new(&lower, &upper), read);
            self.wait_for_locks(self.checked(blocked)?).await.map_err(|_| write_is_pending())?;
            let view = self.unchecked_view(context, []).await?;
            // Retry if the region has split or merged. A merge adds keys for which the read was not recorded.
            if view.epoch().version == admitted.region.epoch().version {
                return Ok(view);
            }
        }
    }

    /// Takes the view for a ScanLock up to `max_ts`. Ranges that are being restored are not rejected, so that the GC
    /// safe point can advance during a restore.
    pub(in crate::executor) async fn view_to_scan_locks(
        &self,
        context: &RequestContext,
        max_ts: Timestamp,
        (lower, upper): (&Bytes, &Bytes),
    ) -> Result<RegionView<E::View>, Rejection> {
        let max_ts = match self.commit_order.wait_for_clock(max_ts).await {
            // `max_ts` is in the future. Lower it to the newest allocated timestamp; no transaction started later.
            Err(KeyError::NotGivenOut { newest, .. }) => newest,
            _ => max_ts,
        };
        let check = |region: &Region| if lower.is_empty() { Ok(()) } else { region.check_key(lower) };
        self.view_of_range(context, &ReadPoint::snapshot(max_ts), (lower, upper), check).await
    }

    /// Takes the view for a raw read, on the leader or a follower. The region must contain `keys` and pass `check`.
    pub(in crate::executor) async fn view_to_read_raw<'k, K: Iterator<Item = &'k [u8]>>(
        &self,
        context: &RequestContext,
        keys: impl Fn() -> K,
        check: impl Fn(&Region) -> Result<(), RegionError>,
    ) -> Result<RegionView<E::View>, Rejection> {
        let check = |region: &Region| keys().try_for_each(|key| region.check_key(key)).and_then(|()| check(region));
        let view = match self.follower_view(context, Timestamp::ZERO, check).await? {
            Some(view) => view,
            None => {
                self.admit_with(context, check)?;
                let view = self.unchecked_view(context, keys()).await?;
                check(&view.region)?;
                view
            }
        };
        check_after_view(&self.admission.state(self.raftstore.standby_mark_of(&view)?), Access::RawRead)?;
        Ok(view)
    }

    /// Checks that `view` still has the data of `keys` as of `version`. The read fails if `version` is below the GC
    /// safe point, or if the keys were restored from a backup after `version`.
    pub(in crate::executor) fn check_versions(
        &self,
        view: &RegionView<E::View>,
        version: Timestamp,
        keys: ReadKeys<'_>,
    ) -> Result<Reply<()>, RegionError> {
        let collected = check_at_least(version, self.oldest_readable(view, version)?);
        if collected.is_err() || !self.commit_order.is_cluster_ts(version) {
            return Ok(collected);
        }
        let restored_at = self.raftstore.restored_after(view, version.0, |range| keys.overlaps(range))?;
        Ok(restored_at.map_or(Ok(()), |at| check_at_least(version, Timestamp(at))))
    }

    /// Returns a timestamp above `version` if data at `version` was garbage-collected, or was never replicated to this
    /// standby. GC advances the safe point before it removes versions, so a safe point that is read after `view` was
    /// taken covers every version that GC has removed from `view`.
    pub(in crate::executor) fn oldest_readable(
        &self,
        view: &RegionView<E::View>,
        version: Timestamp,
    ) -> Result<Timestamp, RegionError> {
        Ok(self.safe_point().max(Timestamp(self.raftstore.standby_mark_of(view)?.readable_from(version.0))))
    }
}

pub(in crate::executor) fn write_is_pending() -> Rejection {
    Rejection::busy("timed out waiting for a pending write that this read may depend on", 100)
}

//! Reads and writes from before a restore. Restored keys keep their commit timestamps, so their versions show no
//! conflict, and do not say what an earlier timestamp has seen.
//!
//! The restore counts as a commit at the history number of its range. Later range deletions raise that number too,
//! which costs a transaction at most a needless retry. A loss of data counts as a commit of all keys.

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange};
use nokv_percolator::{ConflictReason, Key, KeyError, Reply, Result, Timestamp};
use nokv_raftstore::marks::{Span, StandbyState, intersection};
use nokv_raftstore::{RegionError, RegionExt as _, RegionView};

use super::max_ts_sync::Drawn;
use super::safe_point::check_at_least;
use super::{Executor, RegionScan};

/// The ranges of a region that may have been restored since a transaction began.
#[doc(hidden)]
#[derive(Debug)]
pub struct RestoredKeys {
    start_ts: Timestamp,
    spans: Vec<Span>,
    lost_at: Option<Timestamp>,
}

impl RestoredKeys {
    /// All keys, even those that the transaction has locked later.
    pub(super) fn after_loss(start_ts: Timestamp, lost_at: Timestamp) -> Box<Self> {
        Box::new(Self { start_ts, spans: Vec::new(), lost_at: Some(lost_at) })
    }

    /// The conflict on the first of `keys` that was restored after the timestamp as of which the transaction knows it.
    pub(super) fn conflict<'k>(
        &self,
        keys: impl Iterator<Item = (&'k Key, Timestamp)>,
        primary: &Bytes,
        reason: ConflictReason,
    ) -> Result<Option<KeyError>> {
        for (key, known) in keys {
            let is_later = |span: &&Span| span.history > known.0 && span.range().contains(key.as_encoded());
            let restored_at = self.spans.iter().find(is_later).map(|span| Timestamp(span.history));
            let Some(at) = self.lost_at.or(restored_at) else { continue };
            return Ok(Some(KeyError::WriteConflict {
                start_ts: self.start_ts,
                conflict_start_ts: at,
                conflict_commit_ts: at,
                key: key.decode()?.into(),
                primary: primary.clone(),
                reason,
            }));
        }
        Ok(None)
    }
}

impl<E: Engine> Executor<E> {
    /// As [`Executor::check_view`], for a client's read. The floor that a restore leaves is a safe point of its range;
    /// `touches` says whether the read has keys in a range.
    pub(super) fn check_read(
        &self,
        view: &RegionView<E::View>,
        version: Timestamp,
        touches: impl Fn(KeyRange<'_>) -> bool,
    ) -> std::result::Result<Reply<()>, RegionError> {
        let checked = self.check_view(view, version)?;
        // Only the oracle's timestamps can be compared with history numbers.
        if checked.is_err() || version.is_counter() || !self.max_ts_sync.has_oracle() {
            return Ok(checked);
        }
        let restored_at = self.raftstore.restored_after(view, version.0, touches)?;
        Ok(restored_at.map_or(Ok(()), |at| check_at_least(version, Timestamp(at))))
    }

    /// The same for the range of a scan.
    pub(super) fn check_scan(
        &self,
        view: &RegionView<E::View>,
        version: Timestamp,
        scanned: KeyRange<'_>,
    ) -> std::result::Result<Reply<()>, RegionError> {
        self.check_read(view, version, |range| intersection(range, scanned).is_some())
    }

    /// Refuses a page of an export that began at `export_ts` if versions that it would read may have been removed.
    /// Other readers, for which `export_ts` is zero, get what a range deletion has left.
    pub(super) fn check_export(
        &self,
        view: &RegionView<E::View>,
        scan: &RegionScan,
        export_ts: Timestamp,
    ) -> std::result::Result<Reply<()>, RegionError> {
        let version = scan.read.version;
        if export_ts.is_zero() || version.is_counter() || !self.max_ts_sync.has_oracle() {
            return Ok(Ok(()));
        }
        let Some(scanned) = intersection(KeyRange::new(&scan.lower, &scan.upper), view.range()) else {
            return Ok(Ok(()));
        };
        let record = view.marks_record()?;
        // Recoveries, and range deletions below cluster version 0.4, leave no floor, but end a running export.
        // A standby's mark says which versions it lacks.
        let is_standby = record.standby.state == StandbyState::Standby;
        let changed_at = record.spans(scanned).iter().map(|span| span.history).max();
        let changed_at = changed_at.filter(|at| !is_standby && *at > export_ts.0);
        let floor = record.erased_after(version.0, scanned).max(changed_at);
        Ok(floor.map_or(Ok(()), |at| check_at_least(version, Timestamp(at))))
    }

    /// `None` if nothing was restored in the region of `view` since the transaction `locks_for` began.
    pub(super) fn restored_keys(
        &self,
        view: &RegionView<E::View>,
        drawn: Option<Drawn>,
        locks_for: Option<Timestamp>,
    ) -> std::result::Result<Option<Box<RestoredKeys>>, RegionError> {
        // Only the oracle's timestamps can be compared with history numbers.
        let Some(start_ts) = locks_for.filter(|it| !it.is_counter() && self.max_ts_sync.has_oracle()) else {
            return Ok(None);
        };
        let is_newer = match self.raftstore.restore_marks(view.region.region_id()) {
            Some(marks) => marks.history <= start_ts.0,
            // Any restore has ended before this leadership began.
            None => drawn.is_some_and(|drawn| drawn.timestamp <= start_ts),
        };
        if is_newer {
            return Ok(None);
        }
        let record = view.marks_record()?;
        let restored = || Box::new(RestoredKeys { start_ts, spans: record.spans(KeyRange::ALL), lost_at: None });
        Ok((record.finished != 0).then(restored))
    }
}

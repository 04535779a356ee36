//! The view from which a backup reads a range.
//! The rules of a scan at the backup's timestamp apply. The caller checks for locks and for removed versions.

use std::time::Duration;

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange, failpoint};
use nokv_percolator::{ReadPoint, Reply, Timestamp};
use nokv_raftstore::marks::Span;
use nokv_raftstore::{RegionError, RegionExt as _, RegionView, RequestContext};

use super::rules::{Access, check_after_view};
use crate::executor::commit_failpoints::IGNORE_RANGE_READS;
use crate::executor::read::clip;
use crate::executor::safe_point::check_at_least;
use crate::executor::{ExecuteError, Executor};

/// The interval at which a backup polls for prewrites that are not applied yet.
const UNAPPLIED_PAUSE: Duration = Duration::from_millis(5);

impl<E: Engine> Executor<E> {
    /// Returns a leader's view, and the end of the range within the region. The view contains every transaction that
    /// commits at or below `version`, as commit records or as locks. The caller must omit the spans that a restore
    /// hides; see [`Executor::leading_spans`].
    pub(crate) async fn view_to_export(
        &self,
        context: &RequestContext,
        (lower, upper): (Bytes, Bytes),
        version: Timestamp,
    ) -> Result<(RegionView<E::View>, Bytes), ExecuteError> {
        let read = ReadPoint::snapshot(version);
        if let Err(error) = self.admit_read(context, &mut read.clone()).await? {
            return Err(RegionError::ServerIsBusy { reason: error.to_string(), backoff_ms: 100 }.into());
        }
        // A range deletion below `version` may not be applied yet. The backup would then contain the deleted keys. A
        // restore would keep them, because it skips the entries of the log backup that are older than the backup. This
        // check misses no such deletion, because a deletion registers before it allocates its timestamp.
        if self.resolved.is_changing_history(context.region_id) {
            let reason = "a range is being deleted or restored".to_owned();
            return Err(RegionError::ServerIsBusy { reason, backoff_ms: 100 }.into());
        }
        if !failpoint::is_on(IGNORE_RANGE_READS) {
            let locks_applied = async {
                while self.commit_order.record_copy(context.region_id, version) < version {
                    tokio::time::sleep(UNAPPLIED_PAUSE).await;
                }
            };
            self.wait_for_keys(locks_applied).await?;
        }
        let view = self.view_of_range(context, &read, (&lower, &upper), |region| region.check_key(&lower)).await?;
        let (lower, upper) = clip(&lower, &upper, &view.region);
        view.marks_record()?.spans_to_copy(KeyRange::new(&lower, &upper))?;
        let state = self.admission.state(self.raftstore.standby_mark_of(&view)?);
        check_after_view(&state, Access::Read { version, is_export: true })?;
        Ok((view, upper))
    }

    /// Like [`Executor::view_to_export`], but fails if versions at `version` may be missing.
    pub(crate) async fn view_to_copy(
        &self,
        context: &RequestContext,
        range: (Bytes, Bytes),
        version: Timestamp,
    ) -> Result<Reply<RegionView<E::View>>, ExecuteError> {
        let (view, _) = self.view_to_export(context, range, version).await?;
        Ok(check_at_least(version, self.oldest_readable(&view, version)?).map(|()| view))
    }

    /// Applies `class` to the spans of `range`, which are the parts that differ in their restores and range deletions.
    /// Returns the class of the first span, and the key at which the class first changes or `range` ends.
    pub(crate) fn leading_spans<T: Default + PartialEq>(
        view: &RegionView<E::View>,
        range: KeyRange<'_>,
        class: impl Fn(&Span) -> T,
    ) -> Result<(T, Bytes), ExecuteError> {
        let spans = view.marks_record()?.spans(range);
        let first = spans.first().map(&class).unwrap_or_default();
        let other = spans.into_iter().find(|span| class(span) != first);
        Ok((first, other.map_or_else(|| Bytes::copy_from_slice(range.end), |span| span.start)))
    }

    /// Checks whether `view` lacks versions that an export of the changes from `since` to `version` needs. If so,
    /// returns the timestamp at which the gap ends.
    pub(crate) fn missing_up_to(
        &self,
        view: &RegionView<E::View>,
        since: Option<Timestamp>,
        version: Timestamp,
    ) -> Result<Option<Timestamp>, ExecuteError> {
        // The safe point is read after the view, because versions are removed only after the safe point has advanced.
        let collected = Some(self.safe_point()).filter(|safe_point| *safe_point > since.unwrap_or(version));
        let readable = Timestamp(self.raftstore.standby_mark_of(view)?.readable_from(version.0));
        Ok(collected.or((readable > version).then_some(readable)))
    }
}

//! The view from which a backup reads a range.
//! It obeys the rules of a scan at the backup's timestamp; the caller looks at locks and at the versions that are gone.

use std::time::Duration;

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange, failpoint};
use nokv_percolator::{ReadPoint, Timestamp};
use nokv_raftstore::marks::Span;
use nokv_raftstore::{RegionError, RegionView, RequestContext};

use super::commit_failpoints::IGNORE_RANGE_READS;
use super::read::clip;
use super::{ExecuteError, Executor, RegionScan};

/// The pause between two looks for prewrites that are not applied yet.
const UNAPPLIED_PAUSE: Duration = Duration::from_millis(5);

impl<E: Engine> Executor<E> {
    /// A leader's view in which every transaction that commits at or below `version` is present, as commit records or
    /// as locks, and the end of the range within the region. The caller leaves out what a restore hides: see
    /// [`Executor::leading_spans`].
    pub(crate) async fn view_to_export(
        &self,
        context: &RequestContext,
        (lower, upper): (Bytes, Bytes),
        version: Timestamp,
    ) -> Result<(RegionView<E::View>, Bytes), ExecuteError> {
        if let Err(error) = self.before_read(context, &ReadPoint::snapshot(version)).await? {
            return Err(RegionError::ServerIsBusy { reason: error.to_string(), backoff_ms: 100 }.into());
        }
        // A range deletion below `version` may not be applied yet. The backup would keep its keys, and a restore would
        // ignore the deletion in the log as older than the backup. It is registered before it gets its timestamp.
        if self.resolved.is_changing_history(context.region_id) {
            let reason = "a range is being deleted or restored".to_owned();
            return Err(RegionError::ServerIsBusy { reason, backoff_ms: 100 }.into());
        }
        if !failpoint::is_on(IGNORE_RANGE_READS) {
            let locks_applied = async {
                while self.read_timestamps.note_copy(context.region_id, version) < version {
                    tokio::time::sleep(UNAPPLIED_PAUSE).await;
                }
            };
            self.wait_for_keys(locks_applied).await?;
        }
        let scan = RegionScan { lower, upper, read: ReadPoint::snapshot(version), ..RegionScan::default() };
        let view = self.view_to_scan(context, &scan).await?;
        let (lower, upper) = clip(&scan.lower, &scan.upper, &view.region);
        view.marks_record()?.spans_to_copy(KeyRange::new(&lower, &upper))?;
        // Of the answer only the region's error counts: the caller asks `missing_up_to`.
        let _ = self.check_view(&view, version)?;
        Ok((view, upper))
    }

    /// What `class` says of the first span of `range`, and the key up to which it says the same.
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

    /// If `view` lacks versions that an export of the changes from `since` to `version` needs: the timestamp at which
    /// the gap ends.
    pub(crate) fn missing_up_to(
        &self,
        view: &RegionView<E::View>,
        since: Option<Timestamp>,
        version: Timestamp,
    ) -> Result<Option<Timestamp>, ExecuteError> {
        // After the view: what is missing from it was removed after the safe point rose.
        let collected = Some(self.safe_point()).filter(|safe_point| *safe_point > since.unwrap_or(version));
        let readable = Timestamp(self.raftstore.standby_mark_of(view)?.readable_from(version.0));
        Ok(collected.or((readable > version).then_some(readable)))
    }
}

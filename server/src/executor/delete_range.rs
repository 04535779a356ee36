//! Deletion of a range of one region, replicated like any other write and ordered with commands by a range latch.
//! It leaves no version: readers at older timestamps lose the keys too.

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange, WriteBatch, failpoint};
use nokv_percolator::Timestamp;
use nokv_proto::version::Feature;
use nokv_raftstore::marks::{Instruction, Step, intersection};
use nokv_raftstore::{RegionView, RequestContext};

use super::admission::Access;
use super::erasure::{Erasure, delete_all};
use super::range_failpoints::DELETE_RANGE_UNORDERED;
use super::raw_space::RawSpace;
use super::{ExecuteError, Executor};

/// Records and locks that lie further ahead of the cluster's clock are removed whole.
const FAR_AHEAD_MS: u64 = 24 * 60 * 60 * 1_000;

/// Which keys of a range go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeKind {
    /// Transactional ones: the values of every version, prewritten ones included.
    Transactional,
    /// Raw ones.
    Raw(RawSpace),
}

/// A range to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DoomedRange {
    /// First key; empty = from the region's start.
    pub lower: Bytes,
    /// First key behind; empty = up to the region's end.
    pub upper: Bytes,
    /// What goes.
    pub kind: RangeKind,
}

impl<E: Engine> Executor<E> {
    /// Removes a range, clipped to the region. No transaction's outcome changes by that.
    ///
    /// # Errors
    /// See [`ExecuteError`]. A part of the range may be deleted; the call can be repeated.
    pub async fn delete_range(&self, context: &RequestContext, range: &DoomedRange) -> Result<(), ExecuteError> {
        let (DoomedRange { lower, upper, kind }, region_id) = (range, context.region_id);
        let first = (!lower.is_empty()).then_some(lower.as_ref());
        self.admit_write(context, first, None, Access::Write).await?;
        let latch = match failpoint::is_on(DELETE_RANGE_UNORDERED) {
            true => None,
            false => Some(self.latch_range(region_id, lower.clone(), upper.clone()).await?),
        };
        let (view, permit) = self.view(context, first, Access::Write).await?;
        if let RangeKind::Raw(space) = kind {
            space.check(&view.region)?;
        }
        let Some(range) = intersection(KeyRange::new(lower, upper), view.range()) else { return Ok(()) };
        view.check_open(range)?;
        let (permit, latch) = (&permit, &latch);
        let replicate = |batch: WriteBatch| async move {
            let held = Box::new((latch.clone(), self.budget.charge(batch.encoded_bytes())?));
            let version = self.raftstore.cluster_version().get();
            if *kind == RangeKind::Transactional && version.enables(Feature::Restore) {
                // Backups learn of the deletion from the history number.
                let step = if version.enables(Feature::RangeHistory) { Step::Erase } else { Step::DeleteRange };
                self.replicate_instruction(permit, Instruction::of_range(step, 0, 0, range), &batch, held).await
            } else {
                Ok(self.propose(permit, batch, held, None).await?)
            }
        };
        let RangeKind::Raw(space) = kind else { return self.erase(context, &view, range, replicate).await };
        let mut batch = WriteBatch::new();
        self.checked(delete_all(&view.view, space.cf(), range, &mut batch))?;
        if batch.is_empty() { Ok(()) } else { replicate(batch).await }
    }

    /// Deletes the transactional keys of `range` with `replicate`, a batch at a time. The caller has kept commands out
    /// of the range since before `view`.
    pub(crate) async fn erase<F: Future<Output = Result<(), ExecuteError>>>(
        &self,
        context: &RequestContext,
        view: &RegionView<E::View>,
        range: KeyRange<'_>,
        replicate: impl Fn(WriteBatch) -> F,
    ) -> Result<(), ExecuteError> {
        let safe_point = self.safe_point();
        let horizon = self.commit_order.allocate().await.map_or(Timestamp::MAX, |now| now.later(FAR_AHEAD_MS));
        let (mut erasure, mut is_logged) =
            (Erasure::new(&view.view, range, safe_point..=horizon), safe_point.is_zero());
        while let Some(batch) = self.checked(erasure.next_batch().await)? {
            if !std::mem::replace(&mut is_logged, true) {
                // Every later leader must refuse the transactions whose records go.
                self.raise_safe_point(context, safe_point).await?;
            }
            replicate(batch).await?;
        }
        Ok(())
    }
}

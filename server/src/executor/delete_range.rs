//! Whole ranges go at once: one range deletion for each column family, replicated like any other write, so that
//! replicas stay equal. No latches, no locks, no versions: whoever calls knows that nobody uses the range any more.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor as _, Engine, KeyRange, ReadView, WriteBatch};
use nokv_percolator::Error as MvccError;
use nokv_proto::metapb::Region;
use nokv_proto::version::Feature;
use nokv_raftstore::marks::{Instruction, Step};
use nokv_raftstore::{Proposal, RequestContext};

use super::raw_space::RawSpace;
use super::read::clip;
use super::{ExecuteError, Executor};

/// Which keys of a range go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeKind {
    /// Transactional ones: values, locks and records of every version.
    Transactional,
    /// Raw ones.
    Raw(RawSpace),
}

impl RangeKind {
    fn families(self) -> &'static [Cf] {
        match self {
            RangeKind::Transactional => &[Cf::Lock, Cf::Write, Cf::Default],
            RangeKind::Raw(RawSpace::Plain) => &[Cf::Raw],
            RangeKind::Raw(RawSpace::Encoded) => &[Cf::RawV2],
        }
    }
}

/// A range that nobody uses any more.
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
    /// Removes a range, clipped to the region. What is written into it meanwhile may stay or go.
    ///
    /// # Errors
    /// See [`ExecuteError`]; [`nokv_raftstore::RegionError::StaleCommand`] = it may or may not take effect.
    pub async fn delete_range(&self, context: &RequestContext, range: &DoomedRange) -> Result<(), ExecuteError> {
        let first = (!range.lower.is_empty()).then_some(range.lower.as_ref());
        self.admit(context, first)?;
        let (proposal, (lower, upper)) = {
            let view = self.view(context, first).await?;
            self.check_writable(context)?;
            if let RangeKind::Raw(space) = range.kind {
                space.check(&view.region)?;
            }
            view.check_open(KeyRange::new(&range.lower, &range.upper))?;
            let batch = self.checked(doom(&view.view, &view.region, range))?;
            if batch.is_empty() {
                return Ok(());
            }
            let held = Box::new(self.charge(batch.encoded_bytes())?);
            let proposal = Proposal { region_id: context.region_id, term: view.term, epoch: view.epoch(), batch, held };
            (proposal, clip(&range.lower, &range.upper, &view.region))
        };
        if range.kind != RangeKind::Transactional || self.raftstore.cluster_version().require(Feature::Restore).is_err()
        {
            return Ok(self.replicate(proposal).await?);
        }
        // Backups learn of the deletion from the history number.
        let range = KeyRange::new(&lower, &upper);
        self.replicate_instructed(Instruction::of_range(Step::DeleteRange, 0, 0, range), proposal).await
    }
}

/// The deletions of those column families that hold something of the range. Their ends are those of the region or,
/// where that has none, just behind the last key, since a range deletion has to end somewhere.
fn doom<V: ReadView>(view: &V, region: &Region, range: &DoomedRange) -> nokv_percolator::Result<WriteBatch> {
    let (lower, upper) = clip(&range.lower, &range.upper, region);
    let mut batch = WriteBatch::new();
    if !upper.is_empty() && lower >= upper {
        return Ok(batch);
    }
    for cf in range.kind.families() {
        let mut cursor = view.cursor(*cf, KeyRange::new(&lower, &upper)).map_err(MvccError::from)?;
        cursor.seek_to_last().map_err(MvccError::from)?;
        let Some(last) = cursor.key() else { continue };
        if upper.is_empty() {
            batch.delete_range(*cf, &lower, &[last, &[0]].concat());
        } else {
            batch.delete_range(*cf, &lower, &upper);
        }
    }
    Ok(batch)
}

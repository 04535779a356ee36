//! A turn of removing raw keys that have ended: a bounded look, a bounded batch, replicated like any other write, so
//! that replicas stay equal byte by byte. Readers do not depend on it; it gives their space back.

use std::time::Duration;

use bytes::Bytes;
use nokv_engine::{Cursor as _, Engine, KeyRange, ReadView, WriteBatch};
use nokv_percolator::Error as MvccError;
use nokv_raftstore::{RegionError, RegionExt as _, RegionView, RequestContext};
use nokv_transport::RegionId;

use crate::executor::admission::{Access, Permit};
use crate::executor::raw_space::{RawSpace, RawValue};
use crate::executor::{ExecuteError, Executor};

/// How long writers may be under way before a removal gives way, and is tried another time.
const WRITERS_WAIT_MAX: Duration = Duration::from_secs(1);
/// Bytes that a turn reads, about: a large value is read whole.
const READ_BYTES_MAX: usize = 4 << 20;

/// Where the removal of a region's ended keys stands, and how much a turn may do.
#[derive(Clone, Debug)]
pub struct RawEndedTurn {
    /// The region.
    pub region: RegionId,
    /// The version of its epoch at the beginning: if its range changes, it begins anew.
    pub version: u64,
    /// Keys go that ended up to then, in milliseconds since 1970.
    pub ended_by_ms: u64,
    /// The first key that was not looked at.
    pub position: Bytes,
    /// Records that a turn looks at.
    pub records_max: usize,
    /// Bytes of keys that it removes, about.
    pub batch_bytes_max: usize,
}

/// What a turn did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawEndedResult {
    /// The region has been seen to its end.
    pub is_done: bool,
    /// Records looked at.
    pub seen: u64,
    /// Keys removed.
    pub removed: u64,
    /// When the next of those that it left ends.
    pub next_end_ms: Option<u64>,
}

/// What a look at the region found.
#[derive(Default)]
struct Found {
    ended: Vec<Bytes>,
    resume_at: Option<Bytes>,
    result: RawEndedResult,
}

impl<E: Engine> Executor<E> {
    /// The earliest end of raw keys that were written to a region here since it was taken last.
    pub fn earliest_raw_end(&self, region: RegionId, take: bool) -> Option<u64> {
        if take { self.raw_endings.take_earliest(region) } else { self.raw_endings.earliest(region) }
    }

    /// The wall clock, by which raw keys end, in milliseconds since 1970.
    pub fn wall_clock_ms(&self) -> u64 {
        (self.wall_clock_ms)()
    }

    /// Does one turn, and moves the position on.
    ///
    /// # Errors
    /// See [`ExecuteError`]; the position has not moved, and the turn can be done again.
    pub async fn remove_ended(&self, turn: &mut RawEndedTurn) -> Result<RawEndedResult, ExecuteError> {
        let context = RequestContext { region_id: turn.region, ..RequestContext::default() };
        let Found { ended, resume_at, mut result } = {
            let (view, _) = self.view_of_version(&context, turn.version).await?;
            let turn = turn.clone();
            self.read_in_background(move || look(&view.view, &view.region.range(), &turn)).await?
        };
        if !ended.is_empty() {
            result.removed = self.remove_if_ended(&context, turn, &ended).await?;
        }
        result.is_done = resume_at.is_none();
        turn.position = resume_at.unwrap_or_default();
        Ok(result)
    }

    async fn view_of_version(
        &self,
        context: &RequestContext,
        version: u64,
    ) -> Result<(RegionView<E::View>, Permit), ExecuteError> {
        let (view, permit) = self.view(context, [], Access::Maintain).await?;
        if view.epoch().version == version {
            return Ok((view, permit));
        }
        Err(RegionError::EpochNotMatch { current: vec![view.region.as_ref().clone()] }.into())
    }

    /// Removes those that are still as they were, while nobody writes.
    async fn remove_if_ended(
        &self,
        context: &RequestContext,
        turn: &RawEndedTurn,
        keys: &[Bytes],
    ) -> Result<u64, ExecuteError> {
        let alone = tokio::time::timeout(WRITERS_WAIT_MAX, self.raw_endings.remove(turn.region)).await;
        let alone = alone.map_err(|_| RegionError::ServerIsBusy {
            reason: "timed out waiting for pending raw writes".to_owned(),
            backoff_ms: 1_000,
        })?;
        let (mut batch, mut removed) = (WriteBatch::new(), 0);
        let (view, permit) = self.view_of_version(context, turn.version).await?;
        for key in keys {
            let kept = self.checked(view.view.get(RawSpace::Encoded.cf(), key).map_err(MvccError::from))?;
            let Some(kept) = kept else { continue };
            if self.checked(RawValue::decode(&kept))?.is_over(turn.ended_by_ms) {
                batch.delete(RawSpace::Encoded.cf(), key);
                removed += 1;
            }
        }
        if removed > 0 {
            let held = Box::new((alone, self.budget.charge(batch.encoded_bytes())?));
            // It must not keep old data on disk while the write is on its way.
            drop(view);
            self.propose(&permit, batch, held, None).await?;
        }
        Ok(removed)
    }
}

fn look<V: ReadView>(view: &V, region: &KeyRange<'_>, turn: &RawEndedTurn) -> nokv_percolator::Result<Found> {
    let start = region.start.max(&turn.position);
    let mut cursor = view.walk(RawSpace::Encoded.cf(), KeyRange::new(start, region.end))?;
    cursor.seek_to_first()?;
    let (mut found, mut read_bytes, mut batch_bytes) = (Found::default(), 0, 0);
    while let (Some(key), Some(kept)) = (cursor.key(), cursor.value()) {
        let is_full = found.result.seen >= turn.records_max as u64 || batch_bytes >= turn.batch_bytes_max;
        if is_full || read_bytes >= READ_BYTES_MAX {
            found.resume_at = Some(Bytes::copy_from_slice(key));
            break;
        }
        let value = RawValue::decode(kept)?;
        if value.is_over(turn.ended_by_ms) {
            found.ended.push(Bytes::copy_from_slice(key));
            batch_bytes += key.len();
        } else if value.expires_at_ms != 0 {
            let next = found.result.next_end_ms.unwrap_or(u64::MAX).min(value.expires_at_ms);
            found.result.next_end_ms = Some(next);
        }
        found.result.seen += 1;
        read_bytes += key.len() + kept.len();
        cursor.next()?;
    }
    Ok(found)
}

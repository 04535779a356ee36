//! Raw keys: no versions, no locks, no latches. A write needs no view, only to know under which term and epoch it is
//! proposed; that the last of two concurrent writes wins is all that is promised.
//!
//! Requests name keys as they are kept (see `raw_space.rs`); answers have them as clients do.

use std::iter::{empty, once};

use bytes::Bytes;
use nokv_engine::{Cursor as _, Engine, KeyRange, ReadView};
use nokv_percolator::Error as MvccError;
use nokv_proto::metapb::Region;
use nokv_raftstore::{RegionView, RequestContext};

use super::raw_space::{RawSpace, RawValue};
use super::read::{check_scan_start, clip};
use super::steps::{Step, Steps};
use super::{ExecuteError, Executor};
use crate::response_memory::Growing;

/// A raw key and its value.
pub type RawPair = (Bytes, Bytes);

/// Raw keys of one region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawRange {
    /// First key.
    pub lower: Bytes,
    /// First key behind; empty = up to the region's end.
    pub upper: Bytes,
    /// How many pairs at most.
    pub limit: usize,
    /// From the end of the range to its start.
    pub reverse: bool,
}

impl<E: Engine> Executor<E> {
    /// The value of a raw key.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn raw_get(
        &self,
        context: &RequestContext,
        space: RawSpace,
        key: &[u8],
    ) -> Result<Option<Bytes>, ExecuteError> {
        Ok(self.raw_get_with_end(context, space, key).await?.map(|(value, _)| value))
    }

    /// For how many more seconds a raw key exists, if it does; 0 = for ever.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn raw_ttl(
        &self,
        context: &RequestContext,
        space: RawSpace,
        key: &[u8],
    ) -> Result<Option<u64>, ExecuteError> {
        let found = self.raw_get_with_end(context, space, key).await?;
        // What is left of a second counts as one: 0 has another meaning.
        let left = |expires_at_ms: u64| match expires_at_ms {
            0 => 0,
            ms => ms.saturating_sub(self.raw_now_ms(space)).div_ceil(1_000).max(1),
        };
        Ok(found.map(|(_, expires_at_ms)| left(expires_at_ms)))
    }

    /// The wall clock, where anything depends on it.
    pub(super) fn raw_now_ms(&self, space: RawSpace) -> u64 {
        if space == RawSpace::Plain { 0 } else { (self.wall_clock_ms)() }
    }

    /// The value, and when it ends.
    async fn raw_get_with_end(
        &self,
        context: &RequestContext,
        space: RawSpace,
        key: &[u8],
    ) -> Result<Option<(Bytes, u64)>, ExecuteError> {
        self.prefetch_raw(space, &[key]).await;
        let mut answer = self.response_memory();
        answer.room().await?;
        let view = self.view_to_read_raw(context, || once(key), |_| Ok(())).await?;
        let mut found = self.raw_look_up(&view, space, key)?;
        let bytes = found.as_ref().map_or(0, |(value, _)| value.len());
        answer.add(1, bytes)?;
        answer.finish(found.as_mut().map(|(value, _)| value));
        view.load().read(bytes, || once(key));
        self.note_reads(context, space.into(), [key]);
        Ok(found)
    }

    /// The value at `key` in a view, and when it ends; nothing if it has ended.
    pub(super) fn raw_look_up(
        &self,
        view: &RegionView<E::View>,
        space: RawSpace,
        key: &[u8],
    ) -> Result<Option<(Bytes, u64)>, ExecuteError> {
        space.check(&view.region)?;
        let Some(kept) = self.checked(view.view.get(space.cf(), key).map_err(MvccError::from))? else {
            return Ok(None);
        };
        let found = self.checked(space.read(&kept, self.raw_now_ms(space)))?;
        Ok(found.map(|RawValue { value, expires_at_ms }| (kept.slice_ref(value), expires_at_ms)))
    }

    /// The pairs of a range in order, clipped to the region.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn raw_scan(
        &self,
        context: &RequestContext,
        space: RawSpace,
        range: &RawRange,
    ) -> Result<Vec<RawPair>, ExecuteError> {
        let mut answer = self.response_memory().of_scan();
        let mut pairs = self.raw_scan_for(&mut answer, context, space, range, false).await?;
        answer.finish(pairs.last_mut().map(|(key, _)| key));
        Ok(pairs)
    }

    /// The same for an answer that may have other pairs, too. With `key_only`, values are returned as empty.
    pub(super) async fn raw_scan_for(
        &self,
        answer: &mut Growing,
        context: &RequestContext,
        space: RawSpace,
        range: &RawRange,
        key_only: bool,
    ) -> Result<Vec<RawPair>, ExecuteError> {
        answer.room().await?;
        let view = self.raw_view_to_scan(context, space, range).await?;
        let bytes_before = answer.bytes();
        let steps = RawScanning { steps: self.raw_steps(view, space, range), key_only, pairs: Vec::new() };
        self.prefetch_raw_scan(space, &steps.steps.rest).await;
        answer.room().await?;
        let RawScanning { steps: RawSteps { view, .. }, pairs, .. } = self.run_steps(steps, answer).await?;
        let set_out = pairs.first().map_or(view.region.start_key.clone(), |(key, _)| space.kept(key.clone()));
        view.load().scanned(pairs.len(), answer.bytes() - bytes_before, &set_out);
        Ok(pairs)
    }

    /// The steps through the part of `range` that is the region's, as of now.
    pub(super) fn raw_steps(&self, view: RegionView<E::View>, space: RawSpace, range: &RawRange) -> RawSteps<E::View> {
        let (lower, upper) = clip(&range.lower, &range.upper, &view.region);
        let (rest, as_of) = (RawRange { lower, upper, ..*range }, (space, self.raw_now_ms(space)));
        RawSteps { view, as_of, rest, step_bytes: self.options.read_step_bytes }
    }

    /// A view of the region from whose keys the range sets out.
    pub(super) async fn raw_view_to_scan(
        &self,
        context: &RequestContext,
        space: RawSpace,
        range: &RawRange,
    ) -> Result<RegionView<E::View>, ExecuteError> {
        let check = |region: &Region| {
            check_scan_start(region, &range.lower, &range.upper, range.reverse)?;
            space.check(region)
        };
        let view = self.view_to_read_raw(context, empty, check).await?;
        view.check_open(KeyRange::new(&range.lower, &range.upper))?;
        Ok(view)
    }
}

/// A raw range that is read step by step.
pub(super) struct RawSteps<V> {
    pub(super) view: RegionView<V>,
    as_of: (RawSpace, u64),
    /// What is still to be read.
    rest: RawRange,
    step_bytes: usize,
}

impl<V: ReadView> RawSteps<V> {
    /// The next pairs, and whether they are the last.
    pub(super) fn next_part(&mut self) -> nokv_percolator::Result<(Vec<RawPair>, bool)> {
        let (pairs, resume_at) = raw_step(&self.view.view, self.as_of, &self.rest, self.step_bytes)?;
        self.rest.limit -= pairs.len();
        let Some(resume_at) = resume_at else { return Ok((pairs, true)) };
        *(if self.rest.reverse { &mut self.rest.upper } else { &mut self.rest.lower }) = resume_at;
        Ok((pairs, false))
    }
}

/// A raw scan under way.
struct RawScanning<V> {
    steps: RawSteps<V>,
    key_only: bool,
    pairs: Vec<RawPair>,
}

impl<V: ReadView> Steps for RawScanning<V> {
    fn step(&mut self) -> nokv_percolator::Result<Step> {
        let (mut part, is_last) = self.steps.next_part()?;
        if self.key_only {
            part.iter_mut().for_each(|(_, value)| *value = Bytes::new());
        }
        let (pairs, bytes) = (part.len(), part.iter().map(|(key, value)| key.len() + value.len()).sum());
        self.pairs.extend(part);
        Ok(Step { pairs, bytes, is_last })
    }
}

/// A part of a scan, as of `now_ms`, and the bound from which to go on if `bytes_max` ended it.
pub(super) fn raw_step<V: ReadView>(
    view: &V,
    (space, now_ms): (RawSpace, u64),
    range: &RawRange,
    bytes_max: usize,
) -> nokv_percolator::Result<(Vec<RawPair>, Option<Bytes>)> {
    let mut pairs: Vec<RawPair> = Vec::new();
    if range.limit == 0 || (!range.upper.is_empty() && range.lower >= range.upper) {
        return Ok((pairs, None));
    }
    let mut cursor = view.cursor(space.cf(), KeyRange::new(&range.lower, &range.upper))?;
    if range.reverse {
        cursor.seek_to_last()?
    } else {
        cursor.seek_to_first()?
    }
    let (mut bytes, mut passed) = (0, Vec::new());
    while let (Some(key), Some(kept)) = (cursor.key(), cursor.value()) {
        if pairs.len() == range.limit {
            break;
        }
        if bytes >= bytes_max {
            // Downwards the bound is not in the range any more, so it is the key before.
            return Ok((pairs, Some(if range.reverse { passed.into() } else { Bytes::copy_from_slice(key) })));
        }
        bytes += key.len() + kept.len();
        if let Some(found) = space.read(kept, now_ms)? {
            pairs.push((space.user_key(key)?, Bytes::copy_from_slice(found.value)));
        }
        if range.reverse {
            passed.clear();
            passed.extend_from_slice(key);
            cursor.prev()?;
        } else {
            cursor.next()?;
        }
    }
    Ok((pairs, None))
}

//! Many raw keys at once. What is read is counted while it is collected, and bounded by its size all together; what
//! is written is one entry of the region's log.

use bytes::Bytes;
use nokv_engine::{Engine, WriteBatch};
use nokv_percolator::LatchGuard;
use nokv_raftstore::{RegionError, RequestContext};
use tokio::sync::OwnedRwLockReadGuard;

use super::admission::Access;
use super::raw_space::{RawSpace, RawValue};
use super::raw_ttl::schedule::RawEnding;
use super::{ExecuteError, Executor, RawPair, RawRange, Rejection};

/// Keys that are read in one turn.
const KEYS_PER_TURN: usize = 128;

/// What becomes of a raw key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RawWrite<'a> {
    /// The key, as it is kept.
    pub key: &'a [u8],
    /// Its new value; none = it is removed.
    pub value: Option<&'a [u8]>,
    /// Seconds after which it ends by itself; 0 = never. Only in [`RawSpace::Encoded`].
    pub ttl_s: u64,
}

impl<E: Engine> Executor<E> {
    /// Those of the keys that exist, in the order of `keys`.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn raw_batch_get(
        &self,
        context: &RequestContext,
        space: RawSpace,
        keys: &[Bytes],
    ) -> Result<Vec<RawPair>, ExecuteError> {
        let all = || keys.iter().map(|key| &key[..]);
        self.prefetch_raw(space, keys).await;
        let mut answer = self.response_memory();
        answer.room().await?;
        let view = self.view_to_read_raw(context, all, |_| Ok(())).await?;
        let mut pairs = Vec::new();
        let mut turn_end = self.options.read_step_bytes;
        for (number, key) in (1..).zip(keys) {
            if let Some((value, _)) = self.raw_look_up(&view, space, key)? {
                answer.add(1, key.len() + value.len())?;
                pairs.push((self.checked(space.user_key(key))?, value));
            }
            // Others have their turn also while nothing is found.
            if answer.bytes() >= turn_end || number % KEYS_PER_TURN == 0 {
                turn_end = answer.bytes() + self.options.read_step_bytes;
                tokio::task::yield_now().await;
                answer.room().await?;
            }
        }
        view.load().read(answer.bytes(), all);
        self.note_reads(context, space.into(), all());
        answer.finish(pairs.last_mut().map(|(key, _)| key));
        Ok(pairs)
    }

    /// The pairs of several ranges, one after the other. Each range has a view of its own.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn raw_batch_scan(
        &self,
        context: &RequestContext,
        space: RawSpace,
        ranges: &[RawRange],
    ) -> Result<Vec<RawPair>, ExecuteError> {
        self.raw_scan_ranges(context, space, ranges, false).await
    }

    /// The same; with `key_only`, values are returned as empty, and do not count towards the limit of a response.
    pub(crate) async fn raw_scan_ranges(
        &self,
        context: &RequestContext,
        space: RawSpace,
        ranges: &[RawRange],
        key_only: bool,
    ) -> Result<Vec<RawPair>, ExecuteError> {
        let mut answer = self.response_memory().of_scan();
        let mut pairs = Vec::new();
        for range in ranges {
            pairs.extend(self.raw_scan_for(&mut answer, context, space, range, key_only).await?);
        }
        answer.finish(pairs.last_mut().map(|(key, _)| key));
        Ok(pairs)
    }

    /// Writes keys; of several writes of one key the last counts. All or nothing.
    ///
    /// # Errors
    /// See [`ExecuteError`]; [`nokv_raftstore::RegionError::StaleCommand`] = it may or may not take effect.
    pub async fn raw_write(
        &self,
        context: &RequestContext,
        space: RawSpace,
        writes: &[RawWrite<'_>],
    ) -> Result<(), ExecuteError> {
        self.admit_raw(context, writes).await?;
        self.raw_write_holding(context, space, writes, None).await
    }

    /// Admits raw writes. This may wait for placement or for flow control, so the caller must hold no latch or slot.
    pub(super) async fn admit_raw(&self, context: &RequestContext, writes: &[RawWrite<'_>]) -> Result<(), Rejection> {
        let added = writes.iter().filter_map(|write| Some(write.key.len() + write.value?.len()));
        let (keys, added_bytes) = (writes.iter().map(|write| write.key), added.reduce(usize::saturating_add));
        self.admit_write(context, keys, added_bytes, Access::Write).await.map(drop)
    }

    /// Writes keys that have passed [`Executor::admit_raw`], and holds `latches` until the write is applied.
    pub(super) async fn raw_write_holding(
        &self,
        context: &RequestContext,
        space: RawSpace,
        writes: &[RawWrite<'_>],
        latches: Option<LatchGuard>,
    ) -> Result<(), ExecuteError> {
        let slots = if latches.is_some() { Vec::new() } else { self.share_raw_slots(writes).await? };
        let keys = || writes.iter().map(|write| write.key);
        let (mut admitted, mut permit) = self.admit_write(context, keys(), None, Access::Write).await?;
        let mut order = None;
        if space == RawSpace::Encoded {
            // No removal of ended keys that was decided before may come behind these.
            order = Some(self.raw_order(context).await?);
            (admitted, permit) = self.admit_write(context, keys(), None, Access::Write).await?;
            space.check(&admitted.region)?;
        }
        let (batch, ending) = self.raw_effects(context, space, writes);
        if batch.is_empty() {
            return Ok(());
        }
        let charge = self.budget.charge(batch.encoded_bytes())?;
        admitted.load().write(keys);
        self.note_writes(context, space.into(), keys());
        self.limit_writes(space.into(), keys())?;
        Ok(self.propose(&permit, batch, Box::new((latches, slots, order, ending, charge)), None).await?)
    }

    /// Waits for a removal of ended keys that is under way. To be held until the write is applied.
    pub(super) async fn raw_order(&self, context: &RequestContext) -> Result<OwnedRwLockReadGuard<()>, RegionError> {
        let order = self.raw_endings.write(context.region_id);
        tokio::time::timeout(self.options.latch_wait_max, order).await.map_err(|_| RegionError::ServerIsBusy {
            reason: "timed out waiting for expired keys to be deleted".to_owned(),
            backoff_ms: 100,
        })
    }

    /// The effects of these writes, and the earliest end among them.
    pub(super) fn raw_effects(
        &self,
        context: &RequestContext,
        space: RawSpace,
        writes: &[RawWrite<'_>],
    ) -> (WriteBatch, Option<RawEnding>) {
        let (mut batch, mut earliest) = (WriteBatch::new(), u64::MAX);
        for RawWrite { key, value, ttl_s } in writes {
            let Some(value) = value else {
                batch.delete(space.cf(), key);
                continue;
            };
            let mut expires_at_ms = 0;
            if *ttl_s != 0 {
                expires_at_ms = self.raw_now_ms(space).saturating_add(ttl_s.saturating_mul(1_000));
                earliest = earliest.min(expires_at_ms);
            }
            space.put(&mut batch, key, RawValue { value, expires_at_ms });
        }
        let (endings, region) = (&self.raw_endings, context.region_id);
        let ending = || RawEnding { endings: endings.clone(), region, expires_at_ms: earliest };
        (batch, (earliest != u64::MAX).then(ending))
    }
}

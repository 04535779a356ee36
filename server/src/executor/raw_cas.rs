//! Raw keys that are changed by compare-and-swap. These writes are ordered by latches, as those of transactions are;
//! so are other writes whose clients set `for_cas`. `raw_slots.rs` orders a swap with the rest.

use std::iter::once;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_raftstore::RequestContext;

use super::admission::Access;
use super::raw_batch::RawWrite;
use super::raw_space::RawSpace;
use super::{ExecuteError, Executor};

impl<E: Engine> Executor<E> {
    /// Does `write` where its key has the `expected` value now; none: does not exist. Returns whether it had, and what
    /// it had.
    ///
    /// # Errors
    /// As [`Executor::raw_write`].
    pub async fn raw_compare_and_swap(
        &self,
        context: &RequestContext,
        space: RawSpace,
        expected: Option<&[u8]>,
        write: RawWrite<'_>,
    ) -> Result<(bool, Option<Bytes>), ExecuteError> {
        let key = write.key;
        self.admit_raw(context, &[write]).await?;
        let pass = self.pass_ranges(context.region_id, |range| range.contains(key)).await?;
        let latches = self.latch(once(key)).await?;
        let slot = self.take_raw_slot(key).await?;
        let order = if space == RawSpace::Encoded { Some(self.raw_order(context).await?) } else { None };
        let (batch, ending) = self.raw_effects(context, space, &[write]);
        let charge = self.budget.charge(batch.encoded_bytes())?;
        let mut answer = self.response_memory();
        answer.room().await?;
        let (view, permit) = self.view(context, [key], Access::Write).await?;
        let mut found = self.raw_look_up(&view, space, key)?.map(|(value, _)| value);
        let bytes = found.as_ref().map_or(0, Bytes::len);
        answer.add(1, bytes)?;
        answer.finish(found.as_mut());
        view.load().read(bytes, || once(key));
        if found.as_deref() != expected {
            return Ok((false, found));
        }
        view.load().write(|| once(key));
        self.note_writes(context, space.into(), [key]);
        self.limit_writes(space.into(), [key])?;
        drop(view);
        let held = Box::new((pass, latches, slot, order, ending, charge));
        // The permit has the term of the view, so no other leader has written since the comparison.
        self.propose(&permit, batch, held, None).await?;
        Ok((true, found))
    }

    /// As [`Executor::raw_write`], under the latches of its keys.
    ///
    /// # Errors
    /// As [`Executor::raw_write`].
    pub async fn raw_write_in_order(
        &self,
        context: &RequestContext,
        space: RawSpace,
        writes: &[RawWrite<'_>],
    ) -> Result<(), ExecuteError> {
        self.admit_raw(context, writes).await?;
        let latches = self.latch(writes.iter().map(|write| write.key)).await?;
        self.raw_write_holding(context, space, writes, Some(latches)).await
    }
}

//! The keys of spaces and gateways do not exist for the clients of TiKV and TinyKV, which know nothing of them: their
//! scans and range deletions pass over them, and their writes are refused.

use std::sync::LazyLock;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::Key;
use nokv_raftstore::RequestContext;
use nokv_spaces::{IN_USE_END, RESERVED};

use super::admission::Access;
use super::read::clip;
use super::{Authorized, ClientKind, DoomedRange, ExecuteError, RangeKind};

/// The first of NoKV's own keys and the first key behind them, encoded.
static OWN_KEYS: LazyLock<[Bytes; 2]> =
    LazyLock::new(|| [RESERVED, IN_USE_END].map(|key| Key::encode(key).into_encoded()));

/// What a range of encoded keys has before NoKV's own keys, and behind them. An empty upper bound is none.
pub(super) fn around_own_keys(lower: &Bytes, upper: &Bytes) -> Vec<(Bytes, Bytes)> {
    let [start, end] = &*OWN_KEYS;
    if lower >= end || (!upper.is_empty() && upper <= start) {
        return vec![(lower.clone(), upper.clone())];
    }
    let before = (lower < start).then(|| (lower.clone(), start.clone()));
    let behind = (upper.is_empty() || upper > end).then(|| (end.clone(), upper.clone()));
    before.into_iter().chain(behind).collect()
}

impl ClientKind {
    /// True if a user key does not exist for this kind of client.
    pub(crate) fn cannot_see(self, key: &[u8]) -> bool {
        self != ClientKind::Own && (RESERVED..IN_USE_END).contains(&key)
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// [`delete_range`](super::Executor::delete_range) of the keys that exist for the caller.
    pub(crate) async fn delete_visible(
        &self,
        context: &RequestContext,
        range: &DoomedRange,
    ) -> Result<(), ExecuteError> {
        if self.visible_parts(range) == [range.clone()] {
            return self.delete_range(context, range).await;
        }
        // Each part must begin in the region.
        let first = (!range.lower.is_empty()).then_some(range.lower.as_ref());
        self.admit(context, first)?;
        let region = self.view(context, first, Access::Maintain).await?.0.region;
        let (lower, upper) = clip(&range.lower, &range.upper, &region);
        for part in self.visible_parts(&DoomedRange { lower, upper, kind: range.kind }) {
            self.delete_range(context, &part).await?;
        }
        Ok(())
    }

    /// [`destroy_range`](super::Executor::destroy_range) of the keys that exist for the caller.
    pub(crate) async fn destroy_visible(&self, range: &DoomedRange) -> Result<(), ExecuteError> {
        for part in self.visible_parts(range) {
            self.destroy_range(&part).await?;
        }
        Ok(())
    }

    fn visible_parts(&self, range: &DoomedRange) -> Vec<DoomedRange> {
        if self.request.client == ClientKind::Own || range.kind != RangeKind::Transactional {
            return vec![range.clone()];
        }
        let parts = around_own_keys(&range.lower, &range.upper).into_iter();
        parts.map(|(lower, upper)| DoomedRange { lower, upper, kind: range.kind }).collect()
    }
}

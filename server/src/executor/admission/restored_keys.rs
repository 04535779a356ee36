//! Detects write conflicts between a transaction and a restore from a backup, or a loss of data. Percolator's own
//! conflict check misses a restore, because restored keys keep their old commit timestamps.
//!
//! So a restore is treated as a commit of every key in its range. The commit timestamp is `Span::history`, the time of
//! the range's last restore or range deletion. A later range deletion can therefore cause a false conflict, which costs
//! only a retry. A loss of data is treated as a commit of all keys.

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange};
use nokv_percolator::{ConflictReason, Key, KeyError, Result, Timestamp};
use nokv_raftstore::marks::Span;
use nokv_raftstore::{RegionError, RegionExt as _, RegionView};

use crate::executor::Executor;
use crate::executor::commit_order::LeaderTs;

/// The ranges of a region that may have been restored since a transaction began.
#[doc(hidden)]
#[derive(Debug)]
pub struct RestoredKeys {
    start_ts: Timestamp,
    spans: Vec<Span>,
    lost_at: Option<Timestamp>,
}

impl RestoredKeys {
    /// After a loss of data, every key conflicts, even a key that the transaction locked after the loss.
    pub(super) fn after_loss(start_ts: Timestamp, lost_at: Timestamp) -> Box<Self> {
        Box::new(Self { start_ts, spans: Vec::new(), lost_at: Some(lost_at) })
    }

    /// Returns a write conflict for the first key that was restored after the transaction read the key. `keys` pairs
    /// each key with the timestamp at which it was read.
    pub(in crate::executor) fn conflict<'k>(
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
    /// The restores that may conflict with the transaction whose start timestamp is `locks_for`. Returns `None` if
    /// nothing was restored in the region of `view` since that transaction began.
    pub(in crate::executor) fn restored_keys(
        &self,
        view: &RegionView<E::View>,
        leader_ts: Option<LeaderTs>,
        locks_for: Option<Timestamp>,
    ) -> std::result::Result<Option<Box<RestoredKeys>>, RegionError> {
        // Restores have timestamps from the oracle. A `start_ts` from another source cannot be compared with them.
        let Some(start_ts) = locks_for.filter(|it| self.commit_order.is_cluster_ts(*it)) else {
            return Ok(None);
        };
        let is_newer = match self.raftstore.restore_marks(view.region.region_id()) {
            Some(marks) => marks.history <= start_ts.0,
            // This store has seen no restore, so any restore ended before this store became the leader. A transaction
            // that started after `leader_ts` is therefore newer than every restore.
            None => leader_ts.is_some_and(|it| it.timestamp <= start_ts),
        };
        if is_newer {
            return Ok(None);
        }
        let record = view.marks_record()?;
        let restored = || Box::new(RestoredKeys { start_ts, spans: record.spans(KeyRange::ALL), lost_at: None });
        Ok((record.finished != 0).then(restored))
    }
}

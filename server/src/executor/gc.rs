//! A turn of garbage collection in a region: a bounded look, a bounded batch, replicated like any other write, so that
//! replicas stay equal byte by byte. Whoever calls decides when the next turn is due.
//!
//! No latches: no command decides by what lies below the safe point (see [`GcCommand`]), and what lies above stays.

use nokv_engine::{Engine, KeyRange};
use nokv_percolator::{GcCommand, GcPosition, Outcome, Timestamp};
use nokv_raftstore::{RegionExt as _, RequestContext};
use nokv_transport::RegionId;

use super::admission::Access;
use super::{ExecuteError, Executor};

/// Where the collection of a region stands, and how much a turn may do.
#[derive(Clone, Debug)]
pub struct GcTurn {
    /// The region.
    pub region: RegionId,
    /// The version of its epoch at the beginning: if its range changes, the collection begins anew.
    pub version: u64,
    /// The safe point; the store's, when the collection began.
    pub safe_point: Timestamp,
    /// Where it stands.
    pub position: GcPosition,
    /// Whether the region's log has heard of the safe point.
    pub is_safe_point_logged: bool,
    /// Records that a turn looks at.
    pub records_max: usize,
    /// Bytes of a turn's batch, about.
    pub batch_bytes_max: usize,
}

/// Which garbage a collection removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GcEffort {
    All,
    /// Only garbage that is worth reading its range for. See [`nokv_engine::Wanted::MuchGarbage`].
    Worthwhile,
}

/// What a turn did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GcTurnResult {
    /// The region has been seen to its end.
    pub is_done: bool,
    /// Records looked at.
    pub seen: u64,
    /// Records removed.
    pub removed: u64,
    /// Bytes of the batch that removed them.
    pub batch_bytes: u64,
    /// As long as nothing that this turn saw is written, nothing of it goes at a safe point up to this one.
    pub quiet_up_to: Timestamp,
}

impl<E: Engine> Executor<E> {
    /// Does one turn, and moves the position on.
    ///
    /// # Errors
    /// See [`ExecuteError`]; the position has not moved, and the turn can be done again.
    pub async fn gc(&self, turn: &mut GcTurn) -> Result<GcTurnResult, ExecuteError> {
        self.gc_within(turn, None, GcEffort::All).await
    }

    /// Runs a read of background work off the request threads, and not behind the scans in the read pool.
    pub(super) async fn read_in_background<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> nokv_percolator::Result<T> + Send + 'static,
    ) -> Result<T, ExecuteError> {
        self.checked(crate::blocking::run(read).await.unwrap_or_else(|_| Err(nokv_engine::Error::Closed.into())))
    }

    /// Like [`Executor::gc`], for a `part` of the region.
    pub(crate) async fn gc_within(
        &self,
        turn: &mut GcTurn,
        part: Option<KeyRange<'_>>,
        effort: GcEffort,
    ) -> Result<GcTurnResult, ExecuteError> {
        let context = RequestContext { region_id: turn.region, ..RequestContext::default() };
        let (Outcome { batch, reply }, permit) = {
            let (view, permit) = self.view(&context, [], Access::Maintain).await?;
            if view.epoch().version != turn.version {
                let current = vec![view.region.as_ref().clone()];
                return Err(nokv_raftstore::RegionError::EpochNotMatch { current }.into());
            }
            let range = part.unwrap_or(view.region.range());
            // A deletion that is restored before the older put would be removed, and the key would come back.
            view.check_open(range)?;
            let (start, end, turn) = (range.start.to_vec(), range.end.to_vec(), turn.clone());
            let read = self.read_in_background(move || {
                let GcTurn { safe_point, position, records_max, batch_bytes_max, .. } = turn;
                let range = KeyRange::new(&start, &end);
                let command = GcCommand { range, safe_point, position, records_max, batch_bytes_max };
                match effort {
                    GcEffort::All => command.execute_skipping(&view.view),
                    GcEffort::Worthwhile => command.execute_lazily(&view.view),
                }
            });
            (read.await?, permit)
        };
        let bytes = batch.encoded_bytes();
        let held = Box::new(self.budget.charge(bytes)?);
        if bytes > 0 {
            if !turn.is_safe_point_logged {
                // First of all, in the log of this very region: a replica that applies what follows has applied this.
                self.raise_safe_point(&context, turn.safe_point).await?;
                turn.is_safe_point_logged = true;
            }
            self.propose_collection(&permit, batch, held).await?;
        }
        let is_done = reply.next.is_none();
        turn.position = reply.next.unwrap_or_default();
        Ok(GcTurnResult {
            is_done,
            seen: reply.seen,
            removed: reply.removed,
            batch_bytes: bytes as u64,
            quiet_up_to: reply.quiet_up_to,
        })
    }
}

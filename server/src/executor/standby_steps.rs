//! The views and proposals of a replicator's steps. They take no latches: under a standby mark nobody else writes, and
//! two replicators of one epoch write the same records.

use bytes::Bytes;
use nokv_engine::{Engine, WriteBatch};
use nokv_percolator::{Reply, Timestamp};
use nokv_raftstore::marks::Instruction;
use nokv_raftstore::{Proposal, RegionExt as _, RegionView, RequestContext};

use super::standby::not_caught_up;
use super::{ExecuteError, Executor};

impl<E: Engine> Executor<E> {
    /// The leader's view for a step.
    pub(crate) async fn view_for_step(&self, context: &RequestContext) -> Result<RegionView<E::View>, ExecuteError> {
        self.admit(context, [])?;
        // An old disk must be neither advanced nor promoted.
        if !self.disk_check.is_accepted().await? {
            return Err(not_caught_up().into());
        }
        self.view(context, []).await
    }

    /// As [`Executor::view_to_export`], unless versions that `version` needs may be missing.
    pub(crate) async fn view_to_copy(
        &self,
        context: &RequestContext,
        range: (Bytes, Bytes),
        version: Timestamp,
    ) -> Result<Reply<RegionView<E::View>>, ExecuteError> {
        let (view, _) = self.view_to_export(context, range, version).await?;
        Ok(self.check_view(&view, version)?.map(|()| view))
    }

    /// Replicates `instruction`, and the batch that `ops` makes for the current safe point, under the term and the
    /// epoch of `view`.
    pub(crate) async fn replicate_step(
        &self,
        view: &RegionView<E::View>,
        instruction: Instruction<'_>,
        ops: impl FnOnce(Timestamp) -> WriteBatch,
    ) -> Result<(), ExecuteError> {
        let applied = {
            let _before_collection = self.standby.collection.read();
            let mut batch = instruction.batch();
            batch.append(&ops(self.safe_point()));
            let held = Box::new(self.charge(batch.encoded_bytes())?);
            let region_id = view.region.region_id();
            self.propose(Proposal { region_id, term: view.term, epoch: view.epoch(), batch, held }, None)
        };
        Ok(applied.await?)
    }
}

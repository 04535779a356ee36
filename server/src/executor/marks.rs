//! Writes that change a region's history number or restore marks, and the writes of a restore.
//! The entry is checked again when it is applied; see [`nokv_raftstore::marks`].

use nokv_engine::{Engine, KeyRange, WriteBatch};
use nokv_percolator::Timestamp;
use nokv_raftstore::marks::{Instruction, Step};
use nokv_raftstore::{LeaderRegion, Proposal, RegionError, RegionExt as _, RequestContext};

use super::{ExecuteError, Executor};

impl<E: Engine> Executor<E> {
    /// Runs a step of restore `restore` on `range`, which must lie in the region of `context`.
    ///
    /// # Errors
    /// See [`ExecuteError`]; [`RegionError::StaleCommand`] = it may or may not take effect. Every step can be repeated.
    pub async fn restore_step(
        &self,
        context: &RequestContext,
        (step, restore): (Step, u64),
        range: KeyRange<'_>,
        ops: &WriteBatch,
    ) -> Result<(), ExecuteError> {
        self.instruct(context, Instruction::of_range(step, restore, 0, range), ops).await
    }

    /// The same for a whole instruction.
    pub(crate) async fn instruct(
        &self,
        context: &RequestContext,
        instruction: Instruction<'_>,
        ops: &WriteBatch,
    ) -> Result<(), ExecuteError> {
        let range = instruction.range;
        let leader = self.admit_if(context, |region| {
            let is_inside = nokv_raftstore::marks::intersection(range, region.range()) == Some(range);
            if is_inside { Ok(()) } else { Err(RegionError::EpochNotMatch { current: vec![region.clone()] }) }
        })?;
        let LeaderRegion { region, term, .. } = leader;
        let held = Box::new(self.charge(ops.encoded_bytes())?);
        let proposal = Proposal { region_id: context.region_id, term, epoch: region.epoch(), batch: ops.clone(), held };
        self.replicate_instructed(instruction, proposal).await
    }

    /// Replicates a batch behind `instruction`, with a new timestamp if the step raises the history number.
    pub(super) async fn replicate_instructed(
        &self,
        mut instruction: Instruction<'_>,
        mut proposal: Proposal,
    ) -> Result<(), ExecuteError> {
        if !instruction.step.keeps_history() && self.max_ts_sync.has_oracle() {
            proposal.held = Box::new((proposal.held, self.pause_resolved_ts(proposal.region_id)));
            let reason = "failed to get a timestamp from placement".to_owned();
            let drawn = self.max_ts_sync.timestamp().await;
            instruction.timestamp = drawn.ok_or(RegionError::ServerIsBusy { reason, backoff_ms: 100 })?.0;
            // Copies order this entry by its timestamp, so what is locked after it has to commit above that.
            let at = Timestamp(instruction.timestamp);
            self.in_memory_locks.raise(at);
            self.read_timestamps.note_range(proposal.region_id, instruction.range, self.read_at(at));
        }
        let ops = std::mem::replace(&mut proposal.batch, instruction.batch());
        proposal.batch.append(&ops);
        Ok(self.replicate(proposal).await?)
    }
}

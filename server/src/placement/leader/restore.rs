//! What the coordinator of a restore changes on the placement leader.
//! It runs on the same node.

use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_placement::clock::Allocator;
use nokv_placement::state::Command;

use crate::placement::{Placement, PlacementError};

impl<E: Engine> Placement<E> {
    /// Moves the next timestamp above `timestamp`, as a new leader would find it after the bound was raised.
    pub(crate) async fn advance_clock(&self, timestamp: u64) -> Result<(), PlacementError> {
        while self.timestamps(1).await? <= timestamp {
            self.decide(Command::RaiseTimestampBound { bound_ms: Timestamp(timestamp).physical_ms() + 1 }).await?;
            let now = self.reading();
            self.look(|leader| {
                *leader.allocator.lock() = Allocator::starting_at(leader.state.timestamp_bound_ms(), now)
            })?;
        }
        Ok(())
    }
}

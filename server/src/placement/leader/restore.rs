//! What the coordinator of a restore changes on the placement leader.
//! It runs on the same node.

use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_placement::clock::Allocator;
use nokv_placement::state::{Command, RestoreChange};
use tokio::sync::oneshot;

use super::leader_loop::Job;
use crate::placement::{Placement, PlacementError};

impl<E: Engine> Placement<E> {
    /// Decides `change`, and returns when it is applied.
    pub(crate) async fn change_restore(&self, change: RestoreChange) -> Result<(), PlacementError> {
        let (answer, receiver) = oneshot::channel();
        self.inner.jobs.send(Job::Restore(change, answer)).await.map_err(|_| PlacementError::Stopping)?;
        receiver.await.unwrap_or(Err(PlacementError::Stopping)).map(drop)
    }

    /// Moves the next timestamp above `timestamp`, as a new leader would find it after the bound was raised.
    pub(crate) async fn advance_clock(&self, timestamp: u64) -> Result<(), PlacementError> {
        while self.timestamps(1).await? <= timestamp {
            self.decide(Command::RaiseTimestampBound { bound_ms: Timestamp(timestamp).physical_ms() + 1 }).await?;
            let now = self.reading();
            self.look(|leader| leader.allocator = Allocator::starting_at(leader.state.timestamp_bound_ms(), now))?;
        }
        Ok(())
    }
}

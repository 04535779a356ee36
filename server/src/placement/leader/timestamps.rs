//! Timestamps from the replicated bound. They are taken from memory; then it is made sure that this node still leads
//! in the term in which it took them: nobody can have been answered by a later leader, whose timestamps are all larger.

use std::time::Duration;

use nokv_engine::Engine;
use nokv_engine::failpoint::{self, GRANT_TIMESTAMPS_UNASKED, RAISE_BOUND_BEFORE_DURABLE};
use nokv_placement::clock::{AllocateError, Decision};
use nokv_placement::state::Command;

use crate::placement::host::context;
use crate::placement::{Placement, PlacementError};

/// How often a caller waits for a bound, or for time to catch up with demand.
const TRIES: u32 = 20;

impl<E: Engine> Placement<E> {
    /// `count` timestamps that follow one another; the first.
    ///
    /// # Errors
    /// [`PlacementError`]; none was handed out then.
    pub async fn timestamps(&self, count: u32) -> Result<u64, PlacementError> {
        let started = tokio::time::Instant::now();
        self.allocate(count).await.inspect(|_| self.inner.timestamp_metrics.count(count, started.elapsed()))
    }

    async fn allocate(&self, count: u32) -> Result<u64, PlacementError> {
        for _ in 0..TRIES {
            let reading = self.reading();
            let (term, decision) = self.look(|leader| (leader.term, leader.allocator.allocate(reading, count)))?;
            match decision {
                Ok(Decision::Granted { first }) if failpoint::is_on(GRANT_TIMESTAMPS_UNASKED) => return Ok(first),
                Ok(Decision::Granted { first }) => {
                    let view = self.inner.raftstore.view(&context()).await?;
                    return if view.term == term { Ok(first) } else { Err(PlacementError::NotLeader) };
                }
                Ok(Decision::BoundNeeded { bound_ms }) if failpoint::is_on(RAISE_BOUND_BEFORE_DURABLE) => {
                    self.look(|leader| leader.allocator.bound_is_durable(bound_ms))?;
                }
                Ok(Decision::BoundNeeded { bound_ms }) => {
                    self.decide(Command::RaiseTimestampBound { bound_ms }).await?;
                }
                Err(AllocateError::TooFast { wait_ms }) => tokio::time::sleep(Duration::from_millis(wait_ms)).await,
                Err(error) => return Err(error.into()),
            }
        }
        Err(AllocateError::TooFast { wait_ms: 1 }.into())
    }
}

//! Timestamps from the replicated bound. They are taken from memory; then it is made sure that this node still leads
//! in the term in which it took them: nobody can have been answered by a later leader, whose timestamps are all larger.

use std::time::Duration;

use nokv_engine::Engine;
use nokv_engine::failpoint::{self, GRANT_TIMESTAMPS_UNASKED, RAISE_BOUND_BEFORE_DURABLE};
use nokv_placement::clock::{AllocateError, BATCH_MAX, Decision};
use nokv_placement::state::Command;

use super::standby_clock::{StandbyGrant, Wanted};
use crate::placement::host::context;
use crate::placement::{Placement, PlacementError};

/// How often a caller waits for a bound, or for time to catch up with demand.
const TRIES: u32 = 20;

/// A batch of timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Grant {
    /// The first of them.
    pub first: u64,
    /// The cluster is a standby, and `first` stands for all of them. Others may have received it too.
    pub repeated: bool,
    /// The id of the cluster's current history; 0 below cluster version 0.4.
    pub history: u64,
}

/// Which clock has answered.
enum Allocation {
    Own(Result<Decision, AllocateError>),
    Standby(StandbyGrant),
}

impl<E: Engine> Placement<E> {
    /// `count` timestamps that follow one another; the first. A standby returns its resolved timestamp instead.
    ///
    /// # Errors
    /// [`PlacementError`]; none was handed out then.
    pub async fn timestamps(&self, count: u32) -> Result<u64, PlacementError> {
        self.grant_timestamps(count, true).await.map(|grant| grant.first)
    }

    /// As [`Placement::timestamps`], but a standby repeats a timestamp only if the caller `accepts_repeat`.
    ///
    /// # Errors
    /// As [`Placement::timestamps`].
    pub async fn grant_timestamps(&self, count: u32, accepts_repeat: bool) -> Result<Grant, PlacementError> {
        let started = tokio::time::Instant::now();
        let granted = self.allocate(count, accepts_repeat).await;
        granted.inspect(|_| self.inner.timestamp_metrics.count(count, started.elapsed()))
    }

    async fn allocate(&self, count: u32, accepts_repeat: bool) -> Result<Grant, PlacementError> {
        let mut wanted = if accepts_repeat { Wanted::Resolved } else { Wanted::Distinct };
        for _ in 0..TRIES {
            let reading = self.reading();
            let (term, history, allocation) = self.with_clock(|clock| {
                let is_valid = (1..=BATCH_MAX).contains(&count);
                let of_standby = is_valid.then(|| clock.standby.allocate(&clock.decided, count, wanted)).flatten();
                let own = || Allocation::Own(clock.allocator.lock().allocate(reading, count));
                (clock.term, clock.history, of_standby.map_or_else(own, Allocation::Standby))
            })?;
            let (first, repeated) = match allocation {
                Allocation::Own(Ok(Decision::Granted { first })) => (first, false),
                Allocation::Standby(StandbyGrant::Distinct(first)) => (first, false),
                Allocation::Standby(StandbyGrant::Repeated(first)) => (first, true),
                Allocation::Own(Ok(Decision::BoundNeeded { bound_ms })) => {
                    if failpoint::is_on(RAISE_BOUND_BEFORE_DURABLE) {
                        self.look(|leader| leader.allocator.lock().bound_is_durable(bound_ms))?;
                    } else {
                        self.decide(Command::RaiseTimestampBound { bound_ms }).await?;
                    }
                    continue;
                }
                Allocation::Standby(StandbyGrant::Reserve(timestamp)) => {
                    // In a box, so that other requests pay nothing for it.
                    let reserved =
                        self.with_leader(move |it, batch| it.state.reserve_standby_timestamps(timestamp, batch));
                    Box::pin(reserved).await?;
                    wanted = Wanted::Reserved;
                    continue;
                }
                Allocation::Own(Err(AllocateError::TooFast { wait_ms })) => {
                    tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                    continue;
                }
                Allocation::Own(Err(error)) => return Err(error.into()),
                Allocation::Standby(StandbyGrant::Unavailable(reason)) => {
                    return Err(PlacementError::of_standby(reason));
                }
            };
            if !failpoint::is_on(GRANT_TIMESTAMPS_UNASKED) && self.inner.raftstore.view(&context()).await?.term != term
            {
                return Err(PlacementError::NotLeader);
            }
            return Ok(Grant { first, repeated, history });
        }
        Err(AllocateError::TooFast { wait_ms: 1 }.into())
    }
}

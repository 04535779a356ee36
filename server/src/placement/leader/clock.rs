//! What a timestamp is made from, under a lock of its own: heartbeats, scheduling and status requests do not hold it.
//! Commands do, because they may begin a history or change the cluster's role between two timestamps.
//!
//! Locks are taken in this order: the leader's state, the clock, the allocator.

use std::sync::Arc;

use nokv_engine::Engine;
use nokv_placement::clock::Allocator;
use nokv_placement::state::State;
use nokv_proto::nokvpb::ReplicationRecord;
use parking_lot::Mutex;

use super::leader_state::LeaderState;
use super::standby_clock::StandbyClock;
use crate::placement::{Placement, PlacementError};

/// The source of one leader's timestamps.
#[derive(Debug)]
pub(crate) struct Clock {
    pub(super) term: u64,
    pub(super) allocator: Arc<Mutex<Allocator>>,
    pub(super) standby: StandbyClock,
    /// The id of the current history.
    pub(super) history: u64,
    /// The role and link of the replication record, which may not be durable yet.
    pub(super) decided: ReplicationRecord,
}

impl Clock {
    fn of(LeaderState { term, allocator, state, .. }: &LeaderState) -> Self {
        let (standby, decided) = (StandbyClock::starting_at(state.replication()), ReplicationRecord::default());
        let mut clock = Self { term: *term, allocator: allocator.clone(), standby, history: 0, decided };
        clock.follow(state);
        clock
    }

    /// Copies what commands may have changed.
    pub(super) fn follow(&mut self, state: &State) {
        self.history = state.lineage().current();
        (self.decided.role, self.decided.link_id) = (state.replication().role, state.replication().link_id);
    }
}

impl<E: Engine> Placement<E> {
    /// Replaces the leader's state and its clock together.
    pub(super) fn set_leader(&self, leader: Option<LeaderState>) {
        let mut state = self.inner.leader_state.lock();
        *self.inner.clock.lock() = leader.as_ref().map(Clock::of);
        *state = leader;
    }

    /// Runs `work` between two timestamps, if this node leads.
    pub(super) fn with_clock<R>(&self, work: impl FnOnce(&mut Clock) -> R) -> Result<R, PlacementError> {
        self.inner.clock.lock().as_mut().map(work).ok_or(PlacementError::NotLeader)
    }
}

//! Repairs that wait because their stores are at the limit of moves. They are queued, and the first ones begin as soon
//! as another move ends, so that the pace of a repair is that of the stores and not that of the patrol.

use std::collections::{BTreeSet, VecDeque};

use nokv_raftstore::RegionId;

use super::influence::Influence;
use super::place::Look;
use super::replicas::check_replicas;
use super::{Kind, NextStep, Operator, Outcome, PeerIds, Scheduler, Step};
use crate::state::State;

/// Queued regions that [`Scheduler::resume`] passes over before it stops. It bounds the work of one call; regions
/// behind them are still found by their heartbeats and by the patrol.
const PASSED_MAX: usize = 256;

/// The regions whose repair waits, first come first served.
///
/// Invariant: `queue` and `queued` hold the same regions, each once.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    queue: VecDeque<RegionId>,
    queued: BTreeSet<RegionId>,
    /// An operator has ended since the queue was last served.
    has_room: bool,
    /// One of them was a completed move that balances data.
    is_balancing: bool,
}

impl Waiting {
    pub(super) fn note_end(&mut self, operator: &Operator, outcome: Outcome) {
        // After a failure the patrol sets the pace, or a store that cannot follow would be tried without a pause.
        if outcome == Outcome::Done {
            let moved = operator.steps.iter().any(|step| matches!(step, Step::AddLearner(_)));
            self.has_room = true;
            self.is_balancing |= moved && operator.kind == Kind::Balance;
        }
    }
}

/// What became of a region that was checked for repairs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repair {
    /// It has an operator, needs none, or cannot be repaired with the stores that there are.
    NotWaiting,
    /// Only operators in flight keep it from beginning.
    Waits,
}

impl Scheduler {
    /// Begins the moves that waited for operators that have ended since; their first steps, for the regions' leaders.
    /// To be called after heartbeats were taken in. It costs nothing if no operator has ended.
    pub fn resume(&mut self, state: &State, now_ms: u64, ids: &mut PeerIds<'_>) -> Vec<NextStep> {
        if !std::mem::take(&mut self.waiting.has_room) {
            return Vec::new();
        }
        let mut look = self.look(state, now_ms);
        let (mut begun, mut passed) = (Vec::new(), Vec::new());
        while passed.len() < PASSED_MAX {
            let Some(id) = self.waiting.queue.pop_front() else { break };
            match self.repair(&mut look, id, &mut begun, ids) {
                Repair::Waits => passed.push(id),
                Repair::NotWaiting => _ = self.waiting.queued.remove(&id),
            }
        }
        passed.into_iter().rev().for_each(|id| self.waiting.queue.push_front(id));
        if std::mem::take(&mut self.waiting.is_balancing) && !state.settings().balance_paused {
            self.spread_data(&mut look, &mut begun, ids);
        }
        self.first_steps(state, &begun)
    }

    /// Begins the repairs that these regions need, and queues those that have to wait.
    pub(super) fn mend(
        &mut self,
        look: &mut Look<'_>,
        regions: &[RegionId],
        begun: &mut Vec<RegionId>,
        ids: &mut PeerIds<'_>,
    ) {
        for id in regions {
            if self.repair(look, *id, begun, ids) == Repair::Waits && self.waiting.queued.insert(*id) {
                self.waiting.queue.push_back(*id);
            }
        }
    }

    fn repair(
        &mut self,
        look: &mut Look<'_>,
        id: RegionId,
        begun: &mut Vec<RegionId>,
        ids: &mut PeerIds<'_>,
    ) -> Repair {
        let state = look.state;
        let Some(info) = state.regions().get(id).filter(|_| !self.operators.contains_key(&id)) else {
            return Repair::NotWaiting;
        };
        let waits = match check_replicas(look, info) {
            Some(plan) => !self.begin(look, plan, begun, ids),
            None if self.operators.is_empty() => false,
            None => {
                let (heartbeats, influence) = (look.heartbeats.clone(), Influence::default());
                check_replicas(&Look { state, heartbeats, influence, now_ms: look.now_ms }, info).is_some()
            }
        };
        if waits { Repair::Waits } else { Repair::NotWaiting }
    }
}

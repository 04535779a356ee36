//! Repairs that wait because their stores are at the limit of moves. They are queued, and the first ones begin as soon
//! as another move ends, so that the pace of a repair is that of the stores and not that of the patrol.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use nokv_raftstore::RegionId;

use super::place::Look;
use super::replicas::check_replicas;
use super::{Kind, NextStep, Operator, Outcome, PeerIds, Scheduler, Step};
use crate::state::State;

/// Repairs that heartbeats plan between two ticks, times the number of stores. Further ones are queued.
const REPORTED_WORK_MAX: usize = 4_096;
/// Each round of [`Scheduler::resume`] ranks all stores, so rounds are a millisecond apart for so many of them.
const STORES_PER_PAUSE_MS: usize = 20;
/// Time for which heartbeats do not retry a failed repair, or a store that cannot follow would be asked for ever.
const RETRY_PAUSE_MS: u64 = 5_000;

/// The regions whose repair waits, first come first served.
///
/// Invariant: `queue` and `queued` hold the same regions, each once.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    queue: VecDeque<RegionId>,
    queued: BTreeSet<RegionId>,
    /// A repair of the queue may be able to begin.
    has_room: bool,
    /// A move that balances data has completed since the last round.
    is_balancing: bool,
    /// So has a leader transfer.
    is_transferring: bool,
    next_round_ms: u64,
    /// See [`REPORTED_WORK_MAX`].
    reported_work: usize,
    /// Regions whose repair failed, and the end of their pause.
    failed: BTreeMap<RegionId, u64>,
}

impl Waiting {
    pub(super) fn note_end(&mut self, operator: &Operator, outcome: Outcome, now_ms: u64) {
        // After a failure the patrol sets the pace, or a store that cannot follow would be tried without a pause.
        if outcome == Outcome::Done {
            let moved = operator.steps.iter().any(|step| matches!(step, Step::AddLearner(_)));
            self.has_room = true;
            self.is_balancing |= moved && operator.kind == Kind::Balance;
            self.is_transferring |= operator.kind == Kind::Leader;
        } else if operator.kind == Kind::Repair {
            self.failed.insert(operator.region, now_ms + RETRY_PAUSE_MS);
        }
    }

    pub(super) fn note_tick(&mut self, state: &State, now_ms: u64) {
        self.has_room |= !self.queue.is_empty();
        self.reported_work = 0;
        self.failed.retain(|_, until_ms| *until_ms > now_ms);
        self.pause(state, now_ms);
    }

    fn pause(&mut self, state: &State, now_ms: u64) {
        self.next_round_ms = now_ms + (state.store_count() / STORES_PER_PAUSE_MS) as u64;
    }

    fn push(&mut self, id: RegionId) {
        if self.queued.insert(id) {
            self.queue.push_back(id);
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
    /// Begins the moves that waited for operators that have ended since, and continues the patrol; the first steps, for
    /// the regions' leaders. To be called after heartbeats were taken in, and several times between two ticks. It costs
    /// nothing if nothing is due.
    pub fn resume(&mut self, state: &State, now_ms: u64, ids: &mut PeerIds<'_>) -> Vec<NextStep> {
        if !self.waiting.has_room && self.patrol_due == 0 || now_ms < self.waiting.next_round_ms {
            return Vec::new();
        }
        self.waiting.pause(state, now_ms);
        let (mut look, mut begun) = (self.look(state, now_ms), Vec::new());
        if self.waiting.has_room {
            self.waiting.has_room = self.serve_queue(&mut look, &mut begun, ids);
        }
        let on_patrol = self.patrol(&mut look, &mut begun, ids);
        self.merge(&mut look, &on_patrol, &mut begun, ids);
        if std::mem::take(&mut self.waiting.is_balancing) && !state.settings().balance_paused {
            self.spread_data(&mut look, &mut begun, ids);
        }
        if std::mem::take(&mut self.waiting.is_transferring) {
            self.spread_leaders(&mut look, &mut begun, ids);
        }
        self.first_steps(state, &begun)
    }

    /// Tries a batch of the queue. Regions that still wait go to its end, so that they hold up no others, and a quarter
    /// of a batch of them shows that the stores are busy. Returns true if the next batch is worth trying.
    fn serve_queue(&mut self, look: &mut Look<'_>, begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) -> bool {
        let (idle, batch, queued) = (look.idle(), look.batch_regions(), self.waiting.queue.len());
        let mut passed = 0;
        for _ in 0..queued.min(batch) {
            let Some(id) = self.waiting.queue.pop_front() else { break };
            if self.repair(look, &idle, id, begun, ids) == Repair::NotWaiting {
                self.waiting.queued.remove(&id);
                continue;
            }
            self.waiting.queue.push_back(id);
            passed += 1;
            if passed >= batch / 4 {
                return false;
            }
        }
        queued > batch
    }

    /// Begins or queues the repair that a heartbeat has shown to be needed.
    pub(super) fn mend_reported(&mut self, state: &State, id: RegionId, now_ms: u64, ids: &mut PeerIds<'_>) {
        if self.waiting.failed.get(&id).is_some_and(|until_ms| *until_ms > now_ms) {
            return;
        }
        if self.waiting.reported_work >= REPORTED_WORK_MAX {
            return self.waiting.push(id);
        }
        self.waiting.reported_work += state.store_count();
        self.mend(&mut self.look(state, now_ms), &[id], &mut Vec::new(), ids);
    }

    /// Begins the repairs that these regions need, and queues those that have to wait.
    pub(super) fn mend(
        &mut self,
        look: &mut Look<'_>,
        regions: &[RegionId],
        begun: &mut Vec<RegionId>,
        ids: &mut PeerIds<'_>,
    ) {
        let idle = look.idle();
        for id in regions {
            if self.repair(look, &idle, *id, begun, ids) == Repair::Waits {
                self.waiting.push(*id);
            }
        }
    }

    fn repair(
        &mut self,
        look: &mut Look<'_>,
        idle: &Look<'_>,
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
            None => !self.operators.is_empty() && check_replicas(idle, info).is_some(),
        };
        if waits { Repair::Waits } else { Repair::NotWaiting }
    }
}

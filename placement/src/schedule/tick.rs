//! The periodic patrol over the whole cluster: stores that are down or being removed, a part of all regions, balance.
//! What is decided is admitted at once and counts for the next decision; each region's leader gets the step with its
//! next heartbeat, or by the result of the tick, at once.

use nokv_engine::failpoint;
use nokv_raftstore::{RegionId, StoreId};

use super::place::Look;
use super::plan::Plan;
use super::{Condition, NextStep, PeerIds, Scheduler};
use crate::state::{Command, State, StoreRecord};

/// Ticks in which the patrol checks all regions, if that takes more than one batch for each.
const PATROL_TICKS: usize = 150;

/// A planted bug: a tick plans for all regions of the lost stores.
#[doc(hidden)]
pub const PLAN_ALL_LOST: &str = "placement: plan for all regions of lost stores";

/// Result of a tick.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tick {
    /// For the leaders of these regions, at once.
    pub next_steps: Vec<NextStep>,
    /// For the state: stores that have left.
    pub commands: Vec<Command>,
}

impl Scheduler {
    /// Checks the cluster. To be called every few seconds.
    pub fn tick(&mut self, state: &State, now_ms: u64, ids: &mut PeerIds<'_>) -> Tick {
        self.follow_unreported(state, now_ms);
        self.expire(state, now_ms);
        self.waiting.note_tick(state, now_ms);
        let mut look = self.look(state, now_ms);
        let mut begun = Vec::new();
        let to_move = self.on_lost_stores(&look);
        self.mend(&mut look, &to_move, &mut begun, ids);
        self.patrol_due = look.batch_regions().max(state.regions().len() / PATROL_TICKS);
        let on_patrol = self.patrol(&mut look, &mut begun, ids);
        self.patrol_keyspaces(&mut look, &mut begun, ids);
        self.patrol_shards(&mut look, &mut begun, ids);
        self.merge(&mut look, &on_patrol, &mut begun, ids);
        self.spread_load(&mut look, &mut begun, ids);
        if !state.settings().balance_paused {
            self.spread_data(&mut look, &mut begun, ids);
        }
        self.spread_leaders(&mut look, &mut begun, ids);
        Tick { next_steps: self.first_steps(state, &begun), commands: self.finish_removals(state, now_ms) }
    }

    fn expire(&mut self, state: &State, now_ms: u64) {
        while let Some((key, until_ms)) = self.left_order.front().copied().filter(|(_, until_ms)| *until_ms <= now_ms) {
            self.left_order.pop_front();
            if self.left.get(&key) == Some(&until_ms) {
                self.left.remove(&key);
            }
        }
        self.paused.retain(|_, until_ms| *until_ms > now_ms);
        // The cooldown may have been shortened since a region began its own.
        let rested_ms = now_ms.saturating_add(state.settings().cooldown_ms);
        self.resting.retain(|_, until_ms| {
            *until_ms = rested_ms.min(*until_ms);
            *until_ms > now_ms
        });
    }

    /// A batch of regions, in equal shares from the stores that must be emptied. The other regions of these stores are
    /// queued by their heartbeats and by the patrol.
    fn on_lost_stores(&self, look: &Look<'_>) -> Vec<RegionId> {
        let lost = look.state.stores().map(StoreRecord::id).filter(|store| look.needs_emptying(*store));
        let lost = Vec::from_iter(lost.map(|store| look.state.regions().on_store(store)).filter(|it| it.peers() > 0));
        let batch = if failpoint::is_on(PLAN_ALL_LOST) { usize::MAX } else { look.batch_regions() };
        let share = batch.div_ceil(lost.len().max(1));
        let shares = lost.iter().flat_map(|it| it.ids().filter(|id| !self.operators.contains_key(id)).take(share));
        shares.take(batch).collect()
    }

    /// Checks the replicas of the next batch of regions that is due, and returns it.
    pub(super) fn patrol(
        &mut self,
        look: &mut Look<'_>,
        begun: &mut Vec<RegionId>,
        ids: &mut PeerIds<'_>,
    ) -> Vec<RegionId> {
        let count = self.patrol_due.min(look.batch_regions());
        let regions = Vec::from_iter(look.state.regions().iter_after(self.patrol).take(count).map(|info| info.id()));
        self.patrol_due -= count;
        self.patrol = if regions.len() < count { RegionId(0) } else { regions.last().copied().unwrap_or(self.patrol) };
        self.mend(look, &regions, begun, ids);
        regions
    }

    /// The steps with which the operators of these regions begin.
    pub(super) fn first_steps(&self, state: &State, begun: &[RegionId]) -> Vec<NextStep> {
        let map = state.regions();
        begun.iter().filter_map(|id| self.operators.get(id)?.next_step(map.get(*id)?, map)).collect()
    }

    pub(super) fn merge(
        &mut self,
        look: &mut Look<'_>,
        regions: &[RegionId],
        begun: &mut Vec<RegionId>,
        ids: &mut PeerIds<'_>,
    ) {
        for id in regions {
            let plan = look.state.regions().get(*id).and_then(|info| self.check_merge(look, info));
            if let Some(plan) = plan {
                self.begin(look, plan, begun, ids);
            }
        }
    }

    pub(super) fn begin(
        &mut self,
        look: &mut Look<'_>,
        plan: Plan,
        begun: &mut Vec<RegionId>,
        ids: &mut PeerIds<'_>,
    ) -> bool {
        let Some(operator) = self.admit(look, plan, ids) else { return false };
        look.count(&operator);
        begun.push(operator.region);
        true
    }
}

impl Look<'_> {
    /// True if a store's peers must go elsewhere.
    pub(super) fn needs_emptying(&self, store: StoreId) -> bool {
        matches!(self.condition(store), Condition::Down | Condition::Removing | Condition::Tombstone)
    }
}

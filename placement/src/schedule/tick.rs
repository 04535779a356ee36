//! The periodic patrol over the whole cluster: stores that are down or being removed, a part of all regions, balance.
//! What is decided is admitted at once and counts for the next decision; each region's leader gets the step with its
//! next heartbeat, or by the result of the tick, at once.

use nokv_proto::metapb::StoreState;
use nokv_raftstore::{RegionId, StoreId};

use super::place::Look;
use super::plan::Plan;
use super::{Condition, NextStep, PeerIds, Scheduler};
use crate::state::{Command, State, StoreRecord};

/// Regions that a tick checks on its patrol.
const PATROL: usize = 1_024;
/// Maximum number of moves of each kind that a tick begins.
const BEGUN_MAX: usize = 256;

/// Maximum number of decisions about hot regions in a tick.
const HOT_BEGUN_MAX: usize = 8;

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
        self.left.retain(|_, until_ms| *until_ms > now_ms);
        // The cooldown may have been shortened since a region began its own.
        let rested_ms = now_ms.saturating_add(state.settings().cooldown_ms);
        self.resting.values_mut().for_each(|until_ms| *until_ms = rested_ms.min(*until_ms));
        self.resting.retain(|_, until_ms| *until_ms > now_ms);
        self.hot.retain(|id, _| state.regions().get(*id).is_some());
        let mut look = self.look(state, now_ms);
        let mut begun = Vec::new();
        let ids_of = state.stores().map(|record| record.id());
        let to_empty: Vec<StoreId> = ids_of.filter(|store| look.needs_emptying(*store)).collect();
        for store in to_empty {
            let regions: Vec<RegionId> = state.regions().on_store(store).ids().collect();
            self.mend(&mut look, &regions, &mut begun, ids);
        }
        let mut on_patrol: Vec<RegionId> =
            state.regions().iter_after(self.patrol).take(PATROL).map(|info| info.id()).collect();
        self.patrol = on_patrol.last().copied().unwrap_or_default();
        if on_patrol.len() < PATROL {
            self.patrol = RegionId(0);
        }
        self.mend(&mut look, &on_patrol, &mut begun, ids);
        self.patrol_keyspaces(&mut look, &mut begun, ids);
        self.patrol_shards(&mut look, &mut begun, ids);
        if !state.settings().balance_paused {
            on_patrol.retain(|id| !self.operators.contains_key(id));
            self.merge(&mut look, &on_patrol, &mut begun, ids);
            self.balance(&mut look, &mut begun, ids);
        }
        Tick { next_steps: self.first_steps(state, &begun), commands: look.emptied() }
    }

    /// The steps with which the operators of these regions begin.
    pub(super) fn first_steps(&self, state: &State, begun: &[RegionId]) -> Vec<NextStep> {
        let map = state.regions();
        begun.iter().filter_map(|id| self.operators.get(id)?.next_step(map.get(*id)?, map)).collect()
    }

    fn merge(&mut self, look: &mut Look<'_>, regions: &[RegionId], begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) {
        for id in regions {
            let plan = look.state.regions().get(*id).and_then(|info| self.check_merge(look, info));
            if let Some(plan) = plan {
                self.begin(look, plan, begun, ids);
            }
        }
    }

    fn balance(&mut self, look: &mut Look<'_>, begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) {
        for _ in 0..HOT_BEGUN_MAX {
            let Some(plan) = self.balance_hot(look) else { break };
            if !self.begin(look, plan, begun, ids) {
                break;
            }
        }
        self.spread_data(look, begun, ids);
        let mut tired = Vec::new();
        for _ in 0..BEGUN_MAX {
            let Some(plan) = self.balance_leaders(look, &mut tired) else { break };
            if !self.begin(look, plan, begun, ids) {
                break;
            }
        }
    }

    /// Begins as many moves that balance data as the limits allow.
    pub(super) fn spread_data(&mut self, look: &mut Look<'_>, begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) {
        let mut tired = Vec::new();
        for _ in 0..BEGUN_MAX {
            let Some(plan) = self.balance_data(look, &mut tired) else { break };
            if !self.begin(look, plan, begun, ids) {
                break;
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
    fn needs_emptying(&self, store: StoreId) -> bool {
        matches!(self.condition(store), Condition::Down | Condition::Removing | Condition::Tombstone)
    }

    /// Stores being removed that hold nothing any more, by the map and by their own reports while they send any.
    fn emptied(&self) -> Vec<Command> {
        let removing = self.state.stores().filter(|record| record.state() == StoreState::Offline).map(StoreRecord::id);
        let empty = removing.filter(|store| {
            let is_away =
                self.heartbeats.heartbeat_age_ms(*store, self.now_ms) >= self.state.settings().store_disconnected_ms;
            let says_so = is_away || self.heartbeats.report(*store).peers == 0;
            says_so && self.state.regions().on_store(*store).peers() == 0
        });
        empty.map(Command::SetTombstone).collect()
    }
}

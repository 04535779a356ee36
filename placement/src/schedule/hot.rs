//! Load balancing: of a store that has more than its share, a busy region's leader goes to a follower, or its peer to
//! another store; a region that alone is too much for any is split, if a part can then use another store's spare CPU.
//!
//! [`Flow`](crate::regions::Flow) defines the cost of a region to each store: reads cost the leader alone, writes every
//! peer.
//!
//! Flows are noisy. A region counts as hot after several heartbeats; a move must leave the other store with less than
//! this one had; and the other store gets no more until heartbeats show what came of it. A region whose leader could
//! not split it, because its load is on one key or wanders, is not to be split for a while.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nokv_raftstore::{RegionExt as _, RegionId, StoreId};

use super::admit::arrivals;
use super::balance::stores_of;
use super::place::Look;
use super::plan::{Plan, replace};
use super::{Kind, Operator, Outcome, PeerIds, Scheduler, Step};
use crate::regions::RegionInfo;

/// Heartbeats with high load after which a region is hot; it cools down as slowly.
const DEGREE_HOT: u32 = 3;
const DEGREE_MAX: u32 = 6;
/// Load above the mean, in hundredths, below which a store is left alone.
const EXCESS_PERCENT: u64 = 10;
/// Load above the mean below which no region is split: what a region costs by itself outweighs it.
const SPLIT_EXCESS_PERCENT: u64 = 20;
/// Time during which a store that received a hot region gets no other.
const REST_MS: u64 = 60_000;
/// Time during which a region that could not be split is not tried again.
const SPLIT_PAUSE_MS: u64 = 10 * 60_000;
/// Maximum number of decisions in a tick.
const BEGUN_MAX: usize = 8;

/// Hot regions, by the stores of their voters.
type HotRegions<'a> = BTreeMap<StoreId, Vec<&'a RegionInfo>>;

impl Scheduler {
    /// Records the load that a heartbeat reports.
    pub(super) fn note_flow(&mut self, info: &RegionInfo, hot_bytes_min: u64) {
        let is_busy = hot_bytes_min != 0 && info.flow.leader_cost() >= hot_bytes_min;
        let degree = self.hot.entry(info.id()).or_default();
        *degree = if is_busy { (*degree + 1).min(DEGREE_MAX) } else { degree.saturating_sub(1) };
        if *degree == 0 {
            self.hot.remove(&info.id());
        }
    }

    /// Records the end of an operator: if it was to split a region for its load and did not, no split is tried for a
    /// while.
    pub(super) fn note_split(&mut self, operator: &Operator, outcome: Outcome, now_ms: u64) {
        if operator.is_split_for_load() && outcome == Outcome::TimedOut {
            self.unsplit.insert(operator.region, now_ms + SPLIT_PAUSE_MS);
        }
    }

    /// Begins operators for the next batch of hot regions.
    pub(super) fn spread_load(&mut self, look: &mut Look<'_>, begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) {
        self.hot_resting.retain(|_, until_ms| *until_ms > look.now_ms);
        self.unsplit.retain(|_, until_ms| *until_ms > look.now_ms);
        let mut rest = self.hot.range(self.hot_next..).map(|(id, degree)| (*id, *degree));
        let batch = Vec::from_iter(rest.by_ref().take(look.batch_regions()));
        self.hot_next = rest.next().map(|(id, _)| id).unwrap_or_default();
        let mut hot = HotRegions::new();
        for (id, degree) in batch {
            match look.state.regions().get(id) {
                Some(_) if degree < DEGREE_HOT => {}
                Some(info) => stores_of(info).into_iter().for_each(|store| hot.entry(store).or_default().push(info)),
                None => _ = self.hot.remove(&id),
            }
        }
        if hot.is_empty() || look.state.settings().balance_paused {
            return;
        }
        for _ in 0..BEGUN_MAX {
            let Some(plan) = self.balance_hot(look, &mut hot) else { break };
            if !self.begin(look, plan, begun, ids) {
                break;
            }
        }
    }

    /// The next decision about a hot region of a store that has too much, if there is one.
    fn balance_hot(&mut self, look: &Look<'_>, hot: &mut HotRegions<'_>) -> Option<Plan> {
        let mut stores: Vec<(u64, StoreId)> = look.up().into_iter().map(|store| (look.cost(store), store)).collect();
        let mean = stores.iter().map(|(cost, _)| cost).sum::<u64>() / stores.len().max(1) as u64;
        stores.sort_unstable_by_key(|(cost, store)| (Reverse(*cost), *store));
        let is_too_much = |cost: u64| {
            let excess = cost.saturating_sub(mean);
            exceeds(cost, mean, EXCESS_PERCENT) && excess >= look.state.settings().hot_bytes_min
        };
        let mut receivers = stores.clone();
        receivers.retain(|(_, store)| !self.hot_resting.contains_key(store) && look.may_receive(*store));
        receivers.sort_unstable();
        // One of which nothing can be taken is not in the way of the next, nor asked again in this tick.
        let plan = stores.into_iter().take_while(|(cost, _)| is_too_much(*cost)).find_map(|(here, from)| {
            let regions = hot.remove(&from)?;
            let plan = self.relieve(look, &regions, &Excess { from, here, mean, receivers: &receivers })?;
            hot.insert(from, regions);
            Some(plan)
        })?;
        for store in arrivals(&plan.steps) {
            self.hot_resting.insert(store, look.now_ms + REST_MS);
        }
        Some(plan)
    }

    fn relieve(&self, look: &Look<'_>, hot: &[&RegionInfo], excess: &Excess<'_>) -> Option<Plan> {
        let busy_min = look.state.settings().hot_bytes_min;
        let mut there: Vec<(u64, &RegionInfo)> = hot
            .iter()
            .map(|info| (cost_on(info, excess.from), *info))
            .filter(|(cost, info)| *cost >= busy_min && self.is_free(info, look.state, look.now_ms))
            .collect();
        there.sort_by_key(|(cost, info)| (Reverse(*cost), info.id()));
        there.into_iter().find_map(|(cost, info)| self.spread(look, info, cost, excess))
    }

    /// Plan for a region that costs its store so much.
    fn spread(&self, look: &Look<'_>, info: &RegionInfo, cost: u64, excess: &Excess<'_>) -> Option<Plan> {
        let Excess { from, here, mean, receivers } = *excess;
        let better = |moved: u64| {
            move |store: &StoreId| {
                !self.hot_resting.contains_key(store) && look.cost(*store) + moved < here.saturating_sub(moved / 4)
            }
        };
        let least = |store: &StoreId| (look.cost(*store), *store);
        let reason = |to: StoreId| {
            let loads =
                format!("store {from} has a load of {} KiB/s, store {to} has {}", here >> 10, look.cost(to) >> 10);
            format!("{}; {loads}", info.flow)
        };
        let leads = info.leader_store() == Some(from);
        if leads {
            let moved = cost - info.flow.follower_cost();
            let followers = stores_of(info).into_iter().filter(|store| *store != from && look.may_lead(info, *store));
            let followers = followers.filter(|to| look.transfer_pays(from, *to));
            if let Some(to) = followers.filter(better(moved)).min_by_key(least) {
                return Some(Plan::new(Kind::Hot, reason(to), info, vec![Step::Transfer(to)]));
            }
        }
        let others: Vec<StoreId> = stores_of(info).into_iter().filter(|store| *store != from).collect();
        let isolation = look.isolation(from, &others);
        let free = receivers.iter().map(|(_, store)| *store).take_while(better(cost)).find(|store| {
            info.region.peer_on(*store).is_none()
                && !self.left.contains_key(&(info.id(), *store))
                && look.space_allows(from, *store)
                && (!leads || look.takes_leaders(*store) && look.transfer_pays(from, *store))
                && look.isolation(*store, &others) >= isolation
        });
        if let Some(to) = free {
            return Some(Plan::new(Kind::Hot, reason(to), info, replace(info, from, to)));
        }
        let is_worth_it = exceeds(here, mean, SPLIT_EXCESS_PERCENT) && !self.unsplit.contains_key(&info.id());
        // Wherever it went, that store would be the next one with too much. Whether it has a key at which a split would
        // help, its leader knows.
        let could_take_part = |to: StoreId| look.takes_leaders(to) && look.heartbeats.gains_cpu(from, to);
        let splits = leads && cost > mean / 2 && is_worth_it && look.up().into_iter().any(could_take_part);
        let reason = || {
            let (cost, mean) = (cost >> 10, mean >> 10);
            format!("{}, a load of {cost} KiB/s against a store average of {mean}", info.flow)
        };
        splits.then(|| Plan::new(Kind::Hot, reason(), info, vec![Step::Split]))
    }
}

impl Operator {
    /// True if the plan splits a region at the middle of its load, and does nothing else.
    pub(super) fn is_split_for_load(&self) -> bool {
        self.kind == Kind::Hot && self.steps.contains(&Step::Split)
    }
}

/// A store that has more than its share.
struct Excess<'a> {
    from: StoreId,
    /// Load of the store.
    here: u64,
    /// Average load of stores.
    mean: u64,
    /// The stores that may get a hot peer, with their loads, lowest first.
    receivers: &'a [(u64, StoreId)],
}

fn exceeds(cost: u64, mean: u64, percent: u64) -> bool {
    u128::from(cost) * 100 > u128::from(mean) * u128::from(100 + percent)
}

/// Cost of a region to a store.
fn cost_on(info: &RegionInfo, store: StoreId) -> u64 {
    if info.leader_store() == Some(store) {
        info.flow.leader_cost()
    } else if info.voters().any(|peer| peer.store_id == store.0) {
        info.flow.follower_cost()
    } else {
        0
    }
}

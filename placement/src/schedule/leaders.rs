//! Leaders are spread, since they do most of the work: from the store that leads most to a follower's that leads least.
//! A store that is full, slow or about to stop gives all of them away.

use std::cmp::Reverse;

use nokv_raftstore::{PeerId, RegionId, StoreId};

use super::balance::{BEGUN_MAX, mean};
use super::place::Look;
use super::plan::Plan;
use super::shard_balance::Duty;
use super::stores::Unfit;
use super::{Condition, Kind, Operator, Outcome, PeerIds, Scheduler, Step};
use crate::regions::RegionInfo;
use crate::state::StoreRecord;

/// Size of the sample of a store's regions that is tried before another store is.
const TRIES: usize = 12;

impl Scheduler {
    /// Begins as many transfers as the limits allow. While balancing is paused, only full stores lose their leaders.
    pub(super) fn spread_leaders(&mut self, look: &mut Look<'_>, begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) {
        self.evict_leaders(look, begun, ids);
        let settings = look.state.settings();
        if settings.balance_paused {
            return;
        }
        let mut stores = look.up();
        stores.retain(|store| look.takes_leaders(*store));
        let mean = mean(stores.iter().map(|store| look.leaders(*store)));
        let tolerance = (mean * i64::from(settings.tolerance_permille) / 1_000).max(1);
        let begun_max = begun.len() + BEGUN_MAX;
        // From the fullest on, give; then from the emptiest on, take: either alone gets stuck.
        for gives in [true, false] {
            let distance = |look: &Look<'_>, store: StoreId| (look.leaders(store) - mean) * if gives { 1 } else { -1 };
            let mut uneven = self.some_stores(&stores, |store| distance(look, store) > tolerance);
            while begun.len() < begun_max
                && let Some(store) = uneven.iter().copied().min_by_key(|it| (Reverse(distance(look, *it)), *it))
                && distance(look, store) > tolerance
            {
                let (found, leaders) = (self.sample(look, store, gives, TRIES), look.leaders(store));
                let plan =
                    if gives { self.give(look, &found, leaders) } else { self.take(look, &found, store, leaders) };
                if !plan.is_some_and(|plan| self.begin(look, plan, begun, ids)) {
                    uneven.retain(|other| *other != store);
                }
            }
        }
    }

    fn give(&self, look: &Look<'_>, regions: &[RegionId], leaders: i64) -> Option<Plan> {
        let free = regions.iter().filter_map(|id| look.state.regions().get(*id));
        let mut free = free.filter(|info| self.is_free(info, look.state, look.now_ms));
        free.find_map(|info| {
            let from = info.leader_store()?;
            // If the best follower is only busy, it is waited for: a second choice would have to pass a leader on.
            let fit = healthy_followers(look, info).filter(|to| look.takes_leaders(*to));
            let best = fit.filter(|to| look.transfer_pays(from, *to)).min_by_key(|to| (look.leaders(*to), *to));
            let to = best.filter(|to| leaders - look.leaders(*to) > 1 && look.may_lead(info, *to))?;
            self.keeps_shards_even(look, info, Duty::Leader, (from, to)).then(|| transfer(look, info, from, to))
        })
    }

    fn take(&self, look: &Look<'_>, regions: &[RegionId], to: StoreId, leaders: i64) -> Option<Plan> {
        let free = regions.iter().filter_map(|id| look.state.regions().get(*id));
        let mut free = free.filter(|info| self.is_free(info, look.state, look.now_ms) && look.may_lead(info, to));
        free.find_map(|info| {
            let from = info.leader_store().filter(|from| look.leaders(*from) - leaders > 1)?;
            let is_gain = look.transfer_pays(from, to) && self.keeps_shards_even(look, info, Duty::Leader, (from, to));
            is_gain.then(|| transfer(look, info, from, to))
        })
    }

    /// Begins transfers away from the stores that should lead nothing.
    pub(super) fn evict_leaders(&mut self, look: &mut Look<'_>, begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) {
        let (map, is_paused) = (look.state.regions(), look.state.settings().balance_paused);
        let stores: Vec<StoreId> = look.state.stores().map(StoreRecord::id).collect();
        let unfit = self.some_stores(&stores, |store| {
            look.heartbeats.unfit(store).is_some_and(|why| why == Unfit::Full || !is_paused)
                && matches!(look.condition(store), Condition::Up | Condition::Removing)
                && !map.on_store(store).leaders.is_empty()
        });
        let begun_max = begun.len() + BEGUN_MAX;
        for from in unfit {
            let tries = begun_max.saturating_sub(begun.len()) / 2;
            for id in self.sample(look, from, true, tries) {
                let Some(plan) = map.get(id).and_then(|info| evict(look, info, from)) else { continue };
                // Copying a replica can take minutes, in which the region would reject writes.
                let step = self.operator(id).and_then(Operator::current);
                if matches!(step, Some(Step::AddLearner(_) | Step::Promote(_)))
                    && look.heartbeats.report(from).is_full()
                {
                    self.end(look.state, id, Outcome::Cancelled, "the leader's store is full", look.now_ms);
                }
                self.begin(look, plan, begun, ids);
            }
        }
    }
}

/// The stores that are up and have a voter that follows and has caught up.
fn healthy_followers(look: &Look<'_>, info: &RegionInfo) -> impl Iterator<Item = StoreId> {
    let healthy = info.voters().filter(move |peer| info.is_healthy(PeerId(peer.id)));
    healthy.map(|peer| StoreId(peer.store_id)).filter(move |it| Some(*it) != info.leader_store() && look.is_up(*it))
}

fn evict(look: &Look<'_>, info: &RegionInfo, from: StoreId) -> Option<Plan> {
    let why = look.heartbeats.unfit(from)?;
    let to = look.transferee(info, from).or_else(|| {
        // A slow leader is better than one that cannot write.
        let (least, to) = healthy_followers(look, info).map(|to| (look.heartbeats.unfit(to), to)).min()?;
        (least == Some(Unfit::Slow) && why > Unfit::Slow).then_some(to)
    })?;
    let why = match why {
        Unfit::Slow => "slow",
        Unfit::Full => "full",
        Unfit::Stalled => "stalled",
        Unfit::Stopping => "shutting down",
    };
    Some(Plan::new(Kind::Leader, format!("store {from} is {why}"), info, vec![Step::Transfer(to)]))
}

fn transfer(look: &Look<'_>, info: &RegionInfo, from: StoreId, to: StoreId) -> Plan {
    let reason = format!("store {from} leads {} regions, store {to} leads {}", look.leaders(from), look.leaders(to));
    Plan::new(Kind::Leader, reason, info, vec![Step::Transfer(to)])
}

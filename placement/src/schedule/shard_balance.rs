//! The replicas and leaders of each sharded space are kept even over the stores, whatever else those hold.
//!
//! Ascending keys are written at the end of each shard. So a region weighs as many shards as end in it, and the regions
//! that a growing shard leaves behind weigh nothing: they are balanced by size, like any others.
//!
//! A move, or a chain of them, is made only between stores that differ by more than its weight, and the other balancers
//! make none that increases a difference. So the moves come to an end without a cooldown, and a new store receives only
//! its share.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use nokv_raftstore::{RegionId, StoreId};

use super::balance::stores_of;
use super::place::Look;
use super::plan::{Plan, replace};
use super::{Kind, Operator, PeerIds, Scheduler, ShardedSpace, Step};
use crate::regions::RegionInfo;

/// Moves of each kind that a tick begins for one space.
const BEGUN_MAX: usize = 32;

/// What a store does for a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    Replica,
    Leader,
}

/// A region in which shards end, as it is once its operator is done.
struct Tail<'a> {
    info: &'a RegionInfo,
    weight: usize,
    stores: Vec<StoreId>,
    leader: Option<StoreId>,
    may_move: bool,
}

/// A store to take from, one to give to, and by how much the first has more.
type Gap = (StoreId, StoreId, usize);

impl Scheduler {
    pub(super) fn balance_shards(
        &mut self,
        look: &mut Look<'_>,
        space: &ShardedSpace,
        begun: &mut Vec<RegionId>,
        ids: &mut PeerIds<'_>,
    ) {
        for next_move in [move_replica, move_leader, employ_idle] {
            for _ in 0..BEGUN_MAX {
                let Some(plan) = next_move(look, space, &self.tails(look, space)) else { break };
                // A store at its limit is waited for: a second choice would be moved again.
                if !self.begin(look, plan, begun, ids) {
                    break;
                }
            }
        }
    }

    /// False if moving this duty would make a sharded space less even.
    pub(super) fn keeps_shards_even(
        &self,
        look: &Look<'_>,
        info: &RegionInfo,
        duty: Duty,
        (from, to): (StoreId, StoreId),
    ) -> bool {
        let Some(space) = self.shards.at_or_before(info.bounds().0) else { return true };
        let weight = ends_in(space, info).len();
        weight == 0 || {
            let shares = shares(look, &self.tails(look, space), duty);
            let share = |store| shares.get(&store).copied().unwrap_or(0);
            share(from) >= share(to) + weight
        }
    }

    fn tails<'a>(&self, look: &Look<'a>, space: &ShardedSpace) -> Vec<Tail<'a>> {
        let map = look.state.regions();
        let (mut tails, mut next) = (Vec::new(), 1);
        while let Some(end) = space.bounds.get(next) {
            next += 1;
            let behind = map.holding(end);
            let Some(info) = behind.and_then(|it| if it.bounds().0 == end { map.left_of(it) } else { Some(it) }) else {
                continue;
            };
            let ends = ends_in(space, info);
            next = next.max(ends.end);
            let may_move = self.may_be_asked(look, info) && !self.shards.moved_for_load.contains(&info.id());
            let mut tail =
                Tail { info, weight: ends.len(), stores: stores_of(info), leader: info.leader_store(), may_move };
            for step in self.operator(info.id()).map_or(&[][..], Operator::remaining) {
                match *step {
                    Step::Promote(store) if !tail.stores.contains(&store) => tail.stores.push(store),
                    Step::Remove(store) => tail.stores.retain(|other| *other != store),
                    Step::Transfer(store) => tail.leader = Some(store),
                    _ => {}
                }
            }
            tails.push(tail);
        }
        tails
    }
}

/// The positions in `space.bounds` of the shard ends that a region holds.
fn ends_in(space: &ShardedSpace, info: &RegionInfo) -> std::ops::Range<usize> {
    let (start, end) = info.bounds();
    let first = space.bounds.partition_point(|bound| bound <= start).max(1);
    first..space.bounds.partition_point(|bound| end.is_empty() || bound <= end)
}

/// The number of shards for which each store that is up has this duty.
fn shares(look: &Look<'_>, tails: &[Tail<'_>], duty: Duty) -> BTreeMap<StoreId, usize> {
    let mut shares: BTreeMap<StoreId, usize> = look.up().into_iter().map(|store| (store, 0)).collect();
    for tail in tails {
        let stores = if duty == Duty::Leader { tail.leader.as_slice() } else { &tail.stores[..] };
        for store in stores {
            shares.entry(*store).and_modify(|share| *share += tail.weight);
        }
    }
    shares
}

/// The pairs of stores between which a move could help, the widest gap first. Among equals the whole cluster's balance
/// decides, so that the remainders of many spaces do not gather on the same stores.
fn gaps(look: &Look<'_>, tails: &[Tail<'_>], duty: Duty) -> Vec<Gap> {
    let lightest = tails.iter().map(|tail| tail.weight).min().unwrap_or(0);
    let shares = shares(look, tails, duty);
    let gap = |(from, more): (&StoreId, &usize), (to, less): (&StoreId, &usize)| {
        (*more > less + lightest).then(|| (*from, *to, more - less))
    };
    let sources = shares.iter().filter(|(_, share)| **share > lightest);
    let mut gaps: Vec<Gap> = sources.flat_map(|from| shares.iter().filter_map(move |to| gap(from, to))).collect();
    let overall = |store| if duty == Duty::Leader { look.leaders(store) } else { look.load(store) };
    gaps.sort_by_cached_key(|&(from, to, gap)| Reverse((gap, overall(from) - overall(to))));
    gaps
}

fn move_replica(look: &Look<'_>, space: &ShardedSpace, tails: &[Tail<'_>]) -> Option<Plan> {
    let settings = look.state.settings();
    let gaps = gaps(look, tails, Duty::Replica).into_iter();
    let mut with_room =
        gaps.filter(|(from, to, _)| look.heartbeats.has_room(settings, *to) && look.space_allows(*from, *to));
    let (tail, from, to, gap) = with_room.find_map(|(from, to, gap)| {
        let fits = |tail: &&Tail<'_>| {
            tail.may_move && tail.weight < gap && tail.stores.contains(&from) && !tail.stores.contains(&to) && {
                let others: Vec<StoreId> = tail.stores.iter().copied().filter(|store| *store != from).collect();
                look.isolation(to, &others) >= look.isolation(from, &others)
                    && (tail.leader != Some(from) || look.takes_leaders(to))
            }
        };
        let least_disturbing = |tail: &&Tail<'_>| (tail.leader == Some(from), tail.info.size_bytes);
        Some((tails.iter().filter(fits).min_by_key(least_disturbing)?, from, to, gap))
    })?;
    let reason = format!("store {from} holds {gap} more shards of {} than store {to}", space.name);
    let has_room = look.influence.of(from).outgoing < settings.moves_per_store;
    has_room.then(|| Plan::new(Kind::Scatter, reason, tail.info, replace(tail.info, from, to)))
}

fn move_leader(look: &Look<'_>, space: &ShardedSpace, tails: &[Tail<'_>]) -> Option<Plan> {
    let led_by = |store| tails.iter().filter(move |tail| tail.may_move && tail.leader == Some(store));
    let gaps = gaps(look, tails, Duty::Leader);
    let direct = |&(from, to, gap): &Gap| {
        let tail = led_by(from).find(|tail| tail.weight < gap && look.may_lead(tail.info, to))?;
        Some((tail, to, (from, to, gap)))
    };
    // The two stores may share no region. A third then takes one from the first, and passes one of its own on.
    let indirect = |&(from, to, gap): &Gap| {
        led_by(from).filter(|tail| tail.weight < gap).find_map(|tail| {
            let passes_on = |via: &&StoreId| {
                look.may_lead(tail.info, **via)
                    && led_by(**via).any(|own| own.weight == tail.weight && look.may_lead(own.info, to))
            };
            Some((tail, *tail.stores.iter().find(passes_on)?, (from, to, gap)))
        })
    };
    let (tail, next, (from, to, gap)) = gaps.iter().find_map(direct).or_else(|| gaps.iter().find_map(indirect))?;
    let reason = format!("store {from} leads {gap} more shards of {} than store {to}", space.name);
    Some(Plan::new(Kind::Scatter, reason, tail.info, vec![Step::Transfer(next)]))
}

/// A store that leads nothing may be several regions away from one that leads two. This is the last transfer of the
/// shortest chain between them; the store that it leaves idle is one region nearer.
fn employ_idle(look: &Look<'_>, space: &ShardedSpace, tails: &[Tail<'_>]) -> Option<Plan> {
    if !tails.iter().all(|tail| tail.may_move) {
        return None;
    }
    let led_by = |store: StoreId| tails.iter().filter(move |tail| tail.leader == Some(store));
    let leaders = tails.iter().filter_map(|tail| tail.leader);
    let mut reached: BTreeSet<StoreId> = leaders.filter(|store| led_by(*store).count() > 1).collect();
    let mut queue: VecDeque<StoreId> = reached.iter().copied().collect();
    while let Some(from) = queue.pop_front() {
        for tail in led_by(from) {
            for to in tail.stores.iter().copied().filter(|to| look.may_lead(tail.info, *to)) {
                if led_by(to).next().is_none() {
                    let reason = format!("store {to} leads no shard of {}", space.name);
                    return Some(Plan::new(Kind::Scatter, reason, tail.info, vec![Step::Transfer(to)]));
                }
                if reached.insert(to) {
                    queue.push_back(to);
                }
            }
        }
    }
    None
}

//! Data is spread: a peer goes from the store that has most, above the mean, to one that has least, below it.
//! Each move brings both nearer to the mean and overshoots neither, so it needs no more moves than there is excess,
//! and comes to rest. Free disk space goes first (`space.rs`).

use std::cmp::Reverse;

use nokv_raftstore::{RegionExt as _, RegionId, StoreId};

use super::place::Look;
use super::plan::{Plan, replace};
use super::shard_balance::Duty;
use super::{Kind, PeerIds, Scheduler};
use crate::regions::{RegionInfo, load_bytes};

/// Size of the sample of a store's regions that is tried before another store is.
const TRIES: usize = 12;
/// Maximum number of operators that one call begins for one purpose.
pub(super) const BEGUN_MAX: usize = 256;
/// Maximum number of stores that one call tries to relieve for one purpose, and of their targets.
const STORES_MAX: usize = 24;

impl Scheduler {
    /// Begins as many moves that free space or balance data as the limits allow.
    pub(super) fn spread_data(&mut self, look: &mut Look<'_>, begun: &mut Vec<RegionId>, ids: &mut PeerIds<'_>) {
        let stores = look.up();
        self.free_space(look, &stores, begun, ids);
        let (mean, settings) = (share(look, &stores), look.state.settings());
        let tolerance = mean / 1_000 * i64::from(settings.tolerance_permille) * 2;
        let gives = |look: &Look<'_>, store: StoreId| {
            look.load(store) > mean && look.influence.of(store).outgoing < settings.moves_per_store
        };
        let target = |look: &Look<'_>, store: StoreId| {
            (look.load(store) < mean && look.may_receive(store)).then(|| (look.load(store), store))
        };
        let mut targets: Vec<(i64, StoreId)> = stores.iter().filter_map(|store| target(look, *store)).collect();
        self.keep_some_targets(&mut targets);
        let Some(&(least, _)) = targets.first() else { return };
        let mut sources = self.some_stores(&stores, |store| gives(look, store) && look.load(store) - least > tolerance);
        let begun_max = begun.len() + BEGUN_MAX;
        while begun.len() < begun_max
            && let Some(from) = sources.iter().copied().min_by_key(|store| (Reverse(look.load(*store)), *store))
            && targets.first().is_some_and(|(least, _)| look.load(from) - least > tolerance)
        {
            let found = self.move_from(look, from, &targets, tolerance);
            let moved_to = found.and_then(|(plan, to)| self.begin(look, plan, begun, ids).then_some(to));
            if let Some(to) = moved_to {
                targets.retain(|(_, store)| *store != to);
                targets.extend(target(look, to));
                targets.sort_unstable();
            }
            if moved_to.is_none() || !gives(look, from) {
                sources.retain(|store| *store != from);
            }
        }
    }

    fn move_from(
        &mut self,
        look: &Look<'_>,
        from: StoreId,
        targets: &[(i64, StoreId)],
        tolerance: i64,
    ) -> Option<(Plan, StoreId)> {
        let load = look.load(from);
        self.pick(look, from).into_iter().find_map(|id| {
            let info = look.state.regions().get(id).filter(|info| self.is_free(info, look.state, look.now_ms))?;
            let gap = tolerance.max(weight(info).saturating_mul(2));
            let suits = new_home(look, info, from);
            let &(there, to) = targets.iter().take_while(|(there, _)| load - there > gap).find(|(_, to)| {
                suits(*to)
                    && look.space_allows(from, *to)
                    && !self.left.contains_key(&(id, *to))
                    && self.keeps_shards_even(look, info, Duty::Replica, (from, *to))
            })?;
            let reason = format!("store {from} has {} MiB, store {to} has {}", load >> 20, there >> 20);
            Some((Plan::new(Kind::Balance, reason, info, replace(info, from, to)), to))
        })
    }

    /// The stores that are `wanted`. Of too many, a random part, so that those that cannot be helped hide no others.
    pub(super) fn some_stores(&mut self, stores: &[StoreId], wanted: impl Fn(StoreId) -> bool) -> Vec<StoreId> {
        let mut stores: Vec<StoreId> = stores.iter().copied().filter(|store| wanted(*store)).collect();
        if stores.len() > STORES_MAX {
            self.random.shuffle(&mut stores);
            stores.truncate(STORES_MAX);
        }
        stores
    }

    /// Sorts targets by rank. Of too many, it keeps the best and a random part, since labels may rule out the best.
    pub(super) fn keep_some_targets(&mut self, targets: &mut Vec<(i64, StoreId)>) {
        targets.sort_unstable();
        if targets.len() > STORES_MAX {
            self.random.shuffle(targets.split_at_mut(STORES_MAX / 2).1);
            targets.truncate(STORES_MAX);
            targets.sort_unstable();
        }
    }

    /// Some regions of a store: followers first, whose move disturbs nobody.
    pub(super) fn pick(&mut self, look: &Look<'_>, store: StoreId) -> Vec<RegionId> {
        let mut picked = self.sample(look, store, false, TRIES);
        if picked.len() < TRIES {
            let more = TRIES - picked.len();
            picked.extend(self.sample(look, store, true, more));
        }
        picked
    }

    /// Of the regions that a store leads, or follows: `count` from a random id on, and as many in turn. Chance alone
    /// would nearly always find the same ones behind a large gap in the ids.
    pub(super) fn sample(&mut self, look: &Look<'_>, store: StoreId, leads: bool, count: usize) -> Vec<RegionId> {
        let here = look.state.regions().on_store(store);
        let set = if leads { &here.leaders } else { &here.followers };
        let mut picked = some_of(set, count, &mut self.random);
        if set.len() > count {
            let next = self.sampled.entry((store, leads)).or_default();
            let mut in_turn = set.range(*next..).chain(set.range(..*next)).copied();
            picked.extend(in_turn.by_ref().take(count));
            *next = in_turn.next().unwrap_or_default();
        }
        picked
    }
}

/// The bytes that each store should hold: the mean, without the stores that lack the space to reach it.
fn share(look: &Look<'_>, stores: &[StoreId]) -> i64 {
    let Some(roomiest) = stores.iter().copied().max_by_key(|store| look.free(*store)) else { return 0 };
    let of_all = mean(stores.iter().map(|store| look.load(*store)));
    let able = stores.iter().filter(|store| look.load(**store) >= of_all || look.space_allows(roomiest, **store));
    mean(able.map(|store| look.load(*store)))
}

/// The mean, rounded down; 0 of nothing.
pub(super) fn mean(numbers: impl Iterator<Item = i64>) -> i64 {
    let (sum, count) = numbers.fold((0_i128, 0_i128), |(sum, count), number| (sum + i128::from(number), count + 1));
    i64::try_from(sum / count.max(1)).unwrap_or(i64::MAX)
}

/// The bytes that a peer of a region counts for.
pub(super) fn weight(info: &RegionInfo) -> i64 {
    i64::try_from(load_bytes(info.size_bytes)).unwrap_or(i64::MAX)
}

/// A test of whether a store can take the peer on `from`, and keeps the replicas as far apart.
pub(super) fn new_home(look: &Look<'_>, info: &RegionInfo, from: StoreId) -> impl Fn(StoreId) -> bool {
    let others: Vec<StoreId> = stores_of(info).into_iter().filter(|store| *store != from).collect();
    let isolation = look.isolation(from, &others);
    move |to| info.region.peer_on(to).is_none() && look.isolation(to, &others) >= isolation
}

/// Up to `count` of a set, beginning at a random place.
fn some_of(set: &std::collections::BTreeSet<RegionId>, count: usize, random: &mut fastrand::Rng) -> Vec<RegionId> {
    let (Some(first), Some(last)) = (set.first(), set.last()) else { return Vec::new() };
    let from = RegionId(random.u64(first.0..=last.0));
    set.range(from..).chain(set.range(..from)).take(count).copied().collect()
}

/// The stores of a region's voters.
pub(super) fn stores_of(info: &RegionInfo) -> Vec<StoreId> {
    info.voters().map(|peer| StoreId(peer.store_id)).collect()
}

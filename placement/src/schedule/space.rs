//! Free disk space. While disks have plenty, all stores hold the same amount of data, whatever their size. A store
//! that comes near `min-free-percent` is given no more by choice, and below it its replicas leave.
//!
//! Both rules compare two stores, so that disks that are all nearly full, or are one disk, are still balanced. The
//! margin between the rules keeps replicas from going back and forth.

use nokv_engine::failpoint;
use nokv_raftstore::{RegionId, StoreId};

use self::space_failpoints::{FILL_SMALL_DISKS, FORGET_UNRECLAIMED_SPACE};
use super::balance::{BEGUN_MAX, new_home, weight};
use super::place::Look;
use super::plan::{Plan, replace};
use super::{Kind, PeerIds, Scheduler};

/// Planted bugs, which placement's simulation must find.
#[doc(hidden)]
pub mod space_failpoints {
    /// Balance evens out bytes whatever is free.
    pub const FILL_SMALL_DISKS: &str = "balance data whatever the free space";
    /// Replicas leave until the store reports more space.
    pub const FORGET_UNRECLAIMED_SPACE: &str = "forget the space of replicas that have left";
    /// A full store keeps its leaders, and gets more.
    pub const LEAD_ON_FULL_STORES: &str = "give leaders to a full store";
}

/// In thousandths of a disk: how far above the minimum free space is plenty, and how much more a store must have free
/// to take replicas of one that is short.
const MARGIN: i64 = 50;
/// Free shares that differ by no more count as equal.
const EQUAL: i64 = 5;
/// Time that compaction is given to free the space of replicas that have left, in milliseconds.
const RECLAIM_MS: u64 = 5 * 60_000;

/// Data that was sent away from a store for lack of space, and counts as free although the store may not report it yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unreclaimed {
    bytes: i64,
    until_ms: u64,
}

impl Look<'_> {
    /// Free thousandths of a store's disk with `more` bytes on it; all, if it does not report its size.
    fn free_with(&self, store: StoreId, more: i64) -> i64 {
        let report = self.heartbeats.report(store);
        let free = (i128::from(report.available_bytes) - i128::from(more)).max(0) * 1_000;
        free.checked_div(report.capacity_bytes.into()).and_then(|free| i64::try_from(free).ok()).unwrap_or(1_000)
    }

    /// Free thousandths of a store's disk once the peers that are on their way have arrived.
    pub(super) fn free(&self, store: StoreId) -> i64 {
        self.free_with(store, self.influence.of(store).bytes.max(0))
    }

    fn free_min(&self) -> i64 {
        self.state.settings().free_permille_min.max(1).into()
    }

    /// True if disk space allows a move that is not needed: `to` has plenty, or no less than `from`.
    pub(super) fn space_allows(&self, from: StoreId, to: StoreId) -> bool {
        self.free(to) >= (self.free_min() + MARGIN).min(self.free(from) - EQUAL) || failpoint::is_on(FILL_SMALL_DISKS)
    }

    /// Rank of a store for a new peer, the lowest first: by its lack of space in steps of the margin, then by its data.
    pub(super) fn fill(&self, store: StoreId) -> i64 {
        let lack = (self.free_min() + 2 * MARGIN - 1 - self.free(store)).max(0) / MARGIN;
        self.load(store).saturating_add(lack << 56)
    }
}

impl Scheduler {
    /// Begins moves away from those of `stores` that are short of space.
    pub(super) fn free_space(
        &mut self,
        look: &mut Look<'_>,
        stores: &[StoreId],
        begun: &mut Vec<RegionId>,
        ids: &mut PeerIds<'_>,
    ) {
        self.unreclaimed.retain(|_, it| it.until_ms > look.now_ms && !failpoint::is_on(FORGET_UNRECLAIMED_SPACE));
        let mut short = self.some_stores(stores, |store| look.free_with(store, 0) < look.free_min());
        short.sort_by_key(|store| look.free(*store));
        if short.is_empty() {
            return;
        }
        // Leaders first: that is quick, and ends the rejection of writes.
        self.evict_leaders(look, begun, ids);
        let open = stores.iter().filter(|store| look.may_receive(**store));
        let mut targets: Vec<(i64, StoreId)> = open.map(|store| (look.fill(*store), *store)).collect();
        self.keep_some_targets(&mut targets);
        let begun_max = begun.len() + BEGUN_MAX;
        for from in short {
            while begun.len() < begun_max
                && let Some((plan, bytes)) = self.shed(look, &targets, from)
                && self.begin(look, plan, begun, ids)
            {
                let none = Unreclaimed { bytes: 0, until_ms: look.now_ms + RECLAIM_MS };
                let unreclaimed = self.unreclaimed.entry(from).or_insert(none);
                unreclaimed.bytes = unreclaimed.bytes.saturating_add(bytes);
            }
        }
    }

    /// The next move away from a store that is short of space, and its bytes.
    fn shed(&mut self, look: &Look<'_>, targets: &[(i64, StoreId)], from: StoreId) -> Option<(Plan, i64)> {
        let free = look.free_with(from, -self.unreclaimed.get(&from).map_or(0, |it| it.bytes));
        if free >= look.free_min() || look.influence.of(from).outgoing >= look.state.settings().moves_per_store {
            return None;
        }
        let takes = |to: StoreId, bytes: i64| {
            look.free_with(to, bytes.saturating_add(look.influence.of(to).bytes.max(0))) >= free + MARGIN
        };
        let mut targets: Vec<_> = targets.iter().map(|(_, to)| *to).filter(|to| look.may_receive(*to)).collect();
        targets.sort_by_cached_key(|to| look.fill(*to));
        self.pick(look, from).into_iter().find_map(|id| {
            // The disk does not wait for the end of a cooldown.
            let info = look.state.regions().get(id).filter(|info| self.is_free(info, look.state, u64::MAX))?;
            let suits = new_home(look, info, from);
            let to = targets.iter().copied().find(|to| takes(*to, weight(info)) && suits(*to))?;
            let (here, there) = (look.free_with(from, 0) / 10, look.free(to) / 10);
            let reason = format!("store {from} has {here} % of its disk free, store {to} has {there} %");
            Some((Plan::new(Kind::Balance, reason, info, replace(info, from, to)), weight(info)))
        })
    }
}

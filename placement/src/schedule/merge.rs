//! Small neighbours become one, so that deleted data does not leave thousands of empty regions behind.
//! The small one is first brought onto the stores of the one that takes it in; then it goes into it. Those of two
//! keyspaces or two shards stay apart.

use nokv_raftstore::StoreId;

use super::balance::stores_of;
use super::place::Look;
use super::plan::{Plan, move_to};
use super::{Kind, Scheduler, Step};
use crate::regions::RegionInfo;

impl Scheduler {
    /// The merge of a small region with its smaller neighbour, if both hold still.
    pub(super) fn check_merge(&self, look: &Look<'_>, info: &RegionInfo) -> Option<Plan> {
        let settings = look.state.settings();
        let room = settings.merges > look.influence.merges && !settings.balance_paused;
        if !room || info.size_bytes >= settings.merge_bytes_max || !self.may_merge(look, info) {
            return None;
        }
        let map = look.state.regions();
        let fits = |other: &&RegionInfo| {
            let between = info.bounds().0.max(other.bounds().0);
            info.size_bytes + other.size_bytes <= settings.merged_bytes_max
                && !look.state.keeps_bound(between)
                && !self.shards.keeps_bound(between)
                && self.may_merge(look, other)
        };
        let neighbours = map.left_of(info).into_iter().chain(map.right_of(info));
        let into = neighbours.filter(fits).min_by_key(|other| (other.size_bytes, other.id()))?;
        let mut steps = align(look, info, into)?;
        steps.push(Step::MergeInto(into.id()));
        let reason = format!("the region is small ({} MiB)", info.size_bytes >> 20);
        Some(Plan { partner: Some(into.id()), ..Plan::new(Kind::Merge, reason, info, steps) })
    }

    fn may_merge(&self, look: &Look<'_>, info: &RegionInfo) -> bool {
        let (settings, now_ms) = (look.state.settings(), look.now_ms);
        let quiet_since_ms = info.range_ms.max(self.began_ms);
        let cost = info.flow.leader_cost();
        self.is_free(info, look.state, now_ms)
            && now_ms.saturating_sub(quiet_since_ms) >= settings.merge_after_split_ms
            && (settings.hot_bytes_min == 0 || cost < settings.hot_bytes_min / 4)
            && !self.hot.contains_key(&info.id())
            && all_up(look, info)
    }
}

fn all_up(look: &Look<'_>, info: &RegionInfo) -> bool {
    info.voters().all(|peer| look.is_up(StoreId(peer.store_id)))
}

/// The steps that bring a region onto the stores of another.
fn align(look: &Look<'_>, info: &RegionInfo, onto: &RegionInfo) -> Option<Vec<Step>> {
    let (here, there) = (stores_of(info), stores_of(onto));
    let has_room = there.iter().all(|store| here.contains(store) || look.may_receive(*store));
    onto.leader_store().filter(|_| has_room).map(|leader| move_to(look, info, &there, leader))
}

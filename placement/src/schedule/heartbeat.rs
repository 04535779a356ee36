//! A region's heartbeat: its operator advances, ends or is given up; without one, the region is checked for urgent
//! repairs. The response is the step in flight; it is repeated with each heartbeat until it is done.

use std::sync::Arc;

use nokv_engine::failpoint::{self, MOVE_THROUGH_EXTRA_VOTER, WAIT_FOR_UNREACHABLE_LEARNER};
use nokv_proto::metapb::Peer;
use nokv_raftstore::{RegionId, StoreId};

use super::admit::arrivals;
use super::stores::Heartbeats;
use super::{Condition, Kind, NextStep, Operator, Outcome, PeerIds, Scheduler, Step};
use crate::regions::RegionInfo;
use crate::state::State;

/// Time that is added to an operator whose learner is still being copied.
const COPY_MORE_MS: u64 = 60_000;
/// Age from which an operator gets no more time: heartbeats do not show whether a copy advances.
const COPY_MAX_MS: u64 = 2 * 60 * 60_000;

impl Scheduler {
    /// Next step for the leader of region `id`. To be called after its report was applied.
    pub fn on_region(&mut self, state: &State, id: RegionId, now_ms: u64, ids: &mut PeerIds<'_>) -> Option<NextStep> {
        let info = state.regions().get(id)?;
        self.note_flow(info, state.settings().hot_bytes_min);
        self.follow(state, info, now_ms);
        if self.is_in_need(state, info, now_ms) {
            self.mend_reported(state, id, now_ms, ids);
        }
        self.operators.get(&id)?.next_step(info, state.regions())
    }

    /// The voter that the leader must demote in the same joint change as it executes the promotion `next`. Call this
    /// before the scheduler is changed again. Without the demotion, the region has one voter more until the removal.
    pub fn demoted_by(&self, state: &State, next: &NextStep) -> Option<Peer> {
        let from = self.operators.get(&next.region)?.replaced_voter()?;
        let voter = state.regions().get(next.region)?.voters().find(|peer| peer.store_id == from.0);
        voter.copied().filter(|_| !failpoint::is_on(MOVE_THROUGH_EXTRA_VOTER))
    }

    /// True if the region needs a repair that a quick check finds; what takes more is found on patrol.
    fn is_in_need(&self, state: &State, info: &RegionInfo, now_ms: u64) -> bool {
        let wanted = usize::try_from(state.settings().replicas).unwrap_or(usize::MAX);
        let is_lost = |store| {
            let condition = self.heartbeats.condition(state, store, now_ms);
            matches!(condition, Condition::Down | Condition::Tombstone | Condition::Removing)
        };
        !self.operators.contains_key(&info.id())
            && (info.region.peers.len() != wanted
                || info.learners().next().is_some()
                || info.voters().any(|peer| is_lost(StoreId(peer.store_id))))
    }

    /// Advances or ends a region's operator by the region's new state.
    pub(super) fn follow(&mut self, state: &State, info: &RegionInfo, now_ms: u64) {
        let id = info.id();
        let Some(operator) = self.operators.get_mut(&id) else { return };
        operator.advance(info);
        if operator.current().is_none() {
            return self.end(state, id, Outcome::Done, "", now_ms);
        }
        if let Some(why) = operator.misfit(info) {
            return self.end(state, id, Outcome::Cancelled, why, now_ms);
        }
        if now_ms >= operator.until_ms && deserves_time(operator, info, &self.heartbeats, state, now_ms) {
            operator.until_ms = now_ms + COPY_MORE_MS;
        }
        if now_ms >= operator.until_ms {
            let why = if operator.is_split_for_load() {
                "the leader found no split key"
            } else {
                "the time limit was exceeded"
            };
            return self.end(state, id, Outcome::TimedOut, why, now_ms);
        }
        let is_not_up = |store| self.heartbeats.condition(state, store, now_ms) != Condition::Up;
        if arrivals(operator.remaining()).any(is_not_up) {
            return self.end(state, id, Outcome::Cancelled, "the target store is not up", now_ms);
        }
        if matches!(operator.current(), Some(Step::Transfer(store)) if self.heartbeats.is_silent(store, now_ms)) {
            return self.end(state, id, Outcome::Cancelled, "the target store sends no heartbeats", now_ms);
        }
        // A merge may need every member, and no repair begins while it waits.
        if operator.kind == Kind::Merge && info.voters().any(|peer| is_not_up(StoreId(peer.store_id))) {
            self.end(state, id, Outcome::Cancelled, "a store of the region is not up", now_ms);
        }
        self.avoid_broken_link(state, info, now_ms);
        self.recount(id, Some(info));
    }

    /// Handles an operator whose learner is on a store that is up, but has no link to the region's leader. The learner
    /// gets one other leader, and is then given up. A repair keeps waiting unless another store is as good a place.
    fn avoid_broken_link(&mut self, state: &State, info: &RegionInfo, now_ms: u64) {
        let id = info.id();
        let Some(operator) = self.operators.get(&id) else { return };
        let Some(Step::Promote(target)) = operator.current() else { return };
        let learner = info.learners().find(|peer| StoreId(peer.store_id) == target);
        let is_down = learner.is_some_and(|learner| info.down.iter().any(|down| down.peer.0 == learner.id));
        if !is_down || failpoint::is_on(WAIT_FOR_UNREACHABLE_LEARNER) {
            return;
        }
        let was_tried = matches!(operator.steps.get(..operator.at), Some([.., Step::Transfer(_)]));
        let (look, voters) = (self.look(state, now_ms), Vec::from_iter(info.voters().map(|it| StoreId(it.store_id))));
        let others =
            voters.iter().filter(|it| !was_tried && Some(**it) != info.leader_store() && look.may_lead(info, **it));
        let other = others.copied().min_by_key(|voter| operator.steps.contains(&Step::Remove(*voter)));
        let staying = Vec::from_iter(voters.iter().copied().filter(|it| !operator.steps.contains(&Step::Remove(*it))));
        let is_worse = |store| look.isolation(store, &staying) < look.isolation(target, &staying);
        let must_wait = operator.kind == Kind::Repair && look.idle().best_place(info, &staying).is_none_or(is_worse);
        drop(look);
        match (other, self.operators.get_mut(&id)) {
            (Some(to), Some(operator)) => operator.steps.insert(operator.at, Step::Transfer(to)),
            _ if must_wait => {}
            _ => {
                Arc::make_mut(&mut self.heartbeats).note_unreached(target, now_ms);
                self.end(state, id, Outcome::Cancelled, "the learner does not respond", now_ms);
            }
        }
    }

    /// Ends operators of regions that send no heartbeats any more: they are merged away, or their time runs out.
    pub(super) fn follow_unreported(&mut self, state: &State, now_ms: u64) {
        let map = state.regions();
        let over = |operator: &Operator| map.get(operator.region).is_none() || now_ms >= operator.until_ms;
        let ended: Vec<RegionId> = self.operators.values().filter(|it| over(it)).map(|it| it.region).collect();
        for id in ended {
            let merged = self.operators.get(&id).is_some_and(|it| matches!(it.current(), Some(Step::MergeInto(_))));
            match map.get(id) {
                Some(info) => self.follow(state, info, now_ms),
                None if merged => self.end(state, id, Outcome::Done, "", now_ms),
                None => self.end(state, id, Outcome::Cancelled, "the region no longer exists", now_ms),
            }
        }
        // The map also takes reports that are no heartbeats. A move that it shows must not count a second time.
        let advanced = |operator: &mut Operator| {
            let (step, info) = (operator.current()?, map.get(operator.region)?);
            (step.store().is_some() && step.is_done(operator, info)).then(|| {
                operator.advance(info);
                info
            })
        };
        for info in Vec::from_iter(self.operators.values_mut().filter_map(advanced)) {
            self.recount(info.id(), Some(info));
        }
        // Whoever was to take a region in is free again when that region's operator has ended.
        let awaited = |it: &Operator| match it.current() {
            Some(Step::TakeIn(other)) if !self.operators.contains_key(&other) => Some((it.region, other)),
            _ => None,
        };
        let alone: Vec<(RegionId, RegionId)> = self.operators.values().filter_map(awaited).collect();
        for (id, other) in alone {
            match map.get(other) {
                None => self.end(state, id, Outcome::Done, "", now_ms),
                Some(_) => self.end(state, id, Outcome::Cancelled, "the merge was abandoned", now_ms),
            }
        }
    }
}

/// True if an operator waits for a learner that answers its leader and has room, and holds up no repair. Another
/// attempt would begin the copy again, and be no faster.
fn deserves_time(operator: &Operator, info: &RegionInfo, heartbeats: &Heartbeats, state: &State, now_ms: u64) -> bool {
    let Some(Step::Promote(store)) = operator.current() else { return false };
    let is_lost = |store| matches!(heartbeats.condition(state, store, now_ms), Condition::Down | Condition::Tombstone);
    // A merge has a partner, which does not wait.
    operator.kind != Kind::Merge
        && now_ms < operator.began_ms + COPY_MAX_MS
        && now_ms < info.heard_ms + COPY_MORE_MS
        && info.down.is_empty()
        && !heartbeats.report(store).is_full()
        && !info.voters().any(|peer| is_lost(StoreId(peer.store_id)))
}

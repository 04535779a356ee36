//! Repairs: a region gets as many voters as it should have, on stores that are up and stay, as far apart as can be. The
//! first fault is repaired first; one at a time.

use nokv_proto::metapb::Peer;
use nokv_raftstore::{PeerId, StoreId};

use super::place::Look;
use super::plan::{Plan, add_voter, remove, replace};
use super::{Condition, Kind, Step};
use crate::regions::RegionInfo;

/// The most urgent repair of a region, if it needs one.
pub(super) fn check_replicas(look: &Look<'_>, info: &RegionInfo) -> Option<Plan> {
    if info.leader.is_none() || info.is_joint() {
        return None;
    }
    mend_learner(look, info)
        .or_else(|| mend_lost(look, info))
        .or_else(|| add_missing(look, info))
        .or_else(|| remove_surplus(look, info))
        .or_else(|| leave(look, info))
        .or_else(|| isolate_better(look, info))
}

/// True if the region needs another store for its voter on `from`, and no store can take a replica.
pub(super) fn lacks_place(look: &Look<'_>, info: &RegionInfo, from: StoreId) -> bool {
    let (all, has_learner) = (voters(info), info.learners().next().is_some());
    all.len() <= wanted(look) && !has_learner && look.best_place(info, &others(&all, from)).is_none()
}

fn store_of(peer: &Peer) -> StoreId {
    StoreId(peer.store_id)
}

fn voters(info: &RegionInfo) -> Vec<StoreId> {
    info.voters().map(store_of).collect()
}

fn wanted(look: &Look<'_>) -> usize {
    usize::try_from(look.state.settings().replicas).unwrap_or(usize::MAX)
}

/// True if the peer there is not expected to come back.
fn is_lost(look: &Look<'_>, store: StoreId) -> bool {
    matches!(look.condition(store), Condition::Down | Condition::Tombstone)
}

fn others(all: &[StoreId], without: StoreId) -> Vec<StoreId> {
    all.iter().copied().filter(|store| *store != without).collect()
}

/// A learner without an operator is the rest of one that was cut short: it is made use of, or goes.
fn mend_learner(look: &Look<'_>, info: &RegionInfo) -> Option<Plan> {
    let learner = info.learners().next()?;
    let store = store_of(learner);
    // A learner that is behind may have timed out, so only a lost voter is worth waiting for it again.
    let has_caught_up = info.is_healthy(PeerId(learner.id));
    let leaves = |voter| is_lost(look, voter) || (has_caught_up && look.needs_emptying(voter));
    let (leaving, staying): (Vec<&Peer>, Vec<_>) = info.voters().partition(|peer| leaves(store_of(peer)));
    if staying.len() < wanted(look) && look.is_up(store) && !is_in_the_way(look, info, learner) {
        let replaced = leaving.into_iter().min_by_key(|peer| info.is_healthy(PeerId(peer.id)));
        let removal = replaced.and_then(|peer| remove(info, store_of(peer), Some(store)));
        let steps = [Step::Promote(store)].into_iter().chain(removal.into_iter().flatten()).collect();
        return Some(Plan::new(Kind::Repair, "a voter is missing, and a learner is available", info, steps));
    }
    Some(Plan::new(Kind::Repair, "the region has a leftover learner", info, vec![Step::Remove(store)]))
}

/// True if a learner cannot catch up, because its store is full or it has long been silent, and another store can take
/// its place.
fn is_in_the_way(look: &Look<'_>, info: &RegionInfo, learner: &Peer) -> bool {
    let id = PeerId(learner.id);
    let is_full = look.heartbeats.report(store_of(learner)).is_full();
    let is_stuck = info.down.iter().any(|down| down.peer == id) || (is_full && info.pending.contains(&id));
    let staying: Vec<StoreId> = voters(info).into_iter().filter(|voter| !is_lost(look, *voter)).collect();
    is_stuck && look.best_place(info, &staying).is_some()
}

/// A voter on a store that is given up is replaced, or at least goes if there are voters enough.
fn mend_lost(look: &Look<'_>, info: &RegionInfo) -> Option<Plan> {
    let all = voters(info);
    let lost = all.iter().copied().find(|store| is_lost(look, *store))?;
    let reason = format!("store {lost} is down");
    if all.len() > wanted(look) {
        let steps = remove(info, lost, look.transferee(info, lost))?;
        return Some(Plan::new(Kind::Repair, reason, info, steps));
    }
    let to = look.best_place(info, &others(&all, lost))?;
    Some(Plan::new(Kind::Repair, reason, info, replace(info, lost, to)))
}

/// A voter that is leaving is replaced first: it may have failed, and one more voter would enlarge the quorum.
fn add_missing(look: &Look<'_>, info: &RegionInfo) -> Option<Plan> {
    let all = voters(info);
    if all.len() >= wanted(look) || all.iter().any(|store| look.needs_emptying(*store)) {
        return None;
    }
    let to = look.best_place(info, &all)?;
    let reason = format!("it has {} of {} replicas", all.len(), wanted(look));
    Some(Plan::new(Kind::Repair, reason, info, add_voter(to)))
}

/// One voter too many: the one that is down goes, else one that leaves, else the one that keeps least apart, else that
/// of the fullest store; the leader only if nothing else speaks for another.
fn remove_surplus(look: &Look<'_>, info: &RegionInfo) -> Option<Plan> {
    let all = voters(info);
    if all.len() <= wanted(look) {
        return None;
    }
    let rank = |peer: &&Peer| {
        let store = store_of(peer);
        let condition = look.condition(store);
        let healthy = info.is_healthy(PeerId(peer.id)) && condition == Condition::Up;
        let leads = info.leader_store() == Some(store);
        (healthy, look.isolation(store, &others(&all, store)), leads, -look.load(store), store)
    };
    let from = store_of(info.voters().min_by_key(rank)?);
    let steps = remove(info, from, look.transferee(info, from))?;
    let reason = format!("it has {} of {} replicas", all.len(), wanted(look));
    Some(Plan::new(Kind::Repair, reason, info, steps))
}

/// Moves a voter off a store that is being removed. A voter that does not work goes first.
fn leave(look: &Look<'_>, info: &RegionInfo) -> Option<Plan> {
    let all = voters(info);
    let removing = info.voters().filter(|peer| look.condition(store_of(peer)) == Condition::Removing);
    let removing = store_of(removing.min_by_key(|peer| info.is_healthy(PeerId(peer.id)))?);
    if look.influence.of(removing).outgoing >= look.state.settings().moves_per_store {
        return None;
    }
    let to = look.best_place(info, &others(&all, removing))?;
    Some(Plan::new(Kind::Drain, format!("store {removing} is being removed"), info, replace(info, removing, to)))
}

/// The voter that is least apart from the others is moved where it is more so.
fn isolate_better(look: &Look<'_>, info: &RegionInfo) -> Option<Plan> {
    if look.state.settings().location_labels.is_empty() || !info.is_whole() {
        return None;
    }
    let all = voters(info);
    let isolation = |store: StoreId| look.isolation(store, &others(&all, store));
    let worst = all.iter().copied().min_by_key(|store| (isolation(*store), -look.load(*store), *store))?;
    let rest = others(&all, worst);
    if isolation(worst) >= look.isolation_max(&rest) {
        return None;
    }
    let to = look.best_place(info, &rest)?;
    if look.isolation(to, &rest) <= isolation(worst) {
        return None;
    }
    let reason = format!("store {to} isolates the replicas better than store {worst}");
    Some(Plan::new(Kind::Repair, reason, info, replace(info, worst, to)))
}

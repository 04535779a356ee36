//! A decision before it is admitted: its regions, its reason and its steps. A promotion that is followed by a removal
//! replaces that voter in one joint change, so a move never has more voters than before (`Operator::replaced_voter`).

use std::cmp::Reverse;

use bytes::Bytes;
use nokv_raftstore::{RegionId, StoreId};

use super::balance::stores_of;
use super::place::Look;
use super::{Kind, Step};
use crate::regions::RegionInfo;

/// A decision that still needs admission.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Plan {
    pub(super) kind: Kind,
    pub(super) reason: String,
    pub(super) region: RegionId,
    pub(super) steps: Vec<Step>,
    /// A region that must not change meanwhile.
    pub(super) partner: Option<RegionId>,
    /// Split keys, if it is split; none = the middle of its load.
    pub(super) split_keys: Vec<Bytes>,
}

impl Plan {
    pub(super) fn new(kind: Kind, reason: impl Into<String>, info: &RegionInfo, steps: Vec<Step>) -> Self {
        Self { kind, reason: reason.into(), region: info.id(), steps, partner: None, split_keys: Vec::new() }
    }
}

/// A new voter.
pub(super) fn add_voter(to: StoreId) -> Vec<Step> {
    vec![Step::AddLearner(to), Step::Promote(to)]
}

/// The peer on `from` goes; if it leads, `transferee` leads from then on.
pub(super) fn remove(info: &RegionInfo, from: StoreId, transferee: Option<StoreId>) -> Option<Vec<Step>> {
    if info.leader_store() != Some(from) {
        return Some(vec![Step::Remove(from)]);
    }
    Some(vec![Step::Transfer(transferee?), Step::Remove(from)])
}

/// Replaces the voter on `from` by a new peer on `to`. If the old voter leads, the new one leads afterwards.
pub(super) fn replace(info: &RegionInfo, from: StoreId, to: StoreId) -> Vec<Step> {
    add_voter(to).into_iter().chain(remove(info, from, Some(to)).into_iter().flatten()).collect()
}

/// Moves the voters to `stores`, one at a time. Each voter is replaced by the store that keeps the replicas furthest
/// apart meanwhile. If the leader's replica moves, `successor` leads afterwards.
pub(super) fn move_to(look: &Look<'_>, info: &RegionInfo, stores: &[StoreId], successor: StoreId) -> Vec<Step> {
    let mut voters = stores_of(info);
    let mut coming = Vec::from_iter(stores.iter().copied().filter(|store| !voters.contains(store)));
    let mut going = Vec::from_iter(voters.iter().copied().filter(|store| !stores.contains(store)));
    // The leader goes last, when its successor certainly is a voter.
    going.sort_by_key(|store| info.leader_store() == Some(*store));
    let additional = coming.split_off(going.len().min(coming.len()));
    let mut steps = Vec::from_iter(additional.iter().copied().flat_map(add_voter));
    voters.extend(additional);
    for from in going {
        voters.retain(|store| *store != from);
        if let Some(to) = coming.iter().copied().max_by_key(|to| (look.isolation(*to, &voters), Reverse(*to))) {
            coming.retain(|store| *store != to);
            voters.push(to);
            steps.extend(add_voter(to));
        }
        steps.extend(remove(info, from, Some(successor)).into_iter().flatten());
    }
    steps
}

//! A step of an operator: the change, the sign that it is done, and the form in which the leader gets it. Steps name
//! stores and not peers: a region has one peer on a store, and new peers get their ids at admission.

use bytes::Bytes;
use nokv_engine::failpoint::{self, PROMOTE_EMPTY_LEARNER};
use nokv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch};
use nokv_raftstore::{PeerId, RegionExt as _, RegionId, StoreId};

use super::Operator;
use crate::regions::{RegionInfo, RegionMap};

/// One change of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A new peer gets everything and decides nothing.
    AddLearner(StoreId),
    /// It has caught up and votes from now on.
    Promote(StoreId),
    /// The peer there leads from now on.
    Transfer(StoreId),
    /// The peer there goes.
    Remove(StoreId),
    /// The region becomes two.
    Split,
    /// The region goes into its neighbour.
    MergeInto(RegionId),
    /// The neighbour comes in.
    TakeIn(RegionId),
}

/// Next step for a region's leader.
#[derive(Clone, Debug, PartialEq)]
pub struct NextStep {
    /// The region.
    pub region: RegionId,
    /// Its epoch: with another one, the step is void.
    pub epoch: RegionEpoch,
    /// The leader that has to execute it.
    pub leader: Peer,
    /// The change.
    pub step: OperatorStep,
    /// The reason for its operator, for people.
    pub reason: String,
}

/// Change that a leader is asked for by a [`NextStep`].
#[derive(Clone, Debug, PartialEq)]
pub enum OperatorStep {
    /// Add this learner.
    AddLearner(Peer),
    /// Make it a voter. See [`Scheduler::demoted_by`](super::Scheduler::demoted_by) for the voter that it replaces.
    Promote(Peer),
    /// Remove it.
    Remove(Peer),
    /// Give it the leadership.
    Transfer(Peer),
    /// Split the region at these keys; none = at the middle of its load.
    Split(Vec<Bytes>),
    /// Merge the region into this neighbour.
    MergeInto(Region),
}

impl Step {
    /// The store that this step changes, if it changes one.
    #[must_use]
    pub fn store(self) -> Option<StoreId> {
        match self {
            Step::AddLearner(store) | Step::Promote(store) | Step::Transfer(store) | Step::Remove(store) => Some(store),
            Step::Split | Step::MergeInto(_) | Step::TakeIn(_) => None,
        }
    }

    /// Increase of a region's membership version by the step.
    pub(super) fn membership_changes(self) -> u64 {
        u64::from(matches!(self, Step::AddLearner(_) | Step::Promote(_) | Step::Remove(_)))
    }

    pub(super) fn is_done(self, operator: &Operator, info: &RegionInfo) -> bool {
        let region = &info.region;
        match self {
            Step::AddLearner(store) => {
                region.peer_on(store).is_some_and(|peer| Some(PeerId(peer.id)) == operator.new_peer(store))
            }
            Step::Promote(store) => region.peer_on(store).is_some_and(|peer| peer.role() == PeerRole::Voter),
            Step::Transfer(store) => info.leader_store() == Some(store),
            Step::Remove(store) => region.peer_on(store).is_none(),
            Step::Split | Step::TakeIn(_) => region.epoch().version > operator.epoch.version,
            // The region is no more, then.
            Step::MergeInto(_) => false,
        }
    }

    /// Reason why the step can never be done with this region, if there is one.
    pub(super) fn is_vain(self, info: &RegionInfo) -> Option<&'static str> {
        let leads_there = |store| info.leader_store() == Some(store);
        match self {
            Step::Remove(store) if leads_there(store) => Some("the peer to remove is the leader"),
            Step::Promote(store) | Step::Transfer(store) if info.region.peer_on(store).is_none() => {
                Some("the peer no longer exists")
            }
            _ => None,
        }
    }

    /// The step in the form that the leader gets; `None` while it can do nothing but wait.
    pub(super) fn operator_step(self, operator: &Operator, info: &RegionInfo, map: &RegionMap) -> Option<OperatorStep> {
        let peer_on = |store| info.region.peer_on(store).copied();
        match self {
            Step::AddLearner(StoreId(store_id)) => {
                let id = operator.new_peer(StoreId(store_id))?.0;
                let role = PeerRole::Learner.into();
                Some(OperatorStep::AddLearner(Peer { id, store_id, role, ..Peer::default() }))
            }
            Step::Promote(store) => {
                let has_caught_up = |id| info.is_healthy(PeerId(id)) || failpoint::is_on(PROMOTE_EMPTY_LEARNER);
                let learner =
                    peer_on(store).filter(|peer| peer.role() == PeerRole::Learner && has_caught_up(peer.id))?;
                Some(OperatorStep::Promote(Peer { role: PeerRole::Voter.into(), ..learner }))
            }
            Step::Transfer(store) => peer_on(store).map(OperatorStep::Transfer),
            Step::Remove(store) => peer_on(store).map(OperatorStep::Remove),
            Step::Split => Some(OperatorStep::Split(operator.split_keys.clone())),
            Step::MergeInto(target) => Some(OperatorStep::MergeInto(Region::clone(&map.get(target)?.region))),
            Step::TakeIn(_) => None,
        }
    }
}

//! A region gets other members: one at a time, or several by joint consensus, which the leader leaves again by itself.
//!
//! 1. Propose: `peer/members.rs::propose_members` refuses with a reason what raft would ignore or what would harm. The
//!    entry carries the change for raft, and the region that results. If the leader crashes, the next one commits the
//!    entry or drops it.
//! 2. Log: `peer/written_state.rs::must_write` has the commit index written along with the entry, so that nobody counts
//!    by a membership of two changes ago after a crash.
//! 3. Commit: `peer/vouch.rs::pay_commit` holds messages back until this disk knows that the change is committed.
//! 4. Apply: `apply/change.rs::put_members` writes the region's record; where this store's peer is no member any more,
//!    it says `Removing`, and `apply/action.rs::resume` ends the removal after a crash.
//! 5. Each store: `peer/members.rs::change_members` has raft count by the new members, or begins the removal that
//!    `peer/destroy.rs::destroy` ends. The leader sends a tombstone message to whoever is gone; if that is lost, the
//!    removed peer asks the members by itself (`peer/freeze.rs::doubts`).
//! 6. A new member's store creates the peer at the leader's first message (`store/arrivals.rs::create`). It gets a
//!    snapshot, then the log.
//! 7. After several changes at once, `peer/members.rs::leave_joint` proposes to leave the joint state, as soon as the
//!    leader has applied the change. A leader that the change demotes transfers its leadership first.

use nokv_engine::fail_point;
use nokv_engine::failpoint::{self, PROMOTE_EMPTY_LEARNER, REMOVED_LEADER_GOES_ON};
use nokv_proto::metapb::{Peer as Member, PeerRole, Region, RegionEpoch};
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_proto::try_again;
use nokv_transport::{PeerId, StoreId};
use raft::ProgressState;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use super::Peer;
use crate::entry::members_context;
use crate::request::{MemberChange, MembersRequest, Waiter};
use crate::{RegionError, RegionExt, StoreError, has_quorum, is_joint};

impl Peer {
    /// Takes a change of members in, or returns an error to its waiter at once. It is done when it is applied here.
    pub fn propose_members(&mut self, request: &MembersRequest, waiter: Waiter) {
        let proposed = self.check_members(request).and_then(|region| {
            let change = raft_change(&request.changes);
            self.propose_change(&change, &region)
        });
        match proposed {
            Ok(()) => {
                self.note_proposed(vec![waiter]);
            }
            Err(error) => waiter.notify(Err(error)),
        }
    }

    /// Proposes to leave the joint state, if this peer is the leader and no other change is in flight.
    pub(super) fn leave_joint(&mut self) {
        fail_point!(STAY_IN_JOINT_STATE, return);
        if !self.leads() || !is_joint(&self.region) || self.why_no_change().is_some() || self.hand_over_before_leaving()
        {
            return;
        }
        let mut region = Region::clone(&self.region);
        for peer in &mut region.peers {
            match peer.role() {
                PeerRole::IncomingVoter => peer.set_role(PeerRole::Voter),
                PeerRole::DemotingVoter => peer.set_role(PeerRole::Learner),
                PeerRole::Voter | PeerRole::Learner => {}
            }
        }
        region.region_epoch = Some(RegionEpoch { conf_ver: region.epoch().conf_ver + 1, ..region.epoch() });
        // If it is dropped, the next tick proposes it again.
        let _ = self.propose_change(&ConfChangeV2::default(), &region);
    }

    fn propose_change(&mut self, change: &ConfChangeV2, region: &Region) -> Result<(), RegionError> {
        let context = members_context(self.region.epoch(), region);
        self.raw.propose_conf_change(context, change.clone()).map_err(|_| self.dropped_proposal_error())?;
        // Where raft refuses, the mistake has no effect.
        fail_point!(CONF_CHANGE_BEFORE_APPLY, _ = self.raw.apply_conf_change(change));
        Ok(())
    }

    pub(super) fn why_no_change(&self) -> Option<&'static str> {
        if self.raw.raft.lead_transferee.is_some() {
            return Some("a leader transfer is in progress; send the request to the new leader");
        }
        self.raw.raft.has_pending_conf().then_some(try_again!("another change is under way", "when it is done"))
    }

    fn check_members(&mut self, request: &MembersRequest) -> Result<Region, RegionError> {
        self.check_admin(request.epoch)?;
        let refuse = |reason: &str| RegionError::MembersRefused { region: self.region_id(), reason: reason.to_owned() };
        if let Some(reason) = self.why_no_change() {
            return Err(refuse(reason));
        }
        if is_joint(&self.region) {
            return Err(refuse(try_again!("another change is under way", "when it is done")));
        }
        let me = PeerId(if failpoint::is_on(REMOVED_LEADER_GOES_ON) { 0 } else { self.me.id });
        // In a joint change, a demoted leader keeps its vote until it has handed over.
        if matches!(request.changes[..], [MemberChange::Remove(peer) | MemberChange::Demote(peer)] if peer == me) {
            return Err(refuse("the peer is the leader; transfer the leadership first"));
        }
        let region = region_after(&self.region, &request.changes, request.forced).map_err(refuse)?;
        if !request.forced {
            self.check_promoted(&request.changes).and_then(|()| self.check_quorum(&region)).map_err(refuse)?;
        }
        Ok(region)
    }

    /// Checks that each learner to promote responds, and that every committed entry is acknowledged or in flight to it.
    /// A distance in entries would never be reached by a remote learner of a busy region.
    fn check_promoted(&self, changes: &[MemberChange]) -> Result<(), &'static str> {
        let has_caught_up = |peer: u64| {
            self.raw.raft.prs().get(peer).is_some_and(|progress| {
                progress.state == ProgressState::Replicate
                    && progress.matched > 0
                    && progress.next_idx > self.raw.raft.raft_log.committed
                    && self.has_answered(peer, progress)
            })
        };
        let is_behind = |change| matches!(change, &MemberChange::AddVoter { peer, .. } if !has_caught_up(peer.0));
        if changes.iter().any(is_behind) && !failpoint::is_on(PROMOTE_EMPTY_LEARNER) {
            return Err(try_again!("the learner has not caught up", "later, or force it"));
        }
        Ok(())
    }

    /// Checks that the voters which have responded lately are a quorum of `region`.
    fn check_quorum(&self, region: &Region) -> Result<(), &'static str> {
        let is_up = |peer: &Member| {
            self.raw.raft.prs().get(peer.id).is_some_and(|progress| self.has_answered(peer.id, progress))
        };
        if !has_quorum(region, is_up) {
            return Err(try_again!("too few of the voters were heard of lately", "in a moment, or force it"));
        }
        Ok(())
    }

    /// The region has other members, by an applied entry. Those that are none any more are notified once this is on the
    /// leader's disk.
    ///
    /// # Errors
    /// If raft cannot follow.
    pub fn change_members(&mut self, change: &ConfChangeV2, region: &Region) -> Result<(), StoreError> {
        let before = self.region.clone();
        if region.peer(PeerId(self.me.id)).is_none() && !(self.leads() && failpoint::is_on(REMOVED_LEADER_GOES_ON)) {
            self.begin_removal(region.clone(), true);
            return Ok(());
        }
        let fault = |error: raft::Error| StoreError::Raft { region: before.region_id(), reason: error.to_string() };
        self.raw.apply_conf_change(change).map_err(fault)?;
        self.set_region(region.clone());
        if self.leads() && self.me.role() == PeerRole::Learner {
            let term = self.term();
            self.raw.raft.become_follower(term, 0);
        }
        if self.leads() && region.peers.iter().any(|peer| before.peer(PeerId(peer.id)).is_none()) {
            // A new member's store creates the peer at the first heartbeat: it need not wait for the next tick.
            self.raw.ping();
        }
        let gone = before.peers.iter().filter(|peer| self.leads() && region.peer(PeerId(peer.id)).is_none());
        let tombstones = gone.map(|peer| self.tombstone_message(*peer)).collect::<Vec<_>>();
        self.written.hold(tombstones);
        Ok(())
    }

    /// The tombstone message for `peer`, which is no member any more.
    pub fn tombstone_message(&self, peer: Member) -> (StoreId, RaftMessage) {
        tombstone_message(self.region.id, self.me, peer, self.region.epoch())
    }
}

/// The message by which a peer learns that it was removed.
pub fn tombstone_message(region_id: u64, from: Member, to: Member, epoch: RegionEpoch) -> (StoreId, RaftMessage) {
    let message = RaftMessage {
        region_id,
        from_peer: Some(from),
        to_peer: Some(to),
        region_epoch: Some(epoch),
        is_tombstone: true,
        ..RaftMessage::default()
    };
    (StoreId(to.store_id), message)
}

/// The region with these changes made, or why they cannot be.
fn region_after(region: &Region, changes: &[MemberChange], forced: bool) -> Result<Region, &'static str> {
    let joint = changes.len() > 1;
    let voter = if joint { PeerRole::IncomingVoter } else { PeerRole::Voter };
    let mut after = region.clone();
    for change in changes {
        match change {
            MemberChange::AddLearner { store, peer } => add(&mut after, *store, *peer, PeerRole::Learner)?,
            MemberChange::AddVoter { store, peer } => match after.peers.iter_mut().find(|known| known.id == peer.0) {
                Some(known) if known.role() == PeerRole::Learner && known.store_id == store.0 => known.set_role(voter),
                Some(_) => return Err("the peer is already a voter, or is on another store"),
                None if forced => add(&mut after, *store, *peer, voter)?,
                None => return Err("the peer is not a member; add it as a learner first, or force the change"),
            },
            MemberChange::Demote(peer) => match after.peers.iter_mut().find(|known| known.id == peer.0) {
                Some(known) if known.role() == PeerRole::Voter => {
                    known.set_role(if joint { PeerRole::DemotingVoter } else { PeerRole::Learner });
                }
                _ => return Err("the peer is not a voter"),
            },
            MemberChange::Remove(peer) => match after.peers.iter().position(|known| known.id == peer.0) {
                Some(at) if !joint || after.peers.get(at).is_some_and(|known| known.role() == PeerRole::Learner) => {
                    after.peers.remove(at);
                }
                Some(_) => return Err("a joint change cannot remove a voter; demote it, and remove it afterwards"),
                None => return Err("the peer is not a member"),
            },
        }
    }
    if changes.is_empty() || (joint && !is_joint(&after)) {
        return Err("changes that affect no voter must be made one at a time");
    }
    if !after.peers.iter().any(|peer| matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter)) {
        return Err("at least one voter must remain");
    }
    let epoch = region.epoch();
    after.region_epoch = Some(RegionEpoch { conf_ver: epoch.conf_ver + changes.len() as u64, ..epoch });
    Ok(after)
}

fn add(region: &mut Region, store: StoreId, peer: PeerId, role: PeerRole) -> Result<(), &'static str> {
    if region.peer_on(store).is_some() || region.peer(peer).is_some() {
        return Err("the store already has a peer of the region, or the peer id is in use");
    }
    region.peers.push(Member { id: peer.0, store_id: store.0, role: role.into(), ..Member::default() });
    Ok(())
}

fn raft_change(changes: &[MemberChange]) -> ConfChangeV2 {
    let single = |change: &MemberChange| {
        let (kind, peer) = match change {
            MemberChange::AddLearner { peer, .. } => (ConfChangeType::AddLearnerNode, peer),
            MemberChange::AddVoter { peer, .. } => (ConfChangeType::AddNode, peer),
            MemberChange::Demote(peer) => (ConfChangeType::AddLearnerNode, peer),
            MemberChange::Remove(peer) => (ConfChangeType::RemoveNode, peer),
        };
        let mut single = ConfChangeSingle::default();
        single.set_change_type(kind);
        single.node_id = peer.0;
        single
    };
    let mut change = ConfChangeV2::default();
    change.set_changes(changes.iter().map(single).collect::<Vec<_>>().into());
    // The leader leaves the joint state by an entry of ours, which carries the region that results.
    let explicit = changes.len() > 1;
    change.set_transition(if explicit { ConfChangeTransition::Explicit } else { ConfChangeTransition::Auto });
    change
}

//! The leader gives its place to another peer. Nothing of it is in the log: a crash at any step leaves an election.
//!
//! 1. Ask: `peer/transfer.rs::transfer_leader` chooses a voter. The lease ends first and is not taken up again in this
//!    term, since the request to campaign at once overrides what followers promised, and may arrive late.
//! 2. Catch up: raft sends the transferee what it lacks, and takes no proposals meanwhile;
//!    `peer/propose.rs::dropped_proposal_error` rejects them without a leader hint. If the transferee does not take
//!    over within an election timeout, raft aborts the transfer: the leader continues, and uses ReadIndex for reads.
//! 3. Campaign: the transferee gets `MsgTimeoutNow` and campaigns at once. The others vote although they have just
//!    heard from their leader; `peer/step.rs::withholds_vote` makes the same exception. A transferee that has not
//!    applied a membership change yet campaigns afterwards (`peer/transfer.rs::resume_campaign`).
//! 4. Each store: `peer/observe.rs::observe` shows the new leader to request threads. On the old one's store,
//!    `peer/observe.rs::abandon_leadership` notifies those who wait. The new leader serves once it has applied the
//!    first entry of its term.

use nokv_engine::failpoint::{self, KEEP_LEASE_AT_TRANSFER};
use nokv_proto::metapb::PeerRole;
use nokv_transport::{PeerId, StoreId};
use raft::eraftpb::Message;
use raft::{ProgressState, StateRole};

use super::Peer;
use crate::{RegionError, RegionExt, StoreError};

/// What a peer remembers of leader transfers that coincide with membership changes.
#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The `conf_ver` of the last joint state in which this peer began a transfer because it was being demoted.
    begun_at_conf_ver: u64,
    /// A `MsgTimeoutNow` that raft-rs has ignored.
    ignored: Option<Box<Message>>,
}

impl Peer {
    /// Begins to hand leadership to the peer on `to`, or to the follower that is furthest.
    ///
    /// # Errors
    /// [`RegionError::NotLeader`] if this peer does not lead; [`RegionError::ServerIsBusy`] if there is nobody to take
    /// over.
    pub fn transfer_leader(&mut self, to: Option<StoreId>) -> Result<(), RegionError> {
        if !self.leads() {
            return Err(self.not_leader());
        }
        let transferee = match to {
            Some(store) => self.region.peer_on(store).map(|peer| peer.id),
            None => self.furthest_follower(),
        };
        let Some(transferee) = transferee.filter(|transferee| self.may_take_over(*transferee)) else {
            let reason = "the region has no eligible voter to transfer the leadership to".to_owned();
            return Err(RegionError::ServerIsBusy { reason, backoff_ms: 1_000 });
        };
        if !failpoint::is_on(KEEP_LEASE_AT_TRANSFER) {
            self.lease.give_up();
        }
        self.publish_lease();
        self.raw.transfer_leader(transferee);
        Ok(())
    }

    /// Begins a transfer if leaving the joint state would demote this leader, and returns true if it has.
    /// A transfer blocks writes, so there is only one attempt. If it fails, the leader steps down once it is a learner.
    pub(super) fn hand_over_before_leaving(&mut self) -> bool {
        let conf_ver = self.region.epoch().conf_ver;
        self.me.role() == PeerRole::DemotingVoter
            && std::mem::replace(&mut self.handover.begun_at_conf_ver, conf_ver) != conf_ver
            && self.transfer_leader(None).is_ok()
    }

    /// Passes a `MsgTimeoutNow` to raft-rs, which ignores it while a committed membership change is not applied here.
    /// The region would then reject writes until the leader aborts the transfer, so the message is kept.
    pub(super) fn campaign_for_transfer(&mut self, message: Message) -> Result<(), StoreError> {
        self.step_raft(message.clone())?;
        let is_ignored = self.raw.raft.state == StateRole::Follower && self.term() == message.term;
        self.handover.ignored = is_ignored.then(|| Box::new(message));
        Ok(())
    }

    /// Repeats an ignored `MsgTimeoutNow`. To Raft this is a delayed message: its sender has given up its lease for the
    /// whole term. Call this after a membership change is applied.
    ///
    /// # Errors
    /// If raft-rs rejects the message.
    pub(crate) fn resume_campaign(&mut self) -> Result<(), StoreError> {
        let message = self.handover.ignored.take().filter(|_| self.removing.is_none());
        message.map_or(Ok(()), |message| self.campaign_for_transfer(*message))
    }

    /// In the joint state, this prefers the incoming voter: it has just caught up, and is the planned leader.
    fn furthest_follower(&self) -> Option<u64> {
        let others = self.raw.raft.prs().iter().filter(|(id, progress)| {
            self.may_take_over(**id) && self.is_heard(**id, progress) && progress.state == ProgressState::Replicate
        });
        let is_incoming = |id| self.region.peer(PeerId(id)).is_some_and(|peer| peer.role() == PeerRole::IncomingVoter);
        others.max_by_key(|(id, progress)| (is_incoming(**id), progress.matched, **id)).map(|(id, _)| *id)
    }

    /// Whether a peer is another one with a vote, now and after a joint change. To hand over to a learner is nothing to
    /// raft, which ignores it without a word; and the lease would be gone for the term.
    fn may_take_over(&self, peer: u64) -> bool {
        let votes = |role| matches!(role, PeerRole::Voter | PeerRole::IncomingVoter);
        peer != self.me.id && self.region.peer(PeerId(peer)).is_some_and(|peer| votes(peer.role()))
    }
}

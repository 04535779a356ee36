//! Validates an incoming Raft message and its envelope before passing the message to raft-rs. raft-rs trusts its input,
//! and panics or responds incorrectly if a message breaks the rules in `peer/mod.rs`.

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::PeerId;
use protobuf::Message as _;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Peer;
use crate::{MonotonicTime, RegionExt, StoreError};

/// The context with which raft-rs marks the vote requests of a leader transfer.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// How a message's envelope relates to this peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addressed {
    /// The message is for this peer.
    Me,
    /// The message is for a newer peer on this store, which means that this peer was removed.
    MySuccessor,
    /// The sender was removed from the region and has not learned of its removal.
    FromTheDead,
    /// The message is not for any peer on this store.
    Nobody,
}

impl Peer {
    /// Processes a message that is [`Addressed::Me`]. An invalid message is dropped, and Raft retransmits as needed.
    ///
    /// # Errors
    /// [`StoreError::LogLost`] if the leader expects entries that this store does not have.
    pub fn step(&mut self, envelope: &RaftMessage, now: MonotonicTime) -> Result<(), StoreError> {
        let Some(message) = self.open(envelope) else { return Ok(()) };
        if self.withholds_vote(&message, now) || self.would_forget_leader(&message) || self.overfills_disk(&message) {
            return Ok(());
        }
        self.check_log_not_lost(&message)?;
        if !is_response(&message) {
            self.wake();
        }
        self.note_sender(envelope);
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse {
            self.offers.note_welcome(message.from, &envelope.extra_ctx);
        }
        if message.get_msg_type() == MessageType::MsgAppend && message.entries.is_empty() {
            self.delayed.awaited_index = self.delayed.awaited_index.max(message.commit);
        }
        if message.get_msg_type() == MessageType::MsgTimeoutNow {
            return self.campaign_for_transfer(message);
        }
        if !is_response(&message) {
            return self.step_raft(message);
        }
        let (follower, is_rejection) = (message.from, message.reject);
        self.step_response(message)?;
        self.correct_progress(follower, is_rejection);
        Ok(())
    }

    /// Corrects the follower's `Progress` after raft-rs has processed its response.
    fn correct_progress(&mut self, follower: u64, is_rejection: bool) {
        let (last_index, leads) = (self.raw.raft.raft_log.last_index(), self.leads());
        let Some(progress) = self.raw.raft.mut_prs().get_mut(follower) else { return };
        // A delayed rejection can move `next_idx` back to entries that the follower has already acknowledged. Undo
        // that: such entries may have left the cache, and the leader does not read them from disk for this follower.
        progress.next_idx = progress.next_idx.max(progress.matched + 1);
        // An up-to-date follower can be in the probe state if it was briefly unreachable, or if it responded before its
        // snapshot was reported as sent. raft-rs leaves that state only when there is a new entry to send. In an idle
        // region, the follower could then never be promoted or become the leader.
        if leads && !is_rejection && progress.state == ProgressState::Probe && progress.matched == last_index {
            progress.become_replicate();
        }
    }

    pub(super) fn step_raft(&mut self, message: Message) -> Result<(), StoreError> {
        match self.raw.step(message) {
            Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::StepLocalMsg | raft::Error::ProposalDropped) => {
                Ok(())
            }
            Err(error) => Err(StoreError::Raft { region: self.region_id(), reason: error.to_string() }),
        }
    }

    /// Determines from the envelope whether the message is for this peer.
    pub fn addressed(&self, envelope: &RaftMessage) -> Addressed {
        let (Some(from), Some(to)) = (envelope.from_peer, envelope.to_peer) else { return Addressed::Nobody };
        if self.removing.is_some() {
            return Addressed::Nobody;
        }
        let local_conf_ver = self.newest_epoch().conf_ver;
        let sender_conf_ver = envelope.region_epoch.map_or(0, |epoch| epoch.conf_ver);
        let is_member = self.region.peer(PeerId(from.id)).is_some();
        // A sender that is not a member and has an older `conf_ver` was removed. Such a sender may still address an
        // earlier peer on this store, hence `<=`. An uninitialized peer (one without data) has no member list, so it
        // cannot tell whether the sender was removed.
        if to.id <= self.me.id && !is_member && sender_conf_ver < local_conf_ver && self.has_data() {
            return Addressed::FromTheDead;
        }
        if to.id != self.me.id {
            // Peer ids only increase, so a newer peer on this store means that this peer was removed.
            let replaced = to.id > self.me.id && to.store_id == self.me.store_id && sender_conf_ver > local_conf_ver;
            return if replaced && self.has_applied_all() { Addressed::MySuccessor } else { Addressed::Nobody };
        }
        // An unknown sender may have been added by a membership change that is not applied here yet. The sender's
        // `conf_ver` is then newer than the local one.
        if is_member || sender_conf_ver > self.region.epoch().conf_ver { Addressed::Me } else { Addressed::Nobody }
    }

    /// Decodes the Raft message. Returns `None` if it is malformed, does not match its envelope, or has a type that
    /// peers never send.
    fn open(&self, envelope: &RaftMessage) -> Option<Message> {
        debug_assert_eq!(self.addressed(envelope), Addressed::Me, "the store looks at the envelope");
        let message = Message::parse_from_carllerche_bytes(&envelope.message).ok()?;
        let from = envelope.from_peer?.id;
        let fits = message.from == from && message.to == self.me.id;
        (fits && is_peer_message(message.get_msg_type()) && is_continuous(&message)).then_some(message)
    }

    /// Records the sender, so that this peer can respond even if the sender is not in its member list.
    pub(super) fn note_sender(&mut self, envelope: &RaftMessage) {
        self.senders.note(envelope.from_peer, envelope.region_epoch.unwrap_or_default(), &self.region);
    }

    /// Whether `message` is a vote request that must be ignored because this store has just restarted. Before the
    /// restart, this peer may have extended a leader's lease, and a vote could elect another leader during that lease.
    fn withholds_vote(&self, message: &Message, now: MonotonicTime) -> bool {
        let is_vote_request =
            matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        is_vote_request && self.election.withholds_votes(now) && message.context != CAMPAIGN_TRANSFER
    }

    /// Whether `message` is a response from a later term, which would make this follower forget its leader and must
    /// therefore be dropped. The leader's lease relies on the follower not voting for one election timeout. raft-rs
    /// refuses votes only while it knows a leader, and forgets the leader on a response from a later term, such as the
    /// rejection of an old pre-vote. Dropping is safe: if the later term has a leader, that leader contacts this peer.
    fn would_forget_leader(&self, message: &Message) -> bool {
        let raft = &self.raw.raft;
        let is_bound = raft.leader_id != 0 && !self.leads() && raft.election_elapsed < raft.election_timeout();
        let votes = [MessageType::MsgRequestVoteResponse, MessageType::MsgRequestPreVoteResponse];
        is_bound && message.term > raft.term && (is_response(message) || votes.contains(&message.get_msg_type()))
    }

    /// Detects lost log entries. A heartbeat's commit index never exceeds what this peer has acknowledged, so a commit
    /// index beyond the local log means that data was lost.
    fn check_log_not_lost(&self, message: &Message) -> Result<(), StoreError> {
        let last = self.raw.raft.raft_log.last_index();
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.term >= self.term() && message.commit > last {
            return Err(StoreError::LogLost { region: self.region_id(), expected: message.commit, actual: last });
        }
        Ok(())
    }
}

/// Whether the first entry of an append directly follows the message's previous log index.
///
/// With `batch_append`, raft-rs 0.7 adds entries to an unsent append, and skips the continuity check if that append has
/// no entries yet. A gap or an overlap can result after a follower rejects an empty append. The receiver of such a
/// message would compute the wrong last index and acknowledge entries that it does not have.
pub(super) fn is_continuous(message: &Message) -> bool {
    let first = message.entries.first();
    message.get_msg_type() != MessageType::MsgAppend || first.is_none_or(|first| first.index == message.index + 1)
}

/// Whether peers send this message type to each other. ReadIndex requests and proposals are never forwarded: with a
/// delayed or duplicated ReadIndex request, an old response could confirm a later read, and a forwarded proposal would
/// have no waiter on the leader.
fn is_peer_message(kind: MessageType) -> bool {
    matches!(
        kind,
        MessageType::MsgAppend
            | MessageType::MsgAppendResponse
            | MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeat
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgTimeoutNow
    )
}

/// Whether the message is a heartbeat response or an append response. These do not wake a hibernated peer.
fn is_response(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(before: u64, indexes: &[u64]) -> Message {
        let entry = |index: &u64| raft::eraftpb::Entry { index: *index, ..Default::default() };
        let mut message = Message { index: before, ..Default::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.set_entries(indexes.iter().map(entry).collect::<Vec<_>>().into());
        message
    }

    #[test]
    fn entries_of_an_append_must_follow_its_previous_index() {
        assert!(is_continuous(&append(74, &[])));
        assert!(is_continuous(&append(74, &[75, 76])));
        assert!(!is_continuous(&append(74, &[73, 74])));
    }
}

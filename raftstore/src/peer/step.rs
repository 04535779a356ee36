//! A raft message arrives: everything that its envelope claims is checked before raft sees it, since raft-rs trusts its
//! input and panics, or answers wrongly, where the rules of `docs/design/invariants.md` are not kept.

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::PeerId;
use protobuf::Message as _;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Peer;
use crate::{MonotonicTime, RegionExt, StoreError};

/// The context by which raft-rs marks a campaign that its leader asked for.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// Addressee of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addressed {
    /// It is for this peer.
    Me,
    /// It is for a later peer on this store: this one was removed.
    MySuccessor,
    /// Its sender was removed and does not know.
    FromTheDead,
    /// It is for nobody here.
    Nobody,
}

impl Peer {
    /// Takes in a message that is [`Addressed::Me`]. Messages that do not fit are dropped: raft repeats what matters.
    ///
    /// # Errors
    /// [`StoreError::LogLost`] if the leader counts on entries that this store does not have.
    pub fn step(&mut self, envelope: &RaftMessage, now: MonotonicTime) -> Result<(), StoreError> {
        let Some(message) = self.open(envelope) else { return Ok(()) };
        if self.withholds_vote(&message, now) || self.would_forget_leader(&message) {
            return Ok(());
        }
        self.check_log_kept(&message)?;
        if !is_answer(&message) {
            self.wake();
        }
        self.note_sender(envelope);
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse {
            self.offers.note_welcome(message.from, &envelope.extra_ctx);
        }
        self.delayed.is_asked |= message.get_msg_type() == MessageType::MsgAppend && message.entries.is_empty();
        if !is_answer(&message) {
            return self.step_raft(message);
        }
        let (follower, is_rejection) = (message.from, message.reject);
        self.step_answer(message)?;
        self.correct_progress(follower, is_rejection);
        Ok(())
    }

    /// Corrects what raft has concluded from a follower's answer.
    fn correct_progress(&mut self, follower: u64, is_rejection: bool) {
        let (last_index, leads) = (self.raw.raft.raft_log.last_index(), self.leads());
        let Some(progress) = self.raw.raft.mut_prs().get_mut(follower) else { return };
        // A late rejection sends raft back to entries that the follower has acknowledged. They may have left the cache,
        // and are not read from disk for a follower that has them.
        progress.next_idx = progress.next_idx.max(progress.matched + 1);
        // A peer that has all, but said so before its snapshot was reported as sent, or was unreachable for a moment,
        // is probed until there is something new to send it: in an idle region that takes for ever, and until then it
        // may neither become a voter nor lead.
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

    /// Addressee of a message, by its envelope.
    pub fn addressed(&self, envelope: &RaftMessage) -> Addressed {
        let (Some(from), Some(to)) = (envelope.from_peer, envelope.to_peer) else { return Addressed::Nobody };
        if self.removing.is_some() {
            return Addressed::Nobody;
        }
        let known = self.newest_epoch().conf_ver;
        let shown = envelope.region_epoch.map_or(0, |epoch| epoch.conf_ver);
        let is_member = self.region.peer(PeerId(from.id)).is_some();
        // It also answers for earlier peers of this store, which may be all that the sender knows. Without data it
        // cannot know: the epoch is hearsay then, and the members are unknown.
        if to.id <= self.me.id && !is_member && shown < known && self.has_data() {
            return Addressed::FromTheDead;
        }
        if to.id != self.me.id {
            // Ids only rise: a later peer of this store means that this one was removed.
            let replaced = to.id > self.me.id && to.store_id == self.me.store_id && shown > known;
            return if replaced && self.has_applied_all() { Addressed::MySuccessor } else { Addressed::Nobody };
        }
        // A sender that is no member here may be one by a change that we have not applied yet, but only if it knows
        // more than we do.
        if is_member || shown > self.region.epoch().conf_ver { Addressed::Me } else { Addressed::Nobody }
    }

    /// The raft message, if its envelope fits and it is of a kind that peers send.
    fn open(&self, envelope: &RaftMessage) -> Option<Message> {
        debug_assert_eq!(self.addressed(envelope), Addressed::Me, "the store looks at the envelope");
        let message = Message::parse_from_carllerche_bytes(&envelope.message).ok()?;
        let from = envelope.from_peer?.id;
        let fits = message.from == from && message.to == self.me.id;
        (fits && peers_send(message.get_msg_type()) && is_continuous(&message)).then_some(message)
    }

    /// Remembers how to answer a sender that is no member as far as this peer knows.
    pub(super) fn note_sender(&mut self, envelope: &RaftMessage) {
        self.senders.note(envelope.from_peer, envelope.region_epoch.unwrap_or_default(), &self.region);
    }

    /// Whether a vote is asked for while this store may still be bound by a promise that it has forgotten.
    fn withholds_vote(&self, message: &Message, now: MonotonicTime) -> bool {
        let asks = matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        asks && self.election.withholds_votes(now) && message.context != CAMPAIGN_TRANSFER
    }

    /// Whether a mere answer from a later term would make this peer forget its leader, and with it the promise not to
    /// vote on which the leader's lease rests. raft keeps that promise against requests for votes, but takes the term
    /// of any answer: one that rejects a pre-vote of long ago is enough. It counts as lost; a leader of that term shows
    /// itself.
    fn would_forget_leader(&self, message: &Message) -> bool {
        let raft = &self.raw.raft;
        let is_bound = raft.leader_id != 0 && !self.leads() && raft.election_elapsed < raft.election_timeout();
        let votes = [MessageType::MsgRequestVoteResponse, MessageType::MsgRequestPreVoteResponse];
        is_bound && message.term > raft.term && (is_answer(message) || votes.contains(&message.get_msg_type()))
    }

    /// A heart-beat carries no more than what this peer once acknowledged; if that is beyond our log, we lost data.
    fn check_log_kept(&self, message: &Message) -> Result<(), StoreError> {
        let last = self.raw.raft.raft_log.last_index();
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.term >= self.term() && message.commit > last {
            return Err(StoreError::LogLost { region: self.region_id(), expected: message.commit, actual: last });
        }
        Ok(())
    }
}

/// Whether an append's entries follow the entry that it names as the one before them.
///
/// With `batch_append`, raft-rs 0.7 adds entries to an append that waits to leave, and if that one has no entries yet
/// it does not look whether they follow it. A leader whose follower has just rejected an empty append makes such a
/// message; the receiver would count from the wrong place and acknowledge entries that it does not have.
pub(super) fn is_continuous(message: &Message) -> bool {
    let first = message.entries.first();
    message.get_msg_type() != MessageType::MsgAppend || first.is_none_or(|first| first.index == message.index + 1)
}

/// The kinds that cross between nodes. Read indexes and proposals are never forwarded by raft: a forwarded read index
/// can confirm a later read, and a forwarded proposal has nobody who waits for it.
fn peers_send(kind: MessageType) -> bool {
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

/// Whether a message only answers one that its receiver sent before it hibernated.
fn is_answer(message: &Message) -> bool {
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
    fn an_append_must_follow_the_entry_that_it_names() {
        assert!(is_continuous(&append(74, &[])));
        assert!(is_continuous(&append(74, &[75, 76])));
        assert!(!is_continuous(&append(74, &[73, 74])));
    }
}

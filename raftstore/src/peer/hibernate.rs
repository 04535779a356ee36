//! A region that nobody uses hibernates: no ticks, no heartbeats, nothing that costs. Its leader asks all members
//! whether they are level with it; once each has agreed, it sends no heartbeats, and they expect none. Any other
//! message to one of them wakes it; the leader's first heartbeat wakes the others.
//!
//! Nothing that Raft promises rests on it. A hibernated follower keeps its promises longer, since its time stands
//! still; a hibernated leader's lease ends by the clock like any other, and its next read asks the quorum. The price
//! would be the time to notice that a leader's store is dead: that is `store/liveness.rs`, which wakes its followers
//! and counts the missed ticks as time that they have waited.

use std::collections::BTreeSet;

use nokv_proto::raft_serverpb::{ExtraMessage, ExtraMessageType, RaftMessage};
use nokv_transport::{PeerId, StoreId};
use protobuf::Message as _;
use raft::eraftpb::Message;
use raft::{ProgressState, StateRole};

use super::Peer;
use crate::RegionExt;

/// A peer's hibernation.
#[derive(Debug, Default)]
pub(super) struct Hibernation {
    hibernated: bool,
    /// Ticks since it began.
    hibernated_ticks: usize,
    /// Ticks since it began, or since the peer last asked whether it still is a member.
    unsure_ticks: usize,
    /// Ticks in which nothing happened.
    idle_ticks: usize,
    /// State at the last tick: term, last index, applied index, questions to the quorum.
    seen: (u64, u64, u64, u64),
    asked: Option<Asked>,
    /// Only the missing heartbeats of its leader's store have woken it, and nothing has happened since.
    missed_leader: bool,
}

/// A leader's question whether all are level.
#[derive(Debug, Default)]
struct Asked {
    agreed: BTreeSet<u64>,
    /// Ticks that the answers have taken.
    ticks: usize,
}

impl Peer {
    /// Whether it is hibernated.
    pub fn is_hibernated(&self) -> bool {
        self.hibernation.hibernated
    }

    /// A tick of a peer that is hibernated or about to be. Returns true if it is, and raft must not see the tick.
    pub(super) fn tick_hibernated(&mut self) -> bool {
        if self.hibernation.hibernated {
            self.hibernation.hibernated_ticks += 1;
            self.hibernation.unsure_ticks += 1;
            return true;
        }
        let Some(asked) = &mut self.hibernation.asked else { return false };
        asked.ticks += 1;
        // Those who refused go on ticking, and must not miss so many heart-beats that they look for another leader.
        if asked.ticks <= self.config.election_ticks_min / 2 {
            return true;
        }
        self.wake();
        false
    }

    /// For how many ticks it has been hibernated; 0 if it is active.
    pub(crate) fn hibernated_ticks(&self) -> usize {
        self.hibernation.hibernated_ticks
    }

    /// For how many ticks it has been hibernated without asking whether it still is a member.
    pub fn unsure_ticks(&self) -> usize {
        self.hibernation.unsure_ticks
    }

    /// [`Peer::doubts`] of a hibernated peer. They wake nobody.
    pub fn doubts_in_hibernation(&mut self) -> Vec<(StoreId, RaftMessage)> {
        self.hibernation.unsure_ticks = 0;
        self.doubts()
    }

    /// Counts quiet ticks, and asks the others once there were enough of them. Their copies of the question.
    pub(super) fn tick_active(&mut self, hibernate_after: usize) -> Vec<(StoreId, RaftMessage)> {
        if hibernate_after == 0 {
            return Vec::new();
        }
        let log = &self.raw.raft.raft_log;
        let seen = (self.term(), log.last_index(), self.apply.index(), self.reads.last_sequence());
        let is_quiet = seen == self.hibernation.seen;
        self.hibernation.seen = seen;
        self.hibernation.idle_ticks = if is_quiet { self.hibernation.idle_ticks + 1 } else { 0 };
        if self.hibernation.idle_ticks < hibernate_after || !self.leads() || !self.may_hibernate() {
            return Vec::new();
        }
        self.hibernation.idle_ticks = 0;
        if self.compact_early(false) {
            return Vec::new();
        }
        self.hibernation.asked = Some(Asked::default());
        let index = self.raw.raft.raft_log.last_index();
        let others: Vec<_> = self.region.peers.iter().copied().filter(|peer| peer.id != self.me.id).collect();
        if others.is_empty() {
            self.hibernate();
        }
        others.into_iter().filter_map(|to| self.whisper(to.id, ExtraMessageType::MsgHibernateRequest, index)).collect()
    }

    /// Whether nothing is left to do for anybody.
    fn may_hibernate(&self) -> bool {
        let raft = &self.raw.raft;
        let last = raft.raft_log.last_index();
        let is_level = self.apply.index() == last && raft.raft_log.committed == last && self.apply.is_drained();
        let others_are = || {
            raft.prs().iter().all(|(id, progress)| {
                let follows = progress.state == ProgressState::Replicate && progress.recent_active;
                progress.matched == last && (*id == self.me.id || follows)
            })
        };
        let members = raft.prs().iter().count() == self.region.peers.len();
        is_level
            && self.has_data()
            && self.removing.is_none()
            && !self.is_merging()
            && !self.is_doubtful()
            && self.merge_outcome().is_none()
            && self.proposals.is_empty()
            && self.reads.is_empty()
            && self.apply.backlog_bytes() == 0
            && !self.holds_snapshot()
            && !self.incoming.is_there()
            && !self.apply.compacts()
            && raft.lead_transferee.is_none()
            && !raft.has_pending_conf()
            && (!self.leads() || (self.caught_up_with_term() && members && others_are()))
    }

    /// The leader asks whether this peer is level with it. If so, this peer hibernates, and answers that.
    pub fn asked_to_hibernate(
        &mut self,
        envelope: &RaftMessage,
        leader_is_heard: bool,
    ) -> Option<(StoreId, RaftMessage)> {
        let (from, term, index) = opened(envelope)?;
        let follows = self.raw.raft.state == StateRole::Follower && self.raw.raft.leader_id == from;
        let is_level = index == self.raw.raft.raft_log.last_index() && self.may_hibernate();
        if !follows || term != self.term() || !is_level || !leader_is_heard {
            return None;
        }
        self.hibernate();
        self.whisper(from, ExtraMessageType::MsgHibernateResponse, index)
    }

    /// A follower agrees. With the last one, the leader hibernates.
    pub fn agreed_to_hibernate(&mut self, envelope: &RaftMessage) {
        let Some((from, term, index)) = opened(envelope) else { return };
        let is_current = self.leads() && term == self.term() && index == self.raw.raft.raft_log.last_index();
        if !is_current || !self.may_hibernate() {
            return;
        }
        let Some(asked) = &mut self.hibernation.asked else { return };
        asked.agreed.insert(from);
        let agreed = &asked.agreed;
        if self.region.peers.iter().all(|peer| peer.id == self.me.id || agreed.contains(&peer.id)) {
            self.hibernate();
        }
    }

    fn hibernate(&mut self) {
        self.hibernation = Hibernation { hibernated: true, seen: self.hibernation.seen, ..Hibernation::default() };
        self.delegate.set_hibernated(true);
    }

    /// Makes the peer active again, for a request or because not all have agreed to hibernate. If it leads, its next
    /// heartbeat, which is sent now, wakes the others.
    pub fn wake(&mut self) {
        self.hibernation.missed_leader = false;
        let was_quiet = self.hibernation.hibernated || self.hibernation.asked.is_some();
        if !was_quiet {
            return;
        }
        self.hibernation = Hibernation { seen: self.hibernation.seen, ..Hibernation::default() };
        self.delegate.set_hibernated(false);
        if self.leads() {
            // Nobody could answer meanwhile: that must not count against the quorum.
            self.raw.raft.election_elapsed = 0;
            // And only who answers from now on counts for it.
            let me = self.me.id;
            let others = self.raw.raft.mut_prs().iter_mut().filter(|(id, _)| **id != me);
            others.for_each(|(_, progress)| progress.recent_active = false);
            self.raw.ping();
        }
    }

    /// The leader's store has sent nothing for so many ticks: they count as time waited for the leader, as far as this
    /// peer was hibernated for so long.
    pub fn miss_leader(&mut self, missed_ticks: usize) {
        let missed = missed_ticks.min(self.hibernation.hibernated_ticks);
        let was_hibernated = self.hibernation.hibernated;
        self.wake();
        if was_hibernated && !self.leads() {
            self.raw.raft.election_elapsed += missed;
            self.hibernation.missed_leader = missed > 0;
        }
    }

    /// The leader's store was only late: a follower that was woken by nothing else hibernates again. If its leader is
    /// active, its next heartbeat shows it. Otherwise, on a machine so busy that stores are late now and then, all
    /// hibernated regions would soon be active, and keep it busy.
    pub fn hibernate_again(&mut self) {
        let follows = self.raw.raft.state == StateRole::Follower && self.leader_store().is_some();
        if self.hibernation.missed_leader && follows && self.may_hibernate() {
            self.raw.raft.election_elapsed = 0;
            self.hibernate();
        }
    }

    /// The store of the leader that this peer follows.
    pub fn leader_store(&self) -> Option<StoreId> {
        self.leader().filter(|leader| leader.id != self.me.id).map(|leader| StoreId(leader.store_id))
    }

    /// A word to a member, beside Raft: with the term, and the last index.
    fn whisper(&self, to: u64, kind: ExtraMessageType, index: u64) -> Option<(StoreId, RaftMessage)> {
        let to = *self.region.peer(PeerId(to))?;
        let term = Message { from: self.me.id, to: to.id, term: self.term(), ..Message::default() };
        let envelope = RaftMessage {
            region_id: self.region.id,
            from_peer: Some(self.me),
            to_peer: Some(to),
            message: term.write_to_bytes().ok()?.into(),
            region_epoch: Some(self.region.epoch()),
            extra_msg: Some(ExtraMessage { r#type: kind.into(), index, ..ExtraMessage::default() }.into()),
            ..RaftMessage::default()
        };
        Some((StoreId(to.store_id), envelope))
    }
}

/// Sender, term and index of a word beside Raft.
fn opened(envelope: &RaftMessage) -> Option<(u64, u64, u64)> {
    let message = Message::parse_from_carllerche_bytes(&envelope.message).ok()?;
    let index = envelope.extra_msg.as_ref()?.index;
    Some((envelope.from_peer?.id, message.term, index))
}

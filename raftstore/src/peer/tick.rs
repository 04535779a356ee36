//! Time passes: raft's tick, and what must not wait for ever.
//! The first campaign of a group that has never had a leader begins here, too.

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::StoreId;
use raft::eraftpb::MessageType;
use raft::{Progress, ProgressState};

use super::Peer;
use crate::records::INITIAL_TERM;
use crate::{MonotonicTime, StoreError};

/// Ticks without a word after which a peer without data is dropped; it is created again when a word comes.
const FORGOTTEN_AFTER_TICKS: usize = 100;

impl Peer {
    /// One raft tick, which a hibernated peer ignores; a peer that was quiet for `hibernate_after` of them (0: never)
    /// hibernates. Returns whether there may be something to do, and the messages to the others beside Raft's.
    pub fn tick(&mut self, now: MonotonicTime, hibernate_after: usize) -> (bool, Vec<(StoreId, RaftMessage)>) {
        self.catch_up.tick();
        if self.removing.is_some() {
            return (true, Vec::new());
        }
        if self.tick_hibernated() {
            return (false, Vec::new());
        }
        self.senders.tick();
        self.tick_stray();
        self.incoming.tick();
        self.tick_election();
        self.widen_windows();
        self.count_inactivity();
        self.publish_room();
        self.tick_offers();
        self.raw.tick();
        let last_at_tick = std::mem::replace(&mut self.last_index_at_tick, self.raw.raft.raft_log.last_index());
        self.omit_heartbeats(last_at_tick);
        self.tick_reads(now);
        self.leave_joint();
        self.tick_shelf(now);
        self.propose_compact_log();
        let bytes_max =
            if self.apply.index() == self.raw.raft.raft_log.last_index() { 0 } else { self.config.cache_bytes_max };
        let held_by_heard = self.held_by_heard();
        self.raw.mut_store().shrink_cache(held_by_heard, bytes_max);
        // Memory that is freed soon is still in the CPU's cache when it is used again.
        self.raw.mut_store().shrink_cache(held_by_heard.min(last_at_tick), 0);
        (true, self.tick_active(hibernate_after))
    }

    /// Whether this peer waits for its first snapshot, and has received nothing for long: its group may have gone on
    /// without it.
    pub fn is_forgotten(&self) -> bool {
        !self.has_data() && self.senders.quiet_ticks() > FORGOTTEN_AFTER_TICKS && !self.incoming.is_there()
    }

    /// Campaigns without waiting for the timeout, if the group has never had a leader: for the peer that the topology
    /// names as the first one.
    ///
    /// # Errors
    /// If raft cannot.
    pub fn campaign_first(&mut self) -> Result<(), StoreError> {
        if self.term() != INITIAL_TERM {
            return Ok(());
        }
        self.election.lead_first();
        self.campaign()
    }

    /// Lets another peer campaign first, if the group has never had a leader.
    pub fn await_first_leader(&mut self) {
        self.election.await_first_leader();
    }

    /// Drops the heartbeats to followers that have acknowledged an entry of the past tick. Its append did all that a
    /// heartbeat without a read context does, so a follower waits at most one tick longer for a message.
    fn omit_heartbeats(&mut self, last_at_tick: u64) {
        let raft = &mut self.raw.raft;
        let mut messages = std::mem::take(&mut raft.msgs);
        let is_current = |it: &Progress| it.state == ProgressState::Replicate && it.matched > last_at_tick;
        messages.retain(|message| {
            let is_plain = message.get_msg_type() == MessageType::MsgHeartbeat && message.context.is_empty();
            !(is_plain && raft.prs().get(message.to).is_some_and(is_current))
        });
        raft.msgs = messages;
    }

    fn tick_election(&mut self) {
        let term = self.term();
        let raft = &mut self.raw.raft;
        let timeout_ticks = self.election.timeout_ticks(term, raft.state, raft.election_elapsed);
        raft.set_randomized_election_timeout(timeout_ticks);
        if term == INITIAL_TERM {
            raft.election_elapsed = self.election.first_elapsed_ticks(raft.election_elapsed);
        }
    }

    /// The last entry that is applied here and, as far as a leader knows, held by every replica that answers. One
    /// that is absent gets its entries from the disk when it returns.
    fn held_by_heard(&self) -> u64 {
        let applied = self.apply.index();
        if !self.leads() {
            return applied;
        }
        let heard = self.raw.raft.prs().iter().filter(|(id, progress)| self.is_heard(**id, progress));
        heard.map(|(_, progress)| progress.matched).fold(applied, u64::min)
    }
}

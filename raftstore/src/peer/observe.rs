//! raft's role, term or leader may have changed: the read delegate is updated, and requests that waited on the old
//! leadership are notified. This happens before any message of the ready batch leaves, so that no vote is sent while
//! the lease still stands.

use nokv_engine::failpoint::{self, READ_BEFORE_OWN_TERM};
use raft::StateRole;

use super::Peer;
use crate::read_delegate::{DelegateState, Role};

impl Peer {
    /// Publishes what changed. Returns whether anything did.
    pub(super) fn observe(&mut self) -> bool {
        let role = role(self.raw.raft.state);
        let (term, leader) = (self.term(), self.leader());
        let seen = self.delegate.state();
        if seen.role == role && seen.term == term && seen.leader == leader {
            return false;
        }
        let lost = seen.role == Role::Leader && (role != Role::Leader || seen.term != term);
        let new_term = seen.term != term;
        let won = role == Role::Leader && (seen.role != Role::Leader || new_term);
        drop(seen);
        self.delegate.set_state(DelegateState { region: self.region.clone(), peer: self.me, role, term, leader });
        if new_term || lost {
            self.lease.reset();
        }
        if lost {
            self.abandon_leadership();
        }
        if won {
            self.inactivity = super::heard::Inactivity::default();
            // Its first entry: a region in which nothing else happens is then at rest on all stores.
            self.broadcast_commits_until(self.raw.raft.raft_log.last_index());
        }
        true
    }

    /// Publishes until when the lease runs, or that there is none.
    pub(super) fn publish_lease(&mut self) {
        let caught_up = self.caught_up_with_term() || failpoint::is_on(READ_BEFORE_OWN_TERM);
        let open = self.leads() && caught_up && self.apply.is_range_current() && self.merging.prepared.is_none();
        let until = if open { self.lease.until() } else { crate::MonotonicTime::default() };
        if self.delegate.lease_until() != until {
            self.delegate.set_lease(until);
        }
    }

    /// More time may have passed than the clock knows of: the lease begins anew, with the next answer of a quorum.
    pub fn doubt_lease(&mut self, now: crate::MonotonicTime) {
        self.lease.doubt(now);
        self.publish_lease();
    }

    /// Publishes how far the log has come.
    pub(super) fn publish_progress(&self) {
        let log = &self.raw.raft.raft_log;
        self.delegate.set_progress(self.apply.index(), log.committed, log.last_index());
        self.delegate.set_followers_committed(self.followers_committed());
        self.delegate.set_pipeline_full(self.is_pipeline_full());
    }

    /// This peer leads no longer: whoever waits here is notified.
    pub(super) fn abandon_leadership(&mut self) {
        let not_leader = self.not_leader();
        self.proposals.abandon(&not_leader);
        self.reads.refuse(&not_leader);
        self.drop_deferred();
        self.round_trip = super::round_trip::RoundTrip::default();
        self.abandon_merge();
    }
}

fn role(state: StateRole) -> Role {
    match state {
        StateRole::Leader => Role::Leader,
        StateRole::Follower => Role::Follower,
        StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
    }
}

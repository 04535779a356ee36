//! Inactivity of each member, as its leader sees it. raft has a note of its own for that, `recent_active`, but it
//! belongs to the check of the quorum: each check wipes it, and until the next answers everybody seems to be gone.

use std::time::Duration;

use raft::Progress;

use super::Peer;

/// By peer. Hibernation does not count: a peer that hibernated with its leader was there.
#[derive(Debug, Default)]
pub(super) struct Inactivity(Vec<Member>);

#[derive(Debug)]
struct Member {
    id: u64,
    /// Since its last word, or since this peer came to lead.
    ticks: u32,
    /// It said something since this peer leads.
    has_answered: bool,
}

impl Peer {
    /// Counts a tick. It must run before raft's own tick, which may wipe what raft knows. Since that is wiped only once
    /// in an election timeout, inactivity may be counted that much too short.
    pub(super) fn count_inactivity(&mut self) {
        if !self.leads() {
            return;
        }
        let members = self.raw.raft.prs();
        self.inactivity.0.retain(|member| members.get(member.id).is_some());
        for (id, progress) in members.iter() {
            let has_answered = progress.recent_active;
            match self.inactivity.0.iter_mut().find(|member| member.id == *id) {
                Some(member) if has_answered => (member.ticks, member.has_answered) = (0, true),
                Some(member) => member.ticks = member.ticks.saturating_add(1),
                None => self.inactivity.0.push(Member { id: *id, ticks: 0, has_answered }),
            }
        }
    }

    /// A lower bound for the time since a member's last message, because ticks can be late or skipped.
    pub(super) fn inactive_for(&self, id: u64, progress: &Progress) -> Duration {
        if id == self.me.id || progress.recent_active {
            return Duration::ZERO;
        }
        let ticks = self.inactivity.0.iter().find(|member| member.id == id).map_or(0, |member| member.ticks);
        self.config.tick.saturating_mul(ticks)
    }

    /// Whether a member has said something to this leader, and not too long ago. Whoever was only not missed yet does
    /// not count, as it does for [`Peer::is_heard`].
    pub(super) fn has_answered(&self, id: u64, progress: &Progress) -> bool {
        let has_answered = || self.inactivity.0.iter().any(|member| member.id == id && member.has_answered);
        id == self.me.id || progress.recent_active || has_answered() && self.is_heard(id, progress)
    }

    /// Whether a member can be counted on: it has not been inactive for as long as an election timeout.
    pub(super) fn is_heard(&self, id: u64, progress: &Progress) -> bool {
        let ticks = u32::try_from(self.config.election_ticks_max).unwrap_or(u32::MAX);
        self.inactive_for(id, progress) < self.config.tick.saturating_mul(ticks)
    }
}

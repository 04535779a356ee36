//! Deferred replication. A quorum needs only some of the followers, but every append also costs each other follower a
//! write, a sync and two messages. Under load, the leader merges the appends for those other followers and sends them
//! later.
//!
//! To Raft, this looks like a slow connection: appends are sent in order and within a bounded time. They are sent
//! immediately if anything other than writes is in flight. `store/deferral.rs` decides for all regions whether to
//! defer, and which followers form the quorum.

use nokv_engine::failpoint;
use nokv_proto::metapb::PeerRole;
use nokv_transport::{PeerId, StoreId};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Peer;
use super::step::is_continuous;
use crate::log_cache::entry_bytes;
use crate::ready_batch::ReadyBatch;
use crate::store::{Deferral, release_for, release_interval};
use crate::{MonotonicTime, RegionExt as _, is_joint};

/// A planted bug: a leader merges two deferred appends whose entries are not consecutive.
#[doc(hidden)]
pub const JOIN_APPENDS_ACROSS_GAPS: &str = "join deferred appends across a gap";

/// An append of at least this size is not deferred. A larger one would save little and stall the follower's raft loop.
const JOINED_BYTES_MAX: u64 = 64 << 10;

/// The appends that a leader has deferred, at most one for each follower.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    kept: Vec<Message>,
    /// The time at which the deferred appends are sent.
    release: MonotonicTime,
    /// raft-rs holds an empty append that a read waits for. A proposal would add entries to that append, and the append
    /// could then be deferred. So proposals wait for the next iteration.
    pub(super) has_commit_broadcast: bool,
    has_held_proposals: bool,
}

impl Deferred {
    /// Whether proposals wait in this iteration, for a commit broadcast. They never wait twice in a row, so that a
    /// stream of follower reads cannot starve the writes.
    pub(super) fn holds_proposals(&mut self) -> bool {
        self.has_held_proposals = std::mem::take(&mut self.has_commit_broadcast) && !self.has_held_proposals;
        self.has_held_proposals
    }
}

impl Peer {
    /// Time at which the deferred messages or the delayed apply are due, if there are any.
    pub fn next_due(&self) -> Option<MonotonicTime> {
        let keeps = !self.deferred.kept.is_empty() && self.removing.is_none();
        let kept = keeps.then(|| self.late_at().map_or(self.deferred.release, |late| late.min(self.deferred.release)));
        kept.into_iter().chain(self.delayed_until()).min()
    }

    /// The time at which the quorum's followers become late in acknowledging the oldest uncommitted write. `None`
    /// unless a deferred append contains that write.
    fn late_at(&self) -> Option<MonotonicTime> {
        let committed = self.raw.raft.raft_log.committed;
        self.deferred.kept.iter().find(|kept| kept.index <= committed)?;
        let sent = self.lease.first_sent_after(committed)?;
        Some(sent + release_interval(&self.config))
    }

    /// Defers `message` if possible. Returns the messages to send now, in order. They may include an append that was
    /// deferred earlier for the same follower.
    pub(super) fn defer_or_send(&mut self, message: Message, deferral: &Deferral) -> [Option<Message>; 2] {
        if message.get_msg_type() != MessageType::MsgAppend {
            return [None, Some(message)];
        }
        if !is_continuous(&message) {
            nokv_engine::coverage::hit(crate::coverage::BROKEN_APPEND);
            // Drop the malformed append. After a merge with another append, it could no longer be detected.
            return [None, None];
        }
        let is_first = self.deferred.kept.is_empty();
        let before = self.deferred.kept.iter().position(|kept| kept.to == message.to);
        let before = before.map(|at| self.deferred.kept.swap_remove(at));
        if message.entries.is_empty() {
            // An empty append only carries the commit index, which the follower is waiting for.
            return [before, Some(message)];
        }
        let (first, message) = match before {
            Some(before) => join(before, message, self.config.message_bytes_max),
            None => (None, message),
        };
        if !self.may_defer(message.to, deferral) || bytes(&message) >= JOINED_BYTES_MAX {
            return [first, Some(message)];
        }
        if is_first {
            self.deferred.release = release_for(self.now, &self.config);
        }
        self.deferred.kept.push(message);
        [first, None]
    }

    /// Sends the deferred appends if they are due, or if one of their followers is now needed for the quorum.
    pub(super) fn send_deferred(&mut self, batch: &mut ReadyBatch) {
        if self.deferred.kept.is_empty() {
            return;
        }
        let is_late = self.late_at().is_some_and(|late| late <= self.now);
        if is_late {
            self.late_stores().for_each(|store| batch.deferral.note_late(store));
        }
        let is_due = is_late || self.deferred.release <= self.now;
        if is_due || !self.deferred.kept.iter().all(|kept| self.may_defer(kept.to, &batch.deferral)) {
            // Send after the log write, because a message of this batch may depend on that write.
            batch.last_messages.extend(self.deferred.kept.iter().filter_map(|message| self.encode(message)));
            self.deferred.kept.clear();
        }
    }

    /// Drops the deferred appends after a change of leader or term. Raft treats them as lost messages.
    pub(super) fn drop_deferred(&mut self) {
        self.deferred.kept.clear();
    }

    /// Whether only writes are in flight, and lower-ranked followers form a quorum without `follower`.
    fn may_defer(&self, follower: u64, deferral: &Deferral) -> bool {
        let raft = &self.raw.raft;
        let has_only_writes = || {
            !self.apply.broadcasts()
                && raft.lead_transferee.is_none()
                && !raft.has_pending_conf()
                && !is_joint(&self.region)
                && !self.is_merging()
        };
        let Some(to) = self.region.peer(PeerId(follower)).filter(|_| deferral.is_worthwhile(&self.config)) else {
            return false;
        };
        let rank = deferral.rank(StoreId(to.store_id));
        let is_preferred = |store| to.role() != PeerRole::Voter || deferral.rank(store) < rank;
        let preferred = self.other_voters().filter(|(id, store)| is_preferred(*store) && self.keeps_up(*id));
        preferred.count() >= self.other_voters().count().div_ceil(2)
            && self.keeps_up(follower)
            && self.leads()
            && has_only_writes()
    }

    /// The stores of the voters that were sent the first uncommitted entry, and have not acknowledged it.
    fn late_stores(&self) -> impl Iterator<Item = StoreId> {
        let committed = self.raw.raft.raft_log.committed;
        let is_late = move |id: u64| {
            let lacks = self.raw.raft.prs().get(id).is_some_and(|progress| progress.matched <= committed);
            lacks && !self.deferred.kept.iter().any(|kept| kept.to == id)
        };
        self.other_voters().filter(move |(id, _)| is_late(*id)).map(|(_, store)| store)
    }

    pub(super) fn other_voters(&self) -> impl Iterator<Item = (u64, StoreId)> {
        let others = self.region.peers.iter().filter(|peer| peer.role() == PeerRole::Voter && peer.id != self.me.id);
        others.map(|peer| (peer.id, StoreId(peer.store_id)))
    }

    fn keeps_up(&self, follower: u64) -> bool {
        self.raw.raft.prs().get(follower).is_some_and(|progress| progress.state == ProgressState::Replicate)
    }
}

fn bytes(message: &Message) -> u64 {
    message.entries.iter().map(|entry| entry_bytes(entry) as u64).sum()
}

/// Merges two appends to the same follower if they are consecutive, have the same term and fit in `bytes_max`.
/// Otherwise, returns both unchanged.
fn join(before: Message, mut next: Message, bytes_max: u64) -> (Option<Message>, Message) {
    let end = before.index + before.entries.len() as u64;
    let is_consecutive = next.index == end || failpoint::is_on(JOIN_APPENDS_ACROSS_GAPS);
    if before.term != next.term || !is_consecutive || bytes(&before) + bytes(&next) > bytes_max {
        return (Some(before), next);
    }
    let mut joined = before;
    joined.entries.extend(next.take_entries());
    joined.commit = next.commit;
    (None, joined)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nokv_engine::{MemoryEngine, SharedRaftLog};
    use nokv_proto::metapb;
    use nokv_transport::{RegionId, StoreId};
    use raft::eraftpb::Entry;

    use super::*;
    use crate::{Clock, Config, bootstrap, open};

    fn append(term: u64, before: u64, count: u64, commit: u64) -> Message {
        let entry = |index| Entry { index, data: vec![0; 100].into(), ..Entry::default() };
        let entries: Vec<_> = (before + 1..=before + count).map(entry).collect();
        let mut message = Message { term, index: before, log_term: 3, commit, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.set_entries(entries.into());
        message
    }

    #[test]
    fn consecutive_appends_are_merged() {
        let (first, joined) = join(append(3, 7, 2, 7), append(3, 9, 1, 8), 1_000_000);
        assert_eq!((first, joined), (None, append(3, 7, 3, 8)));
    }

    #[test]
    fn appends_are_not_merged_across_terms_gaps_or_the_size_limit() {
        let before = append(3, 7, 2, 7);
        for (next, bytes_max) in [
            (append(4, 9, 1, 8), 1_000_000),
            (append(3, 8, 1, 8), 1_000_000),
            (append(3, 10, 1, 8), 1_000_000),
            (append(3, 9, 1, 8), 250),
        ] {
            assert_eq!(join(before.clone(), next.clone(), bytes_max), (Some(before.clone()), next));
        }
    }

    #[derive(Debug)]
    struct Stopped;

    impl Clock for Stopped {
        fn now(&self) -> MonotonicTime {
            MonotonicTime::default()
        }
    }

    /// Joining would hide raft-rs's malformed append, and the follower would acknowledge entries that it lacks.
    #[test]
    fn a_broken_append_is_dropped_and_not_joined() {
        let (engine, logger) = (MemoryEngine::new(), slog::Logger::root(slog::Discard, slog::o!()));
        let log = Arc::new(SharedRaftLog::new(engine.clone()));
        let peers = vec![metapb::Peer { id: 11, store_id: 1, ..Default::default() }];
        let region_epoch = Some(metapb::RegionEpoch { conf_ver: 1, version: 1 });
        let region = metapb::Region { id: 1, region_epoch, peers, ..Default::default() };
        bootstrap(&engine, log.as_ref(), StoreId(1), &[region]).unwrap();
        let mut opened = open(engine, log, StoreId(1), Config::default(), Arc::new(Stopped), &logger).unwrap();
        let peer = opened.loops.iter_mut().find_map(|parts| parts.store.mark_dirty(RegionId(1))).unwrap();
        peer.deferred.kept.push(append(3, 7, 2, 7));
        let broken = Message { index: 9, ..append(3, 7, 2, 7) };
        assert_eq!(peer.defer_or_send(broken, &Deferral::default()), [None, None]);
        assert_eq!(peer.defer_or_send(append(3, 9, 1, 8), &Deferral::default()), [None, Some(append(3, 7, 3, 8))]);
    }
}

//! Entries for followers that can do without them for a moment. A leader needs as many acknowledgements as make a
//! majority; whoever is not needed for that costs its store a write, a sync and two messages for each entry all the
//! same. Where many writes share an entry, such a follower gets several entries with one message.
//!
//! For raft this is nothing but a slow connection: what was kept back leaves in order, joined, after a bounded time, or
//! at once if something other than writes is under way. If a needed follower is late, a deferred one has the same
//! entries after that time, and takes its place.

use std::time::Duration;

use nokv_proto::metapb::{self, PeerRole};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Peer;
use super::members::is_joint;
use super::step::is_continuous;
use crate::MonotonicTime;
use crate::log_cache::entry_bytes;
use crate::ready_batch::ReadyBatch;

/// Messages that a leader keeps back, one for each deferred follower.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// Followers that make a majority with the leader. The same ones as long as they are in time: stores that need each
    /// other for several regions share syncs.
    needed: Vec<u64>,
    kept: Vec<Message>,
    /// Time at which the oldest of them was kept back.
    since: MonotonicTime,
    /// Number of writes in the newest entries: see [`Peer::note_batch_size`].
    batch_size: usize,
}

impl Peer {
    /// Notes the number of writes in a new entry. On a store that paces its syncs, it counts as at least half of the
    /// one before: a straggler between large entries must not cost every follower a sync.
    pub(super) fn note_batch_size(&mut self, writes: usize) {
        let earlier = if self.config.sync_interval.is_zero() { 0 } else { self.deferred.batch_size / 2 };
        self.deferred.batch_size = writes.max(earlier);
    }

    fn keeps_back_until(&self) -> Option<MonotonicTime> {
        let keeps = !self.deferred.kept.is_empty() && self.removing.is_none();
        keeps.then(|| self.deferred.since + self.config.follower_lag_max)
    }

    /// Time at which the deferred messages or the delayed apply are due, if there are any.
    pub fn next_due(&self) -> Option<MonotonicTime> {
        let delayed = self.delayed.until(self.config.follower_lag_max);
        self.keeps_back_until().into_iter().chain(delayed).min()
    }

    /// The messages that leave now, of this one and of what was kept back for its receiver, in order.
    pub(super) fn keep_back(&mut self, message: Message) -> [Option<Message>; 2] {
        if message.get_msg_type() != MessageType::MsgAppend {
            return [None, Some(message)];
        }
        if !is_continuous(&message) {
            nokv_engine::coverage::hit(crate::coverage::BROKEN_APPEND);
            // Joined to another, it would not be seen any more that raft-rs made it wrongly.
            return [None, None];
        }
        let before = self.deferred.kept.iter().position(|kept| kept.to == message.to);
        let before = before.map(|at| self.deferred.kept.swap_remove(at));
        if message.entries.is_empty() {
            // It only says what is committed, and somebody there waits for that.
            return [before, Some(message)];
        }
        let is_first = self.deferred.kept.is_empty() && before.is_none();
        let (first, message) = match before {
            Some(before) => join(before, message, self.config.message_bytes_max),
            None => (None, message),
        };
        if !self.may_keep_back() || !self.can_defer(message.to) {
            return [first, Some(message)];
        }
        if is_first {
            self.deferred.since = self.now;
        }
        self.deferred.kept.push(message);
        [first, None]
    }

    /// Sends what was kept back for long enough, or what can no longer wait.
    pub(super) fn send_kept(&mut self, batch: &mut ReadyBatch) {
        let is_due = self.keeps_back_until().is_some_and(|until| until <= self.now);
        if is_due || !self.may_keep_back() {
            let kept = std::mem::take(&mut self.deferred.kept);
            let committed = self.raw.raft.raft_log.committed;
            if is_due && kept.iter().any(|message| message.index >= committed) {
                self.choose_needed(|peer| !kept.iter().any(|message| message.to == peer));
            }
            // What one of this batch says may have to be on disk first.
            batch.last_messages.extend(kept.iter().filter_map(|message| self.encode(message)));
        }
    }

    /// Another leads now, or this peer in another term: it all counts as lost.
    pub(super) fn forget_kept(&mut self) {
        self.deferred.kept.clear();
    }

    /// Whether there is nothing but writes, and many of them.
    fn may_keep_back(&self) -> bool {
        let raft = &self.raw.raft;
        self.config.follower_lag_max > Duration::ZERO
            && self.leads()
            && self.deferred.batch_size >= self.config.defer_batch_size_min
            && !self.apply.broadcasts()
            && raft.lead_transferee.is_none()
            && !raft.has_pending_conf()
            && !is_joint(&self.region)
            && !self.is_merging()
    }

    /// Whether a majority is made without this follower, so that it can be deferred.
    fn can_defer(&mut self, follower: u64) -> bool {
        let enough = self.voters().count() / 2;
        if self.deferred.needed.len() != enough || !self.deferred.needed.iter().all(|peer| self.keeps_up(*peer)) {
            self.choose_needed(|_| false);
        }
        self.deferred.needed.len() == enough && !self.deferred.needed.contains(&follower) && self.keeps_up(follower)
    }

    /// Needs the first ones that keep up, those `last` for whom that is true.
    fn choose_needed(&mut self, last: impl Fn(u64) -> bool) {
        let others = self.voters().filter(|peer| peer.id != self.me.id && self.keeps_up(peer.id));
        let mut others: Vec<_> = others.map(|peer| (last(peer.id), peer.store_id, peer.id)).collect();
        others.sort_unstable();
        others.truncate(self.voters().count() / 2);
        self.deferred.needed = others.into_iter().map(|(.., peer)| peer).collect();
    }

    fn voters(&self) -> impl Iterator<Item = &metapb::Peer> {
        self.region.peers.iter().filter(|peer| peer.role() == PeerRole::Voter)
    }

    fn keeps_up(&self, follower: u64) -> bool {
        self.raw.raft.prs().get(follower).is_some_and(|progress| progress.state == ProgressState::Replicate)
    }
}

/// One message that says what two appends to the same follower say, if the second follows the first and they are small
/// enough; else both.
fn join(before: Message, mut next: Message, bytes_max: u64) -> (Option<Message>, Message) {
    let end = before.index + before.entries.len() as u64;
    let bytes: usize = before.entries.iter().chain(next.entries.iter()).map(entry_bytes).sum();
    if before.term != next.term || next.index != end || bytes as u64 > bytes_max {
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
    fn appends_that_follow_each_other_become_one() {
        let (first, joined) = join(append(3, 7, 2, 7), append(3, 9, 1, 8), 1_000_000);
        assert_eq!((first, joined), (None, append(3, 7, 3, 8)));
    }

    #[test]
    fn others_stay_separate() {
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
        let peer = opened.loops.iter_mut().find_map(|parts| parts.store.look_at(RegionId(1))).unwrap();
        peer.deferred.kept.push(append(3, 7, 2, 7));
        let broken = Message { index: 9, ..append(3, 7, 2, 7) };
        assert_eq!(peer.keep_back(broken), [None, None]);
        assert_eq!(peer.keep_back(append(3, 9, 1, 8)), [None, Some(append(3, 7, 3, 8))]);
    }
}

//! Effects that raft wants, as data: `collect` gathers what this loop iteration must write and may send; `persisted`
//! reports to raft that it is on disk, and gathers what had to wait for that. Between the two the caller syncs once for
//! all regions.

use nokv_engine::failpoint::{self, DO_NOT_SYNC, FORGET_COMMIT_BEHIND_SPLIT, SEND_BEFORE_SYNC};
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{PeerId, StoreId};
use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState, Message, MessageType};
use raft::{Ready, Storage as _};

use super::Peer;
use super::parts::in_parts;
use super::step::is_continuous;
use crate::apply::{ApplyTask, CommittedEntries};
use crate::log_cache::entry_bytes;
use crate::ready_batch::ReadyBatch;
use crate::{MonotonicTime, RegionExt, StoreError};

impl Peer {
    /// Adds this peer's share to the ready batch. Nothing of it may leave out of order: first messages any time, the
    /// log synced, then [`Peer::persisted`].
    pub fn collect(&mut self, now: MonotonicTime, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        self.now = now;
        // Also if a merge has frozen it since: it takes part in nothing, but its children do.
        if self.written.take_split() && !failpoint::is_on(FORGET_COMMIT_BEHIND_SPLIT) {
            self.write_commit(batch);
        }
        if self.removing.is_none() {
            self.collect_ready(now, batch)?;
            self.send_kept(batch);
        }
        batch.apply.extend(self.apply_or_delay(None));
        Ok(())
    }

    fn collect_ready(&mut self, now: MonotonicTime, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        self.observe();
        self.flush_proposals(now, &mut batch.deferral);
        self.publish_pipeline_full();
        self.ask_quorum(now);
        if let Some((index, term)) = self.apply.take_compaction() {
            self.raw.mut_store().compact(index, term, &mut batch.log);
        }
        self.raw.mut_store().compact_once_more(&mut batch.log);
        let owed = self.pay_commit(batch);
        if self.apply.backlog_bytes() > self.config.apply_backlog_bytes_max || !self.raw.has_ready() {
            return Ok(());
        }
        let mut ready = self.raw.ready();
        self.confirm_reads(ready.take_read_states());
        self.post(ready.take_messages(), batch, if owed { When::Last } else { When::First });
        let early = failpoint::is_on(SEND_BEFORE_SYNC);
        self.post(ready.take_persisted_messages(), batch, if early { When::First } else { When::Last });
        if !ready.snapshot().is_empty() {
            self.restore(ready.snapshot(), batch);
        }
        let entries = self.apply_task(ready.take_committed_entries());
        // A leader's clients wait for the effects; of a follower, the leader waits for its word only.
        let to = if self.leads() { &mut batch.apply_first } else { &mut batch.apply };
        to.extend(entries);
        self.write(&ready, batch)?;
        self.publish_lease();
        batch.readies.push((self.region_id(), ready));
        Ok(())
    }

    /// The ready batch is on disk: adds what had to wait for it.
    pub fn persisted(&mut self, ready: Ready, batch: &mut ReadyBatch) {
        let mut light = self.raw.advance_append(ready);
        if self.owes_commit() {
            self.hold(light.take_messages(), batch);
        } else {
            self.post(light.take_messages(), batch, When::Last);
        }
        if let Some(index) = self.incoming.take_restored() {
            // For raft, whose log begins there; whoever looks at the data waits for the report.
            self.raw.advance_apply_to(index);
        }
        batch.apply.extend(self.apply_task(light.take_committed_entries()));
        if self.leads() {
            self.lease.committed(self.raw.raft.raft_log.committed, self.config.lease());
            self.round_trip.committed(self.raw.raft.raft_log.committed, self.now);
        }
        self.publish_lease();
        self.publish_pipeline_full();
        self.publish_progress();
    }

    /// Whether raft has more to do.
    pub fn has_more(&self) -> bool {
        self.removing.is_none()
            && (self.apply.compacts()
                || self.raw.has_ready()
                || self.has_due_proposals()
                || self.written.holds()
                || self.owes_commit())
    }

    fn post(&mut self, messages: Vec<Message>, batch: &mut ReadyBatch, when: When) {
        for message in in_parts(messages, self.config.message_bytes_max) {
            if self.spares_disk(&message) {
                self.raw.report_unreachable(message.to);
                continue;
            }
            if message.get_msg_type() == MessageType::MsgSnapshot {
                self.send_snapshot(&message, batch);
                continue;
            }
            let leaving = self.keep_back(message, &batch.deferral);
            let to = if when == When::First { &mut batch.first_messages } else { &mut batch.last_messages };
            to.extend(leaving.iter().flatten().filter_map(|message| self.encode(message)));
        }
    }

    fn write(&mut self, ready: &Ready, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        self.raw.mut_store().append(ready.entries(), &mut batch.log)?;
        let hard_state: HardState = match ready.hs() {
            Some(state) => state.clone(),
            None => self.raw.raft.hard_state(),
        };
        if self.written.must_write(&hard_state, ready.entries()) {
            self.written.set(&hard_state);
            self.raw.mut_store().set_hard_state(&hard_state, &mut batch.log);
        }
        batch.sync |= ready.must_sync() && !failpoint::is_on(DO_NOT_SYNC);
        Ok(())
    }

    /// A split child of this region writes to its log from this ready batch on. The data that says so may be
    /// lost in a crash while that log is kept, in an engine of its own. So it must be known from this region's log
    /// alone that the split is committed: the child's group may be gone by then, and nobody left to say so.
    pub(super) fn write_commit(&mut self, batch: &mut ReadyBatch) {
        let log = &self.raw.raft.raft_log;
        let commit = log.committed.min(log.persisted);
        let hard_state = HardState { commit, ..self.raw.raft.hard_state() };
        self.written.set_commit(commit);
        self.raw.mut_store().set_hard_state(&hard_state, &mut batch.log);
    }

    /// The task that applies these, if there are any and they cannot wait.
    fn apply_task(&mut self, entries: Vec<Entry>) -> Option<ApplyTask> {
        let (first, last) = (entries.first()?.index, entries.last()?.index);
        self.suspend_lease_for_range_change(&entries);
        let bytes = entries.iter().map(entry_bytes).sum();
        self.apply.enqueue(first, last, bytes);
        let in_flight = self.proposals.take_committed(last);
        let region_id = self.region_id();
        self.apply_or_delay(Some(CommittedEntries { region_id, entries, in_flight, bytes, is_next: false }))
    }

    /// Encodes a raft message in our envelope. `None` if its addressee is no member (any more), or if raft-rs made it
    /// wrongly: it then counts as lost, and raft sends what is still needed.
    pub(super) fn encode(&self, message: &Message) -> Option<(StoreId, RaftMessage)> {
        if !is_continuous(message) {
            return None;
        }
        let unknown = || self.senders.unknown(message.to);
        let to = *self.region.peer(PeerId(message.to)).or_else(unknown)?;
        let bytes = message.write_to_bytes().expect("raft fills every field of the messages it makes");
        let mut envelope = RaftMessage {
            region_id: self.region.id,
            from_peer: Some(self.me),
            to_peer: Some(to),
            message: bytes.into(),
            region_epoch: Some(self.newest_epoch()),
            ..Default::default()
        };
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse {
            envelope.extra_ctx = self.welcome().unwrap_or_default();
        }
        if is_first_contact(message) {
            // By this a store that has no peer of the region yet knows whether there is room for one.
            envelope.start_key = self.region.start_key.clone();
            envelope.end_key = self.region.end_key.clone();
        }
        Some((StoreId(to.store_id), envelope))
    }

    /// Reports to raft that messages to the peer on `store` were lost.
    pub fn unreachable(&mut self, store: StoreId) {
        if let Some(peer) = self.region.peer_on(store).map(|peer| peer.id).filter(|_| self.leads()) {
            self.raw.report_unreachable(peer);
        }
    }

    /// First index of the log, for tests and tools.
    pub fn first_index(&self) -> u64 {
        self.raw.store().first_index().unwrap_or(0)
    }
}

/// Whether a message may be the first that a peer gets from its group: a leader's heart-beat to one that has
/// acknowledged nothing, or a campaign.
pub fn is_first_contact(message: &Message) -> bool {
    match message.get_msg_type() {
        MessageType::MsgHeartbeat => message.commit == 0,
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => true,
        _ => false,
    }
}

/// Earliest moment for a message to leave.
#[derive(Clone, Copy, PartialEq, Eq)]
enum When {
    /// At once.
    First,
    /// After the log write.
    Last,
}

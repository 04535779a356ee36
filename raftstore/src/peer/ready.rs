//! Handles a peer's Raft `Ready`. `collect` adds the log writes, messages and committed entries to the ready batch. The
//! caller then writes and syncs the log once for all regions. Finally, `persisted` advances Raft and adds the messages
//! and entries that depended on the write.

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
use crate::entry::deletes_range;
use crate::log_cache::entry_bytes;
use crate::ready_batch::ReadyBatch;
use crate::{MonotonicTime, RegionExt, StoreError, is_joint};

impl Peer {
    /// Adds this peer's `Ready` to the batch. The caller may send `batch.first_messages` before it writes the log, but
    /// must write and sync the log before it calls [`Peer::persisted`].
    pub fn collect(&mut self, now: MonotonicTime, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        self.now = now;
        // After a split, write the commit index even if a merge has frozen this peer since, because the regions that
        // the split created write to their own logs regardless.
        if self.written.take_split() && !failpoint::is_on(FORGET_COMMIT_BEHIND_SPLIT) {
            self.write_commit(batch);
        }
        if self.removing.is_none() {
            self.collect_ready(now, batch)?;
            self.send_deferred(batch);
            if self.incoming.response.is_some() && !self.is_ingesting_learner() {
                let response = self.incoming.response.take().and_then(|response| self.encode(&response));
                batch.last_messages.extend(response);
            }
        }
        batch.apply.extend(self.apply_or_delay(None));
        Ok(())
    }

    fn collect_ready(&mut self, now: MonotonicTime, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        self.observe();
        self.flush_proposals(now, &mut batch.deferral);
        self.request_read_index(now);
        if let Some((index, term)) = self.apply.take_compaction() {
            self.raw.mut_store().compact(index, term, &mut batch.log);
        }
        self.raw.mut_store().compact_once_more(&mut batch.log);
        let owed = self.pay_commit(batch);
        if self.apply.backlog_bytes() > self.config.apply_backlog_bytes_max {
            self.send_heartbeats(batch);
            return Ok(());
        }
        if !self.raw.has_ready() {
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
        // A leader applies committed entries before this iteration's log write, because clients wait for the apply. A
        // follower writes its log and responds first, because the leader waits only for that response.
        let to = if self.leads() { &mut batch.apply_first } else { &mut batch.apply };
        to.extend(entries);
        self.write(&ready, batch)?;
        self.publish_lease();
        batch.readies.push((self.region_id(), ready));
        Ok(())
    }

    /// Sends heartbeats and their responses without taking the `Ready`, which would add entries to the apply backlog.
    /// These messages depend only on the term. A leader whose followers could keep up without it sends no heartbeats,
    /// so that they elect another leader if its engine stays stalled.
    fn send_heartbeats(&mut self, batch: &mut ReadyBatch) {
        let keep_up = self.other_voters().filter(|(_, store)| self.pressures.keeps_up(*store)).count();
        let has_quorum = keep_up > self.other_voters().count().div_ceil(2);
        let is_replaceable = self.leads() && (has_quorum || is_joint(&self.region));
        if self.written.term() == self.term() && !is_replaceable {
            let kinds = [MessageType::MsgHeartbeat, MessageType::MsgHeartbeatResponse];
            let heartbeats = self.raw.raft.msgs.extract_if(.., |it| kinds.contains(&it.get_msg_type())).collect();
            self.post(heartbeats, batch, When::Last);
        }
    }

    /// Advances Raft after the batch is persisted, and adds the messages and entries that depended on the write.
    pub fn persisted(&mut self, ready: Ready, batch: &mut ReadyBatch) {
        let mut light = self.raw.advance_append(ready);
        if self.owes_commit() {
            self.hold(light.take_messages(), batch);
        } else {
            self.post(light.take_messages(), batch, When::Last);
        }
        if let Some(index) = self.incoming.take_restored() {
            // Tell raft-rs that the snapshot is applied, because the log now starts at the snapshot index. The data may
            // not be in the engine yet, so readers still wait for the apply loop's report.
            self.raw.advance_apply_to(index);
        }
        batch.apply.extend(self.apply_task(light.take_committed_entries()));
        if self.leads() {
            self.lease.committed(self.raw.raft.raft_log.committed, self.config.lease());
            self.round_trip.committed(self.raw.raft.raft_log.committed, self.now);
        }
        self.publish_lease();
        self.publish_progress();
    }

    /// Whether the peer has work for another iteration.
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
            if message.get_msg_type() == MessageType::MsgAppendResponse && self.is_ingesting_learner() {
                self.incoming.response = Some(Box::new(message));
                continue;
            }
            if message.get_msg_type() == MessageType::MsgSnapshot {
                self.send_snapshot(&message, batch);
                continue;
            }
            let leaving = self.defer_or_send(message, &batch.deferral);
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

    /// Persists the commit index after a split, because the new regions write to their logs from this batch on. The
    /// logs can be in a separate engine, so a crash may keep them but lose the applied split. After the restart, the
    /// stored commit index makes this peer apply the split again, even if no other replica is left to report the
    /// commit.
    pub(super) fn write_commit(&mut self, batch: &mut ReadyBatch) {
        let log = &self.raw.raft.raft_log;
        let commit = log.committed.min(log.persisted);
        let hard_state = HardState { commit, ..self.raw.raft.hard_state() };
        self.written.set_commit(commit);
        self.raw.mut_store().set_hard_state(&hard_state, &mut batch.log);
    }

    /// Returns the task that applies `entries`, or `None` if there are no entries or their apply is delayed.
    fn apply_task(&mut self, entries: Vec<Entry>) -> Option<ApplyTask> {
        let (first, last) = (entries.first()?.index, entries.last()?.index);
        self.suspend_lease_for_range_change(&entries);
        if entries.iter().any(|entry| deletes_range(&entry.data)) {
            self.apply.deletes_range_by(last);
        }
        let bytes = entries.iter().map(entry_bytes).sum();
        self.apply.enqueue(first, last, bytes);
        let in_flight = self.proposals.take_committed(last);
        let region_id = self.region_id();
        self.apply_or_delay(Some(CommittedEntries { region_id, entries, in_flight, bytes, is_next: false }))
    }

    /// Wraps a Raft message in a `RaftMessage` envelope. Returns `None` if the recipient is unknown, or if raft-rs
    /// built a malformed append. The message then counts as lost, and Raft retransmits as needed.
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
            // A store that has no replica of the region checks this range for overlaps before creating the replica.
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

/// Whether the message may be the first one that a peer receives from its group: a vote request, or a heartbeat to a
/// peer that has acknowledged nothing.
pub fn is_first_contact(message: &Message) -> bool {
    match message.get_msg_type() {
        MessageType::MsgHeartbeat => message.commit == 0,
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => true,
        _ => false,
    }
}

/// The earliest time at which a message may be sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum When {
    /// Before the log write.
    First,
    /// After the log write.
    Last,
}

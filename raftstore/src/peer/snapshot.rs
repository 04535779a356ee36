//! Snapshots at both ends of a peer. The leader has one made when raft wants it, and keeps it on its shelf until it is
//! sent; a follower restores one when nothing is left to apply, so that no older record is written over the new
//! ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_engine::LogOp;
use nokv_engine::failpoint::{self, RESTORE_WITHOUT_RECORD};
use nokv_proto::metapb::PeerRole;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType, Snapshot};
use raft::{ProgressState, SnapshotStatus};

use super::Peer;
use crate::apply::ApplyTask;
use crate::merge::Successor;
use crate::ready_batch::ReadyBatch;
use crate::records::{ApplyRecord, Arrival, Liveness, RegionRecord, delete_applied, put_snapshot_epoch};
use crate::shrinking::SHRINKS;
use crate::snapshot::{ArrivedSnapshot, RegionSnapshot, SnapshotHead, SnapshotSender};
use crate::{MonotonicTime, RegionExt, StoreError};

/// Factor by which the log may outgrow its bound while a snapshot is on its way: compacted further, and that snapshot
/// is for nothing.
const LOG_GROWTH_MAX: u64 = 4;

/// A leader's snapshot.
#[derive(Debug, Default)]
pub(super) struct Shelf {
    making: bool,
    ready: Option<(RegionSnapshot, MonotonicTime)>,
    /// By peer. They outlast the view.
    delivered: BTreeMap<u64, Delivered>,
}

/// A snapshot that has arrived at a peer which has not yet fetched the entries behind it.
#[derive(Debug)]
struct Delivered {
    index: u64,
    /// The leader's last index at the delivery: the peer has caught up when it has that.
    last_index: u64,
    /// The first tick after the delivery.
    since: Option<MonotonicTime>,
}

impl Peer {
    /// Whether raft wants a snapshot that is not there. raft asks again, so the caller may ignore it.
    pub fn wants_snapshot(&self) -> bool {
        let is_wanted = self.raw.store().take_snapshot_wanted() || self.shrinkable().next().is_some();
        is_wanted && self.may_make_snapshot() && !self.shelf.making && self.has_data()
    }

    /// Whether this peer leads, and a member that can only catch up or free space by a snapshot is not being sent one.
    pub(crate) fn owes_snapshot(&self) -> bool {
        self.may_make_snapshot() && self.behind_the_log().chain(self.shrinkable()).next().is_some()
    }

    fn may_make_snapshot(&self) -> bool {
        self.leads() && !self.apply.is_ingesting()
    }

    /// A learner acknowledges nothing until it has ingested its snapshot, so it is not promoted until it could take
    /// over as the leader.
    pub(super) fn is_ingesting_learner(&self) -> bool {
        self.me.role() == PeerRole::Learner
            && (self.apply.is_ingesting() || self.raw.raft.raft_log.unstable_snapshot().is_some())
    }

    fn behind_the_log(&self) -> impl Iterator<Item = u64> {
        let truncated = self.raw.store().truncated_index();
        let members = self.raw.raft.prs().iter().filter(move |(id, _)| !self.is_spared(**id));
        members.filter(move |(_, it)| it.state != ProgressState::Snapshot && it.next_idx <= truncated).map(|it| *it.0)
    }

    pub(super) fn is_sending_snapshot(&self) -> bool {
        self.raw.raft.prs().iter().any(|(_, progress)| progress.state == ProgressState::Snapshot)
    }

    /// Whether this peer holds a view, or is about to.
    pub fn holds_snapshot(&self) -> bool {
        self.shelf.making || self.shelf.ready.is_some()
    }

    /// The task that makes a snapshot.
    pub fn make_snapshot(&mut self) -> ApplyTask {
        (self.shelf.making, self.shelf.ready) = (true, None);
        self.raw.mut_store().set_snapshot(None);
        ApplyTask::MakeSnapshot(self.region_id())
    }

    /// A snapshot is ready, or could not be made. It is sent at once, not with the next heartbeat.
    pub fn snapshot_made(&mut self, snapshot: Option<RegionSnapshot>, now: MonotonicTime) {
        self.shelf.making = false;
        self.offer_smaller(snapshot.as_ref().map(|snapshot| &snapshot.description));
        if let Some(snapshot) = snapshot.filter(|_| self.leads()) {
            self.raw.mut_store().set_snapshot(Some(snapshot.description.clone()));
            self.shelf.ready = Some((snapshot, now));
            let mut waiting: Vec<u64> = self.behind_the_log().collect();
            // raft keeps members in a hash map, and a simulated run must be repeatable.
            waiting.sort_unstable();
            waiting.into_iter().for_each(|peer| self.raw.raft.send_append(peer));
            // A member that cannot use this one asks again with its next heartbeat response, not in a busy loop.
            self.raw.store().take_snapshot_wanted();
        }
    }

    /// Reports to raft whether a snapshot arrived at the peer `to`. After the last transfer the view is released, so
    /// that the next region gets its turn.
    pub fn snapshot_sent(&mut self, to: u64, arrived: bool) {
        let sending = self.raw.raft.prs().get(to).filter(|it| arrived && it.state == ProgressState::Snapshot);
        if let Some(progress) = sending {
            let (index, last_index) = (progress.pending_snapshot, self.raw.raft.raft_log.last_index());
            self.shelf.delivered.insert(to, Delivered { index, last_index, since: None });
        }
        self.raw.report_snapshot(to, if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure });
        if !self.is_sending_snapshot() {
            self.clear_shelf();
        }
    }

    fn clear_shelf(&mut self) {
        self.shelf.ready = None;
        self.raw.mut_store().set_snapshot(None);
    }

    /// Gives the view back when it is of no use any more.
    pub(super) fn tick_shelf(&mut self, now: MonotonicTime) {
        let (leads, members, age_max) = (self.leads(), self.raw.raft.prs(), self.config.snapshot_age_max);
        self.shelf.delivered.retain(|peer, delivered| {
            let is_behind = members.get(*peer).is_some_and(|progress| progress.matched < delivered.last_index);
            leads && is_behind && now.since(*delivered.since.get_or_insert(now)) <= age_max
        });
        let Some((snapshot, made)) = &self.shelf.ready else { return };
        // One that is not being sent waits for a member that has stopped responding: two heartbeats are enough.
        let unsent_max = self.config.tick.saturating_mul(u32::try_from(self.config.missed_ticks_max()).unwrap_or(1));
        let age_max = if self.is_sending_snapshot() { self.config.snapshot_age_max } else { unsent_max };
        let is_old = now.since(*made) > age_max;
        if is_old || !self.leads() || snapshot.description.get_metadata().index < self.raw.store().truncated_index() {
            self.clear_shelf();
        }
    }

    /// The last entry that may be compacted without making snapshots useless that are on their way or just delivered.
    pub(super) fn kept_for_snapshots(&self, entries: u64) -> u64 {
        if entries > self.config.log_entries_max.saturating_mul(LOG_GROWTH_MAX) {
            return u64::MAX;
        }
        let sending = self.raw.raft.prs().iter().filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        let ready = self.shelf.ready.as_ref().map(|(snapshot, _)| snapshot.description.get_metadata().index);
        let delivered = self.shelf.delivered.values().map(|delivered| delivered.index);
        sending.map(|(_, progress)| progress.pending_snapshot).chain(ready).chain(delivered).min().unwrap_or(u64::MAX)
    }

    /// raft sends a snapshot: it has a connection of its own, and its outcome is always reported to raft.
    pub(super) fn send_snapshot(&mut self, message: &Message, batch: &mut ReadyBatch) {
        let index = message.get_snapshot().get_metadata().index;
        let ready =
            self.shelf.ready.as_ref().filter(|(snapshot, _)| snapshot.description.get_metadata().index == index);
        match (self.encode(message), ready) {
            // raft also offers a spared member the snapshot that was made for another.
            (Some((to, envelope)), Some((snapshot, _)))
                if message.context == SHRINKS || !self.is_spared(message.to) =>
            {
                let source = snapshot.content.open(self.config.snapshot_chunk_bytes);
                batch.snapshots.push(SnapshotSender { to, message: envelope, source });
            }
            _ => self.snapshot_sent(message.to, false),
        }
    }

    /// Keeps a received snapshot until it can be restored. Returns the one that is not needed: an earlier one, or this.
    pub fn keep_snapshot(&mut self, snapshot: ArrivedSnapshot) -> Option<ArrivedSnapshot> {
        let is_ours = snapshot.message.to_peer.is_some_and(|to| to.id == self.me.id) && self.removing.is_none();
        if is_ours { self.incoming.keep(snapshot) } else { Some(snapshot) }
    }

    /// Keeps a snapshot that waits for other replicas to make room. Returns it once it has waited too long.
    pub fn hold_snapshot(&mut self, snapshot: ArrivedSnapshot) -> Option<ArrivedSnapshot> {
        self.incoming.hold(snapshot)
    }

    /// The received snapshot, once everything that was committed before it is applied.
    pub fn take_due_snapshot(&mut self) -> Option<ArrivedSnapshot> {
        let is_due = self.apply.is_drained() && self.removing.is_none();
        if is_due { self.incoming.take_arrived() } else { None }
    }

    /// Gives a snapshot to raft, which restores it with the next ready. Returns it if raft has no use for it.
    ///
    /// # Errors
    /// If raft cannot go on.
    pub fn step_snapshot(&mut self, snapshot: ArrivedSnapshot) -> Result<Option<ArrivedSnapshot>, StoreError> {
        let fits = |message: &Message| {
            message.get_msg_type() == MessageType::MsgSnapshot
                && message.to == self.me.id
                && snapshot.message.from_peer.is_some_and(|from| from.id == message.from)
        };
        let message = Message::parse_from_carllerche_bytes(&snapshot.message.message).ok();
        let Some(message) = message.filter(fits) else { return Ok(Some(snapshot)) };
        self.note_sender(&snapshot.message);
        self.step_raft(message)?;
        if self.raw.raft.raft_log.unstable_snapshot().is_none() {
            return Ok(Some(snapshot));
        }
        self.incoming.begin_restore(snapshot);
        Ok(None)
    }

    /// raft has restored a snapshot: the records, the log and the hard state say so in the ready batch's one synced
    /// write, and the data follows behind it.
    pub(super) fn restore(&mut self, description: &Snapshot, batch: &mut ReadyBatch) {
        let metadata = description.get_metadata();
        let snapshot = self.incoming.restore(metadata.index);
        let mut clear = vec![(snapshot.region.start_key.clone(), snapshot.region.end_key.clone())];
        if self.has_data() {
            clear.push((self.region.start_key.clone(), self.region.end_key.clone()));
        }
        let successor = Successor { region: snapshot.region.region_id(), version: snapshot.region.epoch().version };
        for frozen in &self.merging.frozen {
            clear.push((frozen.region.start_key.clone(), frozen.region.end_key.clone()));
            let (group, first, last) = (frozen.region.id, frozen.log_first, frozen.log_last);
            batch.log.ops.push(LogOp::Remove { group, first, last });
            let record = RegionRecord { liveness: Liveness::Merged(successor), region: frozen.region.clone() };
            record.put(&mut batch.log.data);
            delete_applied(nokv_transport::RegionId(group), &mut batch.log.data);
            self.marks.remove(nokv_transport::RegionId(group));
        }
        self.thaw();
        self.delegate.set_known_since(snapshot.region.epoch());
        put_snapshot_epoch(snapshot.region.region_id(), snapshot.region.epoch(), &mut batch.log.data);
        let apply = ApplyRecord::at(metadata.index, metadata.term);
        let arrival = Arrival { import: snapshot.import, clear, apply };
        let liveness = Liveness::Applying(arrival.clone());
        if !failpoint::is_on(RESTORE_WITHOUT_RECORD) {
            RegionRecord { liveness, region: snapshot.region.clone() }.put(&mut batch.log.data);
        }
        self.safe_point.raise_in(snapshot.safe_point, snapshot.region.region_id(), &mut batch.log.data);
        let marks = SnapshotHead::marks_of(description).expect("the head was checked when the snapshot arrived");
        self.marks.set(snapshot.region.region_id(), marks, &mut batch.log.data);
        self.raw.mut_store().reset(description, &mut batch.log);
        let hard_state = self.raw.raft.hard_state();
        self.written.set_vote(&hard_state);
        self.raw.mut_store().set_hard_state(&hard_state, &mut batch.log);
        batch.sync = true;
        self.apply.restore(metadata.index);
        self.set_region(snapshot.region);
        batch.apply.push(ApplyTask::Snapshot(Arc::clone(&self.region), arrival));
    }

    /// The import of a snapshot that this peer has not restored, if any: nobody needs it when the peer is destroyed.
    pub fn take_unused_import(&mut self) -> Option<String> {
        self.incoming.take_unused().map(|snapshot| snapshot.import)
    }

    /// Whether this peer has its region's range: without one, it waits for its first snapshot.
    pub fn has_data(&self) -> bool {
        !self.region.peers.is_empty() && self.region.epoch().version != 0
    }
}

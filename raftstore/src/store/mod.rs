//! The peers of one raft loop, and the three steps of an iteration: handle messages and ticks, collect a ready batch,
//! and advance the peers after the batch is persisted. This module starts no threads and leaves log writes to its
//! caller, so `raft_loop` and the simulator drive it in the same way.

mod arrivals;
mod changes;
mod deferral;
mod liveness;
mod log_limit;
mod merges;
mod pacing;
mod recovery;
mod send;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{RegionId, StoreId};

use crate::apply::ApplyTask;
use crate::log_sizes::LogPressure;
use crate::mailboxes::JOBS_PENDING;
use crate::merge::Successor;
use crate::message::StoreMessage;
use crate::peer::Peer;
use crate::peer_context::PeerContext;
use crate::ready_batch::ReadyBatch;
use crate::request::{Proposal, Waiter};
use crate::{Clock, MonotonicTime, RegionError, StoreError};

/// The peers of one raft loop.
///
/// Invariant: every peer with pending work is in `dirty`, the set that the next `collect` visits. The exception is a
/// peer whose new proposals `pacing` holds back until the loop's previous proposals are committed.
#[derive(Debug)]
pub struct Store {
    context: PeerContext,
    peers: BTreeMap<RegionId, Peer>,
    dirty: BTreeSet<RegionId>,
    visits: u64,
    next_tick: MonotonicTime,
    /// The number of messages that had been queued in the loop's mailbox when the peers were last ticked.
    queued_at_tick: u64,
    deferral: Deferral,
    release: deferral::ReleaseTimer,
    pacing: pacing::Pacing,
    /// Apply tasks for the next ready batch, such as registering a new replica or discarding an unused import.
    tasks: Vec<ApplyTask>,
    /// Outgoing messages that raft-rs did not generate, such as responses to removed peers. The next `collect` adds
    /// them to the messages that are sent before the log write.
    outbox: Vec<(StoreId, RaftMessage)>,
    liveness: liveness::Liveness,
    turns: snapshots::SnapshotTurns,
    /// The number of peers that were not hibernated at the last tick.
    active: usize,
    /// The sizes above which logs must be compacted to keep the store within its limit, as of the last tick.
    log_pressure: LogPressure,
    /// The unfinished recovery jobs. Only this loop uses them: the mutex exists only to make `Store` `Sync`.
    jobs: parking_lot::Mutex<Vec<Job>>,
}

pub(crate) use deferral::{Deferral, release_for, release_interval};
pub(crate) use liveness::is_store_message;
pub(crate) use recovery::Job;

impl Store {
    /// Creates a store with the given peers. The first tick is due one tick interval after `now`.
    pub fn new(context: PeerContext, peers: Vec<Peer>, now: MonotonicTime) -> Self {
        let dirty = peers.iter().map(Peer::region_id).collect();
        let peers = peers.into_iter().map(|peer| (peer.region_id(), peer)).collect();
        let next_tick = now + context.config.tick;
        Self {
            context,
            peers,
            dirty,
            visits: 0,
            next_tick,
            queued_at_tick: 0,
            deferral: Deferral::default(),
            release: deferral::ReleaseTimer::default(),
            pacing: pacing::Pacing::default(),
            tasks: Vec::new(),
            outbox: Vec::new(),
            liveness: liveness::Liveness::new(now.0),
            turns: snapshots::SnapshotTurns::default(),
            active: 0,
            log_pressure: LogPressure::default(),
            jobs: parking_lot::Mutex::default(),
        }
    }

    /// Time at which [`Store::tick`] is due.
    pub fn next_tick(&self) -> MonotonicTime {
        self.release.next.into_iter().chain(self.pacing.until).fold(self.next_tick, MonotonicTime::min)
    }

    /// See [`crate::Config::sync_interval`].
    pub fn sync_interval(&self) -> std::time::Duration {
        self.context.config.sync_interval
    }

    /// The peers, ordered by region id.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values()
    }

    /// The number of times that a peer was visited to collect its part of a ready batch.
    #[doc(hidden)]
    pub fn visits(&self) -> u64 {
        self.visits
    }

    /// Whether there is work for the next ready batch.
    pub fn has_work(&self) -> bool {
        !self.dirty.is_empty() || !self.tasks.is_empty() || !self.outbox.is_empty()
    }

    /// Ticks if a tick is due. A late tick postpones all later ticks: time in which this process was paused must not
    /// count towards election timeouts, and [`crate::Config::lease`] relies on a full interval between two ticks.
    pub fn tick(&mut self, now: MonotonicTime) {
        self.release_due(now);
        self.end_batch(now);
        if now < self.next_tick {
            return;
        }
        self.next_tick = now + self.context.config.tick;
        self.tick_peers(now);
        self.tick_liveness();
        self.drop_forgotten();
    }

    /// Ticks all peers, unless a message that was queued before their last tick is still queued.
    ///
    /// Raft's time therefore slows down on a saturated loop. Otherwise ticks could cause heartbeats faster than the
    /// loops process them, until every vote waited in a mailbox for longer than an election timeout. If the queue
    /// takes half an election timeout to process, heartbeats become so rare that leaderships move to faster stores.
    fn tick_peers(&mut self, now: MonotonicTime) {
        let mailbox = self.context.mailboxes.of_loop(self.context.slot);
        if mailbox.taken() < self.queued_at_tick {
            return;
        }
        self.queued_at_tick = mailbox.queued();
        let hibernate_after = self.context.config.hibernate_after(self.active);
        self.active = 0;
        for (region, peer) in &mut self.peers {
            let (has_work, messages) = peer.tick(now, hibernate_after);
            if has_work {
                self.active += 1;
                self.dirty.insert(*region);
            }
            self.outbox.extend(messages);
        }
        self.limit_logs();
        self.tick_merges();
    }

    /// Expires all leases if the wall clock has jumped relative to the monotonic clock since the last call. Such a jump
    /// may mean that the machine was paused and its monotonic clock stood still, so the leases may have run out
    /// unnoticed.
    pub fn compare_clocks(&mut self, clock: &dyn Clock, now: MonotonicTime) {
        let mut lead = clock.wall_lead();
        if !self.context.wall_lead.is_still(lead) {
            // Read the offset again, because this thread may have been preempted between reading the two clocks.
            lead = clock.wall_lead();
        }
        if !self.context.wall_lead.is_still(lead) {
            self.peers.values_mut().for_each(|peer| peer.doubt_lease(now));
        }
        self.context.wall_lead.set(lead);
    }

    /// Processes one message.
    ///
    /// # Errors
    /// If the store must stop.
    pub fn handle(&mut self, message: StoreMessage, now: MonotonicTime) -> Result<(), StoreError> {
        match message {
            StoreMessage::Raft(message) => self.raft_message(message, now)?,
            StoreMessage::Propose(proposal, waiter) => self.propose(proposal, waiter),
            StoreMessage::Read(request) => match self.wake(request.region_id) {
                Some(peer) => peer.read(request),
                None => {
                    let _ = request.done.send(Err(RegionError::RegionNotFound { region: request.region_id }));
                }
            },
            StoreMessage::RenewLease(region) => self.wake(region).into_iter().for_each(Peer::renew_lease),
            // A hibernated peer need not be woken, because all peers of a hibernated region know the commit index.
            StoreMessage::BroadcastCommit(region) => {
                self.mark_dirty(region).into_iter().for_each(Peer::broadcast_commit);
            }
            StoreMessage::Unreachable(store) => self.unreachable(store),
            StoreMessage::Applied(reports) => {
                for report in reports {
                    self.applied(&report, now)?;
                }
            }
            StoreMessage::Split(request, waiter) => {
                self.with_peer(request.region_id, waiter, |peer, waiter| peer.propose_split(&request, waiter));
            }
            StoreMessage::RaiseSafePoint(region, number, waiter) => {
                self.with_peer(region, waiter, |peer, waiter| peer.propose_safe_point(number, waiter));
            }
            StoreMessage::ChangeMembers(request, waiter) => {
                self.with_peer(request.region_id, waiter, |peer, waiter| peer.propose_members(&request, waiter));
            }
            StoreMessage::Merge(..)
            | StoreMessage::CommitMerge(_)
            | StoreMessage::Claim(_)
            | StoreMessage::PeerFrozen { .. }
            | StoreMessage::UnfreezePeer(_)
            | StoreMessage::Merged(..) => self.merge_message(message)?,
            StoreMessage::Snapshot(snapshot) => self.snapshot_arrived(*snapshot, now)?,
            StoreMessage::SnapshotMade { region, snapshot } => {
                if let Some(peer) = self.wake(region) {
                    peer.snapshot_made(snapshot, now);
                }
            }
            StoreMessage::SnapshotSent { region, peer: to, arrived } => {
                if let Some(peer) = self.wake(region) {
                    peer.snapshot_sent(to.0, arrived);
                }
            }
            StoreMessage::Cleared(JOBS_PENDING) => self.take_jobs(),
            StoreMessage::Cleared(region) => self.context.delegates.cleared(region),
            StoreMessage::TransferLeader { region, to, done } => {
                let begun = match self.wake(region) {
                    Some(peer) => peer.transfer_leader(to),
                    None => Err(RegionError::RegionNotFound { region }),
                };
                let _ = done.send(begun);
            }
            StoreMessage::Progress { region, done } => {
                let known = self.peers.get(&region).ok_or(RegionError::RegionNotFound { region });
                let _ = done.send(known.and_then(Peer::progress));
            }
            StoreMessage::Stop => {}
        }
        Ok(())
    }

    /// Reports that messages to `store` were lost, so that leaders switch their peers on that store to the probe state.
    pub fn unreachable(&mut self, store: StoreId) {
        self.context.delegates.pressures.set_unreachable(store);
        self.peers.values_mut().for_each(|peer| peer.unreachable(store));
    }

    /// Makes the peer of a new Raft group campaign immediately.
    ///
    /// # Errors
    /// If raft-rs fails to start the campaign.
    pub fn campaign_first(&mut self, region: RegionId) -> Result<(), StoreError> {
        self.wake(region).map_or(Ok(()), Peer::campaign_first)
    }

    /// Makes the peer of a new Raft group wait, so that a peer on another store campaigns first.
    pub fn await_first_leader(&mut self, region: RegionId) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.await_first_leader();
        }
    }

    /// Adds the log writes, messages and apply tasks of all dirty peers to `batch`.
    ///
    /// # Errors
    /// If the store must stop.
    pub fn collect(&mut self, now: MonotonicTime, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        self.run_jobs(now)?;
        // A new replica may already have committed entries, so it must be registered with the applier first.
        batch.apply.append(&mut self.tasks);
        self.end_batch(now);
        self.visits += self.dirty.len() as u64;
        std::mem::swap(&mut self.deferral, &mut batch.deferral);
        let visited = std::mem::take(&mut self.dirty).into_iter().try_for_each(|region| self.visit(region, now, batch));
        std::mem::swap(&mut self.deferral, &mut batch.deferral);
        visited?;
        self.begin_batch(now);
        self.release_reranked();
        batch.apply.append(&mut self.tasks);
        self.make_snapshots(batch);
        batch.first_messages.append(&mut self.outbox);
        Ok(())
    }

    fn visit(&mut self, region: RegionId, now: MonotonicTime, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        let Some(mut peer) = self.peers.get_mut(&region) else { return Ok(()) };
        let mut restores = None;
        if peer.is_changing() {
            restores = self.advance_changes(region, batch)?;
            let Some(remaining) = self.peers.get_mut(&region) else { return Ok(()) };
            peer = remaining;
        }
        let last_index = peer.last_index();
        peer.collect(now, batch)?;
        self.pacing.watch(peer, last_index);
        self.release.watch(peer);
        if peer.wants_snapshot() {
            self.queue_snapshot(region, batch);
        }
        if let Some(successor) = restores {
            self.release_frozen(region, Some(successor));
        }
        Ok(())
    }

    /// Performs the step that is due for the peer, if any: freezing it as the source of a merge, destroying it, or
    /// restoring its pending snapshot. If a snapshot is restored, returns the snapshot's region id and version.
    ///
    /// The last two steps write a record to the data engine from this thread. They wait for a later tick while that
    /// engine is close to a write stall.
    fn advance_changes(&mut self, region: RegionId, batch: &mut ReadyBatch) -> Result<Option<Successor>, StoreError> {
        self.freeze_if_due(region);
        let keeps_up = self.context.delegates.pressures.keeps_up(self.context.delegates.store());
        let Some(peer) = self.peers.get_mut(&region).filter(|_| keeps_up) else { return Ok(None) };
        if peer.may_be_destroyed() {
            self.destroy_peer(region, batch);
            return Ok(None);
        }
        peer.take_due_snapshot().map_or(Ok(None), |snapshot| self.restore(snapshot))
    }

    /// Advances the peers after the batch's log is written, and synced if required. Adds the messages and apply tasks
    /// that depended on the write to `batch`.
    pub fn persisted(&mut self, batch: &mut ReadyBatch) {
        let mut readies = std::mem::take(&mut batch.readies);
        std::mem::swap(&mut self.deferral, &mut batch.deferral);
        for (region, ready) in readies.drain(..) {
            let Some(peer) = self.peers.get_mut(&region) else { continue };
            peer.persisted(ready, batch);
            self.release.watch(peer);
            if peer.has_more() {
                self.dirty.insert(region);
            }
        }
        std::mem::swap(&mut self.deferral, &mut batch.deferral);
        batch.readies = readies;
    }

    fn propose(&mut self, proposal: Proposal, waiter: Waiter) {
        let region = proposal.region_id;
        let Some(peer) = self.peers.get_mut(&region) else {
            return waiter.notify(Err(RegionError::RegionNotFound { region }));
        };
        self.deferral.arrived += 1;
        self.pacing.queue(&mut self.dirty).insert(region);
        peer.wake();
        peer.propose(proposal, waiter);
    }

    fn with_peer(&mut self, region: RegionId, waiter: Waiter, act: impl FnOnce(&mut Peer, Waiter)) {
        match self.wake(region) {
            Some(peer) => act(peer, waiter),
            None => waiter.notify(Err(RegionError::RegionNotFound { region })),
        }
    }

    /// Returns the peer of `region` after marking it dirty and waking it from hibernation.
    fn wake(&mut self, region: RegionId) -> Option<&mut Peer> {
        let peer = self.mark_dirty(region)?;
        peer.wake();
        Some(peer)
    }

    /// Returns the peer of `region` after marking it dirty, so that the next `collect` visits it.
    pub(crate) fn mark_dirty(&mut self, region: RegionId) -> Option<&mut Peer> {
        let peer = self.peers.get_mut(&region)?;
        self.dirty.insert(region);
        Some(peer)
    }
}

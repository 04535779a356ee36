//! The peers of one raft loop, and what an iteration of it does: take in messages and time, collect what all peers want
//! done, and carry on once it is on disk. No thread and no disk in here: `raft_loop` and the simulator drive it alike.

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
use crate::mailboxes::JOBS_WAIT;
use crate::merge::Successor;
use crate::message::StoreMessage;
use crate::peer::Peer;
use crate::peer_context::PeerContext;
use crate::ready_batch::ReadyBatch;
use crate::request::{Proposal, Waiter};
use crate::{Clock, MonotonicTime, RegionError, StoreError};

/// A raft loop's regions.
///
/// Invariant: a peer that has something to do is in `dirty`, unless that is a proposal which waits in `pacing`.
#[derive(Debug)]
pub struct Store {
    context: PeerContext,
    peers: BTreeMap<RegionId, Peer>,
    dirty: BTreeSet<RegionId>,
    visits: u64,
    next_tick: MonotonicTime,
    deferral: Deferral,
    release: deferral::ReleaseTimer,
    pacing: pacing::Pacing,
    /// For apply, with the next ready batch: replicas that came into being, imports that nobody needs.
    tasks: Vec<ApplyTask>,
    /// To be sent with the next ready batch: messages to peers that are none any more.
    outbox: Vec<(StoreId, RaftMessage)>,
    liveness: liveness::Liveness,
    turns: snapshots::SnapshotTurns,
    /// Peers that were active at the last tick.
    active: usize,
    /// As of the last tick.
    log_pressure: LogPressure,
    /// Steps of a recovery that are not done. The lock is never contended; it makes the store `Sync`.
    jobs: parking_lot::Mutex<Vec<Job>>,
}

pub(crate) use deferral::{Deferral, release_for, release_interval};
pub(crate) use liveness::is_word;
pub(crate) use recovery::Job;

impl Store {
    /// A store with these peers, whose first tick is one tick from `now`.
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

    /// Its peers, by region.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.values()
    }

    /// Number of times that a peer was visited to collect its share of a ready batch.
    #[doc(hidden)]
    pub fn visits(&self) -> u64 {
        self.visits
    }

    /// Whether some peer has something to do.
    pub fn has_work(&self) -> bool {
        !self.dirty.is_empty() || !self.tasks.is_empty() || !self.outbox.is_empty()
    }

    /// Ticks all peers if it is time. However late it is, it ticks once: time during which this store was stopped must
    /// not count as time in which it heard nothing.
    pub fn tick(&mut self, now: MonotonicTime) {
        self.release_due(now);
        self.end_batch(now);
        if now < self.next_tick {
            return;
        }
        self.next_tick = (self.next_tick + self.context.config.tick).max(now);
        if self.next_tick == now {
            self.next_tick = now + self.context.config.tick;
        }
        let hibernate_after = self.context.config.hibernate_after(self.active);
        self.active = 0;
        for (region, peer) in &mut self.peers {
            let (has_work, words) = peer.tick(now, hibernate_after);
            if has_work {
                self.active += 1;
                self.dirty.insert(*region);
            }
            self.outbox.extend(words);
        }
        self.limit_logs();
        self.tick_merges();
        self.tick_liveness();
        self.drop_forgotten();
    }

    /// Ends all leases if the wall clock has moved against the monotonic one since the last look: the machine may have
    /// stood still without knowing.
    pub fn compare_clocks(&mut self, clock: &dyn Clock, now: MonotonicTime) {
        let mut lead = clock.wall_lead();
        if !self.context.wall_lead.is_still(lead) {
            // Looked at twice, since this thread may have been held up between the one clock and the other.
            lead = clock.wall_lead();
        }
        if !self.context.wall_lead.is_still(lead) {
            self.peers.values_mut().for_each(|peer| peer.doubt_lease(now));
        }
        self.context.wall_lead.set(lead);
    }

    /// Takes in one message.
    ///
    /// # Errors
    /// If this store must not go on.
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
            // It wakes nobody: where all are hibernated, all know.
            StoreMessage::BroadcastCommit(region) => self.look_at(region).into_iter().for_each(Peer::broadcast_commit),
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
            StoreMessage::Cleared(JOBS_WAIT) => self.take_jobs(),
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

    /// Messages to `store` were lost: its peers will be probed instead of flooded.
    pub fn unreachable(&mut self, store: StoreId) {
        self.peers.values_mut().for_each(|peer| peer.unreachable(store));
    }

    /// Has the named peer of a new group campaign at once.
    ///
    /// # Errors
    /// If raft cannot.
    pub fn campaign_first(&mut self, region: RegionId) -> Result<(), StoreError> {
        self.wake(region).map_or(Ok(()), Peer::campaign_first)
    }

    /// Has the peer of a new group wait for one on another store to campaign first.
    pub fn await_first_leader(&mut self, region: RegionId) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.await_first_leader();
        }
    }

    /// Gathers what all peers want done.
    ///
    /// # Errors
    /// If this store must not go on.
    pub fn collect(&mut self, now: MonotonicTime, batch: &mut ReadyBatch) -> Result<(), StoreError> {
        self.run_jobs(now)?;
        // A replica that came into being may have committed entries already: apply must know it first.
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

    /// Freezes or destroys the peer, or has it restore a snapshot, if that is due. Returns the snapshot's region.
    fn advance_changes(&mut self, region: RegionId, batch: &mut ReadyBatch) -> Result<Option<Successor>, StoreError> {
        self.freeze_if_due(region);
        let Some(peer) = self.peers.get_mut(&region) else { return Ok(None) };
        if peer.may_be_destroyed() {
            self.destroy_peer(region, batch);
            return Ok(None);
        }
        peer.take_due_snapshot().map_or(Ok(None), |snapshot| self.restore(snapshot))
    }

    /// The batch's log is written, and synced where it asked for that: adds what had to wait.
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

    /// The peer of `region`, made active for something that it has to do.
    fn wake(&mut self, region: RegionId) -> Option<&mut Peer> {
        let peer = self.look_at(region)?;
        peer.wake();
        Some(peer)
    }

    /// The peer of `region`, because of something that may leave it more to do.
    pub(crate) fn look_at(&mut self, region: RegionId) -> Option<&mut Peer> {
        let peer = self.peers.get_mut(&region)?;
        self.dirty.insert(region);
        Some(peer)
    }
}

//! Received snapshots, and those that leaders want made.
//! What concerns more than one region is decided here.

use std::collections::{BTreeSet, VecDeque};

use nokv_transport::{PeerId, RegionId};

use super::Store;
use crate::apply::ApplyTask;
use crate::merge::Successor;
use crate::peer::Peer;
use crate::ready_batch::ReadyBatch;
use crate::snapshot::ArrivedSnapshot;
use crate::{Logged, MonotonicTime, RegionExt, StoreError};

/// The regions that hold one of the few views for snapshots, and those that wait for one, first come first served.
///
/// Invariant: `queue` and `queued` hold the same regions, each once.
#[derive(Debug, Default)]
pub(super) struct SnapshotTurns {
    /// May include regions that have released their view since.
    holders: BTreeSet<RegionId>,
    queue: VecDeque<RegionId>,
    queued: BTreeSet<RegionId>,
}

impl Store {
    /// A received snapshot is on this disk: its peer keeps it until it can be restored.
    pub(super) fn snapshot_arrived(&mut self, snapshot: ArrivedSnapshot, now: MonotonicTime) -> Result<(), StoreError> {
        let region = snapshot.region.region_id();
        let unused = match snapshot.message.to_peer {
            Some(to) if self.context.delegates.retirements().bars(region, to.id) => Some(snapshot),
            Some(to) if !self.peers.contains_key(&region) => {
                let (start, end) = (&snapshot.region.start_key, &snapshot.region.end_key);
                if !self.has_tombstone(region, PeerId(to.id)) && self.context.delegates.admit(region, start, end) {
                    self.create(region, to, now)?.keep_snapshot(snapshot)
                } else {
                    Some(snapshot)
                }
            }
            _ => self.wake(region).and_then(|peer| peer.keep_snapshot(snapshot)),
        };
        self.discard(unused);
        Ok(())
    }

    /// Everything before a snapshot is applied: its peer restores it, unless another region here owns a part of its
    /// range. That region is asked to give way, if it is merged; the snapshot waits for that a while.
    pub(super) fn restore(&mut self, snapshot: ArrivedSnapshot) -> Result<Option<Successor>, StoreError> {
        let region = snapshot.region.region_id();
        let Some(peer) = self.peers.get_mut(&region) else { return Ok(None) };
        let (had_data, frozen) = (peer.has_data(), peer.frozen_sources());
        let successor = Successor { region, version: snapshot.region.epoch().version };
        let delegates = self.context.delegates.clone();
        if successor.version < delegates.version_at_least(region)
            || !delegates.admit_over(region, &snapshot.region.start_key, &snapshot.region.end_key, &frozen)
        {
            if let Some(snapshot) = self.claim_for_snapshot(snapshot, &frozen) {
                slog::info!(self.context.logger, "dropped a snapshot: it overlaps a region";
                    "region" => Logged(region));
                self.discard(Some(snapshot));
                self.release_frozen(region, None);
            }
            return Ok(None);
        }
        let unused = peer.step_snapshot(snapshot)?;
        if unused.is_some() && had_data {
            self.context.delegates.end_coming(region);
        }
        let restores = unused.is_none();
        if !restores {
            self.release_frozen(region, None);
        }
        self.discard(unused);
        Ok(restores.then_some(successor))
    }

    /// A snapshot's data is in the engine: request threads may see the region.
    pub(super) fn snapshot_applied(&mut self, region: RegionId) {
        let size = self.context.mailboxes.snapshot_sizes.lock().remove(&region);
        if let Some(peer) = self.wake(region) {
            let delegate = peer.delegate().clone();
            delegate.size().guess(size);
            self.context.delegates.insert(region, delegate);
            self.context.delegates.end_coming(region);
        }
    }

    /// A leader wants a snapshot: it is queued, unless it only replaces the view that it holds.
    pub(super) fn queue_snapshot(&mut self, region: RegionId, batch: &mut ReadyBatch) {
        if let Some(peer) = self.peers.get_mut(&region).filter(|peer| peer.holds_snapshot()) {
            batch.apply.push(peer.make_snapshot());
        } else if self.turns.queued.insert(region) {
            self.turns.queue.push_back(region);
        }
    }

    /// Has snapshots made for the regions that have waited longest, as far as views are free.
    pub(super) fn make_snapshots(&mut self, batch: &mut ReadyBatch) {
        let Self { turns, peers, context, .. } = self;
        if turns.queue.is_empty() {
            return;
        }
        turns.holders.retain(|region| peers.get(region).is_some_and(Peer::holds_snapshot));
        while turns.holders.len() < context.config.snapshots_ready_max {
            let Some(region) = turns.queue.pop_front() else { break };
            turns.queued.remove(&region);
            if let Some(peer) = peers.get_mut(&region).filter(|peer| peer.owes_snapshot()) {
                batch.apply.push(peer.make_snapshot());
                turns.holders.insert(region);
            }
        }
    }

    fn discard(&mut self, snapshot: Option<ArrivedSnapshot>) {
        self.tasks.extend(snapshot.map(|snapshot| ApplyTask::Discard(snapshot.import)));
    }
}

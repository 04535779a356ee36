//! A peer's part in a merge, as the source: what it is prepared for, who waits for the outcome, who wants its place.
//! The steps stand in `prepare_merge`, `commit_merge`, `rollback_merge` and `freeze`.

use std::collections::BTreeMap;

use nokv_proto::metapb::{Region, RegionEpoch};
use nokv_transport::RegionId;

use super::Peer;
use crate::merge::{FrozenPeer, MergeOutcome, Prepared, Successor};
use crate::request::Waiter;
use crate::{RegionError, RegionExt};

/// A peer's part in merges.
#[derive(Debug, Default)]
pub(super) struct Merging {
    /// As source: frozen by an applied entry.
    pub(super) prepared: Option<Prepared>,
    /// The entry that prepares the merge, and who asked for it.
    pub(super) waiter: Option<(u64, Waiter)>,
    /// Members that say that the target is past it, and whether surely.
    pub(super) past: BTreeMap<u64, bool>,
    /// The entry that takes it back was proposed, in this term, at this index.
    pub(super) rollback_at: Option<(u64, u64)>,
    /// As target: the entry that takes a source over was proposed, in this term, at this index.
    pub(super) commit_at: Option<(u64, u64)>,
    /// The target that wants the peer's place.
    pub(super) claim: Option<Claimed>,
    /// The region was merged, as another store says.
    pub(super) merge_outcome: Option<MergeOutcome>,
    /// As target: replicas that give way to the snapshot that is waiting.
    pub(super) frozen: Vec<FrozenPeer>,
}

/// A claim that the peer follows.
#[derive(Debug)]
pub(super) struct Claimed {
    /// The region that claims.
    pub(super) target: RegionId,
    /// The entry that must be applied first.
    pub(super) commit: u64,
    /// By the target's log, and not by a snapshot.
    pub(super) by_log: bool,
    /// Whether the target knows that it is frozen.
    pub(super) reported: bool,
}

impl Peer {
    /// Takes up where a frozen replica stood when the store stopped.
    pub fn resume_merge(&mut self, prepared: Prepared) {
        self.delegate.set_merging_into(Some(RegionId(prepared.target.id)));
        self.merging.prepared = Some(prepared);
    }

    /// The region into which this one is being merged: until that is decided, it serves nobody.
    pub fn merging_into(&self) -> Option<RegionId> {
        self.merging.prepared.as_ref().map(|prepared| RegionId(prepared.target.id))
    }

    /// Whether this peer's region is on its way into another, or gives way to one.
    pub fn is_merging(&self) -> bool {
        self.merging.prepared.is_some() || self.merging.claim.is_some() || !self.merging.frozen.is_empty()
    }

    /// The target of a prepared source that still takes part, and the epoch in which alone it may be taken.
    pub fn target(&self) -> Option<(RegionId, RegionEpoch)> {
        let prepared = self.merging.prepared.as_ref().filter(|_| self.removing.is_none())?;
        Some((RegionId(prepared.target.id), prepared.target.epoch()))
    }

    pub(super) fn check_not_merging(&self) -> Result<(), RegionError> {
        match self.merging_into() {
            None => Ok(()),
            Some(into) => Err(RegionError::Merging { region: self.region_id(), into }),
        }
    }

    /// The region is frozen, by an applied entry. The lease ended when that was known to be committed.
    pub fn prepared(&mut self, prepared: Prepared, region: Region) {
        slog::info!(self.logger, "froze the region for a merge";
            "into" => prepared.target.id, "entry" => prepared.commit);
        self.resume_merge(prepared);
        self.set_region(region);
    }

    /// The region serves again.
    pub fn rolled_back(&mut self, region: Region) {
        slog::info!(self.logger, "the merge was rolled back");
        self.thaw();
        self.set_region(region);
        if let Some((_, waiter)) = self.merging.waiter.take() {
            let reason = "the target region changed, so the merge was rolled back; retry with its new epoch";
            waiter.notify(Err(RegionError::MergeRefused { region: self.region_id(), reason: reason.to_owned() }));
        }
    }

    /// The source is no longer frozen: its log or a snapshot says so.
    pub(super) fn thaw(&mut self) {
        self.merging.prepared = None;
        self.merging.past.clear();
        self.merging.rollback_at = None;
        self.delegate.set_merging_into(None);
    }

    /// Entries are applied: whoever asked for a merge that did not begin is notified.
    pub(super) fn notify_merge_waiter(&mut self) {
        let ours = self.merging.prepared.as_ref().map(|prepared| prepared.commit);
        let applied = self.apply.index();
        let over = self.merging.waiter.take_if(|(index, _)| *index <= applied && Some(*index) != ours);
        if let Some((_, waiter)) = over {
            waiter.notify(Err(self.epoch_not_match()));
        }
    }

    /// Another peer may lead: whether a merge that is not applied here begins is its to say.
    pub(super) fn abandon_merge(&mut self) {
        let applied = self.apply.index();
        if let Some((_, waiter)) = self.merging.waiter.take_if(|(index, _)| *index > applied) {
            waiter.notify(Err(RegionError::StaleCommand));
        }
    }

    /// The record says that the region is merged: the peer may go.
    pub fn merged(&mut self, successor: Successor) {
        slog::info!(self.logger, "merged"; "into" => successor.region.0, "version" => successor.version);
        self.end_merged(successor);
        if let Some((_, waiter)) = self.merging.waiter.take() {
            waiter.notify(Ok(()));
        }
    }

    /// The log has merged `source`, so a later snapshot must not clear the range that `source` was frozen with.
    pub(crate) fn forget_frozen(&mut self, source: RegionId) {
        self.merging.frozen.retain(|frozen| frozen.region.region_id() != source);
    }

    /// As target of a snapshot: the replicas that give way to it.
    pub fn frozen_sources(&self) -> Vec<RegionId> {
        self.merging.frozen.iter().map(|frozen| frozen.region.region_id()).collect()
    }

    /// As target of a snapshot: a replica gives way to it.
    pub fn add_frozen(&mut self, frozen: FrozenPeer) {
        self.merging.frozen.retain(|known| known.region.id != frozen.region.id);
        self.merging.frozen.push(frozen);
    }

    /// As target, once the snapshot is restored or not needed: the replicas that gave way to it.
    pub fn take_frozen(&mut self) -> Vec<FrozenPeer> {
        std::mem::take(&mut self.merging.frozen)
    }
}

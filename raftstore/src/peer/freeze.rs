//! A source gives its place on this store to its target: it catches up with what the target's log carries, applies it,
//! and from then on takes part in nothing. For a snapshot, it does so only if it knows that its region is merged.

use nokv_proto::metapb::Region;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{RegionId, StoreId};
use raft::StateRole;

use super::Peer;
use super::merge::Claimed;
use crate::StoreError;
use crate::merge::{FrozenPeer, MergeOutcome, Source};

/// Ticks without a word after which a peer asks whether it still is one, and again.
const DOUBT_TICKS: usize = 100;

impl Peer {
    /// The target's log has taken this source: it catches up, and is frozen as soon as all of that is applied.
    ///
    /// # Errors
    /// [`StoreError::SourceLost`] if the log here does not lead up to that.
    pub fn claim_by_log(&mut self, target: RegionId, source: &Source) -> Result<(), StoreError> {
        // A snapshot that claimed the place before may come again: the log goes first, for it needs what is here.
        self.unfreeze();
        self.resume_for_merge();
        if self.removing.is_some() {
            return Err(self.lost(target, "its peer was removed"));
        }
        let log = &self.raw.raft.raft_log;
        if log.committed < source.commit {
            let before = source.commit.saturating_sub(source.entries.len() as u64);
            let known = log.committed.max(before);
            let before_term = if known == before { source.before_term } else { log.term(known).unwrap_or(0) };
            let missing: Vec<_> = source.entries.iter().filter(|entry| entry.index > known).cloned().collect();
            if self.raw.raft.state != StateRole::Follower {
                let term = self.term();
                self.raw.raft.become_follower(term, 0);
            }
            let joined = self.raw.raft.raft_log.maybe_append(known, before_term, source.commit, &missing);
            joined.ok_or_else(|| self.lost(target, "its log ends before the entries that the merge carries"))?;
        }
        self.merging.claim = Some(Claimed { target, commit: source.commit, by_log: true, reported: false });
        Ok(())
    }

    /// Whether this region gives way to the target's snapshot of `version`, which covers it: only if it is known here
    /// to be merged.
    pub fn claim_by_snapshot(&mut self, target: RegionId, version: u64) -> bool {
        let gives_way = self.merge_outcome().is_some_and(|outcome| outcome.leads_to(target, version));
        if gives_way && self.merging.claim.is_none() {
            self.merging.claim = Some(Claimed { target, commit: 0, by_log: false, reported: false });
        }
        gives_way
    }

    /// Whether a target's log needs this source.
    pub(super) fn is_claimed_by_log(&self) -> bool {
        self.merging.claim.as_ref().is_some_and(|claim| claim.by_log)
    }

    /// The snapshot that claimed this peer will not be restored. A log that has claimed it since keeps it.
    pub(crate) fn end_snapshot_claim(&mut self) {
        if !self.is_claimed_by_log() {
            self.unfreeze();
        }
    }

    /// Another store says that the region was merged. Of two that differ, the one that knows more counts.
    pub fn learn_merge_outcome(&mut self, outcome: MergeOutcome) {
        let last = |outcome: &MergeOutcome| outcome.successors().last().map(|successor| successor.version);
        if self.merging.merge_outcome.as_ref().is_none_or(|known| last(known) <= last(&outcome)) {
            self.merging.merge_outcome = Some(outcome);
        }
    }

    /// Outcome of the region's merge, if another store said that it was merged, and nobody claims the peer by a log.
    pub fn merge_outcome(&self) -> Option<&MergeOutcome> {
        let claimed = self.removing.is_some() || self.is_claimed_by_log();
        self.merging.merge_outcome.as_ref().filter(|_| !claimed)
    }

    /// Whether nobody has written to this peer for so long that its group may have gone on without it.
    pub fn is_doubtful(&self) -> bool {
        let quiet_ticks = self.senders.quiet_ticks();
        let long = quiet_ticks > 0 && quiet_ticks.is_multiple_of(DOUBT_TICKS);
        long && self.has_data() && self.removing.is_none()
    }

    /// Questions to all members whether this peer is still one: those that know of its end will answer.
    pub fn doubts(&self) -> Vec<(StoreId, RaftMessage)> {
        let others = self.region.peers.iter().filter(|peer| peer.id != self.me.id);
        others.map(|peer| (StoreId(peer.store_id), self.envelope(*peer))).collect()
    }

    /// Freezes the peer if it is claimed and has applied all that it must. Returns the target, and whether its log
    /// claimed the peer.
    pub fn freeze_if_due(&mut self) -> Option<(RegionId, FrozenPeer, bool)> {
        let claim =
            self.merging.claim.as_ref().filter(|claim| !claim.reported && self.apply.index() >= claim.commit)?;
        let (target, by_log) = (claim.target, claim.by_log);
        self.set_frozen();
        // A snapshot must wait until the data of a removed peer is cleared.
        if !self.apply.is_drained() || (!by_log && self.is_removed()) {
            return None;
        }
        if let Some(claim) = self.merging.claim.as_mut() {
            claim.reported = true;
        }
        let (log_first, log_last) = self.raw.store().on_disk();
        let region = self.merged_region();
        Some((target, FrozenPeer { region, me: self.me, log_first, log_last }, by_log))
    }

    /// The region for the record of its merge. A peer that this record omits is told that it was removed, so it needs
    /// the last members, which a replica that gives way to a snapshot may not have applied. This peer is always among
    /// them, since the record is its tombstone.
    pub(crate) fn merged_region(&self) -> Region {
        let mut region = Region::clone(&self.region);
        if let Some(outcome) = self.merging.merge_outcome.as_ref().filter(|_| !self.is_claimed_by_log()) {
            region.peers.clone_from(&outcome.members);
            if !region.peers.iter().any(|peer| peer.id == self.me.id) {
                region.peers.retain(|peer| peer.store_id != self.me.store_id);
                region.peers.push(self.me);
            }
        }
        region
    }

    /// A message without a raft message in it: asks whether the addressee is there, or carries something of our own.
    pub(super) fn envelope(&self, to: nokv_proto::metapb::Peer) -> RaftMessage {
        RaftMessage {
            region_id: self.region.id,
            from_peer: Some(self.me),
            to_peer: Some(to),
            region_epoch: Some(self.newest_epoch()),
            ..RaftMessage::default()
        }
    }

    fn lost(&self, into: RegionId, reason: &'static str) -> StoreError {
        StoreError::SourceLost { region: self.region_id(), into, reason }
    }
}

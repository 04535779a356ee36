//! A replica that is no member any more: it takes part in nothing, waits until what was committed is applied, and goes.
//! Its tombstone keeps late messages from raising it again.

use nokv_engine::failpoint::{self, DESTROY_BEFORE_ALL_IS_APPLIED};
use nokv_engine::{Cf, raft_keys};
use nokv_proto::metapb::Region;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::PeerId;

use super::Peer;
use crate::RegionExt;
use crate::apply::{ApplyTask, removing_record};
use crate::merge::Successor;
use crate::read_delegate::{DelegateState, Role};
use crate::ready_batch::ReadyBatch;
use crate::records::{Liveness, RegionRecord};

/// The removal of a replica that is still here.
#[derive(Debug)]
pub(super) struct Removing {
    /// The region as of its removal, as far as is known.
    region: Region,
    end: End,
}

/// Time and extent of a removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// At once: the entry that removed it is applied, and what is behind that does not count.
    Removed,
    /// Once everything that was handed to apply is applied.
    RemovedWhenDrained,
    /// Not yet: its target is about to take its place. A removal waits in `removal_after_freeze` meanwhile,
    /// because it would clear a range that the target may have filled.
    Frozen,
    /// Not yet: a recovery has retired it, and may need its data.
    Retired,
    /// At once; its data is another region's.
    Merged(Successor),
}

impl Peer {
    /// From now on it takes part in nothing. `at_once` if an applied entry removed it.
    pub fn begin_removal(&mut self, region: Region, at_once: bool) {
        slog::info!(self.logger, "this replica was removed"; "conf_ver" => region.epoch().conf_ver);
        let end = if at_once { End::Removed } else { End::RemovedWhenDrained };
        let removal = Some(Removing { region, end });
        match self.removing.as_ref().map(|removing| removing.end) {
            Some(End::Frozen) => self.removal_after_freeze = removal,
            Some(End::Merged(_)) => {}
            _ => self.removing = removal,
        }
        self.step_aside();
    }

    /// Whether nothing is left to apply of what is known to be committed. Until then nobody's word ends this peer: it
    /// may yet split off a region that has its log on this store already.
    pub fn has_applied_all(&self) -> bool {
        self.apply.index() >= self.raw.raft.raft_log.committed || failpoint::is_on(DESTROY_BEFORE_ALL_IS_APPLIED)
    }

    /// Whether to believe a tombstone message: its sender knows a later membership than this peer does. If not, another
    /// one follows: the peer asks as long as nobody writes to it.
    pub fn believes_tombstone(&self, message: &RaftMessage) -> bool {
        let known = self.newest_epoch().conf_ver;
        message.to_peer.is_some_and(|to| to.id == self.me.id)
            && self.has_applied_all()
            && message.region_epoch.is_some_and(|epoch| epoch.conf_ver > known)
    }

    /// The region as shown by a message to a later peer on this store, or by the last one to this peer. Its members
    /// then are not known.
    pub fn region_as_of(&self, message: &RaftMessage) -> Region {
        let (region_epoch, peers) = (message.region_epoch, Vec::new());
        Region { region_epoch, peers, ..Region::clone(&self.region) }
    }

    /// Whether it is removed and has nothing left to apply.
    pub fn may_be_destroyed(&self) -> bool {
        self.removing.as_ref().is_some_and(|removing| match removing.end {
            End::Removed | End::Merged(_) => true,
            End::RemovedWhenDrained => self.apply.is_drained(),
            End::Frozen | End::Retired => false,
        })
    }

    /// From now on it takes part in nothing, and stays until its target has its place.
    pub(super) fn set_frozen(&mut self) {
        if self.removing.as_ref().is_none_or(|removing| removing.end == End::Retired) {
            self.removing = Some(Removing { region: self.region.as_ref().clone(), end: End::Frozen });
            self.step_aside();
        }
    }

    /// Whether it will be destroyed together with its data.
    pub(super) fn is_removed(&self) -> bool {
        self.removing.as_ref().is_some_and(|removing| matches!(removing.end, End::Removed | End::RemovedWhenDrained))
    }

    /// Its target does not need its place: it takes part again.
    pub fn unfreeze(&mut self) {
        if self.removing.take_if(|removing| removing.end == End::Frozen).is_some() {
            self.merging.claim = None;
            self.removing = self.removal_after_freeze.take();
            if self.delegate.is_retired() {
                self.retire();
            }
        }
    }

    /// From now on it takes part in nothing, and request threads do not see it. A merge that has claimed it goes on.
    pub(crate) fn retire(&mut self) {
        self.delegate.retire();
        if self.removing.is_none() && !self.is_claimed_by_log() {
            self.removing = Some(Removing { region: self.region.as_ref().clone(), end: End::Retired });
            self.step_aside();
        }
    }

    /// Whether it is retired, and its records do not change any more.
    pub(crate) fn is_at_rest(&self) -> bool {
        let is_retired = self.removing.as_ref().is_some_and(|removing| removing.end == End::Retired);
        is_retired && self.apply.is_drained() && self.merging.claim.is_none()
    }

    /// A retired peer applies what the log of an active target carries. It still gets no messages.
    pub(super) fn resume_for_merge(&mut self) {
        self.removing.take_if(|removing| removing.end == End::Retired);
    }

    pub(super) fn end_merged(&mut self, successor: Successor) {
        self.removing = Some(Removing { region: self.merged_region(), end: End::Merged(successor) });
        self.step_aside();
    }

    /// Destroys the peer: its log is removed by the batch's synced write, its data after that. Returns its record, the
    /// tombstone.
    pub fn destroy(mut self, batch: &mut ReadyBatch) -> RegionRecord {
        self.step_aside();
        let (region, end) = match self.removing.take() {
            Some(removing) => (removing.region, removing.end),
            None => (Region::clone(&self.region), End::Removed),
        };
        let record = if let End::Merged(successor) = end {
            RegionRecord { liveness: Liveness::Merged(successor), region }
        } else if self.has_data() {
            // The range is this replica's own, whatever the others did to theirs since.
            let (start_key, end_key) = (self.region.start_key.clone(), self.region.end_key.clone());
            removing_record(&Region { start_key, end_key, ..region }, Some(self.me))
        } else {
            RegionRecord { liveness: Liveness::Tombstone, ..removing_record(&region, Some(self.me)) }
        };
        self.raw.store().remove(&mut batch.log);
        record.put(&mut batch.log.data);
        batch.log.data.delete(Cf::Raft, &raft_keys::snapshot_epoch_key(self.region.id));
        batch.sync = true;
        if let Some(import) = self.take_unused_import() {
            batch.apply.push(ApplyTask::Discard(import));
        }
        batch.apply.push(ApplyTask::Remove(record.clone()));
        record
    }

    /// This store's peer id.
    pub fn id(&self) -> PeerId {
        PeerId(self.me.id)
    }

    fn step_aside(&mut self) {
        let (region, peer, term) = (self.region.clone(), self.me, self.term());
        self.delegate.set_state(DelegateState { region, peer, role: Role::Follower, term, leader: None });
        self.abandon_leadership();
    }
}

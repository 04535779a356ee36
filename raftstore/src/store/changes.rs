//! Changes of replicas by applied entries are executed: logs are compacted, regions split, members come and go. Removed
//! peers are destroyed here.

use nokv_proto::metapb::Region;

use super::Store;
use crate::apply::{Applied, ApplyTask, Change};
use crate::merge::{Cause, Claim, Source, Successor};
use crate::message::StoreMessage;
use crate::peer::{Addressed, Peer};
use crate::ready_batch::ReadyBatch;
use crate::records::{ApplyRecord, Liveness};
use crate::{Leadership, MonotonicTime, RegionExt, RegionSize, StoreError};
use nokv_transport::RegionId;

impl Store {
    /// Entries of a region were applied: executes what they did to replicas, then notifies the peer.
    pub(super) fn applied(&mut self, report: &Applied, now: MonotonicTime) -> Result<(), StoreError> {
        let mut offered = false;
        for change in &report.changes {
            match change {
                Change::CompactLog { index, term } => {
                    if let Some(peer) = self.wake(report.region_id) {
                        peer.compact_log(*index, *term);
                    }
                }
                Change::Split(regions) => self.split(regions, now)?,
                Change::Members { change, region } => {
                    if let Some(peer) = self.wake(report.region_id) {
                        peer.change_members(change, region)?;
                    }
                }
                Change::Snapshot => self.snapshot_applied(report.region_id),
                Change::Prepared(prepared, region) => {
                    if let Some(peer) = self.wake(report.region_id) {
                        peer.prepared(prepared.clone(), region.clone());
                    }
                    offered = true;
                }
                Change::RolledBack(region) => {
                    if let Some(peer) = self.wake(report.region_id) {
                        peer.rolled_back(region.clone());
                    }
                }
                Change::Awaits(source) => {
                    let (target, id) = (report.region_id, source.region.region_id());
                    let claim = Claim { source: id, target, cause: Cause::Commit(Source::clone(source)) };
                    self.notify(id, StoreMessage::Claim(Box::new(claim)));
                }
                Change::Merged { source, region } => self.took_over(source, region),
            }
        }
        if let Some(peer) = self.peers.get_mut(&report.region_id) {
            peer.applied(report);
            if report.changes.iter().any(|change| matches!(change, Change::Members { .. })) {
                peer.resume_campaign()?;
            }
            if peer.waits_for_apply() {
                self.dirty.insert(report.region_id);
            }
        }
        if offered {
            self.step_merge(report.region_id);
        }
        Ok(())
    }

    /// A region became these; the new ones come to life here, and campaign at once where their parent led.
    fn split(&mut self, regions: &[Region], now: MonotonicTime) -> Result<(), StoreError> {
        let Some((first, new)) = regions.split_first() else { return Ok(()) };
        let Some(parent) = self.peers.get(&first.region_id()) else { return Ok(()) };
        let (succession, term) = (&parent.delegate().succession, parent.term());
        let origin = parent.leads().then(|| succession.origin_of(Leadership::new(parent.region(), term)));
        if let Some(origin) = origin {
            succession.set(Leadership::new(first, term), origin);
        }
        let parts = regions.len() as u64;
        let share = |whole: RegionSize| RegionSize { bytes: whole.bytes / parts, records: whole.records / parts };
        let size = parent.delegate().size().get().map(share);
        for region in new {
            let record = ApplyRecord::initial();
            // Its delegate is there before the parent's shows a smaller range, so that the range never looks free.
            let mut peer = Peer::load(&self.context, region.clone(), &record, now)?;
            peer.delegate().size().guess(size);
            if !peer.has_applied_all() {
                nokv_engine::coverage::hit(crate::coverage::SPLIT_WITH_COMMITTED_LOG);
            }
            self.tasks.push(ApplyTask::Insert(peer.region().clone(), record));
            if let Some(origin) = origin.filter(|_| !peer.delegate().is_retired()) {
                peer.delegate().succession.set(Leadership::first_of(region), origin);
                peer.campaign()?;
            }
            if let Some(message) = self.context.mailboxes.take_early(region.region_id())
                && peer.addressed(&message) == Addressed::Me
            {
                peer.step(&message, now)?;
            }
            self.dirty.insert(region.region_id());
            self.peers.insert(region.region_id(), peer);
        }
        if let Some(parent) = self.wake(first.region_id()) {
            parent.set_region(first.clone());
            parent.delegate().size().guess(size);
            parent.note_split();
        }
        Ok(())
    }

    /// A region took its neighbour over: it shows both ranges before the neighbour's peer goes, so that to whoever
    /// wants a range, it is never free.
    fn took_over(&mut self, source: &Region, region: &Region) {
        let id = region.region_id();
        let added = self.context.delegates.get(source.region_id()).ok().and_then(|source| source.size().get());
        if let Some(peer) = self.wake(id) {
            let size = peer.delegate().size();
            size.add(added.unwrap_or_default());
            size.guess(added.and(size.get()));
            peer.set_region(region.clone());
            peer.forget_frozen(source.region_id());
        }
        let successor = Successor { region: id, version: region.epoch().version };
        self.notify(source.region_id(), StoreMessage::Merged(source.region_id(), successor));
    }

    /// Destroys a removed peer. Its tombstone replaces its log on disk with this ready batch.
    pub(super) fn destroy_peer(&mut self, region: RegionId, batch: &mut ReadyBatch) {
        self.release_frozen(region, None);
        let Some(peer) = self.peers.remove(&region) else { return };
        let id = peer.id();
        let record = peer.destroy(batch);
        match record.liveness {
            Liveness::Removing => self.context.delegates.remove(&record.region, id),
            Liveness::Merged(successor) => {
                self.context.delegates.add_merged_tombstone(
                    &record.region,
                    self.context.delegates.store(),
                    Some(successor),
                );
            }
            _ => self.context.delegates.add_tombstone(&record.region, self.context.delegates.store()),
        }
        self.context.mailboxes.take_early(region);
    }
}

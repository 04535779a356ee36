//! A raft loop's part in a recovery: it runs the steps, stops the peers that are barred, and loads replicas anew after
//! their records were changed on disk.

use nokv_engine::ReadView;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::RegionId;

use super::Store;
use crate::apply::ApplyTask;
use crate::peer::Peer;
use crate::peer_context::PeerContext;
use crate::records::{ApplyRecord, Liveness, RegionRecord, load_snapshot_epoch};
use crate::{MonotonicTime, StoreError};

type Work = dyn FnMut(&mut Store, MonotonicTime) -> Result<bool, StoreError> + Send;

/// Work that runs at the start of each iteration of a raft loop, until it returns true.
pub(crate) struct Job(Box<Work>);

impl Job {
    pub(crate) fn new(
        work: impl FnMut(&mut Store, MonotonicTime) -> Result<bool, StoreError> + Send + 'static,
    ) -> Self {
        Self(Box::new(work))
    }
}

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Job")
    }
}

impl Store {
    pub(crate) fn context(&self) -> &PeerContext {
        &self.context
    }

    pub(crate) fn has_peer(&self, region: RegionId) -> bool {
        self.peers.contains_key(&region)
    }

    pub(super) fn take_jobs(&mut self) {
        self.jobs.get_mut().extend(self.context.mailboxes.take_jobs(self.context.slot));
    }

    pub(super) fn run_jobs(&mut self, now: MonotonicTime) -> Result<(), StoreError> {
        for mut job in std::mem::take(self.jobs.get_mut()) {
            if !(job.0)(self, now)? {
                self.jobs.get_mut().push(job);
            }
        }
        Ok(())
    }

    /// Stops the peer of `region` if it is barred. False while it still has entries or a snapshot to apply.
    pub(crate) fn retire_if_barred(&mut self, region: RegionId) -> bool {
        let delegates = self.context.delegates.clone();
        let is_barred = |peer: &&mut Peer| delegates.retirements().bars(region, peer.id().0);
        let Some(peer) = self.peers.get_mut(&region).filter(is_barred) else { return true };
        if peer.delegate().is_retired() {
            return peer.is_at_rest();
        }
        if !peer.has_applied_all() {
            // A crash may have undone a split whose new region has acknowledged entries in its log here.
            return false;
        }
        peer.retire();
        let (has_data, is_at_rest) = (peer.has_data(), peer.is_at_rest());
        if let Some(import) = peer.take_unused_import() {
            self.tasks.push(ApplyTask::Discard(import));
        }
        self.release_frozen(region, None);
        self.dirty.insert(region);
        if !has_data {
            self.peers.remove(&region);
        }
        if is_at_rest || !has_data {
            delegates.end_coming(region);
        }
        is_at_rest || !has_data
    }

    /// True if the message is for a barred peer. One for its successor makes a released replica give way.
    pub(super) fn is_for_barred(&mut self, message: &RaftMessage) -> bool {
        let region = RegionId(message.region_id);
        let Some(retirement) = self.context.delegates.retirements().get(region) else { return false };
        let is_barred = message.to_peer.is_none_or(|to| retirement.bars(to.id));
        if !is_barred && !message.is_tombstone {
            self.give_way(region);
        }
        is_barred
    }

    /// Removes the replica of `region` with its data, if it is released.
    pub(crate) fn give_way(&mut self, region: RegionId) {
        if self.context.delegates.retirements().is_released(region)
            && let Some(peer) = self.peers.get_mut(&region).filter(|peer| peer.is_at_rest())
        {
            peer.begin_removal(peer.region().as_ref().clone(), true);
            self.dirty.insert(region);
        }
    }

    /// Replaces the peer of `old` by those of `regions`, as `view` has them.
    pub(crate) fn reload(
        &mut self,
        view: &impl ReadView,
        old: RegionId,
        regions: &[RegionId],
        now: MonotonicTime,
    ) -> Result<(), StoreError> {
        let delegates = self.context.delegates.clone();
        // The old one last, so that no part of its range looks free in between.
        for id in regions.iter().filter(|id| **id != old).chain(regions.iter().filter(|id| **id == old)).copied() {
            let (record, apply) = (RegionRecord::load(view, id)?, ApplyRecord::load(view, id)?);
            delegates.marks().load(view, id)?;
            let mut peer = Peer::load(&self.context, record.region, &apply, now)?;
            peer.delegate().set_known_since(load_snapshot_epoch(view, id)?);
            if let Liveness::Merging(prepared) = record.liveness {
                peer.resume_merge(prepared);
            }
            if !peer.delegate().is_retired() {
                peer.campaign()?;
            }
            self.tasks.push(ApplyTask::Insert(peer.region().clone(), apply));
            self.dirty.insert(id);
            self.peers.insert(id, peer);
        }
        if !regions.contains(&old) {
            let record = RegionRecord::load(view, old)?;
            self.peers.remove(&old);
            delegates.table().write().delegates.remove(&old);
            delegates.add_tombstone(&record.region, delegates.store());
            self.tasks.push(ApplyTask::Remove(record));
        }
        Ok(())
    }
}

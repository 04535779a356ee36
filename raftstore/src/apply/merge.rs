//! Applies the entries of a merge. `PrepareMerge` freezes the source region, which then rejects writes. `CommitMerge`
//! extends the target region over the source's range, but only once the source's replica on this store is frozen. Until
//! then, the target is *parked*: its committed entries are queued, while other regions continue to apply.

use std::collections::VecDeque;
use std::sync::Arc;

use nokv_engine::WriteBatch;
use nokv_engine::failpoint::{self, MERGE_IN_ANY_EPOCH, MERGE_WITHOUT_SOURCE};
use nokv_proto::metapb::{Region, RegionEpoch};
use nokv_transport::RegionId;
use raft::eraftpb::{Entry, EntryType};

use super::{Action, Applied, Applier, ApplyContext, Change, CommittedEntries, Replica};
use crate::entry::Payload;
use crate::merge::{Prepared, Source, Successor, union, why_not};
use crate::message::StoreMessage;
use crate::records::{Liveness, RegionRecord, delete_applied};
use crate::{RegionError, RegionExt, StoreError};

/// The queued work of a merge target that waits for the source's local replica to be frozen.
#[derive(Debug)]
pub(super) struct Parked {
    source: RegionId,
    /// The queued tasks, in log order. The first task begins with the `CommitMerge` entry.
    tasks: VecDeque<CommittedEntries>,
    snapshot_wanted: bool,
}

impl Applier {
    /// Restores the state of a replica that was frozen as a merge source when the store stopped.
    pub fn resume_merge(&mut self, region: RegionId, prepared: Prepared) {
        if let Some(replica) = self.replicas.get_mut(&region) {
            replica.merging = Some(prepared);
        }
    }

    pub(super) fn apply_or_queue(
        &mut self,
        task: CommittedEntries,
        context: &mut ApplyContext,
    ) -> Result<(), StoreError> {
        if let Some(parked) = self.replicas.get_mut(&task.region_id).and_then(|replica| replica.parked.as_mut()) {
            parked.tasks.push_back(task);
            return Ok(());
        }
        self.apply_entries(task, None, context)
    }

    /// Schedules the generation of a snapshot. A parked target postpones the snapshot until the merge is applied. A
    /// frozen source refuses, because a snapshot cannot carry the frozen state. Its followers need no snapshot, because
    /// the source's log is not compacted during the merge.
    pub(super) fn make_snapshot(&mut self, region: RegionId, context: &mut ApplyContext) {
        match self.replicas.get_mut(&region) {
            Some(Replica { parked: Some(parked), .. }) => parked.snapshot_wanted = true,
            Some(replica) if !replica.removed && replica.merging.is_none() => {
                context.action = Some(Action::MakeSnapshot(region));
            }
            Some(_) => context.reports.push(StoreMessage::SnapshotMade { region, snapshot: None }),
            None => {}
        }
    }

    /// Applies the queued entries of `target`, now that the local replica of `source` is frozen. A later `CommitMerge`
    /// among these entries parks the target again.
    pub(super) fn unpark(
        &mut self,
        target: RegionId,
        source: RegionId,
        context: &mut ApplyContext,
    ) -> Result<(), StoreError> {
        let waits = |replica: &mut Replica| replica.parked.take_if(|parked| parked.source == source);
        let Some(mut parked) = self.replicas.get_mut(&target).and_then(waits) else { return Ok(()) };
        let mut frozen = Some(source);
        while let Some(task) = parked.tasks.pop_front() {
            self.apply_entries(task, frozen.take(), context)?;
            if let Some(again) = self.replicas.get_mut(&target).and_then(|replica| replica.parked.as_mut()) {
                again.tasks.append(&mut parked.tasks);
                again.snapshot_wanted |= parked.snapshot_wanted;
                return Ok(());
            }
        }
        if parked.snapshot_wanted {
            self.make_snapshot(target, context);
        }
        Ok(())
    }
}

impl Replica {
    /// Returns the source region to wait for, if `entry` is a `CommitMerge` that this replica will accept. Returns
    /// `None` if that source is `frozen`, the region that the caller knows to be frozen already.
    pub(super) fn awaits(&self, entry: &Entry, frozen: Option<RegionId>) -> Option<Source> {
        if entry.get_entry_type() != EntryType::EntryNormal || !crate::entry::changes_region(&entry.data) {
            return None;
        }
        match Payload::decode(&entry.data) {
            Some(Payload::CommitMerge { epoch, source })
                if self.may_take(epoch, &source.region).is_ok()
                    && frozen != Some(source.region.region_id())
                    && !failpoint::is_on(MERGE_WITHOUT_SOURCE) =>
            {
                Some(source)
            }
            _ => None,
        }
    }

    /// Queues `task`, which begins with a `CommitMerge` entry, until the source is frozen. Reports the entries that
    /// were applied before that entry.
    pub(super) fn park(&mut self, task: CommittedEntries, changes: Vec<Change>, context: &mut ApplyContext) {
        let region_id = task.region_id;
        let source = changes.iter().rev().find_map(|change| match change {
            Change::Awaits(source) => Some(source.region.region_id()),
            _ => None,
        });
        let source = source.expect("the caller has just added the source that it awaits");
        self.record.put(region_id, &mut context.batch);
        let (index, term) = (self.record.applied_index, self.record.applied_term);
        // The entries applied so far may include writes, so report `index` as `written_index`.
        context.applied.push(Applied {
            region_id,
            index,
            term,
            bytes: 0,
            written_index: index,
            changes,
            written: std::mem::take(&mut self.written),
        });
        self.parked = Some(Parked { source, tasks: VecDeque::from([task]), snapshot_wanted: false });
    }

    /// The error with which a frozen merge source rejects entries, or `None` if the replica is not frozen.
    pub(super) fn refuses(&self) -> Option<RegionError> {
        let merging = self.merging.as_ref()?;
        Some(RegionError::Merging { region: self.region.region_id(), into: RegionId(merging.target.id) })
    }

    pub(super) fn prepare_merge(
        &mut self,
        prepared: Prepared,
        batch: &mut WriteBatch,
        changes: &mut Vec<Change>,
    ) -> Option<RegionError> {
        if let Some(reason) = why_not(&self.region, &prepared.target) {
            let region = self.region.region_id();
            return Some(RegionError::MergeRefused { region, reason: reason.to_owned() });
        }
        let region = newer(&self.region);
        RegionRecord { liveness: Liveness::Merging(prepared.clone()), region: region.clone() }.put(batch);
        self.region = Arc::new(region.clone());
        self.merging = Some(prepared.clone());
        changes.push(Change::Prepared(prepared, region));
        None
    }

    pub(super) fn rollback_merge(&mut self, commit: u64, batch: &mut WriteBatch, changes: &mut Vec<Change>) {
        if self.merging.take_if(|merging| merging.commit == commit).is_none() {
            return;
        }
        let region = newer(&self.region);
        RegionRecord { liveness: Liveness::Normal, region: region.clone() }.put(batch);
        self.region = Arc::new(region.clone());
        changes.push(Change::RolledBack(region));
    }

    /// Merges the frozen `source` into this region. The records and marks of both regions change in one batch, so that
    /// a crash cannot leave the source's range with two owners or none. Returns the region error if the entry is
    /// rejected.
    pub(super) fn commit_merge(
        &mut self,
        epoch: RegionEpoch,
        source: Region,
        batch: &mut WriteBatch,
        changes: &mut Vec<Change>,
    ) -> Option<RegionError> {
        let region = match self.may_take(epoch, &source) {
            Ok(region) => region,
            Err(error) => return Some(error),
        };
        let successor = Successor { region: region.region_id(), version: region.epoch().version };
        RegionRecord { liveness: Liveness::Normal, region: region.clone() }.put(batch);
        RegionRecord { liveness: Liveness::Merged(successor), region: source.clone() }.put(batch);
        delete_applied(source.region_id(), batch);
        self.merge_marks(&source, batch);
        self.region = Arc::new(region.clone());
        changes.push(Change::Merged { source, region });
        None
    }

    fn may_take(&self, epoch: RegionEpoch, source: &Region) -> Result<Region, RegionError> {
        if let Some(refused) = self.refuses() {
            return Err(refused);
        }
        let fits = epoch == self.region.epoch() || failpoint::is_on(MERGE_IN_ANY_EPOCH);
        let region = union(source, &self.region).filter(|_| fits);
        region.ok_or_else(|| self.epoch_not_match())
    }
}

fn newer(region: &Region) -> Region {
    let epoch = region.epoch();
    Region { region_epoch: Some(RegionEpoch { version: epoch.version + 1, ..epoch }), ..region.clone() }
}

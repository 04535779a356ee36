//! Applies committed entries. The [`Applier`] decodes each entry, checks it against the region's epoch, and adds its
//! mutations and the new applied index to one write batch. The caller writes the batch, notifies the waiters, and then
//! reports to the raft loop.
//!
//! Invariant: the data and the applied index are written in the same batch. The engine may persist applied indexes
//! later than the data (`engine/src/deferred.rs`), so a crash can leave the stored index behind. The entries in between
//! are then only data writes, never metadata changes, and applying them again in order produces the same state.

mod action;
mod change;
mod dispatcher;
mod merge;
mod observer;
mod replay;
mod run;
mod write;

pub use action::Action;
pub(crate) use action::resume;
pub(crate) use dispatcher::ApplyDispatcher;
pub use observer::{EVICT_OBSERVERS_SILENTLY, Lagged, Observed, Observer, Observers};
pub(crate) use replay::replay;
pub(crate) use run::{run_apply_loop, run_snapshot_loop};

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_engine::failpoint::{self, APPLIED_INDEX_LATER, APPLY_OLD_EPOCH, WRITE_TO_FROZEN_REGION};
use nokv_engine::{Cf, WriteBatch, raft_keys};
use nokv_proto::metapb::Region;
use nokv_transport::{PeerId, RegionId, StoreId};
use raft::eraftpb::{Entry, EntryType};

use crate::digests::{DigestEntry, Digests, DueDigest};
use crate::entry::{Payload, begins_write};
use crate::marks::{MarksRecord, MarksTable};
use crate::merge::Prepared;
use crate::message::StoreMessage;
use crate::notifier::Outcomes;
use crate::records::{ApplyRecord, Arrival, Liveness, RegionRecord};
use crate::request::Waiter;
use crate::safe_point::SafePoint;
use crate::{RegionError, RegionExt, RegionSize, StoreError};
use change::{apply_split, decode_members, put_members};

pub use change::Change;
pub(crate) use change::removing_record;

/// A proposed entry and its waiters.
#[derive(Debug)]
pub struct InFlight {
    /// Index of the entry.
    pub index: u64,
    /// The term in which it was proposed.
    pub term: u64,
    /// The waiters of the proposals that are batched in the entry.
    pub waiters: Vec<Waiter>,
}

/// A task that a raft loop gives its apply loop.
#[derive(Debug)]
pub enum ApplyTask {
    /// Register a new replica whose state is already on disk.
    Insert(Arc<Region>, ApplyRecord),
    /// Apply the committed entries of a replica.
    Entries(CommittedEntries),
    /// Generate a snapshot of a region at its applied index.
    MakeSnapshot(RegionId),
    /// Apply a snapshot to a replica. The region record already refers to the snapshot.
    Snapshot(Arc<Region>, Arrival),
    /// Delete an import (the files of a received snapshot) that is no longer needed.
    Discard(String),
    /// Resume a merge that was waiting for the source peer to be frozen.
    PeerFrozen {
        /// The target region.
        target: RegionId,
        /// The source region.
        source: RegionId,
    },
    /// Remove a replica and clear its data, if it has any. The region record already shows the removal.
    Remove(RegionRecord),
}

/// Committed entries of one region, in order.
#[derive(Debug)]
pub struct CommittedEntries {
    /// The region.
    pub region_id: RegionId,
    /// The entries. The first one follows the last entry of the region's previous task.
    pub entries: Vec<Entry>,
    /// The entries that were proposed on this store, with their waiters.
    pub in_flight: Vec<InFlight>,
    /// The size of the entries in memory.
    pub bytes: usize,
    /// Whether all earlier entries of the region are applied and reported to the raft loop.
    pub is_next: bool,
}

/// A replica's apply progress, as reported to its raft loop.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The region.
    pub region_id: RegionId,
    /// Last entry applied.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The size in memory of the applied entries, which is now freed.
    pub bytes: usize,
    /// An index at or after the last of these entries that wrote data, or 0 if no entry wrote data. A snapshot, and a
    /// task that stops to wait for a merge, report `index`.
    pub written_index: u64,
    /// The changes to the replica's metadata, such as splits, in order.
    pub changes: Vec<Change>,
    /// The bytes and records that the entries wrote.
    pub written: RegionSize,
}

/// The output of a sequence of apply tasks. The caller must write `batch`, send `outcomes`, report `applied` and run
/// `action`, in this order.
#[derive(Debug, Default)]
pub struct ApplyContext {
    /// The mutations and the new applied indexes of all regions.
    pub batch: WriteBatch,
    /// The results to send to the waiters after the batch is written.
    pub outcomes: Outcomes,
    /// The apply progress to report to the raft loop after the batch is written.
    pub applied: Vec<Applied>,
    /// Other messages to send to the raft loop after the batch is written.
    pub reports: Vec<StoreMessage>,
    /// An engine operation to run last. Once it is set, nothing may be added to the batch.
    pub action: Option<Action>,
}

/// Additional work that is tied to the write of a batch. The hooks belong in [`ApplyContext`], but are stored in its
/// [`Outcomes`]: other crates can build that struct from its public fields, so a new field would break the API.
#[derive(Debug, Default)]
pub(crate) struct BatchHooks {
    /// The consistency checks in the batch, in order. [`ApplyContext::write`] takes a view at the position of each.
    digests: Vec<DueDigest>,
    /// The observers that get the batch once it is written.
    observers: Option<Observers>,
    /// The batch allows the log to be compacted, so it must be synced before it is reported.
    needs_sync: bool,
}

impl ApplyContext {
    /// Appends the output of `other`. Neither context may have an action.
    fn append(&mut self, mut other: ApplyContext) {
        assert!(self.action.is_none() && other.action.is_none(), "an action ends its batch");
        let hooks = std::mem::take(&mut other.outcomes.hooks);
        for mut digest in hooks.digests {
            digest.batch_bytes += self.batch.encoded_bytes();
            self.outcomes.hooks.digests.push(digest);
        }
        self.outcomes.hooks.needs_sync |= hooks.needs_sync;
        self.batch.append(&other.batch);
        self.outcomes.append(other.outcomes);
        self.applied.extend(other.applied);
        self.reports.extend(other.reports);
        self.outcomes.hooks.observers = self.outcomes.hooks.observers.take().or(hooks.observers);
    }
}

/// Applies tasks to the replicas of one apply loop.
#[derive(Debug)]
pub struct Applier {
    store: StoreId,
    safe_point: SafePoint,
    marks: MarksTable,
    digests: Digests,
    replicas: BTreeMap<RegionId, Replica>,
    observers: Observers,
}

#[derive(Debug)]
struct Replica {
    region: Arc<Region>,
    record: ApplyRecord,
    me: PeerId,
    /// Set when an applied entry has removed this store's peer. Later entries are skipped.
    removed: bool,
    /// Set while the region is frozen as the source of a merge.
    merging: Option<Prepared>,
    /// Set while the region, as the target of a merge, waits for the source peer to be frozen.
    parked: Option<merge::Parked>,
    /// Bytes and records written since the last report.
    written: RegionSize,
    /// The region's restore and standby marks, cached from `marks_table`.
    marks: Arc<MarksRecord>,
    marks_table: MarksTable,
}

impl Applier {
    /// Creates an applier without replicas. Applied safe point entries raise `safe_point`.
    pub fn new(store: StoreId, safe_point: SafePoint) -> Self {
        Self {
            store,
            safe_point,
            marks: MarksTable::default(),
            digests: Digests::default(),
            replicas: BTreeMap::new(),
            observers: Observers::default(),
        }
    }

    /// Makes the applier use the store's shared table of restore and standby marks.
    pub(crate) fn with_marks(self, marks: MarksTable) -> Self {
        Self { marks, ..self }
    }

    pub(crate) fn with_digests(self, digests: &Digests) -> Self {
        Self { digests: digests.clone(), ..self }
    }

    /// Makes the applier pass the applied writes to `observers`.
    #[must_use]
    pub fn with_observers(self, observers: Observers) -> Self {
        Self { observers, ..self }
    }

    /// Adds a replica with the state that it has on disk.
    pub fn insert(&mut self, region: Arc<Region>, record: ApplyRecord) {
        let me = PeerId(region.peer_on(self.store).map_or(0, |peer| peer.id));
        let (marks, marks_table) = (self.marks.get(region.region_id()), self.marks.clone());
        let written = RegionSize::default();
        let replica =
            Replica { region, record, me, removed: false, merging: None, parked: None, written, marks, marks_table };
        self.replicas.insert(replica.region.region_id(), replica);
    }

    /// Applies `task`, adding its output to `context`.
    ///
    /// # Errors
    /// [`StoreError::Unreadable`] if an entry cannot be decoded. A replica must never skip an entry.
    pub fn apply(&mut self, task: ApplyTask, context: &mut ApplyContext) -> Result<(), StoreError> {
        assert!(context.action.is_none(), "an action ends its batch");
        context.outcomes.hooks.observers.get_or_insert_with(|| self.observers.clone());
        match task {
            ApplyTask::Insert(region, record) => self.insert(region, record),
            ApplyTask::Entries(entries) => return self.apply_or_queue(entries, context),
            ApplyTask::MakeSnapshot(region) => self.make_snapshot(region, context),
            ApplyTask::PeerFrozen { target, source } => return self.unpark(target, source, context),
            ApplyTask::Snapshot(region, arrival) => {
                self.insert(region.clone(), arrival.apply);
                context.action = Some(Action::TakeIn(Region::clone(&region), arrival));
            }
            ApplyTask::Discard(import) => context.action = Some(Action::Discard(import)),
            ApplyTask::Remove(record) => {
                let id = record.region.region_id();
                self.replicas.remove(&id);
                self.marks.remove(id);
                self.digests.remove_result(id, &mut context.batch);
                // Entries that were applied after the removal began may have rewritten these records, so delete them.
                context.batch.delete(Cf::Raft, &raft_keys::apply_state_key(id.0));
                context.batch.delete(Cf::Raft, &raft_keys::marks_key(id.0));
                context.action = (record.liveness == Liveness::Removing).then_some(Action::Clear(record));
            }
        }
        Ok(())
    }

    fn apply_entries(
        &mut self,
        mut task: CommittedEntries,
        frozen: Option<RegionId>,
        context: &mut ApplyContext,
    ) -> Result<(), StoreError> {
        let region_id = task.region_id;
        let replica = self
            .replicas
            .get_mut(&region_id)
            .ok_or(StoreError::Unreadable { region: region_id, what: "its apply state" })?;
        let before = replica.record;
        let mut in_flight = std::mem::take(&mut task.in_flight).into_iter().peekable();
        let mut changes = Vec::new();
        let mut written_index = 0;
        for (number, entry) in task.entries.iter().enumerate() {
            if replica.removed {
                break;
            }
            if let Some(source) = replica.awaits(entry, frozen) {
                changes.push(Change::Awaits(Box::new(source)));
                task.entries.drain(..number);
                task.in_flight = in_flight.collect();
                replica.park(task, changes, context);
                return Ok(());
            }
            let refused = replica.apply(entry, &self.safe_point, &mut context.batch, &mut changes)?;
            context.outcomes.hooks.needs_sync |= replica.record.truncated_index > before.truncated_index;
            replica.apply_digest(entry, &self.digests, context);
            if begins_write(&entry.data) {
                written_index = entry.index;
            }
            while let Some(proposed) = in_flight.next_if(|proposed| proposed.index <= entry.index) {
                let ours = proposed.index == entry.index && proposed.term == entry.term;
                let result = match (&refused, ours) {
                    (_, false) => Err(RegionError::StaleCommand),
                    (Some(error), true) => Err(error.clone()),
                    (None, true) => Ok(()),
                };
                proposed.waiters.into_iter().for_each(|waiter| context.outcomes.push(waiter, result.clone()));
            }
        }
        assert!(replica.removed || in_flight.peek().is_none(), "waiters come with the entries that decide");
        let unknown = in_flight.flat_map(|proposed| proposed.waiters);
        unknown.for_each(|waiter| context.outcomes.push(waiter, Err(RegionError::StaleCommand)));
        let record = if failpoint::is_on(APPLIED_INDEX_LATER) { before } else { replica.record };
        record.put(region_id, &mut context.batch);
        let (index, term) = (replica.record.applied_index, replica.record.applied_term);
        context.applied.push(Applied {
            region_id,
            index,
            term,
            bytes: task.bytes,
            written_index,
            changes,
            written: std::mem::take(&mut replica.written),
        });
        Ok(())
    }
}

impl Replica {
    /// Adds the entry's mutations to `batch` and its metadata changes to `changes`. Returns the region error if the
    /// entry is rejected.
    fn apply(
        &mut self,
        entry: &Entry,
        safe_point: &SafePoint,
        batch: &mut WriteBatch,
        changes: &mut Vec<Change>,
    ) -> Result<Option<RegionError>, StoreError> {
        let region_id = self.region.region_id();
        let unreadable = || StoreError::Unreadable { region: region_id, what: "a log entry" };
        assert_eq!(entry.index, self.record.applied_index + 1, "entries are applied in order, each once");
        let mut refused = None;
        if entry.get_entry_type() != EntryType::EntryNormal {
            let (epoch, change, region) = decode_members(entry).ok_or_else(unreadable)?;
            if epoch == self.region.epoch() && self.merging.is_none() {
                self.removed = !put_members(&self.region, &region, self.me, batch);
                self.region = Arc::new(region.clone());
                changes.push(Change::Members { change, region });
            } else {
                refused = Some(self.epoch_not_match());
            }
            (self.record.applied_index, self.record.applied_term) = (entry.index, entry.term);
            return Ok(refused);
        }
        match Payload::decode(&entry.data).ok_or_else(unreadable)? {
            Payload::Empty => {}
            Payload::RollbackMerge { commit } => self.rollback_merge(commit, batch, changes),
            // The source of a merge must not change, and must keep its whole log.
            Payload::CompactLog { .. } if self.merging.is_some() => {}
            Payload::Write { .. }
            | Payload::Split { .. }
            | Payload::PrepareMerge { .. }
            | Payload::CommitMerge { .. }
                if self.merging.is_some() && !failpoint::is_on(WRITE_TO_FROZEN_REGION) =>
            {
                refused = self.refuses();
            }
            Payload::Write { epoch, batch: _ }
                if epoch.version != self.region.epoch().version && !failpoint::is_on(APPLY_OLD_EPOCH) =>
            {
                refused = Some(self.epoch_not_match());
            }
            Payload::Write { batch: ops, .. } => refused = self.write(ops, batch)?,
            // A replica that was restored from a snapshot may already be truncated beyond `index`.
            Payload::CompactLog { index, .. } if index <= self.record.truncated_index => {}
            Payload::CompactLog { index, term } => {
                (self.record.truncated_index, self.record.truncated_term) = (index, term);
                changes.push(Change::CompactLog { index, term });
            }
            Payload::SafePoint(number) => safe_point.raise_in(number, self.region.region_id(), batch),
            Payload::Split { epoch, .. } if epoch != self.region.epoch() => refused = Some(self.epoch_not_match()),
            Payload::Split { regions, .. } => {
                self.pass_marks_on(&regions, batch);
                self.region = apply_split(&self.region, regions, batch, changes).ok_or_else(unreadable)?;
            }
            Payload::PrepareMerge { epoch, .. } if epoch != self.region.epoch() => {
                refused = Some(self.epoch_not_match());
            }
            Payload::PrepareMerge { min_index, target, .. } => {
                let prepared = Prepared { target, min_index, commit: entry.index };
                refused = self.prepare_merge(prepared, batch, changes);
            }
            Payload::CommitMerge { epoch, source } => {
                refused = self.commit_merge(epoch, source.region, batch, changes);
            }
        }
        (self.record.applied_index, self.record.applied_term) = (entry.index, entry.term);
        Ok(refused)
    }

    /// Handles a consistency check entry, after [`Replica::apply`]. The batch is written in parts, so that a view can
    /// be taken right after a `Digest` entry. The applied index is added here so that it matches the data of that part.
    fn apply_digest(&self, entry: &Entry, digests: &Digests, context: &mut ApplyContext) {
        if entry.get_entry_type() == EntryType::EntryNormal
            && let Some(decoded) = DigestEntry::decode(&entry.data)
        {
            self.record.put(self.region.region_id(), &mut context.batch);
            context.outcomes.hooks.digests.extend(digests.apply((entry, decoded), &self.region, &mut context.batch));
        }
    }

    fn epoch_not_match(&self) -> RegionError {
        RegionError::EpochNotMatch { current: vec![self.region.as_ref().clone()] }
    }
}

//! Applies the rest of a retired replica's log as if it were committed, by the same code as any entry, into one batch.
//! It stops before a split or merge that is in doubt (`recovery/doubt.rs`).
//!
//! It differs in two ways. The replica's own removal is not executed: it stays a learner. And a merge does not wait
//! for its source, but brings the source's retired replica up to the entry that froze it.

use std::sync::Arc;

use nokv_engine::failpoint::{self, RECOVER_RAISES_EPOCH_FIRST};
use nokv_engine::{RaftLog, ReadView, WriteBatch};
use nokv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch};
use nokv_transport::{PeerId, RegionId, StoreId};
use raft::eraftpb::Entry;

use super::{Applier, Change, Replica, removing_record};
use crate::merge::{Source, Successor};
use crate::records::{ApplyRecord, Liveness, RegionRecord};
use crate::recovery::doubt::Reached;
use crate::recovery::{LEAP, unapplied};
use crate::{RegionExt as _, SafePoint, StoreError};

/// The effects of a log.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    pub(crate) batch: WriteBatch,
    /// The regions that exist afterwards, among those that were changed or created.
    pub(crate) regions: Vec<RegionId>,
    /// The sources of its merges.
    pub(crate) merged: Vec<(RegionId, Successor)>,
}

/// Whether the source of a merge, whose peer on this store is given, may be taken over.
type MayTake<'a> = &'a dyn Fn(RegionId, PeerId) -> bool;

struct Replay<'a, V> {
    view: &'a V,
    log: &'a dyn RaftLog,
    may_take: MayTake<'a>,
    /// Holds the replicas that were changed, and a table of marks of its own.
    applier: Applier,
    done: Replayed,
}

/// Applies the unapplied entries of `region`, or exactly those up to the index `committed`. Nothing is written.
pub(crate) fn replay(
    (view, log): (&impl ReadView, &dyn RaftLog),
    (store, safe_point): (StoreId, SafePoint),
    region: RegionId,
    committed: Option<u64>,
    may_take: MayTake<'_>,
) -> Result<Replayed, StoreError> {
    let mut replay =
        Replay { view, log, may_take, applier: Applier::new(store, safe_point), done: Replayed::default() };
    let mut replica = replay.take(region)?.ok_or(StoreError::Unreadable { region, what: "its descriptor" })?;
    let entries = unapplied(log, region, &replica.record)?;
    if failpoint::is_on(RECOVER_RAISES_EPOCH_FIRST) {
        let epoch = RegionEpoch { version: replica.region.epoch().version + LEAP, ..replica.region.epoch() };
        Arc::make_mut(&mut replica.region).region_epoch = Some(epoch);
    }
    let reached = Reached::by(&entries, log)?;
    for entry in &entries {
        if committed.map_or_else(|| reached.doubts(&replica.region, entry), |last| entry.index > last) {
            break;
        }
        replay.apply(&mut replica, entry)?;
    }
    let Replay { mut applier, mut done, .. } = replay;
    applier.replicas.insert(region, replica);
    for (id, replica) in applier.replicas {
        let liveness = replica.merging.map_or(Liveness::Normal, Liveness::Merging);
        RegionRecord { liveness, region: Region::clone(&replica.region) }.put(&mut done.batch);
        replica.record.put(id, &mut done.batch);
        done.regions.push(id);
    }
    Ok(done)
}

impl<V: ReadView> Replay<'_, V> {
    /// The replica as this replay has left it, or else as it is on disk.
    fn take(&mut self, id: RegionId) -> Result<Option<Replica>, StoreError> {
        if !self.applier.replicas.contains_key(&id) {
            let is_merged = self.done.merged.iter().any(|(source, _)| *source == id);
            if is_merged || !RegionRecord::exists(self.view, id)? {
                return Ok(None);
            }
            let RegionRecord { liveness, region } = RegionRecord::load(self.view, id)?;
            let prepared = match liveness {
                Liveness::Normal => None,
                Liveness::Merging(prepared) => Some(prepared),
                _ => return Ok(None),
            };
            self.applier.marks.load(self.view, id)?;
            self.applier.insert(Arc::new(region), ApplyRecord::load(self.view, id)?);
            prepared.into_iter().for_each(|prepared| self.applier.resume_merge(id, prepared));
        }
        Ok(self.applier.replicas.remove(&id))
    }

    fn apply(&mut self, replica: &mut Replica, entry: &Entry) -> Result<(), StoreError> {
        let store = self.applier.store;
        let mut learner = Peer { id: replica.me.0, store_id: store.0, ..Peer::default() };
        learner.set_role(PeerRole::Learner);
        if let Some(source) = replica.awaits(entry, None)
            && !self.freeze(&source)?
        {
            (replica.record.applied_index, replica.record.applied_term) = (entry.index, entry.term);
            return Ok(());
        }
        let mut changes = Vec::new();
        replica.apply(entry, &self.applier.safe_point, &mut self.done.batch, &mut changes)?;
        if replica.region.peer(replica.me).is_none() {
            replica.region = Arc::new(removing_record(&replica.region, Some(learner)).region);
            replica.removed = false;
        }
        for change in changes {
            match change {
                Change::Split(regions) => {
                    for region in regions.iter().skip(1) {
                        let missing = region.peer_on(store).is_none().then_some(learner);
                        let region = removing_record(region, missing).region;
                        self.applier.insert(Arc::new(region), ApplyRecord::initial());
                    }
                }
                Change::Merged { source, region } => {
                    let successor = Successor { region: region.region_id(), version: region.epoch().version };
                    self.done.merged.push((source.region_id(), successor));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Brings the source of a merge up to the entry that froze it. False if the merge must be skipped.
    fn freeze(&mut self, source: &Source) -> Result<bool, StoreError> {
        let id = source.region.region_id();
        let is_ours = self.applier.replicas.contains_key(&id);
        let Some(mut replica) = self.take(id)? else { return Ok(false) };
        let is_frozen = (self.may_take)(id, replica.me) && self.catch_up(&mut replica, source)?;
        if is_ours && !is_frozen {
            self.applier.replicas.insert(id, replica);
        }
        Ok(is_frozen)
    }

    /// Changes nothing if it returns false.
    fn catch_up(&mut self, replica: &mut Replica, source: &Source) -> Result<bool, StoreError> {
        let applied = replica.record.applied_index;
        if applied >= source.commit {
            return Ok(replica.merging.as_ref().is_some_and(|prepared| prepared.commit == source.commit));
        }
        let before = source.commit.saturating_sub(source.entries.len() as u64);
        let mut entries = unapplied(self.log, source.region.region_id(), &replica.record)?;
        entries.retain(|entry| entry.index <= before);
        if applied < before && entries.last().is_none_or(|it| (it.index, it.term) != (before, source.before_term)) {
            return Ok(false);
        }
        entries.extend(source.entries.iter().filter(|entry| entry.index > applied).cloned());
        entries.iter().try_for_each(|entry| self.apply(replica, entry))?;
        Ok(true)
    }
}

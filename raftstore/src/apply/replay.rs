//! Replays a log during recovery from quorum loss. The unapplied entries of a replica that the recovery has retired
//! (taken out of service) are applied into one batch, as if they were committed. The replay stops before a split or
//! merge that this store cannot prove to be committed (`recovery/doubt.rs`).
//!
//! The replay uses the normal apply code, with two differences. An entry that removes the local peer leaves that peer
//! as a learner. A merge does not wait for its source to be frozen, but replays the source's log up to `PrepareMerge`.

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

/// The result of a replay.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    pub(crate) batch: WriteBatch,
    /// The regions that the replay changed or created, except those that it merged into another region.
    pub(crate) regions: Vec<RegionId>,
    /// The source of each replayed merge, with the region into which the source was merged.
    pub(crate) merged: Vec<(RegionId, Successor)>,
}

/// Decides whether a replayed merge may absorb a source, given the source's region id and its peer on this store.
type MayTake<'a> = &'a dyn Fn(RegionId, PeerId) -> bool;

struct Replay<'a, V> {
    view: &'a V,
    log: &'a dyn RaftLog,
    may_take: MayTake<'a>,
    /// Holds the replicas that the replay has changed. The applier has its own table of marks, so that the replay does
    /// not change the store's table.
    applier: Applier,
    done: Replayed,
}

/// Replays the unapplied entries of `region`: up to the index `committed` if one is given, or else up to the first
/// split or merge that may be uncommitted. The effects are returned as a batch, which the caller writes.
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
    /// Removes the replica from the applier and returns it, loading it from disk if the replay has not changed it yet.
    /// Returns `None` if the replica does not exist, was merged or removed, or is applying a snapshot.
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

    /// Replays the log of a merge's source up to its `PrepareMerge` entry. Returns false if the merge must be skipped.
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

    /// Applies the source's entries up to `PrepareMerge`, first from the local log and then from those that
    /// `CommitMerge` carries. Returns false, and changes nothing, if the local log does not connect to the carried
    /// entries, or if the replica has passed that entry and is no longer frozen by it.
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

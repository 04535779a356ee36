//! Writes regions whose only member is this store: in place of a replica whose log is applied, or empty.
//! The logs are prepared first, in a way that changes nothing if the store crashes before the records are written.

use nokv_engine::{Cf, Cursor as _, Engine, KeyRange, LogBatch, LogOp, RaftLog, ReadView, WriteBatch};
use nokv_proto::metapb::{PeerRole, Region};
use nokv_proto::nokvpb::RestoreJob;
use nokv_transport::{RegionId, StoreId};
use raft::eraftpb::HardState;

use super::{RecoveryError, require, unapplied};
use crate::marks::{MarksRecord, RegionMarks, StandbyMark, intersection};
use crate::records::{ApplyRecord, Liveness, RegionRecord, delete_applied, encode_hard_state};
use crate::{RegionExt as _, StoreError};

/// The regions that take the place of a replica, or of none.
pub(super) struct Rewrite<'a> {
    pub(super) old: Option<&'a Region>,
    pub(super) regions: &'a [Region],
    pub(super) term: u64,
    /// The least history number; `None` = the numbers stay as they are.
    pub(super) timestamp: Option<u64>,
    /// The mark of an empty region: on a standby it must refuse writes, as the others do.
    pub(super) standby: StandbyMark,
    /// The only restore whose ranges stay closed, or 0 for none; `None` = all marks stay.
    pub(super) unfinished_restore: Option<u64>,
}

impl Rewrite<'_> {
    /// Checks that the regions are new, in order, within the old one, and have only this store as a member.
    pub(super) fn check(&self, view: &impl ReadView, store: StoreId, id: RegionId) -> Result<(), RecoveryError> {
        require(!self.regions.is_empty(), id, "the step names no region")?;
        let in_order = |left: &Region, right: &Region| !left.end_key.is_empty() && left.end_key <= right.start_key;
        require(self.regions.is_sorted_by(in_order), id, "the new regions overlap or are out of order")?;
        let whole = self.old.map_or(KeyRange::new(&[], &[]), Region::range);
        let epoch = self.old.map(Region::epoch).unwrap_or_default();
        for region in self.regions {
            let is_alone = matches!(region.peers[..], [it] if it.store_id == store.0 && it.role() == PeerRole::Voter);
            require(is_alone, id, "this store must be the only voter")?;
            let is_within = intersection(region.range(), whole) == Some(region.range());
            require(is_within, id, "a new range is empty or exceeds the replica's")?;
            let is_newer = region.epoch().version > epoch.version && region.epoch().conf_ver > epoch.conf_ver;
            require(is_newer && self.term > ApplyRecord::initial().applied_term, id, "the epoch or term is too low")?;
            let is_old = self.old.is_some_and(|old| old.id == region.id);
            let is_free = is_old || !RegionRecord::exists(view, region.region_id())?;
            let is_unique = self.regions.iter().filter(|other| other.id == region.id).count() == 1;
            require(region.id != 0 && is_free && is_unique, id, "a new region id is in use")?;
        }
        Ok(())
    }

    /// Writes the regions, and `records` in the same batch.
    pub(super) fn write(&self, engine: &impl Engine, log: &dyn RaftLog, records: WriteBatch) -> Result<(), StoreError> {
        let view = engine.view();
        let (mut logs, mut batch) = (LogBatch::default(), LogBatch { data: records, ..LogBatch::default() });
        let mut stored = MarksRecord::from(RegionMarks { standby: self.standby, ..RegionMarks::default() });
        if let Some(old) = self.old {
            let id = old.region_id();
            let apply = ApplyRecord::load(&view, id)?;
            stored = MarksRecord::load(&view, id)?;
            // Entries in doubt are dropped, but still count if a crash makes the next run compare the logs again.
            let apply = unapplied(log, id, &apply)?.last().map_or(apply, |last| ApplyRecord::at(last.index, last.term));
            // Without a log, new replicas must start from a snapshot.
            ApplyRecord::at(apply.applied_index, apply.applied_term).put(id, &mut logs.data);
            let (first, last) = log.bounds(id.0)?.unwrap_or_default();
            logs.ops.extend([LogOp::Remove { group: id.0, first, last }, state(id, apply.applied_term)]);
            if self.regions.iter().all(|region| region.id != old.id) {
                RegionRecord { liveness: Liveness::Tombstone, region: old.clone() }.put(&mut batch.data);
                delete_applied(id, &mut batch.data);
                batch.ops.push(LogOp::Remove { group: id.0, first: 0, last: 0 });
            }
            self.trim(old, &view, &mut batch.data)?;
        }
        let mut marks = RegionMarks::clone(&stored);
        if let Some(id) = self.unfinished_restore {
            let kept = RestoreJob::mark_ids(id);
            let ended = marks.restoring.iter().map(|mark| mark.restore).filter(|restore| !kept.contains(restore));
            marks.finished = ended.fold(marks.finished, u64::max);
            marks.restoring.retain(|mark| kept.contains(&mark.restore));
        }
        // Commits may be missing, so backups and feeds must not continue from what they have.
        marks.history = self.timestamp.map_or(marks.history, |timestamp| timestamp.max(marks.history + 1));
        let marks = stored.recovered(marks);
        for region in self.regions {
            let id = region.region_id();
            logs.ops.push(state(id, self.term));
            RegionRecord { liveness: Liveness::Normal, region: region.clone() }.put(&mut batch.data);
            if self.old.is_none_or(|old| old.id != region.id) {
                ApplyRecord::initial().put(id, &mut batch.data);
            }
            if marks != MarksRecord::default() {
                marks.put(id, &mut batch.data);
            }
        }
        log.write(&logs, true)?;
        Ok(log.write(&batch, true)?)
    }

    /// Deletes the data of `old` that lies outside the new regions.
    fn trim(&self, old: &Region, view: &impl ReadView, batch: &mut WriteBatch) -> Result<(), StoreError> {
        let mut start = &old.start_key;
        for region in self.regions {
            if *start < region.start_key {
                delete(KeyRange::new(start, &region.start_key), view, batch)?;
            }
            start = &region.end_key;
        }
        if *start == old.end_key { Ok(()) } else { delete(KeyRange::new(start, &old.end_key), view, batch) }
    }
}

/// A start takes the commit index from the applied index.
fn state(region: RegionId, term: u64) -> LogOp {
    LogOp::State { group: region.0, state: encode_hard_state(&HardState { term, ..HardState::default() }) }
}

/// Unlike `Engine::clear_range`, this is atomic with the rest of the batch.
fn delete(range: KeyRange<'_>, view: &impl ReadView, batch: &mut WriteBatch) -> Result<(), StoreError> {
    for cf in Cf::DATA {
        let mut cursor = view.cursor(cf, range)?;
        cursor.seek_to_last()?;
        if let Some(last) = cursor.key() {
            batch.delete_range(cf, range.start, &[last, &[0]].concat());
        }
    }
    Ok(())
}

//! What a store reports before a recovery, read from its disk so that it is the same whether the node runs or not.
//! The watermarks include the unapplied ends of the raft logs, because recovery applies them.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use nokv_engine::{Cf, Cursor as _, Engine, KeyRange, RaftLog, ReadView as _, WriteOp, WriteOps};
use nokv_percolator::{Holders, Key};
use nokv_placement::state::State;
use nokv_proto::accesspb::AccessTable;
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::{Fence, FencedStore, PlacementLog, StoreInspection, StoreWatermarks};
use nokv_raftstore::entry::Payload;
use nokv_raftstore::log_tail::{applied_safe_point, log_end, visit_unapplied};
use nokv_raftstore::records::Liveness;
use nokv_raftstore::recovery::Retirement;
use nokv_raftstore::{PLACEMENT_REGION, RegionExt as _, RegionId, StoreError, StoreIdent, load_regions};

use super::StoreFence;
use crate::access::{Access, now_ms};
use crate::pd_client::KeptAddresses;

/// Timestamps from here on mean "latest"; placement never hands them out.
const TIMESTAMP_MAX: u64 = i64::MAX as u64;

/// A database and its raft log.
pub type DiskParts<E> = (E, Arc<dyn RaftLog>);

/// The directory of a store.
#[derive(Clone, Debug)]
pub struct StoreDisk<E> {
    /// Its path.
    pub workdir: PathBuf,
    /// The regions with the data.
    pub data: DiskParts<E>,
    /// Placement's region, if the node can host it.
    pub placement: Option<DiskParts<E>>,
}

impl<E: Engine> StoreDisk<E> {
    /// The store's report. Blocks on the disk; for long if `with_watermarks`.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn inspect(&self, with_watermarks: bool) -> Result<StoreInspection, StoreError> {
        let engine = &self.data.0;
        let no_ident = || StoreError::Mismatch("the directory does not belong to a node".to_owned());
        let ident = StoreIdent::load(engine)?.ok_or_else(no_ident)?;
        let regions = live_regions(engine)?;
        let members: BTreeSet<u64> = regions.iter().flat_map(|it| &it.peers).map(|peer| peer.store_id).collect();
        let addresses = KeptAddresses::load(engine.clone())?.entries().into_iter();
        let others = addresses.map(|(store, address)| FencedStore { store_id: store.0, directory_id: 0, address });
        Ok(StoreInspection {
            store_id: ident.store.0,
            directory_id: ident.directory,
            fence: Some(Fence { cluster_id: ident.cluster, ..StoreFence::load(engine.clone())?.get() }),
            placement: self.placement_log()?,
            member_store_ids: members.into_iter().collect(),
            watermarks: with_watermarks.then(|| self.watermarks(&ident, &regions)).transpose()?,
            access: self.access()?,
            other_stores: others.collect(),
            workdir: self.workdir.display().to_string(),
        })
    }

    /// The fences in the unapplied end of placement's log, which take effect when placement is recovered here.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn unapplied_fences(&self) -> Result<Vec<Fence>, StoreError> {
        let mut fences = Vec::new();
        let Some((engine, log)) = &self.placement else { return Ok(fences) };
        for region in live_regions(engine)? {
            visit_unapplied(engine, log.as_ref(), region.region_id(), |payload| {
                let Payload::Write { batch, .. } = payload else { return Ok(()) };
                for op in WriteOps::new(batch) {
                    fences.extend(State::fence_written_by(&op?));
                }
                Ok(())
            })?;
        }
        Ok(fences)
    }

    fn placement_log(&self) -> Result<Option<PlacementLog>, StoreError> {
        let Some((engine, log)) = &self.placement else { return Ok(None) };
        let Some(region) = live_regions(engine)?.pop() else { return Ok(None) };
        let end = log_end(engine, log.as_ref(), PLACEMENT_REGION)?;
        let (term, last_term, last_index) = (end.term, end.last_term, end.last_index);
        Ok(Some(PlacementLog { region: Some(region), term, last_term, last_index }))
    }

    fn access(&self) -> Result<Option<AccessTable>, StoreError> {
        let unreadable = |error| StoreError::Mismatch(format!("failed to read the file \"access\": {error}"));
        Access::stored_table(&self.workdir).map_err(unreadable)
    }

    fn watermarks(&self, ident: &StoreIdent, regions: &[Region]) -> Result<StoreWatermarks, StoreError> {
        let (engine, log) = &self.data;
        let mut marks = StoreWatermarks { id: ident.store.0.max(ident.peer_floor.0), ..StoreWatermarks::default() };
        // The logs come first: what is applied meanwhile is found in the data.
        for region in regions {
            visit_unapplied(engine, log.as_ref(), region.region_id(), |payload| note_entry(&mut marks, payload))?;
        }
        let view = engine.view();
        marks.id = marks.id.max(Retirement::highest_floor(&view)?.0);
        for cf in [Cf::Write, Cf::Lock] {
            let mut cursor = view.cursor(cf, KeyRange::ALL)?;
            cursor.seek_to_first()?;
            while let (Some(key), Some(value)) = (cursor.key(), cursor.value()) {
                note_record(&mut marks, cf, key, value)?;
                cursor.next()?;
            }
        }
        for engine in self.placement.iter().map(|(engine, _)| engine).chain([engine]) {
            load_regions(engine)?.values().for_each(|record| note_ids(&mut marks, &record.region));
        }
        marks.safe_point = marks.safe_point.max(applied_safe_point(engine)?);
        marks.access = self.access()?;
        marks.clock_ms = now_ms();
        Ok(marks)
    }
}

fn live_regions(engine: &impl Engine) -> Result<Vec<Region>, StoreError> {
    let records = load_regions(engine)?.into_values();
    let live = records.filter(|record| matches!(record.liveness, Liveness::Normal | Liveness::Merging(_)));
    Ok(live.map(|record| record.region).collect())
}

fn note_ids(marks: &mut StoreWatermarks, region: &Region) {
    let own = (region.region_id() != PLACEMENT_REGION).then_some(region.id);
    marks.id = region.peers.iter().flat_map(|peer| [peer.id, peer.store_id]).chain(own).fold(marks.id, u64::max);
}

fn note_entry(marks: &mut StoreWatermarks, payload: Payload<'_>) -> Result<(), StoreError> {
    match payload {
        Payload::Write { batch, .. } => {
            for op in WriteOps::new(batch) {
                if let WriteOp::Put { cf, key, value } = op? {
                    note_record(marks, cf, key, value)?;
                }
            }
        }
        Payload::Split { regions, .. } => regions.iter().for_each(|region| note_ids(marks, region)),
        Payload::SafePoint(safe_point) => marks.safe_point = marks.safe_point.max(safe_point),
        _ => {}
    }
    Ok(())
}

fn note_record(marks: &mut StoreWatermarks, cf: Cf, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    let unreadable = |_| StoreError::Unreadable { region: RegionId(0), what: "a lock or commit record" };
    let timestamps = match cf {
        Cf::Write => vec![Key::split_ts(key).map_err(unreadable)?.1],
        Cf::Lock => {
            let holders = Holders::decode(&Bytes::copy_from_slice(value)).map_err(unreadable)?;
            holders.locks().iter().flat_map(|lock| [lock.start_ts, lock.for_update_ts, lock.min_commit_ts]).collect()
        }
        _ => return Ok(()),
    };
    let issued = timestamps.into_iter().map(|it| it.0).filter(|it| *it < TIMESTAMP_MAX);
    marks.timestamp = issued.fold(marks.timestamp, u64::max);
    Ok(())
}

#[cfg(test)]
mod tests {
    use nokv_engine::{LogBatch, LogEntry, LogOp, MemoryEngine, SharedRaftLog, WriteBatch, raft_keys};
    use nokv_percolator::Timestamp;
    use nokv_placement::state::RecoveryChange;
    use nokv_proto::metapb::{Peer, RegionEpoch};
    use nokv_proto::nokvpb::FencedStore;
    use nokv_proto::version::Version;
    use nokv_raftstore::records::INITIAL_INDEX;
    use nokv_raftstore::recovery::Stage;
    use nokv_raftstore::{PeerId, StoreId, bootstrap, entry};

    use super::*;

    fn commit(timestamp: u64) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, &Key::encode(b"k").append_ts(Timestamp(timestamp)), b"");
        batch
    }

    /// Appends a write to the log of region 4.
    fn append(log: &dyn RaftLog, batch: &WriteBatch) {
        let mut data = Vec::new();
        entry::begin_write(&mut data, RegionEpoch::default());
        data.extend(batch.as_slice());
        // An `eraftpb.Entry` that has only field 4, the data.
        let encoded = [&[0x22, u8::try_from(data.len()).unwrap()][..], &data].concat().into();
        let entries = vec![LogEntry { index: INITIAL_INDEX + 1, encoded }];
        let ops = vec![LogOp::Append { group: 4, entries, stale_last: 0 }];
        log.write(&LogBatch { ops, ..LogBatch::default() }, true).unwrap();
    }

    #[test]
    fn a_fence_is_found_in_the_unapplied_log_of_placement() {
        let engine = MemoryEngine::new();
        let log: Arc<dyn RaftLog> = Arc::new(SharedRaftLog::new(engine.clone()));
        let peers = vec![Peer { id: 70, store_id: 1, ..Peer::default() }];
        bootstrap(&engine, log.as_ref(), StoreId(1), &[Region { id: 4, peers, ..Region::default() }]).unwrap();
        let parts = (engine, log.clone());
        let disk = StoreDisk { workdir: PathBuf::new(), data: parts.clone(), placement: Some(parts) };
        assert_eq!(disk.unapplied_fences().unwrap(), []);

        let (mut state, mut batch) = (State::default(), commit(900));
        state.begin_at(Version::CURRENT, false, &mut WriteBatch::new());
        let lost = vec![FencedStore { store_id: 2, ..FencedStore::default() }];
        let fence = Fence { cluster_id: 0, number: 1, lost, surviving_store_ids: vec![1] };
        state.change_recovery(RecoveryChange::Begin(fence.clone()), &mut batch).unwrap();
        append(log.as_ref(), &batch);
        assert_eq!(disk.unapplied_fences().unwrap(), [fence]);
    }

    #[test]
    fn watermarks_cover_the_data_and_the_unapplied_log() {
        let (engine, workdir) = (MemoryEngine::new(), tempfile::tempdir().unwrap());
        let log = Arc::new(SharedRaftLog::new(engine.clone()));
        let peers =
            vec![Peer { id: 70, store_id: 1, ..Peer::default() }, Peer { id: 9, store_id: 2, ..Peer::default() }];
        bootstrap(&engine, log.as_ref(), StoreId(1), &[Region { id: 4, peers, ..Region::default() }]).unwrap();
        let disk = StoreDisk { workdir: workdir.path().into(), data: (engine.clone(), log.clone()), placement: None };
        let marks = || disk.inspect(true).unwrap().watermarks.map(|it| (it.timestamp, it.id)).unwrap();
        [500, u64::MAX].into_iter().for_each(|timestamp| engine.write(&commit(timestamp), false).unwrap());
        assert_eq!((marks(), disk.inspect(false).unwrap().member_store_ids), ((500, 70), vec![1, 2]));

        append(log.as_ref(), &commit(900));
        assert_eq!(marks(), (900, 70));

        let (retirement, mut batch) =
            (Retirement { stage: Stage::Retired, peer_floor: PeerId(800) }, WriteBatch::new());
        batch.put(Cf::Raft, &raft_keys::retirement_key(4), &retirement.encode());
        engine.write(&batch, false).unwrap();
        assert_eq!(marks(), (900, 800));
    }
}

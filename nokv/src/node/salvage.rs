//! Salvages the directory of a single node. The result is the first node of a new cluster, with one region: it has the
//! old keys, users, keyspaces and named snapshots, and default settings.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use nokv_embedded::{Affected, Finding, Salvage, SalvageReport};
use nokv_engine::{
    Cf, Cursor as _, DamagedDatabase, EmbeddedRecord, Engine as _, FileLogOptions, FileRaftLog, KeyRange, Loss,
    MemoryEngine, ReadView as _, RecoveredLog, RocksEngine, RocksOptions, SharedRaftLog, WriteBatch, raft_keys,
    salvage_raft_log,
};
use nokv_placement::state::{RECORD_CF, State};
use nokv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::RestoreJob;
use nokv_proto::version::Version;
use nokv_raftstore::marks::StandbyState;
use nokv_raftstore::records::{Liveness, RegionRecord};
use nokv_raftstore::salvage::{Gap, Replay};
use nokv_raftstore::{ClusterVersion, PLACEMENT_REGION, StoreIdent, bootstrap, load_regions, take_over};
use nokv_server::access::salvage_table;
use nokv_server::placement::region_of;
use nokv_transport::RegionId;
use prost::Message as _;

use super::consistency::RAFT_LOG_DIRECTORY;
use super::identity::FIRST_STORE;
use super::{layout, placement_host};
use crate::stopped_node::{is_at_rest, note_rest};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// First bytes of placement's records: the timestamp bound, the safe point, and those that are copied (the safe point,
/// named snapshots, clients' values, keyspaces).
const TIMESTAMP_BOUND: u8 = 0x03;
const SAFE_POINT: u8 = 0x06;
const KEYSPACE: u8 = 0x0b;
const COPIED: [u8; 4] = [SAFE_POINT, 0x08, 0x0a, KEYSPACE];
/// The log backup task is among the clients' values. It is not copied: the new cluster has no backup to continue.
const LOG_BACKUP: &[u8] = b"\x0a\0log_backup/";

const PLACEMENT_LOST: &str = "named snapshots, keyspaces and the latest changes of users may be missing or stale";
const KEYSPACES_LOST: &str = "the names of keyspaces are lost; their keys are in disabled keyspaces named salvaged-ID";
/// Most keyspaces that are made of keys. The highest ids count, since a new one follows them.
const SALVAGED_KEYSPACES_MAX: usize = 1_000;
const STANDBY_INCOMPLETE: &str = "the standby is incomplete; copy it again with `nokv replication start --overwrite`, \
                                  or make it writable with `nokv replication stop`";
const RESTORE_UNFINISHED: &str = "its restore had not finished, so its keys were dropped; restore it again";
const USERS_LOST: &str = "all users, roles and tokens are lost; access control is enabled, and only the node's own \
                          certificate has permissions";

/// What is known of the new node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SalvagedNode {
    pub(crate) store: u64,
    pub(crate) has_access_control: bool,
}

/// Salvages an embedded directory or a node's.
pub(crate) fn salvage(from: &Path, to: &Path) -> Result<(SalvageReport, Option<SalvagedNode>)> {
    let mut salvage = Salvage::begin(from, to)?;
    let node = if salvage.is_of_node {
        Some(salvage_node(from, &mut salvage)?)
    } else {
        salvage.repair(EmbeddedRecord::default())?;
        None
    };
    Ok((salvage.finish()?, node))
}

fn salvage_node(from: &Path, salvage: &mut Salvage) -> Result<SalvagedNode> {
    let old = load_regions(&salvage.records)?;
    let is_shared = |record: &RegionRecord| record.region.peers.len() > 1 && record.liveness == Liveness::Normal;
    let (placement, is_placement_whole) = read_placement(from, salvage)?;
    let state = State::load(&placement.view()).ok();
    if old.values().any(is_shared) || state.as_ref().is_some_and(|state| state.stores_up().count() > 1) {
        return Err("this store is not the only one of its cluster, and its log may have uncommitted writes; replace \
                    the store, or save its keys with `nokv db export`"
            .into());
    }
    let mut replay = Replay::new(&salvage.records)?;
    replay_raft_log(from, &mut replay, salvage)?;
    for mark in replay.restoring() {
        let families = restored_families(state.as_ref().map(State::restore), mark.restore);
        salvage.drop_range_of(&families, mark.range(), RESTORE_UNFINISHED)?;
    }
    let number = |kind| Some(u64::from_be_bytes(placement.get(RECORD_CF, &[kind]).ok()??.as_ref().try_into().ok()?));
    let (bound_ms, safe_point) = (number(TIMESTAMP_BOUND).unwrap_or(0), number(SAFE_POINT).unwrap_or(0));
    let safe_point = records(&salvage.records, Cf::Raft, raft_keys::safe_point_range())?
        .values()
        .filter_map(|record| Some(u64::from_le_bytes(*record.last_chunk()?)))
        .fold(safe_point, u64::max);
    let record = salvage.repair(EmbeddedRecord { serves: false, bound_ms, safe_point })?;

    let store = StoreIdent::load(&salvage.records)?.map_or(FIRST_STORE, |ident| ident.store);
    let ident = StoreIdent { cluster: rand::random_range(1..1 << 53), ..StoreIdent::new(store, rand::random()) };
    let encodes_raw_v2 = old.values().all(|record| record.region.encodes_raw_v2);
    let (region, directory) = (Region { encodes_raw_v2, ..layout::whole_region(store, &[]) }, salvage.directory());
    let mut batch = WriteBatch::new();
    write_marks(RegionId(region.id), &replay, state.as_ref(), &mut batch, salvage)?;
    let log = RecoveredLog::read(directory.join(RAFT_LOG_DIRECTORY))?;
    take_over(
        &FileRaftLog::resume(log, &FileLogOptions::default(), salvage.engine.clone())?,
        &ident,
        &[region],
        &record,
    )?;

    // Its records may need this version, so older nodes must not get them in a snapshot.
    let versions =
        ClusterVersion::stored(&salvage.records).into_iter().chain(state.as_ref().map(State::cluster_version));
    ClusterVersion::default().raise(&salvage.engine, versions.max().unwrap_or(Version::BASE))?;
    for kind in COPIED {
        let copied = records(&placement, RECORD_CF, KeyRange::new(&[kind], &[kind + 1]))?;
        copied
            .iter()
            .filter(|(key, _)| !key.starts_with(LOG_BACKUP))
            .for_each(|(key, value)| batch.put(RECORD_CF, key, value));
    }
    if !is_placement_whole {
        reserve_keyspaces(salvage, &placement, &mut batch)?;
    }
    let has_lost_keys = salvage.report.findings.iter().any(|it| !matches!(it.affected, Affected::Metadata(_)));
    state.clone().unwrap_or_default().salvage_history(ident.cluster, rand::random(), has_lost_keys, &mut batch);
    let of_placement = state.filter(|_| is_placement_whole).map(|state| state.access().as_ref().clone());
    let table = salvage_table((from, &directory), of_placement, &mut batch)?;
    if table.is_none() {
        salvage.report.findings.push(Finding::new(Affected::Metadata(USERS_LOST), "no copy of them is intact"));
    }
    let engine = RocksEngine::open_nested(directory.join(placement_host::DIRECTORY), &RocksOptions::default())?;
    bootstrap(&engine, &SharedRaftLog::new(engine.clone()), store, &[region_of(&[store].into())])?;
    engine.write(&batch, true)?;
    engine.close()?;
    note_rest(&directory)?;
    Ok(SalvagedNode { store: store.0, has_access_control: table.is_none_or(|table| table.enabled) })
}

/// The column families to which the restore with this id in its marks writes; all, if placement has lost that job.
fn restored_families(last: Option<&RestoreJob>, mark_id: u64) -> Vec<Cf> {
    let job = last.filter(|job| RestoreJob::mark_ids(job.id).contains(&mark_id));
    let Some(job) = job else { return Cf::DATA.to_vec() };
    let is_restored = |cf: &Cf| {
        job.mappings.iter().any(|mapping| match cf {
            Cf::Raw => mapping.raw,
            Cf::RawV2 => mapping.raw_v2,
            _ => mapping.txn,
        })
    };
    Cf::DATA.into_iter().filter(is_restored).collect()
}

/// Adds a record for each keyspace that has keys and none, so that no new keyspace gets its id.
fn reserve_keyspaces(salvage: &mut Salvage, placement: &MemoryEngine, batch: &mut WriteBatch) -> Result<()> {
    let key_of = |id: u32| [&[KEYSPACE][..], &id.to_be_bytes()].concat();
    let (view, mut ids) = (salvage.engine.view(), BTreeSet::new());
    for (cf, mode) in [(Cf::Write, b'x'), (Cf::Lock, b'x'), (Cf::RawV2, b'r')] {
        // From the tab on, keys are taken for plain text that begins with the same letter.
        let (start, end) = ([mode, 0, 0, 1], [mode, b'\t']);
        let mut cursor = view.cursor(cf, KeyRange::new(&start, &end))?;
        cursor.seek_to_first()?;
        while let Some(&[_, high, middle, low, ..]) = cursor.key() {
            let id = u32::from_be_bytes([0, high, middle, low]);
            if placement.get(RECORD_CF, &key_of(id))?.is_none() {
                ids.insert(id);
            }
            cursor.seek(&(u32::from_be_bytes([mode, high, middle, low]) + 1).to_be_bytes())?;
        }
    }
    for &id in ids.iter().rev().take(SALVAGED_KEYSPACES_MAX) {
        let (name, state) = (format!("salvaged-{id}"), KeyspaceState::Disabled.into());
        batch.put(
            RECORD_CF,
            &key_of(id),
            &KeyspaceMeta { id: Some(id), name, state, ..KeyspaceMeta::default() }.encode_to_vec(),
        );
    }
    if !ids.is_empty() {
        salvage
            .report
            .findings
            .push(Finding::new(Affected::Metadata(KEYSPACES_LOST), "placement/ has no record of them"));
    }
    Ok(())
}

/// Writes the marks of the new region, and adds the record of replication that fits them to `of_placement`.
fn write_marks(
    region: RegionId,
    replay: &Replay,
    state: Option<&State>,
    of_placement: &mut WriteBatch,
    salvage: &mut Salvage,
) -> Result<()> {
    // A standby has parts of transactions above its resolved timestamp, so it stays closed to clients.
    let role = if let Some(epoch) = state.and_then(|state| state.salvage_standby(of_placement)) {
        salvage.report.findings.push(Finding::new(Affected::Metadata(STANDBY_INCOMPLETE), "the node was a standby"));
        Some((StandbyState::Standby, epoch))
    } else {
        if replay.has_standby_mark() {
            let cause =
                "the node was a standby, but placement/ does not say so; its last transactions may be incomplete";
            salvage.report.findings.push(Finding::new(Affected::LatestWrites, cause));
        }
        replay.was_copied().then(|| (StandbyState::Open, State::salvage_former_standby(of_placement)))
    };
    let mut batch = WriteBatch::new();
    replay.put_marks(region, role, &mut batch);
    Ok(salvage.engine.write(&batch, true)?)
}

/// Applies the writes that are only in the raft log.
fn replay_raft_log(from: &Path, replay: &mut Replay, salvage: &mut Salvage) -> Result<()> {
    let findings = &mut salvage.report.findings;
    let lacks_writes = |finding: &Finding| matches!(finding.affected, Affected::AnyKey | Affected::LatestWrites);
    let directory = from.join(RAFT_LOG_DIRECTORY);
    let is_whole = is_at_rest(from) && !findings.iter().any(lacks_writes);
    let lacks_records = |finding: &Finding| matches!(finding.affected, Affected::Metadata(it) if it != PLACEMENT_LOST);
    if is_whole && findings.iter().any(lacks_records) {
        // Without the applied indexes, a replay would only repeat old writes.
        return Ok(());
    }
    match RecoveredLog::read(&directory) {
        Ok(log) if log.exists() => {}
        _ if is_whole => {}
        Ok(_) => findings.push(Finding::new(Affected::LatestWrites, format!("{} is missing", directory.display()))),
        Err(nokv_engine::Error::CorruptFile(cause) | nokv_engine::Error::Open { reason: cause, .. }) => {
            findings.push(Finding::new(Affected::LatestWrites, format!("the Raft log is damaged: {cause}")));
        }
        Err(error) => return Err(error.into()),
    }
    let entries = salvage_raft_log(&directory, |region, index| replay.lacks(region, index))?;
    for Gap { region, first, last } in replay.apply(&entries, &salvage.engine)? {
        let cause = format!("entries {first} to {last} of the Raft log of region {region} are missing");
        findings.push(Finding::new(Affected::AnyKey, cause));
    }
    Ok(())
}

/// What is left of placement's database with its log applied, and whether that is all of it.
fn read_placement(from: &Path, salvage: &mut Salvage) -> Result<(MemoryEngine, bool)> {
    let (directory, engine) = (from.join(placement_host::DIRECTORY), MemoryEngine::new());
    if !directory.exists() {
        let cause = "placement/ is missing, or this node has never hosted placement";
        salvage.report.findings.push(Finding::new(Affected::Metadata(PLACEMENT_LOST), cause));
        return Ok((engine, false));
    }
    let mut damaged = DamagedDatabase::open(&directory, true, &salvage.directory().with_file_name("placement"))?;
    [RECORD_CF, Cf::Raft].into_iter().try_for_each(|cf| Salvage::copy(&mut damaged, cf, &engine))?;
    let log = [&[0x05][..], &PLACEMENT_REGION.0.to_be_bytes()].concat();
    let entries = records(&engine, Cf::Raft, KeyRange::new(&log, &[0x06]))?.into_iter();
    let entries =
        entries.filter_map(|(key, entry)| Some(((PLACEMENT_REGION.0, u64::from_be_bytes(*key.last_chunk()?)), entry)));
    Replay::new(&engine)?.apply(&entries.collect(), &engine)?;
    for loss in damaged.losses() {
        if let Loss::Manifest(cause) | Loss::Log(cause) | Loss::Range { cause, .. } = loss {
            salvage
                .report
                .findings
                .push(Finding::new(Affected::Metadata(PLACEMENT_LOST), format!("placement/: {cause}")));
        }
    }
    Ok((engine, damaged.losses().is_empty()))
}

fn records(engine: &MemoryEngine, cf: Cf, range: KeyRange<'_>) -> Result<BTreeMap<Vec<u8>, Bytes>> {
    let (view, mut found) = (engine.view(), BTreeMap::new());
    let mut cursor = view.cursor(cf, range)?;
    cursor.seek_to_first()?;
    while let Some((key, value)) = cursor.item() {
        found.insert(key.to_vec(), Bytes::copy_from_slice(value));
        cursor.next()?;
    }
    Ok(found)
}

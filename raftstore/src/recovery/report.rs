//! The report of a store's replicas, read from its disk. That of a retired replica is exact, since the retirement is
//! written only when the replica has come to rest; that of an active one may be out of date at once.

use nokv_engine::{Engine, RaftLog, ReadView};
use nokv_proto::nokvpb::replica_report::State;
use nokv_proto::nokvpb::{PendingMerge, ReplicaReport, RetirementReport, StoreReport};
use nokv_transport::{RegionId, StoreId};
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType};

use super::doubt::is_settled;
use super::{Retirement, Stage};
use crate::bootstrap::regions_in;
use crate::entry::Payload;
use crate::records::{ApplyRecord, Liveness, RegionRecord, decode_hard_state};
use crate::{RegionExt as _, StoreError, StoreIdent};

pub(super) fn ident(engine: &impl Engine) -> Result<StoreIdent, StoreError> {
    StoreIdent::load(engine)?.ok_or_else(|| StoreError::Mismatch("the data directory is not initialized".to_owned()))
}

pub(super) fn read(engine: &impl Engine, log: &dyn RaftLog) -> Result<StoreReport, StoreError> {
    let (ident, view) = (ident(engine)?, engine.view());
    let retirements = Retirement::load_all(&view)?;
    let of = |(id, record)| replica(&view, log, ident.store, record, retirements.get(&id));
    let replicas = regions_in(&view)?.into_iter().map(of).collect::<Result<_, _>>()?;
    let retirements =
        retirements.iter().map(|(id, it)| RetirementReport { region_id: id.0, peer_floor: it.peer_floor.0 }).collect();
    Ok(StoreReport { store_id: ident.store.0, peer_floor: ident.peer_floor.0, replicas, retirements, claim: 0 })
}

fn replica(
    view: &impl ReadView,
    log: &dyn RaftLog,
    store: StoreId,
    RegionRecord { liveness, region }: RegionRecord,
    retirement: Option<&Retirement>,
) -> Result<ReplicaReport, StoreError> {
    let (id, peer_id) = (region.region_id(), region.peer_on(store).map_or(0, |peer| peer.id));
    let is_recovered = region.peers.len() == 1 && retirement.is_some_and(|it| it.stage == Stage::Survivor);
    let mut report = ReplicaReport { region: Some(region.clone()), peer_id, ..ReplicaReport::default() };
    let apply = match &liveness {
        Liveness::Tombstone | Liveness::Removing => {
            return Ok(ReplicaReport { state: State::Removed.into(), ..report });
        }
        Liveness::Merged(_) => return Ok(ReplicaReport { state: State::Merged.into(), ..report }),
        Liveness::Applying(arrival) => arrival.apply,
        Liveness::Normal | Liveness::Merging(_) => ApplyRecord::load(view, id)?,
    };
    if let Liveness::Merging(prepared) = liveness {
        report.merge_target = Some(prepared.target);
    }
    report.term = log.state(id.0)?.and_then(|state| decode_hard_state(&state)).map_or(0, |state| state.term);
    report.applied_index = apply.applied_index;
    let tail = match retirement.filter(|retirement| retirement.bars(peer_id)) {
        Some(retirement) => {
            report.set_state(if retirement.stage == Stage::Released { State::Released } else { State::Retired });
            let tail = unapplied(log, id, &apply)?;
            note_merges(&tail, &mut report);
            if let Some(last) = tail.last()
                && is_settled((view, log), store, &region, &tail)?
            {
                report.applied_index = last.index;
            }
            tail
        }
        None => {
            report.is_recovered = is_recovered;
            let last = last_index(log, id)?;
            // The log of an active replica may be compacted or overwritten meanwhile.
            read_entries(log, id, last.max(apply.applied_index + 1), last).unwrap_or_default()
        }
    };
    (report.last_term, report.last_index) =
        tail.last().map_or((apply.applied_term, apply.applied_index), |entry| (entry.term, entry.index));
    report.term = report.term.max(report.last_term);
    Ok(report)
}

fn note_merges(entries: &[Entry], report: &mut ReplicaReport) {
    for entry in entries.iter().filter(|entry| entry.get_entry_type() == EntryType::EntryNormal) {
        match Payload::decode(&entry.data) {
            Some(Payload::CommitMerge { source, .. }) => report.pending_merges.push(PendingMerge {
                source_id: source.region.id,
                source_version: source.region.epoch().version,
                prepare_index: source.commit,
            }),
            Some(Payload::RollbackMerge { commit }) => report.pending_rollbacks.push(commit),
            _ => {}
        }
    }
}

pub(super) fn last_index(log: &dyn RaftLog, region: RegionId) -> Result<u64, StoreError> {
    Ok(log.bounds(region.0)?.map_or(0, |(_, last)| last))
}

/// The entries after the applied index, committed or not.
pub(crate) fn unapplied(log: &dyn RaftLog, region: RegionId, apply: &ApplyRecord) -> Result<Vec<Entry>, StoreError> {
    read_entries(log, region, apply.applied_index + 1, last_index(log, region)?)
}

/// The entries `first..=last`.
fn read_entries(log: &dyn RaftLog, region: RegionId, first: u64, last: u64) -> Result<Vec<Entry>, StoreError> {
    if first > last {
        return Ok(Vec::new());
    }
    let unreadable = |_| StoreError::Unreadable { region, what: "a log entry" };
    let entries = log.entries(region.0, first, last + 1, u64::MAX)?;
    entries.iter().map(|entry| Entry::parse_from_carllerche_bytes(&entry.encoded).map_err(unreadable)).collect()
}

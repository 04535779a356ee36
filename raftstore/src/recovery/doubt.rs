//! Splits and merges that are *in doubt*: nothing on this store shows that they were committed.
//!
//! A recovery applies a log only up to the first of them. It compares replicas by version, and a version that no
//! majority has reached could outrank a region with newer data. The rest of the log has no acknowledged write: if the
//! entry was committed, later writes were refused for their epoch, and otherwise they were not committed either.

use nokv_engine::failpoint::{self, RECOVER_APPLIES_DOUBTFUL};
use nokv_engine::{LogEntry, LogOp, RaftLog, ReadView};
use nokv_proto::metapb::Region;
use nokv_transport::StoreId;
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType};

use super::report::{last_index, unapplied};
use super::{Retirement, Stage};
use crate::entry::Payload;
use crate::merge::{Source, union, why_not};
use crate::records::{ApplyRecord, Liveness, RegionRecord};
use crate::{RegionExt as _, StoreError};

/// The highest version that the entries of a log show its region to have reached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reached(u64);

impl Reached {
    /// A leader proposes only under the version that it has applied.
    pub(crate) fn by(entries: &[Entry], log: &dyn RaftLog) -> Result<Self, StoreError> {
        let mut version = 0;
        for payload in entries.iter().filter_map(payload) {
            if let Payload::Write { epoch, .. }
            | Payload::Split { epoch, .. }
            | Payload::PrepareMerge { epoch, .. }
            | Payload::CommitMerge { epoch, .. } = &payload
            {
                version = version.max(epoch.version);
            }
            let Payload::Split { regions, .. } = payload else { continue };
            for new in regions.iter().skip(1) {
                // The split was applied here, and a crash has undone that.
                if log.bounds(new.id)?.is_some() {
                    version = version.max(new.epoch().version);
                }
            }
        }
        Ok(Self(version))
    }

    /// True if `entry`, as the next one of `region`, would raise its version beyond this. The rollback of a merge is
    /// never in doubt: it is proposed when the merge has become impossible, so no other change can come first.
    pub(crate) fn doubts(self, region: &Region, entry: &Entry) -> bool {
        let now = region.epoch();
        let takes_effect = |payload| match payload {
            Payload::Split { epoch, .. } => epoch == now,
            Payload::PrepareMerge { epoch, target, .. } => epoch == now && why_not(region, &target).is_none(),
            Payload::CommitMerge { epoch, source } => epoch == now && union(&source.region, region).is_some(),
            _ => false,
        };
        now.version >= self.0 && payload(entry).is_some_and(takes_effect) && !failpoint::is_on(RECOVER_APPLIES_DOUBTFUL)
    }
}

/// True if `ApplyLog` has nothing left to do with `tail`, the unapplied entries of a retired replica.
pub(super) fn is_settled(
    (view, log): (&impl ReadView, &dyn RaftLog),
    store: StoreId,
    region: &Region,
    tail: &[Entry],
) -> Result<bool, StoreError> {
    let Some(next) = tail.first() else { return Ok(true) };
    Ok(Reached::by(tail, log)?.doubts(region, next) && lagging_source((view, log), store, tail)?.is_none())
}

/// The first source among the merges of `tail` that has a [`completion`].
pub(super) fn lagging_source(
    disk: (&impl ReadView, &dyn RaftLog),
    store: StoreId,
    tail: &[Entry],
) -> Result<Option<Source>, StoreError> {
    for payload in tail.iter().filter_map(payload) {
        if let Payload::CommitMerge { source, .. } = payload
            && completion(disk, store, &source)?.is_some()
        {
            return Ok(Some(source));
        }
    }
    Ok(None)
}

/// The entries that a merge carries are committed even if the merge is not, and no other living log need have them.
/// If the retired source has yet to apply them, this appends those that its log lacks, which may be none.
pub(super) fn completion(
    (view, log): (&impl ReadView, &dyn RaftLog),
    store: StoreId,
    source: &Source,
) -> Result<Option<LogOp>, StoreError> {
    let id = source.region.region_id();
    let Some(retirement) = Retirement::load(view, id)?.filter(|it| it.stage == Stage::Retired) else { return Ok(None) };
    if !RegionRecord::exists(view, id)? {
        return Ok(None);
    }
    let RegionRecord { liveness, region } = RegionRecord::load(view, id)?;
    let is_retired = region.peer_on(store).is_some_and(|peer| retirement.bars(peer.id));
    let has_data = matches!(liveness, Liveness::Normal | Liveness::Merging(_));
    if !is_retired || !has_data || region.epoch().version >= source.region.epoch().version {
        return Ok(None);
    }
    let apply = ApplyRecord::load(view, id)?;
    let own = unapplied(log, id, &apply)?;
    let has = |index: u64, term: u64| {
        index <= apply.applied_index || own.binary_search_by_key(&(index, term), |it| (it.index, it.term)).is_ok()
    };
    let before = source.commit.saturating_sub(source.entries.len() as u64);
    if apply.applied_index >= source.commit || !has(before, source.before_term) {
        return Ok(None);
    }
    let encode = |entry: &Entry| match entry.write_to_bytes() {
        Ok(encoded) => Ok(LogEntry { index: entry.index, encoded: encoded.into() }),
        Err(error) => Err(StoreError::Raft { region: id, reason: error.to_string() }),
    };
    let missing = source.entries.iter().skip_while(|entry| has(entry.index, entry.term));
    let (entries, stale_last) = (missing.map(encode).collect::<Result<Vec<_>, _>>()?, last_index(log, id)?);
    Ok(Some(LogOp::Append { group: id.0, entries, stale_last }))
}

fn payload(entry: &Entry) -> Option<Payload<'_>> {
    (entry.get_entry_type() == EntryType::EntryNormal).then(|| Payload::decode(&entry.data))?
}

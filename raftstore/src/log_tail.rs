//! Reads the end of a region's raft log from disk, without its peer: on a stopped store, or beside a running one.
//! Nothing is changed.

use nokv_engine::{Engine, RaftLog};
use nokv_transport::RegionId;
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType};

use crate::entry::Payload;
use crate::records::{ApplyRecord, decode_hard_state};
use crate::{SafePoint, StoreError};

/// Bytes of entries that are read at once.
const READ_BYTES: u64 = 4 << 20;

/// Where a replica's log ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogEnd {
    /// The replica's current term.
    pub term: u64,
    /// Term of the last entry.
    pub last_term: u64,
    /// Index of the last entry.
    pub last_index: u64,
}

fn decode(region: RegionId, bytes: &[u8]) -> Result<Entry, StoreError> {
    Entry::parse_from_bytes(bytes).map_err(|_| StoreError::Unreadable { region, what: "a log entry" })
}

/// The end of the log of `region`.
///
/// # Errors
/// A record cannot be read.
pub fn log_end(engine: &impl Engine, log: &dyn RaftLog, region: RegionId) -> Result<LogEnd, StoreError> {
    let applied = ApplyRecord::load(&engine.view(), region)?;
    let term = log.state(region.0)?.and_then(|state| decode_hard_state(&state)).map_or(0, |state| state.term);
    let mut end = LogEnd { term, last_term: applied.applied_term, last_index: applied.applied_index };
    if let Some((_, last)) = log.bounds(region.0)?.filter(|(_, last)| *last > end.last_index) {
        for entry in log.entries(region.0, last, last + 1, READ_BYTES)? {
            (end.last_term, end.last_index) = (decode(region, &entry.encoded)?.term, last);
        }
    }
    Ok(end)
}

/// Calls `visit` with each normal entry of `region` that is not applied to `engine`, committed or not.
///
/// # Errors
/// A record cannot be read, or `visit` fails. On a running store, the log may have been compacted meanwhile.
pub fn visit_unapplied(
    engine: &impl Engine,
    log: &dyn RaftLog,
    region: RegionId,
    mut visit: impl FnMut(Payload<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let Some((first, last)) = log.bounds(region.0)? else { return Ok(()) };
    let mut next = first.max(ApplyRecord::load(&engine.view(), region)?.applied_index + 1);
    while next <= last {
        for read in log.entries(region.0, next, last + 1, READ_BYTES)? {
            next = read.index + 1;
            let entry = decode(region, &read.encoded)?;
            if entry.get_entry_type() == EntryType::EntryNormal {
                visit(Payload::decode(&entry.data).ok_or(StoreError::Unreadable { region, what: "a log entry" })?)?;
            }
        }
    }
    Ok(())
}

/// The highest safe point that is applied to `engine`.
///
/// # Errors
/// A record cannot be read.
pub fn applied_safe_point(engine: &impl Engine) -> Result<u64, StoreError> {
    Ok(SafePoint::load(&engine.view())?.get())
}

//! What a region records about changes that leave no versions: its history number, the ranges being restored, and its
//! standby mark.
//!
//! All are in raft record `15`, written in the batch of the entry that changes them. That write takes the applied
//! index to disk with it, so a replay after a crash never applies such an entry twice. Splits copy the record, merges
//! combine two, and snapshots carry it in their head.
//!
//! `instruction.rs` has the entries that change it, `standby.rs` the standby mark, `table.rs` its copy in memory.
//! `record.rs` adds the history numbers of key ranges, which `model_tests.rs` compares with a model.
//! It also holds the timestamps from which ranges can be read: `floors.rs`, and their model in `floor_tests.rs`.

#[cfg(test)]
mod floor_tests;
mod floors;
mod instruction;
#[cfg(test)]
mod model_tests;
mod record;
mod standby;
mod table;

use bytes::{Buf, BufMut, Bytes};
use nokv_engine::{Cf, KeyRange, ReadView, raft_keys};
use nokv_transport::RegionId;

pub use self::instruction::{Instruction, Step};
#[doc(hidden)]
pub use self::record::{MarksRecord, Span, Stage};
pub use self::standby::{StandbyMark, StandbyState};
pub(crate) use self::table::MarksTable;
use crate::{RegionError, StoreError};

const FORMAT: u8 = 1;
/// The same with a standby mark after the format byte.
const FORMAT_WITH_STANDBY: u8 = 2;

/// A range of encoded keys that is being restored. Clients and garbage collection must stay out of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreMark {
    /// The id of the restore.
    pub restore: u64,
    /// First key.
    pub start: Bytes,
    /// First key after the range; empty = unbounded.
    pub end: Bytes,
}

/// The history number, restore marks and standby mark of a region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionMarks {
    /// Rises with every range deletion and restore. For any one key it never falls.
    pub history: u64,
    /// The highest id of a restore that has finished here. Delayed requests of that restore are refused.
    pub finished: u64,
    /// In key order, without overlap. After a split they may extend beyond the region, where they mean nothing.
    pub restoring: Vec<RestoreMark>,
    /// Its part in replication between clusters.
    pub standby: StandbyMark,
}

impl RestoreMark {
    /// The marked range.
    pub fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.start, &self.end)
    }

    fn within(&self, range: KeyRange<'_>) -> Option<Self> {
        let KeyRange { start, end } = intersection(self.range(), range)?;
        Some(Self { restore: self.restore, start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) })
    }
}

impl RegionMarks {
    /// The record of `region` in `view`; the default if there is none.
    ///
    /// # Errors
    /// The engine fails, or the record is corrupt.
    pub fn load(view: &impl ReadView, region: RegionId) -> Result<Self, StoreError> {
        let Some(record) = view.get(Cf::Raft, &raft_keys::marks_key(region.0))? else { return Ok(Self::default()) };
        Self::decode(&record).ok_or(StoreError::Unreadable { region, what: "its history number" })
    }

    /// Checks that no part of `range` is being restored.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`].
    pub fn check_open(&self, range: KeyRange<'_>) -> Result<(), RegionError> {
        let is_marked = self.restoring.iter().any(|mark| intersection(mark.range(), range).is_some());
        if is_marked { Err(being_restored()) } else { Ok(()) }
    }

    /// Checks that `key` is not being restored.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`].
    pub fn check_key_open(&self, key: &[u8]) -> Result<(), RegionError> {
        if self.restoring.iter().any(|mark| mark.range().contains(key)) { Err(being_restored()) } else { Ok(()) }
    }

    /// True if all of `range` is marked by `restore`.
    pub fn covers(&self, restore: u64, range: KeyRange<'_>) -> bool {
        self.restoring.iter().any(|mark| mark.restore == restore && intersection(mark.range(), range) == Some(range))
    }

    /// The parts of `range` that are not being restored, in key order.
    #[doc(hidden)]
    pub fn open_parts<'a>(&'a self, range: KeyRange<'a>) -> Vec<KeyRange<'a>> {
        self.restoring.iter().fold(vec![range], |parts, mark| {
            let cut = |part| outside(mark.range()).map(|side| intersection(part, side?));
            parts.into_iter().flat_map(cut).flatten().collect()
        })
    }

    /// Replaces the marks within `range` by one of `restore`, or by none.
    fn set(&mut self, range: KeyRange<'_>, restore: Option<u64>) {
        let (start, end) = (Bytes::copy_from_slice(range.start), Bytes::copy_from_slice(range.end));
        let outside = outside(range).into_iter().flatten().flat_map(|side| self.within(side));
        self.restoring = joined(outside.chain(restore.map(|restore| RestoreMark { restore, start, end })));
    }

    pub(crate) fn within<'a>(&'a self, range: KeyRange<'a>) -> impl Iterator<Item = RestoreMark> + 'a {
        self.restoring.iter().filter_map(move |mark| mark.within(range))
    }

    /// The record of the region that results from merging two, each given with its range.
    pub(crate) fn merged((one, of_one): (&Self, KeyRange<'_>), (other, of_other): (&Self, KeyRange<'_>)) -> Self {
        Self {
            history: one.history.max(other.history),
            finished: one.finished.max(other.finished),
            restoring: joined(one.within(of_one).chain(other.within(of_other))),
            standby: one.standby.merged(other.standby),
        }
    }

    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        if self.standby != StandbyMark::default() {
            out = vec![FORMAT_WITH_STANDBY];
            self.standby.encode(&mut out);
        }
        out.put_u64_le(self.history);
        out.put_u64_le(self.finished);
        for mark in &self.restoring {
            out.put_u64_le(mark.restore);
            put_part(&mut out, &mark.start);
            put_part(&mut out, &mark.end);
        }
        out
    }

    /// Reads the stored form; `None` if it is corrupt or of a later release.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (_, mut bytes) = record::split_spans(record::split_floors(bytes)?.1)?;
        let standby = match bytes.try_get_u8().ok()? {
            FORMAT => StandbyMark::default(),
            FORMAT_WITH_STANDBY => StandbyMark::decode(&mut bytes).filter(|mark| mark.epoch != 0)?,
            _ => return None,
        };
        let (history, finished) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let mut restoring = Vec::new();
        while !bytes.is_empty() {
            let restore = bytes.try_get_u64_le().ok()?;
            let (start, end) = (get_part(&mut bytes)?, get_part(&mut bytes)?);
            restoring.push(RestoreMark {
                restore,
                start: Bytes::copy_from_slice(start),
                end: Bytes::copy_from_slice(end),
            });
        }
        Some(Self { history, finished, restoring, standby })
    }
}

/// The keys that lie in both ranges, if there are any.
pub fn intersection<'a>(one: KeyRange<'a>, other: KeyRange<'a>) -> Option<KeyRange<'a>> {
    let start = one.start.max(other.start);
    let end = [one.end, other.end].into_iter().filter(|end| !end.is_empty()).min().unwrap_or_default();
    (end.is_empty() || start < end).then_some(KeyRange::new(start, end))
}

/// The keys before `range`, and those after it.
fn outside(range: KeyRange<'_>) -> [Option<KeyRange<'_>>; 2] {
    let before = (!range.start.is_empty()).then_some(KeyRange::new(&[], range.start));
    [before, (!range.end.is_empty()).then_some(KeyRange::new(range.end, &[]))]
}

/// Sorts marks, and joins adjacent ones of the same restore.
fn joined(marks: impl Iterator<Item = RestoreMark>) -> Vec<RestoreMark> {
    let mut marks: Vec<_> = marks.collect();
    marks.sort_by(|one, other| one.start.cmp(&other.start));
    marks.dedup_by(|next, last| {
        let is_adjacent = next.restore == last.restore && next.start == last.end;
        if is_adjacent {
            last.end = next.end.clone();
        }
        is_adjacent
    });
    marks
}

fn being_restored() -> RegionError {
    let reason = "the key range is being restored; see `nokv restore --status`".to_owned();
    RegionError::ServerIsBusy { reason, backoff_ms: 200 }
}

pub(crate) fn put_part(out: &mut Vec<u8>, part: &[u8]) {
    out.put_u32_le(u32::try_from(part.len()).expect("keys are bounded far below 4 GiB"));
    out.put_slice(part);
}

pub(crate) fn get_part<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u32_le().ok()?;
    bytes.split_off(..length as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange<'static> {
        KeyRange::new(start.as_bytes(), end.as_bytes())
    }

    #[test]
    fn marks_are_joined_and_cut() {
        let mut marks = RegionMarks::default();
        marks.set(range("", "c"), Some(7));
        marks.set(range("c", ""), Some(7));
        assert!(marks.covers(7, KeyRange::ALL) && !marks.covers(8, range("a", "b")));
        marks.set(range("d", "f"), None);
        assert!(marks.check_open(range("d", "f")).is_ok() && marks.check_open(range("d", "g")).is_err());
        assert!(marks.check_key_open(b"d").is_ok() && marks.check_key_open(b"f").is_err());
        assert!(marks.covers(7, range("f", "")) && !marks.covers(7, range("a", "e")));
        assert_eq!(RegionMarks::decode(&marks.encode()), Some(marks.clone()));
        assert_eq!(RegionMarks::decode(&marks.encode()[..20]), None);
    }

    #[test]
    fn a_merge_keeps_the_standby_mark_of_the_higher_epoch() {
        let marks = |epoch, state, opened_at, copied_at| RegionMarks {
            standby: StandbyMark { epoch, state, opened_at, copied_at, ..StandbyMark::default() }.skip(&[(60, 70)]),
            ..RegionMarks::default()
        };
        let (closed, opened) = (marks(2, StandbyState::Standby, 0, 30), marks(3, StandbyState::Open, 50, 0));
        for (one, other) in [(&closed, &opened), (&opened, &closed)] {
            let merged = RegionMarks::merged((one, range("", "m")), (other, range("m", "")));
            assert_eq!(merged, marks(3, StandbyState::Open, 50, 30));
        }
        let number = |number: u64| number.to_le_bytes().to_vec();
        assert_eq!(closed.encode(), [vec![2, 2], [2, 0, 30, 60, 70].map(number).concat(), vec![0; 64]].concat());
        assert_eq!(RegionMarks::decode(&closed.encode()), Some(closed));
    }

    #[test]
    fn a_merge_drops_marks_that_a_region_inherited_beyond_its_range() {
        let mut left = RegionMarks { history: 3, ..RegionMarks::default() };
        left.set(KeyRange::ALL, Some(7));
        let right = RegionMarks { history: 9, finished: 7, ..RegionMarks::default() };
        let merged = RegionMarks::merged((&right, range("m", "")), (&left, range("", "m")));
        assert_eq!((merged.history, merged.finished), (9, 7));
        assert!(merged.covers(7, range("", "m")) && merged.check_open(range("m", "")).is_ok());
    }
}

//! A region's whole record `15`: its marks and, from cluster version 0.4 on, the spans and floors of its keys.
//! Only steps that release 0.3 lacks begin to record ranges, so apply never asks for the cluster version.
//!
//! The stage of a span tells feeds, backups and standbys how to treat a range that a restore has taken offline.
//!
//! | phase of the restore | stage | feeds, backups and standbys |
//! | --- | --- | --- |
//! | checking | plain | read the range, which may still turn out to have keys |
//! | writing, removing | hidden | treat the range as empty, as it was before the restore |
//! | opening | sealed | wait; all regions are sealed before the first opens, so no copy gets only a part |
//! | ended | restored | find a higher history number, and copy the range again |
//!
//! While a whole cluster is restored, the stage is blocked and all copies wait. An empty backup would otherwise become
//! the newest backup in its location.

use std::ops::Deref;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use nokv_engine::{Cf, KeyRange, ReadView, WriteBatch, failpoint, raft_keys};
use nokv_transport::RegionId;

use super::floors::Floors;
use super::{Instruction, RegionMarks, StandbyState, Step};
use super::{being_restored, get_part, intersection, outside, put_part};
use crate::{RegionError, StoreError};

/// The spans come first, then the marks in one of the earlier formats.
const FORMAT_WITH_SPANS: u8 = 3;
/// The floors come first, then the rest in one of the earlier formats.
const FORMAT_WITH_FLOORS: u8 = 4;
/// Beyond this, the spans with the oldest history numbers are joined.
pub(super) const SPANS_MAX: usize = 32;
/// A longer bound of a range deletion is recorded as the region's.
const BOUND_BYTES_MAX: usize = 1_024;

/// Planted bugs.
pub(super) const JOIN_WITH_LOWER_HISTORY: &str = "history: joined ranges keep the lower number";
pub(super) const OPEN_WITHOUT_HISTORY: &str = "history: a restored range keeps its number";
pub(super) const RECOVER_WITHOUT_FLOORS: &str = "history: a recovery forgets from when ranges are readable";

/// How copies (change feeds, backups and a standby) treat a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// They read it, even if it is closed to clients: no restore is writing there.
    Plain = 0,
    /// They wait.
    Blocked = 1,
    /// A restore has found no transactional keys and is writing them. They take it to have none.
    Hidden = 2,
    /// The same for raw keys of API V2.
    HiddenRaw = 3,
    /// It was hidden, and other regions may have opened their parts. They wait.
    Sealed = 4,
    /// It was hidden until its history number. They read it.
    Restored = 5,
}

const STAGES: [Stage; 6] =
    [Stage::Plain, Stage::Blocked, Stage::Hidden, Stage::HiddenRaw, Stage::Sealed, Stage::Restored];

/// A range of encoded keys with one history number.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// First key.
    pub start: Bytes,
    /// First key after the range; empty = unbounded.
    pub end: Bytes,
    /// Above this, its versions describe all that has happened to it.
    pub history: u64,
    /// How copies treat it.
    pub stage: Stage,
}

/// The marks of a region, its spans and its floors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MarksRecord {
    pub(super) marks: Arc<RegionMarks>,
    /// They cover all keys in order, and mean nothing beyond the region. If there are none, every key has the region's
    /// history number, and closed ranges are blocked.
    spans: Vec<Span>,
    /// For all reads: a restore has removed versions, or has written keys under their old commit timestamps.
    pub(super) restored: Floors,
    /// For exports: a range deletion has removed versions. Other readers get what is left, as in TiKV.
    erased: Floors,
}

impl Stage {
    /// The stage under a higher history number.
    fn raised(self) -> Self {
        if self == Stage::Restored { Stage::Plain } else { self }
    }
}

impl Span {
    /// Its keys.
    pub fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.start, &self.end)
    }

    fn within(&self, range: KeyRange<'_>) -> Option<Self> {
        let KeyRange { start, end } = intersection(self.range(), range)?;
        Some(Self { start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end), ..*self })
    }
}

impl Deref for MarksRecord {
    type Target = RegionMarks;

    fn deref(&self) -> &RegionMarks {
        &self.marks
    }
}

impl From<RegionMarks> for MarksRecord {
    fn from(marks: RegionMarks) -> Self {
        Self { marks: Arc::new(marks), spans: Vec::new(), restored: Floors::default(), erased: Floors::default() }
    }
}

impl MarksRecord {
    /// With adjacent `spans` in key order, and without floors.
    fn new(marks: RegionMarks, mut spans: Vec<Span>) -> Self {
        // The steps of a replicator concern the whole region, and are skipped if its number is high enough.
        if marks.standby.state == StandbyState::Standby {
            return marks.into();
        }
        spans.first_mut().into_iter().for_each(|first| first.start.clear());
        spans.last_mut().into_iter().for_each(|last| last.end.clear());
        spans.dedup_by(|next, last| {
            let is_same = (next.history, next.stage) == (last.history, last.stage);
            if is_same {
                last.end = next.end.clone();
            }
            is_same
        });
        while spans.len() > SPANS_MAX && join_oldest(&mut spans).is_some() {}
        Self { spans, ..Self::from(marks) }
    }

    pub(crate) fn load(view: &impl ReadView, region: RegionId) -> Result<Self, StoreError> {
        let Some(record) = view.get(Cf::Raft, &raft_keys::marks_key(region.0))? else { return Ok(Self::default()) };
        Self::decode(&record).ok_or(StoreError::Unreadable { region, what: "its history number" })
    }

    pub(crate) fn put(&self, region: RegionId, batch: &mut WriteBatch) {
        batch.put(Cf::Raft, &raft_keys::marks_key(region.0), &self.encode());
    }

    /// The spans that make up `range`, in key order.
    pub fn spans(&self, range: KeyRange<'_>) -> Vec<Span> {
        if !self.spans.is_empty() {
            return self.spans.iter().filter_map(|span| span.within(range)).collect();
        }
        let all = Span { start: Bytes::new(), end: Bytes::new(), history: self.history, stage: Stage::Plain };
        let mut spans = Vec::from_iter(all.within(range));
        self.restoring.iter().for_each(|mark| update(&mut spans, mark.range(), |span| span.stage = Stage::Blocked));
        spans
    }

    /// If a restore forbids a read at `version` of the ranges in `region` that it `touches`: from when it is allowed.
    pub(super) fn restored_after(
        &self,
        version: u64,
        region: KeyRange<'_>,
        touches: impl Fn(KeyRange<'_>) -> bool,
    ) -> Option<u64> {
        self.restored.above(version, region, touches)
    }

    /// The timestamp of the last range deletion in `range`, if it is above `version`. `range` must lie in the region.
    pub fn erased_after(&self, version: u64, range: KeyRange<'_>) -> Option<u64> {
        self.erased.above(version, range, |_| true)
    }

    /// The spans of `range` for a copy.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] if it has to wait.
    pub fn spans_to_copy(&self, range: KeyRange<'_>) -> Result<Vec<Span>, RegionError> {
        let spans = self.spans(range);
        let waits = spans.iter().any(|span| matches!(span.stage, Stage::Blocked | Stage::Sealed));
        if waits { Err(being_restored()) } else { Ok(spans) }
    }

    /// The record of a region with the keys `region` after `instruction`; `None` if it stays as it is.
    ///
    /// # Errors
    /// As [`Instruction::check`].
    pub fn after(&self, instruction: &Instruction<'_>, region: KeyRange<'_>) -> Result<Option<Self>, RegionError> {
        let (Instruction { step, restore, timestamp, range, after_ts }, changed) =
            (*instruction, instruction.check(self)?);
        if step == Step::Write || step == Step::Fenced && timestamp == 0 {
            return Ok(None);
        }
        let has_changed = changed.is_some();
        let marks = changed.unwrap_or_else(|| RegionMarks::clone(self));
        let (mut restored, mut erased, history) = (self.restored.clone(), self.erased.clone(), marks.history);
        match step {
            Step::Erase if restore == 0 => erased.raise(widened(range), 0, history, region),
            Step::Erase => restored.raise(range, 0, history, region),
            Step::Replace if has_changed => restored.raise(range, after_ts, history, region),
            Step::Finish => {
                for own in self.within(range).filter(|mark| mark.restore <= restore) {
                    self.hidden(own.range()).for_each(|span| restored.raise(span.range(), 0, history, region));
                }
            }
            // The standby mark refuses reads below the copy, and later versions are another cluster's.
            Step::Copy => (restored, erased) = (Floors::default(), Floors::default()),
            _ => {}
        }
        let has_spans = !self.spans.is_empty() || step.records_ranges();
        let spans = if has_spans { self.spans_after(instruction, region, history, has_changed) } else { Vec::new() };
        Ok(Some(Self { restored, erased, ..Self::new(marks, spans) }).filter(|next| next != self))
    }

    /// The parts of `range` in which a partial restore may have written transactional keys.
    fn hidden(&self, range: KeyRange<'_>) -> impl Iterator<Item = Span> + use<> {
        self.spans(range).into_iter().filter(|span| matches!(span.stage, Stage::Hidden | Stage::Sealed))
    }

    /// The spans after an instruction that leaves the region with the number `history`.
    fn spans_after(&self, of: &Instruction<'_>, region: KeyRange<'_>, history: u64, has_changed: bool) -> Vec<Span> {
        let (Instruction { step, restore, range, .. }, mut spans) = (*of, self.spans(region));
        let raise = |span: &mut Span| (span.history, span.stage) = (history, span.stage.raised());
        match step {
            Step::Fenced | Step::Copy | Step::Sync => spans.iter_mut().for_each(raise),
            Step::DeleteRange | Step::Erase => update(&mut spans, widened(range), raise),
            Step::Begin | Step::Replace if has_changed => {
                update(&mut spans, range, |span| (span.history, span.stage) = (history, Stage::Blocked));
            }
            // A delayed request must not undo the seal.
            Step::Hide | Step::HideRaw if restore > self.finished => {
                let stage = if step == Step::Hide { Stage::Hidden } else { Stage::HiddenRaw };
                update(&mut spans, range, |span| span.stage = stage);
            }
            Step::Seal | Step::Finish => {
                for own in self.within(range).filter(|mark| mark.restore <= restore) {
                    update(&mut spans, own.range(), |span| end_stage(span, step, history));
                }
            }
            _ => {}
        }
        spans
    }

    /// The record after a recovery that leaves the region with `marks`. All keys get their history number.
    pub(crate) fn recovered(&self, marks: RegionMarks) -> Self {
        if failpoint::is_on(RECOVER_WITHOUT_FLOORS) {
            return marks.into();
        }
        let mut restored = self.restored.clone();
        // Without the spans, the end of a restore cannot tell that it has written there.
        self.hidden(KeyRange::ALL).for_each(|span| restored.raise(span.range(), 0, marks.history, KeyRange::ALL));
        Self { restored, erased: self.erased.clone(), ..Self::from(marks) }
    }

    /// The record of the region that results from merging two, each given with its range.
    pub(crate) fn merged((one, of_one): (&Self, KeyRange<'_>), (other, of_other): (&Self, KeyRange<'_>)) -> Self {
        let marks = RegionMarks::merged((one, of_one), (other, of_other));
        let restored = Floors::merged((&one.restored, of_one), (&other.restored, of_other));
        let erased = Floors::merged((&one.erased, of_one), (&other.erased, of_other));
        if one.spans.is_empty() && other.spans.is_empty() {
            return Self { restored, erased, ..Self::from(marks) };
        }
        let mut spans = [one.spans(of_one), other.spans(of_other)].concat();
        spans.sort_by(|one, other| one.start.cmp(&other.start));
        Self { restored, erased, ..Self::new(marks, spans) }
    }

    /// For a record of all keys: what `region`'s record says takes the place of what this one says about `range`.
    pub(crate) fn with_region(&self, region: &Self, range: KeyRange<'_>) -> Self {
        let ([before, after], mut all) = (outside(range), region.of_all_regions());
        if let Some(before) = before {
            all = Self::merged((self, before), (&all, range));
        }
        if let Some(after) = after {
            all = Self::merged((&all, KeyRange::new(&[], range.end)), (self, after));
        }
        all
    }

    /// Without what holds for one region only, and would refuse the steps of others or raise their floors.
    pub(crate) fn of_all_regions(&self) -> Self {
        let marks = RegionMarks { restoring: self.restoring.clone(), ..RegionMarks::default() };
        Self { marks: Arc::new(marks), ..self.clone() }
    }

    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, mut spans) = (Vec::new(), Vec::new());
        if !self.restored.is_empty() || !self.erased.is_empty() {
            out.push(FORMAT_WITH_FLOORS);
            self.restored.encode(&mut out);
            self.erased.encode(&mut out);
        }
        for span in &self.spans {
            spans.put_u8(span.stage as u8);
            spans.put_u64_le(span.history);
            put_part(&mut spans, &span.end);
        }
        if !spans.is_empty() {
            out.push(FORMAT_WITH_SPANS);
            put_part(&mut out, &spans);
        }
        [out, self.marks.encode()].concat()
    }

    /// Reads the stored form; `None` if it is corrupt or of a later release.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let ([restored, erased], rest) = split_floors(bytes)?;
        let (restored, erased) = (Floors::decode(restored)?, Floors::decode(erased)?);
        let (mut stored, mut spans, mut start) = (split_spans(rest)?.0, Vec::new(), Bytes::new());
        while !stored.is_empty() {
            let stage = *STAGES.get(usize::from(stored.try_get_u8().ok()?))?;
            let (history, end) = (stored.try_get_u64_le().ok()?, Bytes::copy_from_slice(get_part(&mut stored)?));
            let is_in_order = if stored.is_empty() { end.is_empty() } else { start < end };
            let start = std::mem::replace(&mut start, end.clone());
            spans.push(is_in_order.then_some(Span { start, end, history, stage })?);
        }
        Some(Self { marks: Arc::new(RegionMarks::decode(bytes)?), spans, restored, erased })
    }
}

/// The floors of a stored record, and the rest of it.
pub(super) fn split_floors(bytes: &[u8]) -> Option<([&[u8]; 2], &[u8])> {
    let Some(mut rest) = bytes.strip_prefix(&[FORMAT_WITH_FLOORS]) else { return Some(([&[], &[]], bytes)) };
    let floors = [get_part(&mut rest)?, get_part(&mut rest)?];
    floors.iter().any(|part| !part.is_empty()).then_some((floors, rest))
}

/// The spans of a stored record without floors, and the rest of it.
pub(super) fn split_spans(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let Some(mut rest) = bytes.strip_prefix(&[FORMAT_WITH_SPANS]) else { return Some((&[], bytes)) };
    Some((get_part(&mut rest).filter(|spans| !spans.is_empty())?, rest))
}

/// The range that is recorded for a range deletion.
fn widened(range: KeyRange<'_>) -> KeyRange<'_> {
    let [start, end] = [range.start, range.end].map(|it| if it.len() > BOUND_BYTES_MAX { &[] } else { it });
    KeyRange::new(start, end)
}

/// Seals a closed span, or opens it at `history`.
fn end_stage(span: &mut Span, step: Step, history: u64) {
    let history = if failpoint::is_on(OPEN_WITHOUT_HISTORY) { span.history } else { history };
    (span.history, span.stage) = match (step, span.stage) {
        (Step::Seal, Stage::Hidden) => (span.history, Stage::Sealed),
        (Step::Seal, Stage::HiddenRaw) => (span.history, Stage::Blocked),
        (Step::Finish, Stage::Hidden | Stage::Sealed) => (history, Stage::Restored),
        (Step::Finish, Stage::HiddenRaw) => (span.history, Stage::Plain),
        (Step::Finish, Stage::Blocked) => (history, Stage::Plain),
        _ => return,
    };
}

/// Changes the part of `spans` that lies in `range`.
fn update(spans: &mut Vec<Span>, range: KeyRange<'_>, change: impl Fn(&mut Span)) {
    for span in std::mem::take(spans) {
        let Some(mut inside) = span.within(range) else {
            spans.push(span);
            continue;
        };
        change(&mut inside);
        let [before, after] = outside(range).map(|side| span.within(side?));
        spans.extend(before.into_iter().chain([inside]).chain(after));
    }
}

/// Joins the two neighbours whose history numbers are the oldest, among those that copies treat alike.
fn join_oldest(spans: &mut Vec<Span>) -> Option<()> {
    let pairs = spans.iter().zip(spans.iter().skip(1)).enumerate();
    let alike = pairs.filter(|(_, (one, next))| one.stage.raised() == next.stage.raised());
    let (history, at) = alike.map(|(at, (one, next))| (one.history.max(next.history), at)).min()?;
    let next = spans.remove(at + 1);
    let one = spans.get_mut(at)?;
    let history = if failpoint::is_on(JOIN_WITH_LOWER_HISTORY) { one.history.min(next.history) } else { history };
    (one.end, one.history, one.stage) = (next.end, history, one.stage.raised());
    Some(())
}

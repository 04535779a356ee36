//! Log entries of kind `08`: write batches whose first operation is an instruction, a put in `raft` that is never
//! stored. They are proposed like any write, and each gets an entry of its own.

use bytes::{Buf, BufMut};
use nokv_engine::{Cf, KeyRange, WriteBatch, WriteOp, WriteOps};

use super::{RegionMarks, StandbyState, get_part, put_part};
use crate::RegionError;

/// Tag and two lengths of an encoded put.
const PUT_OVERHEAD_BYTES: usize = 9;

/// The kind of an [`Instruction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// The batch deletes a range of transactional keys. Raises the history number.
    DeleteRange = 1,
    /// Marks the range as being restored, replacing marks with lower ids, whose writes then fail.
    /// Raises the history number.
    Begin = 2,
    /// The batch is a write of the restore, within the range. Refused unless the restore has marked all of it.
    Write = 3,
    /// Removes marks with this id or a lower one from the range. Raises the history number.
    Finish = 4,
    /// Opens the standby mark, for transactions that start above the timestamp.
    MarkOpen = 5,
    /// Sets the standby mark to [`StandbyState::Draining`].
    MarkDraining = 6,
    /// Sets the standby mark to [`StandbyState::Standby`].
    MarkStandby = 7,
    /// The batch is refused unless the standby mark has this epoch.
    Fenced = 8,
    /// The same for a part of the initial copy, below whose timestamp reads are refused from then on.
    Copy = 9,
    /// The same for a part of a later copy, which skips the versions between `after_ts` and its timestamp.
    Sync = 10,
    /// As [`Step::DeleteRange`], but other keys keep their history numbers. With an id, under that restore's mark.
    Erase = 11,
    /// As [`Step::Begin`], but the history number stays, and copies go on reading the range.
    Close = 12,
    /// The same for a range without transactional keys. Copies take it to have none until it opens.
    Hide = 13,
    /// The same for raw keys of API V2.
    HideRaw = 14,
    /// Ends the restore's hiding: copies wait until the range opens.
    Seal = 15,
    /// As [`Step::Begin`], and reads between `after_ts` and its timestamp are refused from then on.
    Replace = 16,
}

impl Step {
    /// True for the steps that begin to record spans. They and [`Step::Replace`] need `Feature::RangeHistory`.
    pub(super) fn records_ranges(self) -> bool {
        matches!(self, Step::Erase | Step::Close | Step::Hide | Step::HideRaw | Step::Seal)
    }

    fn has_after_ts(self) -> bool {
        matches!(self, Step::Sync | Step::Replace)
    }

    /// True if the step leaves every history number as it is, and so needs no timestamp.
    #[doc(hidden)]
    pub fn keeps_history(self) -> bool {
        matches!(self, Step::Write | Step::Close | Step::Hide | Step::HideRaw | Step::Seal)
    }
}

const STEPS: [Step; 16] = [
    Step::DeleteRange,
    Step::Begin,
    Step::Write,
    Step::Finish,
    Step::MarkOpen,
    Step::MarkDraining,
    Step::MarkStandby,
    Step::Fenced,
    Step::Copy,
    Step::Sync,
    Step::Erase,
    Step::Close,
    Step::Hide,
    Step::HideRaw,
    Step::Seal,
    Step::Replace,
];

/// What an entry does to a region's [`RegionMarks`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instruction<'a> {
    /// What it does.
    pub step: Step,
    /// The id of the restore, or the epoch of the standby mark; 0 for a range deletion.
    pub restore: u64,
    /// The history number rises at least to this, except when the standby mark is set.
    pub timestamp: u64,
    /// Encoded keys within the region.
    pub range: KeyRange<'a>,
    /// The resolved timestamp of the standby for [`Step::Sync`], the restored moment for [`Step::Replace`]; else 0.
    pub after_ts: u64,
}

impl<'a> Instruction<'a> {
    /// A step of a range deletion or a restore.
    pub fn of_range(step: Step, restore: u64, timestamp: u64, range: KeyRange<'a>) -> Self {
        Self { step, restore, timestamp, range, after_ts: 0 }
    }

    /// A step of the standby mark, which applies to the whole region.
    pub fn of_standby(step: Step, epoch: u64, timestamp: u64) -> Self {
        Self::of_range(step, epoch, timestamp, KeyRange::ALL)
    }

    /// A batch that begins with this instruction.
    pub fn batch(&self) -> WriteBatch {
        let mut value = vec![self.step as u8];
        value.put_u64_le(self.restore);
        value.put_u64_le(self.timestamp);
        put_part(&mut value, self.range.start);
        put_part(&mut value, self.range.end);
        if self.step.has_after_ts() {
            value.put_u64_le(self.after_ts);
        }
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, &[], &value);
        batch
    }

    /// The instruction that an encoded batch begins with, and the operations after it.
    pub fn of(ops: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let Ok(WriteOp::Put { cf: Cf::Raft, key: [], mut value }) = WriteOps::new(ops).next()? else { return None };
        let rest = ops.get(PUT_OVERHEAD_BYTES + value.len()..)?;
        let tag = value.try_get_u8().ok()?;
        let step = STEPS.into_iter().find(|s| *s as u8 == tag)?;
        let (restore, timestamp) = (value.try_get_u64_le().ok()?, value.try_get_u64_le().ok()?);
        let range = KeyRange::new(get_part(&mut value)?, get_part(&mut value)?);
        let after_ts = if step.has_after_ts() { value.try_get_u64_le().ok()? } else { 0 };
        value.is_empty().then_some((Self { step, restore, timestamp, range, after_ts }, rest))
    }

    /// The marks after this instruction; `None` if they stay as they are.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] if the marks forbid it. Its batch must not be applied then.
    pub fn check(&self, marks: &RegionMarks) -> Result<Option<RegionMarks>, RegionError> {
        let is_superseded =
            self.restore <= marks.finished || marks.within(self.range).any(|it| it.restore > self.restore);
        let refuse = |reason: &str| Err(RegionError::ServerIsBusy { reason: reason.to_owned(), backoff_ms: 200 });
        let closes = matches!(self.step, Step::Begin | Step::Replace | Step::Close | Step::Hide | Step::HideRaw);
        if closes || matches!(self.step, Step::DeleteRange | Step::Erase | Step::Write) {
            marks.standby.check_open()?;
        }
        let mut next = marks.clone();
        match self.step {
            // A mark without an epoch could not be read back.
            Step::MarkOpen | Step::Copy | Step::Sync if self.restore == 0 => return refuse("the step needs an epoch"),
            Step::MarkOpen => return self.mark(marks, StandbyState::Open),
            Step::MarkDraining => return self.mark(marks, StandbyState::Draining),
            Step::MarkStandby => return self.mark(marks, StandbyState::Standby),
            Step::Fenced | Step::Copy | Step::Sync => {
                marks.standby.check_epoch(self.restore)?;
                next.history = marks.history.max(self.timestamp);
                if self.step == Step::Copy {
                    next.standby.copied_at = marks.standby.copied_at.max(self.timestamp);
                } else if self.step == Step::Sync {
                    next.standby = marks.standby.skip(&[(self.after_ts, self.timestamp)]);
                }
                return Ok((next != *marks).then_some(next));
            }
            Step::DeleteRange => marks.check_open(self.range)?,
            Step::Erase if self.restore == 0 => marks.check_open(self.range)?,
            Step::Write | Step::Erase if !marks.covers(self.restore, self.range) => {
                return refuse("the key range is not marked for this restore");
            }
            Step::Write => return Ok(None),
            Step::Erase => {}
            _ if closes && marks.covers(self.restore, self.range) => return Ok(None),
            _ if closes && is_superseded => return refuse("this step of the restore has ended"),
            Step::Begin | Step::Replace | Step::Close | Step::Hide | Step::HideRaw => {
                next.set(self.range, Some(self.restore));
            }
            Step::Seal => next.finished = marks.finished.max(self.restore),
            Step::Finish => {
                for own in marks.within(self.range).filter(|mark| mark.restore <= self.restore) {
                    next.set(own.range(), None);
                }
                next.finished = marks.finished.max(self.restore);
                if next == *marks {
                    return Ok(None);
                }
            }
        }
        if !self.step.keeps_history() {
            next.history = marks.history.saturating_add(1).max(self.timestamp);
        }
        Ok(Some(next))
    }

    fn mark(&self, marks: &RegionMarks, state: StandbyState) -> Result<Option<RegionMarks>, RegionError> {
        let standby = marks.standby.set(state, self.restore, self.timestamp)?;
        Ok((standby != marks.standby).then(|| RegionMarks { standby, ..marks.clone() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instruction(step: Step, restore: u64) -> Instruction<'static> {
        Instruction::of_range(step, restore, 50, KeyRange::new(b"a", b"m"))
    }

    #[test]
    fn an_instruction_is_read_back_with_its_operations() {
        let (mut batch, mut ops) = (instruction(Step::Write, 7).batch(), WriteBatch::new());
        ops.put(Cf::Write, b"b", b"v");
        batch.append(&ops);
        assert_eq!(Instruction::of(batch.as_slice()), Some((instruction(Step::Write, 7), ops.as_slice())));
        assert_eq!(Instruction::of(ops.as_slice()), None);
        let sync = Instruction { after_ts: 40, ..Instruction::of_standby(Step::Sync, 2, 50) };
        assert_eq!(Instruction::of(sync.batch().as_slice()), Some((sync, &[][..])));
    }

    #[test]
    fn a_standby_mark_refuses_lower_epochs_also_after_it_is_lifted() {
        let run = |marks: &RegionMarks, step, epoch| Instruction::of_standby(step, epoch, 50).check(marks);
        let closed = run(&RegionMarks::default(), Step::MarkStandby, 2).unwrap().unwrap();
        assert_eq!((run(&closed, Step::MarkStandby, 2), closed.history), (Ok(None), 0));
        for (step, epoch) in [(Step::MarkOpen, 2), (Step::Fenced, 1), (Step::Copy, 3), (Step::Begin, 9)] {
            assert!(run(&closed, step, epoch).is_err(), "{step:?} at {epoch}");
        }
        assert!(run(&closed, Step::DeleteRange, 0).is_err());
        assert!([Step::MarkOpen, Step::Copy].iter().all(|step| run(&RegionMarks::default(), *step, 0).is_err()));
        let copied = run(&closed, Step::Copy, 2).unwrap().unwrap();
        assert_eq!((copied.history, copied.standby.copied_at, run(&copied, Step::Copy, 2)), (50, 50, Ok(None)));
        let open = run(&copied, Step::MarkOpen, 3).unwrap().unwrap();
        assert_eq!((open.standby.opened_at, open.standby.copied_at), (50, 50));
        assert!(run(&open, Step::MarkStandby, 2).is_err() && run(&open, Step::Fenced, 2).is_err());
    }

    #[test]
    fn a_restore_writes_only_between_its_begin_and_its_finish() {
        let run = |marks: &RegionMarks, step, restore| instruction(step, restore).check(marks);
        let open = RegionMarks::default();
        assert!(run(&open, Step::Write, 7).is_err());
        let marked = run(&open, Step::Begin, 7).unwrap().unwrap();
        assert_eq!((run(&marked, Step::Begin, 7), run(&marked, Step::Write, 7)), (Ok(None), Ok(None)));
        assert!([Step::Begin, Step::Write, Step::DeleteRange].iter().all(|step| run(&marked, *step, 6).is_err()));
        assert!(run(&run(&marked, Step::Begin, 8).unwrap().unwrap(), Step::Write, 7).is_err());
        let finished = run(&marked, Step::Finish, 7).unwrap().unwrap();
        assert_eq!((marked.history, finished.history, finished.restoring.len()), (50, 51, 0));
        assert!(run(&finished, Step::Begin, 7).is_err() && run(&finished, Step::Write, 7).is_err());
        assert_eq!(run(&finished, Step::Finish, 7), Ok(None));
        assert_eq!(run(&finished, Step::DeleteRange, 0).unwrap().unwrap().history, 52);
    }
}

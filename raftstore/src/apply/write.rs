//! Applies write entries, subject to the region's marks: the records that close a key range during a restore, or the
//! whole region in a standby cluster. Splits and merges pass the marks on. The leader checks the marks before it
//! proposes a write, but they are checked again here, because an earlier entry that sets a mark may have been unapplied
//! then.

use nokv_engine::failpoint::{self, SPLIT_WITHOUT_MARKS};
use nokv_engine::{KeyRange, WriteBatch, WriteOp, WriteOps};
use nokv_proto::metapb::Region;

use super::Replica;
use crate::marks::{Instruction, MarksRecord, Step};
use crate::{RegionError, RegionExt, RegionSize, StoreError};

impl Replica {
    /// Checks a write against the region's marks and executes its [`Instruction`], if any. Returns the operations to
    /// apply.
    fn admit_write<'a>(&mut self, ops: &'a [u8], batch: &mut WriteBatch) -> Result<&'a [u8], RegionError> {
        let Some((instruction, rest)) = Instruction::of(ops) else {
            self.marks.standby.check_open()?;
            return self.check_open(ops).map(|()| ops);
        };
        if instruction.step == Step::Fenced {
            self.check_open(rest)?;
        }
        if let Some(marks) = self.marks.after(&instruction, self.region.range())? {
            self.set_marks(marks, batch);
        }
        Ok(rest)
    }

    /// Adds the operations of a write entry to `batch`. Returns the region error if the write is rejected.
    pub(super) fn write(&mut self, ops: &[u8], batch: &mut WriteBatch) -> Result<Option<RegionError>, StoreError> {
        let ops = match self.admit_write(ops, batch) {
            Ok(admitted) => admitted,
            Err(error) => return Ok(Some(error)),
        };
        let unreadable = |_| StoreError::Unreadable { region: self.region.region_id(), what: "a log entry" };
        let records = batch.append_encoded(ops).map_err(unreadable)?;
        self.written += RegionSize { bytes: ops.len() as u64, records };
        Ok(None)
    }

    fn check_open(&self, ops: &[u8]) -> Result<(), RegionError> {
        if self.marks.restoring.is_empty() {
            return Ok(());
        }
        WriteOps::new(ops).flatten().try_for_each(|op| match op {
            WriteOp::Put { key, .. } | WriteOp::Delete { key, .. } => self.marks.check_key_open(key),
            WriteOp::DeleteRange { start, end, .. } => self.marks.check_open(KeyRange::new(start, end)),
        })
    }

    /// Copies this region's marks to the new regions of a split.
    pub(super) fn pass_marks_on(&self, regions: &[Region], batch: &mut WriteBatch) {
        for region in regions.iter().skip(1).filter(|_| !failpoint::is_on(SPLIT_WITHOUT_MARKS)) {
            self.marks_table.set(region.region_id(), MarksRecord::clone(&self.marks), batch);
        }
    }

    /// Merges the marks of the source region into this region's marks. Called before this region's range is extended.
    pub(super) fn merge_marks(&mut self, source: &Region, batch: &mut WriteBatch) {
        let of_source = self.marks_table.get(source.region_id());
        self.set_marks(MarksRecord::merged((&self.marks, self.region.range()), (&of_source, source.range())), batch);
        self.marks_table.remove(source.region_id());
    }

    fn set_marks(&mut self, marks: MarksRecord, batch: &mut WriteBatch) {
        self.marks_table.set(self.region.region_id(), marks, batch);
        self.marks = self.marks_table.get(self.region.region_id());
    }
}

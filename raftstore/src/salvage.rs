//! Replays what is left of the raft log of a store that is the only member of its regions, so that every entry is
//! committed. It needs no region records, which may be lost: only the writes are applied.
//!
//! The epoch version of a key's region rises with every split and merge, so it orders the writes of different logs.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange, WriteBatch};
use nokv_transport::RegionId;
use protobuf::Message as _;
use raft::eraftpb::{Entry, EntryType};

use crate::entry::Payload;
use crate::marks::{Instruction, MarksRecord, RegionMarks, RestoreMark, StandbyMark, StandbyState, Step};
use crate::records::{ApplyRecord, INITIAL_INDEX, Liveness};
use crate::{RegionExt as _, StoreError, load_regions};

/// How far each region's log is contained in the data.
#[derive(Debug, Default)]
pub struct Replay {
    /// By region: its applied index, and its epoch version there.
    applied: BTreeMap<u64, (u64, u64)>,
    /// The marks of all regions, as if they were one.
    marks: MarksRecord,
    /// Their standby marks, merged: the newest role, and all versions that some region has not received.
    standby: StandbyMark,
}

/// Entries that are missing from a region's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The region.
    pub region: RegionId,
    /// The first missing entry.
    pub first: u64,
    /// The last one.
    pub last: u64,
}

impl Replay {
    /// Reads the region records and apply states that are left in `records`.
    ///
    /// # Errors
    /// A region record is invalid.
    pub fn new(records: &impl Engine) -> Result<Self, StoreError> {
        let (view, mut replay) = (records.view(), Self::default());
        for (id, record) in load_regions(records)? {
            let index = match record.liveness {
                Liveness::Merged(_) => u64::MAX,
                _ => ApplyRecord::load(&view, id).map_or(INITIAL_INDEX, |apply| apply.applied_index),
            };
            // A removed region has no marks, and its keys are another's.
            let own = if index == u64::MAX { MarksRecord::default() } else { MarksRecord::load(&view, id)? };
            if own != MarksRecord::default() {
                replay.marks = replay.marks.with_region(&own, record.region.range());
                replay.standby = replay.standby.merged(own.standby);
            }
            replay.applied.insert(id.0, (index, record.region.epoch().version));
        }
        Ok(replay)
    }

    /// True if the store is or was a standby, and lacks versions of its primary. Only a standby mark records that.
    #[doc(hidden)]
    pub fn was_copied(&self) -> bool {
        self.standby.copied_at != 0 || self.standby.skipped != StandbyMark::default().skipped
    }

    /// True if the newest role in the records and the applied entries is that of a standby.
    #[doc(hidden)]
    pub fn has_standby_mark(&self) -> bool {
        self.standby.state == StandbyState::Standby
    }

    /// The ranges whose restore has not finished, after the entries that were applied so far.
    pub fn restoring(&self) -> &[RestoreMark] {
        &self.marks.restoring
    }

    /// Writes the marks of a new region that has all keys. It refuses the reads at old timestamps that the old regions
    /// refused after a restore or a range deletion and, if it gets a standby mark with `role`, after a copy.
    #[doc(hidden)]
    pub fn put_marks(&self, region: RegionId, role: Option<(StandbyState, u64)>, batch: &mut WriteBatch) {
        let standby =
            role.map(|(state, epoch)| StandbyMark { state, epoch, opened_at: 0, ..self.standby }).unwrap_or_default();
        let marks = self.marks.recovered(RegionMarks { standby, ..RegionMarks::default() });
        if marks != MarksRecord::default() {
            marks.put(region, batch);
        }
    }

    /// True if the data lacks this entry.
    pub fn lacks(&self, region: u64, index: u64) -> bool {
        index > self.start(region).0
    }

    fn start(&self, region: u64) -> (u64, u64) {
        self.applied.get(&region).copied().unwrap_or((INITIAL_INDEX, 0))
    }

    /// Applies the writes in `entries`, which are keyed by region and index, to `data`. Returns the gaps between them.
    ///
    /// # Errors
    /// An entry is invalid, or the disk fails.
    pub fn apply(&mut self, entries: &BTreeMap<(u64, u64), Bytes>, data: &impl Engine) -> Result<Vec<Gap>, StoreError> {
        let (mut writes, mut gaps) = (BTreeMap::new(), Vec::new());
        for (&(id, index), bytes) in entries {
            let (region, (applied, mut version)) = (RegionId(id), self.start(id));
            if index <= applied {
                continue;
            }
            gaps.extend((index > applied + 1).then(|| Gap { region, first: applied + 1, last: index - 1 }));
            let unreadable = || StoreError::Unreadable { region, what: "a log entry" };
            let entry = Entry::parse_from_bytes(bytes).map_err(|_| unreadable())?;
            if entry.get_entry_type() == EntryType::EntryNormal {
                match Payload::decode(&entry.data).ok_or_else(unreadable)? {
                    Payload::Write { epoch, batch } if epoch.version >= version => {
                        writes.insert((epoch.version, id, index), batch.to_vec());
                    }
                    // Later writes with this version were refused.
                    Payload::Split { epoch, .. }
                    | Payload::PrepareMerge { epoch, .. }
                    | Payload::CommitMerge { epoch, .. } => version = version.max(epoch.version + 1),
                    _ => {}
                }
            }
            self.applied.insert(id, (index, version));
        }
        for batch in writes.values() {
            let (instruction, ops) = Instruction::of(batch).unzip();
            if let Some(Ok(Some(marks))) = instruction.map(|it| self.marks.after(&it, KeyRange::ALL)) {
                self.marks = marks.of_all_regions();
            }
            if let Some(instruction) = instruction {
                self.standby = self.standby.merged(standby_mark_of(&instruction));
            }
            data.write(&WriteBatch::decode(ops.unwrap_or(batch))?, false)?;
        }
        Ok(gaps)
    }
}

/// What an instruction adds to a standby mark. Its epoch is not checked: the regions may be at different ones.
fn standby_mark_of(instruction: &Instruction<'_>) -> StandbyMark {
    let (none, epoch) = (StandbyMark::default(), instruction.restore);
    match instruction.step {
        Step::MarkOpen => StandbyMark { state: StandbyState::Open, epoch, ..none },
        Step::MarkDraining => StandbyMark { state: StandbyState::Draining, epoch, ..none },
        Step::MarkStandby => StandbyMark { state: StandbyState::Standby, epoch, ..none },
        Step::Copy => StandbyMark { copied_at: instruction.timestamp, ..none },
        Step::Sync => none.skip(&[(instruction.after_ts, instruction.timestamp)]),
        _ => none,
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::{Cf, MemoryEngine};
    use nokv_proto::metapb::RegionEpoch;

    use super::*;
    use crate::entry::{begin_write, split};

    fn replayed(instructions: &[Instruction<'_>]) -> Replay {
        let entries = (1..).zip(instructions).map(|(index, instruction)| {
            let mut data = Vec::new();
            begin_write(&mut data, RegionEpoch { version: 1, conf_ver: 1 });
            data.extend(instruction.batch().as_slice());
            let entry = Entry { data: data.into(), ..Entry::default() };
            ((9, INITIAL_INDEX + index), entry.write_to_bytes().unwrap().into())
        });
        let mut replay = Replay::default();
        replay.apply(&entries.collect(), &MemoryEngine::new()).unwrap();
        replay
    }

    #[test]
    fn a_restore_that_began_in_the_log_is_unfinished_where_the_log_does_not_finish_it() {
        let steps = [(Step::Begin, b"a", b"z"), (Step::Finish, b"a", b"m")];
        let replay =
            replayed(&steps.map(|(step, start, end)| Instruction::of_range(step, 7, 1, KeyRange::new(start, end))));
        assert_eq!(replay.restoring(), [RestoreMark { restore: 7, start: "m".into(), end: "z".into() }]);
    }

    #[test]
    fn the_role_is_that_of_the_highest_epoch_in_the_log() {
        let [demoted, promoted] =
            [(Step::MarkStandby, 2), (Step::MarkOpen, 3)].map(|(step, epoch)| Instruction::of_standby(step, epoch, 50));
        assert!(replayed(&[demoted]).has_standby_mark());
        assert!(!replayed(&[demoted, promoted]).has_standby_mark());
        assert!(!replayed(&[promoted, demoted]).has_standby_mark());
        assert!(!replayed(&[demoted, promoted]).was_copied());
    }

    #[test]
    fn writes_are_replayed_in_order_across_a_split_and_refused_ones_are_not() {
        let epoch = |version| RegionEpoch { version, conf_ver: 1 };
        let put = |version, key: &str, value: &str| {
            let (mut data, mut batch) = (Vec::new(), WriteBatch::new());
            begin_write(&mut data, epoch(version));
            batch.put(Cf::Raw, key.as_bytes(), value.as_bytes());
            [&data, batch.as_slice()].concat()
        };
        let log = [(9, 1, put(1, "a", "old")), (9, 2, split(epoch(1), &[])), (9, 3, put(1, "b", "refused"))];
        let entries = log.into_iter().chain([(4, 3, put(2, "a", "new"))]).map(|(region, index, data)| {
            let entry = Entry { data: data.into(), ..Entry::default() };
            ((region, INITIAL_INDEX + index), entry.write_to_bytes().unwrap().into())
        });
        let data = MemoryEngine::new();
        let gaps = Replay::default().apply(&entries.collect(), &data).unwrap();
        assert_eq!(gaps, [Gap { region: RegionId(4), first: INITIAL_INDEX + 1, last: INITIAL_INDEX + 2 }]);
        assert_eq!([b"a", b"b"].map(|key| data.get(Cf::Raw, key).unwrap()), [Some("new".into()), None]);
    }
}

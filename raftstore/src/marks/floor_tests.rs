//! The floors against a model that remembers, for each key, all timestamps at which a read would be wrong. It runs
//! restores, range deletions, late commits, recoveries, salvages, splits and merges, until floors must be joined.

use std::collections::BTreeMap;
use std::ops::Range;

use nokv_engine::KeyRange;

use super::floors::FLOORS_MAX;
use super::{Instruction, MarksRecord, RegionMarks, Step};

const KEYS: u8 = 240;

#[derive(Clone, Default)]
struct Key {
    /// Reads between the two timestamps of a pair are wrong.
    restored: Vec<(u64, u64)>,
    /// The same for exports.
    erased: Vec<(u64, u64)>,
    is_hidden: bool,
}

struct Model {
    random: fastrand::Rng,
    /// By first key.
    regions: BTreeMap<u8, MarksRecord>,
    keys: Vec<Key>,
    now: u64,
    /// When floors were raised.
    raised: Vec<u64>,
}

impl Model {
    fn end_of(&self, start: u8) -> u8 {
        self.regions.range(start + 1..).next().map_or(KEYS, |(end, _)| *end)
    }

    fn some_keys(&mut self) -> Range<u8> {
        let start = self.random.u8(..KEYS);
        start..KEYS.min(start + self.random.u8(1..4))
    }

    /// Runs a step in each region of `keys`.
    fn step(&mut self, (step, restore): (Step, u64), keys: &Range<u8>, after_ts: u64) {
        self.now += 10;
        let (now, mut has_raised) = (self.now, false);
        for (start, record) in self.regions.clone() {
            let end = self.end_of(start);
            let (first, last) = ([start.max(keys.start)], [end.min(keys.end)]);
            let instruction = Instruction::of_range(step, restore, now, KeyRange::new(&first, &last));
            if first < last
                && let Ok(next) =
                    record.after(&Instruction { after_ts, ..instruction }, KeyRange::new(&[start], &[end]))
            {
                self.regions.extend(next.map(|next| (start, next)));
                for key in &mut self.keys[first[0].into()..last[0].into()] {
                    key.is_hidden |= step == Step::Hide;
                    match step {
                        Step::Erase if restore == 0 => key.erased.push((0, now)),
                        Step::Erase | Step::Replace => key.restored.push((after_ts, now)),
                        Step::Finish if std::mem::take(&mut key.is_hidden) => key.restored.push((0, now)),
                        _ => continue,
                    }
                    has_raised = true;
                }
            }
        }
        self.raised.extend(has_raised.then_some(now));
    }

    /// A late commit, a recovery, a split or a merge in some region.
    fn disturb(&mut self) {
        let key = self.random.u8(..KEYS);
        let (start, record) = self.regions.range(..=key).next_back().map(|(at, it)| (*at, it.clone())).unwrap();
        let middle = self.end_of(start);
        match self.random.u8(..8) {
            0 => self.step((Step::DeleteRange, 0), &(start..middle), 0),
            1 => self.step((Step::Fenced, 0), &(start..middle), 0),
            2 => {
                self.now += 10;
                let marks = RegionMarks { history: self.now, ..RegionMarks::clone(&record) };
                self.regions.insert(start, record.recovered(marks));
                for key in self.keys[start.into()..middle.into()].iter_mut().filter(|key| key.is_hidden) {
                    key.is_hidden = false;
                    key.restored.push((0, self.now));
                }
                self.raised.push(self.now);
            }
            3 => drop(self.regions.insert(key, record)),
            _ => {
                let Some(next) = self.regions.remove(&middle) else { return };
                let bounds = [[start], [middle], [self.end_of(start)]];
                let left = (&record, KeyRange::new(&bounds[0], &bounds[1]));
                let right = (&next, KeyRange::new(&bounds[1], &bounds[2]));
                assert_eq!(MarksRecord::merged(left, right), MarksRecord::merged(right, left));
                self.regions.insert(start, MarksRecord::merged(left, right));
            }
        }
    }

    /// Makes one region of all, as a salvage does.
    fn salvage(&mut self) {
        let mut regions = Vec::from_iter(&self.regions);
        self.random.shuffle(&mut regions);
        let add =
            |all: MarksRecord, (&start, own)| all.with_region(own, KeyRange::new(&[start], &[self.end_of(start)]));
        let all = regions.into_iter().fold(MarksRecord::default(), add);
        self.regions = [(0, all.recovered(RegionMarks::default()))].into();
    }

    /// Every wrong read is refused. Others are refused only if they are older than the recent floors.
    fn check(&self) -> Result<(), String> {
        let recent = self.raised.iter().nth_back(FLOORS_MAX / 4).copied().unwrap_or(0);
        for (&start, record) in &self.regions {
            assert_eq!(MarksRecord::decode(&record.encode()).as_ref(), Some(record));
            assert_eq!(RegionMarks::decode(&record.encode()).as_ref(), Some(&**record));
            for at in start..self.end_of(start) {
                let (key, bounds) = (&self.keys[usize::from(at)], [[at], [at + 1]]);
                let range = KeyRange::new(&bounds[0], &bounds[1]);
                let read = |version| record.restored_after(version, range, |_| true);
                let export = |version| record.erased_after(version, range);
                if !agrees(&key.restored, recent, read) || !agrees(&key.erased, recent, export) {
                    return Err(format!("key {at}: {:?} and {:?}, but {record:?}", key.restored, key.erased));
                }
            }
        }
        Ok(())
    }
}

fn agrees(wrong: &[(u64, u64)], recent: u64, floor_above: impl Fn(u64) -> Option<u64>) -> bool {
    let last = wrong.last().map_or(1, |(_, until)| *until);
    wrong.iter().all(|&(after, until)| floor_above(after + 1) >= Some(until) && floor_above(until - 1) >= Some(until))
        && floor_above(last.max(recent)).is_none()
}

fn run(seed: u64) -> Result<(), String> {
    let (regions, keys) = ([(0, MarksRecord::default())].into(), vec![Key::default(); KEYS.into()]);
    let mut model = Model { random: fastrand::Rng::with_seed(seed), regions, keys, now: 100, raised: Vec::new() };
    for id in (1..300).step_by(3) {
        let is_whole = model.random.u8(..if id == 1 { 2 } else { 100 }) == 0;
        let keys = if is_whole { 0..KEYS } else { model.some_keys() };
        let (close, mark) = if is_whole { (Step::Begin, Step::Replace) } else { (Step::Close, Step::Hide) };
        // With old versions; without; not empty.
        let steps = match model.random.u8(..5) {
            0 | 1 => vec![(close, id), (Step::Erase, id), (mark, id + 1), (Step::Seal, id + 1)],
            2 | 3 => vec![(close, id), (mark, id + 1), (Step::Seal, id + 1)],
            _ => vec![(close, id)],
        };
        for step in steps.into_iter().chain([(Step::Finish, id + 1)]) {
            let moment = if step.0 == Step::Replace { model.random.u64(..model.now) } else { 0 };
            model.step(step, &keys, moment);
            model.disturb();
        }
        let deleted = model.some_keys();
        model.step((Step::Erase, 0), &deleted, 0);
        if model.random.u8(..10) == 0 {
            model.salvage();
        }
        model.check()?;
    }
    Ok(())
}

#[test]
fn every_wrong_read_is_refused_and_recent_right_ones_are_not() {
    (0..10).for_each(|seed| assert_eq!(run(seed), Ok(()), "seed {seed}"));
}

#[cfg(feature = "failpoints")]
#[test]
fn planted_mistakes_are_found() {
    for mistake in [super::floors::JOIN_WITH_LOWER_FLOOR, super::record::RECOVER_WITHOUT_FLOORS] {
        nokv_engine::failpoint::set(Some(mistake));
        assert!((0..5).any(|seed| run(seed).is_err()), "{mistake}");
    }
    nokv_engine::failpoint::set(None);
}

#[test]
fn a_whole_restore_keeps_its_own_history_readable_and_a_standbys_copy_replaces_it() {
    let all = KeyRange::ALL;
    let after = |record: MarksRecord, instruction: Instruction<'_>| record.after(&instruction, all).unwrap().unwrap();
    let replace = Instruction { after_ts: 40, ..Instruction::of_range(Step::Replace, 7, 50, all) };
    assert_eq!(Instruction::of(replace.batch().as_slice()), Some((replace, &[][..])));
    let open = after(after(MarksRecord::default(), replace), Instruction::of_range(Step::Finish, 7, 60, all));
    let standby = after(open, Instruction::of_standby(Step::MarkStandby, 2, 0));
    let floors = [40, 41, 49, 50].map(|version| standby.restored_after(version, all, |_| true));
    assert_eq!(floors, [None, Some(50), Some(50), None]);
    let copied = after(standby, Instruction::of_standby(Step::Copy, 2, 45));
    assert_eq!(copied.restored_after(45, all, |_| true), None);
}

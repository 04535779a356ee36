//! The history numbers of ranges against a model that has one for each key, through range deletions, restores with
//! delayed requests, splits and merges. Every record passes through its stored form, as in a restart or a snapshot.

use std::collections::BTreeMap;
use std::ops::Range;

use nokv_engine::KeyRange;

use super::record::SPANS_MAX;
use super::{Instruction, MarksRecord, RegionMarks, Stage, Step};

const KEYS: u8 = 120;

struct Model {
    random: fastrand::Rng,
    /// By first key.
    regions: BTreeMap<u8, MarksRecord>,
    /// When each key last changed without versions, and its stage.
    keys: Vec<(u64, Stage)>,
    now: u64,
    /// The history numbers that were given.
    raised: Vec<u64>,
}

impl Model {
    fn end_of(&self, start: u8) -> u8 {
        self.regions.range(start + 1..).next().map_or(KEYS, |(end, _)| *end)
    }

    fn some_keys(&mut self, count_max: u8) -> Range<u8> {
        let start = self.random.u8(..KEYS);
        start..KEYS.min(start + self.random.u8(1..=count_max))
    }

    /// Runs a step in each region of `keys`. Where it is accepted, they enter `stage`, and `change` without versions.
    fn step(&mut self, (step, restore): (Step, u64), keys: &Range<u8>, stage: Option<Stage>, change: bool) {
        self.now += 10;
        self.raised.extend(change.then_some(self.now));
        for (start, record) in self.regions.clone() {
            let end = self.end_of(start);
            let (first, last) = ([start.max(keys.start)], [end.min(keys.end)]);
            let instruction = Instruction::of_range(step, restore, self.now, KeyRange::new(&first, &last));
            if first < last
                && let Ok(next) = record.after(&instruction, KeyRange::new(&[start], &[end]))
            {
                self.regions.extend(next.map(|next| (start, next)));
                for key in &mut self.keys[first[0].into()..last[0].into()] {
                    *key = (if change { self.now } else { key.0 }, stage.unwrap_or(key.1));
                }
            }
        }
    }

    fn split_or_merge(&mut self) {
        let key = self.random.u8(..KEYS);
        let (start, record) = self.regions.range(..=key).next_back().map(|(at, it)| (*at, it.clone())).unwrap();
        let middle = self.end_of(start);
        if self.random.u8(..4) == 0 {
            self.regions.insert(key, record);
        } else if let Some(next) = self.regions.remove(&middle) {
            let bounds = [[start], [middle], [self.end_of(start)]];
            let left = (&record, KeyRange::new(&bounds[0], &bounds[1]));
            let right = (&next, KeyRange::new(&bounds[1], &bounds[2]));
            assert_eq!(MarksRecord::merged(left, right), MarksRecord::merged(right, left));
            self.regions.insert(start, MarksRecord::merged(left, right));
        }
    }

    /// No number is too low, and the recent ones are exact.
    fn check(&self) -> Result<(), String> {
        let recent = self.raised.iter().nth_back(3).copied().unwrap_or(0);
        for (&start, record) in &self.regions {
            assert_eq!(MarksRecord::decode(&record.encode()).as_ref(), Some(record));
            assert_eq!(RegionMarks::decode(&record.encode()).as_ref(), Some(&**record));
            assert!(record.spans(KeyRange::ALL).len() <= SPANS_MAX);
            for span in record.spans(KeyRange::new(&[start], &[self.end_of(start)])) {
                for &(history, stage) in &self.keys[span.start[0].into()..span.end[0].into()] {
                    let is_widened = history <= span.history
                        && span.history < recent
                        && span.stage == if stage == Stage::Restored { Stage::Plain } else { stage };
                    if (span.history, span.stage) != (history, stage) && !is_widened || span.history > record.history {
                        return Err(format!("{span:?} has a key that is {stage:?} since {history}"));
                    }
                }
            }
        }
        Ok(())
    }
}

fn run(seed: u64) -> Result<(), String> {
    let (regions, keys) = ([(0, MarksRecord::default())].into(), vec![(0, Stage::Plain); KEYS.into()]);
    let mut model = Model { random: fastrand::Rng::with_seed(seed), regions, keys, now: 0, raised: Vec::new() };
    for id in (1..60).step_by(3) {
        let keys = model.some_keys(8);
        let close = ((Step::Close, id), None, false);
        let clear = ((Step::Erase, id), Some(Stage::Plain), true);
        let hide = ((Step::Hide, id + 1), Some(Stage::Hidden), false);
        let block = ((Step::Begin, id + 1), Some(Stage::Blocked), true);
        let seal = ((Step::Seal, id + 1), Some(Stage::Sealed), false);
        let open = ((Step::Finish, id + 1), Some(Stage::Restored), true);
        // Done; aborted; not empty; begun by a store that had not learned of the cluster version.
        let steps = match model.random.u8(..4) {
            0 => vec![close, clear, hide, seal, open],
            1 => vec![close, hide, open],
            2 => vec![close, (open.0, None, false)],
            _ => vec![close, block, hide, seal, open],
        };
        for (done, &(step, stage, change)) in steps.iter().enumerate() {
            model.step(step, &keys, stage, change);
            model.split_or_merge();
            if done > 0 {
                let delayed = steps[model.random.usize(..done)].0;
                model.step(delayed, &keys, None, false);
            }
            let deleted = model.some_keys(3);
            model.step((Step::Erase, 0), &deleted, Some(Stage::Plain), true);
            model.check()?;
        }
    }
    Ok(())
}

#[test]
fn ranges_have_the_history_numbers_of_their_keys() {
    (0..30).for_each(|seed| assert_eq!(run(seed), Ok(()), "seed {seed}"));
}

#[cfg(feature = "failpoints")]
#[test]
fn planted_mistakes_are_found() {
    for mistake in [super::record::JOIN_WITH_LOWER_HISTORY, super::record::OPEN_WITHOUT_HISTORY] {
        nokv_engine::failpoint::set(Some(mistake));
        assert!((0..10).any(|seed| run(seed).is_err()), "{mistake}");
    }
    nokv_engine::failpoint::set(None);
}

#[test]
fn the_steps_of_release_0_3_write_its_records() {
    let (left, right) = (KeyRange::new(b"", b"m"), KeyRange::new(b"m", b""));
    let (mut record, mut marks, none) = (MarksRecord::default(), RegionMarks::default(), MarksRecord::default());
    for step in [Step::DeleteRange, Step::Begin, Step::Finish, Step::MarkOpen] {
        let instruction = Instruction::of_range(step, 7, 50, KeyRange::new(b"c", b"e"));
        record = MarksRecord::merged((&record.after(&instruction, left).unwrap().unwrap(), left), (&none, right));
        marks = instruction.check(&marks).unwrap().unwrap();
        assert_eq!((record.encode(), record.spans_to_copy(left).is_err()), (marks.encode(), step == Step::Begin));
    }
}

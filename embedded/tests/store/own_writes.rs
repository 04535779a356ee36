//! Ranges of one long transaction against a map: runs of puts and deletions that span pages, savepoints, and ranges
//! that are read on after later writes.

use std::collections::{BTreeMap, VecDeque};

use nokv_embedded::{Bytes, Db, MemoryEngine, Range};

const KEYS: usize = 150;

fn key(number: usize) -> Bytes {
    format!("{number:03}").into()
}

/// A range, and the pairs that it has yet to return.
struct Reading(Range<MemoryEngine>, VecDeque<(Bytes, Bytes)>);

impl Reading {
    fn take(&mut self, reverse: bool) -> Option<Bytes> {
        let Self(range, expected) = self;
        let (found, wanted) =
            if reverse { (range.next_back(), expected.pop_back()) } else { (range.next(), expected.pop_front()) };
        assert_eq!(found.transpose().unwrap(), wanted);
        wanted.map(|(key, _)| key)
    }
}

fn run(seed: u64) {
    let (db, mut random) = (Db::in_memory().unwrap(), fastrand::Rng::with_seed(seed));
    let mut model: BTreeMap<Bytes, Bytes> =
        (0..KEYS).filter(|_| random.u8(..4) > 0).map(|number| (key(number), "old".into())).collect();
    db.update(|txn| model.iter().try_for_each(|(key, value)| txn.put(key, value.clone()))).unwrap();
    let (mut txn, mut savepoints, mut open) = (db.begin(), Vec::new(), Vec::<Reading>::new());
    for step in 0..120 {
        let (first, reverse) = (random.usize(..KEYS), random.bool());
        let run = (first..KEYS.min(first + random.usize(1..40))).map(key);
        match random.u8(..12) {
            0 => run.for_each(|key| {
                txn.put(&key, step.to_string()).unwrap();
                model.insert(key, step.to_string().into());
            }),
            1 | 2 => run.for_each(|key| {
                txn.delete(&key).unwrap();
                model.remove(&key);
            }),
            3 => run.for_each(|key| txn.lock_key(key).unwrap()),
            4 => savepoints.push((txn.savepoint(), model.clone())),
            5 if !savepoints.is_empty() => {
                savepoints.truncate(random.usize(1..=savepoints.len()));
                let (savepoint, saved) = savepoints.last().unwrap();
                txn.roll_back_to(*savepoint).unwrap();
                model = saved.clone();
            }
            6 | 7 if !open.is_empty() => {
                let mut reading = open.swap_remove(random.usize(..open.len()));
                while reading.take(reverse ^ (random.u8(..8) == 0)).is_some() {}
            }
            _ => {
                let (from, to) = if random.bool() { (key(0), key(KEYS)) } else { (key(first / 2), key(first)) };
                let expected = model.range(from.clone()..to.clone()).map(|(key, value)| (key.clone(), value.clone()));
                let range = if to == key(KEYS) { txn.iter() } else { txn.range(from..to) };
                let mut reading = Reading(range, expected.collect());
                if let Some(job) = reading.take(reverse).filter(|_| random.bool()) {
                    txn.delete(&job).unwrap();
                    model.remove(&job);
                }
                open.push(reading);
            }
        }
    }
    txn.commit().unwrap();
    assert_eq!(db.snapshot().iter().map(Result::unwrap).collect::<BTreeMap<_, _>>(), model);
}

#[test]
fn ranges_show_the_writes_before_them_and_no_others() {
    (0..60).for_each(run);
}

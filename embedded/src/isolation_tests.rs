//! Seeded interleavings of all operations, judged by the isolation checker of the cluster's simulator.
//!
//! One operation at a time, a clock that the test sets and no background thread, so a seed always gives the same
//! history. The checker's timestamps are the numbers of the events. The expiry of an entry is a transaction that
//! deletes it.

#[path = "../../sim/src/checkers/serializable.rs"]
#[allow(dead_code, reason = "the embedded store has no pessimistic locks")]
mod checker;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fastrand::Rng;

use self::checker::{Anomaly, Step, anomalies};
use crate::builder::Options;
use crate::{Bytes, Db, Error, ExportWriter, Isolation, MemoryEngine, Result, Space, Transaction};

/// Keys `0..KEYS` are plain, and `KEYS..2 * KEYS` are in a space. They have the same names.
const KEYS: usize = 40;
const EVENTS: usize = 250;
const OPEN_MAX: usize = 4;

/// Calls the same method of a transaction, or of the space within it, whichever has the key.
macro_rules! within {
    ($run:expr, $open:expr, $key:expr, |$view:ident| $call:expr) => {
        if $key < KEYS {
            let $view = &mut $open.transaction;
            $call
        } else {
            let $view = &mut $open.transaction.space(&$run.space);
            $call
        }
    };
}

struct Open {
    transaction: Transaction<MemoryEngine>,
    start_ts: u64,
    steps: Vec<Step>,
    /// When each of its own writes expires.
    expiries: BTreeMap<usize, u64>,
}

struct Run {
    db: Db<MemoryEngine>,
    space: Space<MemoryEngine>,
    random: Rng,
    /// The keys that this run uses most.
    hot: Vec<usize>,
    history: Vec<checker::Transaction>,
    /// When each committed entry expires.
    expiries: BTreeMap<usize, u64>,
    /// The source of timestamps and of values.
    events: u64,
    now_ms: u64,
    conflicts: usize,
}

fn name(key: usize) -> String {
    format!("{:02}", key % KEYS)
}

fn number(text: &[u8]) -> u64 {
    std::str::from_utf8(text).unwrap().trim().parse().unwrap()
}

fn found(value: Result<Option<Bytes>>) -> Option<u64> {
    value.unwrap().map(|value| number(&value))
}

/// The first or last `limit` items.
fn some<T>(items: impl DoubleEndedIterator<Item = Result<T>>, limit: usize, reverse: bool) -> Vec<T> {
    let taken: Result<_> = if reverse { items.rev().take(limit).collect() } else { items.take(limit).collect() };
    taken.unwrap()
}

impl Run {
    fn new(isolation: Isolation, seed: u64) -> Self {
        let (mut random, now_ms) = (Rng::with_seed(seed), 1_000_000);
        let mut options = Options { isolation, clock_ms: Some(Arc::new(now_ms.into())), ..Options::default() };
        if random.u8(..4) == 0 {
            options.recent_commits_bytes = 1_000;
        }
        if random.bool() {
            options.newest_versions_bytes = 0;
        }
        let db = Db::unkept_with(MemoryEngine::new(), options).unwrap();
        let (space, hot) = (db.space("space").unwrap(), (0..6).map(|_| random.usize(..2 * KEYS)).collect());
        let (history, expiries) = Default::default();
        let mut run = Self { db, space, random, hot, history, expiries, events: 0, now_ms, conflicts: 0 };
        // Enough rows for scans of several pages.
        if run.random.bool() {
            (0..2 * KEYS).for_each(|key| run.single(key));
        }
        run
    }

    fn tick(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    fn key(&mut self) -> usize {
        if self.random.bool() { self.hot[self.random.usize(..self.hot.len())] } else { self.random.usize(..2 * KEYS) }
    }

    /// A new value, as a number and as bytes. Some are too long for a commit record.
    fn value(&mut self) -> (u64, Bytes) {
        let (value, width) = (self.tick(), if self.random.u8(..8) == 0 { 300 } else { 1 });
        (value, format!("{value:width$}").into())
    }

    fn ttl_ms(&mut self, key: usize) -> Option<u64> {
        (key >= KEYS && self.random.bool()).then(|| self.random.u64(1..40))
    }

    /// Records steps that took place at one moment.
    fn record_alone(&mut self, steps: Vec<Step>, expiries: &BTreeMap<usize, u64>) {
        let start_ts = self.tick();
        self.record_commit(start_ts, steps, expiries);
    }

    fn record_commit(&mut self, start_ts: u64, steps: Vec<Step>, expiries: &BTreeMap<usize, u64>) {
        let mut committed = checker::Transaction { start_ts, commit_ts: Some(start_ts), steps };
        if committed.writes().next().is_some() {
            committed.commit_ts = Some(self.tick());
        }
        for (key, _) in committed.writes() {
            self.expiries.remove(&key);
        }
        self.expiries.extend(expiries);
        self.history.push(committed);
        if let Some((&key, _)) = self.expiries.iter().find(|(_, ends_ms)| **ends_ms <= self.now_ms) {
            self.record_alone(vec![Step::Write(key, None)], &BTreeMap::new());
        }
    }

    /// An operation outside any transaction.
    fn single(&mut self, key: usize) {
        let ((value, bytes), ttl_ms, mut expiries) = (self.value(), self.ttl_ms(key), BTreeMap::new());
        let (db, space, name) = (&self.db, &self.space, name(key));
        let put = Step::Write(key, Some(value));
        let step = match (self.random.u8(..8), key < KEYS, ttl_ms) {
            (0, true, _) => Ok(Step::Get(key, found(db.get(name)))),
            (0, false, _) => Ok(Step::Get(key, found(space.get(name)))),
            (1, true, _) => db.delete(name).map(|_| Step::Write(key, None)),
            (1, false, _) => space.delete(name).map(|_| Step::Write(key, None)),
            (2, true, _) => {
                let mut export = Vec::new();
                let mut writer = ExportWriter::new(&mut export).unwrap();
                writer.add(name.as_bytes(), &bytes).and_then(|()| writer.finish()).unwrap();
                db.import(&export[..]).map(|_| put)
            }
            (_, true, _) => db.put(name, bytes).map(|_| put),
            (_, false, None) => space.put(name, bytes).map(|_| put),
            (_, false, Some(ttl_ms)) => {
                expiries.insert(key, self.now_ms + ttl_ms);
                space.put_with_ttl(name, bytes, Duration::from_millis(ttl_ms)).map(|_| put)
            }
        };
        self.record_alone(vec![step.unwrap()], &expiries);
    }

    fn begin(&mut self) -> Open {
        let (transaction, start_ts) = (self.db.begin(), self.tick());
        Open { transaction, start_ts, steps: Vec::new(), expiries: BTreeMap::new() }
    }

    fn operate(&mut self, open: &mut Open) {
        let key = self.key();
        match self.random.u8(..12) {
            0..2 => open.steps.push(Step::Get(key, found(within!(self, open, key, |view| view.get(name(key)))))),
            2 => {
                let keys = [key % KEYS, self.key() % KEYS];
                let values = open.transaction.batch_get(keys.map(name)).unwrap();
                let value = |key| values.get(name(key).as_bytes()).map(|value| number(value));
                open.steps.extend(keys.map(|key| Step::Get(key, value(key))));
            }
            3 => {
                let value = within!(self, open, key, |view| view.get_for_update(name(key)));
                open.steps.push(Step::Get(key, found(value)));
            }
            4 => within!(self, open, key, |view| view.lock_key(name(key))).unwrap(),
            5..8 => self.scan(open, key),
            8 => self.write_and_roll_back(open, key),
            _ => self.write(open, key),
        }
    }

    fn write_and_roll_back(&mut self, open: &mut Open, key: usize) {
        let savepoint = open.transaction.savepoint();
        // What is read after a savepoint still affects the program.
        open.steps.push(Step::Get(key, found(within!(self, open, key, |view| view.get(name(key))))));
        let (steps, expiries) = (open.steps.len(), open.expiries.clone());
        self.write(open, key);
        open.transaction.roll_back_to(savepoint).unwrap();
        open.steps.truncate(steps);
        open.expiries = expiries;
    }

    /// A put, a deletion, or an insert that depends on the key's absence.
    fn write(&mut self, open: &mut Open, key: usize) {
        let ((value, bytes), ttl_ms, name) = (self.value(), self.ttl_ms(key), name(key));
        let kind = self.random.u8(..4);
        let written = match (kind, ttl_ms.map(Duration::from_millis)) {
            (0, _) => within!(self, open, key, |view| view.delete(&name)),
            (1, None) => within!(self, open, key, |view| view.insert(&name, bytes)),
            (1, Some(ttl)) => open.transaction.space(&self.space).insert_with_ttl(&name, bytes, ttl),
            (_, None) => within!(self, open, key, |view| view.put(&name, bytes)),
            (_, Some(ttl)) => open.transaction.space(&self.space).put_with_ttl(&name, bytes, ttl),
        };
        if let Err(Error::AlreadyExists { .. }) = written {
            return open.steps.push(Step::Get(key, Some(self.peek(open, key))));
        }
        written.unwrap();
        open.steps.extend((kind == 1).then_some(Step::Get(key, None)));
        open.steps.push(Step::Write(key, (kind > 0).then_some(value)));
        open.expiries.remove(&key);
        open.expiries.extend(ttl_ms.filter(|_| kind > 0).map(|ttl_ms| (key, self.now_ms + ttl_ms)));
    }

    /// The value that `open` should see, from the history: reading it would add it to the reads that are validated.
    /// Zero, which is never written, if it should see none.
    fn peek(&self, open: &Open, key: usize) -> u64 {
        let before = self.history.iter().filter(|it| it.commit_ts.is_some_and(|at| at < open.start_ts));
        let mut steps = before.flat_map(|it| &it.steps).chain(&open.steps);
        let last = steps.rfind(|step| matches!(step, Step::Write(written, _) if *written == key));
        if let Some(Step::Write(_, Some(value))) = last { *value } else { 0 }
    }

    /// A range around `key` with random bounds, as indexes and as bounds.
    fn bounds(&mut self, key: usize) -> (Range<usize>, (Bound<String>, Bound<String>)) {
        let (base, width) = (key / KEYS * KEYS, if self.random.u8(..4) == 0 { KEYS } else { 4 });
        let first = key.saturating_sub(self.random.usize(..width)).max(base);
        let last = (key + self.random.usize(..width)).min(base + KEYS - 1);
        let (start, from) = match self.random.u8(..8) {
            0 => (base, Bound::Unbounded),
            1..3 if first < last => (first + 1, Bound::Excluded(name(first))),
            _ => (first, Bound::Included(name(first))),
        };
        let (end, to) = match self.random.u8(..8) {
            0 => (base + KEYS, Bound::Unbounded),
            1..4 => (last + 1, Bound::Included(name(last))),
            _ => (last, Bound::Excluded(name(last))),
        };
        (start..end, (from, to))
    }

    fn scan(&mut self, open: &mut Open, key: usize) {
        let (mut keys, bounds) = self.bounds(key);
        let (limit, reverse) = ([0, 1, 3, 20, KEYS][self.random.usize(..5)], self.random.bool());
        let (kind, base) = (self.random.u8(..8), key / KEYS * KEYS);
        let pairs = match kind {
            0 => {
                keys = key / 10 * 10..key / 10 * 10 + 10;
                within!(self, open, key, |view| some(view.prefix(&name(key)[..1]), limit, reverse))
            }
            1 => {
                keys = base..base + KEYS;
                within!(self, open, key, |view| some(view.iter(), limit, reverse))
            }
            2..4 => {
                let names = within!(self, open, key, |view| some(view.range(bounds).keys(), limit, reverse));
                let value = |name: &Bytes| self.peek(open, base + number(name) as usize).to_string().into();
                names.iter().map(|name| (name.clone(), value(name))).collect()
            }
            _ => within!(self, open, key, |view| some(view.range(bounds), limit, reverse)),
        };
        let rows = pairs.iter().map(|(name, value)| (base + number(name) as usize, number(value))).collect();
        open.steps.push(Step::Scan { keys, limit, reverse, rows });
    }

    fn end(&mut self, Open { transaction, start_ts, steps, expiries }: Open) {
        match (self.random.u8(..10) > 0).then(|| transaction.commit()) {
            Some(Ok(_)) => return self.record_commit(start_ts, steps, &expiries),
            Some(Err(Error::Conflict { .. } | Error::TransactionTooOld { .. })) => self.conflicts += 1,
            Some(Err(error)) => panic!("{error}"),
            None => {}
        }
        self.history.push(checker::Transaction { start_ts, commit_ts: None, steps });
    }

    fn of(isolation: Isolation, seed: u64) -> Self {
        let (mut run, mut open) = (Self::new(isolation, seed), Vec::new());
        for _ in 0..EVENTS {
            let (at, key) = (run.random.usize(..OPEN_MAX), run.key());
            match run.random.u8(..40) {
                0 => drop(run.db.sweep_spaces().unwrap()),
                1 => run.db.collect_garbage().unwrap(),
                2..5 => {
                    run.now_ms += run.random.u64(1..8);
                    run.db.store().options.clock_ms.as_ref().unwrap().store(run.now_ms, Ordering::SeqCst);
                    run.record_alone(Vec::new(), &BTreeMap::new());
                }
                5..8 => run.single(key),
                _ if at >= open.len() => open.push(run.begin()),
                8..16 => run.end(open.swap_remove(at)),
                _ => run.operate(&mut open[at]),
            }
        }
        open.into_iter().for_each(|open| run.end(open));
        run
    }
}

fn assert_serializable(seeds: Range<u64>) {
    let (mut commits, mut conflicts) = (0, 0);
    for seed in seeds {
        let run = Run::of(Isolation::Serializable, seed);
        assert_eq!(anomalies(&run.history), BTreeMap::new(), "seed {seed}");
        let reads_and_writes = |it: &&checker::Transaction| it.steps.len() > 1 && it.commit_ts > Some(it.start_ts);
        commits += run.history.iter().filter(reads_and_writes).count();
        conflicts += run.conflicts;
    }
    println!("{commits} commits of several steps, {conflicts} conflicts");
    assert!(conflicts > 0 && commits > conflicts / 4, "{commits} commits, {conflicts} conflicts");
}

#[test]
fn serializable_transactions_have_no_anomaly() {
    assert_serializable(0..200);
}

#[test]
#[ignore = "takes minutes"]
fn serializable_transactions_have_no_anomaly_in_ten_thousand_seeds() {
    let first = std::env::var("FIRST_SEED").map_or(0, |text| text.parse().expect("FIRST_SEED must be a number"));
    assert_serializable(first..first + 10_000);
}

#[test]
fn snapshot_isolation_has_write_skew_and_phantoms_and_keeps_its_snapshots() {
    let kinds = |seed| anomalies(&Run::of(Isolation::Snapshot, seed).history).into_keys();
    let found: BTreeSet<_> = (0..100).flat_map(kinds).collect();
    assert_eq!(found, [Anomaly::Phantom, Anomaly::WriteSkew, Anomaly::StaleRead].into());
}

#[test]
fn a_seed_gives_the_same_history() {
    assert_eq!(Run::of(Isolation::Serializable, 7).history, Run::of(Isolation::Serializable, 7).history);
}

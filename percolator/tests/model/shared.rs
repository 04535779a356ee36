//! Shared and exclusive locks on one key against a readers-writer lock: who is granted what, who is listed as a holder,
//! and which value a holder sees. Every transaction that ends is replaced by a new one.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange, MemoryEngine};
use nokv_percolator::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseResult, TestRng, TestRunner};

const TRANSACTIONS: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Action {
    Lock { shared: bool },
    Prewrite { writes: bool },
    Commit,
    RollBack,
    Release,
    Close,
}

#[derive(Default)]
struct World {
    engine: MemoryEngine,
    clock: u64,
    transactions: [Option<Timestamp>; TRANSACTIONS],
    holders: BTreeMap<Timestamp, LockKind>,
    is_shared: bool,
    is_closed: bool,
    value: Option<Bytes>,
}

fn key() -> Key {
    Key::encode(b"k")
}

fn value_of(start_ts: Timestamp) -> Bytes {
    start_ts.0.to_string().into()
}

impl World {
    fn now(&mut self) -> Timestamp {
        self.clock += 1;
        Timestamp(self.clock)
    }

    fn apply<R>(&self, outcome: Result<Outcome<R>>) -> R {
        let outcome = outcome.unwrap();
        self.engine.write(&outcome.batch, false).unwrap();
        outcome.reply
    }

    fn others(&self, start_ts: Timestamp) -> Vec<Timestamp> {
        self.holders.keys().copied().filter(|holder| *holder != start_ts).collect()
    }

    fn lock(&mut self, start_ts: Timestamp, shared: bool) -> TestCaseResult {
        let command = PessimisticLock {
            keys: vec![(key(), false)],
            primary: "p".into(),
            start_ts,
            ttl_ms: 1,
            for_update_ts: self.now(),
            min_commit_ts: Timestamp::ZERO,
            returns_values: true,
            only_if_exists: false,
        };
        let mode = if shared { LockMode::Shared } else { LockMode::Exclusive };
        let reply = self.apply(command.execute_in(&self.engine.view(), mode));
        let (held, others) = (self.holders.get(&start_ts).copied(), self.others(start_ts));
        let is_open = self.is_shared && !self.is_closed;
        if !(others.is_empty() || shared && (held.is_some() || is_open)) {
            prop_assert_eq!(reply.map_err(|error| named(&error)), Err(others.first().copied()));
            return Ok(());
        }
        prop_assert_eq!(reply, Ok(vec![self.value.clone()]));
        if held.is_none_or(|held| held == LockKind::Pessimistic) {
            self.holders.insert(start_ts, LockKind::Pessimistic);
            self.is_shared = shared && (held.is_none() || self.is_shared);
        }
        Ok(())
    }

    fn prewrite(&mut self, start_ts: Timestamp, writes: bool) -> TestCaseResult {
        let Some(held) = self.holders.get(&start_ts).copied() else { return Ok(()) };
        let op = if writes { MutationOp::Put(value_of(start_ts)) } else { MutationOp::Lock };
        let command = Prewrite {
            mutations: vec![Mutation { key: key(), op, assertion: Assertion::None, guard: KeyGuard::PessimisticLock }],
            primary: "p".into(),
            start_ts,
            ttl_ms: 1,
            txn_size: 0,
            min_commit_ts: Timestamp::ZERO,
            for_update_ts: self.now(),
            commit_by: CommitBy::TwoPhases,
            assertion_level: AssertionLevel::Off,
        };
        let errors = self.apply(command.execute(&self.engine.view())).errors;
        let is_refused = writes && held == LockKind::Pessimistic && !self.others(start_ts).is_empty();
        let lost = is_refused.then(|| KeyError::PessimisticLockNotFound { start_ts, key: "k".into() });
        prop_assert_eq!(&errors, &Vec::from_iter(lost));
        if errors.is_empty() && held == LockKind::Pessimistic {
            self.is_shared &= !writes;
            self.holders.insert(start_ts, if writes { LockKind::Put } else { LockKind::Lock });
        }
        Ok(())
    }

    fn step(&mut self, number: usize, action: Action) -> TestCaseResult {
        let now = self.now();
        let (start_ts, keys) = (*self.transactions[number].get_or_insert(now), vec![key()]);
        match action {
            Action::Lock { shared } => self.lock(start_ts, shared)?,
            Action::Prewrite { writes } => self.prewrite(start_ts, writes)?,
            Action::Commit | Action::RollBack => {
                let commit_ts = if matches!(action, Action::Commit) { self.now() } else { Timestamp::ZERO };
                self.apply(ResolveLock { keys, start_ts, commit_ts }.execute(&self.engine.view())).unwrap();
                if self.holders.remove(&start_ts) == Some(LockKind::Put) && !commit_ts.is_zero() {
                    self.value = Some(value_of(start_ts));
                }
                self.transactions[number] = None;
            }
            Action::Release => {
                let command = PessimisticRollback { keys, start_ts, for_update_ts: now };
                self.apply(command.execute(&self.engine.view())).unwrap();
                self.holders.retain(|holder, kind| *holder != start_ts || *kind != LockKind::Pessimistic);
            }
            Action::Close => {
                self.apply(CloseSharedLocks { key: key() }.execute(&self.engine.view()));
                self.is_closed = true;
            }
        }
        self.is_shared &= !self.holders.is_empty();
        self.is_closed &= self.is_shared;
        let scan = ScanLock { range: KeyRange::ALL, max_ts: Timestamp::MAX, limit: 1 };
        let listed = scan.execute(&self.engine.view()).unwrap().locks;
        prop_assert_eq!(
            &listed.iter().map(|lock| (lock.start_ts, lock.kind)).collect::<BTreeMap<_, _>>(),
            &self.holders
        );
        Ok(())
    }
}

fn named(error: &KeyError) -> Option<Timestamp> {
    if let KeyError::Locked(lock) = error { Some(lock.start_ts) } else { None }
}

/// Runs the same random histories every time. Returns the first difference from the model.
fn first_difference() -> Option<String> {
    let action = prop_oneof![
        6 => Just(Action::Lock { shared: true }),
        2 => Just(Action::Lock { shared: false }),
        4 => any::<bool>().prop_map(|writes| Action::Prewrite { writes }),
        3 => Just(Action::Commit),
        1 => Just(Action::RollBack),
        2 => Just(Action::Release),
        1 => Just(Action::Close),
    ];
    let config = Config { cases: 200, failure_persistence: None, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let outcome = runner.run(&vec((0..TRANSACTIONS, action), 1..80), |steps| {
        let mut world = World::default();
        steps.into_iter().try_for_each(|(number, action)| world.step(number, action))
    });
    outcome.err().map(|error| error.to_string())
}

#[test]
fn shared_locks_are_a_readers_writer_lock() {
    assert_eq!(first_difference(), None);
}

#[cfg(feature = "failpoints")]
#[test]
fn failpoints_of_shared_locks_are_found() {
    for name in [failpoint::OVERLOOK_OTHER_HOLDERS, failpoint::RELEASE_ALL_HOLDERS] {
        failpoint::set(Some(name));
        let difference = first_difference();
        failpoint::set(None);
        assert!(difference.is_some(), "{name}");
    }
}

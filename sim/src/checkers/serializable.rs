//! Serializability in commit order: each transaction is replayed on what was committed before its commit timestamp, and
//! must read the same as it did. Every transaction must also have read the snapshot of its start timestamp.
//!
//! A stale read alone may fit another serial order. Two transactions that each miss a write of the other fit none: that
//! is reported as write skew, or as a phantom if one of them has missed a row that entered or left a range.

use std::collections::BTreeMap;
use std::ops::Range;

/// A read with its result, or a write. Keys and values are numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Reads a key from the snapshot.
    Get(usize, Option<u64>),
    /// Reads the newest value of a key under a pessimistic lock.
    GetLocked(usize, Option<u64>),
    /// Reads the first or last rows of a range.
    Scan {
        /// The range.
        keys: Range<usize>,
        /// Maximum number of rows.
        limit: usize,
        /// True for descending order.
        reverse: bool,
        /// The result.
        rows: Vec<(usize, u64)>,
    },
    /// Puts or deletes a key.
    Write(usize, Option<u64>),
}

/// A transaction that has reached its commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Its start timestamp.
    pub start_ts: u64,
    /// Its commit timestamp, if it committed; the start timestamp if it only read.
    pub commit_ts: Option<u64>,
    /// Its steps, in order.
    pub steps: Vec<Step>,
}

/// Kinds of anomalies, the most specific first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// Two transactions each miss a write of the other, and one of these adds a row to a range or removes one.
    Phantom,
    /// Two transactions each miss a write of the other.
    WriteSkew,
    /// A read was right at the start timestamp, but not at the commit timestamp.
    StaleRead,
    /// A read differs from the snapshot of the start timestamp.
    BrokenSnapshot,
}

type State = BTreeMap<usize, u64>;

impl Transaction {
    /// Its puts and deletions, in order.
    pub fn writes(&self) -> impl Iterator<Item = (usize, Option<u64>)> {
        self.steps.iter().filter_map(|step| match step {
            Step::Write(key, value) => Some((*key, *value)),
            _ => None,
        })
    }

    /// The reads that have other results on `state`, each with that result. Locking reads only if `with_locked`.
    fn differences(&self, mut state: State, with_locked: bool) -> Vec<(&Step, Step)> {
        let mut differences = Vec::new();
        for step in &self.steps {
            let replayed = match step.clone() {
                Step::Get(key, _) => Step::Get(key, state.get(&key).copied()),
                Step::GetLocked(key, _) if with_locked => Step::GetLocked(key, state.get(&key).copied()),
                Step::GetLocked(..) => continue,
                Step::Scan { keys, limit, reverse, .. } => {
                    let all = state.range(keys.clone()).map(|(key, value)| (*key, *value));
                    let rows = if reverse { all.rev().take(limit).collect() } else { all.take(limit).collect() };
                    Step::Scan { keys, limit, reverse, rows }
                }
                Step::Write(key, value) => {
                    write(&mut state, key, value);
                    continue;
                }
            };
            if replayed != *step {
                differences.push((step, replayed));
            }
        }
        differences
    }
}

fn write(state: &mut State, key: usize, value: Option<u64>) {
    match value {
        Some(value) => state.insert(key, value),
        None => state.remove(&key),
    };
}

/// For each key, its values by commit timestamp and start timestamp; `None` is a deletion.
#[derive(Default)]
struct Versions(BTreeMap<usize, BTreeMap<(u64, u64), Option<u64>>>);

impl Versions {
    fn of(history: &[Transaction]) -> Self {
        let mut versions = Versions::default();
        for transaction in history {
            let Some(commit_ts) = transaction.commit_ts else { continue };
            for (key, value) in transaction.writes() {
                versions.0.entry(key).or_default().insert((commit_ts, transaction.start_ts), value);
            }
        }
        versions
    }

    /// What the transactions other than `reader` have committed up to `at`.
    fn state(&self, at: u64, reader: &Transaction) -> State {
        let values = self.0.iter().filter_map(|(key, versions)| {
            let (_, value) = versions.range(..=(at, u64::MAX)).rfind(|((_, writer), _)| *writer != reader.start_ts)?;
            Some((*key, (*value)?))
        });
        values.collect()
    }

    /// The anomaly that `reader` contributes if it has missed a write of `writer`.
    fn missed(&self, reader: &Transaction, writer: &Transaction) -> Option<Anomaly> {
        if writer.commit_ts? <= reader.start_ts {
            return None;
        }
        let mut state = self.state(reader.start_ts, reader);
        writer.writes().for_each(|(key, value)| write(&mut state, key, value));
        let keys = |rows: &[(usize, u64)]| rows.iter().map(|(key, _)| *key).collect::<Vec<_>>();
        let kind = |difference: &(&Step, Step)| match difference {
            (Step::Scan { rows, .. }, Step::Scan { rows: other, .. }) if keys(rows) != keys(other) => Anomaly::Phantom,
            _ => Anomaly::WriteSkew,
        };
        reader.differences(state, false).iter().map(kind).min()
    }
}

/// The first anomaly of each kind in `history`, with its description.
pub fn anomalies(history: &[Transaction]) -> BTreeMap<Anomaly, String> {
    let versions = Versions::of(history);
    let mut found = BTreeMap::new();
    for reader in history {
        let at_start = versions.state(reader.start_ts, reader);
        if let Some((_, right)) = reader.differences(at_start, false).first() {
            found.entry(Anomaly::BrokenSnapshot).or_insert_with(|| format!("{reader:?} should read {right:?}"));
            continue;
        }
        let Some(commit_ts) = reader.commit_ts else { continue };
        let stale = reader.differences(versions.state(commit_ts, reader), true);
        let Some((_, right)) = stale.first() else { continue };
        found.entry(Anomaly::StaleRead).or_insert_with(|| format!("{reader:?} should read {right:?}"));
        for other in history.iter().filter(|other| other.commit_ts.is_some_and(|at| at < commit_ts)) {
            let Some(one) = versions.missed(reader, other) else { continue };
            let Some(two) = versions.missed(other, reader) else { continue };
            found.entry(one.min(two)).or_insert_with(|| format!("{other:?} and {reader:?}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::Anomaly::{BrokenSnapshot, Phantom, StaleRead, WriteSkew};
    use super::Step::{Get, GetLocked, Write};
    use super::*;

    fn committed(start_ts: u64, commit_ts: u64, steps: &[Step]) -> Transaction {
        Transaction { start_ts, commit_ts: Some(commit_ts), steps: steps.to_vec() }
    }

    fn kinds(history: &[Transaction]) -> Vec<Anomaly> {
        anomalies(history).into_keys().collect()
    }

    fn scan(limit: usize, rows: &[(usize, u64)]) -> Step {
        Step::Scan { keys: 0..9, limit, reverse: false, rows: rows.to_vec() }
    }

    #[test]
    fn write_skew_needs_both_commits() {
        let first = committed(1, 3, &[Get(0, None), Write(1, Some(7))]);
        let second = committed(2, 4, &[Get(1, None), Write(0, Some(8))]);
        assert_eq!(kinds(&[first.clone(), second.clone()]), [WriteSkew, StaleRead]);
        assert_eq!(kinds(&[first, Transaction { commit_ts: None, ..second }]), []);
    }

    #[test]
    fn two_inserts_into_an_empty_range_are_a_phantom() {
        let insert = |start_ts, key| committed(start_ts, start_ts + 2, &[scan(5, &[]), Write(key, Some(start_ts))]);
        assert_eq!(kinds(&[insert(1, 1), insert(2, 2)]), [Phantom, StaleRead]);
    }

    #[test]
    fn a_scan_depends_only_on_the_rows_up_to_its_limit() {
        let history = |key| {
            let reader = committed(3, 6, &[scan(1, &[(4, 1)]), Write(8, Some(3))]);
            [committed(1, 2, &[Write(4, Some(1))]), reader, committed(4, 5, &[Write(key, Some(2))])]
        };
        assert_eq!((kinds(&history(5)), kinds(&history(3))), (vec![], vec![StaleRead]));
    }

    #[test]
    fn only_a_locking_read_may_be_newer_than_the_snapshot() {
        let history = |read| [committed(2, 3, &[Write(0, Some(7))]), committed(1, 4, &[read])];
        assert_eq!(kinds(&history(GetLocked(0, Some(7)))), []);
        assert_eq!(kinds(&history(GetLocked(0, None))), [StaleRead]);
        assert_eq!(kinds(&history(Get(0, Some(7)))), [BrokenSnapshot]);
    }
}

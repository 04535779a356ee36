//! Optimistic and pessimistic transactions that read keys and ranges and write other keys. Beside them run blind
//! writers, which commit in one phase or asynchronously, and readers that push commit timestamps.
//!
//! Whether and when a transaction committed is taken from the commit records that replicas applied, so transactions
//! with an undetermined outcome are checked like all others.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;
use nokv_client::{Client, Error, Isolation, ScanRange};
use parking_lot::Mutex;

use super::{Ended, LETTERS, TikvClient, Workloads, locking, number_in, value_of};
use crate::checkers::serializable::{Step, Transaction, anomalies};
use crate::random::Random;

/// The keys under each letter. Regions are split at and between them.
const SUFFIXES: [&str; 3] = ["a03", "r03", "w03"];
const KEYS: usize = LETTERS.len() * SUFFIXES.len();

/// The history of the workload.
#[derive(Debug, Default)]
pub struct Isolated {
    /// By start timestamp, with the commit timestamps that clients were given.
    history: Mutex<BTreeMap<u64, Transaction>>,
    /// Start timestamps of transactions that were reported as not committed.
    failed: Mutex<BTreeSet<u64>>,
}

/// The key with this number; empty, which ends no range, after the last one.
fn key(number: usize) -> String {
    let (letter, suffix) = (LETTERS.get(number / SUFFIXES.len()), SUFFIXES.get(number % SUFFIXES.len()));
    letter.zip(suffix).map(|(letter, suffix)| format!("{letter}{suffix}")).unwrap_or_default()
}

fn number(value: Option<Bytes>) -> Option<u64> {
    value.map(|value| number_in(&value).unwrap_or(0))
}

impl Isolated {
    pub(super) async fn operate(
        &self,
        workloads: &Workloads,
        client: &Client,
        other: &TikvClient,
        random: &mut Random,
    ) {
        let outcome = match random.below(10) {
            0..2 => return self.read_pushing(other, random).await,
            2..5 => self.write_blindly(workloads, client, random).await,
            _ => self.read_and_write(workloads, client, random).await,
        };
        if let Err(error) = outcome {
            workloads.ended("isolation", &error);
        }
    }

    /// Reads keys as TiKV's clients do, which makes the owners of locks commit later.
    async fn read_pushing(&self, client: &TikvClient, random: &mut Random) {
        let Some(at) = client.draw().await else { return };
        let read = async |index| Some(Step::Get(index, number(client.get(&key(index), at).await?)));
        let reads: Vec<_> = (0..4).map(|_| read(random.index(KEYS))).collect();
        let steps = join_all(reads).await.into_iter().flatten().collect();
        self.history.lock().insert(at.0, Transaction { start_ts: at.0, commit_ts: Some(at.0), steps });
    }

    async fn write_blindly(&self, workloads: &Workloads, client: &Client, random: &mut Random) -> Result<(), Error> {
        // Its commit timestamp may lie just above its start: only `max_ts` keeps it above the reads of this pause.
        let mut transaction = client.begin_within_request().await?;
        tokio::time::sleep(random.millis(0, 20)).await;
        let mut steps = Vec::new();
        for _ in 0..random.between(1, 2) {
            steps.push(write(workloads, &mut transaction, random.index(KEYS), random)?);
        }
        self.commit(workloads, transaction, steps).await;
        Ok(())
    }

    async fn read_and_write(&self, workloads: &Workloads, client: &Client, random: &mut Random) -> Result<(), Error> {
        let client = client.with_isolation(workloads.scenario.isolation().unwrap_or(Isolation::Serializable));
        let locks = random.chance(200);
        let mut transaction = if locks { client.begin_pessimistic().await? } else { client.begin().await? };
        let mut steps = Vec::new();
        for _ in 0..random.between(1, 3) {
            let index = random.index(KEYS);
            match random.below(10) {
                0..3 => steps.push(Step::Get(index, number(transaction.get(key(index)).await?))),
                3 => {
                    let indexes = [index, random.index(KEYS)];
                    let values = transaction.batch_get(indexes.map(key)).await?;
                    let value = |index| number(values.get(key(index).as_bytes()).cloned());
                    steps.extend(indexes.map(|index| Step::Get(index, value(index))));
                }
                4..7 => steps.push(scan(&transaction, index, random).await?),
                7 => steps.extend(take_jobs(&mut transaction, random).await?),
                _ => {
                    if random.chance(300) {
                        steps.push(Step::Get(index, number(transaction.get(key(index)).await?)));
                    }
                    let value = number(transaction.get_for_update(key(index)).await?);
                    steps.push(if locks { Step::GetLocked(index, value) } else { Step::Get(index, value) });
                    if random.chance(700) {
                        steps.push(write(workloads, &mut transaction, index, random)?);
                    }
                }
            }
            if random.chance(200) {
                steps.push(write(workloads, &mut transaction, random.index(KEYS), random)?);
            }
        }
        tokio::time::sleep(random.millis(0, 10)).await;
        if random.chance(800) {
            steps.push(write(workloads, &mut transaction, random.index(KEYS), random)?);
        }
        self.commit(workloads, transaction, steps).await;
        Ok(())
    }

    async fn commit(&self, workloads: &Workloads, transaction: nokv_client::Transaction, steps: Vec<Step>) {
        let start_ts = transaction.start_ts().0;
        workloads.world.note(format_args!("isolation: {start_ts} commits {steps:?}"));
        self.history.lock().insert(start_ts, Transaction { start_ts, commit_ts: None, steps });
        match transaction.commit().await {
            Ok(at) => self.history.lock().get_mut(&start_ts).into_iter().for_each(|it| it.commit_ts = Some(at.0)),
            Err(error) if workloads.ended("isolation", &error) == Ended::Without => {
                self.failed.lock().insert(start_ts);
            }
            Err(_) => {}
        }
    }

    /// Resolves every lock that is left.
    pub(super) async fn read_all(&self, client: &Client) -> Result<(), Error> {
        client.scan(ScanRange::all(), KEYS).await?;
        locking::clear(client, (0..KEYS).map(key)).await
    }

    pub(super) fn judge(&self, workloads: &Workloads) -> Result<(), String> {
        let applied = workloads.world.invariants.history.lock();
        let records = applied.iter().flat_map(|applied| &applied.commits);
        let commits: BTreeMap<u64, u64> = records.map(|((_, at), (start_ts, _))| (*start_ts, *at)).collect();
        let mut history: Vec<Transaction> = self.history.lock().values().cloned().collect();
        for transaction in history.iter_mut().filter(|it| it.writes().next().is_some()) {
            let applied = commits.get(&transaction.start_ts).copied();
            let is_known = transaction.commit_ts.is_some() || self.failed.lock().contains(&transaction.start_ts);
            if is_known && applied != transaction.commit_ts {
                return Err(format!("{transaction:?} has the commit timestamp {applied:?} on the replicas"));
            }
            transaction.commit_ts = applied;
        }
        let forbidden = anomalies(&history).into_iter().find(|(anomaly, _)| workloads.scenario.forbids(*anomaly));
        forbidden.map_or(Ok(()), |(anomaly, text)| Err(format!("{anomaly:?}: {text}")))
    }
}

fn write(
    workloads: &Workloads,
    transaction: &mut nokv_client::Transaction,
    index: usize,
    random: &mut Random,
) -> Result<Step, Error> {
    let value = random.chance(650).then(|| workloads.unique());
    match value {
        Some(value) => transaction.put(key(index), value_of(value, random))?,
        None => transaction.delete(key(index))?,
    }
    Ok(Step::Write(index, value))
}

async fn scan(transaction: &nokv_client::Transaction, first: usize, random: &mut Random) -> Result<Step, Error> {
    let keys = first..KEYS.min(first + 1 + random.index(6));
    let (limit, reverse) = (if random.chance(500) { KEYS } else { random.index(3) }, random.chance(400));
    scan_keys(transaction, keys, limit, reverse).await
}

/// Scans the same keys again and again, and deletes most of what it finds first, as a worker does with a queue.
async fn take_jobs(transaction: &mut nokv_client::Transaction, random: &mut Random) -> Result<Vec<Step>, Error> {
    let (first, reverse, mut steps) = (random.index(KEYS / 2), random.chance(400), Vec::new());
    for _ in 0..4 {
        let step = scan_keys(transaction, first..first + KEYS / 2, 1 + random.index(2), reverse).await?;
        let job = if let Step::Scan { rows, .. } = &step { rows.first().map(|(index, _)| *index) } else { None };
        steps.push(step);
        if let Some(index) = job.filter(|_| random.chance(600)) {
            transaction.delete(key(index))?;
            steps.push(Step::Write(index, None));
        }
    }
    Ok(steps)
}

async fn scan_keys(
    transaction: &nokv_client::Transaction,
    keys: std::ops::Range<usize>,
    limit: usize,
    reverse: bool,
) -> Result<Step, Error> {
    let range = ScanRange::new(key(keys.start), key(keys.end));
    let pairs =
        if reverse { transaction.scan_reverse(range, limit).await? } else { transaction.scan(range, limit).await? };
    let index = |found: &Bytes| (0..KEYS).find(|index| key(*index) == *found).unwrap_or(KEYS);
    let rows = pairs.iter().map(|(key, value)| (index(key), number_in(value).unwrap_or(0))).collect();
    Ok(Step::Scan { keys, limit, reverse, rows })
}

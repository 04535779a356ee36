//! Small ledgers that client-go's transactions (`go/`) and the production client share. Each client resolves the locks
//! that the other leaves, and the production client also collects garbage. There are several ledgers, so that locks
//! often expire before a reader comes by. Callers of `mutate` (`episodes/`) transfer on them too.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_client::{Client, Error};
use nokv_percolator::Timestamp;
use parking_lot::Mutex;

use super::episodes::Program;
use super::go::{GoClient, Outcome};
use super::{Ended, Workloads, letter, locking};
use crate::checkers::ledger::{Entries, Entry, History, check};
use crate::faults::collections::old_locks;
use crate::random::Random;

const LEDGERS: u64 = 6;
/// Accounts of each ledger.
pub(crate) const ACCOUNTS: u64 = 4;
/// Keys that audits use as their primary.
pub(super) const AUDITORS: u64 = 16;
/// An account that has never been written.
pub(crate) const OPENING: Entry = Entry { balance: 100, writes: 0, writer: 0 };

/// The histories of all ledgers.
#[derive(Debug, Default)]
pub struct Ledgers {
    histories: Mutex<BTreeMap<u64, History>>,
}

/// A transfer between two accounts of a ledger.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) ledger: u64,
    /// What its entries name as their writer, where start timestamps are not unique.
    pub(crate) writer: Option<u64>,
    accounts: [u64; 2],
    amount: u64,
}

/// The key of an account. Those of one ledger lie in all regions.
pub(super) fn key(ledger: u64, account: u64) -> String {
    format!("{}k{ledger}-{account}", letter(account))
}

pub(crate) fn keys(ledger: u64) -> impl Iterator<Item = String> {
    (0..ACCOUNTS).map(move |account| key(ledger, account))
}

/// A key beside the accounts, in any region.
pub(super) fn other_key(name: &str, number: u64) -> String {
    format!("{}k{name}{number}", letter(number))
}

pub(super) fn auditor_key(number: u64) -> String {
    other_key("auditor", number)
}

fn parse(value: Option<&Bytes>) -> Entry {
    let text = value.map(|value| String::from_utf8_lossy(value).into_owned()).unwrap_or_default();
    let mut numbers = text.split(':').map(|number| number.parse().ok());
    let mut next = || numbers.next().flatten();
    match (next(), next(), next()) {
        (Some(balance), Some(writes), Some(writer)) => Entry { balance, writes, writer },
        _ => OPENING,
    }
}

/// The entries of `ledger` among `values`.
pub(crate) fn entries(ledger: u64, values: &BTreeMap<Bytes, Bytes>) -> Entries {
    (0..).zip(keys(ledger).map(|key| parse(values.get(key.as_bytes())))).collect()
}

impl Transfer {
    /// A transfer from the account `from` to any other.
    pub(crate) fn any(ledger: u64, from: u64, random: &mut Random) -> Self {
        let accounts = [from, (from + random.between(1, ACCOUNTS - 1)) % ACCOUNTS];
        Transfer { ledger, writer: None, accounts, amount: random.between(1, 20) }
    }

    pub(crate) fn keys(self) -> [String; 2] {
        self.accounts.map(|account| key(self.ledger, account))
    }

    /// The entries that transaction `start_ts` writes after reading `values`.
    pub(crate) fn apply(self, start_ts: Timestamp, values: &BTreeMap<Bytes, Bytes>) -> Entries {
        let [source, target] = self.keys().map(|key| parse(values.get(key.as_bytes())));
        let amount = self.amount.min(source.balance);
        let writer = self.writer.unwrap_or(start_ts.0);
        let next = |entry: Entry, balance| Entry { balance, writes: entry.writes + 1, writer };
        let written = [next(source, source.balance - amount), next(target, target.balance + amount)];
        self.accounts.into_iter().zip(written).collect()
    }

    /// The keys and values of `entries`.
    pub(crate) fn pairs(self, entries: &Entries) -> Vec<(String, String)> {
        let pair = |(account, Entry { balance, writes, writer }): (&u64, &Entry)| {
            (key(self.ledger, *account), format!("{balance}:{writes}:{writer}"))
        };
        entries.iter().map(pair).collect()
    }
}

impl Ledgers {
    /// One operation, of either client.
    pub(super) async fn operate(&self, workloads: &Workloads, client: &Client, go: &GoClient, random: &mut Random) {
        let (ledger, from) = (random.below(LEDGERS), random.below(ACCOUNTS));
        if workloads.scenario.has_shared_locks() && random.chance(500) {
            // On two ledgers only, so that audits overlap.
            return go.audit(ledger % 2, random).await.unwrap_or_default();
        }
        let transfer = Transfer::any(ledger, from, random);
        let outcome = match random.below(100) {
            0..45 => return go.transfer(transfer, random).await.unwrap_or_default(),
            45..48 => return go.read_absent_key(random).await.unwrap_or_default(),
            48..58 => return self.read_as_go(go, ledger, random).await.unwrap_or_default(),
            58..68 => self.read(client, ledger, self.recent_commit(ledger, random)).await,
            68..97 => self.transfer(workloads, client, transfer, random).await,
            _ => collect_garbage(workloads, client, random).await,
        };
        if let Err(error) = outcome {
            workloads.ended("ledger", &error);
        }
    }

    /// One transfer of a caller that brings its commit timestamp.
    pub(super) async fn mutate(&self, program: &Program, random: &mut Random) {
        let ledger = random.below(LEDGERS);
        let transfer = Transfer::any(ledger, random.below(ACCOUNTS), random);
        let record = |start_ts, outcome, entries| match outcome {
            Outcome::Committed(commit_ts) => self.committed(ledger, commit_ts, entries),
            Outcome::Failed => self.failed(ledger, start_ts),
            Outcome::Unknown => {}
        };
        if let Some((version, values)) = program.transfer(transfer, random, record).await {
            self.seen(ledger, version, &values);
        }
    }

    async fn transfer(
        &self,
        workloads: &Workloads,
        client: &Client,
        transfer: Transfer,
        random: &mut Random,
    ) -> Result<(), Error> {
        let mut transaction =
            if random.chance(600) { client.begin_pessimistic().await? } else { client.begin().await? };
        let (start_ts, mut values) = (transaction.start_ts(), BTreeMap::new());
        for keys in transfer.keys().chunks(random.index(2) + 1) {
            values.append(&mut transaction.batch_get_for_update(keys).await?);
        }
        let entries = transfer.apply(start_ts, &values);
        for (key, value) in transfer.pairs(&entries) {
            transaction.put(key, value)?;
        }
        match transaction.commit().await {
            Ok(commit_ts) => self.committed(transfer.ledger, commit_ts, entries),
            Err(error) if workloads.ended("ledger", &error) == Ended::Without => self.failed(transfer.ledger, start_ts),
            Err(_) => {}
        }
        Ok(())
    }

    /// Half of the time, the timestamp of a recent commit or the one before it: a transaction that has two commit
    /// timestamps is torn there.
    fn recent_commit(&self, ledger: u64, random: &mut Random) -> Option<Timestamp> {
        let histories = self.histories.lock();
        let (commit_ts, _) = histories.get(&ledger)?.committed.iter().nth_back(random.index(3))?;
        random.chance(500).then(|| Timestamp(commit_ts - random.below(2)))
    }

    async fn read(&self, client: &Client, ledger: u64, version: Option<Timestamp>) -> Result<(), Error> {
        let version = match version {
            Some(version) => version,
            None => client.timestamp().await?,
        };
        self.seen(ledger, version, &client.batch_get_at(keys(ledger), version).await?);
        Ok(())
    }

    async fn read_as_go(&self, go: &GoClient, ledger: u64, random: &mut Random) -> Option<()> {
        let version = match self.recent_commit(ledger, random) {
            Some(version) => version,
            None => go.draw().await?,
        };
        self.seen(ledger, version, &go.read(keys(ledger).collect(), version).await?);
        Some(())
    }

    /// Resolves all locks, and reads each ledger now and just before each commit that the safe point has not passed.
    pub(super) async fn read_all(&self, workloads: &Workloads, client: &Client) -> Result<(), Error> {
        for ledger in 0..LEDGERS {
            locking::clear(client, keys(ledger)).await?;
            self.read(client, ledger, None).await?;
            let history = self.histories.lock().get(&ledger).cloned().unwrap_or_default();
            let versions = history.committed.iter().map(|(commit_ts, _)| Timestamp(commit_ts - 1));
            for version in versions.filter(|version| *version >= workloads.world.safe_point()) {
                self.read(client, ledger, Some(version)).await?;
            }
        }
        if workloads.scenario.has_shared_locks() {
            locking::clear(client, (0..AUDITORS).map(auditor_key)).await?;
        }
        Ok(())
    }

    pub(super) fn seen(&self, ledger: u64, version: Timestamp, values: &BTreeMap<Bytes, Bytes>) {
        self.histories.lock().entry(ledger).or_default().snapshots.push((version.0, entries(ledger, values)));
    }

    pub(super) fn committed(&self, ledger: u64, commit_ts: Timestamp, entries: Entries) {
        self.histories.lock().entry(ledger).or_default().committed.push((commit_ts.0, entries));
    }

    pub(super) fn failed(&self, ledger: u64, start_ts: Timestamp) {
        self.histories.lock().entry(ledger).or_default().failed.insert(start_ts.0);
    }

    pub(super) fn judge(&self) -> Result<(), String> {
        self.histories.lock().iter().try_for_each(|(ledger, history)| {
            check(ACCOUNTS * OPENING.balance, history).map_err(|what| format!("ledger {ledger}: {what}"))
        })
    }
}

/// In half of all runs, raises the safe point to a few seconds ago, as `nokv gc` does.
async fn collect_garbage(workloads: &Workloads, client: &Client, random: &mut Random) -> Result<(), Error> {
    if Random::new(workloads.world.options.seed, "collections by clients").chance(500) {
        return Ok(());
    }
    let now = client.timestamp().await?;
    if workloads.scenario.has_backups() {
        // They collect garbage themselves, as far as their holds allow.
        return Ok(());
    }
    let safe_point = Timestamp::compose(now.physical_ms().saturating_sub(random.between(100, 5_000)), 0);
    workloads.world.raise_safe_point(safe_point);
    let (before, _) = old_locks(&workloads.world, safe_point).await.unwrap_or_default();
    let report = client.collect_garbage(safe_point).await?;
    workloads.world.note(format_args!("garbage collection: {report:?}"));
    if !report.safe_point.is_zero()
        && let Some((after, lowest)) = old_locks(&workloads.world, report.safe_point).await
    {
        let left = after.intersection(&before).next().map(|lock| format!("the lock {lock:?} was not resolved"));
        let behind = (lowest < report.safe_point).then(|| format!("a leader still serves reads at {lowest}"));
        workloads.world.expect("safe point", left.or(behind).map_or(Ok(()), Err));
    }
    Ok(())
}

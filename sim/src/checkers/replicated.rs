//! What the clients of a primary and its standby have observed must be the history of one database: the same pairs at
//! the same timestamp, and ledgers with whole transactions only. A forced promotion cuts off what the former primary
//! did after the reported moment, which in semi-synchronous mode must not be a commit that it acknowledged.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Moment;
use super::ledger::{self, Entries};
use crate::sites::Side;

/// Where and when an operation was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The cluster.
    pub side: Side,
    /// The moment.
    pub at: Moment,
}

/// A commit that its client knows of.
#[derive(Clone, Debug)]
pub struct Commit {
    /// Its call.
    pub call: Call,
    /// When it was acknowledged; `None` if the client was told that the standby has not confirmed it.
    pub acknowledged: Option<Moment>,
    /// Its timestamp.
    pub commit_ts: u64,
    /// The ledger and the entries, if it is a transfer.
    pub transfer: Option<(u64, Entries)>,
}

/// A snapshot.
#[derive(Clone, Debug)]
pub struct Read {
    /// Its call.
    pub call: Call,
    /// Its timestamp.
    pub version: u64,
    /// The ledgers that were read.
    pub ledgers: BTreeMap<u64, Entries>,
    /// All pairs, if they were read.
    pub pairs: Option<BTreeMap<Bytes, Bytes>>,
}

/// A forced promotion.
#[derive(Clone, Copy, Debug)]
pub struct Promotion {
    /// The former primary.
    pub former: Side,
    /// The timestamp up to which the promoted cluster was reported to be complete.
    pub complete_to: u64,
    /// When the former primary had become a standby; [`Moment::MAX`] if it never has.
    pub rejoined: Moment,
    /// The former primary was in semi-synchronous mode.
    pub is_semi_synchronous: bool,
}

impl Promotion {
    fn cuts_off(&self, call: Call, timestamp: u64) -> bool {
        call.side == self.former && call.at < self.rejoined && timestamp > self.complete_to
    }
}

/// Everything that was observed.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// When the west had become the standby. Before that, it was a database of its own.
    pub started: Moment,
    /// Commits.
    pub commits: Vec<Commit>,
    /// Ledgers and writers of the transfers that were reported as failed.
    pub failed: Vec<(u64, u64)>,
    /// Snapshots.
    pub reads: Vec<Read>,
    /// Forced promotions.
    pub promotions: Vec<Promotion>,
}

impl History {
    /// Checks a history in which each ledger holds `total`.
    ///
    /// # Errors
    /// The broken rule, and the first anomaly.
    pub fn check(&self, total: u64) -> Result<(), String> {
        self.check_acknowledgements().map_err(|what| format!("no semi-synchronous commit is lost: {what}"))?;
        self.check_ledgers(total).map_err(|what| format!("every read shows whole transactions: {what}"))?;
        self.check_pairs().map_err(|what| format!("the standby equals the primary: {what}"))
    }

    fn counts(&self, call: Call, timestamp: u64) -> bool {
        let is_replicated = call.side == Side::East || call.at > self.started;
        is_replicated && !self.promotions.iter().any(|promotion| promotion.cuts_off(call, timestamp))
    }

    fn reads(&self) -> impl Iterator<Item = &Read> {
        self.reads.iter().filter(|read| self.counts(read.call, read.version))
    }

    fn check_acknowledgements(&self) -> Result<(), String> {
        for promotion in self.promotions.iter().filter(|promotion| promotion.is_semi_synchronous) {
            let is_promised = |it: &&Commit| it.acknowledged.is_some_and(|moment| moment < promotion.rejoined);
            let mut promised = self.commits.iter().filter(is_promised);
            if let Some(lost) = promised.find(|commit| promotion.cuts_off(commit.call, commit.commit_ts)) {
                return Err(format!("the promoted cluster is complete up to {}: {lost:?}", promotion.complete_to));
            }
        }
        Ok(())
    }

    fn check_ledgers(&self, total: u64) -> Result<(), String> {
        let mut ledgers: BTreeMap<u64, ledger::History> = BTreeMap::new();
        for commit in self.commits.iter().filter(|commit| self.counts(commit.call, commit.commit_ts)) {
            if let Some((ledger, entries)) = &commit.transfer {
                ledgers.entry(*ledger).or_default().committed.push((commit.commit_ts, entries.clone()));
            }
        }
        for (ledger, writer) in &self.failed {
            ledgers.entry(*ledger).or_default().failed.insert(*writer);
        }
        for read in self.reads() {
            for (ledger, entries) in &read.ledgers {
                ledgers.entry(*ledger).or_default().snapshots.push((read.version, entries.clone()));
            }
        }
        ledgers.iter().try_for_each(|(id, it)| ledger::check(total, it).map_err(|what| format!("ledger {id}: {what}")))
    }

    fn check_pairs(&self) -> Result<(), String> {
        let mut first = BTreeMap::new();
        for (read, pairs) in self.reads().filter_map(|read| Some((read, read.pairs.as_ref()?))) {
            let (side, others) = *first.entry(read.version).or_insert((read.call.side, pairs));
            same_pairs((side, others), (read.call.side, pairs))
                .map_err(|what| format!("at {}, {what}", read.version))?;
        }
        Ok(())
    }
}

/// Compares what was read at two sites.
///
/// # Errors
/// The first key that differs.
pub fn same_pairs(
    (side, pairs): (Side, &BTreeMap<Bytes, Bytes>),
    (other, others): (Side, &BTreeMap<Bytes, Bytes>),
) -> Result<(), String> {
    match pairs.keys().chain(others.keys()).find(|key| pairs.get(*key) != others.get(*key)) {
        Some(key) => Err(format!("{key:?} is {:?} at {side} and {:?} at {other}", pairs.get(key), others.get(key))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::ledger::Entry;
    use super::*;

    fn entries(balances: [u64; 2], writes: u64) -> Entries {
        (0..).zip(balances.map(|balance| Entry { balance, writes, writer: writes })).collect()
    }

    fn read(side: Side, version: u64, entries: Entries, value: &'static str) -> Read {
        let pairs = Some([("key".into(), value.into())].into());
        Read { call: Call { side, at: 3 }, version, ledgers: [(0, entries)].into(), pairs }
    }

    #[test]
    fn anomalies_are_found() {
        let (before, after) = (entries([5, 5], 0), entries([4, 6], 1));
        let commit = Commit {
            call: Call { side: Side::East, at: 1 },
            acknowledged: Some(2),
            commit_ts: 10,
            transfer: Some((0, after.clone())),
        };
        let reads = vec![read(Side::East, 12, after.clone(), "new")];
        let east = History { commits: vec![commit.clone()], reads, ..History::default() };
        let with = |entries, value| {
            let mut history = east.clone();
            history.reads.push(read(Side::West, 12, entries, value));
            history
        };
        let error = |history: &History| history.check(10).unwrap_err();
        assert_eq!(with(after.clone(), "new").check(10), Ok(()));
        assert!(error(&with(after.clone(), "old")).starts_with("the standby equals the primary"));
        assert!(error(&with(entries([4, 5], 2), "new")).contains("holds 9"));

        let mut behind = with(before, "old");
        assert!(error(&behind).contains("is lost"));
        behind.promotions.push(Promotion {
            former: Side::East,
            complete_to: 9,
            rejoined: Moment::MAX,
            is_semi_synchronous: false,
        });
        assert_eq!(behind.check(10), Ok(()));
        behind.promotions.iter_mut().for_each(|promotion| promotion.is_semi_synchronous = true);
        assert!(error(&behind).starts_with("no semi-synchronous commit is lost"));
        behind.commits = vec![Commit { acknowledged: None, ..commit }];
        assert_eq!(behind.check(10), Ok(()));
    }
}

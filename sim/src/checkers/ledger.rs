//! Ledgers whose values name their writer. A transaction is visible in exactly the snapshots from its commit timestamp
//! on, and never if it failed. Catches lost updates, half-applied transactions and two commit timestamps for one.

use std::collections::{BTreeMap, BTreeSet};

/// The value of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The money in it.
    pub balance: u64,
    /// Number of transfers that have written it.
    pub writes: u64,
    /// Start timestamp of the last of them; zero if there is none.
    pub writer: u64,
}

/// Entries by account.
pub type Entries = BTreeMap<u64, Entry>;

/// What the clients of one ledger have observed. Transactions with an unknown outcome are not recorded.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Snapshots of all accounts, each with its timestamp.
    pub snapshots: Vec<(u64, Entries)>,
    /// Acknowledged transactions: commit timestamp and writes.
    pub committed: Vec<(u64, Entries)>,
    /// Start timestamps of the transactions that were reported as failed.
    pub failed: BTreeSet<u64>,
}

/// Checks a ledger whose accounts hold `total` together.
///
/// # Errors
/// A text that shows the first anomaly.
pub fn check(total: u64, history: &History) -> Result<(), String> {
    let mut versions = BTreeMap::new();
    for (account, entry) in history.committed.iter().chain(&history.snapshots).flat_map(|(_, entries)| entries) {
        if history.failed.contains(&entry.writer) {
            return Err(format!("account {account} shows {entry:?} of a transaction that failed"));
        }
        if let Some(other) = versions.insert((account, entry.writes), entry).filter(|other| *other != entry) {
            return Err(format!("lost update of account {account}: {other:?} and {entry:?}"));
        }
    }
    for (version, seen) in &history.snapshots {
        for (commit_ts, written) in &history.committed {
            for (account, entry) in written {
                let is_visible = seen.get(account).is_some_and(|seen| seen.writes >= entry.writes);
                if is_visible != (commit_ts <= version) {
                    let what = if is_visible { "is visible too early" } else { "is lost" };
                    return Err(format!(
                        "a write of account {account} {what}: {entry:?} was acknowledged at {commit_ts}, and the \
                         snapshot at {version} shows {seen:?}"
                    ));
                }
            }
        }
        let sum: u64 = seen.values().map(|entry| entry.balance).sum();
        if sum != total {
            return Err(format!("the snapshot at {version} holds {sum}, not {total}: {seen:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(accounts: [(u64, u64, u64); 2]) -> Entries {
        (0..).zip(accounts.map(|(balance, writes, writer)| Entry { balance, writes, writer })).collect()
    }

    #[test]
    fn anomalies_are_found() {
        let (before, after) = (entries([(5, 0, 0), (5, 0, 0)]), entries([(4, 1, 7), (6, 1, 7)]));
        let sound = History {
            snapshots: vec![(9, before.clone()), (10, after.clone())],
            committed: vec![(10, after.clone())],
            failed: BTreeSet::from([8]),
        };
        assert_eq!(check(10, &sound), Ok(()));
        let with =
            |version, seen| check(10, &History { snapshots: vec![(version, seen)], ..sound.clone() }).unwrap_err();
        assert!(with(10, before).contains("is lost"));
        assert!(with(9, after).contains("too early"));
        assert!(with(11, entries([(3, 1, 6), (7, 1, 6)])).contains("lost update"));
        assert!(with(11, entries([(3, 2, 8), (7, 2, 8)])).contains("failed"));
        assert!(with(11, entries([(3, 2, 9), (6, 1, 7)])).contains("holds 9"));
    }
}

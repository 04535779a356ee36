//! Readers: snapshots of everything, repeated at the other site at the same timestamp; the ledgers as client-go reads
//! them; and reads of the newest values, which on a standby lie between the snapshots before and after them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nokv_client::{Client, Error, ScanRange};
use nokv_percolator::Timestamp;

use super::Side;
use super::restore::RESTORED;
use super::traffic::{DOOMED, LEDGERS, SPACE, Traffic};
use crate::checkers::ledger::Entries;
use crate::checkers::replicated::{Call, Read};
use crate::random::Random;
use crate::workloads::episodes::is_doomed;
use crate::workloads::go::GoClient;
use crate::workloads::ledgers::{entries, keys};

/// All stored pairs.
pub(super) type Pairs = BTreeMap<Bytes, Bytes>;

impl Traffic {
    /// One reader, until the traffic stops.
    pub(super) async fn read(self: Arc<Self>, side: Side, mut random: Random) {
        let (client, go) = self.sites.connect_both(side, &mut random);
        let other = self.sites.connect(side.other(), side.other(), &mut random).0;
        while !self.is_stopping() {
            let (call, ledger) = (self.call(side), random.below(LEDGERS));
            let outcome = match random.below(100) {
                0..30 => self.compare(call, &client, &other).await,
                30..45 => self.repeat(call, &client, &mut random).await,
                45..70 => self.read_newest(call, &client, ledger).await,
                70..75 => read_space(&client).await,
                _ => {
                    self.read_as_go(call, &go, ledger).await;
                    Ok(())
                }
            };
            if let Err(error) = outcome {
                self.ended(call, "read", &error);
            }
            let longest_ms = if self.is_closed(side) { 150 } else { 800 };
            self.think(longest_ms, &mut random).await;
        }
    }

    /// Reads and records all pairs at `version`.
    pub(super) async fn read_at(&self, call: Call, client: &Client, version: Timestamp) -> Result<Pairs, Error> {
        let all = Pairs::from_iter(client.scan_at(ScanRange::all(), usize::MAX, version).await?);
        self.seen_all(call, version, &all);
        Ok(all)
    }

    /// As [`Traffic::read_at`], at a timestamp that may be the other site's. A standby must judge that itself. A
    /// writable cluster promises nothing for one that its clock has not reached, if its oracle is unavailable.
    async fn read_at_any(&self, call: Call, client: &Client, version: Timestamp) -> Result<(), Error> {
        let is_reached = !self.was_closed(call) && client.timestamp().await? >= version;
        let all = Pairs::from_iter(client.scan_at(ScanRange::all(), usize::MAX, version).await?);
        if is_reached || self.was_closed(call) {
            self.seen_all(call, version, &all);
        }
        Ok(())
    }

    fn seen_all(&self, call: Call, version: Timestamp, all: &Pairs) {
        let ledgers = (0..=LEDGERS).map(|ledger| (ledger, entries(ledger, all))).collect();
        let mut pairs = all.clone();
        pairs.retain(|key, _| ![DOOMED, RESTORED].iter().any(|it| key.starts_with(it.as_bytes())) && !is_doomed(key));
        self.seen(Read { call, version: version.0, ledgers, pairs: Some(pairs) });
    }

    pub(super) fn seen(&self, read: Read) {
        self.sites.world(read.call.side).note(format_args!("read at {}: {:?}", read.version, read.ledgers));
        // A stale read asks no leader. A follower that has missed the start of replication answers it from the
        // cluster's own, empty history, up to a timestamp that it has resolved before that start.
        let is_empty = read.ledgers.values().flat_map(Entries::values).all(|entry| entry.writes == 0);
        if !is_empty || read.call.side == Side::East || read.call.at > *self.unmarked_until.lock() {
            self.history.lock().reads.push(read);
        }
    }

    async fn compare(&self, call: Call, client: &Client, other: &Client) -> Result<(), Error> {
        let version = client.timestamp().await?;
        self.read_at(call, client, version).await?;
        self.read_at_any(self.call(call.side.other()), other, version).await
    }

    /// Reads at the timestamp of a commit of either site. It may lie before the initial copy, or not be replicated yet.
    async fn repeat(&self, call: Call, client: &Client, random: &mut Random) -> Result<(), Error> {
        let back = if random.chance(700) { 4 } else { 40 };
        let commit_ts = self.history.lock().commits.iter().nth_back(random.index(back)).map(|it| it.commit_ts);
        let Some(commit_ts) = commit_ts else { return Ok(()) };
        self.read_at_any(call, client, Timestamp(commit_ts - random.below(2))).await
    }

    pub(super) async fn read_as_go(&self, call: Call, go: &GoClient, ledger: u64) -> Option<()> {
        let version = go.draw().await?;
        let ledgers = [(ledger, entries(ledger, &go.read(keys(ledger).collect(), version).await?))].into();
        self.seen(Read { call, version: version.0, ledgers, pairs: None });
        Some(())
    }

    async fn read_newest(&self, call: Call, client: &Client, ledger: u64) -> Result<(), Error> {
        let before = newest(client, ledger).await?;
        let version = client.timestamp().await?;
        let between = entries(ledger, &client.batch_get_at(keys(ledger), version).await?);
        let after = newest(client, ledger).await?;
        let rises = |one: &Entries, next: &Entries| one.values().zip(next.values()).all(|(a, b)| a.writes <= b.writes);
        if self.was_closed(call) && !(rises(&before, &between) && rises(&between, &after)) {
            let what = format!("{before:?}, then {between:?} at {version}, then {after:?}");
            self.sites.world(call.side).violate("the newest values of a standby are those at its timestamp", what);
        }
        self.seen(Read { call, version: version.0, ledgers: [(ledger, between)].into(), pairs: None });
        Ok(())
    }
}

async fn newest(client: &Client, ledger: u64) -> Result<Entries, Error> {
    let mut values = Pairs::new();
    for key in keys(ledger) {
        values.extend(client.get(&key).await?.map(|value| (key.into(), value)));
    }
    Ok(entries(ledger, &values))
}

/// Opens and scans the space, which must not need a write.
async fn read_space(client: &Client) -> Result<(), Error> {
    let Some(space) = client.existing_space(SPACE).await? else { return Ok(()) };
    let mut entries = space.iter();
    while entries.next().await.transpose()?.is_some() {}
    Ok(())
}

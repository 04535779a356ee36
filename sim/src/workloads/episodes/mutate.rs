//! Callers of `Client::mutate` and of the Go client's `Mutate`. They take both timestamps before they lock, sometimes
//! so long before that feeds, backups and a standby have passed them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use nokv_client::{Mutation, ScanRange};
use nokv_percolator::Timestamp;
use nokv_raftstore::RegionId;
use nokv_spaces::is_reserved;
use tokio::time::Instant;

use super::ranges::keeps_history;
use super::{Program, Verdict, pause};
use crate::checkers::ledger::Entries;
use crate::random::Random;
use crate::workloads::go::Outcome;
use crate::workloads::ledgers::{Transfer, keys};
use crate::workloads::{letter, value_of};

/// Keys that extend each other: the Go client skips those that extend the last key of a page.
const NESTED: [&str; 4] = ["a1", "a10", "a11", "a2"];

/// The timestamps that a caller brings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Versions {
    pub(super) start_ts: Timestamp,
    pub(super) commit_ts: Timestamp,
    taken: Instant,
}

impl Program {
    pub(super) async fn versions(&self, random: &mut Random) -> Option<Versions> {
        let (taken, start_ts) = (Instant::now(), self.tikv.draw_many(2).await?);
        let commit_ts = if random.chance(600) { start_ts.next() } else { self.served(self.client.timestamp().await)? };
        // On a standby, our client's timestamps stand still.
        (commit_ts > start_ts).then_some(Versions { start_ts, commit_ts, taken })
    }

    /// Puts `pairs` with either client. The first key is the primary.
    pub(super) async fn mutate(&self, pairs: &[(String, String)], versions: Versions, random: &mut Random) -> Outcome {
        let (Versions { start_ts, commit_ts, taken }, world) = (versions, self.world());
        let Some((primary, _)) = pairs.first() else { return Outcome::Failed };
        let ttl_ms = u64::try_from(taken.elapsed().as_millis()).unwrap_or(0) + random.between(50, 800);
        let (name, outcome) = if random.chance(600) {
            ("Go", self.go.mutate(pairs, versions, ttl_ms, random).await)
        } else {
            let result = self.client.mutate_with_version(primary, puts(pairs), start_ts, commit_ts, ttl_ms).await;
            ("Rust", self.outcome(result))
        };
        let when = match outcome {
            Outcome::Committed(at) if at < commit_ts => {
                world.violate("a caller's commit timestamp is a lower bound", format!("{at} for {commit_ts}"));
                "earlier"
            }
            Outcome::Committed(at) if at == commit_ts => "as asked",
            Outcome::Committed(_) => "later",
            Outcome::Failed | Outcome::Unknown => "unacknowledged",
        };
        world.note(format_args!("mutate in {name}, {when}: {primary} from {start_ts} to {commit_ts}: {outcome:?}"));
        outcome
    }

    /// Runs `transfer`, and passes its start timestamp, outcome and entries to `record` when it ends. Returns a
    /// snapshot of its ledger that was read meanwhile, above the commit timestamp that it asks for.
    pub(crate) async fn transfer(
        &self,
        transfer: Transfer,
        random: &mut Random,
        record: impl FnOnce(Timestamp, Outcome, Entries),
    ) -> Option<(Timestamp, BTreeMap<Bytes, Bytes>)> {
        let versions = self.versions(random).await?;
        let values = self.read(&transfer.keys(), versions.start_ts, random).await?;
        let entries = transfer.apply(versions.start_ts, &values);
        let mut pairs = transfer.pairs(&entries);
        random.shuffle(&mut pairs);
        // In half of the seeds only: a new leader's timestamp hides a read that was not recorded.
        let moves_leaders = self.workloads.scenario.transfers && self.world().options.seed.is_multiple_of(2);
        if moves_leaders && random.chance(400) {
            let snapshot = self.read_slowly(transfer.ledger, random).await;
            for (key, _) in &pairs {
                self.move_leader(key).await;
            }
            record(versions.start_ts, self.mutate(&pairs, versions, random).await, entries);
            return snapshot;
        }
        // A late one has no reader, which would move the commit on behalf of feeds and backups too.
        let (is_late, mut of_reader) = (random.chance(350), random.fork());
        let write = async {
            pause(if is_late { 1_200 } else { 20 }, random).await;
            record(versions.start_ts, self.mutate(&pairs, versions, random).await, entries);
        };
        let read = async { if is_late { None } else { self.read_slowly(transfer.ledger, &mut of_reader).await } };
        join(write, read).await.1
    }

    /// Gives the region of `key` another leader, which has not seen the reads so far.
    async fn move_leader(&self, key: &str) -> Option<()> {
        let region = RegionId(self.tikv.locate(key.as_bytes()).await?.0.id);
        let (node, _) = self.world().leader_of(region)?;
        self.world().note(format_args!("store {} is to give region {region} away before a mutate", node.store));
        let handle = node.handle.clone();
        node.spawn(&self.workloads.world, async move { drop(handle.transfer_leader(region, None).await) });
        tokio::time::sleep(Duration::from_millis(20)).await;
        Some(())
    }

    /// Reads a ledger key by key, so that only some keys of a transfer are read before they are locked.
    async fn read_slowly(&self, ledger: u64, random: &mut Random) -> Option<(Timestamp, BTreeMap<Bytes, Bytes>)> {
        let (version, mut values) = (self.tikv.draw().await?, BTreeMap::new());
        let mut keys: Vec<String> = keys(ledger).collect();
        random.shuffle(&mut keys);
        for key in keys.chunks(1) {
            values.append(&mut self.read(key, version, random).await?);
            pause(15, random).await;
        }
        Some((version, values))
    }

    /// Reads `keys` at `version` in any way.
    pub(super) async fn read(
        &self,
        keys: &[String],
        version: Timestamp,
        random: &mut Random,
    ) -> Option<BTreeMap<Bytes, Bytes>> {
        match (random.below(4), keys) {
            (0, _) => self.go.batch_get(keys, version).await,
            (1, [key]) => {
                let range = ScanRange::new(key.clone(), format!("{key}\0"));
                self.served(self.client.scan_at(range, 1, version).await).map(BTreeMap::from_iter)
            }
            _ => self.served(self.client.batch_get_at(keys, version).await),
        }
    }

    /// A scan of the Go client must equal ours of the unreserved keys at the same timestamp, whatever locks it meets.
    pub(super) async fn scan_beside_write(&self, id: u64, random: &mut Random) -> Verdict {
        let mut pairs = NESTED.map(|key| (key.to_owned(), value_of(id, random)));
        random.shuffle(&mut pairs);
        let start = if random.chance(700) { "a".to_owned() } else { format!("{}t", letter(random.below(4))) };
        let (limit, mut of_reader) = (random.index(10) + 2, random.fork());
        let (versions, version) = (self.versions(random).await?, self.tikv.draw().await?);
        let scan = async {
            pause(20, &mut of_reader).await;
            self.go.scan(&start, limit, version).await
        };
        let mut theirs = join(self.mutate(pairs.get(..2)?, versions, random), scan).await.1?;
        let last = theirs.last().filter(|_| theirs.len() == limit);
        let end = last.map(|(key, _)| [&key[..], &[0]].concat()).unwrap_or_default();
        let mut ours = self.served(self.client.scan_at(ScanRange::new(start, end), usize::MAX, version).await)?;
        ours.retain(|(key, _)| !is_reserved(key));
        for pairs in [&mut ours, &mut theirs] {
            pairs.retain(|(key, _)| keeps_history(key));
        }
        Some(if ours == theirs { Ok(()) } else { Err(format!("at {version}: {theirs:?} instead of {ours:?}")) })
    }
}

pub(super) fn puts(pairs: &[(String, String)]) -> Vec<Mutation> {
    pairs.iter().map(|(key, value)| Mutation::put(key, value.clone())).collect()
}

//! Writers: transfers of our client, optimistic and pessimistic, and of client-go; blind writes; entries that expire in
//! a sharded space, and sweeps; range deletions. Some transactions wait before they commit, while the roles may change.
//! One more program runs the episodes of `workloads/episodes/`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::{Client, Error, Sharding};
use nokv_percolator::{Key, Timestamp};
use nokv_server::executor::{DoomedRange, RangeKind};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Side;
use super::traffic::{DOOMED, LEDGERS, SPACE, Traffic};
use crate::checkers::ledger::Entries;
use crate::checkers::replicated::{Call, Read};
use crate::faults::collections::{context_of, holder, on};
use crate::random::Random;
use crate::workloads::episodes::Program;
use crate::workloads::go::{GoClient, Outcome};
use crate::workloads::ledgers::{ACCOUNTS, Transfer, entries};
use crate::workloads::{Ended, connect, letter, value_of};

/// Keys of each kind beside the ledgers.
const KEYS: u64 = 6;
/// Time after which a range deletion is given up.
const DELETION_MAX: Duration = Duration::from_secs(3);

impl Traffic {
    /// One writer, until the traffic stops.
    pub(super) async fn write(self: Arc<Self>, side: Side, mut random: Random) {
        let (client, go) = self.sites.connect_both(side, &mut random);
        while !self.is_stopping() {
            let call = self.call(side);
            let mut transfer = Transfer::any(random.below(LEDGERS), random.below(ACCOUNTS), &mut random);
            // Start timestamps repeat on a standby.
            transfer.writer = Some(call.at);
            match random.below(100) {
                0..40 => {
                    let waits = random.chance(if self.is_closed(side) { 500 } else { 50 });
                    let pause = if waits { random.millis(1, 1_500) } else { Duration::ZERO };
                    self.transfer(call, &client, transfer, random.chance(300), async { sleep(pause).await }).await;
                }
                40..65 => self.transfer_as_go(call, &go, transfer, &mut random).await,
                _ => {
                    let written = write_one(&client, call.at, &mut random).await;
                    written.transpose().into_iter().for_each(|outcome| self.record(call, outcome, None));
                }
            }
            let longest_ms = if self.is_closed(side) { 700 } else { 150 };
            self.think(longest_ms, &mut random).await;
        }
        client.drain().await;
    }

    /// Two transfers from one account, which begin on a standby and so may share a start timestamp. They commit when
    /// `is_promoted` ends.
    pub(super) async fn write_across_promotion(
        self: Arc<Self>,
        side: Side,
        is_promoted: watch::Receiver<()>,
        mut random: Random,
    ) {
        let (ledger, from) = (random.below(LEDGERS), random.below(ACCOUNTS));
        let transfers = [(); 2].map(|()| {
            let (call, client) = (self.call(side), self.sites.connect(side, side, &mut random).0);
            let mut transfer = Transfer::any(ledger, from, &mut random);
            transfer.writer = Some(call.at);
            let (traffic, mut is_promoted) = (&self, is_promoted.clone());
            async move {
                traffic
                    .transfer(call, &client, transfer, false, async {
                        is_promoted.changed().await.ok();
                    })
                    .await;
                client.drain().await;
            }
        });
        join_all(transfers).await;
    }

    async fn transfer(
        &self,
        call: Call,
        client: &Client,
        transfer: Transfer,
        is_pessimistic: bool,
        before_commit: impl Future<Output = ()>,
    ) {
        let prepared = async {
            let mut transaction =
                if is_pessimistic { client.begin_pessimistic().await? } else { client.begin().await? };
            let values = match is_pessimistic {
                true => transaction.batch_get_for_update(transfer.keys()).await?,
                false => transaction.batch_get(transfer.keys()).await?,
            };
            let entries = transfer.apply(transaction.start_ts(), &values);
            transfer.pairs(&entries).into_iter().try_for_each(|(key, value)| transaction.put(key, value))?;
            Ok((transaction, entries))
        };
        let (transaction, entries) = match prepared.await {
            Ok(prepared) => prepared,
            Err(error) => return self.record(call, Err(error), None),
        };
        before_commit.await;
        self.record(call, transaction.commit().await, Some((transfer.ledger, entries)));
    }

    async fn transfer_as_go(&self, call: Call, go: &GoClient, transfer: Transfer, random: &mut Random) {
        go.transfer_and(transfer, random, |_, outcome, entries| self.record_transfer(call, transfer, outcome, entries))
            .await;
    }

    /// One program with callers of `mutate`, single reads and range deletions, until the traffic stops.
    pub(super) async fn run_episodes(self: Arc<Self>, side: Side, mut random: Random) {
        let (number, world) = (self.sites.number(side, side), self.sites.world(side));
        let (client, link) = connect(world, number, &mut random);
        link.set_jitter(true);
        let program = Program::new(self.sites.cluster(side), number, (client.clone(), link));
        while !self.is_stopping() {
            let call = self.call(side);
            // Otherwise, its reads may lag, and its writes may be undone when it rejoins.
            let is_only_primary = || self.was_closed(Call { side: side.other(), ..call });
            if !is_only_primary() || random.chance(500) {
                self.mutate(call, &program, &mut random).await;
            } else if let Err((rule, what)) = program.episode(call.at, &mut random).await
                && is_only_primary()
            {
                world.violate(rule, what);
            }
            self.think(if self.is_closed(side) { 700 } else { 150 }, &mut random).await;
        }
        client.drain().await;
    }

    async fn mutate(&self, call: Call, program: &Program, random: &mut Random) {
        // Half of the time on a ledger of its own, where a late transaction meets no conflict.
        let ledger = if random.chance(500) { LEDGERS } else { random.below(LEDGERS) };
        let mut transfer = Transfer::any(ledger, random.below(ACCOUNTS), random);
        transfer.writer = Some(call.at);
        let record = |_, outcome, entries| self.record_transfer(call, transfer, outcome, entries);
        if let Some((Timestamp(version), values)) = program.transfer(transfer, random, record).await {
            self.seen(Read { call, version, ledgers: [(ledger, entries(ledger, &values))].into(), pairs: None });
        }
    }

    fn record_transfer(&self, call: Call, transfer: Transfer, outcome: Outcome, entries: Entries) {
        match outcome {
            Outcome::Committed(commit_ts) => self.committed(call, commit_ts, true, Some((transfer.ledger, entries))),
            Outcome::Failed => self.history.lock().failed.push((transfer.ledger, call.at)),
            Outcome::Unknown => {}
        }
    }

    fn record(&self, call: Call, outcome: Result<Timestamp, Error>, transfer: Option<(u64, Entries)>) {
        if let Some(commit_ts) = outcome.as_ref().err().and_then(Error::unconfirmed_commit) {
            return self.committed(call, commit_ts, false, transfer);
        }
        match outcome {
            Ok(commit_ts) => self.committed(call, commit_ts, true, transfer),
            Err(error) if self.ended(call, "write", &error) == Ended::Without => {
                self.history.lock().failed.extend(transfer.map(|(ledger, _)| (ledger, call.at)));
            }
            Err(_) => {}
        }
    }

    /// Writes keys under [`DOOMED`] and deletes some by range, until the traffic stops.
    pub(super) async fn delete_ranges(self: Arc<Self>, side: Side, mut random: Random) {
        let (client, world) = (self.sites.connect(side, side, &mut random).0, self.sites.world(side));
        let mut keys = Vec::new();
        while !self.is_stopping() {
            let call = self.call(side);
            let key = format!("{DOOMED}{}/", call.at);
            self.record(call, client.put(&key, "doomed").await, None);
            keys.push(key);
            self.think(800, &mut random).await;
            let Some(key) = random.pick(&keys).filter(|_| random.chance(500)) else { continue };
            let [lower, upper] = [key.clone(), format!("{key}~")].map(|key| Key::encode(key.as_bytes()).into_encoded());
            let Some((node, region)) = holder(world, &lower) else { continue };
            let (range, call) = (DoomedRange { kind: RangeKind::Transactional, lower, upper }, self.call(side));
            let deleted =
                on(world, &node, move |it| async move { it.delete_range(&context_of(&region), &range).await });
            let deleted = timeout(DELETION_MAX, deleted).await;
            world.note(format_args!("range deletion of {key}: {deleted:?}"));
            if matches!(deleted, Ok(Some(Ok(())))) && self.was_closed(call) {
                world.violate("only the primary accepts writes", format!("{side} deleted the range {key}"));
            }
        }
    }
}

/// One write that is not a transfer, and its commit timestamp if it has one.
pub(super) async fn write_one(client: &Client, unique: u64, random: &mut Random) -> Result<Option<Timestamp>, Error> {
    let number = random.below(KEYS);
    let (key, value) = (format!("{}p{number}", letter(number)), value_of(unique, random));
    let space = || client.sharded_space(SPACE, Sharding::hash().with_shards(3));
    Ok(Some(match random.below(100) {
        0..35 => client.put(key, value).await?,
        35..55 => client.delete(key).await?,
        55..70 => space().await?.put(key, value).await?,
        70..90 => space().await?.put_with_ttl(key, value, random.millis(1, 1_500)).await?,
        _ => return client.sweep_spaces().await.map(|_| None),
    }))
}

//! Takes one step for each key of a batch, in at most one transaction in each cluster.
//!
//! Both transactions begin before anything is read. If one commits, its keys were unchanged from before the other
//! cluster was read until the commit, so its steps were decided on the state of both clusters at one moment.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use nokv_client::{Client, Transaction, Versioned};
use nokv_percolator::{Timestamp, failpoint};
use nokv_spaces::two_way::{Side, Stamp, encode_count};

use super::bounded::{READ_BYTES_MAX, bounded};
use super::failpoints::BEGIN_AFTER_READING;
use super::follow::Event;
use super::half::{Half, is_committed};
use super::history::Past;
use super::step::{Replica, Step, merged_stamp, next_step};
use super::{Result, TwoWay};

/// A transaction takes no more steps once it has written so much.
const TRANSACTION_BYTES: usize = 8 << 20;

/// The outcome of a batch.
#[derive(Default)]
pub(super) struct Reconciled {
    /// The keys whose step was not committed.
    pub(super) left: Vec<Bytes>,
    /// Those of them that wait for the user, each with the reason.
    pub(super) blocked: Vec<(Bytes, Event)>,
    /// The keys that were merged. The result has yet to reach the second cluster.
    pub(super) merged: Vec<Bytes>,
    /// The keys that can be removed once the receipts cover these versions.
    pub(super) dead: Vec<(Bytes, [Timestamp; 2])>,
    /// The size of the values that were read.
    pub(super) bytes_read: usize,
    pub(super) had_conflicts: bool,
}

/// The entries and stamps of a batch in one cluster.
pub(super) struct Snapshot<'h> {
    half: &'h Half,
    pub(super) at: Timestamp,
    found: BTreeMap<Bytes, Versioned>,
}

/// The steps of a batch in one cluster.
struct Steps<'h> {
    half: &'h Half,
    transaction: Transaction,
    keys: Vec<Bytes>,
    bytes: usize,
    conflicts: u64,
}

impl TwoWay {
    /// `keys` are stored keys without the prefix of the space, so they are equal in both clusters. `reported` has
    /// the latest commit timestamp in each feed.
    pub(super) async fn reconcile(
        &self,
        halves: &[Half; 2],
        past: &Past,
        keys: &[Bytes],
        reported: [Timestamp; 2],
    ) -> Result<Reconciled> {
        let [first, second] = halves;
        let begin = || try_join(Steps::begin(first), Steps::begin(second));
        let mut steps: [Steps<'_>; 2] = begin().await?.into();
        let (Some(first), Some(second)) = try_join(Snapshot::read(first, keys), Snapshot::read(second, keys)).await?
        else {
            return Ok(Reconciled { left: keys.to_vec(), bytes_read: READ_BYTES_MAX, ..Reconciled::default() });
        };
        if failpoint::is_on(BEGIN_AFTER_READING) {
            steps = begin().await?.into();
        }
        // A store may choose a commit timestamp ahead of the oracle. Such a write cannot be read yet.
        if [first.at, second.at].into_iter().zip(reported).any(|(at, reported)| at < reported) {
            return Ok(Reconciled { left: keys.to_vec(), ..Reconciled::default() });
        }
        let bytes_read = first.found.values().chain(second.found.values()).map(|found| found.value.len()).sum();
        let (mut outcome, mut is_suspect) = (Reconciled { bytes_read, ..Reconciled::default() }, false);
        for key in keys {
            let replicas = [first.replica(key, second.at)?, second.replica(key, first.at)?];
            let Some(step) = next_step(&replicas, &past.receipts, self.merge.is_some()) else { continue };
            let side = match step {
                Step::CopyTo(side) | Step::Overrule(side) | Step::Remove(side) => side,
                Step::Merge => Side::First,
                Step::InDoubt(side) => {
                    outcome.block(key, in_doubt(side.of(halves), key));
                    continue;
                }
                Step::AwaitReceipts => {
                    outcome.dead.push((key.clone(), replicas.map(|it| it.version)));
                    continue;
                }
            };
            is_suspect |= shows_loss(&replicas, past);
            let steps = side.of_mut(&mut steps);
            if steps.bytes >= TRANSACTION_BYTES {
                outcome.left.push(key.clone());
                continue;
            }
            let Half { layout, cluster, .. } = steps.half;
            let users_key = || layout.strip(&layout.space.key(key)).unwrap_or_default();
            let new = match (step, &self.merge) {
                (Step::Remove(_), _) => None,
                (Step::Merge, Some(merge)) => {
                    let merged = cluster.understood(&users_key(), merge.apply(users_key(), &replicas))?;
                    Some((merged, merged_stamp(&replicas, steps.transaction.start_ts())))
                }
                _ => Some(side.other().of(&replicas).copy()),
            };
            if new.as_ref().is_some_and(|(stored, _)| stored.len() > cluster.client.options().value_bytes_max) {
                outcome.block(key, Event::TooLarge(users_key()));
                continue;
            }
            outcome.merged.extend((step == Step::Merge).then(|| key.clone()));
            steps.conflicts += u64::from(matches!(step, Step::Overrule(_) | Step::Merge));
            steps.write(key, new).map_err(steps.half.cluster.failed())?;
        }
        if is_suspect && past.sight(halves).await?.is_none() {
            return Ok(Reconciled { left: keys.to_vec(), ..Reconciled::default() });
        }
        outcome.had_conflicts = steps.iter().any(|steps| steps.conflicts > 0);
        outcome.left.extend(try_join_all(steps.map(Steps::commit)).await?.into_iter().flatten());
        Ok(outcome)
    }
}

impl Reconciled {
    fn block(&mut self, key: &Bytes, reason: Event) {
        self.left.push(key.clone());
        self.blocked.push((key.clone(), reason));
    }
}

fn in_doubt(Half { layout, cluster, .. }: &Half, key: &[u8]) -> Event {
    Event::InDoubt(layout.strip(&layout.space.key(key)).unwrap_or_default(), cluster.name.to_string())
}

/// True if a cluster lacks an entry that it has received. One of the two may have gone back during this session.
fn shows_loss(replicas: &[Replica; 2], past: &Past) -> bool {
    Side::BOTH.into_iter().any(|side| {
        let (sent, receipt) = (side.other().of(replicas), side.of(&past.receipts).as_ref());
        sent.is_live && side.of(replicas).is_void() && receipt.is_some_and(|it| sent.version <= it.received())
    })
}

impl<'h> Snapshot<'h> {
    /// `None` if the values are too large to be read together.
    pub(super) async fn read(half: &'h Half, keys: &[Bytes]) -> Result<Option<Self>> {
        let (client, failed) = (&half.cluster.client, half.cluster.failed());
        let at = client.timestamp().await.map_err(&failed)?;
        let mut stored: Vec<_> =
            keys.iter().flat_map(|key| [half.layout.space.key(key), half.records.stamp_key(key)]).collect();
        stored.push(half.directory_key());
        let read = |client: Client| async move { client.batch_get_with_versions_at(stored, at).await };
        let Some(mut found) = bounded(client, keys.len(), read).await.map_err(&failed)? else { return Ok(None) };
        // A dropped space loses entries and stamps at different moments. An entry without its stamp looks like a write.
        if !half.is_named_by(found.remove(&half.directory_key()).as_ref().map(|record| &record.value)) {
            return Err(half.gone());
        }
        Ok(Some(Self { half, at, found }))
    }

    /// An entry has expired if it has both in this snapshot and at `now`.
    pub(super) fn replica(&self, key: &[u8], now: Timestamp) -> Result<Replica> {
        let Half { cluster, layout, records, pairing, .. } = self.half;
        let stamp_key = records.stamp_key(key);
        let stamp = self.found.get(&stamp_key).map(|found| Ok((Stamp::decode(&found.value)?, found.version)));
        let stamp = cluster.understood(&stamp_key, stamp.transpose())?;
        // What a former peer has seen says nothing about this one: the entry counts as a local write.
        let stamp = stamp.and_then(|((stamp, peer), version)| (peer == pairing.peer).then_some((stamp, version)));
        Ok(Replica::new(self.found.get(&layout.space.key(key)).cloned(), stamp, now.min(self.at)))
    }
}

impl<'h> Steps<'h> {
    async fn begin(half: &'h Half) -> Result<Self> {
        let transaction = half.cluster.client.begin().await.map_err(half.cluster.failed())?;
        Ok(Self { half, transaction, keys: Vec::new(), bytes: 0, conflicts: 0 })
    }

    /// Writes or removes the entry and the stamp of `key`.
    fn write(&mut self, key: &Bytes, new: Option<(Bytes, Stamp)>) -> nokv_client::Result<()> {
        let (entry_key, stamp_key) = (self.half.layout.space.key(key), self.half.records.stamp_key(key));
        self.keys.push(key.clone());
        let Some((stored, stamp)) = new else {
            self.transaction.delete(entry_key)?;
            return self.transaction.delete(stamp_key);
        };
        self.bytes += stored.len();
        self.transaction.put(entry_key, stored)?;
        self.transaction.put(stamp_key, stamp.encode(self.half.pairing.peer))
    }

    /// Returns the keys if the transaction has met another.
    async fn commit(mut self) -> Result<Vec<Bytes>> {
        let failed = self.half.cluster.failed();
        if self.conflicts > 0 {
            // In the same transaction, so each conflict counts once; under a key of its own, so batches do not collide.
            let key = self.half.records.count_key(self.transaction.start_ts());
            self.transaction.put(key, encode_count(self.conflicts)).map_err(&failed)?;
        }
        let is_done = is_committed(self.transaction.commit().await).map_err(&failed)?;
        Ok(if is_done { Vec::new() } else { self.keys })
    }
}

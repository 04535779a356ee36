//! client-go's transactions up to their commit. A pessimistic one may begin with a statement that fails: the primary is
//! then chosen again, and the rollback of that statement's locks runs in the background, so it may come late or never.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::Rpc;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::{self, Mutation, Op, PessimisticLockRequest, PessimisticLockResponse};
use tokio::time::Instant;

use super::commit::Outcome;
use super::{GoClient, TRIES};
use crate::checkers::ledger::Entries;
use crate::random::Random;
use crate::workloads::ledgers::{ACCOUNTS, Transfer, key, other_key};
use crate::world::ClientLink;

/// Longest wait for a lock at the store, in milliseconds.
const WAIT_MS: i64 = 30;

/// A transaction in progress.
pub(super) struct Txn {
    pub(super) start_ts: Timestamp,
    /// Zero in an optimistic transaction.
    pub(super) for_update_ts: Timestamp,
    pub(super) primary: Bytes,
    /// The keys that it has locked; for those locked fairly, with the lock's `for_update_ts`.
    pub(super) locked: BTreeMap<Bytes, Option<u64>>,
    /// True while it asks for shared locks.
    pub(super) shares: bool,
    began: Instant,
    lifetime: Duration,
}

impl Txn {
    pub(super) fn new(start_ts: Timestamp, random: &mut Random) -> Self {
        let lifetime = if random.chance(500) { random.millis(1, 40) } else { random.millis(40, 1_000) };
        let (primary, locked) = (Bytes::new(), BTreeMap::new());
        Txn {
            start_ts,
            for_update_ts: Timestamp::ZERO,
            primary,
            locked,
            shares: false,
            began: Instant::now(),
            lifetime,
        }
    }

    /// Time to live of a lock that is written now.
    pub(super) fn ttl_ms(&self) -> u64 {
        u64::try_from((self.began.elapsed() + self.lifetime).as_millis()).unwrap_or(u64::MAX)
    }

    /// The timestamp up to which its pessimistic locks are released.
    pub(super) fn newest_lock_ts(&self) -> u64 {
        self.locked.values().flatten().copied().fold(self.for_update_ts.0, u64::max)
    }

    fn lock_request(&self, keys: &[Bytes]) -> PessimisticLockRequest {
        let op = if self.shares { Op::SharedPessimisticLock } else { Op::PessimisticLock };
        let mutation = |key: &Bytes| Mutation { op: op.into(), key: key.clone(), ..Default::default() };
        PessimisticLockRequest {
            mutations: keys.iter().map(mutation).collect(),
            primary_lock: self.primary.clone(),
            start_version: self.start_ts.0,
            for_update_ts: self.for_update_ts.0,
            min_commit_ts: self.for_update_ts.next().0,
            lock_ttl: self.ttl_ms(),
            wait_timeout: WAIT_MS,
            return_values: true,
            ..Default::default()
        }
    }
}

impl GoClient {
    /// One transfer.
    pub(in crate::workloads) async fn transfer(&self, transfer: Transfer, random: &mut Random) -> Option<()> {
        let record = |start_ts, outcome, entries| match outcome {
            Outcome::Committed(commit_ts) => self.workloads.ledgers.committed(transfer.ledger, commit_ts, entries),
            Outcome::Failed => self.workloads.ledgers.failed(transfer.ledger, start_ts),
            Outcome::Unknown => {}
        };
        self.transfer_and(transfer, random, record).await
    }

    /// One transfer. When `Commit` returns, `record` gets the start timestamp, the outcome and the written entries.
    pub(crate) async fn transfer_and(
        &self,
        transfer: Transfer,
        random: &mut Random,
        record: impl FnOnce(Timestamp, Outcome, Entries),
    ) -> Option<()> {
        let mut txn = Txn::new(self.draw().await?, random);
        let (values, extra) = if random.chance(650) {
            let values = self.lock_accounts(&mut txn, transfer, random).await?;
            // An index entry, which pessimistic transactions write without locking it.
            (values, random.chance(300).then(|| mutation(Op::Put, other_key("index", random.below(2)), "1".into())))
        } else {
            let values = self.read(transfer.keys().to_vec(), txn.start_ts).await?;
            let [primary, _] = transfer.keys();
            txn.primary = primary.into();
            // A key that the transaction has inserted and deleted again.
            let key = other_key("deleted", random.below(4));
            (values, random.chance(700).then(|| mutation(Op::CheckNotExists, key, String::new())))
        };
        let entries = transfer.apply(txn.start_ts, &values);
        let puts = transfer.pairs(&entries).into_iter().map(|(key, value)| mutation(Op::Put, key, value));
        let mutations: Vec<Mutation> = puts.chain(extra).collect();
        let outcome = self.commit(&txn, mutations.clone(), random).await;
        self.note(format_args!(
            "transaction {} with primary {:?}: {outcome:?}, {entries:?}",
            txn.start_ts, txn.primary
        ));
        record(txn.start_ts, outcome, entries);
        self.finish(&txn, mutations, outcome, random).await
    }

    /// Locks and reads the accounts of `transfer`.
    async fn lock_accounts(
        &self,
        txn: &mut Txn,
        transfer: Transfer,
        random: &mut Random,
    ) -> Option<BTreeMap<Bytes, Bytes>> {
        txn.for_update_ts = txn.start_ts;
        let mut abandoned: Vec<Bytes> = Vec::new();
        if random.chance(500) {
            abandoned = (0..ACCOUNTS).map(|account| key(transfer.ledger, account).into()).collect();
            random.shuffle(&mut abandoned);
            abandoned.truncate(random.index(2) + 2);
            self.lock(txn, abandoned.clone(), false).await;
        }
        let abandoned_ts = txn.for_update_ts.0;
        txn.primary.clear();
        txn.locked.clear();
        // A program that tries again with the same timestamp finds its earlier locks, with the former primary.
        if random.chance(800) {
            txn.for_update_ts = self.draw().await?;
        }
        let (keys, is_fair) = (transfer.keys().map(Bytes::from), random.chance(500));
        let mut values = BTreeMap::new();
        for keys in keys.chunks(if is_fair { 1 } else { random.index(2) + 1 }) {
            let Some(mut found) = self.lock(txn, keys.to_vec(), is_fair).await else {
                for key in txn.locked.keys().chain(keys).chain(&abandoned) {
                    self.release(key, txn.start_ts.0, txn.newest_lock_ts(), vec![key.clone()]).await;
                }
                return None;
            };
            values.append(&mut found);
            if let Some(key) = abandoned.pop_if(|_| random.chance(400)) {
                self.release(&key, txn.start_ts.0, abandoned_ts, vec![key.clone()]).await;
            }
            if random.chance(40) {
                self.note(format_args!("transaction {} dies with its locks", txn.start_ts));
                return None;
            }
            if random.chance(100) {
                self.heart_beat(txn).await;
                tokio::time::sleep(random.millis(1, 600)).await;
                if is_fair {
                    // A try that had timed out arrives only now, when the lock may have expired. Its response is lost.
                    self.send_lock(PessimisticLockRequest { wake_up_mode: 1, ..txn.lock_request(keys) }).await;
                }
            }
        }
        Some(values)
    }

    /// One statement. The first key becomes the primary if there is none, and its region is asked first.
    pub(super) async fn lock(&self, txn: &mut Txn, keys: Vec<Bytes>, is_fair: bool) -> Option<BTreeMap<Bytes, Bytes>> {
        if txn.primary.is_empty() {
            txn.primary = keys.first()?.clone();
        }
        let mut values = BTreeMap::new();
        for keys in self.calls.by_region(keys, |key| key).await? {
            let answer = self.lock_batch(txn, &keys, is_fair).await?;
            if let (Some(result), Some(key)) = (answer.results.first(), keys.first()) {
                txn.locked.insert(key.clone(), Some(txn.for_update_ts.0.max(result.locked_with_conflict_ts)));
                values.extend(result.existence.then(|| (key.clone(), result.value.clone())));
            }
            for ((key, value), not_found) in keys.into_iter().zip(answer.values).zip(answer.not_founds) {
                txn.locked.insert(key.clone(), None);
                values.extend((!not_found).then_some((key, value)));
            }
        }
        Some(values)
    }

    async fn lock_batch(&self, txn: &mut Txn, keys: &[Bytes], is_fair: bool) -> Option<PessimisticLockResponse> {
        let mut released = Vec::new();
        for _ in 0..TRIES {
            let request = PessimisticLockRequest { wake_up_mode: is_fair.into(), ..txn.lock_request(keys) };
            let answer = self.send_lock(request).await?;
            match answer.errors.first() {
                None => return Some(answer),
                Some(error) if error.conflict.is_some() => txn.for_update_ts = self.draw().await?,
                Some(_) => self.clear(answer.errors, Timestamp::ZERO, &mut released).await?,
            }
        }
        None
    }

    async fn send_lock(&self, request: PessimisticLockRequest) -> Option<PessimisticLockResponse> {
        let sent = |context| PessimisticLockRequest { context: Some(context), ..request.clone() };
        self.calls.ask(&request.mutations.first()?.key, sent, <ClientLink as Rpc>::kv_pessimistic_lock).await
    }

    async fn heart_beat(&self, txn: &Txn) {
        let request = |context| kvrpcpb::TxnHeartBeatRequest {
            context: Some(context),
            primary_lock: txn.primary.clone(),
            start_version: txn.start_ts.0,
            advise_lock_ttl: txn.ttl_ms(),
            ..Default::default()
        };
        self.calls.ask(&txn.primary, request, <ClientLink as Rpc>::kv_txn_heart_beat).await;
    }

    /// A locking read finds nothing and so locks nothing. An older transaction then inserts the key, and must commit
    /// above that read.
    pub(in crate::workloads) async fn read_absent_key(&self, random: &mut Random) -> Option<()> {
        let key = other_key("absent", self.workloads.unique());
        let writer = Txn { primary: key.clone().into(), ..Txn::new(self.draw().await?, random) };
        let read_ts = self.draw().await?;
        let reader = Txn { primary: writer.primary.clone(), for_update_ts: read_ts, ..Txn::new(read_ts, random) };
        let request = reader.lock_request(std::slice::from_ref(&reader.primary));
        if self.send_lock(PessimisticLockRequest { lock_only_if_exists: true, ..request }).await?.not_founds != [true] {
            return None;
        }
        let insert = vec![mutation(Op::Insert, key.clone(), "1".into())];
        let outcome = self.commit(&writer, insert.clone(), random).await;
        if let Outcome::Committed(commit_ts) = outcome
            && commit_ts <= read_ts
        {
            let what = format!("{key} was absent at {read_ts}, and is committed at {commit_ts}");
            self.workloads.world.violate("nothing commits below a locking read", what);
        }
        self.finish(&writer, insert, outcome, random).await
    }
}

pub(super) fn mutation(op: Op, key: String, value: String) -> Mutation {
    Mutation { op: op.into(), key: key.into(), value: value.into(), ..Default::default() }
}

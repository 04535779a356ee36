//! Audits: transactions that read a ledger under shared locks. Nobody may change it until they commit, so what they
//! have read is the snapshot at their commit timestamp. Beyond what client-go does, some upgrade a lock, or ask for
//! async commit and are told to use two phases.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_proto::kvrpcpb::Op;

use super::GoClient;
use super::commit::Outcome;
use super::transfer::{Txn, mutation};
use crate::random::Random;
use crate::workloads::ledgers::{AUDITORS, auditor_key, keys};

impl GoClient {
    /// One audit of `ledger`.
    pub(in crate::workloads) async fn audit(&self, ledger: u64, random: &mut Random) -> Option<()> {
        let mut txn = Txn::new(self.draw().await?, random);
        txn.for_update_ts = txn.start_ts;
        let primary = auditor_key(random.below(AUDITORS));
        let Some(values) = self.share_ledger(&mut txn, &primary, ledger, random).await else {
            for key in keys(ledger).chain([primary]).map(Bytes::from) {
                self.release(&key, txn.start_ts.0, txn.newest_lock_ts(), vec![key.clone()]).await;
            }
            return None;
        };
        if random.chance(40) {
            self.note(format_args!("audit {} dies with its locks", txn.start_ts));
            return None;
        }
        let shared = keys(ledger).map(|key| mutation(Op::SharedLock, key, String::new()));
        let mutations: Vec<_> = [mutation(Op::Put, primary, "1".into())].into_iter().chain(shared).collect();
        let outcome = self.commit(&txn, mutations.clone(), random).await;
        self.note(format_args!("audit {} of ledger {ledger}: {outcome:?}", txn.start_ts));
        if let Outcome::Committed(commit_ts) = outcome {
            self.workloads.ledgers.seen(ledger, commit_ts, &values);
        }
        self.finish(&txn, mutations, outcome, random).await
    }

    /// Locks `primary`, and then reads all accounts under shared locks.
    async fn share_ledger(
        &self,
        txn: &mut Txn,
        primary: &str,
        ledger: u64,
        random: &mut Random,
    ) -> Option<BTreeMap<Bytes, Bytes>> {
        self.lock(txn, vec![primary.to_owned().into()], false).await?;
        let mut accounts: Vec<Bytes> = keys(ledger).map(Bytes::from).collect();
        random.shuffle(&mut accounts);
        txn.shares = true;
        let mut values = self.lock(txn, accounts.clone(), false).await?;
        tokio::time::sleep(random.millis(0, 100)).await;
        if random.chance(200) {
            txn.shares = false;
            // The shared lock may have expired. The store then grants a new lock, with the value that it protects.
            values.extend(self.lock(txn, vec![accounts.pop()?], false).await?);
        }
        Some(values)
    }
}

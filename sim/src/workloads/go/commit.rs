//! client-go's commit: prewrites in all regions at once, each after a delay of its own; then the commit timestamp from
//! the stores' responses or from the oracle. A key that is only checked is no secondary, and is not committed.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use nokv_client::Rpc;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb::prewrite_request::{ForUpdateTsConstraint, PessimisticAction};
use nokv_proto::kvrpcpb::write_conflict::Reason;
use nokv_proto::kvrpcpb::{self, KeyError, Mutation, Op, PrewriteRequest, PrewriteResponse};

use super::transfer::Txn;
use super::{GoClient, TRIES};
use crate::random::Random;
use crate::world::ClientLink;

/// The result that the program gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Committed(Timestamp),
    Failed,
    Unknown,
}

impl GoClient {
    /// Commits up to the moment at which `Commit` returns.
    pub(super) async fn commit(&self, txn: &Txn, mutations: Vec<Mutation>, random: &mut Random) -> Outcome {
        let Some(requests) = self.prewrites(txn, mutations, random).await else { return Outcome::Failed };
        let may_commit = requests.iter().any(|request| request.use_async_commit || request.try_one_pc);
        let mut commit_ts = requests.first().map_or(0, |request| request.min_commit_ts);
        let dies = random.chance(50);
        let sent = requests.into_iter().map(|request| {
            let delay = if random.chance(400) { random.millis(1, 60) } else { Duration::ZERO };
            let is_sent = !dies || random.chance(500);
            async move {
                tokio::time::sleep(delay).await;
                if is_sent { self.prewrite(request).await } else { Err(Outcome::Unknown) }
            }
        });
        let answers = join_all(sent.collect::<Vec<_>>()).await;
        if dies {
            return Outcome::Unknown;
        }
        if answers.iter().any(|answer| *answer == Err(Outcome::Failed) || (answer.is_err() && !may_commit)) {
            return Outcome::Failed;
        }
        let mut is_async = may_commit;
        for answer in answers {
            let Ok(answer) = answer else { return Outcome::Unknown };
            if answer.one_pc_commit_ts != 0 {
                return Outcome::Committed(Timestamp(answer.one_pc_commit_ts));
            }
            is_async &= answer.min_commit_ts != 0;
            commit_ts = commit_ts.max(answer.min_commit_ts);
        }
        if is_async {
            return Outcome::Committed(Timestamp(commit_ts));
        }
        self.commit_primary(txn).await.unwrap_or(Outcome::Unknown)
    }

    /// One request for each region.
    async fn prewrites(
        &self,
        txn: &Txn,
        mutations: Vec<Mutation>,
        random: &mut Random,
    ) -> Option<Vec<PrewriteRequest>> {
        let secondaries: Vec<Bytes> = keys_with_locks(&mutations).filter(|key| *key != txn.primary).collect();
        let batches = self.calls.by_region(mutations, |mutation| &mutation.key).await?;
        let (use_async_commit, try_one_pc) = (random.chance(550), batches.len() == 1 && random.chance(500));
        let (mut min_commit_ts, mut max_commit_ts) = (txn.start_ts.max(txn.for_update_ts).next(), Timestamp::ZERO);
        if use_async_commit || try_one_pc {
            let now = self.draw().await?;
            // Not in a transaction that asks for causal consistency only.
            if random.chance(700) {
                min_commit_ts = now.next();
            }
            // A narrow window makes some regions fall back to two phases.
            max_commit_ts = now.later(if random.chance(200) { random.between(1, 30) } else { 2_000 });
        } else if self.workloads.scenario.has_sites() && random.chance(500) {
            // As client-rust and TinySQL do. A primary then checks the commit timestamp against a floor of its own.
            min_commit_ts = Timestamp::ZERO;
        }
        let txn_size = if random.chance(300) { u64::MAX } else { 1 };
        let request = |mutations: Vec<Mutation>| {
            let action = |mutation: &Mutation| match txn.locked.contains_key(&mutation.key) {
                true => i32::from(PessimisticAction::DoPessimisticCheck),
                false => i32::from(PessimisticAction::SkipPessimisticCheck),
            };
            let constraint = |(index, mutation): (u32, &Mutation)| {
                Some(ForUpdateTsConstraint { index, expected_for_update_ts: (*txn.locked.get(&mutation.key)?)? })
            };
            let has_primary = mutations.iter().any(|mutation| mutation.key == txn.primary);
            PrewriteRequest {
                pessimistic_actions: mutations.iter().map(action).collect(),
                for_update_ts_constraints: (0..).zip(&mutations).filter_map(constraint).collect(),
                secondaries: if use_async_commit && has_primary { secondaries.clone() } else { Vec::new() },
                mutations,
                primary_lock: txn.primary.clone(),
                start_version: txn.start_ts.0,
                for_update_ts: txn.for_update_ts.0,
                lock_ttl: txn.ttl_ms(),
                min_commit_ts: min_commit_ts.0,
                max_commit_ts: max_commit_ts.0,
                txn_size,
                use_async_commit,
                try_one_pc,
                ..Default::default()
            }
        };
        Some(batches.into_iter().map(request).collect())
    }

    /// [`Outcome::Failed`] if no copy of the request can ever succeed.
    async fn prewrite(&self, request: PrewriteRequest) -> Result<PrewriteResponse, Outcome> {
        let key = request.mutations.first().map(|mutation| mutation.key.clone()).unwrap_or_default();
        let is_final = |error: &KeyError| {
            error
                .conflict
                .as_ref()
                .is_some_and(|it| request.for_update_ts == 0 || it.reason() == Reason::SelfRolledBack)
        };
        let mut released = Vec::new();
        for _ in 0..TRIES {
            let sent = |context| PrewriteRequest { context: Some(context), ..request.clone() };
            let answer = self.calls.ask(&key, sent, <ClientLink as Rpc>::txn_prewrite).await.ok_or(Outcome::Unknown)?;
            if answer.errors.is_empty() {
                return Ok(answer);
            }
            if answer.errors.iter().any(is_final) {
                return Err(Outcome::Failed);
            }
            self.clear(answer.errors, Timestamp(request.start_version), &mut released).await.ok_or(Outcome::Unknown)?;
        }
        Err(Outcome::Unknown)
    }

    async fn commit_primary(&self, txn: &Txn) -> Option<Outcome> {
        for _ in 0..TRIES {
            let commit_ts = self.draw().await?;
            match self.calls.commit(txn.start_ts, commit_ts, &txn.primary).await? {
                None => return Some(Outcome::Committed(commit_ts)),
                Some(error) if error.commit_ts_expired.is_some() => {}
                // An earlier try may have committed, and its record may have been collected.
                Some(_) if self.workloads.world.safe_point() > txn.start_ts => return None,
                Some(_) => return Some(Outcome::Failed),
            }
        }
        None
    }

    /// The background work after `Commit` has returned, unless the program exits first.
    pub(super) async fn finish(
        &self,
        txn: &Txn,
        mutations: Vec<Mutation>,
        outcome: Outcome,
        random: &mut Random,
    ) -> Option<()> {
        let mut keys: Vec<Bytes> = keys_with_locks(&mutations).collect();
        random.shuffle(&mut keys);
        for key in keys {
            if random.chance(250) {
                return None;
            }
            match outcome {
                Outcome::Committed(commit_ts) => {
                    let error = self.calls.commit(txn.start_ts, commit_ts, &key).await?;
                    // A cluster that becomes a standby may discard the transaction.
                    let is_kept =
                        self.workloads.world.safe_point() <= txn.start_ts && !self.workloads.scenario.has_sites();
                    if error.is_some() && is_kept {
                        let what = format!("transaction {} was acknowledged at {commit_ts}: {error:?}", txn.start_ts);
                        self.workloads.world.violate("all keys of a committed transaction commit", what);
                    }
                }
                Outcome::Failed => self.roll_back(txn, &key).await?,
                Outcome::Unknown => return None,
            }
        }
        Some(())
    }

    async fn roll_back(&self, txn: &Txn, key: &Bytes) -> Option<()> {
        let request = |context| kvrpcpb::BatchRollbackRequest {
            context: Some(context),
            start_version: txn.start_ts.0,
            keys: vec![key.clone()],
            ..Default::default()
        };
        match self.calls.ask(key, request, <ClientLink as Rpc>::kv_batch_rollback).await?.error {
            None => Some(()),
            Some(error) => self.unexpected(format!("{error:?} for the rollback of a transaction that failed")),
        }
    }
}

fn keys_with_locks(mutations: &[Mutation]) -> impl Iterator<Item = Bytes> {
    mutations.iter().filter(|mutation| mutation.op() != Op::CheckNotExists).map(|mutation| mutation.key.clone())
}

//! Phase two: the primary's commit decides; the secondaries follow. The one place where an outcome can become unknown,
//! and where it is determined if possible.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_percolator::Timestamp;
use nokv_percolator::failpoint::{self, CALL_UNKNOWN_COMMITS_FAILED};
use nokv_proto::kvrpcpb;

use super::key_error;
use super::known_outcomes::TxnOutcome;
use super::mutation::LocatedKey;
use super::two_phase::{CommitTs, TwoPhase};
use super::validate::failpoints::VALIDATE_ONCE;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::routing::budget::{Budget, Wait};
use crate::routing::call::Call;
use crate::routing::region_cache::contains;
use crate::routing::router::Route;
use crate::routing::spread::{Batch, Located, OnError, Step};

/// A committed primary.
pub(crate) struct PrimaryCommitted {
    pub(crate) commit_ts: Timestamp,
    /// The keys committed with it: the primary, and its neighbours that shared the request.
    pub(crate) keys: BTreeSet<Bytes>,
}

impl Client {
    /// Draws the commit timestamp, which is not below `bound`, validates the transaction's reads at it, and commits the
    /// primary, with as many keys of its region as one request takes.
    ///
    /// # Errors
    /// [`Error::Undetermined`] if a commit was sent and its outcome cannot be determined before the deadline. Every
    /// other error means: not committed, and it never will be.
    pub(crate) async fn commit_primary(
        &self,
        transaction: &TwoPhase,
        bound: Timestamp,
        budget: &mut Budget,
    ) -> Result<PrimaryCommitted> {
        let committed = self.try_commit_primary(transaction, bound, budget).await;
        match committed {
            Err(error)
                if budget.may_have_run()
                    && !matches!(error, Error::Aborted { .. })
                    && !failpoint::is_on(CALL_UNKNOWN_COMMITS_FAILED) =>
            {
                Err(Error::Undetermined {
                    operation: "commit",
                    start_ts: Some(transaction.start_ts),
                    last: error.to_string(),
                })
            }
            committed => committed,
        }
    }

    async fn try_commit_primary(
        &self,
        transaction: &TwoPhase,
        bound: Timestamp,
        budget: &mut Budget,
    ) -> Result<PrimaryCommitted> {
        let start_ts = transaction.start_ts;
        let mut commit_ts = self.commit_ts(transaction, bound, budget).await?;
        let mut unvalidated = transaction.reads.as_deref();
        loop {
            if let Some(reads) = unvalidated.take() {
                self.validate(transaction, reads, commit_ts, budget).await?;
            }
            let route = self.inner.router.locate(transaction.primary.encoded(), budget).await?;
            let keys = self.primary_batch(transaction, &route);
            let request = kvrpcpb::CommitRequest {
                context: transaction.commit_ts.context(),
                start_version: start_ts.0,
                commit_version: commit_ts.0,
                keys: keys.clone(),
                ..Default::default()
            };
            let Some(answer) = self.attempt(&route, request, budget).await? else { continue };
            let Some(error) = answer.error else {
                // An earlier call of `mutate` with the same arguments may have been faster.
                let commit_ts = if answer.commit_version > 0 { Timestamp(answer.commit_version) } else { commit_ts };
                return Ok(PrimaryCommitted { commit_ts, keys: keys.into_iter().collect() });
            };
            if let Some(expired) = &error.commit_ts_expired
                && matches!(transaction.commit_ts, CommitTs::Drawn { .. })
            {
                // A reader of a later snapshot pushed the lock. It is still there, so nothing was committed, and an
                // earlier try that is still on its way will be refused like this one.
                budget.now_known();
                budget.back_off(Wait::Moved, Duration::ZERO).await?;
                commit_ts = self.commit_ts(transaction, bound.max(Timestamp(expired.min_commit_ts)), budget).await?;
                unvalidated = transaction.reads.as_deref().filter(|_| !failpoint::is_on(VALIDATE_ONCE));
                continue;
            }
            if !budget.may_have_run() {
                return Err(Error::Aborted { start_ts, reason: key_error::reason(*error) });
            }
            // Forbids what is still on its way, if nothing is decided yet.
            return match self.decide_own(start_ts, &transaction.primary.user, budget).await? {
                TxnOutcome::Committed(commit_ts) => {
                    Ok(PrimaryCommitted { commit_ts, keys: BTreeSet::from([transaction.primary.user.clone()]) })
                }
                TxnOutcome::RolledBack => Err(Error::Aborted { start_ts, reason: key_error::reason(*error) }),
            };
        }
    }

    /// # Errors
    /// [`Error::Protocol`] if the oracle gives a timestamp that is not above the start timestamp.
    async fn commit_ts(&self, transaction: &TwoPhase, bound: Timestamp, budget: &mut Budget) -> Result<Timestamp> {
        let start_ts = transaction.start_ts;
        match transaction.commit_ts {
            CommitTs::Given(commit_ts) => Ok(commit_ts),
            CommitTs::AtLeast { asked, .. } if !bound.is_zero() && bound <= asked => Ok(asked),
            CommitTs::AtLeast { asked, .. } => Ok(self.draw_from(bound, 1, budget).await?.max(asked)),
            CommitTs::Drawn { .. } => match self.draw_from(bound, 1, budget).await? {
                commit_ts if commit_ts > start_ts => Ok(commit_ts),
                commit_ts => Err(Error::Protocol(format!("timestamp oracle: returned {commit_ts} after {start_ts}"))),
            },
        }
    }

    /// The primary, then the other keys of its region that fit its request: they share its one log entry.
    fn primary_batch(&self, transaction: &TwoPhase, route: &Route) -> Vec<Bytes> {
        let options = &self.inner.options;
        let primary = &transaction.primary.user;
        let mut keys = vec![primary.clone()];
        let mut bytes = primary.len();
        for mutation in &transaction.mutations {
            let key = &mutation.key;
            if key.user == *primary || !contains(&route.region, key.encoded()) {
                continue;
            }
            bytes += key.bytes();
            if keys.len() >= options.batch_keys_max || bytes > options.batch_bytes_max {
                break;
            }
            keys.push(key.user.clone());
        }
        keys
    }

    /// Commits the other keys in the background: the transaction is decided, and the next client that meets one of
    /// these locks can resolve it as well.
    pub(crate) async fn commit_secondaries(&self, transaction: &TwoPhase, commit_ts: Timestamp, keys: BTreeSet<Bytes>) {
        if keys.is_empty() {
            return;
        }
        let client = self.clone();
        let (start_ts, primary) = (transaction.start_ts, transaction.primary.user.clone());
        let keys: Vec<LocatedKey> = keys.into_iter().map(LocatedKey::from).collect();
        let finishing = self.inner.outcomes.finish(start_ts, primary, commit_ts);
        let work = async move {
            let _finishing = finishing;
            let request = |keys| kvrpcpb::CommitRequest {
                start_version: start_ts.0,
                commit_version: commit_ts.0,
                keys,
                ..Default::default()
            };
            let budget = client.budget("commit of secondaries");
            let send = |batch| client.end_batch(start_ts, batch, request, |answer| answer.error);
            client.spread(keys, &budget, OnError::GoOn, send).await
        };
        self.inner.background.run(work.boxed()).await;
    }

    /// Ends the transaction on the keys of a batch: `request` commits them or rolls them back.
    pub(crate) async fn end_batch<C: Call>(
        &self,
        start_ts: Timestamp,
        batch: Batch<LocatedKey>,
        request: impl FnOnce(Vec<Bytes>) -> C,
        error_of: fn(C::Response) -> Option<Box<kvrpcpb::KeyError>>,
    ) -> Result<Step<LocatedKey>> {
        let Batch { route, items, mut budget } = batch;
        let request = request(items.iter().map(|key| key.user.clone()).collect());
        let Some(answer) = self.attempt(&route, request, &mut budget).await? else {
            return Ok(Step::Again(items, budget));
        };
        match error_of(answer) {
            None => Ok(Step::Done),
            Some(error) => Err(Error::Aborted { start_ts, reason: key_error::reason(*error) }),
        }
    }
}

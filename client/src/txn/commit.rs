//! The second phase of a commit. Committing the primary key decides the transaction, and the secondary keys follow. If
//! the response for the primary is lost, the outcome is unknown, and this module tries to determine it.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_percolator::Timestamp;
use nokv_percolator::failpoint::{self, CALL_UNKNOWN_COMMITS_FAILED};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::kvrpcpb;

use super::key_error;
use super::known_outcomes::TxnOutcome;
use super::mutation::LocatedKey;
use super::two_phase::{CommitTs, TwoPhase};
use super::validate::failpoints::VALIDATE_ONCE;
use crate::client::Client;
use crate::error::{AbortReason, Error, Result};
use crate::routing::budget::{Budget, Wait};
use crate::routing::call::Call;
use crate::routing::region_cache::contains;
use crate::routing::router::Route;
use crate::routing::spread::{Batch, Located, OnError, Step};

/// A committed primary.
pub(crate) struct PrimaryCommitted {
    pub(crate) commit_ts: Timestamp,
    /// The committed keys: the primary and the other keys in the same request.
    pub(crate) keys: BTreeSet<Bytes>,
}

impl Client {
    /// Allocates a commit timestamp of at least `bound`, validates the transaction's reads at that timestamp, and
    /// commits the primary key together with as many keys of its region as fit in one request.
    ///
    /// # Errors
    /// [`Error::Undetermined`] if a commit request was sent and its outcome cannot be determined before the deadline.
    /// Any other error means that the transaction has not committed and never will.
    pub(crate) async fn commit_primary(
        &self,
        transaction: &TwoPhase,
        bound: Timestamp,
        budget: &mut Budget,
    ) -> Result<PrimaryCommitted> {
        budget.exempt_from_tokens();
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
        // A caller that counts its own timestamps cannot commit below `bound`, because the commit would change the
        // result of a read. The check applies only if `bound` comes from a counter too. A store of release 0.4 returns
        // a bound from the cluster's clock, which is above every counter value.
        if matches!(transaction.commit_ts, CommitTs::Given(given) if given < bound && bound.is_counter()) {
            let text = format!("one of its keys was read at {}; begin again with higher timestamps", bound.0 - 1);
            let reason = AbortReason::Refused(errors::tag(ErrorCode::Refused, text));
            return self.abort_unless_committed(transaction, reason, budget).await;
        }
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
            let Some(response) = self.attempt(&route, request, budget).await? else { continue };
            let Some(error) = response.error else {
                // An earlier `mutate` call with the same arguments may have committed first, at another timestamp.
                let commit_ts =
                    if response.commit_version > 0 { Timestamp(response.commit_version) } else { commit_ts };
                return Ok(PrimaryCommitted { commit_ts, keys: keys.into_iter().collect() });
            };
            if let Some(expired) = &error.commit_ts_expired
                && matches!(transaction.commit_ts, CommitTs::Allocated { .. })
            {
                // A reader has raised the lock's `min_commit_ts` above `commit_ts`, so retry with a later timestamp.
                // The lock still exists, so no earlier attempt has committed, and an attempt that is still in flight
                // will be rejected too.
                budget.clear_may_have_run();
                budget.back_off(Wait::Moved, Duration::ZERO).await?;
                commit_ts = self.commit_ts(transaction, bound.max(Timestamp(expired.min_commit_ts)), budget).await?;
                unvalidated = transaction.reads.as_deref().filter(|_| !failpoint::is_on(VALIDATE_ONCE));
                continue;
            }
            if !budget.may_have_run() {
                return Err(Error::Aborted { start_ts, reason: key_error::reason(*error) });
            }
            return self.abort_unless_committed(transaction, key_error::reason(*error), budget).await;
        }
    }

    /// Rolls the transaction back at its primary key, unless an earlier attempt or call has committed the transaction.
    /// In that case, returns that commit. The rollback also makes any commit request that is still in flight fail.
    async fn abort_unless_committed(
        &self,
        transaction: &TwoPhase,
        reason: AbortReason,
        budget: &mut Budget,
    ) -> Result<PrimaryCommitted> {
        let (start_ts, primary) = (transaction.start_ts, &transaction.primary.user);
        match self.decide_own(start_ts, primary, budget).await? {
            TxnOutcome::Committed(commit_ts) => {
                Ok(PrimaryCommitted { commit_ts, keys: BTreeSet::from([primary.clone()]) })
            }
            TxnOutcome::RolledBack => Err(Error::Aborted { start_ts, reason }),
        }
    }

    /// # Errors
    /// [`Error::Protocol`] if the oracle returns a timestamp that is not above the start timestamp.
    async fn commit_ts(&self, transaction: &TwoPhase, bound: Timestamp, budget: &mut Budget) -> Result<Timestamp> {
        let start_ts = transaction.start_ts;
        match transaction.commit_ts {
            CommitTs::Given(commit_ts) => Ok(commit_ts),
            CommitTs::AtLeast { requested, .. } if !bound.is_zero() && bound <= requested => Ok(requested),
            CommitTs::AtLeast { requested, .. } => Ok(self.allocate_ts_from(bound, 1, budget).await?.max(requested)),
            CommitTs::Allocated { .. } => match self.allocate_ts_from(bound, 1, budget).await? {
                commit_ts if commit_ts > start_ts => Ok(commit_ts),
                commit_ts => Err(Error::Protocol(format!("timestamp oracle: returned {commit_ts} after {start_ts}"))),
            },
        }
    }

    /// Returns the primary key and the other keys of its region that fit in the same request, and thus in one Raft
    /// entry.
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

    /// Commits the secondary keys in the background. The transaction is already decided, so any client that encounters
    /// one of these locks can also resolve it.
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
            let send = |batch| client.end_batch(start_ts, batch, request, |response| response.error);
            client.spread(keys, &budget, OnError::GoOn, send).await
        };
        self.inner.background.run(work.boxed()).await;
    }

    /// Commits or rolls back the keys of one batch, depending on the request that `request` builds.
    pub(crate) async fn end_batch<C: Call>(
        &self,
        start_ts: Timestamp,
        batch: Batch<LocatedKey>,
        request: impl FnOnce(Vec<Bytes>) -> C,
        error_of: fn(C::Response) -> Option<Box<kvrpcpb::KeyError>>,
    ) -> Result<Step<LocatedKey>> {
        let Batch { route, items, mut budget } = batch;
        budget.exempt_from_tokens();
        let request = request(items.iter().map(|key| key.user.clone()).collect());
        let Some(response) = self.attempt(&route, request, &mut budget).await? else {
            return Ok(Step::Again(items, budget));
        };
        match error_of(response) {
            None => Ok(Step::Done),
            Some(error) => Err(Error::Aborted { start_ts, reason: key_error::reason(*error) }),
        }
    }
}

//! Two-phase commit of a set of mutations. The client prewrites all keys, allocates the commit timestamp, and commits
//! the primary key, which decides the transaction. The secondary keys are committed in the background. In one-phase and
//! async commit (see `own_timestamp`), the stores choose the timestamp and the prewrites decide the transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_percolator::Timestamp;
use nokv_percolator::fail_point;
use tracing::{Instrument as _, debug, debug_span};

use super::mutation::{LocatedKey, LocatedMutation, Mutation, Write};
use super::read_set::ReadSet;
use crate::client::Client;
use crate::error::{AbortReason, Error, InvalidInput, Result};
use crate::routing::budget::Budget;

/// Source of the commit timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitTs {
    /// The stores choose the timestamp if they can. Otherwise the oracle allocates it after all prewrites have
    /// succeeded.
    Allocated {
        /// A lower bound of the commit timestamp, if one was allocated when the commit began.
        floor: Option<Timestamp>,
    },
    /// The timestamp `requested` is used if no store has served a read of the keys at or above `requested`. Otherwise
    /// the oracle allocates a later timestamp.
    AtLeast {
        requested: Timestamp,
        /// Tells the stores which of this client's reads of the latest version began before `requested` was allocated.
        /// Those reads do not force a later timestamp. See [`super::mutate::ReadTags`].
        read_tag: u64,
    },
    /// The caller's timestamp is used unchanged. This is for callers that take timestamps from their own counter
    /// instead of the oracle.
    Given(Timestamp),
}

/// A transaction that is being committed.
#[derive(Clone, Debug)]
pub(crate) struct TwoPhase {
    pub(crate) start_ts: Timestamp,
    pub(crate) commit_ts: CommitTs,
    pub(crate) ttl_ms: u64,
    pub(crate) primary: LocatedKey,
    /// The mutations, sorted by key, with one for each key. They include the primary key.
    pub(crate) mutations: Vec<LocatedMutation>,
    pub(crate) locked: LockedBefore,
    /// Reads that must have the same results at the commit timestamp.
    pub(crate) reads: Option<Arc<ReadSet>>,
    /// True for a blind write, which is a transaction that has read nothing. Its values do not depend on the snapshot,
    /// so a one-phase commit need not treat a commit after `start_ts` as a write conflict.
    pub(crate) is_blind: bool,
    /// True if the caller supplied `start_ts`. An earlier call may then have locked or committed keys with that
    /// timestamp.
    pub(crate) may_be_repeated: bool,
}

/// The pessimistic locks that a transaction holds when its commit begins. Empty for an optimistic transaction.
#[derive(Clone, Debug, Default)]
pub(crate) struct LockedBefore {
    /// The latest timestamp at which a lock was acquired; zero for an optimistic transaction.
    pub(crate) for_update_ts: Timestamp,
    /// The keys on which the transaction holds a pessimistic lock. The prewrite checks all other keys for write
    /// conflicts since the start timestamp.
    pub(crate) keys: BTreeSet<Bytes>,
    /// The `for_update_ts` of each lock, which the prewrite asks the store to verify. See
    /// [`super::held_locks::HeldLocks::granted_at`].
    pub(crate) granted_at: BTreeMap<Bytes, Timestamp>,
}

/// The state of a transaction when its commit begins.
#[derive(Clone, Debug)]
pub(crate) struct Begun {
    pub(crate) start_ts: Timestamp,
    /// The time since the transaction began.
    pub(crate) elapsed: Duration,
    /// A lower bound of the commit timestamp, if one has already been allocated.
    pub(crate) floor: Option<Timestamp>,
    pub(crate) locked: LockedBefore,
    /// See [`TwoPhase::reads`].
    pub(crate) reads: Option<Arc<ReadSet>>,
    /// See [`TwoPhase::is_blind`].
    pub(crate) is_blind: bool,
    /// See [`TwoPhase::may_be_repeated`].
    pub(crate) may_be_repeated: bool,
}

impl Begun {
    pub(crate) fn at(start_ts: Timestamp) -> Self {
        let locked = LockedBefore::default();
        Begun {
            start_ts,
            elapsed: Duration::ZERO,
            floor: None,
            locked,
            reads: None,
            is_blind: false,
            may_be_repeated: false,
        }
    }
}

impl Client {
    /// Commits `mutations` at `start_ts`, and returns the commit timestamp, which is allocated after every prewrite has
    /// succeeded. Of several puts and deletions of a key, the last one wins; `primary` must be one of the keys.
    ///
    /// Do not reuse a start timestamp for other mutations. If a call is repeated, an error of the second call does not
    /// imply that the first call failed.
    ///
    /// # Errors
    /// [`Error::Aborted`] and [`Error::Unavailable`]: the transaction did not commit. [`Error::Undetermined`]: read the
    /// keys to learn the outcome. [`Error::InvalidInput`] if the arguments are invalid.
    pub async fn two_phase_commit(
        &self,
        primary: impl AsRef<[u8]>,
        mutations: Vec<Mutation>,
        start_ts: Timestamp,
    ) -> Result<Timestamp> {
        let budget = self.budget("commit");
        let begun = Begun { may_be_repeated: true, ..Begun::at(start_ts) };
        self.commit_mutations(primary.as_ref(), mutations, begun, budget).await
    }

    /// As [`Client::two_phase_commit`], for a transaction whose state is `begun`.
    pub(crate) async fn commit_mutations(
        &self,
        primary: &[u8],
        mutations: Vec<Mutation>,
        begun: Begun,
        budget: Budget,
    ) -> Result<Timestamp> {
        let Begun { start_ts, elapsed, floor, locked, reads, is_blind, may_be_repeated } = begun;
        if start_ts.is_zero() {
            return Err(InvalidInput::Timestamps { start_ts, commit_ts: start_ts }.into());
        }
        let (primary, mutations, bytes) = self.prepare(primary, mutations)?;
        let ttl_ms = self.inner.options.lock_ttl_ms(bytes, elapsed);
        if let Some(confirmations) = &self.inner.confirmations {
            confirmations.prepare(start_ts.later(u64::try_from(elapsed.as_millis()).unwrap_or(0)));
        }
        let commit_ts = CommitTs::Allocated { floor };
        let transaction =
            TwoPhase { start_ts, commit_ts, ttl_ms, primary, mutations, locked, reads, is_blind, may_be_repeated };
        self.run_protocol(transaction, budget).await
    }

    /// Checks the size limits, sorts the mutations, and keeps the last mutation of each key. A `Write::Lock` does not
    /// replace a put or a delete, because a put or a delete locks the key too. Returns the primary key, the mutations
    /// and their size in bytes.
    pub(super) fn prepare(
        &self,
        primary: &[u8],
        mutations: Vec<Mutation>,
    ) -> Result<(LocatedKey, Vec<LocatedMutation>, usize)> {
        let mut by_key = BTreeMap::<Bytes, Mutation>::new();
        for mutation in mutations {
            match &mutation.write {
                Write::Put(value) => self.check_pair(&mutation.key, value)?,
                Write::Delete => self.check_key(&mutation.key).and_then(|()| self.check_deletion(&mutation.key))?,
                Write::Lock => self.check_key(&mutation.key)?,
            }
            if mutation.write != Write::Lock || !by_key.contains_key(&mutation.key) {
                by_key.insert(mutation.key.clone(), mutation);
            }
        }
        let options = &self.inner.options;
        let bytes = by_key.values().map(Mutation::bytes).sum();
        let (keys_max, bytes_max) = (options.transaction_keys_max, options.transaction_bytes_max);
        if by_key.is_empty() {
            return Err(InvalidInput::NoMutations.into());
        }
        if by_key.len() > keys_max || bytes > bytes_max {
            let keys = by_key.len();
            return Err(InvalidInput::TransactionTooLarge { keys, bytes, keys_max, bytes_max }.into());
        }
        let Some((primary, _)) = by_key.get_key_value(primary) else {
            return Err(InvalidInput::PrimaryNotMutated { primary: Bytes::copy_from_slice(primary) }.into());
        };
        let primary = primary.clone().into();
        Ok((primary, by_key.into_values().map(LocatedMutation::from).collect(), bytes))
    }

    /// Runs the commit protocol in a separate task, so that the protocol completes and leaves no locks even if the
    /// caller is cancelled. With semi-synchronous replication, this function then waits until the standby cluster has
    /// the commit.
    pub(super) async fn run_protocol(&self, transaction: TwoPhase, budget: Budget) -> Result<Timestamp> {
        let client = self.clone();
        let start_ts = transaction.start_ts;
        let span = debug_span!("commit", start_ts = start_ts.0, keys = transaction.mutations.len());
        let (began, primary) = (budget.clone(), transaction.primary.user.clone());
        let work = async move { client.run_phases(transaction, budget).await };
        let outcome = self.run_detached(start_ts, work.instrument(span).boxed()).await;
        if let Err(error @ Error::Aborted { reason, .. }) = &outcome {
            debug!(%error, "transaction aborted");
            if !matches!(reason, AbortReason::Refused(_)) {
                self.inner.shared.counters.conflicted();
            }
        }
        let commit_ts = outcome?;
        self.confirm_commit(Some((start_ts, &primary)), commit_ts, &began).await.map(|()| commit_ts)
    }

    /// Runs a commit in a separate task, which continues if the caller is cancelled, and waits for the result.
    pub(crate) async fn run_detached(
        &self,
        start_ts: Timestamp,
        work: BoxFuture<'static, Result<Timestamp>>,
    ) -> Result<Timestamp> {
        let task = self.inner.background.detach(work);
        match task.await {
            Ok(outcome) => outcome,
            Err(failed) => match failed.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(cancelled) => Err(Error::Undetermined {
                    operation: "commit",
                    start_ts: Some(start_ts),
                    last: cancelled.to_string(),
                }),
            },
        }
    }

    async fn run_phases(&self, mut transaction: TwoPhase, mut budget: Budget) -> Result<Timestamp> {
        fail_point!(
            COMMIT_TS_BEFORE_PREWRITE,
            transaction.commit_ts = CommitTs::Given(self.allocate_ts(&mut budget).await?)
        );
        let own = self.own_timestamp(&transaction, &mut budget).await?;
        // A prewrite that can commit must leave time to determine the outcome, or every timeout would be undetermined.
        let shortened = own.is_some().then(|| budget.with_reserve());
        let mut touched = self.prewrite(&transaction, own.as_ref(), shortened.as_ref().unwrap_or(&budget)).await;
        if let Err(error) = touched.outcome {
            if touched.could_decide {
                return self.determine_outcome(&transaction, touched.keys, error, &mut budget).await;
            }
            self.clean_up(&transaction, touched.keys).await;
            return Err(error);
        }
        if let Some(commit_ts) = touched.decided {
            self.inner.newest_commit.note(self.inner.oracle.history(), commit_ts);
            self.commit_secondaries(&transaction, commit_ts, touched.keys).await;
            return Ok(commit_ts);
        }
        if touched.could_decide && own.as_ref().is_some_and(|own| !own.is_narrow()) {
            self.inner.own_timestamp_pause.begin();
        }
        match self.commit_primary(&transaction, touched.bound, &mut budget).await {
            Ok(primary) => {
                touched.keys.retain(|key| !primary.keys.contains(key));
                self.commit_secondaries(&transaction, primary.commit_ts, touched.keys).await;
                Ok(primary.commit_ts)
            }
            // The outcome is unknown, so the locks must stay. The next client that encounters them checks the primary.
            Err(error @ Error::Undetermined { .. }) => Err(error),
            Err(error) => {
                self.clean_up_from_primary(&transaction, touched.keys).await;
                Err(error)
            }
        }
    }
}

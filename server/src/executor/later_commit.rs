//! Commits for callers that name their commit timestamp C before they lock, and know no other: NoKV's Go client.
//!
//! ```text
//!   prewrite:   lock ──► how far were the keys read? ──► above the start: raise the primary's min_commit_ts ──► reply
//!   primary:    commit at C, or at a new timestamp if min_commit_ts is above C
//!   secondary:  ask the primary, and commit at its timestamp
//! ```
//!
//! All of it is in the primary's lock and commit record, so changes of leader and restarts lose nothing.

use std::time::Duration;

use bytes::Bytes;
use nokv_client::Client;
use nokv_engine::{Engine, ReadView, failpoint};
use nokv_percolator::{
    Commit, CommitAtLeast, Committing, Key, KeyError, KnownRecords, LockInfo, Outcome, Reply, Timestamp, TxnHeartBeat,
};
use nokv_proto::version::Feature;
use nokv_raftstore::{RegionError, RequestContext};
use tokio::time::timeout;

use super::cluster_clock::WRITE_AHEAD_MAX_MS;
use super::commit_failpoints::KEEP_BOUND_AT_SECONDARY;
use super::read_timestamps::ReadTag;
use super::{Authorized, CommitRefusal, ExecuteError, Executor, TxnProgress, WriteCommand};

/// How long the primary's store is waited for. It outlasts an election.
const PRIMARY_WAIT_MAX: Duration = Duration::from_secs(5);

/// Why keys were not committed.
#[derive(Debug)]
pub(crate) enum NotCommitted {
    /// As for any commit.
    Key(KeyError),
    /// The transaction is rolled back now.
    Refused(CommitRefusal),
    /// They are secondaries, and the primary is neither committed nor rolled back.
    Undecided,
}

impl WriteCommand for CommitAtLeast {
    type Reply = Reply<Committing>;

    fn keys(&self) -> impl Iterator<Item = &Key> + Send {
        self.commit.keys.iter()
    }

    fn progress<V: ReadView>(&self, view: &V, _: &Self::Reply) -> TxnProgress {
        if self.resolves { TxnProgress::default() } else { TxnProgress::of_commit(&self.commit, view) }
    }

    fn reported_commit(&self, reply: &Self::Reply) -> Option<Timestamp> {
        match reply {
            Ok(Committing::Done(commit_ts)) if !self.resolves => Some(*commit_ts),
            _ => None,
        }
    }

    fn refuse_own(&self, lock: LockInfo) -> Option<Self::Reply> {
        (lock.start_ts == self.commit.start_ts).then_some(Err(KeyError::Locked(lock)))
    }

    fn decide<V: ReadView>(
        &self,
        view: &V,
        known: KnownRecords<'_>,
        _: Timestamp,
    ) -> nokv_percolator::Result<Outcome<Self::Reply>> {
        self.execute(view, known)
    }
}

impl<E: Engine> Executor<E> {
    /// The same, in a cluster without a cluster version whose stores all follow a transaction's primary.
    #[doc(hidden)]
    #[must_use]
    pub fn with_later_commits(self, allows_later_commits: bool) -> Self {
        Self { allows_later_commits, ..self }
    }

    /// True if this store chooses when the Go client's transaction `start_ts` commits. Otherwise it takes the caller's
    /// timestamp literally: there is no clock that both share.
    pub(crate) fn orders_commit(&self, start_ts: Timestamp) -> bool {
        self.client().is_some() && self.max_ts_sync.has_oracle() && !start_ts.is_counter()
    }

    /// True if all stores are known to commit secondaries at the timestamp of their primary.
    async fn all_stores_follow(&self) -> bool {
        if self.allows_later_commits || self.raftstore.cluster_version().require(Feature::LaterCommit).is_ok() {
            return true;
        }
        // A store of a new cluster, or one that has just joined, serves before it has learned the version.
        let Some(client) = self.client() else { return false };
        matches!(Box::pin(timeout(PRIMARY_WAIT_MAX, client.require(Feature::LaterCommit))).await, Ok(Ok(())))
    }

    /// Rolls a transaction back at its primary, unless it has committed. Returns the commit timestamp, or zero.
    pub(super) async fn force_outcome(&self, start_ts: Timestamp, primary: &Bytes) -> Result<Timestamp, RegionError> {
        let client = self.client_to_primary()?;
        client.force_outcome(start_ts, primary).await.map_err(no_primary)
    }

    fn client_to_primary(&self) -> Result<Client, RegionError> {
        let client = self.client().ok_or_else(|| no_primary("this store has no client of its cluster"))?;
        Ok(client.with_deadline(PRIMARY_WAIT_MAX))
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// Makes a transaction that has locked `keys` commit above all their reads. False if that is needed and its primary
    /// is neither locked nor committed.
    pub(crate) async fn push_above_reads(
        &self,
        context: &RequestContext,
        keys: &[Key],
        (start_ts, primary): (Timestamp, &Bytes),
    ) -> Result<bool, ExecuteError> {
        let bound = self.read_bound(context, keys, ReadTag::default()).await?;
        let bound = bound.ok_or(ExecuteError::ClockUnknown { region: context.region_id })?;
        if bound <= start_ts {
            return Ok(true);
        }
        let push =
            TxnHeartBeat { primary: Key::encode(primary), start_ts, advise_ttl_ms: 0, min_commit_ts: bound.next() };
        let is_pushed = if keys.contains(&push.primary) {
            self.write(context, &push).await?.is_ok()
        } else {
            failpoint::is_on(KEEP_BOUND_AT_SECONDARY)
                || self.client_to_primary()?.push_primary(start_ts, primary, bound.next()).await.map_err(no_primary)?
        };
        // A program may repeat a call whose primary has committed.
        Ok(is_pushed || self.commit_ts_at(start_ts, primary.clone()).await?.is_ok())
    }

    /// Commits keys at the timestamp of their transaction, which is that of `commit` or later, and returns it.
    pub(crate) async fn commit_at_least(
        &self,
        context: &RequestContext,
        commit: Commit,
        resolves: bool,
    ) -> Result<Result<Timestamp, NotCommitted>, ExecuteError> {
        let start_ts = commit.start_ts;
        if let Some(refusal) = self.refuse_future(context, &commit.keys, (start_ts, commit.commit_ts)).await? {
            return Ok(Err(NotCommitted::Refused(refusal)));
        }
        let mut command = CommitAtLeast { commit, resolves, raise_max: Timestamp::ZERO, is_decided: false };
        // Every turn but the last learns the decision, or lets the clock reach a bound above `raise_max`.
        loop {
            match self.write(context, &command).await? {
                Ok(Committing::Done(commit_ts)) => {
                    self.until_visible(commit_ts, commit_ts > command.commit.commit_ts).await?;
                    return Ok(Ok(commit_ts));
                }
                Ok(Committing::AskPrimary(primary)) => {
                    let commit_ts = match self.commit_ts_at(start_ts, primary).await? {
                        Ok(commit_ts) => commit_ts,
                        Err(not_committed) => return Ok(Err(not_committed)),
                    };
                    // A store of release 0.3 commits a primary wherever it is told to.
                    self.guard_commit(context, &command.commit.keys, (start_ts, commit_ts)).await?;
                    (command.commit.commit_ts, command.is_decided) = (commit_ts, true);
                }
                Err(KeyError::CommitTsExpired { min_commit_ts, .. })
                    if min_commit_ts > command.raise_max && !command.is_decided =>
                {
                    // Such a store would also commit its secondaries there.
                    if !self.all_stores_follow().await
                        && self.roll_back(context, &command.commit.keys, start_ts).await?
                    {
                        return Ok(Err(NotCommitted::Refused(CommitRefusal::NotUpgraded)));
                    }
                    // The lock's bound alone is safe too, so this does not depend on placement.
                    let now = self.max_ts_sync.timestamp().await.unwrap_or_default();
                    // Unless it is in the future: reads there are served while placement does not respond.
                    if !self.max_ts_sync.clock().has_reached(min_commit_ts) {
                        self.until_passed(min_commit_ts).await.map_err(|_| ahead_of_clock())?;
                    }
                    command.commit.commit_ts = command.commit.commit_ts.max(now);
                    // Readers go on pushing the lock, so the next turn needs room.
                    command.raise_max = now.max(min_commit_ts).later(WRITE_AHEAD_MAX_MS);
                }
                Err(error) => return Ok(Err(NotCommitted::Key(error))),
            }
        }
    }

    /// The commit timestamp of a transaction, from its primary.
    pub(super) async fn commit_ts_at(
        &self,
        start_ts: Timestamp,
        primary: Bytes,
    ) -> Result<Result<Timestamp, NotCommitted>, RegionError> {
        let status = self.client_to_primary()?.primary_status(start_ts, &primary).await.map_err(no_primary)?;
        Ok(match status.commit_version {
            0 if status.lock_ttl > 0 || status.error.is_some() => Err(NotCommitted::Undecided),
            0 => Err(NotCommitted::Key(KeyError::RolledBack { start_ts, key: primary })),
            commit_ts => Ok(Timestamp(commit_ts)),
        })
    }

    /// Lets the oracle pass a commit timestamp that it has not allocated, so that the caller's next transaction begins
    /// above it. A bound that the clock has reached lies at most one above an allocated timestamp.
    ///
    /// # Errors
    /// The clock has not reached a bound in time. The commit stands.
    async fn until_visible(&self, commit_ts: Timestamp, is_bound: bool) -> Result<(), RegionError> {
        self.try_to_reach(commit_ts).await;
        if is_bound {
            self.max_ts_sync.timestamp().await;
            if !self.max_ts_sync.clock().has_reached(commit_ts) {
                return self.until_passed(commit_ts).await;
            }
        }
        Ok(())
    }
}

fn ahead_of_clock() -> RegionError {
    let reason = "a key of the transaction was read at a timestamp that the cluster's clock has not reached";
    RegionError::ServerIsBusy { reason: reason.to_owned(), backoff_ms: 100 }
}

fn no_primary(cause: impl std::fmt::Display) -> RegionError {
    RegionError::ServerIsBusy {
        reason: format!("failed to reach the transaction's primary key: {cause}"),
        backoff_ms: 100,
    }
}

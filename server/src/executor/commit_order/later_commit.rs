//! Commits of a `Mutate`, a transaction whose client picks the commit timestamp C before the prewrite. If a key was
//! read at or above C, the transaction must commit later. NoKV's Rust client learns `min_commit_ts` from each prewrite,
//! and chooses the later timestamp itself. For NoKV's Go client, the stores choose:
//!
//! ```text
//!   prewrite:   lock ──► find the latest read of the keys ──► push the primary's min_commit_ts above it ──► reply
//!   primary:    commit at C, or at a new timestamp if min_commit_ts is above C
//!   secondary:  ask the primary, and commit at its timestamp
//! ```
//!
//! The primary's lock and commit record hold all state, so leader changes and restarts lose nothing.

use std::time::Duration;

use bytes::Bytes;
use nokv_client::Client;
use nokv_engine::{Engine, ReadView, failpoint};
use nokv_percolator::{
    Commit, CommitAtLeast, Committing, Key, KeyError, KnownRecords, LockInfo, Outcome, Reply, Timestamp, TxnHeartBeat,
};
use nokv_proto::version::Feature;
use nokv_raftstore::{Leadership, RegionError, RequestContext};
use tokio::time::{Instant, sleep, timeout};

use super::oracle::BACKOFF;
use super::read_timestamps::Reads;
use super::{CommitOrder, CommitRejection, WRITE_AHEAD_MAX_MS};
use crate::executor::commit_failpoints::{IGNORE_EARLIER_LEADERS, KEEP_BOUND_AT_SECONDARY};
use crate::executor::{Authorized, ExecuteError, Executor, Rejection, TxnProgress, WriteCommand};

/// The timeout of a request to the primary's store. It is longer than an election.
const PRIMARY_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a prewrite retries an unavailable oracle. It is long enough for placement to elect a new leader.
const ORACLE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Why keys were not committed.
#[derive(Debug)]
pub(crate) enum NotCommitted {
    /// Percolator rejected the commit.
    Key(KeyError),
    /// The store rejected the commit timestamp, and has rolled the transaction back.
    Rejected(CommitRejection),
    /// The keys are secondaries, and the primary is neither committed nor rolled back.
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
    /// Declares that all stores commit secondaries at the primary's timestamp, even if the client requests an earlier
    /// timestamp. A static cluster needs this setting, because it has no cluster version that would guarantee this.
    #[doc(hidden)]
    #[must_use]
    pub fn with_later_commits(self, allows_later_commits: bool) -> Self {
        Self { commit_order: CommitOrder { allows_later_commits, ..self.commit_order }, ..self }
    }

    /// True if this store may choose the commit timestamp of the transaction `start_ts` of NoKV's Go client. If false,
    /// the store and the client share no clock, so the client's commit timestamp is used as given.
    pub(crate) fn orders_commit(&self, start_ts: Timestamp) -> bool {
        self.client().is_some() && self.commit_order.is_cluster_ts(start_ts)
    }

    /// True if a prewrite from NoKV's Go client must push the primary lock's `min_commit_ts` above the reads of the
    /// prewritten keys.
    pub(crate) fn pushes_primary(&self, start_ts: Timestamp) -> bool {
        self.client().is_some() && (start_ts.is_counter() || self.commit_order.has_oracle())
    }

    /// True if all stores are known to commit secondaries at the timestamp of their primary.
    async fn all_stores_follow(&self) -> bool {
        if self.commit_order.allows_later_commits
            || self.raftstore.cluster_version().require(Feature::LaterCommit).is_ok()
        {
            return true;
        }
        // Ask the cluster: a store that has just joined, or whose cluster is new, may not know the version yet.
        let Some(client) = self.client() else { return false };
        matches!(Box::pin(timeout(PRIMARY_WAIT_MAX, client.require(Feature::LaterCommit))).await, Ok(Ok(())))
    }

    /// Rolls a transaction back at its primary, unless it has committed. Returns the commit timestamp, or zero.
    pub(crate) async fn force_outcome(&self, start_ts: Timestamp, primary: &Bytes) -> Result<Timestamp, RegionError> {
        let client = self.client_to_primary()?;
        client.force_outcome(start_ts, primary).await.map_err(no_primary)
    }

    fn client_to_primary(&self) -> Result<Client, RegionError> {
        let client = self.client().ok_or_else(|| no_primary("this store has no client of its cluster"))?;
        Ok(client.with_deadline(PRIMARY_WAIT_MAX))
    }
}

impl<E: Engine> Authorized<'_, E> {
    /// The lowest commit timestamp above all reads of `keys` that may have missed the transaction's locks. Call this
    /// after the prewrite is applied. Returns `None` if a new timestamp is needed and the oracle does not respond.
    pub(in crate::executor) async fn min_commit_ts(
        &self,
        context: &RequestContext,
        keys: &[Key],
        start_ts: Timestamp,
    ) -> Result<Option<Timestamp>, Rejection> {
        // Taking a read view confirms that this store leads, so `reads` and `earlier_leaders_ts` cover all reads.
        let (leadership, order) = (Leadership::of(&self.view_of_locks(context, keys).await?), &self.commit_order);
        let Reads { at, counter, round } =
            order.reads.of(leadership.region, keys.iter().map(Key::as_encoded), self.request.read_tag);
        if start_ts.is_counter() {
            return Ok(Some(counter.next()));
        }
        let ignored = failpoint::is_on(IGNORE_EARLIER_LEADERS).then_some(Timestamp::ZERO);
        let earlier = ignored.or_else(|| order.earlier_leaders_ts(leadership));
        if let Some((earlier, newest_read)) = earlier.zip(order.oracle.rounds.timestamp_after(round)) {
            return Ok(Some(at.max(earlier).max(newest_read).next()));
        }
        let began = Instant::now();
        while order.has_oracle() && began.elapsed() < ORACLE_WAIT_MAX {
            if let Some(now) = order.allocate().await {
                order.record_leader_ts(&self.raftstore, leadership, now);
                return Ok(Some(at.max(now).next()));
            }
            sleep(BACKOFF).await;
        }
        Ok(None)
    }

    /// Raises the primary lock's `min_commit_ts` above all reads of `keys`, which the transaction has locked. Returns
    /// false if the value must be raised, but the primary is neither locked nor committed.
    pub(crate) async fn push_above_reads(
        &self,
        context: &RequestContext,
        keys: &[Key],
        (start_ts, primary): (Timestamp, &Bytes),
    ) -> Result<bool, Rejection> {
        let min_commit_ts = self.min_commit_ts(context, keys, start_ts).await?;
        let min_commit_ts = min_commit_ts.ok_or(ExecuteError::ClockUnknown { region: context.region_id })?;
        if min_commit_ts <= start_ts.next() {
            return Ok(true);
        }
        let push = TxnHeartBeat { primary: Key::encode(primary), start_ts, advise_ttl_ms: 0, min_commit_ts };
        let is_pushed = if keys.contains(&push.primary) {
            self.run(context, &mut &push).await?.is_ok()
        } else {
            failpoint::is_on(KEEP_BOUND_AT_SECONDARY)
                || self.client_to_primary()?.push_primary(start_ts, primary, min_commit_ts).await.map_err(no_primary)?
        };
        // The push also fails if the primary is already committed, as when a client repeats a successful call.
        Ok(is_pushed || self.commit_ts_at(start_ts, primary.clone()).await?.is_ok())
    }

    /// Commits keys at exactly the timestamp of `command`, or rolls the transaction back.
    pub(crate) async fn commit(
        &self,
        context: &RequestContext,
        command: &Commit,
    ) -> Result<Result<(), NotCommitted>, Rejection> {
        match self.check_commit(context, &command.keys, (command.start_ts, command.commit_ts)).await? {
            None => Ok(self.run(context, &mut &*command).await?.map_err(NotCommitted::Key)),
            Some(rejection) => Ok(Err(NotCommitted::Rejected(rejection))),
        }
    }

    /// Like [`Authorized::commit`], but also rolls back if the primary lock's `min_commit_ts` is above the commit
    /// timestamp. This is for clients that would neither retry with a later timestamp nor roll back themselves.
    pub(crate) async fn commit_or_roll_back(
        &self,
        context: &RequestContext,
        command: &Commit,
    ) -> Result<Result<(), NotCommitted>, Rejection> {
        let reply = self.commit(context, command).await?;
        let is_pushed = matches!(reply, Err(NotCommitted::Key(KeyError::CommitTsExpired { .. })));
        if is_pushed && self.has_lock(context, &command.keys, command.start_ts, true).await? {
            self.roll_back(context, &command.keys, command.start_ts).await?;
        }
        Ok(reply)
    }

    /// Commits keys at `commit.commit_ts`, or later if the primary requires that. Returns the timestamp that was used.
    pub(crate) async fn commit_at_least(
        &self,
        context: &RequestContext,
        commit: Commit,
        resolves: bool,
    ) -> Result<Result<Timestamp, NotCommitted>, Rejection> {
        let (start_ts, order) = (commit.start_ts, &self.commit_order);
        if let Some(rejection) = self.reject_future(context, &commit.keys, (start_ts, commit.commit_ts)).await? {
            return Ok(Err(NotCommitted::Rejected(rejection)));
        }
        let mut command = CommitAtLeast { commit, resolves, raise_max: Timestamp::ZERO, is_decided: false };
        // The command is retried after asking the primary for its commit timestamp, or with a higher `raise_max`.
        loop {
            match self.run(context, &mut &command).await? {
                Ok(Committing::Done(commit_ts)) => {
                    order.wait_until_visible(commit_ts, commit_ts > command.commit.commit_ts).await?;
                    return Ok(Ok(commit_ts));
                }
                Ok(Committing::AskPrimary(primary)) => {
                    let commit_ts = match self.commit_ts_at(start_ts, primary).await? {
                        Ok(commit_ts) => commit_ts,
                        Err(not_committed) => return Ok(Err(not_committed)),
                    };
                    // Check the primary's timestamp too: a store of release 0.3 may have accepted one that is too low.
                    self.check_commit(context, &command.commit.keys, (start_ts, commit_ts)).await?;
                    (command.commit.commit_ts, command.is_decided) = (commit_ts, true);
                }
                Err(KeyError::CommitTsExpired { min_commit_ts, .. })
                    if min_commit_ts > command.raise_max && !command.is_decided =>
                {
                    // The commit needs a later timestamp. Roll back instead if the cluster may have a store of release
                    // 0.3, which would commit secondaries at the requested timestamp and not at the primary's.
                    if !self.all_stores_follow().await
                        && self.roll_back(context, &command.commit.keys, start_ts).await?
                    {
                        return Ok(Err(NotCommitted::Rejected(CommitRejection::NotUpgraded)));
                    }
                    // Commit at a new timestamp. If the oracle is down, the lock's `min_commit_ts` is used instead.
                    let now = order.allocate().await.unwrap_or_default();
                    // `min_commit_ts` can be in the future, because stores serve future reads while the oracle is down.
                    if !order.clock().has_reached(min_commit_ts) {
                        order.wait_until_passed(min_commit_ts).await.map_err(|_| ahead_of_clock())?;
                    }
                    command.commit.commit_ts = command.commit.commit_ts.max(now);
                    // Readers keep pushing `min_commit_ts`, so let the next attempt commit somewhat above its value.
                    command.raise_max = now.max(min_commit_ts).later(WRITE_AHEAD_MAX_MS);
                }
                Err(error) => return Ok(Err(NotCommitted::Key(error))),
            }
        }
    }

    /// True if the primary of a transaction is known to be committed or rolled back.
    pub(crate) async fn is_decided(&self, start_ts: Timestamp, primary: Bytes) -> bool {
        self.commit_ts_at(start_ts, primary).await.is_ok_and(|outcome| !matches!(outcome, Err(NotCommitted::Undecided)))
    }

    /// The commit timestamp of a transaction, from its primary.
    pub(in crate::executor) async fn commit_ts_at(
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
}

impl CommitOrder {
    /// Waits until the clock has reached `commit_ts`, so that the client's next transaction sees the commit.
    ///
    /// `was_raised` means that `commit_ts` is above the requested timestamp. A raised `commit_ts` can be 1 above the
    /// oracle's last timestamp, so one more timestamp is allocated to advance the oracle to it. If `commit_ts` was not
    /// raised, the wait is best effort.
    ///
    /// # Errors
    /// The clock has not reached a raised `commit_ts` in time. The transaction stays committed.
    async fn wait_until_visible(&self, commit_ts: Timestamp, was_raised: bool) -> Result<(), RegionError> {
        self.try_to_reach(commit_ts).await;
        if was_raised {
            self.allocate().await;
            if !self.clock().has_reached(commit_ts) {
                return self.wait_until_passed(commit_ts).await;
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

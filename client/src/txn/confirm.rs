//! The end of a commit in semi-synchronous replication: the wait for the standby, and the error if it does not confirm.
//! The client waits after it has sent the commits of its secondaries, whose locks hold the change feed back.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{StreamExt as _, stream};
use nokv_percolator::failpoint::{self, ACKNOWLEDGE_UNCONFIRMED};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errors::{ErrorCode, Tagged};
use nokv_proto::kvrpcpb::{Action, CheckTxnStatusRequest, LockInfo};

use super::known_outcomes::TxnOutcome;
use super::resolve::LockGroup;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::oracle::confirmations::Confirmations;
use crate::routing::budget::Budget;

/// Transactions whose locks [`Client::finish_decided_locks`] resolves at a time.
const TRANSACTIONS_AT_ONCE: usize = 32;
/// How long placement may be silent about the replication mode before a store is asked instead.
const ASK_STORE_AFTER: Duration = Duration::from_millis(250);

impl Error {
    /// The commit timestamp, if the transaction is committed in this cluster but the standby has not confirmed it
    /// ([`ErrorCode::Unconfirmed`]). A forced promotion of the standby may lose it. Do not run it again: pass the
    /// timestamp to [`Client::confirm`] to keep waiting.
    #[must_use]
    pub fn unconfirmed_commit(&self) -> Option<Timestamp> {
        let Error::Undetermined { last, .. } = self else { return None };
        Tagged::parse(last).filter(|tagged| tagged.code == ErrorCode::Unconfirmed)?.number("commit_ts").map(Timestamp)
    }
}

impl Client {
    /// Returns a clone whose commits do not wait for the standby. For the preparatory steps of NoKV's own operations,
    /// whose `unconfirmed` would be taken for that of the whole. A later confirmation includes them.
    #[doc(hidden)]
    #[must_use]
    pub fn without_standby_wait(&self) -> Self {
        let mut client = self.clone();
        client.awaits_standby = false;
        client
    }

    /// Waits until the semi-synchronous standby has everything that is committed at or below `timestamp`. In the other
    /// modes it returns at once. Commits do this by themselves; call it to keep waiting after
    /// [`Error::unconfirmed_commit`], or with the timestamp of a read before you act on what you have read.
    ///
    /// # Errors
    /// [`Error::Undetermined`] with the code [`ErrorCode::Unconfirmed`], after the timeout of the mode or at a deadline
    /// that the program has set.
    pub async fn confirm(&self, timestamp: Timestamp) -> Result<()> {
        self.confirm_commit(None, timestamp, &self.budget("commit")).await
    }

    /// The same for a `version` that a read at `read_ts` has found. For NoKV's own programs.
    #[doc(hidden)]
    pub async fn confirm_read(&self, version: Timestamp, read_ts: Timestamp) -> Result<()> {
        // A version from before a promotion cannot be confirmed by its own timestamp.
        let is_older = || self.inner.confirmations.as_ref().is_some_and(|it| it.precedes_promotion(version));
        match self.confirm(version).await {
            Err(_) if is_older() => self.confirm(read_ts).await,
            outcome => outcome,
        }
    }

    /// The same for a transaction, given by start timestamp and primary. The default deadline does not shorten it.
    pub(super) async fn confirm_commit(
        &self,
        transaction: Option<(Timestamp, &Bytes)>,
        commit_ts: Timestamp,
        budget: &Budget,
    ) -> Result<()> {
        let Some(confirmations) = self.inner.confirmations.as_ref().filter(|_| self.awaits_standby) else {
            return Ok(());
        };
        if commit_ts.is_zero() || confirmations.covers(commit_ts) || failpoint::is_on(ACKNOWLEDGE_UNCONFIRMED) {
            return Ok(());
        }
        let at_most = if self.has_own_deadline() { budget.remaining() } else { Duration::MAX };
        let by_placement = Box::pin(confirmations.wait(commit_ts, Duration::ZERO..=at_most));
        let by_store = Box::pin(self.confirmed_by_store(confirmations, transaction));
        let Either::Left((Err(error), _)) = select(by_placement, by_store).await else { return Ok(()) };
        let start_ts = transaction.map(|(start_ts, _)| start_ts);
        Err(Error::Undetermined { operation: "commit", start_ts, last: error.to_string() })
    }

    /// Returns if the primary's store acknowledges the commit as it would to a client that does not wait itself. Unlike
    /// a client, a store knows without placement that there is no standby to wait for.
    async fn confirmed_by_store(&self, confirmations: &Confirmations, transaction: Option<(Timestamp, &Bytes)>) {
        let Some((Timestamp(lock_ts), primary)) = transaction else { return std::future::pending().await };
        let (key, primary_key) = (Key::encode(primary), primary.clone());
        let request = CheckTxnStatusRequest { primary_key, lock_ts, caller_start_ts: lock_ts, ..Default::default() };
        let mut client = self.clone();
        client.lets_stores_wait = true;
        loop {
            tokio::time::sleep(ASK_STORE_AFTER).await;
            if !confirmations.was_required()
                && let Ok((_, status)) = client.call(key.as_encoded(), &request, &mut self.budget("commit")).await
                && status.commit_version > 0
            {
                return;
            }
        }
    }

    /// Resolves those of the prewritten `locks` that have expired by `now` or whose primary is decided. It waits for
    /// no transaction, and skips what fails. For the change feed.
    #[doc(hidden)]
    pub async fn finish_decided_locks(&self, locks: Vec<LockInfo>, now: Timestamp) {
        let finish = |group| async move { drop(self.finish_if_decided(group, now).await) };
        stream::iter(LockGroup::all_of(locks)).for_each_concurrent(TRANSACTIONS_AT_ONCE, finish).await;
    }

    async fn finish_if_decided(&self, group: LockGroup, now: Timestamp) -> Result<()> {
        let (LockGroup { owner, primary, locks, .. }, mut budget) = (group, self.budget("resolve locks"));
        let has_primary = locks.iter().any(|lock| lock.key == primary);
        if !has_primary {
            // This does not end the transaction, whose primary may not be locked yet.
            let status = self.primary_status(owner, &primary).await?;
            if status.commit_version > 0 {
                let outcome = TxnOutcome::Committed(Timestamp(status.commit_version));
                return self.finish(owner, outcome, &locks, &budget).await;
            }
            if status.error.is_none() && status.lock_ttl == 0 && status.action() == Action::NoAction {
                return self.finish(owner, TxnOutcome::RolledBack, &locks, &budget).await;
            }
        }
        self.resolve_without_waiting(locks, now, &mut budget).await.map(drop)
    }
}

//! The last step of a commit under semi-synchronous replication: waiting for the standby's confirmation. The client
//! starts to commit the secondary keys before it waits, because their locks delay the change feed to the standby.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{StreamExt as _, stream};
use nokv_percolator::failpoint::{self, ACKNOWLEDGE_UNCONFIRMED};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errors::{ErrorCode, Tagged};
use nokv_proto::kvrpcpb::{Action, CheckTxnStatusRequest, LockInfo};
use tokio::time::Instant;

use super::known_outcomes::TxnOutcome;
use super::resolve::LockGroup;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::oracle::confirmations::Confirmations;
use crate::routing::budget::Budget;

/// The number of transactions whose locks [`Client::finish_decided_locks`] resolves concurrently.
const TRANSACTIONS_AT_ONCE: usize = 32;
/// How long a commit waits for placement to report the replication mode before it also queries a store.
const ASK_STORE_AFTER: Duration = Duration::from_millis(250);

impl Error {
    /// The commit timestamp, if the transaction is committed in this cluster but the standby has not confirmed it
    /// ([`ErrorCode::Unconfirmed`]). A forced promotion of the standby may lose the transaction. Do not run the
    /// transaction again: pass the timestamp to [`Client::confirm`] to keep waiting.
    #[must_use]
    pub fn unconfirmed_commit(&self) -> Option<Timestamp> {
        let Error::Undetermined { last, .. } = self else { return None };
        Tagged::parse(last).filter(|tagged| tagged.code == ErrorCode::Unconfirmed)?.number("commit_ts").map(Timestamp)
    }
}

impl Client {
    /// Returns a clone whose commits do not wait for the standby. NoKV's own operations use it for preparatory steps,
    /// where an `unconfirmed` error would be mistaken for the result of the whole operation. A later confirmation
    /// covers these commits too.
    #[doc(hidden)]
    #[must_use]
    pub fn without_standby_wait(&self) -> Self {
        let mut client = self.clone();
        client.awaits_standby = false;
        client
    }

    /// Waits until the semi-synchronous standby has all commits at or below `timestamp`. Returns immediately in the
    /// other replication modes. Commits wait automatically. Call this method to keep waiting after
    /// [`Error::unconfirmed_commit`], or with the timestamp of a read before you act on its result.
    ///
    /// # Errors
    /// [`Error::Undetermined`] with the code [`ErrorCode::Unconfirmed`], after the semi-synchronous timeout or at a
    /// deadline that the application has set.
    pub async fn confirm(&self, timestamp: Timestamp) -> Result<()> {
        self.confirm_commit(None, timestamp, &self.budget("commit")).await
    }

    /// As [`Client::confirm`], for a `version` that was returned by a read at `read_ts`. For NoKV's own programs.
    #[doc(hidden)]
    pub async fn confirm_read(&self, version: Timestamp, read_ts: Timestamp) -> Result<()> {
        // A version from before a promotion cannot be confirmed by its own timestamp.
        let is_older = || self.inner.confirmations.as_ref().is_some_and(|it| it.precedes_promotion(version));
        match self.confirm(version).await {
            Err(_) if is_older() => self.confirm(read_ts).await,
            outcome => outcome,
        }
    }

    /// Ends a write that has found nothing to change at `read_ts`. An unconfirmed commit may have made the same change,
    /// so the write succeeds only after the semi-synchronous standby has confirmed `read_ts`. For NoKV's own programs.
    ///
    /// # Errors
    /// [`Error::Unavailable`]: nothing was written, and the write may be repeated.
    #[doc(hidden)]
    pub async fn confirm_unchanged(&self, read_ts: Timestamp) -> Result<()> {
        let Some(confirmations) = &self.inner.confirmations else { return Ok(()) };
        let began = Instant::now();
        let last = match confirmations.is_required(read_ts).await {
            Some(true) if confirmations.had_standby() => {
                "nothing was changed, and the standby has not confirmed earlier writes"
            }
            // The mode is asynchronous, or this cluster is itself a standby.
            Some(_) => return Ok(()),
            None => "nothing was changed, and placement has not confirmed earlier writes",
        };
        let outcome = self.confirm(read_ts).await;
        outcome.map_err(|_| Error::Unavailable { operation: "write", waited: began.elapsed(), last: last.to_owned() })
    }

    /// As [`Client::confirm`], for a transaction identified by its start timestamp and primary key. The client's
    /// default deadline does not limit the wait.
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

    /// Completes when the primary key's store acknowledges the commit, as it would for a client that leaves the wait to
    /// the stores. Unlike a client, a store can tell that there is no standby even while placement is unavailable.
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

    /// Resolves the prewritten `locks` that have expired by `now` or whose transaction is decided. Does not wait for
    /// active transactions, and ignores errors. The change feed uses this method.
    #[doc(hidden)]
    pub async fn finish_decided_locks(&self, locks: Vec<LockInfo>, now: Timestamp) {
        let finish = |group| async move { drop(self.finish_if_decided(group, now).await) };
        stream::iter(LockGroup::all_of(locks)).for_each_concurrent(TRANSACTIONS_AT_ONCE, finish).await;
    }

    async fn finish_if_decided(&self, group: LockGroup, now: Timestamp) -> Result<()> {
        let (LockGroup { owner, primary, locks, .. }, mut budget) = (group, self.budget("resolve locks"));
        let has_primary = locks.iter().any(|lock| lock.key == primary);
        if !has_primary {
            // This query does not roll the transaction back, because its primary key may not be locked yet.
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

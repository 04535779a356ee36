//! The end of a commit in semi-synchronous replication: the wait for the standby, and the error if it does not confirm.
//! The client waits after it has sent the commits of its secondaries, whose locks hold the change feed back.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use nokv_percolator::failpoint::{self, ACKNOWLEDGE_UNCONFIRMED};
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errors::{ErrorCode, Tagged};
use nokv_proto::kvrpcpb::{CheckTxnStatusRequest, LockInfo};

use super::known_outcomes::TxnOutcome;
use super::resolve::LockGroup;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::refusal::THIS_CLIENT;
use crate::routing::budget::Budget;

/// Transactions whose locks [`Client::finish_decided_locks`] resolves at a time.
const TRANSACTIONS_AT_ONCE: usize = 32;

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

    /// The same for the transaction that began at `start_ts`. The default deadline does not shorten the wait.
    pub(super) async fn confirm_commit(
        &self,
        start_ts: Option<Timestamp>,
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
        let waited = Box::pin(confirmations.wait(commit_ts, Duration::ZERO..=at_most)).await;
        waited.map_err(|error| Error::Undetermined { operation: "commit", start_ts, last: error.to_string() })
    }

    /// Refuses a commit whose timestamp precedes its locks, if the cluster has a standby: the change feed may have
    /// passed that timestamp.
    pub(super) async fn check_given_timestamp(&self) -> Result<()> {
        let Some(confirmations) = &self.inner.confirmations else { return Ok(()) };
        // An old lease covers an old timestamp, whatever the mode has become.
        let reason = match confirmations.is_replicated(self.timestamp().await?).await {
            Some(false) => return Ok(()),
            Some(true) => "a commit at a given timestamp cannot be replicated to a standby: use two_phase_commit",
            None => {
                let last = "placement did not report the replication mode".to_owned();
                return Err(Error::Unavailable { operation: "commit", waited: Duration::ZERO, last });
            }
        };
        Err(Error::Refused { address: THIS_CLIENT.to_owned(), reason: reason.to_owned() })
    }

    /// Resolves those of the prewritten `locks` that have expired by `now` or whose primary is committed. It waits for
    /// no transaction, and skips what fails. For the change feed.
    #[doc(hidden)]
    pub async fn finish_decided_locks(&self, locks: Vec<LockInfo>, now: Timestamp) {
        let finish = |group| async move { drop(self.finish_if_decided(group, now).await) };
        stream::iter(LockGroup::all_of(locks)).for_each_concurrent(TRANSACTIONS_AT_ONCE, finish).await;
    }

    async fn finish_if_decided(&self, group: LockGroup, now: Timestamp) -> Result<()> {
        let (LockGroup { owner, primary, locks, .. }, mut budget) = (group, self.budget("resolve locks"));
        let has_primary = locks.iter().any(|lock| lock.key == primary);
        // Nothing in this request ends the transaction, whose primary may not be locked yet.
        let request = CheckTxnStatusRequest { primary_key: primary.clone(), lock_ts: owner.0, ..Default::default() };
        if !has_primary {
            let (_, status) = self.call(Key::encode(&primary).as_encoded(), &request, &mut budget).await?;
            if status.commit_version > 0 {
                let outcome = TxnOutcome::Committed(Timestamp(status.commit_version));
                return self.finish(owner, outcome, &locks, &budget).await;
            }
        }
        self.resolve_without_waiting(locks, now, &mut budget).await.map(drop)
    }
}

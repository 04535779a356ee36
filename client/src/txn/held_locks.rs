//! The locks that a pessimistic transaction holds. While a `HeldLocks` value exists, a heartbeat task keeps the locks
//! alive. Dropping the value releases the locks in the background.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::kvrpcpb;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::mutation::LocatedKey;
use super::two_phase::LockedBefore;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::routing::spread::{Batch, OnError, Step};

/// The number of heartbeats sent within one time to live of a lock.
pub(crate) const BEATS: u32 = 3;

/// The locks of one transaction.
#[derive(Debug)]
pub(crate) struct HeldLocks {
    client: Client,
    pub(crate) start_ts: Timestamp,
    pub(crate) began: Instant,
    /// The primary key, which is the first key that was locked.
    pub(crate) primary: Option<Bytes>,
    /// User keys that are locked.
    pub(crate) keys: BTreeSet<Bytes>,
    /// The `for_update_ts` of each lock, which the prewrite asks the store to verify. If a lock is lost, a delayed
    /// request that ignores write conflicts could acquire it again on a value that this transaction has not seen.
    pub(crate) granted_at: BTreeMap<Bytes, Timestamp>,
    /// User keys that a failed or cancelled request may have locked.
    pub(crate) doubtful: BTreeSet<Bytes>,
    /// User keys that were written before they were locked. They are checked for write conflicts even if locked later.
    pub(crate) written_unlocked: BTreeSet<Bytes>,
    /// The newest timestamp with which keys were locked.
    pub(crate) for_update_ts: Timestamp,
    /// The error with which a lock request has aborted the transaction, as in a deadlock.
    pub(crate) aborted: Option<Box<Error>>,
    heart_beat: Option<AbortHandle>,
}

impl HeldLocks {
    pub(crate) fn new(client: Client, start_ts: Timestamp, began: Instant) -> Self {
        HeldLocks {
            client,
            start_ts,
            began,
            primary: None,
            keys: BTreeSet::new(),
            granted_at: BTreeMap::new(),
            doubtful: BTreeSet::new(),
            written_unlocked: BTreeSet::new(),
            for_update_ts: start_ts,
            aborted: None,
            heart_beat: None,
        }
    }

    /// Reads the values of keys that the transaction has locked.
    pub(crate) async fn read(&self, keys: impl IntoIterator<Item = Bytes>) -> Result<BTreeMap<Bytes, Bytes>> {
        self.client.batch_get_at(keys, self.for_update_ts).await
    }

    /// Returns the lock state that the commit needs. A transaction without locks commits as an optimistic transaction.
    pub(crate) fn before_commit(&self) -> LockedBefore {
        if self.keys.is_empty() {
            return LockedBefore::default();
        }
        let keys: BTreeSet<Bytes> = self.keys.difference(&self.written_unlocked).cloned().collect();
        let mut granted_at = self.granted_at.clone();
        granted_at.retain(|key, _| keys.contains(key));
        LockedBefore { for_update_ts: self.for_update_ts, keys, granted_at }
    }

    /// Starts heartbeats for the primary lock, unless they are already running.
    pub(crate) fn keep_alive(&mut self) {
        let Some(primary) = self.primary.clone().filter(|_| self.heart_beat.is_none()) else { return };
        let (client, start_ts, began) = (self.client.clone(), self.start_ts, self.began);
        let beating = async move { client.keep_primary_alive(start_ts, &primary, began).await };
        self.heart_beat = Some(tokio::spawn(beating).abort_handle());
    }

    /// Forgets the locks after a commit has removed them. `doubtful` is kept, because a cancelled request may still
    /// lock.
    pub(crate) fn forget(&mut self) {
        self.keys.clear();
    }

    /// Releases `keys` in the background. Locks acquired after the current `for_update_ts` are not affected.
    pub(crate) fn release(&self, keys: BTreeSet<Bytes>) {
        // Without a runtime, as at process exit, the locks are left to expire.
        if keys.is_empty() || Handle::try_current().is_err() {
            return;
        }
        let (client, start_ts, for_update_ts) = (self.client.clone(), self.start_ts, self.for_update_ts);
        let work = async move { client.release_locks(start_ts, for_update_ts, keys).await };
        // Only `drain` waits for this task. Locks that the task cannot release are left to expire.
        drop(self.client.inner.background.detach(work.boxed()));
    }
}

impl Drop for HeldLocks {
    fn drop(&mut self) {
        if let Some(heart_beat) = self.heart_beat.take() {
            heart_beat.abort();
        }
        let (keys, doubtful) = (std::mem::take(&mut self.keys), std::mem::take(&mut self.doubtful));
        self.release(keys);
        // A cancelled request may have acquired locks at a later timestamp. Its keys are released separately, because
        // one key without write permission fails the whole request.
        self.for_update_ts = Timestamp::MAX;
        self.release(doubtful);
    }
}

impl Client {
    /// Sends heartbeats for the lock on `primary` until the lock is gone. The commit reports a lost lock.
    pub(crate) async fn keep_primary_alive(&self, start_ts: Timestamp, primary: &Bytes, began: Instant) {
        loop {
            tokio::time::sleep(self.options().lock_ttl_base / BEATS).await;
            let advise_lock_ttl = self.options().lock_ttl_ms(0, began.elapsed());
            // A failed heartbeat is ignored, because the next one follows soon.
            if let Ok(false) = self.heart_beat(start_ts, primary, advise_lock_ttl).await {
                return;
            }
        }
    }

    /// Extends the time to live of a transaction's primary lock. Returns false if the lock no longer exists.
    pub(crate) async fn heart_beat(&self, start_ts: Timestamp, primary: &Bytes, advise_lock_ttl: u64) -> Result<bool> {
        let request = kvrpcpb::TxnHeartBeatRequest {
            primary_lock: primary.clone(),
            start_version: start_ts.0,
            advise_lock_ttl,
            ..Default::default()
        };
        let mut budget = self.budget("heartbeat");
        budget.exempt_from_tokens();
        let (_, response) = self.call(Key::encode(primary).as_encoded(), &request, &mut budget).await?;
        Ok(response.error.is_none())
    }

    /// Releases pessimistic locks up to `for_update_ts`.
    pub(crate) async fn release_locks(
        &self,
        start_ts: Timestamp,
        for_update_ts: Timestamp,
        keys: BTreeSet<Bytes>,
    ) -> Result<()> {
        let keys: Vec<LocatedKey> = keys.into_iter().map(LocatedKey::from).collect();
        let send = |batch: Batch<LocatedKey>| async move {
            let Batch { route, items, mut budget } = batch;
            budget.exempt_from_tokens();
            let request = kvrpcpb::PessimisticRollbackRequest {
                keys: items.iter().map(|key| key.user.clone()).collect(),
                start_version: start_ts.0,
                for_update_ts: for_update_ts.0,
                ..Default::default()
            };
            let response = self.attempt(&route, request, &mut budget).await?;
            Ok(if response.is_some() { Step::Done } else { Step::Again(items, budget) })
        };
        self.spread(keys, &self.budget("release locks"), OnError::GoOn, send).await
    }
}

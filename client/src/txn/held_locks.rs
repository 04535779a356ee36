//! The locks that a pessimistic transaction holds. They live for as long as this does: a task prolongs them, and
//! whoever drops this releases them in the background.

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
use crate::error::Result;
use crate::routing::spread::{Batch, OnError, Step};

/// Heartbeats within the time to live of a lock.
pub(crate) const BEATS: u32 = 3;

/// The locks of one transaction.
#[derive(Debug)]
pub(crate) struct HeldLocks {
    client: Client,
    pub(crate) start_ts: Timestamp,
    pub(crate) began: Instant,
    /// The first key that was locked; its lock stands for the transaction.
    pub(crate) primary: Option<Bytes>,
    /// User keys that are locked.
    pub(crate) keys: BTreeSet<Bytes>,
    /// The `for_update_ts` of each lock. The prewrite states it: if the lock is lost, a delayed request that locks in
    /// spite of conflicts can take it again over a value that this transaction has not seen.
    pub(crate) granted_at: BTreeMap<Bytes, Timestamp>,
    /// User keys that may be locked although the transaction does not count on it.
    pub(crate) doubtful: BTreeSet<Bytes>,
    /// User keys that were written while they were not locked. A later lock does not replace their check for conflicts.
    pub(crate) written_unlocked: BTreeSet<Bytes>,
    /// The newest timestamp with which keys were locked.
    pub(crate) for_update_ts: Timestamp,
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
            heart_beat: None,
        }
    }

    /// The values of keys that it holds.
    pub(crate) async fn read(&self, keys: impl IntoIterator<Item = Bytes>) -> Result<BTreeMap<Bytes, Bytes>> {
        self.client.batch_get_at(keys, self.for_update_ts).await
    }

    /// What the commit has to know of them. Without any, the transaction is an optimistic one.
    pub(crate) fn before_commit(&self) -> LockedBefore {
        if self.keys.is_empty() {
            return LockedBefore::default();
        }
        let keys: BTreeSet<Bytes> = self.keys.difference(&self.written_unlocked).cloned().collect();
        let mut granted_at = self.granted_at.clone();
        granted_at.retain(|key, _| keys.contains(key));
        LockedBefore { for_update_ts: self.for_update_ts, keys, granted_at }
    }

    /// Begins to prolong the lock of the primary, unless that is being done.
    pub(crate) fn keep_alive(&mut self) {
        let Some(primary) = self.primary.clone().filter(|_| self.heart_beat.is_none()) else { return };
        let (client, start_ts, began) = (self.client.clone(), self.start_ts, self.began);
        let beating = async move { client.keep_primary_alive(start_ts, &primary, began).await };
        self.heart_beat = Some(tokio::spawn(beating).abort_handle());
    }

    /// The transaction is committed: its locks are gone. Only a request that was given up may still be granted one.
    pub(crate) fn forget(&mut self) {
        self.keys.clear();
    }

    /// Releases `keys` in the background. Locks that are taken with a later timestamp than this stay.
    pub(crate) fn release(&self, keys: BTreeSet<Bytes>) {
        // Outside a runtime, as at the end of a program, they end with their time to live.
        if keys.is_empty() || Handle::try_current().is_err() {
            return;
        }
        let (client, start_ts, for_update_ts) = (self.client.clone(), self.start_ts, self.for_update_ts);
        let work = async move { client.release_locks(start_ts, for_update_ts, keys).await };
        // Nobody waits for it but `drain`. What it cannot reach ends with its time to live.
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
        // A cancelled request may have locked with a later timestamp. Its keys are released separately, because one key
        // without write permission fails a whole request.
        self.for_update_ts = Timestamp::MAX;
        self.release(doubtful);
    }
}

impl Client {
    /// Prolongs the lock of `primary` until it is gone, which the commit then reports.
    pub(crate) async fn keep_primary_alive(&self, start_ts: Timestamp, primary: &Bytes, began: Instant) {
        loop {
            tokio::time::sleep(self.options().lock_ttl_base / BEATS).await;
            let advise_lock_ttl = self.options().lock_ttl_ms(0, began.elapsed());
            // One that fails is followed by the next.
            if let Ok(false) = self.heart_beat(start_ts, primary, advise_lock_ttl).await {
                return;
            }
        }
    }

    /// Prolongs a transaction's life, which its primary's lock stands for. False: there is no such lock any more.
    pub(crate) async fn heart_beat(&self, start_ts: Timestamp, primary: &Bytes, advise_lock_ttl: u64) -> Result<bool> {
        let request = kvrpcpb::TxnHeartBeatRequest {
            primary_lock: primary.clone(),
            start_version: start_ts.0,
            advise_lock_ttl,
            ..Default::default()
        };
        let mut budget = self.budget("heartbeat");
        let (_, answer) = self.call(Key::encode(primary).as_encoded(), &request, &mut budget).await?;
        Ok(answer.error.is_none())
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
            let request = kvrpcpb::PessimisticRollbackRequest {
                keys: items.iter().map(|key| key.user.clone()).collect(),
                start_version: start_ts.0,
                for_update_ts: for_update_ts.0,
                ..Default::default()
            };
            let answer = self.attempt(&route, request, &mut budget).await?;
            Ok(if answer.is_some() { Step::Done } else { Step::Again(items, budget) })
        };
        self.spread(keys, &self.budget("release locks"), OnError::GoOn, send).await
    }
}

//! Point reads and batch reads at a timestamp.
//! A read that encounters a lock resolves the lock or waits for it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::kvrpcpb;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::options::ReadFrom;
use crate::refusal::THIS_CLIENT;
use crate::routing::budget::Budget;
use crate::txn::key_error;
use crate::txn::known_outcomes::TxnOutcome;

/// The minimum time that a read of the latest version spends on resolving a lock before it reads the key again. See
/// [`Client::wait_for_lock`].
const REREAD_AFTER: Duration = Duration::from_millis(500);

/// A value, and when it was committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The value.
    pub value: Bytes,
    /// The commit timestamp of the transaction that wrote the value. Every later write of the key has a larger version,
    /// even if the value is the same.
    pub version: Timestamp,
}

/// The parameters of a point read.
#[derive(Clone, Copy)]
pub(crate) struct Point {
    pub(crate) at: Timestamp,
    pub(crate) with_version: bool,
    /// If nonzero, the store also reports a deletion that was committed after this timestamp, as an empty value with
    /// the deletion's version. Zero requests an ordinary read, in which a deleted key is not found.
    written_after: Timestamp,
}

impl Point {
    pub(crate) fn value(at: Timestamp) -> Self {
        Self { at, with_version: false, written_after: Timestamp::ZERO }
    }

    pub(crate) fn with_version(at: Timestamp) -> Self {
        Self { with_version: true, ..Self::value(at) }
    }

    /// Combines a value and a commit timestamp from a store's response.
    ///
    /// # Errors
    /// [`Error::Refused`] if the version was requested but the store did not return it.
    pub(crate) fn versioned(self, value: Bytes, commit_ts: u64, address: &str) -> Result<Versioned> {
        if self.with_version && commit_ts == 0 {
            let reason =
                format!("the store at {address} does not return versions: it supports only the TinyKv protocol");
            return Err(Error::Refused { address: THIS_CLIENT.to_owned(), reason });
        }
        Ok(Versioned { value, version: Timestamp(commit_ts) })
    }
}

impl Client {
    /// The newest committed value of `key`, or `None`. Linearizable: it sees every write acknowledged before the call.
    ///
    /// # Errors
    /// [`Error::Locked`] or [`Error::Unavailable`] at the deadline.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        // A single key needs no snapshot, so no timestamp is allocated. The leader returns its latest version.
        self.get_at(key, Timestamp::MAX).await
    }

    /// The value of `key` as of `version`, or `None`.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn get_at(&self, key: impl AsRef<[u8]>, version: Timestamp) -> Result<Option<Bytes>> {
        let point = Point::value(version);
        Ok(self.get_point(key.as_ref(), point).await?.map(|found| found.value))
    }

    /// The newest committed value of `key` with its version, or `None`. The read is linearizable, like [`Client::get`].
    ///
    /// # Errors
    /// As [`Client::get`]; [`Error::Refused`] from stores that support only TinyKv, which returns no versions.
    pub async fn get_with_version(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>> {
        self.get_with_version_at(key, Timestamp::MAX).await
    }

    /// The value that `key` had at `at`, with its version, or `None`.
    ///
    /// # Errors
    /// As [`Client::get_with_version`].
    pub async fn get_with_version_at(&self, key: impl AsRef<[u8]>, at: Timestamp) -> Result<Option<Versioned>> {
        self.get_point(key.as_ref(), Point::with_version(at)).await
    }

    /// Returns the commit timestamp of the last put or deletion of `key` in the interval (`after`, `at`], if any.
    /// Stores of release 0.3 report only puts.
    ///
    /// # Errors
    /// As [`Client::get_with_version_at`], for both timestamps.
    #[doc(hidden)]
    pub async fn written_between(&self, key: &[u8], after: Timestamp, at: Timestamp) -> Result<Option<Timestamp>> {
        let found = self.get_point(key, Point { written_after: after, ..Point::with_version(at) }).await?;
        Ok(found.map(|found| found.version).filter(|version| *version > after))
    }

    async fn get_point(&self, key: &[u8], point: Point) -> Result<Option<Versioned>> {
        self.check_key(key)?;
        self.read(Bytes::copy_from_slice(key), point, &mut self.budget("get")).await
    }

    /// The latest committed values of `keys`, from one snapshot; missing keys are omitted.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn batch_get<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Result<BTreeMap<Bytes, Bytes>> {
        let version = self.timestamp().await?;
        self.batch_get_at(keys, version).await
    }

    /// The values of `keys` as of `version`; missing keys are omitted.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn batch_get_at<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        version: Timestamp,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        let found = self.batch_get_points(keys, Point::value(version)).await?;
        Ok(found.into_iter().map(|(key, found)| (key, found.value)).collect())
    }

    /// The values that `keys` had at `at`, with their versions; missing keys are omitted.
    ///
    /// # Errors
    /// As [`Client::get_with_version`].
    pub async fn batch_get_with_versions_at<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        at: Timestamp,
    ) -> Result<BTreeMap<Bytes, Versioned>> {
        self.batch_get_points(keys, Point::with_version(at)).await
    }

    /// Reads one key. Resolves or waits for any lock that blocks the read.
    pub(crate) async fn read(&self, key: Bytes, point: Point, budget: &mut Budget) -> Result<Option<Versioned>> {
        let encoded = Key::encode(&key);
        let (context, need_commit_ts) = (self.inner.read_tags.context(point.at), point.with_version);
        let nokv_written_after = point.written_after.0;
        let mut request = kvrpcpb::GetRequest { context, key, version: point.at.0, need_commit_ts, nokv_written_after };
        let mut from = if nokv_written_after == 0 { self.inner.options.read_from } else { ReadFrom::Leader };
        let mut first_owner = None;
        loop {
            let (route, response) = self.read_call(encoded.as_encoded(), &request, from, budget).await?;
            let Some(response) = self.admit(response).await? else { continue };
            let Some(error) = response.error else {
                if response.not_found {
                    return Ok(None);
                }
                return point.versioned(response.value, response.commit_ts, &route.address).map(Some);
            };
            let Some(lock) = error.locked else {
                return Err(Error::Refused { address: route.address.to_string(), reason: key_error::message(&error) });
            };
            // If a read of the latest version meets a second transaction's lock, that lock was written after the read
            // began. The read may be ordered before that transaction and ignore the lock. Otherwise a series of writers
            // could starve the read.
            let is_younger =
                point.at == Timestamp::MAX && *first_owner.get_or_insert(lock.lock_version) != lock.lock_version;
            let passed = &mut request.context.get_or_insert_default().resolved_locks;
            if is_younger && !passed.contains(&lock.lock_version) {
                passed.push(lock.lock_version);
            } else if !self.read_past(&lock, &mut request) {
                self.wait_for_lock(lock, point, budget).await?;
            }
            // Retry on the leader, because a follower may have applied the lock but not yet its removal.
            from = ReadFrom::Leader;
        }
    }

    /// Resolves or waits for `lock`. Lock resolution needs the timestamp oracle, but a read of the latest version
    /// should succeed even while the oracle is unavailable. For such a read, this function therefore returns after a
    /// timeout, so that the caller reads the key again and notices if the lock is gone.
    async fn wait_for_lock(&self, lock: kvrpcpb::LockInfo, point: Point, budget: &mut Budget) -> Result<()> {
        let patience = REREAD_AFTER.max(budget.elapsed());
        if point.at != Timestamp::MAX || patience >= budget.remaining() {
            return self.resolve(vec![lock], budget).await.map(drop);
        }
        Box::pin(tokio::time::timeout(patience, self.resolve(vec![lock], budget))).await.unwrap_or(Ok(None)).map(drop)
    }

    /// Changes `request` so that the store need not wait for `lock`, and returns true on success. This is possible if
    /// this client has committed the lock's transaction and is still committing its secondary keys. Returns false if
    /// `request` already names the transaction: the store (TinyKV) has then ignored the hint and returned the lock
    /// again.
    fn read_past(&self, lock: &kvrpcpb::LockInfo, request: &mut kvrpcpb::GetRequest) -> bool {
        let owner = lock.lock_version;
        let known = request.context.get_or_insert_default();
        if known.committed_locks.contains(&owner) || known.resolved_locks.contains(&owner) {
            return false;
        }
        match self.inner.outcomes.finishing(Timestamp(owner), &lock.primary_lock) {
            // The read must see this commit, so the store takes the value from the lock. A lock has no commit
            // timestamp, however, so a read that needs the version must resolve the lock instead.
            Some(TxnOutcome::Committed(commit_ts)) if commit_ts.0 <= request.version => {
                if request.need_commit_ts {
                    return false;
                }
                known.committed_locks.push(owner);
            }
            Some(_) => known.resolved_locks.push(owner),
            None => return false,
        }
        true
    }
}

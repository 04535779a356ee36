//! Validation of a serializable transaction. After its keys are locked and its commit timestamp C is allocated, the
//! transaction repeats all its reads at C, ignoring its own locks. If the results are unchanged, all its reads and
//! writes take effect at C.
//!
//! The result of a read at C cannot change later. A transaction that commits at or below C is already visible as a
//! version or as a lock. The read also raises the store's `max_ts` (its largest read timestamp), so that later
//! one-phase and async commits get timestamps above C.
//!
//! A transaction holds its locks during validation, so waiting for another transaction's lock could deadlock. The
//! transaction aborts instead. Its retry meets the other lock in an ordinary read, before any prewrite, and can safely
//! wait there.

use std::convert::Infallible;
use std::hash::{Hash as _, Hasher as _};
use std::pin::pin;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, select, try_join3};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_percolator::{Key, ShownKey, Timestamp, failpoint};
use nokv_proto::kvrpcpb::{self, LockInfo};

use self::failpoints::{SKIP_RANGE_VALIDATION, VALIDATE_WITHOUT_TIMESTAMP};
use super::held_locks::BEATS;
use super::key_error;
use super::mutation::LocatedKey;
use super::read_set::{KeyRead, RangeRead, ReadSet};
use super::two_phase::TwoPhase;
use crate::client::Client;
use crate::error::{AbortReason, Error, InvalidInput, Result};
use crate::read::scan::{PageSize, Rows, ScanRange, behind, successor};
use crate::routing::budget::Budget;
use crate::routing::spread::{Batch, Located, OnError, Step};

/// Names of the failpoints with which the simulator injects bugs into the client. Each item describes its bug.
pub mod failpoints {
    /// A change feed resumes even though the cluster has lost data, or its space was dropped and created again.
    pub const FEED_IGNORES_HISTORY: &str = "client: a feed ignores histories";
    /// Of consecutive updates of one subscription, only one is delivered.
    pub const FEED_MERGES_UPDATES: &str = "client: a feed merges updates";
    /// A connection is kept after the wrong store has responded on it.
    pub const KEEP_WRONG_CONNECTION: &str = "client: keep a connection to the wrong store";
    /// A raw write is sent again after an unknown outcome.
    pub const REPEAT_RAW_WRITES: &str = "client: repeat raw writes";
    /// After every timeout, the client searches for placement's leader again and opens a new connection.
    pub const FORGET_SLOW_LEADER: &str = "client: forget a slow leader of placement";
    /// Only single keys are validated.
    pub const SKIP_RANGE_VALIDATION: &str = "validation: skip ranges";
    /// Validation reads the newest versions, which does not raise `max_ts`.
    pub const VALIDATE_WITHOUT_TIMESTAMP: &str = "validation: read without a timestamp";
    /// A commit timestamp that replaces a rejected timestamp is not validated.
    pub const VALIDATE_ONCE: &str = "validation: only once";
    /// The client keeps cached ids and timestamps after the cluster has lost data.
    pub const KEEP_IDS_ACROSS_HISTORIES: &str = "keep ids across histories";
    /// A transaction can commit even though the cluster has lost data that the transaction read.
    pub const COMMIT_ACROSS_LOSS: &str = "histories: commit across a loss";
    /// New ids are taken from the counter even after the cluster has lost data.
    pub const TRUST_ID_COUNTER: &str = "trust the id counter";
}

/// One validation at one timestamp.
struct Validation<'a> {
    client: &'a Client,
    start_ts: Timestamp,
    at: Timestamp,
    reads: &'a ReadSet,
}

/// A key to read again.
struct ExpectedKey {
    key: LocatedKey,
    read: KeyRead,
}

impl Located for ExpectedKey {
    fn encoded(&self) -> &[u8] {
        self.key.encoded()
    }

    /// Includes the size of the value, so that the batch size limit also bounds the response.
    fn bytes(&self) -> usize {
        self.key.bytes() + self.read.value_bytes
    }
}

impl Client {
    /// Checks that `reads` have the same results at `commit_ts`, and sends heartbeats for the primary lock meanwhile.
    ///
    /// # Errors
    /// [`Error::Aborted`] if a result differs or may yet change; [`Error::Unavailable`] at the deadline.
    pub(crate) fn validate<'a>(
        &'a self,
        transaction: &'a TwoPhase,
        reads: &'a ReadSet,
        commit_ts: Timestamp,
        budget: &'a Budget,
    ) -> BoxFuture<'a, Result<()>> {
        let at = if failpoint::is_on(VALIDATE_WITHOUT_TIMESTAMP) { Timestamp::MAX } else { commit_ts };
        let validation = Validation { client: self, start_ts: transaction.start_ts, at, reads };
        async move {
            if let Some(key) = reads.expired_at(commit_ts) {
                return Err(validation.failure(format!("key {} expired after it was read", ShownKey::new(key))));
            }
            let (keys, ranges) = (validation.check_keys(budget), validation.check_ranges(budget));
            let checks = pin!(try_join3(keys, ranges, validation.check_unwritten(budget)));
            match select(checks, pin!(self.extend_locks(transaction, budget))).await {
                Either::Left((checked, _)) => checked.map(drop),
                Either::Right((never, _)) => match never {},
            }
        }
        .boxed()
    }

    async fn extend_locks(&self, transaction: &TwoPhase, budget: &Budget) -> Infallible {
        loop {
            tokio::time::sleep(self.options().lock_ttl_base / BEATS).await;
            let elapsed_ms = u64::try_from(budget.elapsed().as_millis()).unwrap_or(u64::MAX);
            let ttl_ms = transaction.ttl_ms.saturating_add(elapsed_ms);
            // If the lock has been lost, the commit request will report that.
            let _ = self.heart_beat(transaction.start_ts, &transaction.primary.user, ttl_ms).await;
        }
    }
}

/// Returns the lock that blocked a read. Any other key error is returned as a rejection.
fn lock_of(error: &kvrpcpb::KeyError, address: &str) -> Result<LockInfo> {
    let refused = || Error::Refused { address: address.to_owned(), reason: key_error::message(error) };
    error.locked.clone().ok_or_else(refused)
}

impl Validation<'_> {
    async fn check_keys(&self, budget: &Budget) -> Result<()> {
        let keys = self.reads.keys.iter().map(|(key, read)| ExpectedKey { key: key.clone().into(), read: *read });
        let keys: Vec<_> = keys.collect();
        self.client.spread(keys, budget, OnError::Stop, |batch| self.check_batch(batch)).await
    }

    async fn check_batch(&self, batch: Batch<ExpectedKey>) -> Result<Step<ExpectedKey>> {
        let Batch { route, items, mut budget } = batch;
        let request = kvrpcpb::BatchGetRequest {
            context: self.context(),
            keys: items.iter().map(|item| item.key.user.clone()).collect(),
            version: self.at.0,
            need_commit_ts: items.iter().any(|item| item.read.version.is_some()),
        };
        let response = match self.client.attempt(&route, request, &mut budget).await {
            Ok(Some(response)) => response,
            Ok(None) => return Ok(Step::Again(items, budget)),
            // The batch was sized so that the original values fit in one response. A response that is too large
            // therefore means that the values have changed.
            Err(Error::InvalidInput(InvalidInput::MessageTooLarge { .. })) => {
                return Err(self.failure("values that were read have grown".to_owned()));
            }
            Err(error) => return Err(error),
        };
        let kvrpcpb::BatchGetResponse { error, mut pairs, .. } = response;
        let mut locks = Vec::new();
        for error in error.into_iter().chain(pairs.iter_mut().filter_map(|pair| pair.error.take())) {
            locks.push(lock_of(&error, &route.address)?);
        }
        if !locks.is_empty() {
            self.clear(locks, &route.address, &mut budget).await?;
            return Ok(Step::Again(items, budget));
        }
        pairs.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        for ExpectedKey { key, read } in &items {
            let found = pairs.binary_search_by(|pair| pair.key.cmp(&key.user)).ok().and_then(|index| pairs.get(index));
            let version = found.map(|pair| Timestamp(pair.commit_ts));
            if self.reads.value_digest(found.map(|pair| &pair.value)) != read.digest
                || (read.version.is_some() && read.version != version)
            {
                return Err(self.failure(format!("key {} changed after it was read", ShownKey::new(&key.user))));
            }
        }
        Ok(Step::Done)
    }

    async fn check_ranges(&self, budget: &Budget) -> Result<()> {
        if failpoint::is_on(SKIP_RANGE_VALIDATION) {
            return Ok(());
        }
        let mut checks = Vec::new();
        for ((start, end, _), read) in &self.reads.ranges {
            checks.push((ScanRange { start: start.clone(), end: end.clone() }, *read));
        }
        self.check_all(checks, |(range, read)| self.check_range(range, read, budget.clone())).await
    }

    async fn check_unwritten(&self, budget: &Budget) -> Result<()> {
        let keys = Vec::from_iter(self.reads.unwritten.clone());
        self.check_all(keys, |(key, after)| self.check_not_written(key, after, budget.clone())).await
    }

    async fn check_all<T, F: Future<Output = Result<()>>>(&self, items: Vec<T>, check: impl Fn(T) -> F) -> Result<()> {
        let mut running = FuturesUnordered::new();
        for item in items {
            if running.len() >= self.client.options().concurrency {
                running.next().await.transpose()?;
            }
            running.push(check(item));
        }
        while running.next().await.transpose()?.is_some() {}
        Ok(())
    }

    async fn check_not_written(&self, key: Bytes, after: Timestamp, mut budget: Budget) -> Result<()> {
        let (context, version, encoded) = (self.context(), self.at.0, Key::encode(&key));
        let request = kvrpcpb::GetRequest { context, key, version, need_commit_ts: true, nokv_written_after: after.0 };
        loop {
            let (route, response) = self.client.call(encoded.as_encoded(), &request, &mut budget).await?;
            match response.error {
                Some(error) => self.clear(vec![lock_of(&error, &route.address)?], &route.address, &mut budget).await?,
                None if response.commit_ts <= after.0 => return Ok(()),
                None => return Err(self.failure(format!("key {} was written", ShownKey::new(&request.key)))),
            }
        }
    }

    /// Reads `range` again page by page, and compares the result with `read`. The scan stops after one row more than
    /// the original read returned, because that row already proves a change.
    async fn check_range(&self, range: ScanRange, read: RangeRead, mut budget: Budget) -> Result<()> {
        let page_rows = self.client.options().scan_page_rows;
        let mut size = if read.keys_only { PageSize::of_keys(page_rows) } else { PageSize::new(page_rows) };
        let (mut hasher, mut rows) = (self.reads.range_hasher(), 0);
        let mut next = Some(range.start.clone());
        while let Some(from) = next.filter(|from| rows <= read.rows && !range.ends_at(from)) {
            let limit = size.rows(read.rows + 1 - rows);
            let request = self.scan_request(from.clone(), &range, limit, read.keys_only);
            let mut page_budget = budget.clone();
            let called = self.client.call(Key::encode(&from).as_encoded(), &request, &mut page_budget).await;
            next = Some(from);
            let (route, response) = match called {
                Ok(answered) => answered,
                Err(error) => {
                    size.shrink(limit, error)?;
                    continue;
                }
            };
            // A store may scan past the end of the range. A lock beyond the end is no conflict, and shows that the scan
            // has covered the whole range.
            let Rows { pairs, mut locks } = Rows::of(response, &route)?;
            let has_ended = !locks.is_empty();
            locks.retain(|lock| !range.ends_at(&lock.key));
            if !locks.is_empty() {
                self.clear(locks, &route.address, &mut budget).await?;
                continue;
            }
            for (key, value) in pairs.iter().take_while(|(key, _)| !range.ends_at(key)) {
                // A store may return values even for a key-only scan. Hash them as empty, as the original read did.
                (key, if read.keys_only { &[][..] } else { &value[..] }).hash(&mut hasher);
                rows += 1;
            }
            next = match pairs.last() {
                _ if has_ended => None,
                Some((last, _)) if pairs.len() >= limit as usize => Some(successor(last)),
                _ => behind(&route.region),
            };
        }
        if rows == read.rows && hasher.finish() == read.digest {
            return Ok(());
        }
        let (start, end) = (ShownKey::new(&range.start), ShownKey::new(&range.end));
        Err(self.failure(format!("the range from {start:?} to {end:?} changed after it was read")))
    }

    fn scan_request(&self, start_key: Bytes, range: &ScanRange, limit: u32, key_only: bool) -> kvrpcpb::ScanRequest {
        let (context, end_key) = (self.context(), range.end.clone());
        kvrpcpb::ScanRequest { context, start_key, end_key, limit, key_only, version: self.at.0, ..Default::default() }
    }

    /// Returns a request context that makes a read ignore the transaction's own locks.
    fn context(&self) -> Option<kvrpcpb::Context> {
        Some(kvrpcpb::Context { resolved_locks: vec![self.start_ts.0], ..Default::default() })
    }

    /// Resolves `locks`, so that the read can be repeated.
    ///
    /// # Errors
    /// [`Error::Aborted`] if one of their transactions may still commit.
    async fn clear(&self, locks: Vec<LockInfo>, address: &str, budget: &mut Budget) -> Result<()> {
        if locks.iter().any(|lock| lock.lock_version == self.start_ts.0) {
            let reason = "the store ignores resolved_locks, which serializable isolation needs; use snapshot isolation";
            return Err(Error::Refused { address: address.to_owned(), reason: reason.to_owned() });
        }
        match self.client.resolve_without_waiting(locks, self.at, budget).await? {
            Some((key, owner)) => {
                Err(Error::Aborted { start_ts: self.start_ts, reason: AbortReason::Locked { key, owner } })
            }
            None => Ok(()),
        }
    }

    fn failure(&self, cause: String) -> Error {
        self.client.inner.shared.counters.conflicted();
        let reason = AbortReason::Refused(format!("serialization failure: {cause}"));
        Error::Aborted { start_ts: self.start_ts, reason }
    }
}

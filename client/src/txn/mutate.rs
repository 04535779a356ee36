//! Transactions whose caller supplies both timestamps. In its prewrite response, each store reports the lowest commit
//! timestamp that is above all earlier reads of the keys. The caller's commit timestamp is used if it is safe on every
//! store (`docs/design/transactions.md`).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::kvrpcpb::{CheckTxnStatusRequest, CheckTxnStatusResponse, Context, TxnHeartBeatRequest};
use parking_lot::Mutex;

use super::mutation::Mutation;
use super::two_phase::{CommitTs, LockedBefore, TwoPhase};
use crate::client::Client;
use crate::error::{InvalidInput, Result};

/// The `Context.request_source` of the prewrites and the primary's commit in [`Client::mutate`]. The value is part of
/// the protocol. It makes the store return the lowest safe commit timestamp in `PrewriteResponse.one_pc_commit_ts`,
/// which is otherwise 0 in two-phase commit, and the actual commit timestamp in `CommitResponse.commit_version`.
pub const MUTATE_SOURCE: &str = "nokv_mutate";

/// The number of recent timestamps that [`ReadTags`] remembers.
const REMEMBERED_MAX: usize = 256;

/// Tags that order this client's reads of the latest version relative to the timestamps that it allocates. Without a
/// tag, a store cannot tell that such a read preceded a commit timestamp, and would commit later than requested.
#[derive(Debug)]
pub(crate) struct ReadTags {
    /// The current tag. It starts at a random number and is incremented for each timestamp request.
    current: AtomicU64,
    /// Recent timestamps, each with the last tag of the reads that began before it was allocated.
    recent: Mutex<VecDeque<(Timestamp, u64)>>,
}

impl ReadTags {
    pub(crate) fn new() -> Self {
        // The options' seed is not used, because several clients may share it. The high bit gives all tags the same
        // encoded size.
        Self { current: AtomicU64::new(1 << 62 | rand::random::<u64>() >> 3), recent: Mutex::default() }
    }

    /// The context of a read at `version` that begins now.
    pub(crate) fn context(&self, version: Timestamp) -> Option<Context> {
        let tagged = || Context { task_id: self.current.load(Ordering::SeqCst), ..Context::default() };
        (version == Timestamp::MAX).then(tagged)
    }

    /// Advances to the next tag and returns the previous tag. Call this before requesting a timestamp.
    pub(crate) fn advance(&self) -> u64 {
        self.current.fetch_add(1, Ordering::SeqCst)
    }

    pub(crate) fn remember(&self, timestamp: Timestamp, tag: u64) {
        let mut recent = self.recent.lock();
        if recent.len() == REMEMBERED_MAX {
            recent.pop_front();
        }
        recent.push_back((timestamp, tag));
    }

    /// The last tag of the reads that certainly precede `timestamp`; 0 if none is known.
    fn before(&self, timestamp: Timestamp) -> u64 {
        self.recent.lock().iter().filter(|(at, _)| *at <= timestamp).map(|(_, tag)| *tag).max().unwrap_or(0)
    }
}

impl CommitTs {
    /// The context of the primary's commit.
    pub(super) fn context(self) -> Option<Context> {
        let CommitTs::AtLeast { read_tag, .. } = self else { return None };
        Some(mutate_context(read_tag))
    }

    /// True if each prewrite response must report the lowest safe commit timestamp.
    pub(super) fn needs_safe_bound(self) -> bool {
        matches!(self, CommitTs::AtLeast { .. }) || matches!(self, CommitTs::Given(commit_ts) if commit_ts.is_counter())
    }

    /// The context of the prewrites. With a context, each store returns the lowest safe commit timestamp.
    pub(super) fn prewrite_context(self) -> Option<Context> {
        self.needs_safe_bound().then(|| self.context().unwrap_or_else(|| mutate_context(0)))
    }
}

fn mutate_context(read_tag: u64) -> Context {
    Context { request_source: MUTATE_SOURCE.to_owned(), task_id: read_tag, ..Context::default() }
}

impl Client {
    /// Commits `mutations` in one transaction, with timestamps that the caller has taken from [`Client::timestamp`].
    /// The locks expire `ttl_ms` milliseconds after the physical part of `start_ts`. [`Client::mutate_with`] allocates
    /// the timestamps itself, and retries.
    ///
    /// `commit_ts` is a lower bound. If a reader, a backup or a change feed may already have read one of the keys at or
    /// above it, the transaction commits at a new timestamp, which [`Client::mutate_with_version`] returns.
    ///
    /// Small counter values such as 100 and 150 are used exactly as given. If one of the keys was read at or above
    /// such a `commit_ts`, the transaction is rolled back.
    ///
    /// # Errors
    /// As [`Client::two_phase_commit`].
    pub async fn mutate(
        &self,
        primary: impl AsRef<[u8]>,
        mutations: Vec<Mutation>,
        start_ts: Timestamp,
        commit_ts: Timestamp,
        ttl_ms: u64,
    ) -> Result<()> {
        self.mutate_with_version(primary, mutations, start_ts, commit_ts, ttl_ms).await.map(drop)
    }

    /// Like [`Client::mutate`], and returns the timestamp at which the transaction has committed.
    ///
    /// # Errors
    /// As [`Client::two_phase_commit`].
    pub async fn mutate_with_version(
        &self,
        primary: impl AsRef<[u8]>,
        mutations: Vec<Mutation>,
        start_ts: Timestamp,
        commit_ts: Timestamp,
        ttl_ms: u64,
    ) -> Result<Timestamp> {
        if start_ts.is_zero() || commit_ts <= start_ts {
            return Err(InvalidInput::Timestamps { start_ts, commit_ts }.into());
        }
        let (primary, mutations, _) = self.prepare(primary.as_ref(), mutations)?;
        self.inner.confirmations.iter().for_each(|confirmations| confirmations.prepare(commit_ts));
        let commit_ts = if start_ts.is_counter() {
            CommitTs::Given(commit_ts)
        } else {
            CommitTs::AtLeast { requested: commit_ts, read_tag: self.inner.read_tags.before(commit_ts) }
        };
        let (locked, reads, is_blind, may_be_repeated) = (LockedBefore::default(), None, false, true);
        let transaction =
            TwoPhase { start_ts, commit_ts, ttl_ms, primary, mutations, locked, reads, is_blind, may_be_repeated };
        self.run_protocol(transaction, self.budget("commit")).await
    }

    /// Makes a transaction commit at `min_commit_ts` or later. Returns false if its primary key is not locked. Stores
    /// use this method.
    #[doc(hidden)]
    pub async fn push_primary(&self, start_ts: Timestamp, primary: &Bytes, min_commit_ts: Timestamp) -> Result<bool> {
        let (primary_lock, start_version, min_commit_ts) = (primary.clone(), start_ts.0, min_commit_ts.0);
        let request = TxnHeartBeatRequest { primary_lock, start_version, min_commit_ts, ..Default::default() };
        let (_, response) = self.call(Key::encode(primary).as_encoded(), &request, &mut self.budget("push")).await?;
        Ok(response.error.is_none())
    }

    /// Returns the status of a transaction without pushing it or rolling it back. Stores use this method.
    #[doc(hidden)]
    pub async fn primary_status(&self, start_ts: Timestamp, primary: &Bytes) -> Result<CheckTxnStatusResponse> {
        let request = CheckTxnStatusRequest { primary_key: primary.clone(), lock_ts: start_ts.0, ..Default::default() };
        Ok(self.call(Key::encode(primary).as_encoded(), &request, &mut self.budget("status check")).await?.1)
    }
}

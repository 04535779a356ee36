//! Statistics on hot keys and transactions, and the rate limit on writes per key. The statistics are recorded at the
//! same places in the code as a region's load statistics.
//!
//! The rate limit counts only writes that are about to be proposed, so conflicts and duplicate requests do not count.
//! Commits, rollbacks and lock resolution are never limited, because they release locks.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_engine::{Cf, Engine, ReadView, ShownKey};
use nokv_percolator::{Commit, Key, KeyError, Lock, Prewrite, PrewriteReply};
use nokv_proto::nokvpb::HotKey;
use nokv_raftstore::{RegionError, RequestContext};
use parking_lot::Mutex;

use super::{Executor, RawSpace};
use crate::statistics::{HotKeys, KeyKind, WriteLimit};

/// What a command does to its transaction, if its effects are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxnProgress {
    starts: bool,
    commits: bool,
    conflicts: bool,
}

impl TxnProgress {
    pub(super) fn of_prewrite(command: &Prewrite, reply: &PrewriteReply) -> Self {
        let commits = !reply.commit_ts.is_zero();
        let starts = commits || contains(command.keys(), &command.primary);
        let conflicts = reply.errors.iter().any(|error| matches!(error, KeyError::WriteConflict { .. }));
        Self { starts, commits, conflicts }
    }

    /// A commit counts only if it includes the primary key. The request does not say which key is the primary, so this
    /// function reads the primary key from the first key's lock.
    pub(super) fn of_commit(command: &Commit, view: &impl ReadView) -> Self {
        let record = command.keys.first().and_then(|key| view.get(Cf::Lock, key.as_encoded()).ok()?);
        let lock = record.and_then(|record| Lock::decode(&record).ok());
        let is_primary = |lock: Lock| lock.start_ts == command.start_ts && contains(command.keys.iter(), &lock.primary);
        Self { commits: lock.is_some_and(is_primary), ..Self::default() }
    }
}

fn contains<'k>(mut keys: impl Iterator<Item = &'k Key>, user_key: &[u8]) -> bool {
    let wanted = Key::encode(user_key);
    keys.any(|key| *key == wanted)
}

/// Totals since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ActivityTotals {
    /// Transactions whose primary key was prewritten on this store.
    pub txns_started: u64,
    /// Transactions whose primary key was committed on this store by their client.
    pub txns_committed: u64,
    /// Prewrites rejected with a write conflict.
    pub conflicts: u64,
    /// Writes rejected by the limit on writes per key.
    pub writes_limited: u64,
}

#[derive(Debug, Default)]
pub(super) struct Activity {
    reads: HotKeys,
    writes: HotKeys,
    limit: Option<Mutex<WriteLimit>>,
    txns_started: AtomicU64,
    txns_committed: AtomicU64,
    conflicts: AtomicU64,
    writes_limited: AtomicU64,
}

impl Activity {
    /// Counts a command that has written nothing.
    pub(super) fn unchanged(&self, progress: TxnProgress) {
        count(&self.conflicts, progress.conflicts);
    }

    /// Counts a command whose effects are applied.
    pub(super) fn applied(&self, progress: TxnProgress) {
        count(&self.txns_started, progress.starts);
        count(&self.txns_committed, progress.commits);
    }
}

fn count(counter: &AtomicU64, has_happened: bool) {
    if has_happened {
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl From<RawSpace> for KeyKind {
    fn from(space: RawSpace) -> Self {
        match space {
            RawSpace::Plain => KeyKind::Raw,
            RawSpace::Encoded => KeyKind::RawV2,
        }
    }
}

impl<E: Engine> Executor<E> {
    /// Limits the writes of each key to `per_second`; 0 = no limit. Further writes get `server_is_busy`.
    pub fn with_writes_per_key_max(self, per_second: u32) -> Self {
        let limit = NonZeroU32::new(per_second).map(WriteLimit::new).map(Mutex::new);
        Self { activity: Arc::new(Activity { limit, ..Activity::default() }), ..self }
    }

    /// Totals since the node started.
    pub fn activity(&self) -> ActivityTotals {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ActivityTotals {
            txns_started: of(&self.activity.txns_started),
            txns_committed: of(&self.activity.txns_committed),
            conflicts: of(&self.activity.conflicts),
            writes_limited: of(&self.activity.writes_limited),
        }
    }

    /// The most frequently read keys and the most frequently written keys. The keys are not redacted.
    pub fn hot_keys(&self) -> [Vec<HotKey>; 2] {
        [&self.activity.reads, &self.activity.writes].map(|keys| keys.hottest((self.wall_clock_ms)()))
    }

    pub(super) fn note_reads<'k>(
        &self,
        context: &RequestContext,
        kind: KeyKind,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) {
        self.activity.reads.note((kind, context.region_id), keys, &*self.wall_clock_ms);
    }

    /// Records writes in the hot-key statistics. Failed writes count too, because a key on which writers fail is hot.
    pub(super) fn note_writes<'k>(
        &self,
        context: &RequestContext,
        kind: KeyKind,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) {
        self.activity.writes.note((kind, context.region_id), keys, &*self.wall_clock_ms);
    }

    /// Counts a write of `keys` against the limit on writes per key.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] if any key is over the limit. The write then counts against no key.
    pub(super) fn limit_writes<'k>(
        &self,
        kind: KeyKind,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<(), RegionError> {
        let Some(limit) = &self.activity.limit else { return Ok(()) };
        // Read the clock under the mutex, so that the limiter sees the times in order.
        let mut limit = limit.lock();
        limit.admit(kind, keys, (self.wall_clock_ms)()).map_err(|(key, backoff_ms)| {
            count(&self.activity.writes_limited, true);
            let (key, limit) = (kind.user_key(key), limit.per_second());
            let reason = format!("too many writes to key {:?} (limit {limit} per second)", ShownKey::new(&key));
            RegionError::ServerIsBusy { reason, backoff_ms }
        })
    }
}

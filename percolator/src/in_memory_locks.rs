//! In-memory locks, which let the store choose a commit timestamp for one-phase commit and async commit. Like TiKV's
//! concurrency manager, this module tracks `max_ts`, the largest timestamp of any read on this store, and the locks of
//! prewrites that are still in flight.
//!
//! ```text
//!   read at V:  max_ts := max(max_ts, V) ─▶ wait for in-memory locks with min_commit_ts ≤ V ─▶ take view ─▶ read
//!   prewrite:   lock in memory ─▶ take view ─▶ choose min_commit_ts > max_ts ─▶ check ─▶ replicate ─▶ unlock
//! ```
//!
//! A reader that arrives before the lock has already raised `max_ts`, so `min_commit_ts` is above its read timestamp. A
//! reader that arrives later sees the lock, which is held until the prewrite is visible in every new view. So no
//! transaction commits at or below the timestamp of a read that missed its writes.
//!
//! A read at [`Timestamp::MAX`] (the newest version) does not raise `max_ts`. Such a read instead waits for every lock
//! on its keys, including a lock that has no `min_commit_ts` yet.
//!
//! This state is local to one store. A new leader must first raise `max_ts` to a fresh timestamp from the oracle, which
//! covers all reads that earlier leaders may have served.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use futures_channel::oneshot;
use nokv_engine::KeyRange;
use nokv_engine::failpoint::{self, HIDE_IN_MEMORY_LOCKS, READS_KEEP_MAX_TS};
use parking_lot::Mutex;

use crate::read_failpoints::NEWEST_PASSES_IN_MEMORY_LOCKS;
use crate::{Isolation, Key, LockInfo, LockKind, MutationOp, Prewrite, ReadPoint, Result, Timestamp};

/// The in-memory locks of one store. Cheap to clone: clones share them.
#[derive(Clone, Debug, Default)]
pub struct InMemoryLocks {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    max_ts: AtomicU64,
    /// The number of in-memory locks. A reader that sees zero skips the `locks` mutex. This is safe because a reader
    /// raises `max_ts` before it loads the count, and a prewrite increments the count before it loads `max_ts`. So a
    /// prewrite that the reader has missed sees the raised `max_ts`.
    lock_count: AtomicUsize,
    locks: Mutex<Locks>,
}

/// The locks by encoded key. A key can have several locks, because the next write of a key may begin before the
/// previous write is applied. No list is empty.
type Locks = BTreeMap<Bytes, Vec<InMemoryLock>>;

#[derive(Debug)]
struct InMemoryLock {
    kind: LockKind,
    prewrite: Arc<Owner>,
    waiting: Vec<oneshot::Sender<()>>,
}

/// The fields shared by all in-memory locks of one prewrite.
#[derive(Debug)]
struct Owner {
    primary: Bytes,
    start_ts: Timestamp,
    ttl_ms: u64,
    txn_size: u64,
    /// [`Timestamp::MAX`] until [`InMemoryLockGuard::choose`] sets the value, so that until then the locks block only
    /// reads of the newest version. Accessed only under the `Shared::locks` mutex, so relaxed ordering is enough.
    min_commit_ts: AtomicU64,
}

/// An in-memory lock that blocks a read.
#[derive(Debug)]
pub struct Blocked {
    /// The lock to report if the reader cannot wait.
    pub lock: LockInfo,
    /// Completes when the lock is released. The release drops the sender, so a `Canceled` result is normal. A view
    /// taken afterwards shows the result of the prewrite.
    pub gone: oneshot::Receiver<()>,
}

/// Holds the in-memory locks of one prewrite. Keep the guard until the prewrite has been applied or rejected.
#[must_use = "dropping it releases the locks"]
pub struct InMemoryLockGuard {
    shared: Arc<Shared>,
    owner: Arc<Owner>,
    keys: Vec<Bytes>,
}

impl InMemoryLocks {
    /// The largest timestamp of any read on this store.
    pub fn max_ts(&self) -> Timestamp {
        Timestamp(self.shared.max_ts.load(Ordering::SeqCst))
    }

    /// Raises `max_ts` for an actual or possible read at `version`. [`Timestamp::MAX`] is ignored, because it requests
    /// the newest version rather than a snapshot.
    pub fn raise(&self, version: Timestamp) {
        if version == Timestamp::MAX || failpoint::is_on(READS_KEEP_MAX_TS) {
            return;
        }
        // `max_ts` is usually high enough already. Loading it first avoids contention on its cache line.
        if self.shared.max_ts.load(Ordering::SeqCst) < version.0 {
            self.shared.max_ts.fetch_max(version.0, Ordering::SeqCst);
        }
    }

    /// Raises `max_ts`, and returns the locks that a read of the encoded `keys` must wait for before it takes its view.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn before_get<'k>(&self, read: &ReadPoint, keys: impl IntoIterator<Item = &'k [u8]>) -> Result<Vec<Blocked>> {
        let Some(mut locks) = self.locks_to_check(read) else { return Ok(Vec::new()) };
        let mut blocked = Vec::new();
        for key in keys {
            for lock in locks.get_mut(key).into_iter().flatten().filter(|lock| lock.blocks(read)) {
                blocked.push(lock.wait(key)?);
            }
        }
        Ok(blocked)
    }

    /// Like [`InMemoryLocks::before_get`], but for all keys in a range.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn before_scan(&self, read: &ReadPoint, range: KeyRange<'_>) -> Result<Vec<Blocked>> {
        let Some(mut locks) = self.locks_to_check(read) else { return Ok(Vec::new()) };
        let end = if range.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(range.end) };
        if !range.end.is_empty() && range.start >= range.end {
            return Ok(Vec::new());
        }
        let within = locks.range_mut::<[u8], _>((Bound::Included(range.start), end));
        let within = within.flat_map(|(key, locks)| locks.iter_mut().map(move |lock| (key, lock)));
        within.filter(|(_, lock)| lock.blocks(read)).map(|(key, lock)| lock.wait(key)).collect()
    }

    fn locks_to_check(&self, read: &ReadPoint) -> Option<parking_lot::MutexGuard<'_, Locks>> {
        self.raise(read.version);
        let passes = read.isolation == Isolation::ReadCommitted
            || read.version == Timestamp::MAX && failpoint::is_on(NEWEST_PASSES_IN_MEMORY_LOCKS);
        if passes || self.shared.lock_count.load(Ordering::SeqCst) == 0 || failpoint::is_on(HIDE_IN_MEMORY_LOCKS) {
            return None;
        }
        Some(self.shared.locks.lock())
    }

    /// Locks the keys of `prewrite` in memory and chooses its `min_commit_ts`. The caller must hold the latches.
    /// Returns `None` if `min_commit_ts` would exceed `max_commit_ts` (zero means no limit). The transaction must then
    /// use two-phase commit.
    pub fn lock_in_memory(
        &self,
        prewrite: &Prewrite,
        max_commit_ts: Timestamp,
    ) -> Option<(Timestamp, InMemoryLockGuard)> {
        let guard = self.announce(prewrite);
        Some((guard.choose(prewrite, max_commit_ts)?, guard))
    }

    /// The first step of [`InMemoryLocks::lock_in_memory`]: inserts the locks. The caller need not hold the latches
    /// yet. Until [`InMemoryLockGuard::choose`] is called, the locks block only reads at [`Timestamp::MAX`].
    #[doc(hidden)]
    pub fn announce(&self, prewrite: &Prewrite) -> InMemoryLockGuard {
        let shared = self.shared.clone();
        let written = prewrite.mutations.iter().filter_map(|mutation| Some((&mutation.key, kind_of(&mutation.op)?)));
        let owner = Arc::new(Owner {
            primary: prewrite.primary.clone(),
            start_ts: prewrite.start_ts,
            ttl_ms: prewrite.ttl_ms,
            txn_size: prewrite.txn_size,
            min_commit_ts: AtomicU64::new(Timestamp::MAX.0),
        });
        let mut keys = Vec::with_capacity(prewrite.mutations.len());
        let mut locks = shared.locks.lock();
        for (key, kind) in written {
            let key = key.clone().into_encoded();
            let lock = InMemoryLock { kind, prewrite: owner.clone(), waiting: Vec::new() };
            let of_key = locks.entry(key.clone()).or_insert_with(|| Vec::with_capacity(1));
            // If the prewrite writes a key more than once, the last write wins.
            if of_key.pop_if(|last| Arc::ptr_eq(&last.prewrite, &owner)).is_none() {
                keys.push(key);
            }
            of_key.push(lock);
        }
        shared.lock_count.fetch_add(keys.len(), Ordering::SeqCst);
        drop(locks);
        InMemoryLockGuard { shared, owner, keys }
    }
}

impl InMemoryLockGuard {
    /// The second step of [`InMemoryLocks::lock_in_memory`]: chooses the `min_commit_ts` of the announced `prewrite`.
    #[doc(hidden)]
    pub fn choose(&self, prewrite: &Prewrite, max_commit_ts: Timestamp) -> Option<Timestamp> {
        // A reader raises `max_ts` and then takes this mutex. So either `max_ts` includes that read, or the reader sees
        // the chosen `min_commit_ts`.
        let _locks = self.shared.locks.lock();
        let max_ts = Timestamp(self.shared.max_ts.load(Ordering::SeqCst));
        let bound = max_ts.max(prewrite.start_ts).max(prewrite.for_update_ts).next().max(prewrite.min_commit_ts);
        if bound == Timestamp::MAX || (!max_commit_ts.is_zero() && bound > max_commit_ts) {
            return None;
        }
        self.owner.min_commit_ts.store(bound.0, Ordering::Relaxed);
        Some(bound)
    }
}

/// The kind of in-memory lock for a mutation, or `None` if the mutation does not affect readers.
fn kind_of(op: &MutationOp) -> Option<LockKind> {
    match op {
        MutationOp::Put(_) | MutationOp::Insert(_) => Some(LockKind::Put),
        MutationOp::Delete => Some(LockKind::Delete),
        MutationOp::Lock | MutationOp::CheckNotExists => None,
    }
}

impl InMemoryLock {
    /// True if the lock's transaction may commit at or below the read timestamp.
    fn blocks(&self, read: &ReadPoint) -> bool {
        self.prewrite.min_commit_ts.load(Ordering::Relaxed) <= read.version.0
            && !read.bypass_locks.contains(&self.prewrite.start_ts)
    }

    fn wait(&mut self, key: &[u8]) -> Result<Blocked> {
        let (gone, receiver) = oneshot::channel();
        self.waiting.push(gone);
        let Owner { primary, start_ts, ttl_ms, txn_size, min_commit_ts } = self.prewrite.as_ref();
        let lock = LockInfo {
            key: Key::decode_encoded(key)?.into(),
            primary: primary.clone(),
            start_ts: *start_ts,
            ttl_ms: *ttl_ms,
            kind: self.kind,
            txn_size: *txn_size,
            for_update_ts: Timestamp::ZERO,
            min_commit_ts: Timestamp(min_commit_ts.load(Ordering::Relaxed)),
            use_async_commit: false,
            secondaries: Vec::new(),
        };
        Ok(Blocked { lock, gone: receiver })
    }
}

impl Drop for InMemoryLockGuard {
    fn drop(&mut self) {
        let (count, mut waiting) = (self.keys.len(), Vec::new());
        let mut locks = self.shared.locks.lock();
        for key in self.keys.drain(..) {
            let Entry::Occupied(mut of_key) = locks.entry(key) else { continue };
            let own = of_key.get_mut().extract_if(.., |lock| Arc::ptr_eq(&lock.prewrite, &self.owner));
            waiting.extend(own.flat_map(|lock| lock.waiting));
            if of_key.get().is_empty() {
                of_key.remove();
            }
        }
        self.shared.lock_count.fetch_sub(count, Ordering::SeqCst);
        drop(locks);
        // Dropping the senders wakes the waiting readers, so do it after releasing the mutex.
        drop(waiting);
    }
}

impl fmt::Debug for InMemoryLockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InMemoryLockGuard").field("keys", &self.keys.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Assertion, AssertionLevel, CommitBy, Mutation};

    fn prewrite(keys: &[&str], start_ts: u64) -> Prewrite {
        let mutation = |key: &&str| Mutation {
            key: Key::encode(key.as_bytes()),
            op: MutationOp::Put(Bytes::from_static(b"v")),
            assertion: Assertion::None,
            guard: Default::default(),
        };
        Prewrite {
            mutations: keys.iter().map(mutation).collect(),
            primary: Bytes::from_static(b"a"),
            start_ts: Timestamp(start_ts),
            ttl_ms: 3,
            txn_size: 0,
            min_commit_ts: Timestamp::ZERO,
            for_update_ts: Timestamp::ZERO,
            commit_by: CommitBy::OnePhase,
            assertion_level: AssertionLevel::Off,
        }
    }

    fn at(version: u64) -> ReadPoint {
        ReadPoint::snapshot(Timestamp(version))
    }

    fn get(in_memory_locks: &InMemoryLocks, key: &str, read: &ReadPoint) -> usize {
        in_memory_locks.before_get(read, [Key::encode(key.as_bytes()).as_encoded()]).unwrap().len()
    }

    #[test]
    fn min_commit_ts_respects_max_ts_start_ts_and_the_request() {
        let in_memory_locks = InMemoryLocks::default();
        let bound = |prewrite: &Prewrite, max| {
            in_memory_locks.lock_in_memory(prewrite, Timestamp(max)).map(|(bound, _)| bound.0)
        };
        assert_eq!(bound(&prewrite(&["a"], 5), 0), Some(6));
        assert_eq!(get(&in_memory_locks, "zzz", &at(9)), 0);
        assert_eq!(bound(&prewrite(&["a"], 5), 0), Some(10), "any key's read counts");
        assert_eq!(bound(&Prewrite { min_commit_ts: Timestamp(12), ..prewrite(&["a"], 5) }, 0), Some(12));
        assert_eq!(get(&in_memory_locks, "a", &ReadPoint::snapshot(Timestamp::MAX)), 0);
        assert_eq!(in_memory_locks.max_ts().0, 9, "the newest there is, is no timestamp");
        assert_eq!((bound(&prewrite(&["a"], 5), 10), bound(&prewrite(&["a"], 5), 9)), (Some(10), None));
        in_memory_locks.raise(Timestamp(u64::MAX - 1));
        assert_eq!(bound(&prewrite(&["a"], 5), 0), None, "nobody commits at the end of time");
        assert_eq!(in_memory_locks.shared.lock_count.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn an_announced_lock_stops_only_readers_of_the_newest_version() {
        let (in_memory_locks, prewrite) = (InMemoryLocks::default(), prewrite(&["a"], 5));
        let guard = in_memory_locks.announce(&prewrite);
        assert_eq!([9, u64::MAX].map(|version| get(&in_memory_locks, "a", &at(version))), [0, 1]);
        assert_eq!(guard.choose(&prewrite, Timestamp::ZERO), Some(Timestamp(10)));
        assert_eq!([9, 10, u64::MAX].map(|version| get(&in_memory_locks, "a", &at(version))), [0, 1, 1]);
    }

    #[test]
    fn each_of_the_pipelined_writes_of_a_key_keeps_its_own_lock() {
        let in_memory_locks = InMemoryLocks::default();
        let lock = |start_ts| in_memory_locks.lock_in_memory(&prewrite(&["a"], start_ts), Timestamp::ZERO).unwrap().1;
        let blocked = || [6, 8, 10].map(|version| get(&in_memory_locks, "a", &at(version)));
        let [first, second, third] = [5, 7, 9].map(lock);
        assert_eq!(blocked(), [1, 2, 3]);
        drop(second);
        assert_eq!(blocked(), [1, 1, 2]);
        drop([first, third]);
        assert!(in_memory_locks.shared.locks.lock().is_empty());
    }

    #[test]
    fn readers_wait_only_for_locks_that_may_commit_at_or_below_the_read() {
        let in_memory_locks = InMemoryLocks::default();
        let mut two = prewrite(&["a", "b", "b", "c"], 5);
        two.mutations[3].op = MutationOp::Lock;
        let (bound, lock_guard) = in_memory_locks.lock_in_memory(&two, Timestamp::ZERO).unwrap();
        assert_eq!(bound.0, 6);
        for (key, version, blocked) in
            [("a", 5, 0), ("a", 6, 1), ("b", u64::MAX, 1), ("b", 9, 1), ("c", 9, 0), ("d", 9, 0)]
        {
            assert_eq!(get(&in_memory_locks, key, &at(version)), blocked, "{key} at {version}");
        }
        let passing = [
            ReadPoint { isolation: Isolation::ReadCommitted, ..at(9) },
            ReadPoint { bypass_locks: vec![Timestamp(5)], ..at(9) },
        ];
        for read in passing {
            assert_eq!(get(&in_memory_locks, "a", &read), 0, "{read:?}");
        }
        let scan = |from: &str, to: &str| {
            let bound =
                |user: &str| if user.is_empty() { vec![] } else { Key::encode(user.as_bytes()).as_encoded().to_vec() };
            in_memory_locks.before_scan(&at(9), KeyRange::new(&bound(from), &bound(to))).unwrap().len()
        };
        assert_eq!((scan("", ""), scan("b", ""), scan("", "b"), scan("aa", "b"), scan("c", "b")), (2, 1, 1, 0, 0));

        let mut blocked = in_memory_locks.before_get(&at(9), [Key::encode(b"a").as_encoded()]).unwrap().remove(0);
        let lock = &blocked.lock;
        assert_eq!(
            (&lock.key[..], &lock.primary[..], lock.start_ts.0, lock.min_commit_ts.0),
            (&b"a"[..], &b"a"[..], 5, 6)
        );
        assert_eq!(blocked.gone.try_recv(), Ok(None));
        drop(lock_guard);
        assert!(blocked.gone.try_recv().is_err(), "who waits is woken");
        assert_eq!((get(&in_memory_locks, "a", &at(9)), scan("", "")), (0, 0));
        assert_eq!(in_memory_locks.shared.lock_count.load(Ordering::SeqCst), 0);
    }
}

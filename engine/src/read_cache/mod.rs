//! The read cache. It stores what readers have found in [`Cf::Write`], and the engine's writer keeps it up to date. The
//! cache is below regions and transactions, so it sees splits, merges, snapshots and restores as ordinary writes.
//!
//! ```text
//!   writer, one at a time:   announce write n ──► the engine applies it ──► applied = n
//!   view:                    read `applied` ────► take the engine's snapshot ──► read `announced`
//! ```
//!
//! Writes are numbered. A view contains every write up to its `applied`, and no write after its `announced`. Each cache
//! entry is valid from some write number on. Before a write is applied, it is announced to the cache, which updates or
//! removes the entries that it affects. The announcement is also forwarded to the range summaries (`../summaries/`).
//!
//! The cache holds the newest version of keys that were read (`newest.rs`), and the ranges in which scans found only
//! obsolete records (`gaps.rs`).
//!
//! # Invariants
//! 1. A view uses an entry only if the entry has been valid since the view's `applied`, or earlier.
//! 2. A reader adds no entry for a key that was written after its view's `applied`.
//! 3. Gaps rely on two rules of the transaction layer. First, a single put or deletion is removed only by garbage
//!    collection, which never exposes an older version, and is never overwritten by a `Lock` or `Rollback` record.
//!    Second, a range includes all versions of its keys. A batch that removes records in any other way must also delete
//!    their range in [`Cf::Lock`], which invalidates that range in the cache.

mod gaps;
mod newest;
mod record;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

pub use self::gaps::Gap;
use self::gaps::Gaps;
use self::newest::NewestVersions;
pub use self::newest::{Change, Lookup};
use self::record::Written;
pub use self::record::is_change;
pub(crate) use self::record::{between_keys, is_put};
use crate::failpoint::{self, KEEP_CACHE_AT_RANGE_CHANGE};
use crate::summaries::{Summaries, SummaryView};
use crate::{Cf, KeyRange, Result, WriteBatch, WriteOp};

/// Sizes of a [`ReadCache`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadCacheOptions {
    /// Memory for newest versions, in bytes. Default 64 MiB.
    pub newest_bytes: usize,
    /// Memory for gaps, in bytes. Default 4 MiB.
    pub gaps_bytes: usize,
    /// A [`Gap`] is cached only if crossing it took at least this many cursor steps. Default 16.
    pub gap_steps_min: u64,
}

impl Default for ReadCacheOptions {
    fn default() -> Self {
        Self { newest_bytes: 64 << 20, gaps_bytes: 4 << 20, gap_steps_min: 16 }
    }
}

/// Statistics of a [`ReadCache`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCacheStatistics {
    /// Version lookups that were served from the cache.
    pub hits: u64,
    /// Version lookups that had to read from the engine.
    pub misses: u64,
    /// The number of gaps returned to scans.
    pub gaps_skipped: u64,
    /// Memory in use, in bytes.
    pub bytes: u64,
}

/// An engine's cache of newest versions and of gaps.
#[derive(Debug)]
pub struct ReadCache {
    gap_steps_min: AtomicU64,
    /// Number of the last write that has begun.
    announced: AtomicU64,
    /// Number of the last write that is visible to every new view.
    applied: AtomicU64,
    newest: NewestVersions,
    gaps: Mutex<Gaps>,
    pub(crate) summaries: Arc<Summaries>,
}

/// The writes that a view contains: all writes up to `applied`, and none after `announced`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteBounds {
    pub(crate) applied: u64,
    pub(crate) announced: u64,
}

impl WriteBounds {
    /// True if two views are known to contain the same writes. A view taken during a write may or may not contain that
    /// write, so it matches no view.
    #[cfg(any(test, feature = "rocksdb"))]
    pub(crate) fn has_same_writes(self, other: Self) -> bool {
        self.announced <= other.applied && other.announced <= self.applied
    }
}

/// Access to a [`ReadCache`] that is consistent with one read view. Keys are encoded keys without a timestamp.
#[derive(Clone, Copy, Debug)]
pub struct CacheView<'c> {
    cache: &'c ReadCache,
    moment: WriteBounds,
}

impl Default for ReadCache {
    fn default() -> Self {
        Self::new(ReadCacheOptions::default(), 0)
    }
}

impl ReadCache {
    /// Creates an empty cache that hashes keys with `seed`. The range summaries use the same limits as the gaps.
    pub(crate) fn new(options: ReadCacheOptions, seed: u64) -> Self {
        Self {
            gap_steps_min: AtomicU64::new(options.gap_steps_min),
            announced: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            newest: NewestVersions::new(options.newest_bytes, seed),
            gaps: Mutex::new(Gaps::new(options.gaps_bytes, options.gap_steps_min)),
            summaries: Arc::new(Summaries::new(options.gap_steps_min, options.gaps_bytes)),
        }
    }

    /// Changes the cache's size limits.
    pub fn resize(&self, options: ReadCacheOptions) {
        self.set_newest_bytes(options.newest_bytes);
        self.gaps.lock().resize(options.gaps_bytes, options.gap_steps_min);
        self.gap_steps_min.store(options.gap_steps_min, Ordering::Relaxed);
    }

    /// Sets the memory limit for newest versions. Zero disables that part of the cache.
    pub fn set_newest_bytes(&self, bytes: usize) {
        self.newest.resize(bytes);
    }

    /// Returns the cache's statistics.
    pub fn statistics(&self) -> ReadCacheStatistics {
        let mut statistics = ReadCacheStatistics::default();
        self.newest.add_to(&mut statistics);
        self.gaps.lock().add_to(&mut statistics);
        statistics
    }

    /// Like [`CacheView::look_up`] on a view taken now, so that a reader can avoid taking a view on a hit. A cached
    /// change is a hit only if `is_whole` confirms that its value is available. Misses are not counted in the
    /// statistics.
    pub fn peek(&self, key: &[u8], version: u64, is_whole: impl FnOnce(&Change) -> bool) -> Option<Option<Change>> {
        self.newest.peek(key, version, self.applied(), is_whole)
    }

    /// Calls `snapshot`, and returns its result together with the bounds of the writes that the snapshot contains.
    pub(crate) fn around<T>(&self, snapshot: impl FnOnce() -> T) -> (T, WriteBounds) {
        let applied = self.applied();
        let snapshot = snapshot();
        (snapshot, WriteBounds { applied, announced: self.announced.load(Ordering::SeqCst) })
    }

    pub(crate) fn view(&self, moment: WriteBounds) -> CacheView<'_> {
        CacheView { cache: self, moment }
    }

    /// Announces `batch` to the cache, then calls `apply` to write it. `apply` returns false or an error if the batch
    /// was not written. The caller must hold the engine's write lock.
    pub(crate) fn write(&self, batch: &WriteBatch, apply: impl FnOnce() -> Result<bool>) -> Result<bool> {
        let number = self.begin_write();
        for op in batch.ops().flatten() {
            match op {
                WriteOp::Put { cf: Cf::Write, key, value } => {
                    self.summaries.announce(key, number);
                    self.announce(key, Some(value), number);
                }
                WriteOp::Delete { cf: Cf::Write, key } => self.announce(key, None, number),
                WriteOp::Put { cf: Cf::Default, key, .. } | WriteOp::Delete { cf: Cf::Default, key } => {
                    self.newest.announce_large_value(key, number);
                }
                WriteOp::DeleteRange { cf: Cf::Write | Cf::Default | Cf::Lock, start, end } if start < end => {
                    self.announce_range(KeyRange::new(start, end), number);
                }
                _ => {}
            }
        }
        let applied = apply();
        if !matches!(applied, Ok(true)) {
            for op in batch.ops().flatten() {
                if let WriteOp::Put { cf: Cf::Write, key, .. } = op {
                    self.newest.forget(key);
                }
            }
        }
        self.applied.store(number, Ordering::Release);
        applied
    }

    /// Like [`ReadCache::write`], for an operation that may change any key in `ranges`.
    #[cfg(feature = "rocksdb")]
    pub(crate) fn replace<T>(&self, ranges: &[KeyRange<'_>], apply: impl FnOnce() -> T) -> T {
        let number = self.begin_write();
        ranges.iter().for_each(|range| self.announce_range(*range, number));
        let applied = apply();
        self.applied.store(number, Ordering::Release);
        applied
    }

    fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    fn begin_write(&self) -> u64 {
        self.announced.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn announce(&self, versioned: &[u8], record: Option<&[u8]>, number: u64) {
        let Some(written) = Written::new(versioned, record) else { return };
        self.newest.announce(&written, number);
        self.gaps.lock().announce(&written, number);
    }

    fn announce_range(&self, range: KeyRange<'_>, number: u64) {
        self.summaries.announce_range(range, number);
        if !failpoint::is_on(KEEP_CACHE_AT_RANGE_CHANGE) {
            self.newest.forget_all(number);
            self.gaps.lock().announce_range(range, number);
        }
    }
}

impl<'c> CacheView<'c> {
    pub(crate) fn summaries(self) -> SummaryView<'c> {
        SummaryView { summaries: &self.cache.summaries, moment: self.moment }
    }

    /// The put or deletion of `key` that a reader at `version` sees.
    pub fn look_up(&self, key: &[u8], version: u64) -> Lookup {
        self.cache.newest.look_up(key, version, self.moment.applied)
    }

    /// True if `key` is known to have no record of any kind at `from` or above.
    pub fn has_nothing_from(&self, key: &[u8], from: u64) -> bool {
        self.cache.newest.has_nothing_from(key, from, self.moment.applied)
    }

    /// Caches the newest put or deletion of `key` in this view, and the timestamp of its newest record (0 if none).
    pub fn keep(&self, key: &[u8], newest_ts: u64, change: Option<Change>) {
        self.cache.newest.keep(key, newest_ts, change, self.moment.applied);
    }

    /// Caches the value in [`Cf::Default`] that belongs to the put of `key` at `commit_ts`.
    pub fn keep_large_value(&self, key: &[u8], commit_ts: u64, value: &Bytes) {
        self.cache.newest.keep_large_value(key, commit_ts, value, self.moment.applied);
    }

    /// The first gap in `range` that a reader at `version` may skip. The gap may be empty or extend beyond the range.
    pub fn first_gap(&self, range: KeyRange<'_>, version: u64) -> Option<Gap> {
        self.cache.gaps.lock().first(range, version, self.moment.applied)
    }

    /// The last gap in `range` that a reader at `version` may skip. The gap extends beyond the end of the range only if
    /// `ends_between_keys` is true. Otherwise a reverse scan that has seen older records of the last key could skip the
    /// deletion that hides them.
    pub fn last_gap(&self, range: KeyRange<'_>, version: u64, ends_between_keys: bool) -> Option<Gap> {
        self.cache.gaps.lock().last(range, version, self.moment.applied, ends_between_keys)
    }

    /// Caches `range` as a [`Gap`] of this view for readers at or above `floor_ts`. Scanning it took `steps` steps.
    pub fn keep_gap(&self, range: KeyRange<'_>, floor_ts: u64, steps: u64) {
        self.cache.gaps.lock().keep(range, floor_ts, steps, self.moment);
    }

    /// A range without live keys (a [`Gap`]) is cached only if crossing it took at least this many cursor steps.
    pub fn gap_steps_min(&self) -> u64 {
        self.cache.gap_steps_min.load(Ordering::Relaxed)
    }
}

/// The number of tombstones that RocksDB cursors have skipped on this thread. One cursor step may skip any number.
pub fn tombstones_passed() -> u64 {
    #[cfg(feature = "rocksdb")]
    return crate::rocks::tombstones_passed();
    #[cfg(not(feature = "rocksdb"))]
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now(cache: &ReadCache) -> CacheView<'_> {
        cache.view(cache.around(|| ()).1)
    }

    fn put(key: &[u8]) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, &[key, &(!5u64).to_be_bytes()].concat(), b"\x11");
        batch
    }

    #[test]
    fn a_rejected_write_invalidates_only_its_own_keys() {
        let cache = ReadCache::default();
        now(&cache).keep(b"key", 0, None);
        now(&cache).keep(b"other", 0, None);
        let refuse = || {
            assert_eq!(now(&cache).look_up(b"key", 9), Lookup::Bypass);
            Ok(false)
        };
        assert!(!cache.write(&put(b"key"), refuse).unwrap());
        assert_eq!(now(&cache).look_up(b"key", 9), Lookup::Miss);
        assert_eq!(now(&cache).look_up(b"other", 9), Lookup::Hit(None));
    }

    #[test]
    fn a_view_taken_during_a_write_matches_no_view() {
        let moments = [(1, 1), (1, 2), (2, 2)].map(|(applied, announced)| WriteBounds { applied, announced });
        let same = moments.map(|one| moments.map(|other| one.has_same_writes(other)));
        assert_eq!(same, [[true, false, false], [false; 3], [false, false, true]]);
    }

    #[test]
    fn a_gap_is_not_used_by_older_views() {
        let cache = ReadCache::default();
        let (before, mut during) = (now(&cache), None);
        let apply = || {
            during = Some(now(&cache));
            Ok(true)
        };
        cache.write(&put(b"x"), apply).unwrap();
        let after = now(&cache);
        cache.write(&put(b"y"), || Ok(true)).unwrap();
        during.unwrap().keep_gap(KeyRange::new(b"a", b"b"), 1, 100);
        after.keep_gap(KeyRange::new(b"c", b"d"), 1, 100);
        let finds =
            |view: CacheView<'_>, start: &[u8]| view.first_gap(KeyRange::new(start, b""), 1).map(|gap| gap.start);
        assert_eq!(finds(before, b"a"), None);
        assert_eq!((finds(after, b"a").unwrap(), finds(after, b"c").unwrap()), ("a".into(), "c".into()));
    }
}

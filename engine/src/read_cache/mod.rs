//! The read cache: what readers have found out about [`Cf::Write`], kept true by the engine's writer. It is below
//! regions and transactions, so splits, merges, snapshots and restores are writes like any other to it.
//!
//! ```text
//!   writer, one at a time:   announce write n ──► the engine applies it ──► applied = n
//!   view:                    read `applied` ────► take the engine's snapshot ──► read `announced`
//! ```
//!
//! A view therefore shows every write up to its `applied`, and none after its `announced`. Each fact in
//! the cache holds from some write on; an announcement corrects or removes the facts that the write would make false.
//! Announcements are passed on to the range summaries (`../summaries/`).
//!
//! | file | what |
//! | --- | --- |
//! | `newest.rs` | the newest version of keys that were read |
//! | `gaps.rs` | ranges in which scans have found only history |
//! | `record.rs` | what the cache knows of the format of records |
//!
//! # Invariants
//! 1. A view uses a fact only if it holds from the view's `applied` on, or earlier.
//! 2. A reader adds no fact about a key that was written after its view's `applied`.
//! 3. Gaps rely on two rules of transactions: a single put or deletion is removed only as garbage, so that no older one
//!    shows instead, and is never overwritten by a lock record or rollback mark; ranges hold whole keys. A batch that
//!    removes other records also deletes their range of [`Cf::Lock`], which makes the cache forget the range.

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
    /// Cursor steps that a gap has to save. Default 16.
    pub gap_steps_min: u64,
}

impl Default for ReadCacheOptions {
    fn default() -> Self {
        Self { newest_bytes: 64 << 20, gaps_bytes: 4 << 20, gap_steps_min: 16 }
    }
}

/// Figures of a [`ReadCache`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCacheStatistics {
    /// Lookups of a version that the cache answered.
    pub hits: u64,
    /// Those that it left to the engine.
    pub misses: u64,
    /// Gaps that scans were told to skip.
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
    /// Number of the last write that every view taken now shows.
    applied: AtomicU64,
    newest: NewestVersions,
    gaps: Mutex<Gaps>,
    pub(crate) summaries: Arc<Summaries>,
}

/// The writes that a view shows: all up to `applied`, and none after `announced`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) applied: u64,
    pub(crate) announced: u64,
}

impl Moment {
    /// True if two views are known to show the same writes. One that was taken during a write may or may not show it.
    #[cfg(any(test, feature = "rocksdb"))]
    pub(crate) fn shows_same(self, other: Self) -> bool {
        self.announced <= other.applied && other.announced <= self.applied
    }
}

/// A [`ReadCache`] as one read view may use it. Keys are encoded keys, without a timestamp.
#[derive(Clone, Copy, Debug)]
pub struct CacheView<'c> {
    cache: &'c ReadCache,
    moment: Moment,
}

impl Default for ReadCache {
    fn default() -> Self {
        Self::new(ReadCacheOptions::default(), 0)
    }
}

impl ReadCache {
    /// An empty cache, whose hashes of keys depend on `seed`. Summaries get the sizes of gaps.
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

    /// Sets its sizes.
    pub fn resize(&self, options: ReadCacheOptions) {
        self.set_newest_bytes(options.newest_bytes);
        self.gaps.lock().resize(options.gaps_bytes, options.gap_steps_min);
        self.gap_steps_min.store(options.gap_steps_min, Ordering::Relaxed);
    }

    /// Sets the memory for newest versions; 0 turns them off.
    pub fn set_newest_bytes(&self, bytes: usize) {
        self.newest.resize(bytes);
    }

    /// Its figures.
    pub fn statistics(&self) -> ReadCacheStatistics {
        let mut statistics = ReadCacheStatistics::default();
        self.newest.add_to(&mut statistics);
        self.gaps.lock().add_to(&mut statistics);
        statistics
    }

    /// As [`CacheView::look_up`] in a view taken now, for a reader that takes one only if this fails. Only a hit is
    /// counted, and only a change that has its value at hand by `is_whole` is one.
    pub fn peek(&self, key: &[u8], version: u64, is_whole: impl FnOnce(&Change) -> bool) -> Option<Option<Change>> {
        self.newest.peek(key, version, self.applied(), is_whole)
    }

    /// Takes a view's snapshot, and tells its moment.
    pub(crate) fn around<T>(&self, snapshot: impl FnOnce() -> T) -> (T, Moment) {
        let applied = self.applied();
        let snapshot = snapshot();
        (snapshot, Moment { applied, announced: self.announced.load(Ordering::SeqCst) })
    }

    pub(crate) fn view(&self, moment: Moment) -> CacheView<'_> {
        CacheView { cache: self, moment }
    }

    /// Announces `batch`, and has `apply` make it visible; false or an error means that it did not. The caller holds
    /// the engine's write lock.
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

    /// As [`ReadCache::write`], for any change within `ranges`.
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

    /// Keeps what the view shows of `key`: the timestamp of its newest record (0 without one), and its newest change.
    pub fn keep(&self, key: &[u8], newest_ts: u64, change: Option<Change>) {
        self.cache.newest.keep(key, newest_ts, change, self.moment.applied);
    }

    /// Keeps the value in [`Cf::Default`] that the change of `key` at `commit_ts` refers to.
    pub fn keep_large_value(&self, key: &[u8], commit_ts: u64, value: &Bytes) {
        self.cache.newest.keep_large_value(key, commit_ts, value, self.moment.applied);
    }

    /// The first gap within `range` that a reader at `version` may skip. It may reach beyond the range, or be empty.
    pub fn first_gap(&self, range: KeyRange<'_>, version: u64) -> Option<Gap> {
        self.cache.gaps.lock().first(range, version, self.moment.applied)
    }

    /// The last one. A reader that has seen older records of the key at the range's end must not skip the deletion that
    /// hides them: so a gap reaches beyond that end only if it `ends_between_keys`.
    pub fn last_gap(&self, range: KeyRange<'_>, version: u64, ends_between_keys: bool) -> Option<Gap> {
        self.cache.gaps.lock().last(range, version, self.moment.applied, ends_between_keys)
    }

    /// Keeps that `range`, which took `steps` to pass, is a [`Gap`] in the view for readers at `floor_ts` and above.
    pub fn keep_gap(&self, range: KeyRange<'_>, floor_ts: u64, steps: u64) {
        self.cache.gaps.lock().keep(range, floor_ts, steps, self.moment);
    }

    /// Steps below which a gap is not worth keeping.
    pub fn gap_steps_min(&self) -> u64 {
        self.cache.gap_steps_min.load(Ordering::Relaxed)
    }
}

/// Deleted entries that RocksDB's cursors have passed on this thread: a single step may hide any number of them.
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
    fn a_write_that_is_refused_is_never_read_and_leaves_other_keys_cached() {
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
    fn a_view_taken_during_a_write_is_like_no_other() {
        let moments = [(1, 1), (1, 2), (2, 2)].map(|(applied, announced)| Moment { applied, announced });
        let same = moments.map(|one| moments.map(|other| one.shows_same(other)));
        assert_eq!(same, [[true, false, false], [false; 3], [false, false, true]]);
    }

    #[test]
    fn a_gap_serves_the_view_that_found_it_and_none_that_may_show_less() {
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

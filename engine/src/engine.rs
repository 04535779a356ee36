//! The storage traits that the transaction and replication layers use. RocksDB and the in-memory engine both implement
//! them, and the suite in `tests/contract/` runs on both.

use std::fmt::Debug;
use std::ops::Bound;

use bytes::Bytes;

use crate::{CacheView, Cf, Importer, ReadCache, Result, SummaryView, WriteBatch};

/// One node's ordered, durable key-value store. Cheap to clone: clones share the same store.
pub trait Engine: Clone + Debug + Send + Sync + 'static {
    /// A read view of this engine.
    type View: ReadView;

    /// A consistent, immutable view of everything written so far, in all column families.
    fn view(&self) -> Self::View;

    /// A view whose reads fail rather than read a file, or `None` if the engine has no files. Use it only to learn
    /// whether a read would wait for the disk: its results may be wrong, and its errors do not affect the engine.
    #[doc(hidden)]
    fn probe_view(&self) -> Option<Self::View> {
        None
    }

    /// The newest value of `key`, or `None`. For a single read, this is cheaper than taking a view.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>>;

    /// Applies `batch` atomically; later views see all of it.
    ///
    /// With `sync`, the call returns only when this batch *and every earlier batch* are on disk. Without `sync`, a
    /// crash may lose the batch, but then it also loses every later batch: the surviving batches are always a prefix of
    /// the write order. An empty batch with `sync` syncs all earlier writes.
    ///
    /// Locks and apply states ([`raft_keys::apply_state_key`](crate::raft_keys::apply_state_key)) are the exception.
    /// After a crash, they may all be as of one earlier point, which is never before the last surviving write of
    /// another key in [`Cf::Raft`]. Replaying the Raft log from the apply state then restores the same data.
    ///
    /// After a disk error (see [`crate::Error`]), the engine is unusable and the caller must stop.
    fn write(&self, batch: &WriteBatch, sync: bool) -> Result<()>;

    /// Like an unsynced [`Engine::write`], but returns false and writes nothing if the write would stall because
    /// flushes or compactions are behind. For threads that must not block.
    ///
    /// # Errors
    /// As [`Engine::write`].
    fn try_write(&self, batch: &WriteBatch) -> Result<bool> {
        self.write(batch, false).map(|()| true)
    }

    /// Starts an import under `name` (letters, digits, `-`), replacing an import of that name.
    ///
    /// # Errors
    /// [`crate::Error::Disk`]. The engine remains usable.
    fn importer(&self, name: &str) -> Result<Box<dyn Importer>>;

    /// Replaces the contents of the ranges `clear`, in all data column families, with the finished import `name`. All
    /// keys of the import must be within these ranges. Existing views do not change.
    ///
    /// On return, the new data and all earlier writes are on disk. A crash during the call may leave any mix of old and
    /// new data in `clear`, so the caller must sync a record of its intent first, and repeat the call after a restart.
    /// The call is idempotent. The import is kept until it is discarded.
    ///
    /// # Errors
    /// As for [`Engine::write`]. [`crate::Error::Corrupt`] if the import does not exist or has lost files.
    fn ingest(&self, name: &str, clear: &[KeyRange<'_>]) -> Result<()>;

    /// Removes the import `name`, whether or not it is finished. Succeeds if there is no such import.
    ///
    /// # Errors
    /// [`crate::Error::Disk`].
    fn discard_import(&self, name: &str) -> Result<()>;

    /// The names of all finished imports, in order.
    ///
    /// # Errors
    /// [`crate::Error::Disk`].
    fn imports(&self) -> Result<Vec<String>>;

    /// Removes all keys in `range` from the data column families. Uses range deletions, and deletes whole files if no
    /// view can see them. The removal is neither synced nor atomic, so the caller must record its intent first, and
    /// repeat the call after a crash. There must be no concurrent writes to the range.
    ///
    /// # Errors
    /// As [`Engine::write`].
    fn clear_range(&self, range: KeyRange<'_>) -> Result<()>;

    /// Estimates the size of `range` in the data column families, without reading the data. The error is small relative
    /// to the size of the write buffers and of one file.
    ///
    /// # Errors
    /// As [`Engine::write`].
    fn estimate(&self, range: KeyRange<'_>) -> Result<RangeEstimate>;

    /// Permanently prevents NoKV releases older than `release` (`MAJOR.MINOR`) from opening this engine's directory. An
    /// engine without a directory does nothing.
    ///
    /// # Errors
    /// Fails on a disk error, or if this program is older than `release`.
    fn require_release(&self, _release: &str) -> Result<()> {
        Ok(())
    }

    /// The engine's read cache, if it has one.
    fn read_cache(&self) -> Option<&ReadCache> {
        None
    }
}

/// Approximate size of a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeEstimate {
    /// The total size of keys and values, in bytes.
    pub bytes: u64,
    /// The number of records.
    pub records: u64,
}

/// An immutable snapshot of an engine.
pub trait ReadView: Debug + Send + Sync + 'static {
    /// A cursor over one column family of this view.
    type Cursor<'a>: Cursor + Send
    where
        Self: 'a;

    /// The value of `key` in this view, or `None`.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>>;

    /// Creates a cursor over the keys in `range`. The cursor starts unpositioned.
    ///
    /// To look up the versions of one key in [`Cf::Write`], pass a range whose start *and* end both begin with the
    /// encoded key (for the end, append nine `ff` bytes). Bloom filters then skip the tables that lack the key.
    fn cursor(&self, cf: Cf, range: KeyRange<'_>) -> Result<Self::Cursor<'_>>;

    /// Like [`ReadView::cursor`], but does not fill the block cache. For large scans.
    fn walk(&self, cf: Cf, range: KeyRange<'_>) -> Result<Self::Cursor<'_>> {
        self.cursor(cf, range)
    }

    /// Like [`ReadView::cursor`], but a move may give up and leave the cursor unpositioned rather than skip many
    /// tombstones. The cursor therefore cannot prove that a key is absent. For readers that know which keys exist.
    #[doc(hidden)]
    fn impatient_cursor(&self, cf: Cf, range: KeyRange<'_>) -> Result<Self::Cursor<'_>> {
        self.cursor(cf, range)
    }

    /// Calls `pick` on each key and record of `range` in [`Cf::Write`], and returns the first `Some`. Intended for the
    /// versions of one key, down to its oldest version. Such calls can share an iterator; see [`reading_together`].
    #[doc(hidden)]
    fn find_record<T>(&self, range: KeyRange<'_>, pick: impl FnMut(&[u8], &[u8]) -> Option<T>) -> Result<Option<T>> {
        find_by_cursor(self, range, pick)
    }

    /// The engine's read cache, as of this view. A view that wraps another view may forward this call only if both have
    /// the same contents in [`Cf::Write`] and [`Cf::Default`].
    fn cache(&self) -> Option<CacheView<'_>> {
        None
    }

    /// The engine's range summaries, as of this view. The forwarding rule of [`ReadView::cache`] applies.
    fn summaries(&self) -> Option<SummaryView<'_>> {
        self.cache().map(CacheView::summaries)
    }
}

pub(crate) fn find_by_cursor<V: ReadView + ?Sized, T>(
    view: &V,
    range: KeyRange<'_>,
    mut pick: impl FnMut(&[u8], &[u8]) -> Option<T>,
) -> Result<Option<T>> {
    let mut cursor = view.cursor(Cf::Write, range)?;
    cursor.seek_to_first()?;
    while let Some((key, record)) = cursor.item() {
        if let Some(found) = pick(key, record) {
            return Ok(Some(found));
        }
        cursor.next()?;
    }
    Ok(None)
}

/// Runs `reads`, and lets its point reads share one RocksDB iterator while their views contain the same writes. Results
/// are not affected. A view's snapshot may stay pinned until this function returns, so keep `reads` short.
#[doc(hidden)]
pub fn reading_together<T>(reads: impl FnOnce() -> T) -> T {
    #[cfg(feature = "rocksdb")]
    return crate::rocks::reading_together(reads);
    #[cfg(not(feature = "rocksdb"))]
    reads()
}

/// A position among the keys of one column family, in byte order.
///
/// After a move, `key()` is `None` if the range has no key at the requested position. A move that fails returns the
/// error, so a cursor never ends early without an error.
pub trait Cursor {
    /// Moves to the first key ≥ `key` (clamped to the range).
    fn seek(&mut self, key: &[u8]) -> Result<()>;
    /// Moves to the last key ≤ `key` (clamped to the range).
    fn seek_for_prev(&mut self, key: &[u8]) -> Result<()>;
    /// Moves to the first key of the range.
    fn seek_to_first(&mut self) -> Result<()>;
    /// Moves to the last key of the range.
    fn seek_to_last(&mut self) -> Result<()>;
    /// Moves to the following key. The cursor must be positioned.
    fn next(&mut self) -> Result<()>;
    /// Moves to the preceding key. The cursor must be positioned.
    fn prev(&mut self) -> Result<()>;
    /// The key under the cursor, or `None` when it is past an end or unpositioned.
    fn key(&self) -> Option<&[u8]>;
    /// The value under the cursor, or `None` when it is past an end or unpositioned.
    fn value(&self) -> Option<&[u8]>;
    /// The key and the value. This is cheaper than calling `key` and `value` separately.
    fn item(&self) -> Option<(&[u8], &[u8])> {
        self.key().zip(self.value())
    }
}

/// The keys from `start` (inclusive) to `end` (exclusive). As in region boundaries, an empty `end` means no upper
/// bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRange<'a> {
    /// The inclusive lower bound; empty if there is none.
    pub start: &'a [u8],
    /// The exclusive upper bound; empty if there is none.
    pub end: &'a [u8],
}

impl<'a> KeyRange<'a> {
    /// Every key.
    pub const ALL: KeyRange<'static> = KeyRange { start: &[], end: &[] };

    /// The keys from `start` to `end`.
    pub const fn new(start: &'a [u8], end: &'a [u8]) -> Self {
        Self { start, end }
    }

    /// True if `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        // Avoid comparing with an empty slice: its pointer may be dangling, which makes glibc's AVX-512 `memcmp` slow.
        (self.start.is_empty() || key >= self.start) && (self.end.is_empty() || key < self.end)
    }

    /// The range as standard bounds.
    pub fn bounds(&self) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
        let end = if self.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(self.end) };
        (Bound::Included(self.start), end)
    }
}

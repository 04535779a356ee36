//! A read view on RocksDB: a snapshot that keeps the database open for as long as the view lives. This file contains
//! the crate's only unsafe code.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DB, DBRawIterator, ReadOptions, Snapshot};

use super::cursor::{DiskCursor, RocksCursor};
use super::engine::Shared;
use super::error::from_rocks;
use super::kept_iterator;
use super::write_back::WriteBackBuffer;
use crate::engine::find_by_cursor;
use crate::read_cache::WriteBounds;
use crate::{CacheView, Cf, KeyRange, MemoryCursor, ReadView, Result, prefix};

/// The number of tombstones and hidden versions after which [`ReadView::impatient_cursor`] gives up.
const SKIPPED_ENTRIES_MAX: u64 = 16;

/// A read view of a [`RocksEngine`](super::RocksEngine). Data that is visible to a view stays on disk until the view is
/// dropped, so views should be short-lived.
pub struct RocksView {
    pinned: Arc<Pinned>,
    /// The locks and apply states as of the snapshot.
    buffer: WriteBackBuffer,
}

/// A snapshot and its database.
struct Pinned {
    /// Borrows from `shared`, so it must be dropped first. Fields are dropped in declaration order.
    snapshot: Snapshot<'static>,
    db: &'static DB,
    moment: WriteBounds,
    shared: Arc<Shared>,
}

/// An iterator over [`Cf::Write`] that may outlive its view. After a seek, it returns only the versions of one key.
pub(super) struct VersionIterator {
    /// Borrows from `pinned`, and is dropped first.
    iterator: DBRawIterator<'static>,
    pinned: Arc<Pinned>,
}

impl RocksView {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let db: *const DB = &*shared.db;
        // SAFETY: `db` points into the heap allocation of `shared`, an `Arc` that `Pinned` keeps until after the
        // snapshot is dropped (field order), so the reference is valid for as long as it is used. The allocation is
        // never moved, and never borrowed mutably: `Shared` is only ever reached through `Arc`s, and nothing calls
        // `Arc::get_mut` or takes the value out. The `'static` does not leave this file: the fields are private,
        // a `VersionIterator` keeps its `Pinned`, and what the methods below return borrows from `&self`.
        #[allow(unsafe_code)]
        let db: &'static DB = unsafe { &*db };
        let ((snapshot, buffer), moment) = shared.read_cache.around(|| shared.snapshot_with_buffer(db));
        Self { pinned: Arc::new(Pinned { snapshot, db, moment, shared }), buffer }
    }
}

impl VersionIterator {
    fn new(pinned: &Arc<Pinned>) -> Self {
        let mut options = ReadOptions::default();
        options.set_snapshot(&pinned.snapshot);
        options.set_prefix_same_as_start(true);
        let iterator = pinned.db.raw_iterator_cf_opt(pinned.shared.family(Cf::Write), options);
        Self { iterator, pinned: Arc::clone(pinned) }
    }

    /// True if this iterator sees the same records as the snapshot `other`.
    fn serves(&self, other: &Arc<Pinned>) -> bool {
        let own = &self.pinned;
        Arc::ptr_eq(own, other) || (Arc::ptr_eq(&own.shared, &other.shared) && own.moment.has_same_writes(other.moment))
    }

    /// Like [`ReadView::find_record`], for a range within the versions of one key.
    fn find<T>(&mut self, range: KeyRange<'_>, mut pick: impl FnMut(&[u8], &[u8]) -> Option<T>) -> Result<Option<T>> {
        self.iterator.seek(range.start);
        while let Some((key, record)) = self.iterator.item().filter(|(key, _)| *key < range.end) {
            if let Some(found) = pick(key, record) {
                return Ok(Some(found));
            }
            self.iterator.next();
        }
        self.iterator.status().map(|()| None).map_err(from_rocks)
    }
}

impl Shared {
    /// Takes a RocksDB snapshot and the matching write-back buffer. Every write is visible in both or in neither.
    fn snapshot_with_buffer<'d>(&self, db: &'d DB) -> (Snapshot<'d>, WriteBackBuffer) {
        loop {
            let snapshot = db.snapshot();
            let published = self.published.read();
            match snapshot.sequence_number().cmp(&published.sequence) {
                Ordering::Equal => return (snapshot, published.now.clone()),
                // The snapshot already includes the write in progress.
                Ordering::Greater => {
                    return (snapshot, published.in_flight.as_ref().unwrap_or(&published.now).clone());
                }
                // A write completed after the snapshot was taken. Retry.
                Ordering::Less => {}
            }
        }
    }
}

impl ReadView for RocksView {
    type Cursor<'a> = RocksCursor<'a>;

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(found) = self.buffer.get(cf, key) {
            return Ok(found);
        }
        let Some(family) = self.pinned.shared.family_if_any(cf) else { return Ok(None) };
        let value = self.pinned.snapshot.get_pinned_cf(family, key).map_err(from_rocks)?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn cursor(&self, cf: Cf, range: KeyRange<'_>) -> Result<RocksCursor<'_>> {
        Ok(self.cursor_with(cf, range, ReadOptions::default()))
    }

    fn walk(&self, cf: Cf, range: KeyRange<'_>) -> Result<RocksCursor<'_>> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        Ok(self.cursor_with(cf, range, options))
    }

    fn impatient_cursor(&self, cf: Cf, range: KeyRange<'_>) -> Result<RocksCursor<'_>> {
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(SKIPPED_ENTRIES_MAX);
        let mut cursor = self.cursor_with(cf, range, options);
        if let RocksCursor::Disk(cursor) = &mut cursor {
            cursor.may_give_up = true;
        }
        Ok(cursor)
    }

    fn find_record<T>(&self, range: KeyRange<'_>, pick: impl FnMut(&[u8], &[u8]) -> Option<T>) -> Result<Option<T>> {
        if !kept_iterator::is_keeping() || !prefix::is_shared(range.start, range.end) {
            return find_by_cursor(self, range, pick);
        }
        let kept = kept_iterator::take().filter(|kept| kept.serves(&self.pinned));
        let mut iterator = kept.unwrap_or_else(|| VersionIterator::new(&self.pinned));
        let found = iterator.find(range, pick)?;
        kept_iterator::keep(iterator);
        Ok(found)
    }

    fn cache(&self) -> Option<CacheView<'_>> {
        Some(self.pinned.shared.read_cache.view(self.pinned.moment))
    }
}

impl RocksView {
    fn cursor_with(&self, cf: Cf, range: KeyRange<'_>, options: ReadOptions) -> RocksCursor<'_> {
        debug_assert!(cf != Cf::Raft || !self.buffer.has_applied(range), "apply states are read one by one");
        match (self.buffer.locks(), self.pinned.shared.family_if_any(cf)) {
            (Some(locks), _) if cf == Cf::Lock => RocksCursor::Memory(MemoryCursor::new(locks, range)),
            (_, Some(family)) => RocksCursor::Disk(DiskCursor::new(&self.pinned.snapshot, family, cf, range, options)),
            (_, None) => RocksCursor::Memory(MemoryCursor::on_nothing()),
        }
    }
}

impl Drop for RocksView {
    fn drop(&mut self) {
        self.pinned.shared.cache_counts.add_thread();
    }
}

impl fmt::Debug for RocksView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksView").field("sequence", &self.pinned.snapshot.sequence_number()).finish_non_exhaustive()
    }
}

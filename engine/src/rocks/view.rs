//! A read view on RocksDB: a snapshot that keeps the database open for as long as the view lives.
//! The snapshot borrows the database, so storing both in one value needs unsafe code.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DB, DBRawIterator, ReadOptions, ReadTier, Snapshot};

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
    /// See [`Engine::probe_view`](crate::Engine::probe_view).
    is_probe: bool,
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
        Self { pinned: Arc::new(Pinned { snapshot, db, moment, shared }), buffer, is_probe: false }
    }

    pub(super) fn into_probe(mut self) -> Self {
        self.is_probe = true;
        self
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        if self.is_probe {
            options.set_read_tier(ReadTier::BlockCache);
        }
        options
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
        let value = self.pinned.snapshot.get_pinned_cf_opt(family, key, self.options()).map_err(from_rocks)?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn cursor(&self, cf: Cf, range: KeyRange<'_>) -> Result<RocksCursor<'_>> {
        Ok(self.cursor_with(cf, range, self.options()))
    }

    fn walk(&self, cf: Cf, range: KeyRange<'_>) -> Result<RocksCursor<'_>> {
        let mut options = self.options();
        options.fill_cache(false);
        Ok(self.cursor_with(cf, range, options))
    }

    fn impatient_cursor(&self, cf: Cf, range: KeyRange<'_>) -> Result<RocksCursor<'_>> {
        let mut options = self.options();
        options.set_max_skippable_internal_keys(SKIPPED_ENTRIES_MAX);
        let mut cursor = self.cursor_with(cf, range, options);
        if let RocksCursor::Disk(cursor) = &mut cursor {
            cursor.may_give_up = true;
        }
        Ok(cursor)
    }

    fn find_record<T>(&self, range: KeyRange<'_>, pick: impl FnMut(&[u8], &[u8]) -> Option<T>) -> Result<Option<T>> {
        if self.is_probe || !kept_iterator::is_keeping() || !prefix::is_shared(range.start, range.end) {
            return find_by_cursor(self, range, pick);
        }
        let kept = kept_iterator::take().filter(|kept| kept.serves(&self.pinned));
        let mut iterator = kept.unwrap_or_else(|| VersionIterator::new(&self.pinned));
        let found = iterator.find(range, pick)?;
        kept_iterator::keep(iterator);
        Ok(found)
    }

    fn cache(&self) -> Option<CacheView<'_>> {
        // A probe must not fill the read cache: RocksDB returns an empty value for a key in a table that is not open.
        (!self.is_probe).then(|| self.pinned.shared.read_cache.view(self.pinned.moment))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cursor as _, Engine as _, RocksEngine, RocksOptions, WriteBatch};

    #[test]
    fn a_probe_fails_until_another_view_has_loaded_the_blocks() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
        let mut batch = WriteBatch::new();
        [Cf::Raw, Cf::Write].into_iter().for_each(|cf| batch.put(cf, b"key", b"value"));
        engine.write(&batch, false).unwrap();
        let reads = |view: RocksView| {
            let seek = view.cursor(Cf::Write, KeyRange::ALL).unwrap().seek(b"key");
            [view.get(Cf::Raw, b"key").is_ok(), seek.is_ok()]
        };
        assert_eq!(reads(engine.probe_view().unwrap()), [true; 2], "the write buffers have the keys");
        engine.flush().unwrap();
        assert_eq!(reads(engine.probe_view().unwrap()), [false; 2]);
        assert_eq!([reads(engine.view()), reads(engine.probe_view().unwrap())], [[true; 2]; 2]);
        assert!(engine.probe_view().unwrap().cache().is_none());
        engine.write(&batch, true).unwrap();
    }
}

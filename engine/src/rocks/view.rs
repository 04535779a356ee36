//! A read view on RocksDB: a snapshot that keeps the database open for as long as it lives.
//! The only unsafe line of the crate is here, with its proof.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DB, ReadOptions, Snapshot};

use super::cursor::{DiskCursor, RocksCursor};
use super::engine::Shared;
use super::error::from_rocks;
use super::write_back::WriteBackBuffer;
use crate::read_cache::Moment;
use crate::{CacheView, Cf, KeyRange, MemoryCursor, ReadView, Result};

/// Hidden entries after which an impatient cursor gives up.
const SKIPPED_ENTRIES_MAX: u64 = 16;

/// Read view of a [`RocksEngine`](super::RocksEngine). Data that a view can see is kept on disk until the view is
/// dropped: keep it short.
pub struct RocksView {
    /// Borrows from `shared`. Fields are dropped in the order of their declaration: this one first.
    snapshot: Snapshot<'static>,
    /// Locks and apply states as of the same moment.
    buffer: WriteBackBuffer,
    moment: Moment,
    shared: Arc<Shared>,
}

impl RocksView {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let db: *const DB = &*shared.db;
        // SAFETY: `db` points into the heap allocation of `shared`, an `Arc` that the view keeps until after the
        // snapshot is dropped (field order), so the reference is valid for as long as it is used. The allocation is
        // never moved, and never borrowed mutably: `Shared` is only ever reached through `Arc`s, and nothing calls
        // `Arc::get_mut` or takes the value out. The `'static` does not leave this struct: `snapshot` is private,
        // and what the methods below return borrows from `&self`.
        #[allow(unsafe_code)]
        let db: &'static DB = unsafe { &*db };
        let ((snapshot, buffer), moment) = shared.read_cache.around(|| shared.at_one_moment(db));
        Self { snapshot, buffer, moment, shared }
    }
}

impl Shared {
    /// A snapshot of RocksDB and the write-back buffer that goes with it: a write is in both, or in neither.
    fn at_one_moment<'d>(&self, db: &'d DB) -> (Snapshot<'d>, WriteBackBuffer) {
        loop {
            let snapshot = db.snapshot();
            let published = self.published.read();
            match snapshot.sequence_number().cmp(&published.sequence) {
                Ordering::Equal => return (snapshot, published.now.clone()),
                // It includes the write in progress.
                Ordering::Greater => {
                    return (snapshot, published.coming.as_ref().unwrap_or(&published.now).clone());
                }
                // A write has ended since.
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
        let Some(family) = self.shared.family_if_any(cf) else { return Ok(None) };
        let pinned = self.snapshot.get_pinned_cf(family, key).map_err(from_rocks)?;
        Ok(pinned.map(|value| Bytes::copy_from_slice(&value)))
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

    fn cache(&self) -> Option<CacheView<'_>> {
        Some(self.shared.read_cache.view(self.moment))
    }
}

impl RocksView {
    fn cursor_with(&self, cf: Cf, range: KeyRange<'_>, options: ReadOptions) -> RocksCursor<'_> {
        debug_assert!(cf != Cf::Raft || !self.buffer.has_applied(range), "apply states are read one by one");
        match (self.buffer.locks(), self.shared.family_if_any(cf)) {
            (Some(locks), _) if cf == Cf::Lock => RocksCursor::Memory(MemoryCursor::new(locks, range)),
            (_, Some(family)) => RocksCursor::Disk(DiskCursor::new(&self.snapshot, family, cf, range, options)),
            (_, None) => RocksCursor::Memory(MemoryCursor::on_nothing()),
        }
    }
}

impl Drop for RocksView {
    fn drop(&mut self) {
        self.shared.cache_counts.add_thread();
    }
}

impl fmt::Debug for RocksView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksView").field("sequence", &self.snapshot.sequence_number()).finish_non_exhaustive()
    }
}

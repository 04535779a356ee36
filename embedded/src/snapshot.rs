//! The store as of one moment, for as long as one likes.
//! It owns what it needs: it can be kept in a struct, and sent to another thread.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::{Arc, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use nokv_engine::{Engine, ReadView, RocksEngine};
use nokv_percolator::{Get, Isolation, Key, ReadPoint, Timestamp};
use parking_lot::{Mutex, RwLock};

use crate::kept_scan::{KeptScan, Page, Part};
use crate::limits::checked_key;
use crate::readers::{Held, Reader, Readers};
use crate::recent_commits::Reads;
use crate::store::Store;
use crate::syncs::Syncs;
use crate::{Error, Range, Result};

/// A consistent, read-only view of the store at one timestamp. Cheap to clone. Overwritten versions use disk space
/// until the last clone is dropped; [`Db::stats`](crate::Db::stats) reports the age of the oldest snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot<E: Engine = RocksEngine> {
    pinned: Arc<Pinned<E>>,
    /// Of a serializable transaction: what is read here is noted.
    reads: Option<Arc<Reads>>,
    /// Set if it was taken while a commit in it was being synced: reads of that commit's keys wait.
    syncs: Option<Arc<Syncs>>,
}

#[derive(Debug)]
struct Pinned<E: Engine> {
    /// `None`: it was kept for too long.
    view: RwLock<Option<Arc<E::View>>>,
    /// Cursors in the view, for the next page of a range.
    scan: Mutex<Option<KeptScan<E::View>>>,
    reader: Reader,
    /// The time by which entries of spaces are judged.
    present: Timestamp,
}

impl<E: Engine> Snapshot<E> {
    /// For a reader that was let in.
    pub(crate) fn new(store: &Store<E>, reader: Reader, present: Timestamp) -> Self {
        let syncs = store.syncs.oldest_unsynced(reader.timestamp()).map(|_| Arc::clone(&store.syncs));
        let view = RwLock::new(Some(Arc::new(store.engine.view())));
        let pinned = Arc::new(Pinned { view, scan: Mutex::new(None), reader, present });
        if store.options.snapshot_age_max.is_some() {
            let held: Weak<Pinned<E>> = Arc::downgrade(&pinned);
            pinned.reader.holds(held);
        }
        Self { pinned, reads: None, syncs }
    }

    /// The same, for a transaction that notes what it reads, if there is any need. Its reads wait for no sync, or
    /// the commits of one key could not share one.
    pub(crate) fn of_transaction(self, reads: Option<Reads>) -> Self {
        Self { reads: reads.map(Arc::new), syncs: None, ..self }
    }

    /// What was read, if it is noted.
    pub(crate) fn reads(&self) -> Option<&Reads> {
        self.reads.as_deref()
    }

    /// Its timestamp: that of the last commit in it.
    pub fn timestamp(&self) -> Timestamp {
        self.pinned.reader.timestamp()
    }

    /// The value of `key` in this snapshot.
    ///
    /// # Errors
    /// [`Error::InvalidInput`], [`Error::SnapshotEnded`]; damaged data; [`Error::Disk`] as [`Db::get`](crate::Db::get).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.get_encoded(checked_key(key.as_ref())?)
    }

    /// The values of `keys` in this snapshot; missing keys are omitted.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub fn batch_get<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Result<BTreeMap<Bytes, Bytes>> {
        present(keys, |key| self.get(key))
    }

    /// The pairs whose keys lie within `bounds`, in key order, from either end.
    pub fn range<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> Range<E> {
        Range::within(self.clone(), bounds)
    }

    /// The pairs whose keys begin with `prefix`.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Range<E> {
        Range::behind(self.clone(), prefix.as_ref())
    }

    /// All pairs.
    pub fn iter(&self) -> Range<E> {
        self.prefix([])
    }

    pub(crate) fn get_encoded(&self, key: Key) -> Result<Option<Bytes>> {
        if let Some(reads) = &self.reads {
            reads.note_key(&key);
        }
        if let Some(syncs) = &self.syncs {
            syncs.wait_for_key(self.timestamp(), &key)?;
        }
        self.with_view(|view| read_value(&**view, key, self.timestamp()))
    }

    /// Reads the next pairs of a range.
    pub(crate) fn read_page(&self, part: &Part, rows: usize) -> Result<Page> {
        let page = self.with_view(|view| {
            // Others who read pages in the same snapshot do not wait for this one.
            let mut scan = self.pinned.scan.lock().take();
            let page = KeptScan::read_page(&mut scan, view, part, self.timestamp(), rows)?;
            *self.pinned.scan.lock() = scan;
            Ok(page)
        })?;
        if let Some(syncs) = &self.syncs {
            let (start, end) = match &page.stopped_at {
                Some(stopped_at) if part.reverse => (stopped_at, &part.end),
                Some(stopped_at) => (&part.start, stopped_at),
                None => (&part.start, &part.end),
            };
            syncs.wait_for_range(self.timestamp(), start, end)?;
        }
        Ok(page)
    }

    /// Gives up the cursors that are kept for the next page: they would keep whole files on disk.
    pub(crate) fn drop_scan(&self) {
        drop(self.pinned.scan.lock().take());
    }

    /// The time of the snapshot, which goes on between commits.
    pub(crate) fn present(&self) -> Timestamp {
        self.pinned.present
    }

    pub(crate) fn is_of(&self, readers: &Arc<Readers>) -> bool {
        self.pinned.reader.is_of(readers)
    }

    /// Reads in its view, which stays meanwhile.
    ///
    /// # Errors
    /// [`Error::SnapshotEnded`], and those of `read`.
    pub(crate) fn with_view<T>(&self, read: impl FnOnce(&Arc<E::View>) -> Result<T>) -> Result<T> {
        self.pinned.view.read().as_ref().map_or(Err(Error::SnapshotEnded), read)
    }
}

impl<E: Engine> Held for Pinned<E> {
    fn end(&self) {
        // In this order: a commit asks for the view under the lock of the committer, and the safe point needs that lock
        // to rise. So it does not rise above what a commit in progress rests on.
        let mut view = self.view.write();
        drop((view.take(), self.scan.lock().take()));
        drop(view);
        self.reader.leave();
    }
}

/// The values that `get` finds, in key order.
pub(crate) fn present<K: AsRef<[u8]>>(
    keys: impl IntoIterator<Item = K>,
    get: impl Fn(&[u8]) -> Result<Option<Bytes>>,
) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut values = BTreeMap::new();
    for key in keys {
        if let Some(value) = get(key.as_ref())? {
            values.insert(Bytes::copy_from_slice(key.as_ref()), value);
        }
    }
    Ok(values)
}

/// The value of `key` in `view`, which shows `at` whole.
pub(crate) fn read_value(view: &impl ReadView, key: Key, at: Timestamp) -> Result<Option<Bytes>> {
    Ok(Get { key, read: read_point(at) }.execute(view)??.map(|found| found.value))
}

/// Reads as of `at`. There are no locks, so nobody looks for them.
pub(crate) fn read_point(at: Timestamp) -> ReadPoint {
    ReadPoint { isolation: Isolation::ReadCommitted, ..ReadPoint::snapshot(at) }
}

/// A point in the past: a timestamp or a wall-clock time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub(crate) Timestamp);

impl From<Timestamp> for Moment {
    fn from(timestamp: Timestamp) -> Self {
        Self(timestamp)
    }
}

impl From<SystemTime> for Moment {
    /// All that was committed within the time's millisecond belongs to it.
    fn from(time: SystemTime) -> Self {
        let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let ms = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
        Self(Timestamp::compose(ms, Timestamp::LOGICAL_MAX))
    }
}

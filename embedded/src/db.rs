//! [`Db`]: a handle on an open store.
//! The last one that is dropped ends the thread in the background, and brings everything to disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use nokv_engine::{Engine, MemoryEngine, RocksEngine};
use nokv_percolator::Timestamp;

use crate::builder::Options;
use crate::commit::Write;
use crate::keeper::Keeper;
use crate::limits::{check_value, checked_key};
use crate::snapshot::Moment;
use crate::store::Store;
use crate::{Builder, Error, InvalidInput, Result, Snapshot, Stats, Transaction};

/// An open store. Clones share it, and may be used from any thread.
#[derive(Clone, Debug)]
pub struct Db<E: Engine = RocksEngine> {
    owner: Arc<Owner<E>>,
}

#[derive(Debug)]
struct Owner<E: Engine> {
    store: Arc<Store<E>>,
    keeper: Keeper,
}

impl Db {
    /// Opens the store in a directory, which is created if it does not exist.
    ///
    /// # Errors
    /// As [`Builder::open`].
    pub fn open(path: impl Into<PathBuf>) -> Result<Self> {
        Self::builder(path).open()
    }

    /// Opens the store in a directory read-only: see [`Builder::open_read_only`].
    ///
    /// # Errors
    /// As [`Builder::open_read_only`].
    pub fn open_read_only(path: impl Into<PathBuf>) -> Result<Self> {
        Self::builder(path).open_read_only()
    }

    /// Creates a checkpoint: a copy of the current store in a new directory, which can be opened like this one. On the
    /// same file system tables are hard-linked, so it is almost instant and initially uses almost no space.
    ///
    /// # Errors
    /// [`Error::Open`] if the destination already exists; [`Error::ReadOnly`], because the copy would lack data that is
    /// only in the log; [`Error::Disk`]. This store remains usable.
    pub fn checkpoint(&self, directory: impl AsRef<Path>) -> Result<()> {
        self.store().check_process()?;
        if self.store().committer.lock().refusal == Some(Error::ReadOnly) {
            return Err(Error::ReadOnly);
        }
        Ok(self.store().engine.checkpoint(directory)?)
    }

    /// Reads all records, old versions included, and verifies their checksums. Opening reads no tables, so damage in
    /// one otherwise shows only when it is read. Takes as long as reading the directory.
    ///
    /// # Errors
    /// [`Error::Corrupt`] with the name of the first damaged file; [`Error::Disk`].
    pub fn verify(&self) -> Result<()> {
        Ok(self.store().engine.verify()?)
    }

    /// Returns a builder for opening the store in a directory with options.
    pub fn builder(path: impl Into<PathBuf>) -> Builder {
        Builder::new(path.into())
    }
}

impl Db<MemoryEngine> {
    /// An empty in-memory store, for tests. Code that must work with both kinds takes a `&Db<E>` with `E: Engine`.
    ///
    /// # Errors
    /// If the system cannot start a thread.
    pub fn in_memory() -> Result<Self> {
        Self::over(MemoryEngine::new())
    }
}

impl<E: Engine> Db<E> {
    /// Opens the store in an existing engine. For tests that inject engine failures or lose unsynced data.
    ///
    /// # Errors
    /// As [`Builder::open`].
    #[doc(hidden)]
    pub fn over(engine: E) -> Result<Self> {
        Builder::new(PathBuf::new()).over(engine)
    }

    pub(crate) fn on_engine(engine: E, options: Options) -> Result<Self> {
        let store = Arc::new(Store::open(engine, options)?);
        store.forget_load()?;
        let keeper = Keeper::start(&store)?;
        Ok(Self { owner: Arc::new(Owner { store, keeper }) })
    }

    /// The same, but nothing happens there by itself.
    #[cfg(test)]
    pub(crate) fn unkept(engine: E) -> Result<Self> {
        Self::unkept_with(engine, Options::default())
    }

    #[cfg(test)]
    pub(crate) fn unkept_with(engine: E, options: Options) -> Result<Self> {
        let store = Arc::new(Store::open(engine, options)?);
        Ok(Self { owner: Arc::new(Owner { store, keeper: Keeper::default() }) })
    }

    /// The same, but nothing is ever written.
    pub(crate) fn reading(engine: E, options: Options) -> Result<Self> {
        let store = Arc::new(Store::open(engine, options)?);
        store.committer.lock().refusal = Some(Error::ReadOnly);
        Ok(Self { owner: Arc::new(Owner { store, keeper: Keeper::default() }) })
    }

    pub(crate) fn store(&self) -> &Store<E> {
        &self.owner.store
    }

    /// The newest committed value of `key`. If a commit of the key is being synced, waits until it is on disk.
    ///
    /// # Errors
    /// [`Error::InvalidInput`]; damaged data; [`Error::Disk`] if that sync has failed.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let key = checked_key(key.as_ref())?;
        self.store().get(key).map(|(value, _)| value)
    }

    /// Sets `key` to `value`, in its own transaction, which never conflicts, and returns the commit timestamp.
    ///
    /// # Errors
    /// [`Error::InvalidInput`], [`Error::Busy`], [`Error::HotKey`], [`Error::Disk`], [`Error::Closed`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Timestamp> {
        let (key, value) = (key.as_ref(), value.into());
        check_value(key, &value)?;
        self.write(key, Write::Put(value))
    }

    /// Deletes `key`, if it exists, in its own transaction, which never conflicts.
    ///
    /// # Errors
    /// As [`Db::put`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.write(key.as_ref(), Write::Delete)
    }

    fn write(&self, key: &[u8], write: Write) -> Result<Timestamp> {
        let writes = BTreeMap::from([(checked_key(key)?, write)]);
        self.store().commit(None, writes, self.store().options.durability)
    }

    /// Begins a transaction that reads the current snapshot. [`Db::update`] also retries on conflicts.
    pub fn begin(&self) -> Transaction<E> {
        Transaction::new(self.clone(), self.store().transaction_snapshot())
    }

    /// Takes a snapshot of the current store.
    pub fn snapshot(&self) -> Snapshot<E> {
        self.store().snapshot()
    }

    /// The store as it was at a time (`SystemTime`), or at the timestamp of a commit or snapshot. Times are compared
    /// with the store's clock, which never goes back: after a crash it may be three seconds ahead of the system's.
    ///
    /// # Errors
    /// [`Error::SnapshotTooOld`]: [`Builder::history`] says how much is kept. [`InvalidInput::InFuture`].
    pub fn snapshot_at(&self, moment: impl Into<Moment>) -> Result<Snapshot<E>> {
        let (store, Moment(wanted)) = (self.store(), moment.into());
        let published = store.published();
        if wanted > published {
            let now_ms = store.committer.lock().times.allocator.present_ms(store.clock.now());
            if wanted.physical_ms() > now_ms.max(published.physical_ms()) {
                return Err(InvalidInput::InFuture { timestamp: wanted }.into());
            }
        }
        let at = wanted.min(published);
        let reader = store.readers.enter(|| at);
        let reader = reader.map_err(|oldest| Error::SnapshotTooOld { timestamp: at, oldest })?;
        Ok(Snapshot::new(store, reader, wanted))
    }

    /// Returns once everything committed before this call is on disk. Needed only with
    /// [`Durability::Buffered`](crate::Durability::Buffered): other commits are durable when they return.
    ///
    /// # Errors
    /// [`Error::Disk`].
    pub fn persist(&self) -> Result<()> {
        let store = self.store();
        store.check_process()?;
        store.syncs.sync_all(&store.engine)
    }

    /// Timestamp of the last commit.
    pub fn timestamp(&self) -> Timestamp {
        self.store().published()
    }

    /// Statistics of the store.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub fn stats(&self) -> Result<Stats> {
        self.store().stats()
    }

    /// Removes old versions that are not visible to any reader. This also happens incrementally in the background.
    ///
    /// # Errors
    /// [`Error::Disk`]; damaged data.
    pub fn collect_garbage(&self) -> Result<()> {
        self.store().collect_all()
    }

    /// Ends the background thread, for tests that count what a sweep or a read finds.
    #[doc(hidden)]
    pub fn stop_background_work(&self) {
        self.owner.keeper.stop();
    }

    /// Stops writes on every clone and syncs everything to disk. Dropping the last handle does the same, but cannot
    /// report an error. The directory is unlocked once the last handle, transaction and snapshot is dropped.
    ///
    /// # Errors
    /// [`Error::Disk`]: the last commits with [`Durability::Buffered`](crate::Durability::Buffered) may be lost.
    pub fn close(self) -> Result<()> {
        self.owner.close()
    }
}

impl<E: Engine> Owner<E> {
    fn close(&self) -> Result<()> {
        self.store.check_process()?;
        self.keeper.stop();
        self.store.close()
    }
}

impl<E: Engine> Drop for Owner<E> {
    fn drop(&mut self) {
        // Whoever wants to know of another error has called `close`.
        if self.close() == Err(Error::Forked) {
            // Dropping these would write to the parent's files, and join threads that this process does not have.
            std::mem::forget((Arc::clone(&self.store), std::mem::take(&mut self.keeper)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A real fork would also copy the file locks of concurrent tests, so this test changes the recorded id instead.
    #[test]
    fn a_forked_child_writes_nothing_and_leaves_the_engine_open() {
        let engine = MemoryEngine::new();
        let options = Options { durability: crate::Durability::Buffered, ..Options::default() };
        let mut db = Db::unkept_with(engine.clone(), options).unwrap();
        db.put("before", "1").unwrap();
        Arc::get_mut(&mut Arc::get_mut(&mut db.owner).unwrap().store).unwrap().process_id += 1;
        let (store, unsynced) = (Arc::downgrade(&db.owner.store), engine.unsynced_batches());
        assert!(unsynced > 0);

        assert_eq!(db.put("after", "1"), Err(Error::Forked));
        assert_eq!(db.update(|txn| txn.delete("before")), Err(Error::Forked));
        assert_eq!(db.persist(), Err(Error::Forked));
        assert_eq!(db.collect_garbage(), Err(Error::Forked));
        assert_eq!(db.sweep_spaces(), Err(Error::Forked));
        assert_eq!(db.close(), Err(Error::Forked));
        assert_eq!(engine.unsynced_batches(), unsynced);
        assert!(store.upgrade().is_some(), "the engine must not be dropped");
    }

    #[test]
    fn a_forked_child_cannot_persist_even_without_unsynced_commits() {
        let mut db = Db::unkept(MemoryEngine::new()).unwrap();
        Arc::get_mut(&mut Arc::get_mut(&mut db.owner).unwrap().store).unwrap().process_id += 1;
        assert_eq!(db.persist(), Err(Error::Forked));
    }
}

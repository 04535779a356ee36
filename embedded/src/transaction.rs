//! A transaction: reads at one snapshot, and writes that are kept here until the commit.
//! So dropping it, or rolling it back, costs nothing.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use bytes::Bytes;
use nokv_engine::{Engine, RocksEngine};
use nokv_percolator::{Key, OwnWrites, OwnWritesView, Timestamp};

use crate::commit::Write;
use crate::limits::{check_value, checked_key};
use crate::savepoint::History;
use crate::snapshot::present;
use crate::{Db, Durability, Error, InvalidInput, Range, Result, Snapshot};

/// A transaction under snapshot isolation. It reads what was committed before it began, and its own writes. It commits
/// only if no other transaction has since committed a key that it writes or locks.
///
/// Two transactions that each read what the other writes may both commit (write skew). To prevent that, read the keys
/// that a decision depends on with [`Transaction::get_for_update`], or open the store with
/// [`Isolation::Serializable`](crate::Isolation).
#[derive(Debug)]
pub struct Transaction<E: Engine = RocksEngine> {
    db: Db<E>,
    pub(crate) snapshot: Snapshot<E>,
    /// By their encoded keys.
    pub(crate) writes: OwnWrites,
    /// Sum of the lengths of all keys and values written, as a cluster counts them.
    pub(crate) bytes: usize,
    pub(crate) history: History,
}

impl<E: Engine> Transaction<E> {
    pub(crate) fn new(db: Db<E>, snapshot: Snapshot<E>) -> Self {
        Self { db, snapshot, writes: OwnWrites::default(), bytes: 0, history: History::default() }
    }

    /// The timestamp of the snapshot that it reads.
    pub fn start_ts(&self) -> Timestamp {
        self.snapshot.timestamp()
    }

    /// True if there is nothing to commit.
    pub fn is_read_only(&self) -> bool {
        self.writes.is_empty()
    }

    /// The value of `key`: its own write if there is one, else the snapshot's.
    ///
    /// # Errors
    /// [`Error::InvalidInput`]; damaged data.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.get_encoded(checked_key(key.as_ref())?)
    }

    pub(crate) fn get_encoded(&self, key: Key) -> Result<Option<Bytes>> {
        match self.writes.get(key.as_encoded()) {
            Some(Write::Put(value)) => Ok(Some(value.clone())),
            Some(Write::Delete) => Ok(None),
            Some(Write::Lock) | None => self.snapshot.get_encoded(key),
        }
    }

    /// The values of `keys`, own writes included; missing keys are omitted.
    ///
    /// # Errors
    /// As [`Transaction::get`].
    pub fn batch_get<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Result<BTreeMap<Bytes, Bytes>> {
        present(keys, |key| self.get(key))
    }

    /// [`Transaction::get`] and [`Transaction::lock_key`].
    ///
    /// # Errors
    /// As those.
    pub fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.lock_key(key.as_ref())?;
        self.get(key)
    }

    /// The pairs whose keys lie within `bounds`, own writes included, in key order, from either end. What is written
    /// afterwards is not in it.
    pub fn range<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> Range<E> {
        self.snapshot.range(bounds).over(self.own_writes())
    }

    /// The pairs whose keys begin with `prefix`, as [`Transaction::range`].
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Range<E> {
        self.snapshot.prefix(prefix).over(self.own_writes())
    }

    /// All pairs, as [`Transaction::range`].
    pub fn iter(&self) -> Range<E> {
        self.snapshot.iter().over(self.own_writes())
    }

    /// Sets `key` to `value` at commit.
    ///
    /// # Errors
    /// [`Error::InvalidInput`] if a limit is exceeded; the transaction is unchanged.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        let (key, value) = (key.as_ref(), value.into());
        check_value(key, &value)?;
        self.write(key, Write::Put(value))
    }

    /// Like [`Transaction::put`], for a key that must not exist.
    ///
    /// # Errors
    /// [`Error::AlreadyExists`], and as [`Transaction::put`]; the transaction is unchanged. If another transaction
    /// inserts the key concurrently, the commit fails with [`Error::Conflict`].
    pub fn insert(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        let key = key.as_ref();
        if self.get(key)?.is_some() {
            return Err(Error::AlreadyExists { key: Bytes::copy_from_slice(key) });
        }
        self.put(key, value)
    }

    /// Removes `key` at commit.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.write(key.as_ref(), Write::Delete)
    }

    /// Makes the commit fail if another transaction commits `key` between this one's start and commit. Writing the key
    /// has the same effect; such a write is kept.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn lock_key(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        if self.writes.contains_key(checked_key(key.as_ref())?.as_encoded()) {
            return Ok(());
        }
        self.write(key.as_ref(), Write::Lock)
    }

    /// Commits all writes at once and returns the commit timestamp. Without writes it returns the timestamp of its
    /// reads; with [`Durability::Sync`], once all earlier commits are on disk.
    ///
    /// # Errors
    /// [`Error::Conflict`]: nothing was written, retry the transaction. [`Error::Disk`]: the outcome is unknown, reopen
    /// the store and read to find out.
    pub fn commit(self) -> Result<Timestamp> {
        let durability = self.db.store().options.durability;
        self.commit_with(durability)
    }

    /// Like [`Transaction::commit`], with the given durability.
    ///
    /// # Errors
    /// As [`Transaction::commit`].
    pub fn commit_with(self, durability: Durability) -> Result<Timestamp> {
        if self.writes.is_empty() {
            // Commits are visible before they are synced, and the caller may act on what it has read.
            if durability == Durability::Sync {
                self.db.persist()?;
            }
            return Ok(self.start_ts());
        }
        let writes = self.writes.into_sorted().into_iter().map(|(key, write)| (Key::from_encoded(key), write));
        // The snapshot holds the safe point back until the end: a deletion that was collected would hide a conflict.
        self.db.store().commit(Some(&self.snapshot), writes, durability)
    }

    /// Rolls the transaction back. Equivalent to dropping it.
    pub fn rollback(self) {}

    fn write(&mut self, user_key: &[u8], write: Write) -> Result<()> {
        self.buffer(user_key, checked_key(user_key)?, write)
    }

    /// As `write`, for the keys that are NoKV's own.
    pub(crate) fn write_reserved(&mut self, user_key: &[u8], write: Write) -> Result<()> {
        self.buffer(user_key, Key::encode(user_key), write)
    }

    fn buffer(&mut self, user_key: &[u8], key: Key, write: Write) -> Result<()> {
        let added = user_key.len() + if let Write::Put(value) = &write { value.len() } else { 0 };
        let old = self.writes.get(key.as_encoded());
        let keys = self.writes.len() + usize::from(old.is_none());
        let replaced = old.map_or(0, |old| user_key.len() + if let Write::Put(value) = old { value.len() } else { 0 });
        let bytes = self.bytes + added - replaced;
        let options = &self.db.store().options;
        let (keys_max, bytes_max) = (options.transaction_keys_max, options.transaction_bytes_max);
        if keys > keys_max || bytes > bytes_max {
            return Err(InvalidInput::TransactionTooLarge { keys, bytes, keys_max, bytes_max }.into());
        }
        self.bytes = bytes;
        let before = self.writes.insert(key.clone().into_encoded(), write);
        self.history.note(&key, before);
        Ok(())
    }

    /// Its writes so far, for a range; `None` if there are none.
    pub(crate) fn own_writes(&self) -> Option<OwnWritesView> {
        (!self.writes.is_empty()).then(|| self.writes.view())
    }
}

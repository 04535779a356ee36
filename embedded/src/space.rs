//! A space: a part of the store with a name and keys of its own, whose entries may have a time to live.
//! Here: opening, listing and dropping them, and single operations. `space_views.rs` has them in snapshots and
//! transactions.

use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use nokv_engine::{Engine, RocksEngine};
use nokv_percolator::{Key, Timestamp};
use nokv_spaces::{
    AccountId, Directory, Dropped, HEAD_BYTES_MAX, IdSearch, Layout, Sharding, SpaceId, SpaceOptions, Value, end_of,
};

use crate::commit::Write;
use crate::space_views::{SpaceRange, SpaceSnapshot};
use crate::{Db, Error, InvalidInput, KEY_BYTES_MAX, Result, Snapshot, VALUE_BYTES_MAX};

/// An entry's value and its remaining time to live; `None` if it does not expire.
pub type WithTtl = (Bytes, Option<Duration>);

/// A named part of a store; see [`Db::space`]. Clones share it, and may be used from any thread. It keeps the store
/// open, as the [`Db`] does.
#[derive(Clone, Debug)]
pub struct Space<E: Engine = RocksEngine> {
    db: Db<E>,
    name: Arc<str>,
    pub(crate) layout: Arc<Layout>,
}

impl<E: Engine> Db<E> {
    /// Opens the space with this name, creating it if it does not exist. Its keys are isolated from plain keys and from
    /// other spaces, and do not appear in plain ranges and exports. A sharded space is opened with its sharding; if
    /// that is a function of a program, only ranges work without [`Db::sharded_space`].
    ///
    /// ```
    /// # fn main() -> nokv_embedded::Result<()> {
    /// # let db = nokv_embedded::Db::in_memory()?;
    /// use std::time::Duration;
    ///
    /// let sessions = db.space("sessions")?;
    /// sessions.put_with_ttl("token", "alice", Duration::from_secs(3600))?;
    /// assert_eq!(sessions.get("token")?.unwrap(), "alice");
    ///
    /// // Together with plain keys, or those of other spaces.
    /// db.update(|txn| {
    ///     txn.put("last login/alice", "today")?;
    ///     txn.space(&sessions).delete("token")
    /// })?;
    /// assert_eq!(sessions.get("token")?, None);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`InvalidInput::SpaceName`]; those of [`Db::update`] if the space has to be created.
    pub fn space(&self, name: impl AsRef<str>) -> Result<Space<E>> {
        self.open_space(name.as_ref(), None)
    }

    /// Opens the sharded space with this name, creating it if it does not exist. Sharding gains nothing within one
    /// store, and scans have to merge the shards: use it for data that will be served by a cluster.
    ///
    /// ```
    /// # fn main() -> nokv_embedded::Result<()> {
    /// # let db = nokv_embedded::Db::in_memory()?;
    /// let orders = db.sharded_space("orders", nokv_embedded::Sharding::hash())?;
    /// orders.put("000002", "1 pear")?;
    /// orders.put("000001", "2 apples")?;
    /// assert_eq!(orders.iter().keys().collect::<Result<Vec<_>, _>>()?, ["000001", "000002"]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`InvalidInput::Sharding`] if `sharding` is invalid, or the space exists with another sharding or none;
    /// otherwise as [`Db::space`].
    pub fn sharded_space(&self, name: impl AsRef<str>, sharding: Sharding) -> Result<Space<E>> {
        sharding.check().map_err(InvalidInput::Sharding)?;
        self.open_space(name.as_ref(), Some(sharding))
    }

    fn open_space(&self, name: &str, wanted: Option<Sharding>) -> Result<Space<E>> {
        let key = key_of_name(name)?;
        let record = self.snapshot().get_encoded(Key::encode(&key))?;
        let record = record.map_or_else(|| self.create_space(name, &key, wanted.clone()), Ok)?;
        let (space, stored) = decode(name, &record)?;
        if let Some(wanted) = &wanted {
            wanted.check_same(stored.as_ref()).map_err(InvalidInput::Sharding)?;
        }
        // Only the caller's has the function.
        let layout = Arc::new(Layout { space, sharding: wanted.or(stored) });
        self.store().spaces.note_layout(&layout);
        Ok(Space { db: self.clone(), name: name.into(), layout })
    }

    /// The record of the space, which another thread may have created first.
    fn create_space(&self, name: &str, key: &Bytes, sharding: Option<Sharding>) -> Result<Bytes> {
        let options = SpaceOptions { sharding, ..SpaceOptions::default() };
        let has_checked_ids = &self.store().spaces.has_checked_ids;
        let may_be_stale = !has_checked_ids.load(Ordering::Acquire);
        let created = self.update(|txn| {
            if let Some(record) = txn.get_encoded(Key::encode(key))? {
                return Ok(record);
            }
            let last_key = Directory::last_id_key(AccountId::NONE);
            let last = txn.get_encoded(Key::encode(&last_key))?;
            let (id, last) = self.unused_id(name, last.as_ref(), may_be_stale)?;
            let record = Directory::record_of(id, &options);
            txn.write_reserved(&last_key, Write::Put(last))?;
            txn.write_reserved(key, Write::Put(record.clone()))?;
            Ok(record)
        });
        created.inspect(|_| has_checked_ids.store(true, Ordering::Release))
    }

    /// A new id and its counter. A salvage may have lost the counter, or brought an older one back.
    fn unused_id(&self, name: &str, counter: Option<&Bytes>, may_be_stale: bool) -> Result<(SpaceId, Bytes)> {
        let mut search = named(name, IdSearch::after(counter))?;
        let pairs = |range| crate::Range::of_space(self.snapshot(), range);
        if may_be_stale {
            for pair in IdSearch::records(AccountId::NONE).into_iter().flat_map(pairs) {
                let (key, record) = pair?;
                search.pass_record(&key, &record);
            }
        }
        loop {
            let (id, counter) = named(name, search.candidate())?;
            if pairs(nokv_spaces::Space::new(id).prefix_range(&[])).next().transpose()?.is_none() {
                return Ok((id, counter));
            }
        }
    }

    /// The names of all spaces, in order.
    ///
    /// # Errors
    /// Damaged data.
    pub fn spaces(&self) -> Result<Vec<String>> {
        let records = crate::Range::of_space(self.snapshot(), Directory::SPACES.names());
        let name = |pair: Result<(Bytes, Bytes)>| {
            let (key, record) = pair?;
            Ok(named("", Directory::SPACES.named(&key, &record))?.name)
        };
        records.map(name).collect()
    }

    /// Drops a space and all its entries, and returns whether it existed. Its data is deleted in the background, or
    /// immediately by [`Db::sweep_spaces`]. Remaining handles get [`Error::SpaceDropped`]; the name can be reused
    /// immediately.
    ///
    /// # Errors
    /// As [`Db::space`].
    pub fn drop_space(&self, name: impl AsRef<str>) -> Result<bool> {
        let name = name.as_ref();
        let key = key_of_name(name)?;
        let dropped = self.update(|txn| {
            let Some(record) = txn.get_encoded(Key::encode(&key))? else { return Ok(None) };
            let (space, _) = decode(name, &record)?;
            self.store().spaces.note_name(space, name);
            let dropped = Dropped { space, dropped_at_ms: self.store().present().physical_ms() };
            txn.write_reserved(&key, Write::Delete)?;
            txn.write_reserved(&dropped.key(), Write::Put(dropped.record()))?;
            Ok(Some(space))
        })?;
        if let Some(space) = dropped {
            // Whoever reads what was published before this, or the same, does not see it any more.
            self.store().spaces.note_dropped(space, self.timestamp());
        }
        Ok(dropped.is_some())
    }
}

impl<E: Engine> Space<E> {
    /// Maximum key length in bytes: the store's limit, less the eight bytes of the space's prefix. In a sharded space
    /// it is two bytes less.
    pub const KEY_BYTES_MAX: usize = KEY_BYTES_MAX - nokv_spaces::Space::PREFIX_BYTES;
    /// Maximum value size in bytes: the store's limit, less ten bytes for the header with the expiry time.
    pub const VALUE_BYTES_MAX: usize = VALUE_BYTES_MAX - HEAD_BYTES_MAX;

    /// The name of the space.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The sharding that the space was created with; `None` if it is not sharded.
    pub fn sharding(&self) -> Option<&Sharding> {
        self.layout.sharding.as_ref()
    }

    /// The newest committed value of `key`, unless it has expired.
    ///
    /// # Errors
    /// [`Error::InvalidInput`], [`Error::SpaceDropped`]; damaged data.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.get_with_ttl(key)?.map(|(value, _)| value))
    }

    /// Like [`Space::get`], with the remaining time to live; `None` if the entry does not expire.
    ///
    /// # Errors
    /// As [`Space::get`].
    pub fn get_with_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<WithTtl>> {
        let key = key.as_ref();
        let whole_key = self.checked_key(key)?;
        let store = self.db.store();
        // Before the read: by a later time, an entry that was renewed in between would seem to have expired.
        let now = store.present();
        let (bytes, at) = store.get(Key::encode(&whole_key))?;
        self.check(at)?;
        let Some(bytes) = bytes else { return Ok(None) };
        read(key, &bytes, store.spaces.judge(now))
    }

    /// Sets `key` to `value` in its own transaction, which never conflicts, and returns the commit timestamp. Clears
    /// any previous time to live.
    ///
    /// # Errors
    /// [`Error::InvalidInput`], [`Error::SpaceDropped`], and as [`Db::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Timestamp> {
        self.write(key.as_ref(), self.new_value(key.as_ref(), value.into(), None)?)
    }

    /// Like [`Space::put`], for an entry that expires after `ttl`. An expired entry is invisible, but uses disk space
    /// until it is swept.
    ///
    /// After any number of crashes it may expire up to three seconds early. If the system clock is set back, time
    /// passes an eighth slower until the clock catches up with the store's timestamps.
    ///
    /// # Errors
    /// [`InvalidInput::Ttl`] if `ttl` is zero or exceeds the timestamp range; otherwise as [`Space::put`].
    pub fn put_with_ttl(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> Result<Timestamp> {
        self.write(key.as_ref(), self.new_value(key.as_ref(), value.into(), Some(ttl))?)
    }

    /// Deletes `key`, if it exists, in its own transaction, which never conflicts.
    ///
    /// # Errors
    /// As [`Space::put`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.write(key.as_ref(), Write::Delete)
    }

    /// The entries whose keys lie within `bounds`, as of now, in key order, from either end.
    pub fn range<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> SpaceRange<E> {
        self.snapshot().range(bounds)
    }

    /// The entries whose keys begin with `prefix`, as of now.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> SpaceRange<E> {
        self.snapshot().prefix(prefix)
    }

    /// All entries, as of now.
    pub fn iter(&self) -> SpaceRange<E> {
        self.snapshot().iter()
    }

    /// Takes a snapshot of the space. Use [`Snapshot::space`](crate::Snapshot::space) to read several spaces from one
    /// snapshot.
    pub fn snapshot(&self) -> SpaceSnapshot<E> {
        self.db.snapshot().space(self)
    }

    fn write(&self, key: &[u8], write: Write) -> Result<Timestamp> {
        let key = Key::encode(&self.checked_key(key)?);
        let store = self.db.store();
        self.check(Timestamp::MAX)?;
        store.commit(None, [(key, write)], store.options.durability)
    }

    /// What a value becomes that is put now.
    pub(crate) fn new_value(&self, key: &[u8], value: Bytes, ttl: Option<Duration>) -> Result<Write> {
        if value.len() > Self::VALUE_BYTES_MAX {
            let (key, bytes_max) = (Bytes::copy_from_slice(key), Self::VALUE_BYTES_MAX);
            return Err(InvalidInput::ValueTooLarge { key, bytes: value.len(), bytes_max }.into());
        }
        let store = self.db.store();
        let ends_at_ms = ttl.map(|ttl| end_of(ttl, store.present())).transpose().map_err(InvalidInput::Ttl)?;
        Ok(Write::Put(Value::bytes(value, ends_at_ms).encode()))
    }

    /// The key in the key space, if it may be used.
    pub(crate) fn checked_key(&self, key: &[u8]) -> Result<Bytes> {
        if key.is_empty() {
            return Err(InvalidInput::EmptyKey.into());
        }
        let bytes_max = KEY_BYTES_MAX - self.layout.prefix_bytes();
        if key.len() > bytes_max {
            return Err(InvalidInput::KeyTooLong { bytes: key.len(), bytes_max }.into());
        }
        Ok(self.layout.key(key).map_err(InvalidInput::Sharding)?)
    }

    /// Refuses whoever reads or writes at `at` if the space had been dropped by then.
    pub(crate) fn check(&self, at: Timestamp) -> Result<()> {
        if self.db.store().spaces.was_dropped(self.layout.space, at) {
            return Err(Error::SpaceDropped { name: self.name.to_string() });
        }
        Ok(())
    }

    /// True if it is known that none of the entries at `read_at` has expired by `now`.
    pub(crate) fn are_all_live(&self, read_at: Timestamp, now: Timestamp) -> bool {
        self.db.store().spaces.expiries.are_all_live(self.layout.space, read_at, now)
    }

    /// The time by which its entries are judged in a snapshot. A serializable transaction then depends on the space.
    pub(crate) fn judged_at(&self, snapshot: &Snapshot<E>) -> Result<Timestamp> {
        let store = self.db.store();
        if !snapshot.is_of(&store.readers) {
            return Err(InvalidInput::OtherStore.into());
        }
        self.check(snapshot.timestamp())?;
        if let Some(reads) = snapshot.reads() {
            reads.note_space(self.layout.space);
        }
        Ok(store.spaces.judge(snapshot.present()))
    }
}

/// The value of an entry for whoever reads at `at`, and the time that it has left then.
pub(crate) fn read(key: &[u8], bytes: &Bytes, at: Timestamp) -> Result<Option<WithTtl>> {
    Value::read(bytes, at).map_err(|damage| Error::DamagedEntry { key: Bytes::copy_from_slice(key), damage })
}

fn key_of_name(name: &str) -> Result<Bytes> {
    let bytes_max = KEY_BYTES_MAX - Directory::SPACES.overhead_bytes();
    if name.is_empty() || name.len() > bytes_max {
        return Err(InvalidInput::SpaceName { bytes: name.len(), bytes_max }.into());
    }
    Ok(Directory::SPACES.key(name))
}

/// The space of a directory record, and its sharding.
fn decode(name: &str, record: &Bytes) -> Result<(nokv_spaces::Space, Option<Sharding>)> {
    let (space, options) = named(name, Directory::SPACES.space_with_options(record))?;
    Ok((space, named(name, options.without_two_way().and_then(SpaceOptions::without_indexes))?.sharding))
}

/// What the directory says about a space.
fn named<T>(name: &str, record: nokv_spaces::Result<T>) -> Result<T> {
    record.map_err(|damage| Error::DamagedEntry { key: Bytes::copy_from_slice(name.as_bytes()), damage })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_space_is_empty_and_its_own_after_the_counter_was_lost() {
        let folder = tempfile::tempdir().unwrap();
        let db = Db::open(folder.path()).unwrap();
        db.space("empty").unwrap();
        db.space("salaries").unwrap().put("ann", "9000").unwrap();
        for lost in [Directory::last_id_key(AccountId::NONE), Directory::SPACES.key("salaries")] {
            db.update(|txn| txn.write_reserved(&lost, Write::Delete)).unwrap();
        }
        drop(db);
        let db = Db::open(folder.path()).unwrap();
        db.space("scratch").unwrap().put("own", "1").unwrap();
        assert_eq!(["scratch", "empty"].map(|name| db.space(name).unwrap().iter().count()), [1, 0]);
    }
}

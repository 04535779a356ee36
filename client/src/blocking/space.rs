//! Spaces whose methods block, in a client, a snapshot and a transaction.
//! Entries and times to live are as in [`crate::Space`].

use std::ops::RangeBounds;
use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::Timestamp;

use super::{Client, Snapshot, Transaction};
use crate::error::Result;
use crate::read::scan::Pair;
use crate::space::WithTtl;
use crate::{KeyLocation, Sharding};

/// See [`crate::Space`].
#[derive(Clone, Debug)]
pub struct Space {
    space: crate::Space,
    client: Client,
}

impl Client {
    /// See [`crate::Client::space`].
    ///
    /// # Errors
    /// As [`crate::Client::space`].
    pub fn space(&self, name: impl AsRef<str>) -> Result<Space> {
        Ok(Space { space: self.block_on(self.client().space(name))?, client: self.clone() })
    }

    /// See [`crate::Client::sharded_space`].
    ///
    /// # Errors
    /// As [`crate::Client::sharded_space`].
    pub fn sharded_space(&self, name: impl AsRef<str>, sharding: Sharding) -> Result<Space> {
        Ok(Space { space: self.block_on(self.client().sharded_space(name, sharding))?, client: self.clone() })
    }

    /// See [`crate::Client::existing_space`].
    ///
    /// # Errors
    /// As [`crate::Client::existing_space`].
    pub fn existing_space(&self, name: impl AsRef<str>) -> Result<Option<Space>> {
        let space = self.block_on(self.client().existing_space(name))?;
        Ok(space.map(|space| Space { space, client: self.clone() }))
    }

    /// See [`crate::Client::locate`].
    ///
    /// # Errors
    /// As [`crate::Client::locate`].
    pub fn locate(&self, key: impl AsRef<[u8]>) -> Result<KeyLocation> {
        self.block_on(self.client().locate(key))
    }

    /// See [`crate::Client::spaces`].
    ///
    /// # Errors
    /// As [`crate::Client::spaces`].
    pub fn spaces(&self) -> Result<Vec<String>> {
        self.block_on(self.client().spaces())
    }

    /// See [`crate::Client::drop_space`].
    ///
    /// # Errors
    /// As [`crate::Client::drop_space`].
    pub fn drop_space(&self, name: impl AsRef<str>) -> Result<bool> {
        self.block_on(self.client().drop_space(name))
    }

    /// See [`crate::Client::sweep_spaces`].
    ///
    /// # Errors
    /// As [`crate::Client::sweep_spaces`].
    pub fn sweep_spaces(&self) -> Result<u64> {
        self.block_on(self.client().sweep_spaces())
    }
}

impl Space {
    /// The name of the space.
    pub fn name(&self) -> &str {
        self.space.name()
    }

    /// See [`crate::Space::sharding`].
    pub fn sharding(&self) -> Option<&Sharding> {
        self.space.sharding()
    }

    /// See [`crate::Space::locate`].
    ///
    /// # Errors
    /// As [`crate::Space::locate`].
    pub fn locate(&self, key: impl AsRef<[u8]>) -> Result<KeyLocation> {
        self.client.block_on(self.space.locate(key))
    }

    /// See [`crate::Space::get`].
    ///
    /// # Errors
    /// As [`crate::Space::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.client.block_on(self.space.get(key))
    }

    /// See [`crate::Space::get_with_ttl`].
    ///
    /// # Errors
    /// As [`crate::Space::get_with_ttl`].
    pub fn get_with_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<WithTtl>> {
        self.client.block_on(self.space.get_with_ttl(key))
    }

    /// See [`crate::Space::put`].
    ///
    /// # Errors
    /// As [`crate::Space::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Timestamp> {
        self.client.block_on(self.space.put(key, value))
    }

    /// See [`crate::Space::put_with_ttl`].
    ///
    /// # Errors
    /// As [`crate::Space::put_with_ttl`].
    pub fn put_with_ttl(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> Result<Timestamp> {
        self.client.block_on(self.space.put_with_ttl(key, value, ttl))
    }

    /// See [`crate::Space::delete`].
    ///
    /// # Errors
    /// As [`crate::Space::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.client.block_on(self.space.delete(key))
    }

    /// See [`crate::Space::range`].
    pub fn range<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> SpaceRange {
        SpaceRange { entries: self.space.range(bounds), client: self.client.clone() }
    }

    /// See [`crate::Space::prefix`].
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> SpaceRange {
        SpaceRange { entries: self.space.prefix(prefix), client: self.client.clone() }
    }

    /// See [`crate::Space::iter`].
    pub fn iter(&self) -> SpaceRange {
        self.prefix([])
    }

    /// See [`crate::Space::snapshot`].
    ///
    /// # Errors
    /// As [`crate::Space::snapshot`].
    pub fn snapshot(&self) -> Result<SpaceSnapshot> {
        Ok(self.client.snapshot()?.space(self))
    }
}

impl Snapshot {
    /// See [`crate::Snapshot::space`].
    pub fn space(&self, space: &Space) -> SpaceSnapshot {
        SpaceSnapshot { snapshot: self.snapshot.space(&space.space), client: self.client.clone() }
    }
}

impl Transaction {
    /// See [`crate::Transaction::space`].
    pub fn space<'t>(&'t mut self, space: &'t Space) -> SpaceTransaction<'t> {
        SpaceTransaction { client: &space.client, transaction: self.get_mut().space(&space.space) }
    }
}

/// See [`crate::SpaceSnapshot`].
#[derive(Clone, Debug)]
pub struct SpaceSnapshot {
    snapshot: crate::SpaceSnapshot,
    client: Client,
}

impl SpaceSnapshot {
    /// See [`crate::SpaceSnapshot::get`].
    ///
    /// # Errors
    /// As [`crate::SpaceSnapshot::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.client.block_on(self.snapshot.get(key))
    }

    /// See [`crate::SpaceSnapshot::get_with_ttl`].
    ///
    /// # Errors
    /// As [`crate::SpaceSnapshot::get_with_ttl`].
    pub fn get_with_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<WithTtl>> {
        self.client.block_on(self.snapshot.get_with_ttl(key))
    }

    /// See [`crate::SpaceSnapshot::range`].
    pub fn range<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> SpaceRange {
        SpaceRange { entries: self.snapshot.range(bounds), client: self.client.clone() }
    }

    /// See [`crate::SpaceSnapshot::prefix`].
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> SpaceRange {
        SpaceRange { entries: self.snapshot.prefix(prefix), client: self.client.clone() }
    }

    /// See [`crate::SpaceSnapshot::iter`].
    pub fn iter(&self) -> SpaceRange {
        self.prefix([])
    }

    /// See [`crate::SpaceSnapshot::scan_reverse`].
    ///
    /// # Errors
    /// As [`crate::SpaceSnapshot::scan_reverse`].
    pub fn scan_reverse<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>, limit: usize) -> Result<Vec<Pair>> {
        self.client.block_on(self.snapshot.scan_reverse(bounds, limit))
    }
}

/// See [`crate::SpaceTransaction`].
#[derive(Debug)]
pub struct SpaceTransaction<'t> {
    client: &'t Client,
    transaction: crate::SpaceTransaction<'t>,
}

impl SpaceTransaction<'_> {
    /// See [`crate::SpaceTransaction::get`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.client.block_on(self.transaction.get(key))
    }

    /// See [`crate::SpaceTransaction::get_with_ttl`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::get_with_ttl`].
    pub fn get_with_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<WithTtl>> {
        self.client.block_on(self.transaction.get_with_ttl(key))
    }

    /// See [`crate::SpaceTransaction::get_for_update`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::get_for_update`].
    pub fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.client.block_on(self.transaction.get_for_update(key))
    }

    /// See [`crate::SpaceTransaction::scan`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::scan`].
    pub fn scan<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>, limit: usize) -> Result<Vec<Pair>> {
        self.client.block_on(self.transaction.scan(bounds, limit))
    }

    /// See [`crate::SpaceTransaction::scan_reverse`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::scan_reverse`].
    pub fn scan_reverse<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>, limit: usize) -> Result<Vec<Pair>> {
        self.client.block_on(self.transaction.scan_reverse(bounds, limit))
    }

    /// See [`crate::SpaceTransaction::put`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::put`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        self.transaction.put(key, value)
    }

    /// See [`crate::SpaceTransaction::put_with_ttl`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::put_with_ttl`].
    pub fn put_with_ttl(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> Result<()> {
        self.transaction.put_with_ttl(key, value, ttl)
    }

    /// See [`crate::SpaceTransaction::insert`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::insert`].
    pub fn insert(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        self.client.block_on(self.transaction.insert(key, value))
    }

    /// See [`crate::SpaceTransaction::insert_with_ttl`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::insert_with_ttl`].
    pub fn insert_with_ttl(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> Result<()> {
        self.client.block_on(self.transaction.insert_with_ttl(key, value, ttl))
    }

    /// See [`crate::SpaceTransaction::delete`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::delete`].
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.transaction.delete(key)
    }

    /// See [`crate::SpaceTransaction::lock_key`].
    ///
    /// # Errors
    /// As [`crate::SpaceTransaction::lock_key`].
    pub fn lock_key(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.transaction.lock_key(key)
    }
}

/// Entries of a space. It ends after the first error.
#[derive(Debug)]
#[must_use = "iterators are lazy and read nothing unless consumed"]
pub struct SpaceRange {
    entries: crate::SpaceRange,
    client: Client,
}

impl Iterator for SpaceRange {
    type Item = Result<Pair>;

    fn next(&mut self) -> Option<Self::Item> {
        self.client.block_on(self.entries.next())
    }
}

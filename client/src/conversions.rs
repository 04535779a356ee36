//! Methods that convert an argument and call a released method. The released signatures cannot accept more forms: a
//! generic parameter would break the inference of arguments such as `"a".into()` and `[]`, and no bound covers both
//! `Into<Bytes>` and a borrowed `&str`.

use std::time::Duration;

use bytes::Bytes;

use crate::{
    Client, Mutation, Options, Pair, Result, ScanRange, Snapshot, Space, SpaceTransaction, Timestamp, Transaction,
    blocking,
};

impl Client {
    /// Creates a client of the cluster that has a node at one of `addresses` (host:port). No connection is made before
    /// the first operation, so the client can be created outside a runtime, for example in a `static`.
    pub fn open(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self::open_with(addresses, Options::default())
    }

    /// Like [`Client::open`], with options.
    pub fn open_with(addresses: impl IntoIterator<Item = impl AsRef<str>>, options: Options) -> Self {
        Self::connect_to_cluster(addresses.into_iter().map(|address| address.as_ref().to_owned()), options)
    }

    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.put(key, copy(value)).await
    }

    /// Like [`Self::raw_put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::raw_put`].
    pub async fn raw_set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.raw_put(key, copy(value)).await
    }

    /// Like [`Self::scan`], for any form of range, such as `"a".."b"`.
    ///
    /// # Errors
    /// As [`Self::scan`].
    pub async fn scan_forward(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.scan(range.into(), limit).await
    }

    /// Like [`Self::raw_scan`], for any form of range, such as `"a".."b"`.
    ///
    /// # Errors
    /// As [`Self::raw_scan`].
    pub async fn raw_scan_forward(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.raw_scan(range.into(), limit).await
    }
}

impl Transaction {
    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.put(key, copy(value))
    }

    /// Like [`Self::scan`], for any form of range, such as `"a".."b"`.
    ///
    /// # Errors
    /// As [`Self::scan`].
    pub async fn scan_forward(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.scan(range.into(), limit).await
    }
}

impl Snapshot {
    /// An alias of [`Self::scan`], named as in [`Client`] and [`Transaction`].
    ///
    /// # Errors
    /// As [`Self::scan`].
    pub async fn scan_forward(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.scan(range, limit).await
    }
}

impl Space {
    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.put(key, copy(value)).await
    }

    /// Like [`Self::put_with_ttl`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put_with_ttl`].
    pub async fn set_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Timestamp> {
        self.put_with_ttl(key, copy(value), ttl).await
    }
}

impl SpaceTransaction<'_> {
    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.put(key, copy(value))
    }

    /// Like [`Self::put_with_ttl`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put_with_ttl`].
    pub fn set_with_ttl(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) -> Result<()> {
        self.put_with_ttl(key, copy(value), ttl)
    }
}

impl Mutation {
    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    pub fn set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::put(key, copy(value))
    }
}

impl blocking::Client {
    /// See [`Client::open`].
    ///
    /// # Errors
    /// As [`Self::connect_to_cluster`].
    pub fn open(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        Self::over(Client::open(addresses))
    }

    /// See [`Client::open_with`].
    ///
    /// # Errors
    /// As [`Self::connect_to_cluster`].
    pub fn open_with(addresses: impl IntoIterator<Item = impl AsRef<str>>, options: Options) -> Result<Self> {
        Self::over(Client::open_with(addresses, options))
    }

    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.put(key, copy(value))
    }
}

impl blocking::Transaction {
    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.put(key, copy(value))
    }
}

impl blocking::Space {
    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.put(key, copy(value))
    }

    /// Like [`Self::put_with_ttl`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put_with_ttl`].
    pub fn set_with_ttl(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) -> Result<Timestamp> {
        self.put_with_ttl(key, copy(value), ttl)
    }
}

impl blocking::SpaceTransaction<'_> {
    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.put(key, copy(value))
    }

    /// Like [`Self::put_with_ttl`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put_with_ttl`].
    pub fn set_with_ttl(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) -> Result<()> {
        self.put_with_ttl(key, copy(value), ttl)
    }
}

fn copy(value: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(value.as_ref())
}

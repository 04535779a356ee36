//! `set`: a `put` that copies its value. `put` takes an `Into<Bytes>`, which avoids the copy but excludes borrowed
//! values and arrays. Changing that bound would break released programs.

use std::time::Duration;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::Timestamp;

use crate::{Db, Result, Space, SpaceTransaction, Transaction};

impl<E: Engine> Db<E> {
    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.put(key, copy(value))
    }
}

impl<E: Engine> Transaction<E> {
    /// Like [`Self::put`], and copies the value, which may be borrowed or an array.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.put(key, copy(value))
    }
}

impl<E: Engine> Space<E> {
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

impl<E: Engine> SpaceTransaction<'_, E> {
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

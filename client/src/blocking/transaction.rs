//! A transaction whose methods block. What it has locked is released when it is dropped, which needs the client's
//! runtime.

use bytes::Bytes;
use nokv_percolator::Timestamp;

use super::Client;
use crate::error::{Error, Result};
use crate::read::scan::{Pair, ScanRange};
use crate::txn::isolation::Isolation;

/// See [`crate::Transaction`].
#[derive(Debug)]
pub struct Transaction {
    /// There until it is committed or dropped.
    transaction: Option<crate::Transaction>,
    client: Client,
}

impl Transaction {
    pub(super) fn new(transaction: crate::Transaction, client: Client) -> Self {
        Transaction { transaction: Some(transaction), client }
    }

    fn get_ref(&self) -> &crate::Transaction {
        self.transaction.as_ref().expect("only `commit` and `drop` take it, and nothing is called after them")
    }

    pub(super) fn get_mut(&mut self) -> &mut crate::Transaction {
        self.transaction.as_mut().expect("only `commit` and `drop` take it, and nothing is called after them")
    }

    /// See [`crate::Transaction::start_ts`].
    pub fn start_ts(&self) -> Timestamp {
        self.get_ref().start_ts()
    }

    /// See [`crate::Transaction::isolation`].
    pub fn isolation(&self) -> Isolation {
        self.get_ref().isolation()
    }

    /// See [`crate::Transaction::get`].
    ///
    /// # Errors
    /// As [`crate::Transaction::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.client.block_on(self.get_ref().get(key))
    }

    /// See [`crate::Transaction::get_for_update`].
    ///
    /// # Errors
    /// As [`crate::Transaction::get_for_update`].
    pub fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let client = self.client.clone();
        client.block_on(self.get_mut().get_for_update(key))
    }

    /// See [`crate::Transaction::scan`].
    ///
    /// # Errors
    /// As [`crate::Transaction::scan`].
    pub fn scan(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.client.block_on(self.get_ref().scan(range.into(), limit))
    }

    /// See [`crate::Transaction::scan_reverse`].
    ///
    /// # Errors
    /// As [`crate::Transaction::scan_reverse`].
    pub fn scan_reverse(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.client.block_on(self.get_ref().scan_reverse(range, limit))
    }

    /// See [`crate::Transaction::put`].
    ///
    /// # Errors
    /// As [`crate::Transaction::put`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        self.get_mut().put(key, value)
    }

    /// See [`crate::Transaction::insert`].
    ///
    /// # Errors
    /// As [`crate::Transaction::insert`].
    pub fn insert(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        let client = self.client.clone();
        client.block_on(self.get_mut().insert(key, value))
    }

    /// See [`crate::Transaction::delete`].
    ///
    /// # Errors
    /// As [`crate::Transaction::delete`].
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.get_mut().delete(key)
    }

    /// See [`crate::Transaction::lock_key`].
    ///
    /// # Errors
    /// As [`crate::Transaction::lock_key`].
    pub fn lock_key(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.get_mut().lock_key(key)
    }

    /// See [`crate::Transaction::commit`].
    ///
    /// # Errors
    /// As [`crate::Transaction::commit`].
    pub fn commit(mut self) -> Result<Timestamp> {
        match self.transaction.take() {
            Some(transaction) => self.client.block_on(transaction.commit()),
            None => Ok(Timestamp::ZERO),
        }
    }

    /// Rolls the transaction back. Equivalent to dropping it.
    pub fn rollback(self) {}

    /// See [`crate::Transaction::into_abort`].
    pub(super) fn into_abort(mut self) -> Option<Error> {
        let _entered = self.client.runtime.enter();
        self.transaction.take()?.into_abort()
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        let _entered = self.client.runtime.enter();
        drop(self.transaction.take());
    }
}

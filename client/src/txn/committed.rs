//! Reads of committed data for NoKV's own programs, which buffer their writes and decode expiry times themselves. A
//! serializable transaction validates these reads like any other. An optimistic transaction must not read a key after
//! its start timestamp and also write that key, because the prewrite checks for conflicts since the start timestamp.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_percolator::Timestamp;

use super::transaction::Transaction;
use crate::error::Result;
use crate::read::get::Versioned;
use crate::read::scan::{Pair, ScanRange, successor};

#[doc(hidden)]
impl Transaction {
    /// The values and versions of `keys` as of `at`, ignoring this transaction's writes.
    ///
    /// # Errors
    /// As [`crate::Client::get_with_version`].
    pub async fn batch_get_committed(&self, keys: Vec<Bytes>, at: Timestamp) -> Result<BTreeMap<Bytes, Versioned>> {
        let found = self.client.batch_get_with_versions_at(keys.clone(), at).await?;
        self.record(|reads| {
            for key in &keys {
                let (value, version) = found.get(key).map(|found| (&found.value, found.version)).unzip();
                reads.add_key(key, value, version);
            }
        });
        Ok(found)
    }

    /// The first `limit` pairs of `range` as of `at`, ignoring this transaction's writes.
    ///
    /// # Errors
    /// As [`crate::Client::scan`].
    pub async fn scan_committed(&self, range: ScanRange, limit: usize, at: Timestamp) -> Result<Vec<Pair>> {
        let pairs = self.client.scan_at(range.clone(), limit, at).await?;
        self.record_page(range, limit, &pairs, false);
        Ok(pairs)
    }

    /// As [`Transaction::scan_committed`], without values. A changed value does not fail the validation.
    ///
    /// # Errors
    /// As [`crate::Client::scan`].
    pub async fn scan_committed_keys(&self, range: ScanRange, limit: usize, at: Timestamp) -> Result<Vec<Bytes>> {
        let keys = self.client.scan_keys_at(range.clone(), limit, at).await?;
        let pairs: Vec<Pair> = keys.iter().map(|key| (key.clone(), Bytes::new())).collect();
        self.record_page(range, limit, &pairs, true);
        Ok(keys)
    }

    /// Makes a serializable transaction fail unless it commits before `key` expires.
    pub fn commit_before_expiry(&self, key: &[u8], expires_at_ms: u64) {
        self.record(|reads| reads.add_expiry(key, expires_at_ms));
    }

    /// Makes a serializable transaction fail if `key` is put or deleted after `after`, even if its value ends up the
    /// same.
    pub fn commit_before_write(&self, key: &[u8], after: Timestamp) {
        self.record(|reads| _ = reads.unwritten.insert(Bytes::copy_from_slice(key), after));
    }

    /// Locks the keys that a pessimistic transaction writes, so that earlier commits of those keys cause no write
    /// conflict.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`].
    pub async fn lock_writes(&mut self) -> Result<()> {
        let keys: Vec<Bytes> = self.writes.keys().cloned().collect();
        self.lock_keys(keys).await?;
        if let Some(held) = &mut self.held {
            held.written_unlocked.clear();
        }
        Ok(())
    }
}

impl Transaction {
    fn record_page(&self, range: ScanRange, limit: usize, pairs: &[Pair], keys_only: bool) {
        if limit > 0 {
            let end = pairs.last().filter(|_| pairs.len() == limit).map_or(range.end, |(last, _)| successor(last));
            self.record(|reads| reads.add_range(&ScanRange { start: range.start, end }, pairs.iter(), keys_only));
        }
    }
}

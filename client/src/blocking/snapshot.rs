//! A snapshot whose methods block, and its ranges as iterators.
//! A range reads a page at a time, as [`crate::ScanStream`] does.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_percolator::Timestamp;

use super::Client;
use crate::error::Result;
use crate::read::scan::{Pair, ScanRange};
use crate::read::scan_stream::ScanStream;

/// See [`crate::Snapshot`].
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(super) snapshot: crate::Snapshot,
    pub(super) client: Client,
}

impl Snapshot {
    pub(super) fn new(snapshot: crate::Snapshot, client: Client) -> Self {
        Snapshot { snapshot, client }
    }

    /// The snapshot's timestamp.
    pub fn timestamp(&self) -> Timestamp {
        self.snapshot.version()
    }

    /// See [`crate::Snapshot::get`].
    ///
    /// # Errors
    /// As [`crate::Snapshot::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.client.block_on(self.snapshot.get(key))
    }

    /// See [`crate::Snapshot::batch_get`].
    ///
    /// # Errors
    /// As [`crate::Snapshot::batch_get`].
    pub fn batch_get<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> Result<BTreeMap<Bytes, Bytes>> {
        self.client.block_on(self.snapshot.batch_get(keys))
    }

    /// See [`crate::Snapshot::scan_reverse`].
    ///
    /// # Errors
    /// As [`crate::Snapshot::scan_reverse`].
    pub fn scan_reverse(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        self.client.block_on(self.snapshot.scan_reverse(range, limit))
    }

    /// Iterates over the pairs of `range`, in key order. As in `nokv-embedded`, a range that ends before it starts is
    /// empty.
    pub fn range(&self, range: impl Into<ScanRange>) -> Range {
        let mut range = range.into();
        if range.ends_at(&range.start) {
            range.end = range.start.clone();
        }
        Range { pairs: self.snapshot.scan_stream(range), client: self.client.clone() }
    }
}

/// The pairs of a range. It ends after the first error.
#[derive(Debug)]
#[must_use = "iterators are lazy and read nothing unless consumed"]
pub struct Range {
    pairs: ScanStream,
    client: Client,
}

impl Iterator for Range {
    type Item = Result<Pair>;

    fn next(&mut self) -> Option<Self::Item> {
        self.client.runtime.block_on(self.pairs.next())
    }
}

//! The read set of a serializable transaction: the keys and ranges that it has read, each with a digest of the result.
//! Values are not kept, so the size of the set depends only on the number of reads and the length of their keys.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, DefaultHasher, Hash as _, Hasher as _, RandomState};

use bytes::Bytes;
use nokv_percolator::Timestamp;

use super::transaction::Transaction;
use crate::error::{InvalidInput, Result};
use crate::options::Options;
use crate::read::scan::{Pair, ScanRange};

/// The estimated request overhead that each read adds to [`ReadSet::validation_bytes`].
const REQUEST_BYTES: usize = 64;

/// The result of reading one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyRead {
    /// Digest of the value, or of its absence.
    pub(crate) digest: u64,
    pub(crate) value_bytes: usize,
    /// The value's version, if it was returned to the application.
    pub(crate) version: Option<Timestamp>,
}

/// The result of reading a whole range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RangeRead {
    /// Digest of the pairs, in ascending order.
    pub(crate) digest: u64,
    pub(crate) rows: usize,
    /// True if only keys were read. The digest then treats all values as empty.
    pub(crate) keys_only: bool,
    bytes: usize,
}

/// The reads of one transaction.
#[derive(Debug)]
pub(crate) struct ReadSet {
    /// The hash key is random, so that a writer cannot choose values with equal digests.
    hasher: RandomState,
    pub(crate) keys: BTreeMap<Bytes, KeyRead>,
    /// The ranges that were read, by start key, end key and digest. The digest is part of the map's key because one
    /// range can have several results: with and without values, or at two timestamps.
    pub(crate) ranges: BTreeMap<(Bytes, Bytes, u64), RangeRead>,
    /// Keys that must not be put or deleted after the given timestamps, even if the value stays the same.
    pub(crate) unwritten: BTreeMap<Bytes, Timestamp>,
    /// Of the entries with a time to live that were read, the one that expires first: its expiry time in milliseconds,
    /// and its key. Validation fails if that entry has expired by the commit timestamp.
    pub(crate) first_expiry: Option<(u64, Bytes)>,
    /// Size of the keys and bounds.
    bytes: usize,
    keys_max: usize,
    bytes_max: usize,
    /// Set when a size limit is exceeded. Recording then stops, and the transaction can commit only if it is read-only.
    overflow: Option<InvalidInput>,
}

impl ReadSet {
    pub(crate) fn new(options: &Options) -> Self {
        ReadSet {
            hasher: RandomState::new(),
            keys: BTreeMap::new(),
            ranges: BTreeMap::new(),
            unwritten: BTreeMap::new(),
            first_expiry: None,
            bytes: 0,
            keys_max: options.transaction_keys_max,
            bytes_max: options.transaction_bytes_max,
            overflow: None,
        }
    }

    pub(crate) fn value_digest(&self, value: Option<&Bytes>) -> u64 {
        self.hasher.hash_one(value)
    }

    /// The state of a range's digest before its first pair.
    pub(crate) fn range_hasher(&self) -> DefaultHasher {
        self.hasher.build_hasher()
    }

    /// True if recording is still active and no read of `key` with this value has been recorded.
    pub(crate) fn lacks(&self, key: &[u8], value: &Bytes) -> bool {
        self.overflow.is_none() && self.keys.get(key).is_none_or(|read| read.digest != self.value_digest(Some(value)))
    }

    pub(crate) fn add_key(&mut self, key: &[u8], value: Option<&Bytes>, version: Option<Timestamp>) {
        if let Some(read) = self.keys.get_mut(key) {
            read.version = read.version.or(version);
        } else if self.reserve(key.len()) {
            let read = KeyRead { digest: self.value_digest(value), value_bytes: value.map_or(0, Bytes::len), version };
            self.keys.insert(Bytes::copy_from_slice(key), read);
        }
    }

    /// Records that a read of `range` returned `pairs`, which must be in ascending order. Pairs outside the range are
    /// ignored.
    pub(crate) fn add_range<'p>(&mut self, range: &ScanRange, pairs: impl Iterator<Item = &'p Pair>, keys_only: bool) {
        let (mut hasher, mut rows, mut bytes) = (self.range_hasher(), 0, 0);
        for pair in pairs.filter(|(key, _)| *key >= range.start && !range.ends_at(key)) {
            pair.hash(&mut hasher);
            rows += 1;
            bytes += pair.0.len() + pair.1.len();
        }
        let digest = hasher.finish();
        // Copy the bounds. A clone of a `Bytes` could keep the buffer of a whole response in memory.
        let id = (Bytes::copy_from_slice(&range.start), Bytes::copy_from_slice(&range.end), digest);
        if !self.ranges.contains_key(&id) && self.reserve(range.start.len() + range.end.len()) {
            self.ranges.insert(id, RangeRead { digest, rows, keys_only, bytes });
        }
    }

    /// Records that the entry `key` was seen to exist, and expires at `expires_at_ms`.
    pub(crate) fn add_expiry(&mut self, key: &[u8], expires_at_ms: u64) {
        if self.first_expiry.as_ref().is_none_or(|(first_ms, _)| expires_at_ms < *first_ms) {
            self.first_expiry = Some((expires_at_ms, Bytes::copy_from_slice(key)));
        }
    }

    /// The key of an entry that was read and has expired by `at`.
    pub(crate) fn expired_at(&self, at: Timestamp) -> Option<&Bytes> {
        self.first_expiry.as_ref().filter(|(first_ms, _)| *first_ms <= at.physical_ms()).map(|(_, key)| key)
    }

    /// True if validation has to read anything.
    pub(crate) fn has_reads(&self) -> bool {
        !self.keys.is_empty() || !self.ranges.is_empty() || !self.unwritten.is_empty()
    }

    /// The approximate number of bytes that validation transfers.
    pub(crate) fn validation_bytes(&self) -> usize {
        let keys = self.keys.iter().map(|(key, read)| key.len() + read.value_bytes);
        keys.chain(self.ranges.values().map(|read| read.bytes)).map(|bytes| bytes + REQUEST_BYTES).sum()
    }

    /// Accounts for one more read with `more_bytes` of keys. Returns false if a limit is exceeded.
    fn reserve(&mut self, more_bytes: usize) -> bool {
        let (keys, bytes) = (self.keys.len() + self.ranges.len() + 1, self.bytes + more_bytes);
        let (keys_max, bytes_max) = (self.keys_max, self.bytes_max);
        if self.overflow.is_none() && (keys > keys_max || bytes > bytes_max) {
            self.overflow = Some(InvalidInput::TransactionTooLarge { keys, bytes, keys_max, bytes_max });
            self.keys.clear();
            self.ranges.clear();
        }
        self.bytes = bytes;
        self.overflow.is_none()
    }
}

impl Transaction {
    /// Records a read, if the transaction is serializable.
    pub(crate) fn record(&self, add: impl FnOnce(&mut ReadSet)) {
        if let Some(reads) = &self.reads {
            add(&mut reads.lock());
        }
    }

    /// Takes the reads that the commit has to validate, if there are any.
    ///
    /// # Errors
    /// [`InvalidInput::TransactionTooLarge`] if there were too many to record.
    pub(crate) fn take_reads(&mut self) -> Result<Option<ReadSet>> {
        let Some(reads) = self.reads.take() else { return Ok(None) };
        let mut reads = reads.into_inner();
        if let Some(overflow) = reads.overflow {
            return Err(overflow.into());
        }
        // The written keys of an optimistic transaction need no validation, because the prewrite checks that they are
        // unchanged and locks them. A pessimistic transaction must validate its written keys too, because a pessimistic
        // lock can be acquired on a key that has changed since the snapshot.
        if self.held.is_none() {
            reads.keys.retain(|key, _| !self.writes.contains_key(key));
            reads.unwritten.retain(|key, _| !self.writes.contains_key(key));
        }
        Ok((reads.has_reads() || reads.first_expiry.is_some()).then_some(reads))
    }
}

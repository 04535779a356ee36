//! Reads the write records of one key in `Cf::Write`, newest first. The two main lookups find the value that a reader
//! sees and the outcome of a transaction. Both try the engine's read cache first.

use bytes::Bytes;
use nokv_engine::{Cf, Change, Cursor, KeyRange, Lookup, ReadCache, ReadView};

use crate::error::MISSING_VALUE;
use crate::{Error, Key, Lock, LockKind, Result, Timestamp, WriteKind, WriteRecord};

/// A cursor over the write records of one key, from newest to oldest.
pub(crate) struct Versions<'v, V: ReadView + 'v> {
    /// `None` if the read cache shows that there are no records in the range.
    cursor: Option<V::Cursor<'v>>,
    versioned_bytes: usize,
}

impl<'v, V: ReadView> Versions<'v, V> {
    /// The records of `key` at or below `from`.
    pub(crate) fn of(view: &'v V, key: &Key, from: Timestamp) -> Result<Self> {
        Self::between(view, key, from, Timestamp::ZERO)
    }

    /// The records of `key` at or above `until`.
    pub(crate) fn down_to(view: &'v V, key: &Key, until: Timestamp) -> Result<Self> {
        if view.cache().is_some_and(|cache| cache.has_nothing_from(key.as_encoded(), until.0)) {
            return Ok(Self { cursor: None, versioned_bytes: 0 });
        }
        Self::between(view, key, Timestamp::MAX, until)
    }

    /// Bounds the cursor, so that the engine visits neither other keys nor the tombstones of older, collected versions.
    fn between(view: &'v V, key: &Key, from: Timestamp, until: Timestamp) -> Result<Self> {
        let (start, end) = bounds(key, from, until);
        let mut cursor = view.cursor(Cf::Write, KeyRange::new(&start, &end))?;
        cursor.seek_to_first()?;
        Ok(Self { cursor: Some(cursor), versioned_bytes: start.len() })
    }

    /// The current record and its timestamp, or `None` after the oldest record.
    pub(crate) fn record(&self) -> Result<Option<(Timestamp, WriteRecord<'_>)>> {
        let item = self.cursor.as_ref().and_then(Cursor::item);
        item.map(|(versioned, record)| decode(versioned, record, self.versioned_bytes)).transpose()
    }

    /// Moves to the next older record.
    pub(crate) fn older(&mut self) -> Result<()> {
        Ok(self.cursor.as_mut().map_or(Ok(()), Cursor::next)?)
    }

    /// The timestamp of the first record, at or after the current position, that is not a rollback record.
    pub(crate) fn first_commit(mut self) -> Result<Option<Timestamp>> {
        while let Some((at, record)) = self.record()? {
            if record.kind != WriteKind::Rollback {
                return Ok(Some(at));
            }
            self.older()?;
        }
        Ok(None)
    }
}

/// The engine key range that holds the records of `key` from timestamp `from` down to `until`, inclusive.
fn bounds(key: &Key, from: Timestamp, until: Timestamp) -> (Vec<u8>, Vec<u8>) {
    let mut end = key.append_ts(until);
    end.push(0);
    (key.append_ts(from), end)
}

/// Decodes a record and its timestamp. Its engine key must be exactly `versioned_bytes` long.
fn decode<'r>(versioned: &[u8], record: &'r [u8], versioned_bytes: usize) -> Result<(Timestamp, WriteRecord<'r>)> {
    if versioned.len() != versioned_bytes {
        return Err(Error::Corrupt { what: "key of a write record" });
    }
    Ok((Key::split_ts(versioned)?.1, WriteRecord::decode(record)?))
}

/// Searches the records of `key` at or below `from`. Returns the timestamp of the newest record of any kind (0 if there
/// is no record), and the newest put or deletion.
fn first_change<V: ReadView>(view: &V, key: &Key, from: Timestamp) -> Result<(u64, Option<Change>)> {
    let (start, end) = bounds(key, from, Timestamp::ZERO);
    let mut newest_ts = 0;
    let change = view.find_record(KeyRange::new(&start, &end), |versioned, record| {
        let change = decode(versioned, record, start.len()).map(|(at, decoded)| {
            newest_ts = at.0.max(newest_ts);
            let is_change = matches!(decoded.kind, WriteKind::Put | WriteKind::Delete);
            is_change.then(|| Change { commit_ts: at.0, record: Bytes::copy_from_slice(record), large_value: None })
        });
        change.transpose()
    })?;
    Ok((newest_ts, change.transpose()?))
}

/// A value that a reader sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The value; may be empty.
    pub value: Bytes,
    /// The commit timestamp; zero if the value was read from a lock.
    pub commit_ts: Timestamp,
}

/// The put or deletion of `key` that a reader at `version` sees.
pub(crate) fn find_change<V: ReadView>(view: &V, key: &Key, version: Timestamp) -> Result<Option<Change>> {
    match view.cache().map(|cache| (cache, cache.look_up(key.as_encoded(), version.0))) {
        Some((_, Lookup::Hit(change))) => return Ok(change),
        Some((cache, Lookup::Miss)) => {
            let (newest_ts, change) = first_change(view, key, Timestamp::MAX)?;
            cache.keep(key.as_encoded(), newest_ts, change.clone());
            if change.as_ref().is_none_or(|change| change.commit_ts <= version.0) {
                return Ok(change);
            }
        }
        Some((_, Lookup::Bypass)) | None => {}
    }
    Ok(first_change(view, key, version)?.1)
}

/// The value of `key` at `version`, ignoring locks.
pub(crate) fn find_value<V: ReadView>(view: &V, key: &Key, version: Timestamp) -> Result<Option<Found>> {
    let Some(change) = find_change(view, key, version)? else { return Ok(None) };
    value_of(change, |commit_ts, start_ts| {
        let value = large_value(view, &key.append_ts(start_ts))?;
        if let Some(cache) = view.cache() {
            cache.keep_large_value(key.as_encoded(), commit_ts.0, &value);
        }
        Ok(value)
    })
}

/// Looks up the value of `key` at `version` in `cache` alone, ignoring locks. A hit is what a view taken now would
/// return. The outer `None` is a cache miss, and `Some(None)` means that the key has no value.
pub fn cached_value(cache: &ReadCache, key: &Key, version: Timestamp) -> Option<Option<Found>> {
    let is_whole = |change: &Change| {
        let is_in_record = |record: WriteRecord<'_>| record.kind != WriteKind::Put || record.short_value.is_some();
        change.large_value.is_some() || WriteRecord::decode(&change.record).is_ok_and(is_in_record)
    };
    let Some(change) = cache.peek(key.as_encoded(), version.0, is_whole)? else { return Some(None) };
    value_of(change, |_, _| Err(MISSING_VALUE)).ok()
}

/// The value of a put, or `None` for a deletion. If the value is neither inline nor cached, calls `load` with the
/// commit and start timestamps.
fn value_of(change: Change, load: impl FnOnce(Timestamp, Timestamp) -> Result<Bytes>) -> Result<Option<Found>> {
    let (record, commit_ts) = (WriteRecord::decode(&change.record)?, Timestamp(change.commit_ts));
    let value = match (record.kind, record.short_value, change.large_value) {
        (WriteKind::Put, Some(value), _) => change.record.slice_ref(value),
        (WriteKind::Put, None, Some(value)) => value,
        (WriteKind::Put, None, None) => load(commit_ts, record.start_ts)?,
        _ => return Ok(None),
    };
    Ok(Some(Found { value, commit_ts }))
}

/// The timestamp of the newest commit record of `key`, including records of kind `Lock`. An embedded store uses this
/// function to check for write conflicts before it has allocated the timestamps that a [`Prewrite`](crate::Prewrite)
/// needs.
///
/// # Errors
/// See [`crate::Error`].
pub fn newest_commit<V: ReadView>(view: &V, key: &Key) -> Result<Option<Timestamp>> {
    Versions::of(view, key, Timestamp::MAX)?.first_commit()
}

/// Commit timestamp of the put or deletion of `key` that a reader at `version` sees.
///
/// # Errors
/// See [`crate::Error`].
pub fn last_write<V: ReadView>(view: &V, key: &Key, version: Timestamp) -> Result<Option<Timestamp>> {
    Ok(find_change(view, key, version)?.map(|change| Timestamp(change.commit_ts)))
}

/// The value that `key` has after `lock` is committed.
pub(crate) fn locked_value<V: ReadView>(view: &V, key: &Key, lock: Lock) -> Result<Option<Found>> {
    if lock.kind != LockKind::Put {
        return Ok(None);
    }
    let value = match lock.short_value {
        Some(value) => value,
        None => large_value(view, &key.append_ts(lock.start_ts))?,
    };
    Ok(Some(Found { value, commit_ts: Timestamp::ZERO }))
}

/// Reads the value at `versioned` (key and start timestamp) from `Cf::Default`. A missing value is an error.
pub(crate) fn large_value<V: ReadView>(view: &V, versioned: &[u8]) -> Result<Bytes> {
    view.get(Cf::Default, versioned)?.ok_or(MISSING_VALUE)
}

/// The outcome of a transaction, according to the write records of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnRecord {
    /// The transaction committed at this timestamp.
    Committed(Timestamp),
    /// The transaction was rolled back.
    RolledBack,
    /// The key has no record of the transaction.
    None,
}

/// Finds the outcome of the transaction `start_ts` on `key`.
///
/// The commit record is above `start_ts` and the rollback record is at `start_ts`, so the search visits all records at
/// or above `start_ts`. For a recent transaction there are very few.
pub(crate) fn find_txn_record<V: ReadView>(view: &V, key: &Key, start_ts: Timestamp) -> Result<TxnRecord> {
    let mut versions = Versions::down_to(view, key, start_ts)?;
    while let Some((at, record)) = versions.record()? {
        if record.commits(start_ts) {
            return Ok(TxnRecord::Committed(at));
        }
        if record.rolls_back(at, start_ts) {
            return Ok(TxnRecord::RolledBack);
        }
        versions.older()?;
    }
    Ok(TxnRecord::None)
}

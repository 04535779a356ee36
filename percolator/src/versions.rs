//! The records of one key in `Cf::Write`, newest first, and two lookups in them: the value that a reader sees, and the
//! outcome of a transaction. Both ask the engine's read cache first.

use bytes::Bytes;
use nokv_engine::{Cf, Change, Cursor, KeyRange, Lookup, ReadCache, ReadView};

use crate::error::MISSING_VALUE;
use crate::{Error, Key, Lock, LockKind, Result, Timestamp, WriteKind, WriteRecord};

/// A walk over the records of one key from the newest to the oldest.
pub(crate) struct Versions<'v, V: ReadView + 'v> {
    /// `None`: there is known to be no record.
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

    /// The cursor is bounded, so that the engine need not look at other keys, or at what was collected below.
    fn between(view: &'v V, key: &Key, from: Timestamp, until: Timestamp) -> Result<Self> {
        let (start, end) = bounds(key, from, until);
        let mut cursor = view.cursor(Cf::Write, KeyRange::new(&start, &end))?;
        cursor.seek_to_first()?;
        Ok(Self { cursor: Some(cursor), versioned_bytes: start.len() })
    }

    /// The record here and its timestamp, or `None` behind the oldest.
    pub(crate) fn record(&self) -> Result<Option<(Timestamp, WriteRecord<'_>)>> {
        let item = self.cursor.as_ref().and_then(Cursor::item);
        item.map(|(versioned, record)| decode(versioned, record, self.versioned_bytes)).transpose()
    }

    /// Moves to the next older record.
    pub(crate) fn older(&mut self) -> Result<()> {
        Ok(self.cursor.as_mut().map_or(Ok(()), Cursor::next)?)
    }

    /// Timestamp of the first record from here on that is no rollback mark.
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

/// The range of the records of `key` from `from` down to `until`.
fn bounds(key: &Key, from: Timestamp, until: Timestamp) -> (Vec<u8>, Vec<u8>) {
    let mut end = key.append_ts(until);
    end.push(0);
    (key.append_ts(from), end)
}

/// A record and its timestamp. Its key must have `versioned_bytes`.
fn decode<'r>(versioned: &[u8], record: &'r [u8], versioned_bytes: usize) -> Result<(Timestamp, WriteRecord<'r>)> {
    if versioned.len() != versioned_bytes {
        return Err(Error::Corrupt { what: "key of a write record" });
    }
    Ok((Key::split_ts(versioned)?.1, WriteRecord::decode(record)?))
}

/// Of the records of `key` at or below `from`: the highest timestamp (0 without one), and the first put or deletion.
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
    /// Its commit timestamp; zero if it was taken from a lock, which has none.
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

/// Value of `key` for a reader at `version`, without regard to locks.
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

/// Value of `key` for a reader at `version` in a view taken now, without regard to locks, if `cache` has it.
pub fn cached_value(cache: &ReadCache, key: &Key, version: Timestamp) -> Option<Option<Found>> {
    let is_whole = |change: &Change| {
        let is_in_record = |record: WriteRecord<'_>| record.kind != WriteKind::Put || record.short_value.is_some();
        change.large_value.is_some() || WriteRecord::decode(&change.record).is_ok_and(is_in_record)
    };
    let Some(change) = cache.peek(key.as_encoded(), version.0, is_whole)? else { return Some(None) };
    value_of(change, |_, _| Err(MISSING_VALUE)).ok()
}

/// The value that `change` leaves. A large one that is not at hand is loaded by its commit and start timestamps.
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

/// Timestamp of the newest commit of `key`, one that only locked it included; `None` if there is none. For a writer
/// that chooses its timestamps after this check, and alone: [`Prewrite`](crate::Prewrite) does it for all others.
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

/// Value of `key` once the transaction of its `lock` is committed.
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

/// The large value at `versioned` (key and start timestamp), which a record refers to.
pub(crate) fn large_value<V: ReadView>(view: &V, versioned: &[u8]) -> Result<Bytes> {
    view.get(Cf::Default, versioned)?.ok_or(MISSING_VALUE)
}

/// Outcome of one transaction by a key's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnRecord {
    /// It committed.
    Committed(Timestamp),
    /// It is rolled back for ever.
    RolledBack,
    /// No record.
    None,
}

/// Finds the outcome of the transaction `start_ts` on `key`.
///
/// Its commit lies above `start_ts` and its rollback mark at it, so everything newer than `start_ts` is walked; for a
/// transaction of now that is next to nothing.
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

//! The records of one key in `Cf::Write`, newest first, and two lookups in them: the value that a reader sees, and the
//! outcome of a transaction.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor, KeyRange, ReadView};

use crate::{Error, Key, Lock, LockKind, Result, Timestamp, WriteKind, WriteRecord};

/// A walk over the records of one key from the newest to the oldest.
pub(crate) struct Versions<'v, V: ReadView + 'v> {
    cursor: V::Cursor<'v>,
    versioned_bytes: usize,
}

impl<'v, V: ReadView> Versions<'v, V> {
    /// Starts at the newest record of `key` at or below `from`. The cursor is bounded to this key, so that the engine
    /// need not look at its neighbours.
    pub(crate) fn of(view: &'v V, key: &Key, from: Timestamp) -> Result<Self> {
        let (start, end) = (key.append_ts(from), key.behind_versions());
        let mut cursor = view.cursor(Cf::Write, KeyRange::new(&start, &end))?;
        cursor.seek_to_first()?;
        Ok(Self { cursor, versioned_bytes: start.len() })
    }

    /// The record here and its timestamp, or `None` behind the oldest.
    pub(crate) fn record(&self) -> Result<Option<(Timestamp, WriteRecord<'_>)>> {
        let (Some(key), Some(value)) = (self.cursor.key(), self.cursor.value()) else { return Ok(None) };
        if key.len() != self.versioned_bytes {
            return Err(Error::Corrupt { what: "key of a write record" });
        }
        let (_, at) = Key::split_ts(key)?;
        Ok(Some((at, WriteRecord::decode(value)?)))
    }

    /// Moves to the next older record.
    pub(crate) fn older(&mut self) -> Result<()> {
        Ok(self.cursor.next()?)
    }

    /// Moves on to the first put or deletion from here. `None` if there is none.
    pub(crate) fn skip_to_change(&mut self) -> Result<Option<(Timestamp, WriteRecord<'_>)>> {
        while let Some((_, record)) = self.record()? {
            if matches!(record.kind, WriteKind::Put | WriteKind::Delete) {
                break;
            }
            self.older()?;
        }
        self.record()
    }
}

/// A value that a reader sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The value; may be empty.
    pub value: Bytes,
    /// Its commit timestamp; zero if it was taken from a lock, which has none.
    pub commit_ts: Timestamp,
}

/// Value of `key` for a reader at `version`, without regard to locks.
pub(crate) fn find_value<V: ReadView>(view: &V, key: &Key, version: Timestamp) -> Result<Option<Found>> {
    let mut versions = Versions::of(view, key, version)?;
    let Some((commit_ts, record)) = versions.skip_to_change()? else { return Ok(None) };
    if record.kind == WriteKind::Delete {
        return Ok(None);
    }
    let value = match record.short_value {
        Some(value) => Bytes::copy_from_slice(value),
        None => large_value(view, &key.append_ts(record.start_ts))?,
    };
    Ok(Some(Found { value, commit_ts }))
}

/// Timestamp of the newest commit of `key`, one that only locked it included; `None` if there is none. For a writer
/// that chooses its timestamps after this check, and alone: [`Prewrite`](crate::Prewrite) does it for all others.
///
/// # Errors
/// See [`crate::Error`].
pub fn newest_commit<V: ReadView>(view: &V, key: &Key) -> Result<Option<Timestamp>> {
    let mut versions = Versions::of(view, key, Timestamp::MAX)?;
    while let Some((at, record)) = versions.record()? {
        if record.kind != WriteKind::Rollback {
            return Ok(Some(at));
        }
        versions.older()?;
    }
    Ok(None)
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
    let value = view.get(Cf::Default, versioned)?;
    value.ok_or(Error::Corrupt { what: "value: a record refers to a value that is missing" })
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
    let mut versions = Versions::of(view, key, Timestamp::MAX)?;
    while let Some((at, record)) = versions.record()? {
        if at < start_ts {
            break;
        }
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

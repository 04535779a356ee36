//! The records of a key range as of a timestamp, up to the size of one file.
//! Transactional and raw keys are walked together, in the order of region bounds, so that a file can end anywhere.

use std::collections::BTreeSet;

use bytes::Bytes;
use nokv_backup::{DataFile, RawDigest, Record, is_before_end};
use nokv_engine::failpoint::{self, BACK_UP_THROUGH_LOCKS, BACK_UP_WITHOUT_DELETIONS};
use nokv_engine::{Cf, Cursor, KeyRange, ReadView, SkippingCursor, Wanted};
use nokv_percolator::{Key, LargeValues, Lock, LockInfo, Result, Timestamp, WriteKind, WriteRecord};
use nokv_raftstore::marks::Stage;

use crate::executor::RawValue;

/// Locks in one response, and their bytes.
const LOCKS_MAX: usize = 256;
const LOCK_BYTES_MAX: usize = 1 << 20;
/// A read ends after looking at this many times the size of a file, so that an increment keeps to the rate limit.
const READ_FACTOR: usize = 2;

/// What to read.
#[derive(Clone, Debug)]
pub(super) struct RangeRead {
    pub(super) start: Bytes,
    pub(super) end: Bytes,
    pub(super) timestamp: Timestamp,
    /// Only changes after this, including deletions; `None` for all keys that exist.
    pub(super) since: Option<Timestamp>,
    pub(super) with_raw: bool,
    /// Which keys a restore is writing in the range. They are left out.
    pub(super) hidden: Option<Stage>,
    pub(super) file_bytes: usize,
    /// Start timestamps of transactions that are known to commit later.
    pub(super) bypass_locks: BTreeSet<u64>,
}

/// What was read.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) file: DataFile,
    /// The end of the range that is done; `None` if nothing is.
    pub(super) end: Option<Bytes>,
    /// The locks at and behind that end, if it was a lock that ended the read.
    pub(super) locks: Vec<LockInfo>,
    pub(super) bytes_read: usize,
    /// Of the raw records in the file; `None` if it is not meant to have those of the range.
    pub(super) raw: Option<RawDigest>,
}

/// The first encoded key at or behind `bound`. A raw key, as a bound, might lie between the versions of a key.
fn encoded_from(bound: &[u8]) -> Bytes {
    if bound.is_empty() { Bytes::new() } else { Key::encode(&Key::first_from(bound)).into_encoded() }
}

fn open<'v, V: ReadView>(view: &'v V, cf: Cf, start: &[u8], end: &[u8]) -> Result<V::Cursor<'v>> {
    let mut cursor = view.cursor(cf, KeyRange::new(start, end))?;
    cursor.seek_to_first()?;
    Ok(cursor)
}

impl RangeRead {
    /// Like [`RangeRead::execute`], but leaves the raw keys out if they have the digest `known`.
    pub(super) fn execute_comparing<V: ReadView>(&self, view: &V, known: Option<RawDigest>) -> Result<Found> {
        let found = self.execute(view)?;
        let (Some(known), Some(end)) = (known, found.end.clone()) else { return Ok(Found { raw: None, ..found }) };
        match found.raw {
            Some(digest) if digest == known => {
                // Without a limit: it must get as far, even if it can skip less by now.
                let file = Self { end, with_raw: false, file_bytes: usize::MAX, ..self.clone() }.execute(view)?.file;
                Ok(Found { file, raw: None, ..found })
            }
            None if known != RawDigest::default() => Ok(Found { raw: Some(RawDigest::default()), ..found }),
            _ => Ok(found),
        }
    }

    fn execute<V: ReadView>(&self, view: &V) -> Result<Found> {
        let with_txn = self.hidden != Some(Stage::Hidden);
        let locks = if with_txn { self.locks(view)? } else { Vec::new() };
        let end = locks.first().map_or(self.end.clone(), |lock| Key::encode(&lock.key).into_encoded());
        if !locks.is_empty() && end == self.start {
            return Ok(Found { locks, ..Found::default() });
        }
        let (first, last) = (encoded_from(&self.start), encoded_from(&end));
        let wanted = self.since.map_or(Wanted::All, |since| Wanted::After(since.0));
        let mut writes =
            with_txn.then(|| SkippingCursor::open(view, KeyRange::new(&first, &last), wanted)).transpose()?;
        let mut values = LargeValues::new(view, KeyRange::new(&first, &last), false);
        let raw_cursor = |cf| self.with_raw.then(|| open(view, cf, &self.start, &end)).transpose();
        let mut raw = raw_cursor(Cf::Raw)?;
        let mut raw_v2 = raw_cursor(Cf::RawV2)?.filter(|_| self.hidden != Some(Stage::HiddenRaw));
        let (mut found, mut key) = (Found::default(), Vec::new());
        loop {
            let versioned = writes.as_ref().and_then(SkippingCursor::item).map(|(key, _)| key);
            let written = versioned.map(Key::split_ts).transpose()?.map(|(key, _)| key);
            let raw_keys = [&raw, &raw_v2].map(|cursor| cursor.as_ref().and_then(Cursor::key));
            let next = raw_keys.into_iter().chain([written]).flatten().min();
            let Some(next) = next.filter(|next| is_before_end(next, &end)) else {
                return Ok(Found { end: Some(end), locks, ..found });
            };
            if found.file.bytes() >= self.file_bytes || found.bytes_read / READ_FACTOR >= self.file_bytes {
                return Ok(Found { end: Some(Bytes::copy_from_slice(next)), ..found });
            }
            next.clone_into(&mut key);
            if let Some(writes) = &mut writes {
                self.read_versions(&mut values, writes, &key, &mut found)?;
            }
            read_raw(raw.as_mut(), &key, &mut found, |value| Ok(Record::raw(key.clone(), value.to_vec())))?;
            read_raw(raw_v2.as_mut(), &key, &mut found, |stored| {
                let RawValue { value, expires_at_ms } = RawValue::decode(stored)?;
                Ok(Record::raw_v2(Key::decode_encoded(&key)?, value.to_vec(), expires_at_ms))
            })?;
        }
    }

    /// The first locks whose transactions may commit at or below the timestamp, by the rule of a snapshot read.
    fn locks<V: ReadView>(&self, view: &V) -> Result<Vec<LockInfo>> {
        let (mut cursor, mut locks, mut bytes) = (open(view, Cf::Lock, &self.start, &self.end)?, Vec::new(), 0);
        while let Some((key, value)) = cursor.item().filter(|_| locks.len() < LOCKS_MAX && bytes < LOCK_BYTES_MAX) {
            let (key, lock) = (Key::from_encoded(key.to_vec()), Lock::decode(&Bytes::copy_from_slice(value))?);
            let commits_later =
                lock.min_commit_ts > self.timestamp && (lock.async_commit.is_some() || lock.is_on_primary(&key));
            if lock.start_ts <= self.timestamp
                && lock.kind.changes_value()
                && !commits_later
                && !self.bypass_locks.contains(&lock.start_ts.0)
                && !failpoint::is_on(BACK_UP_THROUGH_LOCKS)
            {
                let lock = lock.info(&key)?;
                bytes += lock.bytes();
                locks.push(lock);
            }
            cursor.next()?;
        }
        Ok(locks)
    }

    /// Takes the newest change of `key` up to the timestamp, and moves the cursor behind the key's versions.
    fn read_versions<V: ReadView>(
        &self,
        values: &mut LargeValues<'_, V>,
        writes: &mut SkippingCursor<'_, V>,
        key: &[u8],
        found: &mut Found,
    ) -> Result<()> {
        let mut is_decided = false;
        while let Some((versioned, value)) = writes.item() {
            let (encoded, commit_ts) = Key::split_ts(versioned)?;
            if encoded != key {
                break;
            }
            found.bytes_read += versioned.len() + value.len();
            if !is_decided && commit_ts <= self.timestamp {
                let write = WriteRecord::decode(value)?;
                is_decided = matches!(write.kind, WriteKind::Put | WriteKind::Delete);
                let is_wanted = match self.since {
                    Some(_) if write.kind == WriteKind::Delete && failpoint::is_on(BACK_UP_WITHOUT_DELETIONS) => false,
                    Some(since) => is_decided && commit_ts > since,
                    None => write.kind == WriteKind::Put,
                };
                if is_wanted {
                    let record = record_of(values, key, commit_ts, &write)?;
                    found.bytes_read += if write.short_value.is_none() { record.value.len() } else { 0 };
                    found.file.push(&record);
                }
            }
            writes.advance()?;
        }
        Ok(())
    }
}

fn record_of(
    values: &mut LargeValues<'_, impl ReadView>,
    key: &[u8],
    commit_ts: Timestamp,
    write: &WriteRecord<'_>,
) -> Result<Record> {
    let user_key = Key::decode_encoded(key)?;
    if write.kind == WriteKind::Delete {
        return Ok(Record::delete(user_key, write.start_ts.0, commit_ts.0));
    }
    let value = match write.short_value {
        Some(value) => Bytes::copy_from_slice(value),
        None => values.load(&Key::from_encoded(key.to_vec()).append_ts(write.start_ts))?,
    };
    Ok(Record::put(user_key, value, write.start_ts.0, commit_ts.0))
}

/// Takes the pair under the cursor, if its key is `key`.
fn read_raw(
    cursor: Option<&mut impl Cursor>,
    key: &[u8],
    found: &mut Found,
    record_of: impl FnOnce(&[u8]) -> Result<Record>,
) -> Result<()> {
    let Some(cursor) = cursor else { return Ok(()) };
    if let Some((_, value)) = cursor.item().filter(|(here, _)| *here == key) {
        found.bytes_read += key.len() + value.len();
        let record = record_of(value)?;
        found.raw.get_or_insert_default().add(&record);
        found.file.push(&record);
        cursor.next()?;
    }
    Ok(())
}

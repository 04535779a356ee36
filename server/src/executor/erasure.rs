//! The batches that delete a range of transactional keys: its values go, the outcomes of its transactions stay.
//!
//! Any record may decide a transaction that has keys elsewhere, or answer a request that is sent again. So each
//! transaction is left as if it had only locked its keys in the range:
//!
//! | record | becomes |
//! | --- | --- |
//! | below the safe point | nothing: garbage collection has resolved the locks that depended on it |
//! | far ahead of the clock | nothing: an earlier release accepted it, and it would block its key for ever |
//! | commit | a commit of kind `Lock`, with the same timestamps |
//! | lock of a put | a lock of kind `Lock` |
//! | rollback mark, any other lock | itself |
//!
//! After each batch a key has its newest value or none, never an older one.

use std::ops::RangeInclusive;

use bytes::Bytes;
use nokv_engine::{Cf, Cursor as _, KeyRange, ReadView, WriteBatch, failpoint};
use nokv_percolator::{Key, Lock, LockKind, Result, Timestamp, WriteKind, WriteRecord};

use super::range_failpoints::DELETE_UNRESOLVED_PRIMARIES;

/// Size at which a batch ends, and above which the records of one key take several batches.
const BATCH_BYTES: usize = 512 << 10;
/// Records that are read before other tasks of the thread get a turn.
const STEP_RECORDS: usize = 1_024;

/// The deletion of a range in which nobody writes meanwhile.
pub(super) struct Erasure<'v, V> {
    view: &'v V,
    rest: Option<Rest>,
    upper: Bytes,
    /// Timestamps of the records that stay.
    kept: RangeInclusive<Timestamp>,
    records_read: usize,
}

/// Where the next batch begins.
enum Rest {
    /// At this bound.
    Keys(Vec<u8>),
    /// With the records before `end` of a key that has too many for one batch.
    History { key: Key, end: Vec<u8> },
}

impl<'v, V: ReadView> Erasure<'v, V> {
    pub(super) fn new(view: &'v V, range: KeyRange<'_>, kept: RangeInclusive<Timestamp>) -> Self {
        let kept = if failpoint::is_on(DELETE_UNRESOLVED_PRIMARIES) { Timestamp::ZERO..=Timestamp::ZERO } else { kept };
        let (rest, upper) = (Some(Rest::Keys(range.start.to_vec())), Bytes::copy_from_slice(range.end));
        Self { view, rest, upper, kept, records_read: 0 }
    }

    /// The next batch, to be applied after the last one. Parts that an earlier attempt has deleted yield none.
    pub(super) async fn next_batch(&mut self) -> Result<Option<WriteBatch>> {
        while let Some(rest) = self.rest.take() {
            let batch = match rest {
                Rest::Keys(lower) => self.of_keys(&lower).await?,
                Rest::History { key, end } => self.of_history(key, &end).await?,
            };
            if !batch.is_empty() {
                return Ok(Some(batch));
            }
        }
        Ok(None)
    }

    /// Deletes the range of some keys from `lower` on, and writes again what stays of them.
    async fn of_keys(&mut self, lower: &[u8]) -> Result<WriteBatch> {
        let (view, upper) = (self.view, self.upper.clone());
        let mut records = view.walk(Cf::Write, KeyRange::new(lower, &upper))?;
        let mut locks = view.cursor(Cf::Lock, KeyRange::new(lower, &upper))?;
        records.seek_to_first()?;
        locks.seek_to_first()?;
        let (mut kept, mut of_key, mut has_changes) = (WriteBatch::new(), WriteBatch::new(), false);
        let mut last = Vec::new();
        let end = 'keys: loop {
            let written = records.key().map(Key::split_ts).transpose()?.map(|(key, _)| key);
            let Some(key) = written.into_iter().chain(locks.key()).min().map(<[u8]>::to_vec) else {
                break upper.to_vec();
            };
            if kept.encoded_bytes() >= BATCH_BYTES {
                self.rest = Some(Rest::Keys(key.clone()));
                break key;
            }
            of_key.clear();
            while let Some((versioned, record)) = records.item()
                && versioned.starts_with(&key)
            {
                let outcome = self.outcome(versioned, record)?;
                has_changes |= outcome.as_deref() != Some(record);
                if let Some(outcome) = outcome {
                    of_key.put(Cf::Write, versioned, &outcome);
                }
                if of_key.encoded_bytes() > BATCH_BYTES {
                    let long = Key::from_encoded(key.clone());
                    self.rest = Some(Rest::History { end: long.behind_versions(), key: long });
                    break 'keys key;
                }
                records.next()?;
                self.count_record().await;
            }
            if locks.key() == Some(&key) {
                has_changes |= self.empty_lock(&key, &mut of_key)?;
                locks.next()?;
                self.count_record().await;
            }
            kept.append(&of_key);
            last = key;
        };
        let mut batch = WriteBatch::new();
        delete_all(view, Cf::Default, KeyRange::new(lower, &end), &mut batch)?;
        if has_changes && !last.is_empty() {
            // Also where there are only locks: their transactions may have committed, and feeds must report the loss.
            let end = if end.is_empty() { Key::from_encoded(last).behind_versions() } else { end };
            batch.delete_range(Cf::Write, lower, &end);
            batch.append(&kept);
        }
        Ok(batch)
    }

    /// Changes the records of `key` one by one, the oldest first. The last batch has the newest put or deletion.
    async fn of_history(&mut self, key: Key, end: &[u8]) -> Result<WriteBatch> {
        let (view, mut batch) = (self.view, WriteBatch::new());
        let mut records = view.walk(Cf::Write, KeyRange::new(key.as_encoded(), end))?;
        records.seek_to_last()?;
        while let Some((versioned, record)) = records.item() {
            let WriteRecord { kind, start_ts, short_value, .. } = WriteRecord::decode(record)?;
            if matches!(kind, WriteKind::Put | WriteKind::Delete) {
                if batch.encoded_bytes() >= BATCH_BYTES {
                    self.rest = Some(Rest::History { key, end: [versioned, &[0]].concat() });
                    return Ok(batch);
                }
                match self.outcome(versioned, record)? {
                    Some(outcome) => batch.put(Cf::Write, versioned, &outcome),
                    None => batch.delete(Cf::Write, versioned),
                }
                if kind == WriteKind::Put && short_value.is_none() {
                    batch.delete(Cf::Default, &key.append_ts(start_ts));
                }
            }
            records.prev()?;
            self.count_record().await;
        }
        self.empty_lock(key.as_encoded(), &mut batch)?;
        if !batch.is_empty() {
            // It covers no record. Feeds and the read cache learn from it that the key is gone.
            batch.delete_range(Cf::Write, key.as_encoded(), &key.append_ts(Timestamp::MAX));
        }
        let behind = key.behind_versions();
        delete_all(view, Cf::Default, KeyRange::new(key.as_encoded(), &behind), &mut batch)?;
        self.rest = Some(Rest::Keys(behind));
        Ok(batch)
    }

    /// What stays of a record of `Cf::Write`.
    fn outcome(&self, versioned: &[u8], record: &[u8]) -> Result<Option<Vec<u8>>> {
        if !self.kept.contains(&Key::split_ts(versioned)?.1) {
            return Ok(None);
        }
        let record = WriteRecord::decode(record)?;
        let kind = if record.kind == WriteKind::Rollback { WriteKind::Rollback } else { WriteKind::Lock };
        Ok(Some(WriteRecord { kind, short_value: None, ..record }.encode()))
    }

    /// Takes the value out of the lock on `key`. Returns whether that changes anything.
    fn empty_lock(&self, key: &[u8], batch: &mut WriteBatch) -> Result<bool> {
        let lock = self.view.get(Cf::Lock, key)?.as_ref().map(Lock::decode).transpose()?;
        match lock {
            Some(lock) if lock.start_ts > *self.kept.end() => batch.delete(Cf::Lock, key),
            Some(lock) if lock.kind == LockKind::Put => {
                batch.put(Cf::Lock, key, &Lock { kind: LockKind::Lock, short_value: None, ..lock }.encode());
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn count_record(&mut self) {
        self.records_read += 1;
        if self.records_read.is_multiple_of(STEP_RECORDS) {
            tokio::task::yield_now().await;
        }
    }
}

/// Adds the deletion of `range` to `batch`, if `cf` holds something there. An open range ends behind its last key.
pub(crate) fn delete_all(view: &impl ReadView, cf: Cf, range: KeyRange<'_>, batch: &mut WriteBatch) -> Result<()> {
    if !range.end.is_empty() && range.start >= range.end {
        return Ok(());
    }
    let mut cursor = view.cursor(cf, range)?;
    cursor.seek_to_last()?;
    match cursor.key() {
        Some(last) if range.end.is_empty() => batch.delete_range(cf, range.start, &[last, &[0]].concat()),
        Some(_) => batch.delete_range(cf, range.start, range.end),
        None => {}
    }
    Ok(())
}

//! Makes the salvaged column families fit together. Damage hits each separately, so a commit record or a lock may have
//! lost its value, and a lock may have outlived its transaction.

use nokv_engine::{
    Cf, Cursor as _, DamagedDatabase, Engine as _, KeyRange, Loss, ReadView as _, RocksEngine, RocksView, WriteBatch,
};
use nokv_percolator::{Holders, Key, SHORT_VALUE_BYTES_MAX, Timestamp, WriteKind, WriteRecord};

use super::report::{Affected, Finding, user_key};
use super::{Salvage, write_if_full};
use crate::{Bytes, Result};

/// Copies the imported tables whose column family was lost with the manifest. Commit records and large values are
/// recognized by their form; what could be either is a commit record, unless `has_value` finds otherwise.
pub(super) fn copy_imported(damaged: &DamagedDatabase, engine: &RocksEngine) -> Result<()> {
    let mut batch = WriteBatch::new();
    damaged.read_imported(&mut |key, value| {
        let is_versioned = Key::split_ts(key).is_ok_and(|(key, _)| Key::decode_encoded(key).is_ok());
        match (is_versioned, WriteRecord::decode(value).is_ok(), value.len() > SHORT_VALUE_BYTES_MAX) {
            (true, true, _) => batch.put(Cf::Write, key, value),
            (true, false, true) => batch.put(Cf::Default, key, value),
            _ => {}
        }
        write_if_full(engine, &mut batch)
    })?;
    Ok(engine.write(&batch, false)?)
}

const OLD_VERSIONS_LOST: &str = "old versions; a read in the past or at a named snapshot may return a wrong value";

impl Salvage {
    /// Removes all keys of a range of stored keys, and reports the range. Call it before [`Salvage::repair`].
    ///
    /// # Errors
    /// [`Error::Disk`](crate::Error::Disk).
    pub fn drop_range(&mut self, range: KeyRange<'_>, cause: &str) -> Result<()> {
        self.drop_range_of(&Cf::DATA, range, cause)
    }

    /// The same in some column families only.
    ///
    /// # Errors
    /// [`Error::Disk`](crate::Error::Disk).
    #[doc(hidden)]
    pub fn drop_range_of(&mut self, families: &[Cf], range: KeyRange<'_>, cause: &str) -> Result<()> {
        let (view, mut batch) = (self.engine.view(), WriteBatch::new());
        for &cf in families {
            let mut cursor = view.walk(cf, range)?;
            cursor.seek_to_first()?;
            while let Some(key) = cursor.key() {
                batch.delete(cf, key);
                write_if_full(&self.engine, &mut batch)?;
                cursor.next()?;
            }
            let loss = Loss::Range { cf, first: range.start.to_vec(), last: range.end.to_vec(), cause: cause.into() };
            let finding = Finding::of(&loss).filter(|finding| !self.report.findings.contains(finding));
            self.report.findings.extend(finding);
        }
        Ok(self.engine.write(&batch, false)?)
    }

    /// Removes the commit records whose values are lost, and counts the keys. Returns the highest timestamp.
    pub(super) fn repair_commits(&mut self) -> Result<Timestamp> {
        let (view, mut batch, mut newest) = (self.engine.view(), WriteBatch::new(), Timestamp::ZERO);
        // The last key whose newest value, or deletion, has been seen; and the last one that was reported.
        let (mut decided, mut reported) = (Vec::new(), Vec::new());
        let (mut old_versions, mut inline_bytes) = (0_u64, 0);
        let mut cursor = view.walk(Cf::Write, KeyRange::ALL)?;
        cursor.seek_to_first()?;
        while let Some((versioned, record)) = cursor.item() {
            let ((key, commit_ts), record) = (Key::split_ts(versioned)?, WriteRecord::decode(record)?);
            newest = newest.max(commit_ts);
            inline_bytes = record.short_value.map_or(0, <[u8]>::len).max(inline_bytes);
            let is_large = record.kind == WriteKind::Put && record.short_value.is_none();
            if is_large && !self.has_value(&view, key, record.start_ts, &mut batch)? {
                // An older version may show instead: nothing has scanned this engine yet, so it has no gaps.
                batch.delete(Cf::Write, versioned);
                if decided == key {
                    old_versions += 1;
                } else if reported != key {
                    reported = key.to_vec();
                    self.report.findings.push(Finding::new(Affected::Key(user_key(key)), "its value is unreadable"));
                }
            } else if matches!(record.kind, WriteKind::Put | WriteKind::Delete) && decided != key {
                decided = key.to_vec();
                self.report.keys += u64::from(record.kind == WriteKind::Put);
            }
            write_if_full(&self.engine, &mut batch)?;
            cursor.next()?;
        }
        self.require_release_for(inline_bytes)?;
        if old_versions > 0 {
            let cause = format!("unreadable values of old versions: {old_versions}");
            self.report.findings.push(Finding::new(Affected::Metadata(OLD_VERSIONS_LOST), cause));
        }
        self.engine.write(&batch, false)?;
        Ok(newest)
    }

    /// Removes the locks of transactions that have ended at their key, or whose values are lost. The others are
    /// resolved as usual. Returns the highest timestamp.
    pub(super) fn repair_locks(&mut self) -> Result<Timestamp> {
        let (view, mut batch, mut newest) = (self.engine.view(), WriteBatch::new(), Timestamp::ZERO);
        let mut inline_bytes = 0;
        let mut cursor = view.walk(Cf::Lock, KeyRange::ALL)?;
        cursor.seek_to_first()?;
        while let Some((key, record)) = cursor.item() {
            let found = Holders::decode(&Bytes::copy_from_slice(record))?;
            let mut kept = found.clone();
            for lock in found.locks() {
                newest = newest.max(lock.start_ts).max(lock.for_update_ts).max(lock.min_commit_ts);
                inline_bytes = lock.short_value.as_ref().map_or(0, Bytes::len).max(inline_bytes);
                if has_ended(&view, key, lock.start_ts)? {
                    kept.take(lock.start_ts);
                } else if lock.has_large_value() && !self.has_value(&view, key, lock.start_ts, &mut batch)? {
                    kept.take(lock.start_ts);
                    let cause = "the value of its last transaction is unreadable";
                    self.report.findings.push(Finding::new(Affected::Key(user_key(key)), cause));
                }
            }
            if kept != found {
                kept.write(&mut batch, key);
            }
            write_if_full(&self.engine, &mut batch)?;
            cursor.next()?;
        }
        self.require_release_for(inline_bytes)?;
        self.engine.write(&batch, false)?;
        Ok(newest)
    }

    /// Closes the new directory to releases that cannot read a record with a value of `inline_bytes`.
    fn require_release_for(&self, inline_bytes: usize) -> Result<()> {
        if inline_bytes > SHORT_VALUE_BYTES_MAX {
            self.engine.require_release("0.4")?;
        }
        Ok(())
    }

    /// True if a large value was copied, or is copied by `batch` now.
    fn has_value(&self, view: &RocksView, key: &[u8], start_ts: Timestamp, batch: &mut WriteBatch) -> Result<bool> {
        let key = Key::from_encoded(key.to_vec()).append_ts(start_ts);
        if view.get(Cf::Default, &key)?.is_some() {
            return Ok(true);
        }
        let value = self.damaged.get(Cf::Default, &key);
        if value.is_none()
            && self.damaged.losses().iter().any(|loss| matches!(loss, Loss::Manifest(_)))
            && view.get(Cf::Write, &key)?.is_some_and(|record| record.len() > SHORT_VALUE_BYTES_MAX)
        {
            // It may be this value, which `copy_imported` has taken for a commit record.
            batch.delete(Cf::Write, &key);
        }
        Ok(value.inspect(|value| batch.put(Cf::Default, &key, value)).is_some())
    }
}

/// True if `key` has a commit record or a rollback mark of the transaction.
fn has_ended(view: &RocksView, key: &[u8], start_ts: Timestamp) -> Result<bool> {
    let end = Key::from_encoded(key.to_vec()).behind_versions();
    let mut cursor = view.walk(Cf::Write, KeyRange::new(key, &end))?;
    cursor.seek_to_first()?;
    while let Some(record) = cursor.value() {
        if WriteRecord::decode(record)?.start_ts == start_ts {
            return Ok(true);
        }
        cursor.next()?;
    }
    Ok(false)
}

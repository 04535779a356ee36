//! A lock or commit record whose value is stored apart has that value. All replicas would share such damage, so
//! comparing them does not show it, and it fails only the requests that read the key.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor as _, KeyRange, ReadView};
use nokv_percolator::{Key, Lock, Result, WriteKind, WriteRecord};

/// The first record in `range` whose value is missing.
///
/// # Errors
/// If a record cannot be read.
pub fn first_broken(view: &impl ReadView, range: KeyRange<'_>) -> Result<Option<String>> {
    for cf in [Cf::Lock, Cf::Write] {
        let mut cursor = view.cursor(cf, range)?;
        cursor.seek_to_first()?;
        while let Some((key, record)) = cursor.item() {
            let value_at = if cf == Cf::Lock {
                // Shared locks have another format, and no value.
                let lock = Lock::decode(&Bytes::copy_from_slice(record)).ok();
                lock.filter(Lock::has_large_value).map(|lock| (key, lock.start_ts))
            } else {
                let (key, record) = (Key::split_ts(key)?.0, WriteRecord::decode(record)?);
                (record.kind == WriteKind::Put && record.short_value.is_none()).then_some((key, record.start_ts))
            };
            if let Some((key, start_ts)) = value_at
                && view.get(Cf::Default, &Key::from_encoded(key.to_vec()).append_ts(start_ts))?.is_none()
            {
                return Ok(Some(format!("{cf:?} of {} from {start_ts}", Key::first_from(key).escape_ascii())));
            }
            cursor.next()?;
        }
    }
    Ok(None)
}

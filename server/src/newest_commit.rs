//! The newest commit in a range of a store's data, which the report of a recovery names.
//! It reads the engine directly, so the range needs no leader.

use nokv_engine::{Cf, Cursor as _, Engine, KeyRange, ReadView as _};
use nokv_percolator::{Error, Key, WriteKind, WriteRecord};

/// The highest commit timestamp in `range` of encoded keys; 0 if there is none. It reads all write records there.
///
/// # Errors
/// The disk fails, or a record is invalid.
pub fn newest_commit(engine: &impl Engine, range: KeyRange<'_>) -> Result<u64, Error> {
    let view = engine.view();
    let mut cursor = view.cursor(Cf::Write, range)?;
    cursor.seek_to_first()?;
    let mut newest = 0;
    while let Some((key, record)) = cursor.item() {
        let (_, timestamp) = Key::split_ts(key)?;
        if timestamp.0 > newest && WriteRecord::decode(record)?.kind != WriteKind::Rollback {
            newest = timestamp.0;
        }
        cursor.next()?;
    }
    Ok(newest)
}

//! A walk over the locks of a range that never reads more than a bounded number of them, and of their bytes, however
//! many transactions have left theirs there, and however many keys these name.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor, KeyRange, ReadView};

use crate::{Holders, Key, Result};

/// Locks read in one walk.
const LOOKED_AT_MAX: usize = 2 * 1024;
/// Size of the locks at which a walk ends.
const BYTES_MAX: usize = 256 << 10;

/// A walk over locks in key order.
pub(crate) struct LockWalk<'v, V: ReadView + 'v> {
    cursor: V::Cursor<'v>,
    budget: usize,
    bytes: usize,
}

impl<'v, V: ReadView> LockWalk<'v, V> {
    pub(crate) fn new(view: &'v V, range: KeyRange<'_>) -> Result<Self> {
        let mut cursor = view.cursor(Cf::Lock, range)?;
        cursor.seek_to_first()?;
        Ok(Self { cursor, budget: LOOKED_AT_MAX, bytes: 0 })
    }

    /// The locks of the next key; `None` at the end of the range or of the walk's budget, which [`Self::resume_at`]
    /// distinguishes.
    pub(crate) fn next(&mut self) -> Result<Option<(Key, Holders)>> {
        if self.budget == 0 || self.bytes >= BYTES_MAX {
            return Ok(None);
        }
        let (Some(key), Some(record)) = (self.cursor.key(), self.cursor.value()) else { return Ok(None) };
        self.budget -= 1;
        self.bytes += key.len() + record.len();
        let found = (Key::from_encoded(Bytes::copy_from_slice(key)), Holders::decode(&Bytes::copy_from_slice(record))?);
        self.cursor.next()?;
        Ok(Some(found))
    }

    /// The first unread lock.
    pub(crate) fn resume_at(&self) -> Option<Key> {
        self.cursor.key().map(|key| Key::from_encoded(Bytes::copy_from_slice(key)))
    }
}

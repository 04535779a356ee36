//! Large values that a scan finds. Those of neighbouring keys are neighbours, too: from the second on, a cursor that
//! moves with the scan reaches them by a step, for a fraction of what a lookup costs.

use bytes::Bytes;
use nokv_engine::{Cf, Cursor, KeyRange, ReadView};

use crate::Result;
use crate::versions::large_value;

/// Values that are passed before a seek. Older versions of a key lie in between, and may have to be read from blob
/// files to be passed.
const STEPS_BEFORE_SEEK: usize = 2;

/// Reads the values that commit records refer to, in key order.
pub struct LargeValues<'v, V: ReadView + 'v> {
    view: &'v V,
    range: [Box<[u8]>; 2],
    reverse: bool,
    /// The first is looked up: there may be no other.
    is_first: bool,
    cursor: Option<V::Cursor<'v>>,
}

impl<'v, V: ReadView> LargeValues<'v, V> {
    /// For the encoded keys in `range`.
    pub fn new(view: &'v V, range: KeyRange<'_>, reverse: bool) -> Self {
        let range = [range.start.into(), range.end.into()];
        Self { view, range, reverse, is_first: true, cursor: None }
    }

    /// The value at `versioned` (key and start timestamp), which a record refers to. Keys come in the scan's order.
    ///
    /// # Errors
    /// [`crate::Error::Corrupt`] if it is missing, and those of the engine.
    pub fn load(&mut self, versioned: &[u8]) -> Result<Bytes> {
        if std::mem::take(&mut self.is_first) {
            return large_value(self.view, versioned);
        }
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            None => {
                let [start, end] = &self.range;
                let mut cursor = self.view.impatient_cursor(Cf::Default, KeyRange::new(start, end))?;
                cursor.seek(versioned)?;
                self.cursor.insert(cursor)
            }
        };
        for _ in 0..STEPS_BEFORE_SEEK {
            match cursor.key() {
                Some(key) if key < versioned && !self.reverse => cursor.next()?,
                Some(key) if key > versioned && self.reverse => cursor.prev()?,
                _ => break,
            }
        }
        if cursor.key() != Some(versioned) {
            cursor.seek(versioned)?;
        }
        let found = cursor.value().filter(|_| cursor.key() == Some(versioned));
        found.map_or_else(|| large_value(self.view, versioned), |value| Ok(Bytes::copy_from_slice(value)))
    }
}

impl<V: ReadView> std::fmt::Debug for LargeValues<'_, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LargeValues").finish_non_exhaustive()
    }
}

//! The memory that a request holds, counted as it grows and reserved from the caller in large steps.
//! A buffer is counted after each value that is appended, so the count lags by one value at most.

use crate::error::Stop;

/// Asked for additional bytes before a request goes on to hold them; `false` ends the request. The first 64 KiB are not
/// asked for, and nothing is given back before the request ends.
pub type Reserve<'a> = &'a mut dyn FnMut(usize) -> bool;

const STEP_BYTES: usize = 64 << 10;

/// What an entry of a collection costs beside its contents: headers, the allocator's rounding, spare capacity.
pub(crate) const ENTRY_BYTES: usize = 96;

pub(crate) struct Budget<'a> {
    reserve: Reserve<'a>,
    used: usize,
    granted: usize,
}

impl<'a> Budget<'a> {
    pub fn new(reserve: Reserve<'a>) -> Self {
        Budget { reserve, used: 0, granted: STEP_BYTES }
    }

    pub fn charge(&mut self, bytes: usize) -> Result<(), Stop> {
        self.used += bytes;
        if self.used > self.granted {
            let step = (self.used - self.granted).next_multiple_of(STEP_BYTES);
            if !(self.reserve)(step) {
                return Err(Stop::OutOfMemory);
            }
            self.granted += step;
        }
        Ok(())
    }

    pub fn release(&mut self, bytes: usize) {
        debug_assert!(bytes <= self.used, "only what was charged is released");
        self.used = self.used.saturating_sub(bytes);
    }

    /// Charges for what `write` appends to `buffer`.
    pub fn append(&mut self, buffer: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), Stop> {
        let before = buffer.len();
        write(buffer);
        self.charge(buffer.len() - before)
    }

    /// Empties a buffer whose contents were charged.
    pub fn clear(&mut self, buffer: &mut Vec<u8>) {
        self.release(buffer.len());
        buffer.clear();
    }

    /// Overwrites a buffer whose contents were charged.
    pub fn replace(&mut self, buffer: &mut Vec<u8>, contents: &[u8]) -> Result<(), Stop> {
        self.clear(buffer);
        buffer.shrink_to(2 * contents.len());
        self.append(buffer, |buffer| buffer.extend_from_slice(contents))
    }
}

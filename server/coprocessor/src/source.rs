//! Where the pairs come from: the trait that a store implements, and the walk over the ranges of a request.
//! The source pushes borrowed pairs, so that a row that is filtered out or summed is never copied.

use std::ops::ControlFlow;

use crate::error::{Interrupted, Stop};

/// User keys from `start` up to but excluding `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub start: Vec<u8>,
    /// The key after the last; empty for no bound.
    pub end: Vec<u8>,
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending keys.
    Forward,
    /// Descending keys.
    Backward,
}

/// The pairs that are visible to a request.
pub trait Source {
    /// Why a scan fails: a lock, a deadline, the disk.
    type Error;

    /// Calls `visit` with the key and value of each pair in `range`, until it breaks. The range is not empty.
    #[allow(clippy::type_complexity, reason = "an alias would hide the one thing that an implementer needs")]
    fn scan(
        &mut self,
        range: &KeyRange,
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Self::Error>;
}

/// Visits the pairs of all ranges, in the order given or in its reverse, until `visit` breaks or fails.
pub(crate) fn walk<S: Source>(
    source: &mut S,
    ranges: &[KeyRange],
    direction: Direction,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Stop>,
) -> Result<(), Interrupted<S::Error>> {
    let mut ranges = ranges.iter().filter(|range| range.end.is_empty() || range.start < range.end);
    let mut ended = None;
    while let Some(range) = if direction == Direction::Forward { ranges.next() } else { ranges.next_back() } {
        let mut step = |key: &[u8], value: &[u8]| match visit(key, value) {
            Ok(ControlFlow::Continue(())) => ControlFlow::Continue(()),
            result => {
                ended = Some(result);
                ControlFlow::Break(())
            }
        };
        source.scan(range, direction, &mut step).map_err(Interrupted::Source)?;
        if let Some(result) = ended {
            return result.map(drop).map_err(Interrupted::Executor);
        }
    }
    Ok(())
}

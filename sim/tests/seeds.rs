//! The seeds of a long test.
//! `scripts/check_long.sh` sets them from its offset.

use std::ops::Range;

/// The range that `SEEDS=A..B` names, or else `usual`.
pub fn chosen(usual: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("SEEDS") else { return usual };
    let range = text.split_once("..").and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    range.filter(|range| !range.is_empty()).expect("SEEDS must be a range such as 100..200")
}

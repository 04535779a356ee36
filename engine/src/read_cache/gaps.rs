//! Gaps: ranges of `Cf::Write` in which a scan found only obsolete records. Later scans skip and extend the gaps.
//!
//! ```text
//!   a: Put Put Put   b: Delete Put   (tombstones)   c: Lock Lock Put
//!         └───────────────────── gap ───────────────────────────┘
//! ```
//!
//! A put or deletion that is written into a gap removes the range from the start of its key through its record.
//!
//! Each scan stores its result as a separate piece. Merging the piece immediately would make the whole gap unusable for
//! slightly older readers. Two adjacent pieces are merged once the newer pieces near them save at least as many steps.
//! A gap therefore has a logarithmic number of pieces, and an older reader's extra work is proportional to its lag.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::record::{Written, between_keys, is_change};
use super::{ReadCacheStatistics, WriteBounds};
use crate::KeyRange;
use crate::failpoint::{self, KEEP_GAP_AT_WRITE, KEEP_OUTDATED_GAPS};

/// The memory overhead of a piece and of a recent change, excluding their keys.
const PIECE_BYTES: usize = 192;
const RECENT_BYTES: usize = 48;
/// Recent changes may use the memory limit divided by this number.
const RECENT_SHARE: usize = 4;
/// The maximum number of pieces that one search examines. It bounds how long a search blocks the writer.
const PIECES_SEARCHED_MAX: usize = 64;

/// A range that readers at or above `floor_ts` can skip. Every record in the range is one of the following:
/// - a record of kind `Lock` or `Rollback`;
/// - a record older than a put or deletion of the same key at or below `floor_ts`;
/// - a deletion at or below `floor_ts`, if all older records of its key are also in the gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The inclusive start of the gap.
    pub start: Bytes,
    /// The exclusive end of the gap; empty if there is no upper bound.
    pub end: Bytes,
    /// The lowest read timestamp at which the gap may be skipped.
    pub floor_ts: u64,
}

/// A stored part of a gap. Each piece is a valid [`Gap`] by itself.
#[derive(Clone, Debug)]
struct Piece {
    end: Bytes,
    floor_ts: u64,
    /// The number of the first write from which the piece is valid.
    since: u64,
    /// The creation order: newer pieces have higher numbers.
    serial: u64,
    /// The estimated number of cursor steps that the piece saves.
    weight: u64,
    starts_at_cut: bool,
    ends_at_cut: bool,
}

#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The pieces by start key. They do not overlap.
    pieces: BTreeMap<Bytes, Piece>,
    pieces_bytes: usize,
    bytes_max: usize,
    steps_min: u64,
    serial: u64,
    skipped: u64,
    /// The write number and key of every put and deletion after write `recent_after`, oldest first. A gap that a scan
    /// reports is checked against the changes made after the scan took its view.
    recent: VecDeque<(u64, Box<[u8]>)>,
    recent_after: u64,
    recent_bytes: usize,
}

/// True if `position` lies before `end`, which is unbounded if empty.
fn is_before(position: &[u8], end: &[u8]) -> bool {
    end.is_empty() || position < end
}

impl Piece {
    fn holds_for(&self, version: u64, applied: u64) -> bool {
        self.floor_ts <= version && self.since <= applied
    }
}

impl Gaps {
    pub(super) fn new(bytes_max: usize, steps_min: u64) -> Self {
        Self { bytes_max, steps_min, ..Self::default() }
    }

    pub(super) fn resize(&mut self, bytes_max: usize, steps_min: u64) {
        (self.bytes_max, self.steps_min) = (bytes_max, steps_min);
        self.evict();
    }

    pub(super) fn add_to(&self, statistics: &mut ReadCacheStatistics) {
        statistics.gaps_skipped += self.skipped;
        statistics.bytes += (self.pieces_bytes + self.recent_bytes) as u64;
    }

    pub(super) fn first(&mut self, range: KeyRange<'_>, version: u64, applied: u64) -> Option<Gap> {
        let from = self.piece_at(range.start).map_or(range.start, |(start, _)| start);
        let pieces = self.pieces.range::<[u8], _>((Included(from), Unbounded));
        let mut pieces = pieces.take_while(|(start, _)| is_before(start, range.end)).enumerate();
        let (_, (start, first)) =
            pieces.find(|(count, (_, piece))| piece.holds_for(version, applied) || *count == PIECES_SEARCHED_MAX)?;
        if !first.holds_for(version, applied) {
            return Some(Gap { start: start.clone(), end: start.clone(), floor_ts: 0 });
        }
        let (mut end, mut floor_ts) = (&first.end, first.floor_ts);
        for (_, (start, piece)) in pieces {
            if start != end || !piece.holds_for(version, applied) {
                break;
            }
            (end, floor_ts) = (&piece.end, floor_ts.max(piece.floor_ts));
        }
        self.skipped += 1;
        Some(Gap { start: start.clone(), end: end.clone(), floor_ts })
    }

    pub(super) fn last(&mut self, range: KeyRange<'_>, version: u64, applied: u64, may_overlap: bool) -> Option<Gap> {
        let is_within = |piece: &Piece| may_overlap || (!piece.end.is_empty() && piece.end <= range.end);
        let pieces = self.pieces.range::<[u8], _>((Unbounded, range.bounds().1)).rev();
        let pieces = pieces.take_while(|(_, piece)| is_before(range.start, &piece.end));
        let mut pieces = pieces.filter(|(_, piece)| is_within(piece)).enumerate();
        let (_, (mut start, last)) =
            pieces.find(|(count, (_, piece))| piece.holds_for(version, applied) || *count == PIECES_SEARCHED_MAX)?;
        if !last.holds_for(version, applied) {
            return Some(Gap { start: last.end.clone(), end: last.end.clone(), floor_ts: 0 });
        }
        let mut floor_ts = last.floor_ts;
        for (_, (before, piece)) in pieces {
            if piece.end != start || !piece.holds_for(version, applied) {
                break;
            }
            (start, floor_ts) = (before, floor_ts.max(piece.floor_ts));
        }
        self.skipped += 1;
        Some(Gap { start: start.clone(), end: last.end.clone(), floor_ts })
    }

    /// Stores a gap that a view found, except for the keys that were written after the view's `applied`.
    pub(super) fn keep(&mut self, range: KeyRange<'_>, floor_ts: u64, weight: u64, moment: WriteBounds) {
        let WriteBounds { applied, announced } = moment;
        if applied < self.recent_after || !is_before(range.start, range.end) {
            return;
        }
        self.serial += 1;
        let (end, since, serial) = (Bytes::copy_from_slice(range.end), announced, self.serial);
        let piece = Piece { end, floor_ts, since, serial, weight, starts_at_cut: false, ends_at_cut: false };
        if !self.fill_holes(Bytes::copy_from_slice(range.start), &piece) {
            return;
        }
        let recent = std::mem::take(&mut self.recent);
        let later = recent.iter().rev().take_while(|(number, _)| *number > applied);
        for written in later.filter_map(|(_, versioned)| Written::new(versioned, None)) {
            let is_within = written.versioned >= range.start && is_before(written.key, range.end);
            if is_within && !failpoint::is_on(KEEP_OUTDATED_GAPS) {
                self.cut(&written);
            }
        }
        self.recent = recent;
        self.join_within(range);
        self.evict();
    }

    pub(super) fn announce(&mut self, written: &Written<'_>, number: u64) {
        if !written.record.is_some_and(is_change) {
            return;
        }
        if !failpoint::is_on(KEEP_GAP_AT_WRITE) {
            self.cut(written);
            self.evict();
        }
        self.recent.push_back((number, written.versioned.into()));
        self.recent_bytes += RECENT_BYTES + written.versioned.len();
        while self.recent_bytes > self.bytes_max / RECENT_SHARE
            && let Some((number, versioned)) = self.recent.pop_front()
        {
            self.recent_bytes -= RECENT_BYTES + versioned.len();
            self.recent_after = self.recent_after.max(number);
        }
    }

    pub(super) fn announce_range(&mut self, range: KeyRange<'_>, number: u64) {
        self.recent_after = number;
        if is_before(range.start, range.end) {
            self.clear(range);
        }
    }

    /// Removes a written change and the newer records of its key from the gaps. A deletion among those records could no
    /// longer be skipped, because it is not in one gap with all the records that it hides.
    fn cut(&mut self, written: &Written<'_>) {
        let last = self.pieces.range::<[u8], _>((Unbounded, Included(written.versioned))).next_back();
        if last.is_some_and(|(_, piece)| is_before(written.key, &piece.end)) {
            self.clear(KeyRange::new(written.key, &[written.versioned, &[0]].concat()));
        }
    }

    /// Removes `range` from the pieces. A remainder between two cuts is also dropped if it saves few steps. Otherwise
    /// every key written into a gap would leave a piece, and a scan would have to seek from piece to piece.
    fn clear(&mut self, range: KeyRange<'_>) {
        while let Some((start, piece)) = self.pieces.range::<[u8], _>((Unbounded, range.bounds().1)).next_back()
            && is_before(range.start, &piece.end)
        {
            let (start, mut piece) = (start.clone(), piece.clone());
            self.remove(&start);
            let (has_left, has_right) =
                (start < range.start, !range.end.is_empty() && is_before(range.end, &piece.end));
            if has_left && has_right {
                piece.weight /= 2;
            }
            let is_heavy = piece.weight >= self.steps_min;
            if has_right && (is_heavy || !piece.ends_at_cut) {
                self.insert(Bytes::copy_from_slice(range.end), Piece { starts_at_cut: true, ..piece.clone() });
            }
            if has_left && (is_heavy || !piece.starts_at_cut) {
                self.insert(start, Piece { end: Bytes::copy_from_slice(range.start), ends_at_cut: true, ..piece });
            }
        }
    }

    /// Adds the parts of a gap that no piece covers yet. Each part extends to the end of its last key, so that a
    /// deletion stays with the records that it hides. Returns false if nothing was added.
    fn fill_holes(&mut self, mut from: Bytes, gap: &Piece) -> bool {
        let mut has_added = false;
        loop {
            from = match self.piece_at(&from) {
                Some((_, piece)) => piece.end.clone(),
                None => {
                    let next = self.pieces.range::<[u8], _>((Excluded(&*from), Unbounded)).next();
                    let end = next.map(|(start, _)| between_keys(start)).filter(|end| is_before(end, &gap.end));
                    let end = end.map_or_else(|| gap.end.clone(), Bytes::from);
                    self.clear(KeyRange::new(&from, &end));
                    self.insert(from, Piece { end: end.clone(), ..gap.clone() });
                    has_added = true;
                    end
                }
            };
            if from.is_empty() || !is_before(&from, &gap.end) {
                return has_added;
            }
        }
    }

    /// Merges adjacent pieces in and around `range` if their combined weight is at most that of the newer pieces there.
    fn join_within(&mut self, range: KeyRange<'_>) {
        let mut from = self.piece_at(range.start).map_or(range.start, |(start, _)| start);
        for (start, piece) in self.pieces.range::<[u8], _>((Unbounded, Excluded(from))).rev().take(PIECES_SEARCHED_MAX)
        {
            if piece.end != from {
                break;
            }
            from = start;
        }
        let mut chain: Vec<(Bytes, Piece)> = Vec::new();
        for (start, piece) in self.pieces.range::<[u8], _>((Included(from), Unbounded)).take(2 * PIECES_SEARCHED_MAX) {
            if !is_before(start, range.end) && chain.last().is_none_or(|(_, last)| last.end != start) {
                break;
            }
            chain.push((start.clone(), piece.clone()));
        }
        let mut at = 0;
        while let Some([(start, left), (middle, right)]) = chain.get(at..at + 2) {
            at += 1;
            let (serial, weight) = (left.serial.max(right.serial), left.weight + right.weight);
            let younger = chain.iter().filter(|(_, piece)| piece.serial > serial);
            if left.end != middle || younger.map(|(_, piece)| piece.weight).sum::<u64>() < weight {
                continue;
            }
            let (floor_ts, since) = (left.floor_ts.max(right.floor_ts), left.since.max(right.since));
            let joined = Piece { floor_ts, since, serial, weight, starts_at_cut: left.starts_at_cut, ..right.clone() };
            self.remove(start);
            self.remove(middle);
            self.insert(start.clone(), joined);
            at += 1;
        }
    }

    /// While the pieces exceed the memory limit, evicts the half with the lowest weights. The remaining weights are
    /// halved, so that pieces that no scan extends are eventually evicted.
    fn evict(&mut self) {
        while self.pieces_bytes > self.bytes_max - self.bytes_max / RECENT_SHARE {
            let mut pieces: Vec<_> = std::mem::take(&mut self.pieces).into_iter().collect();
            pieces.sort_by_key(|(_, piece)| (piece.weight, piece.serial));
            self.pieces_bytes = 0;
            for (start, piece) in pieces.split_off(pieces.len().div_ceil(2)) {
                self.insert(start, Piece { weight: piece.weight / 2, ..piece });
            }
        }
    }

    fn piece_at(&self, position: &[u8]) -> Option<(&Bytes, &Piece)> {
        let last = self.pieces.range::<[u8], _>((Unbounded, Included(position))).next_back();
        last.filter(|(_, piece)| is_before(position, &piece.end))
    }

    fn insert(&mut self, start: Bytes, piece: Piece) {
        self.pieces_bytes += PIECE_BYTES + start.len() + piece.end.len();
        self.pieces.insert(start, piece);
    }

    fn remove(&mut self, start: &[u8]) {
        if let Some(piece) = self.pieces.remove(start) {
            self.pieces_bytes -= PIECE_BYTES + start.len() + piece.end.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Vec<u8> {
        [&number.to_be_bytes()[1..], b"\0\xfe"].concat()
    }

    fn at(write: u64) -> WriteBounds {
        WriteBounds { applied: write, announced: write }
    }

    fn put(gaps: &mut Gaps, number: u64) {
        let versioned = [key(number), vec![0; 8]].concat();
        gaps.announce(&Written::new(&versioned, Some(b"\x11")).unwrap(), number);
    }

    #[test]
    fn a_growing_gap_has_few_pieces_and_serves_older_readers() {
        let mut gaps = Gaps::new(1 << 20, 16);
        for ts in 1..=2_000 {
            gaps.keep(KeyRange::new(&key(0), &key(ts)), ts, 16, at(0));
        }
        assert!(gaps.pieces.len() < 40, "{} pieces", gaps.pieces.len());
        for behind in [0, 1, 10, 100] {
            let gap = gaps.first(KeyRange::ALL, 2_000 - behind, 0).unwrap();
            assert!(gap.start == key(0) && gap.end >= key(2_000 - 2 * behind), "{behind} behind: {gap:?}");
        }
    }

    #[test]
    fn writes_into_a_gap_leave_few_pieces_and_keep_both_ends() {
        let mut gaps = Gaps::new(1 << 20, 16);
        gaps.keep(KeyRange::new(&key(0), &key(5_000)), 1, 1_000, at(0));
        (1_000..2_000).for_each(|number| put(&mut gaps, number));
        assert!(gaps.pieces.len() < 10, "{} pieces", gaps.pieces.len());
        assert_eq!(gaps.first(KeyRange::ALL, 1, 0).unwrap().end, key(1_000));
        assert_eq!(gaps.last(KeyRange::ALL, 1, 0, true).unwrap().end, key(5_000));
    }

    #[test]
    fn eviction_respects_the_limit_and_keeps_the_heaviest_gaps() {
        let mut gaps = Gaps::new(64 << 10, 16);
        for number in 0..1_000 {
            let weight = if number == 0 { 1 << 20 } else { 16 };
            gaps.keep(KeyRange::new(&key(3 * number), &key(3 * number + 1)), 1, weight, at(u64::MAX));
            put(&mut gaps, 3 * number + 2);
            assert!(gaps.pieces_bytes + gaps.recent_bytes <= 64 << 10);
        }
        assert_eq!(gaps.first(KeyRange::ALL, 1, u64::MAX).unwrap().start, key(0));
    }
}

//! Gaps: ranges of `Cf::Write` in which a scan has found only history. Later scans leave them out, and extend them.
//!
//! ```text
//!   a: Put Put Put   b: Delete Put   (tombstones)   c: Lock Lock Put
//!         └───────────────────── gap ───────────────────────────┘
//! ```
//!
//! A put or deletion that is written into a gap cuts it, from the beginning of its key up to its record. Scans keep
//! what they find as pieces of their own: joined to the rest, it would close the whole gap to every reader that is a
//! moment older. Two pieces are joined once the younger ones beside them outweigh them. So a gap has a logarithmic
//! number of pieces, and a reader that is behind pays in proportion to how far.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::record::{Written, between_keys, is_change};
use super::{Moment, ReadCacheStatistics};
use crate::KeyRange;
use crate::failpoint::{self, KEEP_GAP_AT_WRITE, KEEP_OUTDATED_GAPS};

/// Memory that a piece, and a recent change, take besides their keys.
const PIECE_BYTES: usize = 192;
const RECENT_BYTES: usize = 48;
/// Share of the memory for recent changes.
const RECENT_SHARE: usize = 4;
/// Pieces that one search looks at, which bounds the time that the writer is kept waiting.
const PIECES_SEARCHED_MAX: usize = 64;

/// A range whose records make no difference to readers at `floor_ts` and above. Each of them is a lock record or a
/// rollback mark; or is older than a change of its key at or below `floor_ts`; or is a deletion at or below `floor_ts`
/// that is in the gap together with all older records of its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// First position, inclusive.
    pub start: Bytes,
    /// First position behind it; empty = to the end.
    pub end: Bytes,
    /// The lowest timestamp at which it may be skipped.
    pub floor_ts: u64,
}

/// A gap, or one of several that follow each other. Each is a [`Gap`] by itself.
#[derive(Clone, Debug)]
struct Piece {
    end: Bytes,
    floor_ts: u64,
    /// The write from which on it holds.
    since: u64,
    /// Higher for younger pieces.
    serial: u64,
    /// Steps that it saves, by estimate.
    weight: u64,
    starts_at_cut: bool,
    ends_at_cut: bool,
}

#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// By their starts; none overlaps another.
    pieces: BTreeMap<Bytes, Piece>,
    pieces_bytes: usize,
    bytes_max: usize,
    steps_min: u64,
    serial: u64,
    skipped: u64,
    /// The positions of all puts and deletions after write `recent_after`, with their writes, the oldest first: a scan
    /// reports what its view showed, and these may have come since.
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
        self.make_room();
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

    /// Keeps a gap that a view has shown, without what was written after the view's `applied`.
    pub(super) fn keep(&mut self, range: KeyRange<'_>, floor_ts: u64, weight: u64, moment: Moment) {
        let Moment { applied, announced } = moment;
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
        self.make_room();
    }

    pub(super) fn announce(&mut self, written: &Written<'_>, number: u64) {
        if !written.record.is_some_and(is_change) {
            return;
        }
        if !failpoint::is_on(KEEP_GAP_AT_WRITE) {
            self.cut(written);
            self.make_room();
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

    /// Takes a change out of the gaps, and the newer records of its key: a deletion among them no longer is in one gap
    /// with all that it hides.
    fn cut(&mut self, written: &Written<'_>) {
        let last = self.pieces.range::<[u8], _>((Unbounded, Included(written.versioned))).next_back();
        if last.is_some_and(|(_, piece)| is_before(written.key, &piece.end)) {
            self.clear(KeyRange::new(written.key, &[written.versioned, &[0]].concat()));
        }
    }

    /// Takes `range` out of the pieces. A light rest between two cuts goes, too: else keys that are written into a gap
    /// would leave a piece each, and a scan would seek from one to the next.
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

    /// Adds the parts of a gap that no piece covers yet. Each goes on to the end of its last key, so that a deletion
    /// stays with what it hides. False if there is none.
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

    /// Joins neighbours in and around `range` that weigh no more than the younger pieces there.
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

    /// Drops the lighter half of the pieces if they take too much memory. The others lose weight, so that those that
    /// nobody extends go in the end.
    fn make_room(&mut self) {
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

    fn at(write: u64) -> Moment {
        Moment { applied: write, announced: write }
    }

    fn put(gaps: &mut Gaps, number: u64) {
        let versioned = [key(number), vec![0; 8]].concat();
        gaps.announce(&Written::new(&versioned, Some(b"\x11")).unwrap(), number);
    }

    #[test]
    fn a_gap_that_grows_has_few_pieces_and_serves_readers_that_are_behind() {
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
    fn keys_written_into_a_gap_leave_few_pieces_and_its_ends() {
        let mut gaps = Gaps::new(1 << 20, 16);
        gaps.keep(KeyRange::new(&key(0), &key(5_000)), 1, 1_000, at(0));
        (1_000..2_000).for_each(|number| put(&mut gaps, number));
        assert!(gaps.pieces.len() < 10, "{} pieces", gaps.pieces.len());
        assert_eq!(gaps.first(KeyRange::ALL, 1, 0).unwrap().end, key(1_000));
        assert_eq!(gaps.last(KeyRange::ALL, 1, 0, true).unwrap().end, key(5_000));
    }

    #[test]
    fn it_takes_no_more_memory_than_it_may_and_keeps_what_saves_most() {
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

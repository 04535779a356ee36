//! A scan's cursor over records, which leaves out the [gaps](nokv_engine::Gap) that earlier scans have found and
//! reports those that this one finds. The engine's cursor ends at the next gap, and another one begins behind it: a
//! single step into a gap could pass any number of the engine's own tombstones.

use bytes::Bytes;
use nokv_engine::{CacheView, Cf, Cursor, Gap, KeyRange, ReadView, tombstones_passed};

use super::Scan;
use crate::{Result, Timestamp};

/// Cost of placing a new cursor, in steps.
const PLACING_STEPS: u64 = 4;

pub(super) struct ScanRecords<'v, V: ReadView + 'v> {
    pub(super) view: &'v V,
    cache: Option<CacheView<'v>>,
    version: Timestamp,
    reverse: bool,
    /// On a record, unless the scan has none left.
    cursor: Option<V::Cursor<'v>>,
    /// Start and end of what lies behind the next gap.
    rest: Option<(Bytes, Bytes)>,
    /// The end of the range that the scan is heading for.
    goal: Bytes,
    /// Where the scan has last left a record that matters, and its steps until then.
    run_from: Vec<u8>,
    run_from_steps: u64,
    /// All that was passed as history is that for readers from here on.
    floor_ts: Timestamp,
    steps: u64,
    /// This thread's count of tombstones when they were last added to `steps`.
    tombstones: u64,
}

/// What a scan has found among the records of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Passed {
    /// Timestamp of the change that it sees, and true if that is a put.
    pub(super) change: Option<(Timestamp, bool)>,
    /// There may be changes above the scan's version.
    pub(super) has_newer: bool,
    /// [`ScanRecords::steps`] at the change.
    pub(super) steps: u64,
}

impl<'v, V: ReadView> ScanRecords<'v, V> {
    /// Goes to the scan's first record.
    pub(super) fn new(view: &'v V, scan: &Scan<'_>) -> Result<Self> {
        let KeyRange { start, end } = scan.range;
        let (outset, goal) = if scan.reverse { (end, start) } else { (start, end) };
        let mut records = Self {
            view,
            cache: view.cache(),
            version: scan.read.version,
            reverse: scan.reverse,
            cursor: None,
            rest: None,
            goal: Bytes::copy_from_slice(goal),
            run_from: outset.to_vec(),
            run_from_steps: 0,
            floor_ts: Timestamp::ZERO,
            steps: 0,
            tombstones: tombstones_passed(),
        };
        records.open(scan.range, true)?;
        records.go_to(None)?;
        records.steps();
        Ok(records)
    }

    /// Key and bytes of the record under the cursor.
    pub(super) fn item(&self) -> Option<(&[u8], &[u8])> {
        self.cursor.as_ref()?.item()
    }

    pub(super) fn key(&self) -> Option<&[u8]> {
        self.cursor.as_ref()?.key()
    }

    /// Moves to the next record in the scan's direction.
    pub(super) fn advance(&mut self) -> Result<()> {
        let Some(cursor) = &mut self.cursor else { return Ok(()) };
        self.steps += 1;
        if self.reverse { cursor.prev() } else { cursor.next() }?;
        if self.rest.is_some() && cursor.key().is_none() && self.open_rest()? {
            self.go_to(None)?;
        }
        Ok(())
    }

    /// Moves to the first record from `target` on in the scan's direction, or to the first of the cursor's range.
    pub(super) fn go_to(&mut self, target: Option<&[u8]>) -> Result<()> {
        loop {
            if let Some(cursor) = &mut self.cursor {
                match (target, self.reverse) {
                    (Some(target), false) => cursor.seek(target),
                    (Some(target), true) => cursor.seek_for_prev(target),
                    (None, false) => cursor.seek_to_first(),
                    (None, true) => cursor.seek_to_last(),
                }?;
            }
            if self.key().is_some() || !self.open_rest()? {
                return Ok(());
            }
        }
    }

    /// Steps so far, those over the engine's tombstones included.
    pub(super) fn steps(&mut self) -> u64 {
        let tombstones = tombstones_passed();
        self.steps += tombstones.saturating_sub(std::mem::replace(&mut self.tombstones, tombstones));
        self.steps
    }

    /// Notes what was found of `key`. A visible put, and whatever is too new to be seen, end a run of history.
    pub(super) fn pass(&mut self, key: &[u8], Passed { change, has_newer, steps }: Passed) {
        self.floor_ts = self.floor_ts.max(change.map_or(Timestamp::ZERO, |(at, _)| at));
        let put_ts = change.filter(|(_, is_put)| *is_put).map(|(at, _)| (!at.0).to_be_bytes());
        let visible_from = (!self.version.0).to_be_bytes();
        if has_newer && !self.reverse {
            self.end_run(&[key], &[key, &visible_from], steps);
        }
        if let Some(ts) = &put_ts {
            self.end_run(&[key, ts], &[key, ts, &[0]], steps);
        }
        if has_newer && self.reverse {
            self.end_run(&[key], &[key, &visible_from], steps);
        }
    }

    /// Forward: passes the record under the cursor, which is the newest of `key` and a visible put.
    #[inline]
    pub(super) fn pass_put(&mut self, key: &[u8], at: Timestamp) -> Result<()> {
        let (steps, ts) = (self.steps(), (!at.0).to_be_bytes());
        self.floor_ts = self.floor_ts.max(at);
        if self.is_worth_a_gap(steps) {
            self.keep_gap(&[key, &ts].concat(), steps);
        }
        self.run_from.clear();
        self.run_from.extend_from_slice(key);
        self.run_from.extend_from_slice(&ts);
        self.run_from.push(0);
        self.run_from_steps = steps;
        self.advance()
    }

    /// Goes on after a pause, perhaps on another thread.
    pub(super) fn resume(&mut self) {
        self.tombstones = tombstones_passed();
    }

    /// Reports the history that was passed up to the cursor, which stands between two keys.
    pub(super) fn pause(&mut self) {
        let steps = self.steps();
        if self.is_worth_a_gap(steps) {
            let behind: &[u8] = if self.reverse { &[0] } else { &[] };
            self.keep_gap(&self.key().map_or_else(|| self.goal.to_vec(), |key| [key, behind].concat()), steps);
            self.run_from_steps = steps;
        }
    }

    /// Ends the run at the records from `start` up to `end`, which matter, and begins another behind them.
    fn end_run(&mut self, start: &[&[u8]], end: &[&[u8]], steps: u64) {
        let (near, far) = if self.reverse { (end, start) } else { (start, end) };
        if self.is_worth_a_gap(steps) {
            self.keep_gap(&near.concat(), steps);
        }
        self.run_from.clear();
        far.iter().for_each(|part| self.run_from.extend_from_slice(part));
        self.run_from_steps = steps;
    }

    fn is_worth_a_gap(&self, steps: u64) -> bool {
        self.cache.is_some_and(|cache| steps >= self.run_from_steps + cache.gap_steps_min())
    }

    fn keep_gap(&self, until: &[u8], steps: u64) {
        let range =
            if self.reverse { KeyRange::new(until, &self.run_from) } else { KeyRange::new(&self.run_from, until) };
        if let Some(cache) = self.cache {
            cache.keep_gap(range, self.floor_ts.0, steps - self.run_from_steps);
        }
    }

    /// Opens a cursor behind the next gap; false if the range ends there.
    fn open_rest(&mut self) -> Result<bool> {
        let Some((start, end)) = self.rest.take() else { return Ok(false) };
        self.steps += PLACING_STEPS;
        self.open(KeyRange::new(&start, &end), false).map(|()| true)
    }

    /// Opens a cursor on `range` up to its next gap, unless it begins with one.
    fn open(&mut self, range: KeyRange<'_>, is_outset: bool) -> Result<()> {
        let gap = self.cache.and_then(|cache| match self.reverse {
            false => cache.first_gap(range, self.version.0),
            true => cache.last_gap(range, self.version.0, is_outset),
        });
        let Some(Gap { start, end, floor_ts }) = gap else {
            self.cursor = Some(self.view.cursor(Cf::Write, range)?);
            return Ok(());
        };
        self.floor_ts = self.floor_ts.max(Timestamp(floor_ts));
        let before = (range.start < &*start).then(|| (Bytes::copy_from_slice(range.start), start));
        let is_inside = !end.is_empty() && (range.end.is_empty() || &*end < range.end);
        let behind = is_inside.then(|| (end, Bytes::copy_from_slice(range.end)));
        let (near, rest) = if self.reverse { (behind, before) } else { (before, behind) };
        self.cursor = near.map(|(start, end)| self.view.cursor(Cf::Write, KeyRange::new(&start, &end))).transpose()?;
        self.rest = rest;
        Ok(())
    }
}

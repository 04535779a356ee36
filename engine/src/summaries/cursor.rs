//! Reading [`Cf::Write`] forwards, run by run.
//! What a cursor has read becomes the new summaries of those keys.

use std::fmt;

use super::map::{Summary, start_of_key};
use super::{Run, SummaryView, Wanted, is_before};
use crate::failpoint::{self, SUMMARIES_SPLIT_KEYS};
use crate::read_cache::{between_keys, is_put};
use crate::{Cf, Cursor as _, KeyRange, ReadView, Result, prefix};

/// A step of [`summarize`] reads up to this many times its limit to reach the end of a key.
const LONG_KEY_FACTOR: u64 = 8;

/// A forward cursor over [`Cf::Write`] that skips ranges without [`Wanted`] keys. It does not fill the block cache.
pub struct SkippingCursor<'v, V: ReadView> {
    cursor: V::Cursor<'v>,
    summaries: Option<SummaryView<'v>>,
    wanted: Wanted,
    end: Vec<u8>,
    /// The run under the cursor; `None` at the end.
    run: Option<Run>,
    tally: Option<Tally<'v>>,
}

impl<'v, V: ReadView> SkippingCursor<'v, V> {
    /// A cursor at the first record of `range` that has to be read.
    ///
    /// # Errors
    /// Those of the view.
    pub fn open(view: &'v V, range: KeyRange<'_>, wanted: Wanted) -> Result<Self> {
        Self::with(view, view.summaries(), range, wanted)
    }

    /// A cursor that neither uses nor makes summaries.
    ///
    /// # Errors
    /// Those of the view.
    pub fn without_summaries(view: &'v V, range: KeyRange<'_>) -> Result<Self> {
        Self::with(view, None, range, Wanted::All)
    }

    fn with(view: &'v V, summaries: Option<SummaryView<'v>>, range: KeyRange<'_>, wanted: Wanted) -> Result<Self> {
        let cursor = view.walk(Cf::Write, range)?;
        let mut this = Self { cursor, summaries, wanted, end: range.end.to_vec(), run: None, tally: None };
        this.enter(wanted.first_run(summaries, range))?;
        this.settle()?;
        Ok(this)
    }

    /// The key and the record under the cursor; `None` at the end.
    pub fn item(&self) -> Option<(&[u8], &[u8])> {
        self.run.as_ref().and_then(|_| self.cursor.item())
    }

    /// Moves to the next record that has to be read.
    ///
    /// # Errors
    /// Those of the view. The cursor is then at its end.
    pub fn advance(&mut self) -> Result<()> {
        if self.run.is_none() {
            return Ok(());
        }
        self.cursor.next().and_then(|()| self.settle()).inspect_err(|_| self.run = None)
    }

    fn enter(&mut self, run: Option<Run>) -> Result<()> {
        if let Some(run) = &run {
            // After a run, the cursor is at the first record behind it.
            if self.run.is_none() || self.cursor.key().is_some_and(|key| key < run.start.as_slice()) {
                self.cursor.seek(&run.start)?;
            }
            self.tally = self.summaries.map(|view| Tally::new(view, &run.start, self.wanted));
        }
        self.run = run;
        Ok(())
    }

    /// Leaves the runs that have ended, and counts the record under the cursor.
    fn settle(&mut self) -> Result<()> {
        while let Some(run) = &self.run {
            if let Some((versioned, record)) = self.cursor.item().filter(|(key, _)| is_before(key, &run.end)) {
                self.tally.take_if(|tally| !tally.add(versioned, record));
                break;
            }
            if let Some(mut tally) = self.tally.take() {
                tally.keep(start_of_key(&run.end));
            }
            let next = self.wanted.run_after(self.summaries, run, &self.end);
            self.enter(next)?;
        }
        Ok(())
    }
}

impl<V: ReadView> fmt::Debug for SkippingCursor<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SkippingCursor").field("wanted", &self.wanted).finish_non_exhaustive()
    }
}

/// Reads about `records_max` of the [`Wanted::Unsummarized`] records in `range`. Returns their number, and the start of
/// the next step unless the range is done.
///
/// # Errors
/// Those of the view.
pub fn summarize(view: &impl ReadView, range: KeyRange<'_>, records_max: u64) -> Result<(u64, Option<Vec<u8>>)> {
    if view.summaries().is_none() || Wanted::Unsummarized.first_run(view.summaries(), range).is_none() {
        return Ok((0, None));
    }
    let mut cursor = SkippingCursor::open(view, range, Wanted::Unsummarized)?;
    let (mut records, mut stop) = (0, None::<Vec<u8>>);
    while let Some((versioned, _)) = cursor.item() {
        match &stop {
            Some(stop) if versioned >= stop.as_slice() => return Ok((records, Some(start_of_key(versioned).to_vec()))),
            Some(_) if records / LONG_KEY_FACTOR >= records_max => return Ok((records, stop)),
            None if records >= records_max => stop = Some(between_keys(versioned)),
            _ => {}
        }
        records += 1;
        cursor.advance()?;
    }
    Ok((records, None))
}

/// The summaries of a run that is being read.
struct Tally<'v> {
    view: SummaryView<'v>,
    records_max: u64,
    /// The reader removes the garbage at this safe point. Zero if it removes nothing.
    safe_point: u64,
    /// With their starts.
    pieces: Vec<(Vec<u8>, Summary)>,
    /// The encoded key of the last record; empty before the first.
    key: Vec<u8>,
    ts: u64,
}

impl<'v> Tally<'v> {
    fn new(view: SummaryView<'v>, start: &[u8], wanted: Wanted) -> Self {
        let safe_point = if let Wanted::Garbage(ts) | Wanted::MuchGarbage(ts) = wanted { ts } else { 0 };
        let start = if failpoint::is_on(SUMMARIES_SPLIT_KEYS) { start.to_vec() } else { between_keys(start) };
        let records_max = view.summaries.map().records;
        Self { view, records_max, safe_point, pieces: vec![(start, Summary::EMPTY)], key: Vec::new(), ts: 0 }
    }

    /// Counts the next record; false if its key is malformed.
    fn add(&mut self, versioned: &[u8], record: &[u8]) -> bool {
        let Some((key, ts)) = versioned.split_last_chunk().filter(|(key, _)| prefix::split(versioned) == Some(*key))
        else {
            return false;
        };
        let (ts, is_older) = (!u64::from_be_bytes(*ts), key == self.key);
        // A put is garbage only under a newer record; any other record may be as soon as it is below the safe point.
        let quiet_up_to = match (is_put(record), is_older) {
            (true, false) => u64::MAX,
            (true, true) => self.ts.saturating_sub(1),
            (false, _) => ts,
        };
        // The bound must hold even if the removal fails, but the estimate need not.
        let added = u64::from((self.safe_point..u64::MAX).contains(&quiet_up_to));
        let one = Summary { newest_ts: ts, quiet_up_to, records: 1, added, ..Summary::EMPTY };
        match self.pieces.last_mut() {
            // The run begins among the versions of this key.
            Some((start, _)) if self.key.is_empty() && versioned < start.as_slice() => return true,
            Some((_, last)) if is_older || last.records < self.records_max => *last = last.join(one),
            _ => self.pieces.push((key.to_vec(), one)),
        }
        key.clone_into(&mut self.key);
        self.ts = ts;
        true
    }

    /// Hands over the summaries of the keys before `end`, which have all been read.
    fn keep(&mut self, end: &[u8]) {
        let mut pieces = std::mem::take(&mut self.pieces);
        pieces.retain(|(start, _)| is_before(start, end));
        // Otherwise each record that is added to a full range would get a summary of its own.
        if let [.., (_, before), (_, last)] = pieces.as_mut_slice()
            && last.records < self.records_max / 2
        {
            *before = before.join(*last);
            pieces.pop();
        }
        let ends = pieces.iter().skip(1).map(|(start, _)| start.as_slice()).chain([end]);
        for ((start, read), end) in pieces.iter().zip(ends) {
            self.view.summaries.map().narrow(KeyRange::new(start, end), *read, self.view.moment);
        }
    }
}

impl Drop for Tally<'_> {
    /// The reader has stopped within a run, perhaps among the versions of the last key.
    fn drop(&mut self) {
        let key = std::mem::take(&mut self.key);
        if !key.is_empty() {
            self.keep(&key);
        }
    }
}

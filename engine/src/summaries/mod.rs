//! Range summaries: for every few hundred records of [`Cf::Write`], bounds on their timestamps and on their garbage.
//! Background work skips the ranges that have nothing for it. They describe keys, not tables, so compaction does not
//! affect them, and what is read is read through an ordinary cursor.
//!
//! ```text
//!   writer ──► journal of keys ──(before any use)──► widens ─┐
//!                                                            ├──► map ──► the runs that a reader must read
//!   SkippingCursor ──► what it has read ───────────► narrows ┘
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `map.rs` | the summaries, and their memory bound |
//! | `cursor.rs` | reading by them, which also makes them |
//! | `codec.rs` | their stored form |
//!
//! # Invariants
//! 1. Every key has one summary, at first one that promises nothing. No range ends among the versions of a key.
//! 2. A record is in the journal before a view shows it. Removing a record makes no summary false.
//! 3. A reader narrows nothing that was written after its view, and uses nothing that a later view has narrowed.
//!    Writes and views have the numbers of the read cache.

mod codec;
mod cursor;
mod map;

use std::mem;

use parking_lot::{Mutex, MutexGuard};

pub use self::codec::recode_summaries;
pub use self::cursor::{SkippingCursor, summarize};
use self::map::SummaryMap;
use crate::read_cache::WriteBounds;
use crate::{Cf, KeyRange, ReadView, WriteBatch, WriteOp, fail_point};

/// Size of the journal at which the writer applies it, because nobody else has.
const JOURNAL_BYTES_MAX: usize = 4 << 20;

/// The keys that a reader must see. It sees all their versions, and may see other keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wanted {
    /// Every key.
    All,
    /// Keys with a record above this timestamp.
    After(u64),
    /// Keys with garbage at this safe point.
    Garbage(u64),
    /// Keys with garbage at this safe point, in ranges where that garbage may be a tenth of the records, or is six
    /// hours below it. Unlike the other variants, this one misses keys. The reader must remove the garbage it sees.
    MuchGarbage(u64),
    /// Keys in ranges that were never read, or have grown much since.
    Unsummarized,
}

/// Adjacent ranges that have to be read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    start: Vec<u8>,
    end: Vec<u8>,
    records: u64,
}

/// The summaries of an engine.
#[derive(Debug)]
pub(crate) struct Summaries {
    /// Locked before `journal`.
    map: Mutex<SummaryMap>,
    journal: Mutex<Journal>,
    journal_bytes_max: usize,
}

/// Writes that the map does not have yet. They only widen it, so their order does not matter.
#[derive(Debug, Default)]
struct Journal {
    /// False until the map is first used. Until then only `last` is kept.
    is_kept: bool,
    /// Number of the last write.
    last: u64,
    /// The keys of records, each with the number of its write as the value.
    records: WriteBatch,
    /// Ranges that were deleted or replaced, likewise.
    ranges: Vec<(Run, u64)>,
    bytes: usize,
}

/// An engine's range summaries, as one read view may use them.
#[derive(Clone, Copy, Debug)]
pub struct SummaryView<'s> {
    pub(crate) summaries: &'s Summaries,
    pub(crate) moment: WriteBounds,
}

impl Wanted {
    /// The parts of `range` that may have such keys in `view`, in order. Reads no data.
    pub fn runs<'a>(self, view: &'a impl ReadView, range: KeyRange<'a>) -> impl Iterator<Item = Run> {
        let summaries = view.summaries();
        std::iter::successors(self.first_run(summaries, range), move |run| self.run_after(summaries, run, range.end))
    }

    fn first_run(self, view: Option<SummaryView<'_>>, range: KeyRange<'_>) -> Option<Run> {
        match view {
            _ if !is_before(range.start, range.end) => None,
            Some(view) => view.summaries.map().first_run(range, self, view.moment),
            None => Some(Run::of(range)),
        }
    }

    fn run_after(self, view: Option<SummaryView<'_>>, run: &Run, end: &[u8]) -> Option<Run> {
        if run.end == end { None } else { self.first_run(view, KeyRange::new(&run.end, end)) }
    }
}

impl Run {
    fn of(range: KeyRange<'_>) -> Self {
        Self { start: range.start.to_vec(), end: range.end.to_vec(), records: 0 }
    }

    /// The approximate number of its records. Records that no summary has counted are left out.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Its keys.
    pub fn range(&self) -> KeyRange<'_> {
        KeyRange::new(&self.start, &self.end)
    }
}

impl Summaries {
    /// Summaries of `records` records each, or of more if they would exceed `bytes_max`.
    pub(crate) fn new(records: u64, bytes_max: usize) -> Self {
        Self {
            map: Mutex::new(SummaryMap::new(records, bytes_max)),
            journal: Mutex::default(),
            journal_bytes_max: bytes_max.min(JOURNAL_BYTES_MAX),
        }
    }

    /// Write `number` puts a record at `versioned`.
    pub(crate) fn announce(&self, versioned: &[u8], number: u64) {
        fail_point!(SUMMARIES_MISS_WRITES, return);
        self.note(number, versioned.len(), |journal| journal.records.put(Cf::Write, versioned, &number.to_le_bytes()));
    }

    /// Write `number` may change anything within `range`.
    pub(crate) fn announce_range(&self, range: KeyRange<'_>, number: u64) {
        fail_point!(SUMMARIES_MISS_INGESTION, return);
        self.note(number, range.start.len() + range.end.len(), |journal| journal.ranges.push((Run::of(range), number)));
    }

    fn note(&self, number: u64, key_bytes: usize, add: impl FnOnce(&mut Journal)) {
        let mut journal = self.journal.lock();
        journal.last = number;
        if journal.is_kept {
            add(&mut journal);
            journal.bytes += key_bytes + 2 * size_of::<u64>();
        }
        if journal.bytes > self.journal_bytes_max {
            drop(journal);
            drop(self.map());
        }
    }

    /// False until the first call of [`Summaries::map`].
    #[cfg(feature = "rocksdb")]
    pub(crate) fn is_used(&self) -> bool {
        self.journal.lock().is_kept
    }

    /// The map, with every write announced so far.
    pub(crate) fn map(&self) -> MutexGuard<'_, SummaryMap> {
        let mut map = self.map.lock();
        self.apply_journal(&mut map);
        map
    }

    /// Brings the locked map up to date.
    pub(crate) fn apply_journal(&self, map: &mut SummaryMap) {
        let journal = mem::replace(&mut *self.journal.lock(), Journal { is_kept: true, ..Journal::default() });
        if !journal.is_kept {
            map.forget(KeyRange::ALL, journal.last);
        }
        for op in journal.records.ops().flatten() {
            if let WriteOp::Put { key, value, .. } = op {
                map.widen(key, value.try_into().map_or(journal.last, u64::from_le_bytes));
            }
        }
        for (run, number) in &journal.ranges {
            map.forget(run.range(), *number);
        }
    }
}

/// True if `key` lies before the end of a range.
fn is_before(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

//! The summaries by the start of their ranges; each ends where the next begins.
//! When they exceed their memory, neighbours are joined, so readers skip less precisely.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::{Run, Wanted, is_before};
use crate::failpoint::{
    self, SUMMARIES_ABANDON_KEYS, SUMMARIES_FROM_OLD_VIEWS, SUMMARIES_MISS_OLD_TIMESTAMPS, SUMMARIES_SERVE_OLD_VIEWS,
};
use crate::read_cache::{WriteBounds, between_keys};
use crate::{KeyRange, prefix};

/// Memory of an entry besides its key, in a tree whose nodes are half full.
const ENTRY_BYTES: usize = 144;
/// Summaries in one run, so that a reader that stops early has not paid for the rest.
const RUN_SUMMARIES_MAX: usize = 256;
/// Garbage is worth a read if it may be this fraction of a range's records.
const GARBAGE_DIVISOR: u128 = 10;
/// Six hours as a difference of timestamps, whose low 18 bits are a counter.
const GARBAGE_AGE_MAX: u64 = (6 * 3_600_000) << 18;

/// What is known of the records in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    /// No record is newer.
    pub(super) newest_ts: u64,
    /// No record is garbage at a safe point up to this one.
    pub(super) quiet_up_to: u64,
    /// Records when it was last read; an estimate.
    pub(super) records: u64,
    /// Records that may be or become garbage: those that the last reader has left, and one for each record written
    /// since. An estimate.
    pub(super) added: u64,
    /// Number of the write from which on it holds.
    pub(super) since: u64,
    /// Number of the last write that has widened it.
    pub(super) written: u64,
}

impl Summary {
    pub(super) const EMPTY: Self =
        Self { newest_ts: 0, quiet_up_to: u64::MAX, records: 0, added: 0, since: 0, written: 0 };
    const UNKNOWN: Self = Self { newest_ts: u64::MAX, quiet_up_to: 0, ..Self::EMPTY };

    /// A summary that holds for the ranges of both.
    pub(super) fn join(self, other: Self) -> Self {
        Self {
            newest_ts: self.newest_ts.max(other.newest_ts),
            quiet_up_to: self.quiet_up_to.min(other.quiet_up_to),
            records: self.records.saturating_add(other.records),
            added: self.added.saturating_add(other.added),
            since: self.since.max(other.since),
            written: self.written.max(other.written),
        }
    }

    /// See [`Wanted::MuchGarbage`]. Assumes that the `added` records become garbage evenly between the two timestamps.
    fn has_much_garbage(&self, safe_point: u64) -> bool {
        let age = safe_point.saturating_sub(self.quiet_up_to);
        let span = self.newest_ts.saturating_sub(self.quiet_up_to).max(age).max(1);
        let garbage = u128::from(self.added) * u128::from(age) / u128::from(span);
        let is_unknown = self.newest_ts == u64::MAX;
        age > 0 && (is_unknown || age >= GARBAGE_AGE_MAX || garbage * GARBAGE_DIVISOR >= u128::from(self.records))
    }
}

/// Summaries of all keys.
#[derive(Debug)]
pub(crate) struct SummaryMap {
    /// The first starts at the empty key.
    pub(super) entries: BTreeMap<Box<[u8]>, Summary>,
    /// Records after which a reader starts another summary.
    pub(super) records: u64,
    records_min: u64,
    bytes: usize,
    bytes_max: usize,
    /// Set by every change, and cleared by whoever saves the map.
    pub(crate) is_changed: bool,
}

impl SummaryMap {
    pub(super) fn new(records: u64, bytes_max: usize) -> Self {
        let (entries, records) = (BTreeMap::from([(Box::default(), Summary::UNKNOWN)]), records.max(1));
        Self { entries, records, records_min: records, bytes: ENTRY_BYTES, bytes_max, is_changed: false }
    }

    /// Memory in use.
    #[cfg(any(test, feature = "rocksdb"))]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The first run within `range`, which is not empty.
    pub(super) fn first_run(&self, range: KeyRange<'_>, wanted: Wanted, view: WriteBounds) -> Option<Run> {
        let must_read = |summary: &Summary, wanted| match wanted {
            Wanted::All => true,
            Wanted::Unsummarized => {
                summary.newest_ts == u64::MAX || summary.added / 2 > summary.records.max(self.records)
            }
            _ if summary.since > view.applied && !failpoint::is_on(SUMMARIES_SERVE_OLD_VIEWS) => true,
            Wanted::After(ts) => summary.newest_ts > ts,
            Wanted::Garbage(safe_point) => summary.quiet_up_to < safe_point,
            Wanted::MuchGarbage(safe_point) => summary.has_much_garbage(safe_point),
        };
        let mut within = self.within(range);
        // A collection that resumes among the versions of a key must finish that key, whatever the estimate is now.
        // It would otherwise remove a deletion, and skip the versions that the deletion hides.
        let resumes = start_of_key(range.start) != range.start && !failpoint::is_on(SUMMARIES_ABANDON_KEYS);
        let wanted_at = |start: &[u8]| match wanted {
            Wanted::MuchGarbage(safe_point) if resumes && start <= range.start => Wanted::Garbage(safe_point),
            wanted => wanted,
        };
        let (start, first) = within.find(|(start, summary)| must_read(summary, wanted_at(start)))?;
        let mut total = *first;
        let mut end = range.end;
        for (count, (next, summary)) in within.enumerate() {
            if count >= RUN_SUMMARIES_MAX || !must_read(summary, wanted) {
                end = next;
                break;
            }
            total = total.join(*summary);
        }
        let records = total.records.saturating_add(total.added);
        Some(Run { records, ..Run::of(KeyRange::new(start.max(range.start), end)) })
    }

    /// Allows for a record that write `number` puts. It may be garbage, or make garbage of another.
    pub(super) fn widen(&mut self, versioned: &[u8], number: u64) {
        self.is_changed = true;
        let summary = self.at(versioned);
        let bounds = match versioned.last_chunk().map(|ts| !u64::from_be_bytes(*ts)) {
            Some(ts) if ts < summary.newest_ts && failpoint::is_on(SUMMARIES_MISS_OLD_TIMESTAMPS) => Summary::EMPTY,
            Some(ts) => Summary { newest_ts: ts, quiet_up_to: ts.saturating_sub(1), ..Summary::EMPTY },
            None => Summary::UNKNOWN,
        };
        *summary = summary.join(Summary { added: 1, written: number, ..bounds });
    }

    /// Allows for anything that write `number` does within `range`.
    pub(super) fn forget(&mut self, range: KeyRange<'_>, number: u64) {
        let (start, end) = (start_of_key(range.start), between_keys(range.end));
        if is_before(start, &end) {
            self.replace(KeyRange::new(start, &end), |old| Summary {
                written: old.written.max(number),
                ..Summary::UNKNOWN
            });
        }
    }

    /// Keeps what `view` shows of `range`, which holds whole keys. If that is out of date, the range keeps its bounds
    /// but gets a summary of its own: the next reader is then disturbed only by writes within it.
    pub(super) fn narrow(&mut self, range: KeyRange<'_>, read: Summary, view: WriteBounds) {
        self.replace(range, |old| {
            if old.written > view.applied && !failpoint::is_on(SUMMARIES_FROM_OLD_VIEWS) {
                Summary { records: read.records, added: read.added + old.added.min(read.records), ..old }
            } else {
                Summary { since: view.announced, written: old.written, ..read }
            }
        });
    }

    /// Gives `range` one summary, made from the join of those that it has.
    fn replace(&mut self, range: KeyRange<'_>, new: impl FnOnce(Summary) -> Summary) {
        self.cut(range.start);
        self.cut(range.end);
        let starts: Vec<_> = self.entries.range::<[u8], _>(range.bounds()).map(|(start, _)| start.clone()).collect();
        self.bytes -= starts.iter().map(|start| ENTRY_BYTES + start.len()).sum::<usize>();
        let new = new(starts.iter().filter_map(|start| self.entries.remove(start)).fold(Summary::EMPTY, Summary::join));
        match self.entries.range_mut::<[u8], _>((Unbounded, Excluded(range.start))).next_back() {
            // A queue would leave ever more summaries of nothing.
            Some((_, before)) if before.newest_ts == 0 && new.newest_ts == 0 => *before = before.join(new),
            _ => self.insert(range.start.into(), new),
        }
        self.shrink();
    }

    /// Lets a summary start at `key`.
    fn cut(&mut self, key: &[u8]) {
        if !self.entries.contains_key(key) {
            let summary = self.at(key);
            (summary.records, summary.added) = (summary.records / 2, summary.added / 2);
            let summary = *summary;
            self.insert(key.into(), summary);
        }
    }

    pub(super) fn insert(&mut self, start: Box<[u8]>, summary: Summary) {
        let bytes = ENTRY_BYTES + start.len();
        if self.entries.insert(start, summary).is_none() {
            self.bytes += bytes;
        }
    }

    /// Ends a change: joins neighbours until the map fits. Each round at least halves it.
    pub(super) fn shrink(&mut self) {
        self.is_changed = true;
        while self.bytes > self.bytes_max && self.entries.len() > 1 {
            let total = self.entries.values().copied().fold(Summary::EMPTY, Summary::join).records;
            self.records = total.div_ceil(self.entries.len() as u64).saturating_mul(4).max(self.records_min);
            self.bytes = 0;
            for (start, summary) in mem::take(&mut self.entries) {
                match self.entries.values_mut().next_back() {
                    Some(last) if last.join(summary).records <= self.records => *last = last.join(summary),
                    _ => self.insert(start, summary),
                }
            }
        }
    }

    fn at(&mut self, key: &[u8]) -> &mut Summary {
        let found = self.entries.range_mut::<[u8], _>((Unbounded, Included(key))).next_back();
        found.expect("the first summary starts at the empty key").1
    }

    /// The summaries that overlap `range`, with their starts.
    fn within<'a>(&'a self, range: KeyRange<'a>) -> impl Iterator<Item = (&'a [u8], &'a Summary)> {
        let first = self.entries.range::<[u8], _>((Unbounded, Included(range.start))).next_back();
        let others = self.entries.range::<[u8], _>((Excluded(range.start), range.bounds().1));
        first.into_iter().chain(others).map(|(start, summary)| (&**start, summary))
    }
}

/// `position` if it is not among the versions of a key, else that key.
pub(super) fn start_of_key(position: &[u8]) -> &[u8] {
    prefix::split(position).filter(|_| between_keys(position) != position).unwrap_or(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summarized(read: Summary) -> SummaryMap {
        let mut map = SummaryMap::new(10, 20_000);
        for number in 0..10_000u32 {
            let (start, end) = (number.to_be_bytes(), (number + 1).to_be_bytes());
            map.narrow(KeyRange::new(&start, &end), read, WriteBounds { applied: 0, announced: 0 });
            assert!(map.bytes() <= 20_000);
        }
        assert_eq!(map.bytes(), map.entries.keys().map(|start| ENTRY_BYTES + start.len()).sum::<usize>());
        map
    }

    #[test]
    fn at_the_memory_bound_summaries_grow_evenly() {
        let map = summarized(Summary { newest_ts: 5, records: 10, ..Summary::EMPTY });
        assert!(map.entries.values().all(|summary| summary.records <= 4_000), "{map:?}");
    }

    #[test]
    fn empty_neighbours_share_a_summary() {
        assert_eq!(summarized(Summary::EMPTY).entries.len(), 3);
    }
}

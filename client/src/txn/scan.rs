//! Ranges as a transaction sees them: its snapshot, with its own writes over it.
//! It is read in parts that end after enough own puts, and what it has deleted is read once; see [`OwnWritesView`].

use bytes::Bytes;
use nokv_percolator::{OwnWrite, OwnWritesView, Span, Timestamp};

use super::transaction::Transaction;
use crate::error::Result;
use crate::read::scan::{Pair, ScanRange, successor};
use crate::space::views::SPARE_ENTRIES_MAX;

/// Most rows that the first request of a scan asks for beyond its limit, in case own deletions hide them.
const SPARE_ROWS: usize = 16;
/// Factor by which that number grows with each further request.
const SPARE_GROWTH: usize = 4;

/// All rows of the snapshot in a span, in ascending order.
pub(crate) struct RangeResult {
    pub(crate) span: Span,
    rows: Vec<Pair>,
}

impl Transaction {
    /// The first `limit` pairs of `range`, own writes included, in key order.
    ///
    /// # Errors
    /// As [`crate::Client::scan`].
    pub async fn scan(&self, range: ScanRange, limit: usize) -> Result<Vec<Pair>> {
        self.scan_as_of(range, limit, false, self.read_ts().await?, |_| true).await
    }

    /// The last `limit` pairs of `range`, own writes included, in descending key order.
    ///
    /// # Errors
    /// As [`crate::Client::scan_reverse`].
    pub async fn scan_reverse(&self, range: impl Into<ScanRange>, limit: usize) -> Result<Vec<Pair>> {
        let range = range.into();
        self.scan_as_of(range, limit, true, self.read_ts().await?, |_| true).await
    }

    /// A scan in either direction, at a timestamp from [`Transaction::read_ts`]. Only rows that are `live` are
    /// returned and count towards the limit.
    pub(crate) async fn scan_as_of(
        &self,
        range: ScanRange,
        limit: usize,
        reverse: bool,
        at: Timestamp,
        live: impl Fn(&Pair) -> bool,
    ) -> Result<Vec<Pair>> {
        self.scan_reporting(range, limit, reverse, at, live, |result| self.record_range(result, None, at)).await
    }

    /// Like [`Transaction::scan_as_of`], but passes what the rows depend on to `report` instead of recording it.
    pub(crate) async fn scan_reporting(
        &self,
        range: ScanRange,
        limit: usize,
        reverse: bool,
        at: Timestamp,
        live: impl Fn(&Pair) -> bool,
        mut report: impl FnMut(RangeResult),
    ) -> Result<Vec<Pair>> {
        range.check()?;
        let own = self.own_writes(at);
        let (mut rows, mut spare_max, mut expired) = (Vec::new(), SPARE_ROWS, 0);
        let mut rest = Some(Span { start: range.start, end: range.end });
        while let Some(span) = rest.take().filter(|span| rows.len() < limit && !span.is_empty()) {
            let wanted = limit - rows.len();
            let (part, behind) = own.next_part(span.clone(), reverse, wanted);
            let Some(unread) = own.unread(&part, reverse) else {
                rows.extend(first(own.merge(&part, []), wanted, reverse, &live));
                rest = behind;
                continue;
            };
            let spare = own.deletions_in(&unread, spare_max.max(wanted)) + SPARE_ENTRIES_MAX.min(expired);
            let asked = wanted.saturating_add(spare);
            let page = self.read_page(&unread, asked, reverse, at).await?;
            // A page that ended at its limit says nothing about the keys after its last one.
            let last = if reverse { page.first() } else { page.last() }.filter(|_| page.len() >= asked);
            let known = last.map_or_else(|| part.clone(), |last| up_to(part.clone(), last, reverse));
            rest = match last {
                Some(last) => Some(span.split_at(edge_after(last, reverse), reverse).1),
                None => behind,
            };
            let merged = own.merge(&known, page.iter().cloned());
            let merged_rows = merged.len();
            let found = first(merged, wanted, reverse, &live);
            expired += merged_rows - found.len();
            // A full result does not depend on the keys after its last one.
            let used = found.last().filter(|_| found.len() == wanted);
            if let Some(span) = overlap(unread, used.map_or(known.clone(), |last| up_to(known, last, reverse))) {
                report(RangeResult { span, rows: page });
            }
            rows.extend(found);
            spare_max = spare_max.saturating_mul(SPARE_GROWTH);
        }
        Ok(rows)
    }

    /// Records what a scan at `at` has read. Of a result that goes beyond what the scan has `passed`, the rest is left
    /// out, unless later scans would have to step over own deletions there again.
    pub(crate) fn record_range(&self, result: RangeResult, passed: Option<ScanRange>, at: Timestamp) {
        let RangeResult { span, mut rows } = result;
        let has_deletions_beyond = |passed: &ScanRange| {
            let mut beyond = rows.iter().filter(|(key, _)| *key < passed.start || passed.ends_at(key));
            beyond.any(|(key, _)| self.writes.get(key) == Some(OwnWrite::Delete))
        };
        let ScanRange { start, end } = passed.filter(|passed| !has_deletions_beyond(passed)).unwrap_or_default();
        let Some(span) = overlap(span, Span { start, end }) else { return };
        let range = ScanRange { start: span.start.clone(), end: span.end.clone() };
        rows.retain(|(key, _)| *key >= range.start && !range.ends_at(key));
        self.record(|reads| reads.add_range(&range, rows.iter(), false));
        // Only within what was recorded: later scans do not record what they skip.
        self.own_writes(at).note_gaps(&span, rows.iter().map(|(key, _)| key));
    }

    /// The first or last `limit` rows of the snapshot in `span`, in ascending order.
    async fn read_page(&self, span: &Span, limit: usize, reverse: bool, at: Timestamp) -> Result<Vec<Pair>> {
        let range = ScanRange { start: span.start.clone(), end: span.end.clone() };
        if !reverse {
            return self.client.scan_at(range, limit, at).await;
        }
        let mut page = self.client.scan_reverse_at(range, limit, at).await?;
        page.reverse();
        Ok(page)
    }

    /// Its writes so far, over the snapshot at `at`.
    fn own_writes(&self, at: Timestamp) -> OwnWritesView {
        let own = self.writes.view();
        if at == self.start_ts() { own } else { own.without_gaps() }
    }
}

/// The first `limit` live rows of `ascending` in the order of the scan.
fn first(mut ascending: Vec<Pair>, limit: usize, reverse: bool, live: impl Fn(&Pair) -> bool) -> Vec<Pair> {
    ascending.retain(live);
    if reverse {
        ascending.reverse();
    }
    ascending.truncate(limit);
    ascending
}

/// The bound between `row` and the keys that a scan reaches after it.
fn edge_after((key, _): &Pair, reverse: bool) -> Bytes {
    if reverse { key.clone() } else { successor(key) }
}

/// The part of `span` that a scan has passed when it has returned `row`.
fn up_to(span: Span, row: &Pair, reverse: bool) -> Span {
    span.split_at(edge_after(row, reverse), reverse).0
}

fn overlap(a: Span, b: Span) -> Option<Span> {
    let end = std::cmp::min_by_key(a.end, b.end, |end| (end.is_empty(), end.clone()));
    Some(Span { start: a.start.max(b.start), end }).filter(|span| !span.is_empty())
}

//! Ordered scans of a sharded space. Each shard is read page by page, and the row with the least key comes next.
//! A shard's first page is little more than its share of the limit, and only a shard that is used up is read again.
//! Of a page that does not fit the buffer only the first key is kept; its row is read again when it comes next.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use nokv_percolator::{Span, Timestamp};
use nokv_spaces::Layout;

use crate::client::Client;
use crate::error::Result;
use crate::read::scan::{PageSize, Pair, ScanRange, successor};
use crate::txn::scan::RangeResult;
use crate::txn::transaction::Transaction;

/// Most rows that the pages of all shards have together.
const BUFFER_ROWS: usize = 8_192;
/// Their size, for each of [`crate::Options::scan_page_rows`]: 32 MiB by default.
const BUFFER_BYTES_PER_ROW: usize = 128 << 10;
/// Rows of each shard's first page in a stream, which has no limit to go by.
const STREAM_FIRST_ROWS: usize = 4;

/// Where the rows come from.
#[derive(Clone, Copy)]
pub(super) enum Reader<'a> {
    Snapshot { client: &'a Client, keys_only: bool },
    Transaction(&'a Transaction),
}

/// A scan of all shards of a range at one timestamp.
pub(super) struct Merge {
    layout: Layout,
    reverse: bool,
    at: Timestamp,
    shards: Vec<Shard>,
    /// The user's key of the next row of each shard that has one, and the shard's index.
    heads: BTreeSet<(Bytes, usize)>,
    /// The shards that have to be read before the next row is known.
    used_up: Vec<usize>,
}

struct Shard {
    /// The unread stored keys; `None` if there are none.
    rest: Option<ScanRange>,
    /// In the order of the scan.
    rows: VecDeque<Pair>,
    page_rows: usize,
    /// Size of the page that `rows` are left of, whose memory they share.
    page_bytes: usize,
    /// True if its next row was dropped, and is the first of `rest`.
    is_dropped: bool,
    /// What a transaction has read for the last page, and not yet recorded.
    unrecorded: Vec<RangeResult>,
}

impl Reader<'_> {
    fn client(&self) -> &Client {
        match self {
            Self::Snapshot { client, .. } => client,
            Self::Transaction(transaction) => &transaction.client,
        }
    }

    async fn page(self, range: ScanRange, rows: usize, reverse: bool, at: Timestamp) -> Result<Page> {
        let mut results = Vec::new();
        let pairs = match self {
            Self::Snapshot { client, keys_only } => client.scan_directed(range, rows, reverse, keys_only, at).await?,
            Self::Transaction(transaction) => {
                transaction.scan_reporting(range, rows, reverse, at, |_| true, |result| results.push(result)).await?
            }
        };
        Ok((pairs, results))
    }
}

type Page = (Vec<Pair>, Vec<RangeResult>);

impl Merge {
    /// A scan of the user's keys in `range`, of which `limit` are expected to be taken; `None` for a stream.
    ///
    /// # Errors
    /// [`crate::InvalidInput::EmptyRange`].
    pub(super) fn new(
        layout: &Layout,
        range: &ScanRange,
        limit: Option<usize>,
        reverse: bool,
        at: Timestamp,
    ) -> Result<Self> {
        range.check()?;
        let ranges = layout.ranges(&range.start, &range.end);
        let share = limit.map(|limit| limit.min(BUFFER_ROWS) / ranges.len().max(1));
        let page_rows = share.map_or(STREAM_FIRST_ROWS, |share| share + share / 2 + 2);
        let shard = |(start, end)| Shard {
            rest: Some(ScanRange { start, end }),
            rows: VecDeque::new(),
            page_rows,
            page_bytes: 0,
            is_dropped: false,
            unrecorded: Vec::new(),
        };
        let (used_up, shards) = ranges.into_iter().map(shard).enumerate().unzip();
        Ok(Self { layout: layout.clone(), reverse, at, shards, heads: BTreeSet::new(), used_up })
    }

    /// The next stored pair. No page has more rows than are still `wanted`.
    pub(super) async fn next(&mut self, reader: Reader<'_>, wanted: usize) -> Result<Option<Pair>> {
        loop {
            if !self.used_up.is_empty() {
                self.read_used_up(reader, wanted.max(1)).await?;
            }
            let head = if self.reverse { self.heads.pop_last() } else { self.heads.pop_first() };
            let Some((_, index)) = head else { return Ok(None) };
            // There is none if it was dropped: then the shard counts as used up.
            let row = self.shards.get_mut(index).and_then(|shard| shard.rows.pop_front());
            self.note_head(index);
            if row.is_some() {
                return Ok(row);
            }
        }
    }

    fn note_head(&mut self, index: usize) {
        let Some(shard) = self.shards.get(index) else { return };
        match shard.rows.front() {
            Some((key, _)) => drop(self.heads.insert((self.layout.strip(key).unwrap_or_default(), index))),
            None if shard.rest.is_some() => self.used_up.push(index),
            None => {}
        }
    }

    async fn read_used_up(&mut self, reader: Reader<'_>, wanted: usize) -> Result<()> {
        let (reverse, at, count) = (self.reverse, self.at, self.shards.len());
        let options = reader.client().options();
        let bytes_max = BUFFER_BYTES_PER_ROW.saturating_mul(options.scan_page_rows as usize);
        let rows_max = (BUFFER_ROWS / count).min(options.scan_page_rows as usize).min(wanted).max(1);
        let mut reads = Vec::new();
        for index in std::mem::take(&mut self.used_up) {
            let Some(shard) = self.shards.get_mut(index) else { continue };
            let (Some(range), rows) = (shard.rest.clone(), shard.page_rows.min(rows_max)) else { continue };
            if let Reader::Transaction(transaction) = reader {
                shard.unrecorded.drain(..).for_each(|result| transaction.record_range(result, None, at));
            }
            reads.push(async move { (index, rows, reader.page(range, rows, reverse, at).await) });
        }
        let mut pages = stream::iter(reads).buffer_unordered(options.concurrency.max(1));
        while let Some((index, rows, page)) = pages.next().await {
            let held: usize = self.shards.iter().filter(|it| !it.rows.is_empty()).map(|it| it.page_bytes).sum();
            let Some(shard) = self.shards.get_mut(index) else { continue };
            let (range, is_next) = (shard.rest.clone(), std::mem::take(&mut shard.is_dropped));
            shard.take(page?, rows, reverse, bytes_max / count);
            match (range, shard.rows.front()) {
                (Some(range), Some((first, _))) if !is_next && held + shard.page_bytes > bytes_max => {
                    let first = Bytes::copy_from_slice(first);
                    self.heads.insert((self.layout.strip(&first).unwrap_or_default(), index));
                    shard.drop_page(reader, range, first, reverse, at);
                }
                _ => self.note_head(index),
            }
        }
        Ok(())
    }

    /// Records the rest of what `transaction` has read. If the scan ended at its limit, with the user's key `last`, its
    /// result does not depend on the keys after that in any shard.
    pub(super) fn record(self, transaction: &Transaction, last: Option<&Bytes>) {
        for result in self.shards.into_iter().flat_map(|shard| shard.unrecorded) {
            let passed = last.zip(result.span.start.get(..self.layout.prefix_bytes())).map(|(last, shard)| {
                let last = [shard, last].concat();
                match self.reverse {
                    true => ScanRange::from(last..),
                    false => ScanRange::from(..successor(&last)),
                }
            });
            transaction.record_range(result, passed, self.at);
        }
    }
}

impl Shard {
    /// Takes in a page for which `asked` rows were requested. The next is twice as long, if that fits `bytes_max`.
    fn take(&mut self, (pairs, results): Page, asked: usize, reverse: bool, bytes_max: usize) {
        let last = pairs.last().filter(|_| pairs.len() >= asked);
        self.rest = self.rest.take().zip(last).map(|(rest, (last, _))| match reverse {
            true => ScanRange { end: last.clone(), ..rest },
            false => ScanRange { start: successor(last), ..rest },
        });
        self.page_bytes = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.page_rows = (asked * 2).min(bytes_max / (self.page_bytes / asked).max(1)).max(1);
        (self.rows, self.unrecorded) = (pairs.into(), results);
    }

    /// Gives up the page that was read of `range`, except the knowledge that no row precedes `first`.
    fn drop_page(&mut self, reader: Reader<'_>, range: ScanRange, first: Bytes, reverse: bool, at: Timestamp) {
        let edge = if reverse { successor(&first) } else { first };
        let (passed, rest) = Span { start: range.start, end: range.end }.split_at(edge, reverse);
        let [passed, rest] = [passed, rest].map(|Span { start, end }| ScanRange { start, end });
        if let Reader::Transaction(transaction) = reader {
            self.unrecorded.drain(..).for_each(|result| transaction.record_range(result, Some(passed.clone()), at));
        }
        (self.rest, self.rows, self.page_rows, self.is_dropped) = (Some(rest), VecDeque::new(), 1, true);
    }
}

impl Client {
    /// The first or last `limit` stored pairs of a space whose user's keys lie in `range`, in the order of those keys.
    /// Expired entries are among them. With `keys_only` the values may be empty.
    ///
    /// # Errors
    /// As [`Client::scan_at`].
    #[doc(hidden)]
    pub async fn scan_layout_at(
        &self,
        layout: &Layout,
        range: ScanRange,
        limit: usize,
        reverse: bool,
        keys_only: bool,
        at: Timestamp,
    ) -> Result<Vec<Pair>> {
        if let [(start, end)] = &layout.ranges(&range.start, &range.end)[..] {
            return self.scan_directed(ScanRange::new(start, end), limit, reverse, keys_only, at).await;
        }
        let (mut merge, mut rows) = (Merge::new(layout, &range, Some(limit), reverse, at)?, Vec::new());
        while rows.len() < limit
            && let Some(row) = merge.next(Reader::Snapshot { client: self, keys_only }, limit - rows.len()).await?
        {
            rows.push(row);
        }
        Ok(rows)
    }

    async fn scan_directed(
        &self,
        range: ScanRange,
        limit: usize,
        reverse: bool,
        keys_only: bool,
        at: Timestamp,
    ) -> Result<Vec<Pair>> {
        let page_rows = self.options().scan_page_rows;
        let size = if keys_only { PageSize::of_keys(page_rows) } else { PageSize::new(page_rows) };
        match reverse {
            true => self.scan_pages_below(range, limit, size, at).await,
            false => self.scan_pages(range, limit, size, at).await,
        }
    }
}

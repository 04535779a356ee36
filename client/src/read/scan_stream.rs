//! A range as a stream: page after page as of one moment, so that it may be larger than memory.
//! A page is asked for when the one before it is used up.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt as _, TryStreamExt as _, iter, try_unfold};
use nokv_percolator::Timestamp;

use super::scan::{PageSize, Pair, ScanRange};
use super::snapshot::Snapshot;
use crate::client::Client;
use crate::error::Result;

/// A stream of the pairs of a range, from one snapshot, in key order. It ends after the first error.
#[must_use = "streams are lazy and read nothing unless polled"]
pub struct ScanStream(BoxStream<'static, Result<Pair>>);

impl ScanStream {
    /// The next pair; `None` at the end. The same as `StreamExt::next`, for programs that use no other stream.
    pub async fn next(&mut self) -> Option<Result<Pair>> {
        self.0.next().await
    }
}

impl Stream for ScanStream {
    type Item = Result<Pair>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

impl fmt::Debug for ScanStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScanStream").finish_non_exhaustive()
    }
}

/// What is left to read.
struct Rest {
    client: Client,
    range: ScanRange,
    version: Option<Timestamp>,
    size: PageSize,
    next: Option<Bytes>,
}

impl Client {
    /// Streams all pairs of `range` in key order, from a snapshot taken when the first pair is requested. Only one page
    /// is in memory at a time.
    ///
    /// ```no_run
    /// # async fn example(client: nokv_client::Client) -> nokv_client::Result<()> {
    /// let mut users = client.scan_stream("user/".."user0");
    /// while let Some(pair) = users.next().await {
    ///     let (key, value) = pair?;
    ///     println!("{}: {} bytes", key.escape_ascii(), value.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Errors are those of [`Client::scan`] and are yielded as items; the deadline applies to each page. A scan that
    /// outlasts the cluster's retention of old versions, ten minutes by default, ends with
    /// [`crate::Refusal::SnapshotTooOld`]: use a named snapshot for such scans.
    pub fn scan_stream(&self, range: impl Into<ScanRange>) -> ScanStream {
        self.stream(range.into(), None)
    }

    fn stream(&self, range: ScanRange, version: Option<Timestamp>) -> ScanStream {
        let (size, next) = (PageSize::new(self.options().scan_page_rows), Some(range.start.clone()));
        let rest = Rest { client: self.clone(), range, version, size, next };
        let pages = try_unfold(rest, Rest::page);
        ScanStream(pages.map_ok(|page| iter(page.into_iter().map(Ok))).try_flatten().boxed())
    }
}

impl Snapshot {
    /// Streams all pairs of `range` in this snapshot, like [`Client::scan_stream`].
    pub fn scan_stream(&self, range: impl Into<ScanRange>) -> ScanStream {
        self.client.stream(range.into(), Some(self.version()))
    }
}

impl Rest {
    /// The next page, and what is left behind it.
    async fn page(mut self) -> Result<Option<(Vec<Pair>, Self)>> {
        let Some(from) = self.next.take().filter(|from| !self.range.ends_at(from)) else {
            // One that is empty from the beginning may have been written wrong.
            return self.range.check().map(|()| None);
        };
        let mut budget = self.client.budget("scan");
        let version = match self.version {
            Some(version) => version,
            None => *self.version.insert(self.client.allocate_ts(&mut budget).await?),
        };
        let page = self.client.page(from, &self.range, usize::MAX, &mut self.size, version, &mut budget).await?;
        self.next = page.next;
        let mut pairs = page.pairs;
        pairs.retain(|(key, _)| !self.range.ends_at(key));
        Ok(Some((pairs, self)))
    }
}

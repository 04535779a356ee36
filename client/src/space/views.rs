//! Spaces within a snapshot or a transaction, and their ranges. An entry is there or has expired as of the timestamp
//! that is read at, so all answers of one snapshot agree.

use std::fmt;
use std::ops::RangeBounds;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt as _};
use nokv_percolator::{OwnWrite, Span, Timestamp};
use nokv_spaces::{Value, span_of, span_of_prefix};

use crate::error::{Error, Result};
use crate::read::scan::{Pair, ScanRange, successor};
use crate::read::snapshot::Snapshot;
use crate::refusal::Refusal;
use crate::space::merge::{Merge, Reader};
use crate::space::{Space, WithTtl, of_other_cluster, read, understood};
use crate::txn::mutation::Mutation;
use crate::txn::transaction::Transaction;

/// Most entries that a page has beyond the limit of its scan.
pub(crate) const SPARE_ENTRIES_MAX: usize = 1_024;

impl Snapshot {
    /// A space as it is in this snapshot.
    pub fn space(&self, space: &Space) -> SpaceSnapshot {
        SpaceSnapshot { space: space.clone(), snapshot: self.clone() }
    }
}

impl Transaction {
    /// A space, to read and write in this transaction.
    pub fn space<'t>(&'t mut self, space: &'t Space) -> SpaceTransaction<'t> {
        SpaceTransaction { space, transaction: self }
    }

    /// The present, as far as it knows without asking.
    pub(crate) fn now(&self) -> Timestamp {
        self.start_ts().later(u64::try_from(self.began().elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Decodes an entry that was read at `at`. A serializable transaction must commit before it expires,
    /// unless the entry is its own write.
    fn read_entry(&self, key: &[u8], whole_key: &Bytes, bytes: &Bytes, at: Timestamp) -> Result<Option<WithTtl>> {
        let found = read(key, bytes, at)?;
        if let Some((_, Some(ttl))) = &found {
            self.record(|reads| {
                if !matches!(self.writes.get(whole_key), Some(OwnWrite::Put(_))) {
                    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
                    reads.add_expiry(key, at.physical_ms().saturating_add(ttl_ms));
                }
            });
        }
        Ok(found)
    }
}

/// A snapshot of a space; see [`Snapshot::space`].
#[derive(Clone, Debug)]
pub struct SpaceSnapshot {
    space: Space,
    snapshot: Snapshot,
}

impl SpaceSnapshot {
    /// As [`Space::get`].
    ///
    /// # Errors
    /// As [`Space::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.get_with_ttl(key).await?.map(|(value, _)| value))
    }

    /// As [`Space::get_with_ttl`]; the time to live is relative to the snapshot's timestamp.
    ///
    /// # Errors
    /// As [`Space::get_with_ttl`].
    pub async fn get_with_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<WithTtl>> {
        let whole_key = self.space.checked_key(key.as_ref())?;
        self.space.check_with(&self.snapshot.client).await?;
        let Some(bytes) = self.snapshot.get(whole_key).await? else { return Ok(None) };
        read(key.as_ref(), &bytes, self.snapshot.version())
    }

    /// The entries whose keys lie within `bounds`, in key order.
    pub fn range<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>) -> SpaceRange {
        SpaceRange::new(&self.space, Some(self.snapshot.clone()), span_of(bounds))
    }

    /// The entries whose keys begin with `prefix`.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> SpaceRange {
        SpaceRange::new(&self.space, Some(self.snapshot.clone()), span_of_prefix(prefix.as_ref()))
    }

    /// All entries.
    pub fn iter(&self) -> SpaceRange {
        self.prefix([])
    }

    /// The last `limit` entries within `bounds`, in descending key order.
    ///
    /// # Errors
    /// As [`Snapshot::scan_reverse`].
    pub async fn scan_reverse<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>, limit: usize) -> Result<Vec<Pair>> {
        self.space.check_with(&self.snapshot.client).await?;
        let range = span_of(bounds);
        entries(&self.space, Source::Snapshot(&self.snapshot), range, limit, true).await
    }
}

/// A space within a transaction; see [`Transaction::space`].
#[derive(Debug)]
pub struct SpaceTransaction<'t> {
    space: &'t Space,
    transaction: &'t mut Transaction,
}

impl SpaceTransaction<'_> {
    /// The value of `key`: its own write if there is one, else the snapshot's.
    ///
    /// # Errors
    /// As [`Space::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(self.get_with_ttl(key).await?.map(|(value, _)| value))
    }

    /// Like [`SpaceTransaction::get`], with the remaining time to live as of the snapshot.
    ///
    /// # Errors
    /// As [`Space::get`].
    pub async fn get_with_ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<WithTtl>> {
        let whole_key = self.space.checked_key(key.as_ref())?;
        self.space.check_for(self.transaction).await?;
        let at = self.transaction.read_ts().await?;
        let Some(bytes) = self.transaction.get_as_of(&whole_key, at).await? else { return Ok(None) };
        self.transaction.read_entry(key.as_ref(), &whole_key, &bytes, at)
    }

    /// As [`Transaction::get_for_update`]. For a pessimistic transaction, an entry that has expired by the time of the
    /// lock does not exist, even if it is in the snapshot.
    ///
    /// # Errors
    /// As [`Space::get`], and as [`Transaction::get_for_update`].
    pub async fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let whole_key = self.space.checked_key(key.as_ref())?;
        self.space.check_for(self.transaction).await?;
        let Some(bytes) = self.transaction.get_for_update(&whole_key).await? else { return Ok(None) };
        // A pessimistic transaction sees what is there now. `Transaction::now` can be ahead of the cluster.
        let ends = understood(key.as_ref(), Value::decode_entry(&bytes))?.ends_at_ms.is_some();
        let at = if ends && self.transaction.held.is_some() {
            self.transaction.client.timestamp().await?
        } else {
            self.transaction.read_ts().await?
        };
        Ok(self.transaction.read_entry(key.as_ref(), &whole_key, &bytes, at)?.map(|(value, _)| value))
    }

    /// The first `limit` entries within `bounds`, own writes included, in key order.
    ///
    /// # Errors
    /// As [`Transaction::scan`].
    pub async fn scan<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>, limit: usize) -> Result<Vec<Pair>> {
        self.space.check_for(self.transaction).await?;
        let range = span_of(bounds);
        entries(self.space, Source::Transaction(self.transaction), range, limit, false).await
    }

    /// The last `limit` entries within `bounds`, own writes included, in descending key order.
    ///
    /// # Errors
    /// As [`Transaction::scan_reverse`].
    pub async fn scan_reverse<K: AsRef<[u8]>>(&self, bounds: impl RangeBounds<K>, limit: usize) -> Result<Vec<Pair>> {
        self.space.check_for(self.transaction).await?;
        let range = span_of(bounds);
        entries(self.space, Source::Transaction(self.transaction), range, limit, true).await
    }

    /// Sets `key` to `value` at commit, without a time to live.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        self.put_ending(key.as_ref(), value.into(), None)
    }

    /// Like [`SpaceTransaction::put`], for an entry that expires `ttl` after this call, not after the commit.
    ///
    /// # Errors
    /// As [`Space::put_with_ttl`], and as [`Transaction::put`].
    pub fn put_with_ttl(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> Result<()> {
        self.put_ending(key.as_ref(), value.into(), Some(ttl))
    }

    /// Like [`SpaceTransaction::put`], for a key that must not exist. An expired key does not exist.
    ///
    /// # Errors
    /// As [`Transaction::insert`].
    pub async fn insert(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<()> {
        self.check_absent(key.as_ref()).await?;
        self.put(key, value)
    }

    /// Like [`SpaceTransaction::insert`], with a time to live. An entry can expire up to three seconds early, so give a
    /// lock a much longer time to live.
    ///
    /// ```no_run
    /// # use nokv_client::Refusal;
    /// # async fn acquire(client: nokv_client::Client, ttl: std::time::Duration) -> nokv_client::Result<bool> {
    /// let locks = client.space("locks").await?;
    /// match client.update(async |txn| txn.space(&locks).insert_with_ttl("job", "alice", ttl).await).await {
    ///     Err(error) if matches!(error.refusal(), Some(Refusal::AlreadyExists { .. })) => Ok(false),
    ///     result => result.map(|()| true),
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`SpaceTransaction::insert`] and [`SpaceTransaction::put_with_ttl`].
    pub async fn insert_with_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<()> {
        self.check_absent(key.as_ref()).await?;
        self.put_with_ttl(key, value, ttl)
    }

    /// Removes `key` at commit.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        let whole_key = self.key_to_write(key.as_ref())?;
        match self.space.tombstone() {
            Some(tombstone) => self.transaction.put(whole_key, tombstone),
            None => self.transaction.buffer(Mutation::delete(whole_key)),
        }
    }

    /// As [`Transaction::lock_key`].
    ///
    /// # Errors
    /// As [`Transaction::lock_key`].
    pub fn lock_key(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        let whole_key = self.key_to_write(key.as_ref())?;
        self.transaction.lock_key(whole_key)
    }

    async fn check_absent(&mut self, key: &[u8]) -> Result<()> {
        let locks = self.transaction.held.is_some();
        let found = if locks { self.get_for_update(key).await? } else { self.get(key).await? };
        found.map_or(Ok(()), |_| Err(Refusal::AlreadyExists { key: Bytes::copy_from_slice(key) }.into()))
    }

    fn key_to_write(&mut self, key: &[u8]) -> Result<Bytes> {
        let whole_key = self.space.checked_key(key)?;
        let first = self.transaction.spaces.entry(self.space.layout.space).or_insert_with(|| self.space.clone());
        // The commit checks one space for each id.
        if first.name() != self.space.name() {
            return Err(of_other_cluster(format_args!("space {:?} or {:?}", first.name(), self.space.name())));
        }
        Ok(whole_key)
    }

    fn put_ending(&mut self, key: &[u8], value: Bytes, ttl: Option<Duration>) -> Result<()> {
        let whole_key = self.key_to_write(key)?;
        let value = self.space.new_value(key, value, ttl, self.transaction.now())?;
        self.transaction.put(whole_key, value)
    }
}

/// Whoever reads a range.
#[derive(Clone, Copy)]
enum Source<'a> {
    Snapshot(&'a Snapshot),
    Transaction(&'a Transaction),
}

impl<'a> Source<'a> {
    fn reader(self) -> Reader<'a> {
        match self {
            Source::Snapshot(snapshot) => Reader::Snapshot { client: &snapshot.client, keys_only: false },
            Source::Transaction(transaction) => Reader::Transaction(transaction),
        }
    }

    async fn read_ts(self) -> Result<Timestamp> {
        match self {
            Source::Snapshot(snapshot) => Ok(snapshot.version()),
            Source::Transaction(transaction) => transaction.read_ts().await,
        }
    }

    async fn scan(self, range: ScanRange, limit: usize, reverse: bool, at: Timestamp) -> Result<Vec<Pair>> {
        match (self, reverse) {
            (Source::Snapshot(snapshot), false) => snapshot.scan(range, limit).await,
            (Source::Snapshot(snapshot), true) => snapshot.scan_reverse(range, limit).await,
            (Source::Transaction(transaction), _) => {
                // It passes expired entries itself, so that it records no more than the result depends on.
                let live = |(key, bytes): &Pair| !matches!(read(key, bytes, at), Ok(None));
                transaction.scan_as_of(range, limit, reverse, at, live).await
            }
        }
    }

    /// The pair that a user sees, unless it has expired.
    fn entry(self, space: &Space, whole_key: &Bytes, bytes: &Bytes, at: Timestamp) -> Result<Option<Pair>> {
        let Source::Transaction(transaction) = self else { return entry(space, whole_key, bytes, at) };
        let key = space.layout.strip(whole_key).unwrap_or_default();
        Ok(transaction.read_entry(&key, whole_key, bytes, at)?.map(|(value, _)| (key, value)))
    }
}

/// The first or last `limit` entries of a range that have not expired, however many have.
async fn entries(
    space: &Space,
    source: Source<'_>,
    Span { start, end }: Span,
    limit: usize,
    reverse: bool,
) -> Result<Vec<Pair>> {
    let at = source.read_ts().await?;
    let Some(mut range) = single_range(space, &start, &end) else {
        let merge = Merge::new(&space.layout, &ScanRange { start, end }, Some(limit), reverse, at)?;
        return merged_entries(space, source, merge, limit, at).await;
    };
    let (mut found, mut expired) = (Vec::new(), 0);
    loop {
        // Pages grow with the expired entries, or each of them might take a request of its own.
        let wanted = (limit - found.len()).saturating_add(SPARE_ENTRIES_MAX.min(expired));
        let page = source.scan(range.clone(), wanted, reverse, at).await?;
        let is_last = page.len() < wanted;
        match page.last() {
            Some((last, _)) if reverse => range.end = last.clone(),
            Some((last, _)) => range.start = successor(last),
            None => {}
        }
        for (key, bytes) in page {
            if found.len() == limit {
                break;
            }
            match source.entry(space, &key, &bytes, at)? {
                Some(entry) => found.push(entry),
                None => expired += 1,
            }
        }
        if is_last || found.len() == limit || range.ends_at(&range.start) {
            return Ok(found);
        }
    }
}

/// The stored range of the user's keys from `start` to `end`, if it is one: unless they lie in several shards.
fn single_range(space: &Space, start: &[u8], end: &[u8]) -> Option<ScanRange> {
    let [(start, end)] = space.layout.ranges(start, end).try_into().ok()?;
    Some(ScanRange { start, end })
}

/// The same as [`entries`], from several shards.
async fn merged_entries(
    space: &Space,
    source: Source<'_>,
    mut merge: Merge,
    limit: usize,
    at: Timestamp,
) -> Result<Vec<Pair>> {
    let (mut found, mut expired) = (Vec::new(), 0);
    while found.len() < limit {
        let wanted = (limit - found.len()).saturating_add(expired);
        let Some((key, bytes)) = merge.next(source.reader(), wanted).await? else { break };
        match source.entry(space, &key, &bytes, at)? {
            Some(entry) => found.push(entry),
            None => expired += 1,
        }
    }
    if let Source::Transaction(transaction) = source {
        merge.record(transaction, found.last().filter(|_| found.len() == limit).map(|(key, _)| key));
    }
    Ok(found)
}

/// The stored pairs of the user's keys in `span`, in the order of those keys.
fn stored_pairs(space: &Space, snapshot: Snapshot, span: Span) -> Result<BoxStream<'static, Result<Pair>>> {
    if span.is_empty() {
        return Ok(stream::empty().boxed());
    }
    if let Some(range) = single_range(space, &span.start, &span.end) {
        return Ok(snapshot.scan_stream(range).boxed());
    }
    let range = ScanRange { start: span.start, end: span.end };
    let merge = Merge::new(&space.layout, &range, None, false, snapshot.version())?;
    let pairs = stream::try_unfold((merge, snapshot), |(mut merge, snapshot)| async move {
        let pair = merge.next(Source::Snapshot(&snapshot).reader(), usize::MAX).await?;
        Ok(pair.map(|pair| (pair, (merge, snapshot))))
    });
    Ok(pairs.boxed())
}

/// The pair that a user sees, unless it has expired.
fn entry(space: &Space, key: &Bytes, bytes: &Bytes, at: Timestamp) -> Result<Option<Pair>> {
    let key = space.layout.strip(key).unwrap_or_default();
    Ok(read(&key, bytes, at)?.map(|(value, _)| (key, value)))
}

/// Entries of a space, by key, without those that have expired. Only a page of each shard is in memory at a time. It
/// ends after the first error.
#[must_use = "scans are lazy and read nothing until the first entry is requested"]
pub struct SpaceRange(BoxStream<'static, Result<Pair>>);

impl SpaceRange {
    pub(crate) fn new(space: &Space, snapshot: Option<Snapshot>, span: Span) -> Self {
        let space = space.clone();
        let opened = async move {
            let mut snapshot = match snapshot {
                Some(snapshot) => snapshot,
                None => space.client.snapshot().await?,
            };
            space.check_with(&snapshot.client).await?;
            snapshot.client = snapshot.client.pinned(&space.pin());
            let at = snapshot.version();
            let pairs = stored_pairs(&space, snapshot, span)?;
            let seen = move |(key, bytes): Pair| std::future::ready(entry(&space, &key, &bytes, at));
            Ok::<_, Error>(pairs.try_filter_map(seen))
        };
        SpaceRange(stream::once(opened).try_flatten().boxed())
    }

    /// The next entry; `None` at the end. The same as `StreamExt::next`, for programs that use no other stream.
    pub async fn next(&mut self) -> Option<Result<Pair>> {
        StreamExt::next(self).await
    }
}

impl Stream for SpaceRange {
    type Item = Result<Pair>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.0.poll_next_unpin(cx);
        if let Poll::Ready(Some(Err(_))) = next {
            self.0 = stream::empty().boxed();
        }
        next
    }
}

impl fmt::Debug for SpaceRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpaceRange").finish_non_exhaustive()
    }
}

//! Reading a range of keys in order at a timestamp, region by region and page by page.
//! Locked keys do not stop the keys before them from being used.

use std::ops::{Bound, Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use bytes::Bytes;
use nokv_percolator::{Key, Span, Timestamp};
use nokv_proto::kvrpcpb;
use nokv_proto::metapb::Region;
use nokv_spaces::{RESERVED, RESERVED_END, span_of};

use crate::client::Client;
use crate::error::{Error, InvalidInput, Result};
use crate::options::ReadFrom;
use crate::routing::budget::Budget;
use crate::routing::router::Route;
use crate::txn::key_error;

/// A key and its value.
pub type Pair = (Bytes, Bytes);

/// Keys from `start` (inclusive; empty: from the first key) to `end` (exclusive; empty: to the last).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanRange {
    /// First key.
    pub start: Bytes,
    /// End of the range (exclusive); empty for unbounded.
    pub end: Bytes,
}

impl ScanRange {
    /// The keys from `start` to `end`.
    pub fn new(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        ScanRange { start: Bytes::copy_from_slice(start.as_ref()), end: Bytes::copy_from_slice(end.as_ref()) }
    }

    /// Every key.
    pub fn all() -> Self {
        Self::default()
    }

    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let mut end = prefix.as_ref().to_vec();
        while end.pop_if(|last| *last == u8::MAX).is_some() {}
        // With nothing left, every later key begins so.
        end.last_mut().into_iter().for_each(|last| *last += 1);
        Self::new(prefix, end)
    }

    /// The parts of the range that contain plain keys. Keys that begin with the bytes `ff 4e 4b` are reserved for
    /// spaces and the gateway. A range that starts among the reserved keys is returned unchanged.
    ///
    /// ```
    /// use nokv_client::ScanRange;
    ///
    /// let parts = ScanRange::all().without_reserved();
    /// assert_eq!(parts, [ScanRange::new("", b"\xffNK"), ScanRange::new(b"\xffNL", "")]);
    /// assert_eq!(ScanRange::prefix("a").without_reserved(), [ScanRange::prefix("a")]);
    /// ```
    pub fn without_reserved(self) -> Vec<ScanRange> {
        let ends_before = !self.end.is_empty() && self.end <= RESERVED;
        if self.start >= RESERVED || ends_before {
            return vec![self];
        }
        let behind = ScanRange { start: Bytes::from_static(RESERVED_END), end: self.end };
        let before = ScanRange { start: self.start, end: Bytes::from_static(RESERVED) };
        if behind.ends_at(&behind.start) { vec![before] } else { vec![before, behind] }
    }

    /// # Errors
    /// [`InvalidInput::EmptyRange`] if the range ends before it starts.
    pub(crate) fn check(&self) -> Result<()> {
        if !self.end.is_empty() && self.end < self.start { Err(InvalidInput::EmptyRange.into()) } else { Ok(()) }
    }

    /// True if `key` lies behind the range.
    pub(crate) fn ends_at(&self, key: &[u8]) -> bool {
        !self.end.is_empty() && key >= self.end.as_ref()
    }
}

/// An empty `end` means no end, as in the bounds of a region.
impl<K: AsRef<[u8]>> From<Range<K>> for ScanRange {
    fn from(range: Range<K>) -> Self {
        ScanRange::new(range.start, range.end)
    }
}

impl<K: AsRef<[u8]>> From<RangeInclusive<K>> for ScanRange {
    fn from(range: RangeInclusive<K>) -> Self {
        let (first, last) = range.into_inner();
        ScanRange { start: Bytes::copy_from_slice(first.as_ref()), end: successor(last.as_ref()) }
    }
}

impl<K: AsRef<[u8]>> From<RangeFrom<K>> for ScanRange {
    fn from(range: RangeFrom<K>) -> Self {
        ScanRange::new(range.start, [])
    }
}

/// `..""` has no keys.
impl<K: AsRef<[u8]>> From<RangeTo<K>> for ScanRange {
    fn from(range: RangeTo<K>) -> Self {
        if range.end.as_ref().is_empty() { ScanRange::new([0], [0]) } else { ScanRange::new([], range.end) }
    }
}

impl<K: AsRef<[u8]>> From<RangeToInclusive<K>> for ScanRange {
    fn from(range: RangeToInclusive<K>) -> Self {
        (Bound::Unbounded, Bound::Included(range.end)).into()
    }
}

/// With an excluded start, a scan continues after the last key of its previous page.
impl<K: AsRef<[u8]>> From<(Bound<K>, Bound<K>)> for ScanRange {
    fn from(bounds: (Bound<K>, Bound<K>)) -> Self {
        let Span { start, end } = span_of::<K>(bounds);
        ScanRange { start, end }
    }
}

/// Lets the methods of spaces, and those of `nokv-embedded`, accept a [`ScanRange`].
impl RangeBounds<Bytes> for ScanRange {
    fn start_bound(&self) -> Bound<&Bytes> {
        Bound::Included(&self.start)
    }

    fn end_bound(&self) -> Bound<&Bytes> {
        if self.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(&self.end) }
    }
}

impl From<RangeFull> for ScanRange {
    fn from(_: RangeFull) -> Self {
        ScanRange::all()
    }
}

/// Result of one request: rows, and the start of the rest (`None`: the key space ends here).
pub(crate) struct Page {
    pub(crate) pairs: Vec<Pair>,
    pub(crate) next: Option<Bytes>,
    /// Only with [`PageSize::of_sweep`].
    pub(crate) omitted: Option<Box<kvrpcpb::OmittedEntries>>,
}

/// A store's answer: the rows before the first lock in the way, and all locks.
pub(crate) struct Rows {
    pub(crate) pairs: Vec<Pair>,
    pub(crate) locks: Vec<kvrpcpb::LockInfo>,
}

impl Rows {
    /// # Errors
    /// [`Error::Refused`] if there is an error that is no lock.
    pub(crate) fn of(answer: kvrpcpb::ScanResponse, route: &Route) -> Result<Self> {
        let kvrpcpb::ScanResponse { error, mut pairs, .. } = answer;
        // What lies behind the first locked key comes again with the next request.
        let usable = pairs.iter().take_while(|pair| error.is_none() && pair.error.is_none()).count();
        let mut locks = Vec::new();
        for error in error.into_iter().chain(pairs.drain(usable..).filter_map(|pair| pair.error)) {
            match *error {
                kvrpcpb::KeyError { locked: Some(lock), .. } => locks.push(lock),
                error => {
                    let address = route.address.to_string();
                    return Err(Error::Refused { address, reason: key_error::message(&error) });
                }
            }
        }
        let mut rows = Vec::with_capacity(usable);
        rows.extend(pairs.into_iter().map(|pair| (pair.key, pair.value)));
        Ok(Rows { pairs: rows, locks })
    }
}

impl Client {
    /// The first `limit` pairs of `range` with their latest committed values, from one snapshot, in key order.
    ///
    /// Rows are held in memory: keep `limit` small, or use [`Client::scan_stream`]. The next page starts at the last
    /// key followed by a zero byte.
    ///
    /// # Errors
    /// [`Error::Locked`] or [`Error::Unavailable`] at the deadline; [`InvalidInput::EmptyRange`].
    pub async fn scan(&self, range: ScanRange, limit: usize) -> Result<Vec<Pair>> {
        let version = self.timestamp().await?;
        self.scan_at(range, limit, version).await
    }

    /// The first `limit` pairs of `range` as of `version`, in key order.
    ///
    /// # Errors
    /// As [`Client::scan`].
    pub async fn scan_at(&self, range: ScanRange, limit: usize, version: Timestamp) -> Result<Vec<Pair>> {
        self.scan_pages(range, limit, PageSize::new(self.inner.options.scan_page_rows), version).await
    }

    pub(crate) async fn scan_pages(
        &self,
        range: ScanRange,
        limit: usize,
        mut size: PageSize,
        version: Timestamp,
    ) -> Result<Vec<Pair>> {
        range.check()?;
        let mut rows = Vec::new();
        let mut next = Some(range.start.clone());
        while let Some(from) = next {
            if rows.len() >= limit || range.ends_at(&from) {
                break;
            }
            // The deadline is for progress: a long scan may take long, but not without a page.
            let mut budget = self.budget("scan");
            let page = self.page(from, &range, limit - rows.len(), &mut size, version, &mut budget).await?;
            let mut pairs = page.pairs;
            pairs.truncate(pairs.partition_point(|(key, _)| !range.ends_at(key)).min(limit - rows.len()));
            if rows.is_empty() {
                rows = pairs;
            } else {
                rows.append(&mut pairs);
            }
            next = page.next;
        }
        Ok(rows)
    }

    /// The rows of one region from `from` on, as far as one request and the locks in the way let it go.
    pub(crate) async fn page(
        &self,
        from: Bytes,
        range: &ScanRange,
        limit: usize,
        size: &mut PageSize,
        version: Timestamp,
        budget: &mut Budget,
    ) -> Result<Page> {
        let encoded = Key::encode(&from);
        let mut read_from = self.inner.options.read_from;
        loop {
            let rows = size.rows(limit);
            let request = kvrpcpb::ScanRequest {
                start_key: from.clone(),
                // TinyKV's own store does not look at it and reads on to the end of the region.
                end_key: range.end.clone(),
                limit: rows,
                version: version.0,
                key_only: size.keys_only,
                nokv_omit_unexpired: size.omits_unexpired,
                ..Default::default()
            };
            let (route, answer) = match self.read_call(encoded.as_encoded(), &request, read_from, budget).await {
                Ok(answered) => answered,
                Err(error) => {
                    size.shrink(rows, error)?;
                    continue;
                }
            };
            let Some(mut answer) = self.admit(answer).await? else { continue };
            let omitted = answer.nokv_omitted.take();
            let Rows { pairs, locks } = Rows::of(answer, &route)?;
            if let Some(lock) = locks.first() {
                let locked = lock.key.clone();
                self.resolve(locks, budget).await?;
                if pairs.is_empty() {
                    // A replica may have applied the lock, and not yet its end.
                    read_from = ReadFrom::Leader;
                    continue;
                }
                return Ok(Page { pairs, next: Some(locked), omitted });
            }
            let read = omitted.as_ref().map_or(0, |it| it.entries).saturating_add(pairs.len() as u64);
            let next = match pairs.last() {
                Some((last, _)) if read >= u64::from(rows) => Some(successor(last)),
                _ => behind(&route.region),
            };
            return Ok(Page { pairs, next, omitted });
        }
    }
}

/// Rows per request, and whether they have values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageSize {
    rows: u32,
    pub(crate) keys_only: bool,
    omits_unexpired: bool,
}

impl PageSize {
    pub(crate) fn new(rows: u32) -> Self {
        PageSize { rows: rows.max(1), keys_only: false, omits_unexpired: false }
    }

    /// Rows of which the store may leave out the entries that have not expired.
    pub(crate) fn of_sweep(rows: u32) -> Self {
        PageSize { omits_unexpired: true, ..Self::new(rows) }
    }

    /// Rows without values: more of them fit a request.
    pub(crate) fn of_keys(rows: u32) -> Self {
        PageSize { keys_only: true, ..Self::new(rows.saturating_mul(4)) }
    }

    /// Number of rows to ask for if `wanted` more are needed.
    pub(crate) fn rows(self, wanted: usize) -> u32 {
        u32::try_from(wanted).unwrap_or(u32::MAX).min(self.rows)
    }

    /// Shrinks the page, if the error calls for that; a page of one row cannot shrink.
    ///
    /// # Errors
    /// The error itself, if it is another, or there is nothing to shrink.
    pub(crate) fn shrink(&mut self, asked: u32, error: Error) -> Result<()> {
        match error {
            Error::InvalidInput(InvalidInput::MessageTooLarge { .. }) if asked > 1 => {
                self.rows = (asked / 4).max(1);
                Ok(())
            }
            error => Err(error),
        }
    }
}

/// The first user key behind a region, unless it is the last region.
pub(crate) fn behind(region: &Region) -> Option<Bytes> {
    first_key_from(&region.end_key)
}

/// The first user key at or behind a region's bound, unless it is unbounded.
pub(crate) fn first_key_from(bound: &[u8]) -> Option<Bytes> {
    if bound.is_empty() {
        return None;
    }
    let first = Key::first_from(bound);
    // Nobody can write the empty key, which would mean the beginning.
    Some(if first.is_empty() { Bytes::from_static(b"\0") } else { first.into() })
}

/// The first key behind `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_written_as_rust_has_them() {
        let range = |start: &str, end: &str| ScanRange::new(start, end);
        assert_eq!(ScanRange::from("a".."c"), range("a", "c"));
        assert_eq!(ScanRange::from("a"..="c"), range("a", "c\0"));
        assert_eq!(ScanRange::from("a"..), range("a", ""));
        assert_eq!(ScanRange::from("a"..""), range("a", ""));
        assert_eq!(ScanRange::from(.."c"), range("", "c"));
        assert_eq!(ScanRange::from(..), ScanRange::all());
    }

    #[test]
    fn a_prefix_ends_before_the_first_key_that_begins_otherwise() {
        assert_eq!(ScanRange::prefix("user/"), ScanRange::new("user/", "user0"));
        assert_eq!(ScanRange::prefix(b"a\xff\xff"), ScanRange::new(b"a\xff\xff", b"b"));
        assert_eq!(ScanRange::prefix(b"\xff"), ScanRange::new(b"\xff", b""));
        assert_eq!(ScanRange::prefix(""), ScanRange::all());
    }
}

//! Pairs in order, from either end, a page at a time: so nothing is borrowed, and both ends take turns as they like.
//!
//! ```text
//!   front: read, not yet taken │ rest: unread, in the engine's keys │ back: read from the end, not yet taken
//! ```

use std::collections::VecDeque;
use std::iter::FusedIterator;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use nokv_engine::{Engine, RocksEngine};
use nokv_percolator::{Key, OwnWritesView, Span};

use crate::kept_scan::Part;
use crate::{Result, Snapshot};

/// Rows of the first page, so that hardly more is read than taken. Whenever cursors had to be placed for one, the next
/// are twice as long, up to a bound.
const FIRST_PAGE_ROWS: usize = 16;
const PAGE_ROWS_MAX: usize = 256;
/// Most rows in the pages of all shards of a space together.
const MERGED_ROWS_MAX: usize = 8_192;

/// The keys that are NoKV's own, from the first on up to the first behind them, as the engine has them.
const RESERVED: &[u8] = b"\xffNK\0\0\0\0\0\xfa";
const RESERVED_END: &[u8] = b"\xffNL\0\0\0\0\0\xfa";

/// Pairs of a snapshot or transaction, by key; an iterator from both ends. It owns its snapshot, and ends after an
/// error.
///
/// Do not keep a partly read range for long: it pins its files on disk, even after they are replaced. Short keys and
/// values share 1 KiB blocks with their neighbours: copy them if you keep only a few of many.
#[derive(Clone, Debug)]
#[must_use = "iterators are lazy and read nothing unless consumed"]
pub struct Range<E: Engine = RocksEngine> {
    snapshot: Snapshot<E>,
    /// The transaction's own writes, by their encoded keys.
    own: Option<OwnWritesView>,
    /// What is unread, in order: from a key on, up to another; an empty one stands for the end. In ranges of plain keys
    /// NoKV's own lie between two of them.
    rest: VecDeque<(Bytes, Bytes)>,
    front: VecDeque<(Bytes, Bytes)>,
    /// From the last to the first.
    back: VecDeque<(Bytes, Bytes)>,
    page_rows: usize,
    page_rows_max: usize,
    keys_only: bool,
}

impl<E: Engine> Range<E> {
    pub(crate) fn within<K: AsRef<[u8]>>(snapshot: Snapshot<E>, bounds: impl RangeBounds<K>) -> Self {
        let (start, end) = encoded_bounds(bounds);
        Self::new(snapshot, start, end)
    }

    pub(crate) fn behind(snapshot: Snapshot<E>, prefix: &[u8]) -> Self {
        // The first key behind them all: a prefix of only FF has none.
        let end = prefix.iter().rposition(|byte| *byte != 0xff).and_then(|last| {
            let (last, before) = prefix.get(..=last)?.split_last()?;
            Some(encoded(&[before, &[last + 1]].concat()))
        });
        let start = if prefix.is_empty() { Bytes::new() } else { encoded(prefix) };
        Self::new(snapshot, start, end.unwrap_or_default())
    }

    fn new(snapshot: Snapshot<E>, start: Bytes, end: Bytes) -> Self {
        let (reserved, behind) = (Bytes::from_static(RESERVED), Bytes::from_static(RESERVED_END));
        let before_end = if end.is_empty() { reserved } else { reserved.min(end.clone()) };
        let parts = [(start.clone(), before_end), (start.max(behind), end)];
        Self::of(snapshot, parts.into_iter().filter(|(start, end)| end.is_empty() || start < end).collect())
    }

    /// The pairs of a space, from a user key on up to another, with their keys as they are in the key space.
    pub(crate) fn of_space(snapshot: Snapshot<E>, (start, end): (Bytes, Bytes)) -> Self {
        Self::of(snapshot, VecDeque::from([(encoded(&start), encoded(&end))]))
    }

    fn of(snapshot: Snapshot<E>, rest: VecDeque<(Bytes, Bytes)>) -> Self {
        Self {
            snapshot,
            own: None,
            rest,
            front: VecDeque::new(),
            back: VecDeque::new(),
            page_rows: FIRST_PAGE_ROWS,
            page_rows_max: PAGE_ROWS_MAX,
            keys_only: false,
        }
    }

    /// The same with a transaction's own writes.
    pub(crate) fn over(mut self, own: Option<OwnWritesView>) -> Self {
        self.own = own;
        self
    }

    /// The same with shorter pages, as one of `count` ranges that are read by turns.
    pub(crate) fn one_of(mut self, count: usize) -> Self {
        self.page_rows = (FIRST_PAGE_ROWS / count).max(2);
        self.page_rows_max = (MERGED_ROWS_MAX / count).clamp(2, PAGE_ROWS_MAX);
        self
    }

    /// Only the keys: large values are not read.
    pub fn keys(mut self) -> Keys<E> {
        self.skip_values();
        Keys(self)
    }

    /// Leaves values empty from here on. Pairs that were read already, and a transaction's own writes, have theirs.
    pub(crate) fn skip_values(&mut self) {
        self.keys_only = true;
    }

    /// Reads the next page from the front of the rest, or from its back, with the transaction's own writes.
    fn read_page(&mut self, (start, end): (Bytes, Bytes), reverse: bool) -> Result<()> {
        let span = Span { start, end };
        let Some(own) = self.own.clone().filter(|own| own.touches(&span)) else {
            let pairs = self.read_snapshot(span, reverse)?.1;
            *self.near(reverse) = pairs.into();
            return Ok(());
        };
        let (mut span, rest) = own.next_part(span, reverse, self.page_rows);
        if let Some(rest) = rest {
            self.put_back(rest, reverse);
        }
        let mut rows = Vec::new();
        if let Some(unread) = own.unread(&span, reverse) {
            let (read, pairs) = self.read_snapshot(unread, reverse)?;
            rows.extend(pairs.into_iter().map(|(key, value)| (encoded(&key), value)));
            if reverse {
                rows.reverse();
                span.start = read.start.clone();
            } else {
                span.end = read.end.clone();
            }
            own.note_gaps(&read, rows.iter().map(|(key, _)| key));
        }
        let decoded = |(key, value)| Ok((Key::from_encoded(key).decode()?.into(), value));
        let merged = own.merge(&span, rows).into_iter().map(decoded);
        *self.near(reverse) = if reverse { merged.rev().collect::<Result<_>>() } else { merged.collect() }?;
        Ok(())
    }

    /// Reads a page of the snapshot, and returns the part of `span` that it covers. The rest is put back.
    fn read_snapshot(&mut self, span: Span, reverse: bool) -> Result<(Span, Vec<(Bytes, Bytes)>)> {
        let part = Part { start: span.start, end: span.end, reverse, keys_only: self.keys_only };
        let page = self.snapshot.read_page(&part, self.page_rows)?;
        if page.is_anew {
            self.page_rows = self.page_rows_max.min(self.page_rows * 2);
        }
        let mut read = Span { start: part.start, end: part.end };
        if let Some(at) = page.stopped_at {
            let rest;
            (read, rest) = read.split_at(at, reverse);
            self.put_back(rest, reverse);
        }
        if let Some(reads) = self.snapshot.reads() {
            reads.note_range(&read.start, &read.end);
        }
        let mut pairs = Vec::with_capacity(page.pairs.len());
        for pair in page.pairs {
            let value = pair.result?.value;
            if let Some(reads) = self.snapshot.reads() {
                reads.note_entry(&pair.key, &value, self.snapshot.present());
            }
            pairs.push((pair.key, value));
        }
        Ok((read, pairs))
    }

    fn put_back(&mut self, Span { start, end }: Span, reverse: bool) {
        if reverse { self.rest.push_back((start, end)) } else { self.rest.push_front((start, end)) }
    }

    /// The pairs that are taken next from this end.
    fn near(&mut self, reverse: bool) -> &mut VecDeque<(Bytes, Bytes)> {
        if reverse { &mut self.back } else { &mut self.front }
    }

    pub(crate) fn take_from(&mut self, reverse: bool) -> Option<Result<(Bytes, Bytes)>> {
        loop {
            let (near, far) =
                if reverse { (&mut self.back, &mut self.front) } else { (&mut self.front, &mut self.back) };
            if let Some(pair) = near.pop_front() {
                return Some(Ok(pair));
            }
            let rest = if reverse { self.rest.pop_back() } else { self.rest.pop_front() };
            let Some(rest) = rest else { return far.pop_back().map(Ok) };
            if let Err(error) = self.read_page(rest, reverse) {
                (self.rest, self.front, self.back) = Default::default();
                return Some(Err(error));
            }
        }
    }
}

impl<E: Engine> Drop for Range<E> {
    fn drop(&mut self) {
        if !self.rest.is_empty() {
            self.snapshot.drop_scan();
        }
    }
}

impl<E: Engine> Iterator for Range<E> {
    type Item = Result<(Bytes, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.take_from(false)
    }
}

impl<E: Engine> DoubleEndedIterator for Range<E> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.take_from(true)
    }
}

impl<E: Engine> FusedIterator for Range<E> {}

/// Keys of a [`Range`].
#[derive(Clone, Debug)]
#[must_use = "iterators are lazy and read nothing unless consumed"]
pub struct Keys<E: Engine = RocksEngine>(Range<E>);

impl<E: Engine> Iterator for Keys<E> {
    type Item = Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|pair| pair.map(|(key, _)| key))
    }
}

impl<E: Engine> DoubleEndedIterator for Keys<E> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|pair| pair.map(|(key, _)| key))
    }
}

impl<E: Engine> FusedIterator for Keys<E> {}

/// Bounds in the engine's keys; an empty one stands for the end.
pub(crate) fn encoded_bounds<K: AsRef<[u8]>>(bounds: impl RangeBounds<K>) -> (Bytes, Bytes) {
    let start = match bounds.start_bound() {
        Bound::Included(key) => encoded(key.as_ref()),
        Bound::Excluded(key) => encoded(&behind(key.as_ref())),
        Bound::Unbounded => Bytes::new(),
    };
    let end = match bounds.end_bound() {
        Bound::Included(key) => encoded(&behind(key.as_ref())),
        Bound::Excluded(key) => encoded(key.as_ref()),
        Bound::Unbounded => Bytes::new(),
    };
    (start, end)
}

pub(crate) fn encoded(user_key: &[u8]) -> Bytes {
    Key::encode(user_key).into_encoded()
}

/// The first key behind another.
pub(crate) fn behind(user_key: &[u8]) -> Vec<u8> {
    [user_key, &[0]].concat()
}

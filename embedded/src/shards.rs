//! The stored pairs of a space in the order of the user's keys, from either end: a range for each shard, merged.
//! A space that is not sharded has one range, which is passed through.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::{OwnWritesView, Span};
use nokv_spaces::Layout;

use crate::{Range, Result, Snapshot};

type Pair = (Bytes, Bytes);

/// Invariant: of each shard that is not listed as unread at an end, the pair nearest to that end is among the heads.
#[derive(Clone, Debug)]
pub(crate) struct Shards<E: Engine> {
    ranges: Vec<Range<E>>,
    prefix_bytes: usize,
    /// By the user's key and the index of the range: a pair, and whether it came from the back.
    heads: BTreeMap<(Bytes, usize), (Pair, bool)>,
    unread_front: Vec<usize>,
    unread_back: Vec<usize>,
}

impl<E: Engine> Shards<E> {
    pub(crate) fn new(layout: &Layout, snapshot: &Snapshot<E>, span: &Span, own: Option<OwnWritesView>) -> Self {
        let stored = layout.ranges(&span.start, &span.end);
        let count = stored.len();
        let range = |stored| Range::of_space(snapshot.clone(), stored).over(own.clone()).one_of(count);
        let unread: Vec<_> = (0..count).filter(|_| count > 1).collect();
        Self {
            ranges: stored.into_iter().map(range).collect(),
            prefix_bytes: layout.prefix_bytes(),
            heads: BTreeMap::new(),
            unread_front: unread.clone(),
            unread_back: unread,
        }
    }

    /// As [`Range::skip_values`].
    pub(crate) fn skip_values(&mut self) {
        self.ranges.iter_mut().for_each(Range::skip_values);
    }

    /// The next pair from the front, or from the back. It must not be called again after an error.
    pub(crate) fn take(&mut self, reverse: bool) -> Option<Result<Pair>> {
        if let [range] = &mut self.ranges[..] {
            return range.take_from(reverse);
        }
        while let Some(index) = self.unread(reverse).pop() {
            match self.ranges.get_mut(index).and_then(|range| range.take_from(reverse)) {
                Some(Ok((key, value))) => {
                    let head = key.slice(self.prefix_bytes.min(key.len())..);
                    self.heads.insert((head, index), ((key, value), reverse));
                }
                Some(Err(error)) => return Some(Err(error)),
                None => {}
            }
        }
        let ((_, index), (pair, from_back)) = if reverse { self.heads.pop_last() } else { self.heads.pop_first() }?;
        self.unread(from_back).push(index);
        Some(Ok(pair))
    }

    fn unread(&mut self, reverse: bool) -> &mut Vec<usize> {
        if reverse { &mut self.unread_back } else { &mut self.unread_front }
    }
}

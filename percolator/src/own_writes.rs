//! A transaction's buffered writes, for the client and the embedded store alike. They are kept as scans need them, so a
//! page of a scan costs what it returns, however much the transaction has written.
//!
//! ```text
//!   snapshot   a   b   c   d   e   f
//!   own        ✗   ✗   ✗       E       g        a gap: every row of the snapshot in it is hidden by an own write
//!              └── gap ───┘
//!   scan                   d   E   f   g
//! ```
//!
//! A scan that steps over deleted rows leaves a gap, and later scans do not read the snapshot there. So a transaction
//! that takes one job after another from a queue passes each job once. Gaps hold for one snapshot only.
//!
//! Keys are in any form that keeps their order. The maps are persistent, so a view costs nothing and never changes.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use parking_lot::Mutex;

use crate::failpoint;

/// The keys from `start` on and before `end`; an empty `end` means no end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first key.
    pub start: Bytes,
    /// The first key after it.
    pub end: Bytes,
}

impl Span {
    /// True if no key lies in it.
    pub fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    /// The part that a scan reaches before `key`, and the rest. `key` itself belongs to the upper part.
    pub fn split_at(self, key: Bytes, reverse: bool) -> (Self, Self) {
        let (lower, upper) = (Self { start: self.start, end: key.clone() }, Self { start: key, end: self.end });
        if reverse { (upper, lower) } else { (lower, upper) }
    }

    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let end = if self.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(&self.end[..]) };
        (Bound::Included(&self.start), end)
    }
}

/// A transaction's change of a key.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnWrite<V = Bytes> {
    /// Sets it to this value.
    Put(V),
    /// Deletes it.
    Delete,
    /// No change, but nobody else may commit the key meanwhile.
    Lock,
}

/// The puts, deletions and locks of one transaction, at most one for a key, and the gaps that its scans have found.
#[derive(Debug, Default)]
pub struct OwnWrites {
    puts: OrdMap<Bytes, Bytes>,
    deletions: OrdSet<Bytes>,
    locks: BTreeSet<Bytes>,
    /// Shared with the views that were taken since the last undo: what is hidden in them is hidden now.
    gaps: Arc<Mutex<Gaps>>,
}

/// [`OwnWrites`] as they were at one moment.
#[derive(Clone, Debug)]
pub struct OwnWritesView {
    puts: OrdMap<Bytes, Bytes>,
    deletions: OrdSet<Bytes>,
    gaps: Gaps,
    found_gaps: Arc<Mutex<Gaps>>,
}

/// The end of each gap by its start. Gaps neither overlap nor touch.
#[derive(Clone, Debug, Default)]
struct Gaps(OrdMap<Bytes, Bytes>);

impl OwnWrites {
    /// Notes that `key` has `value`; `None`: it is deleted.
    pub fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        self.insert(key, value.map_or(OwnWrite::Delete, OwnWrite::Put));
    }

    /// Notes that `key` has the value of the snapshot again, and is not locked.
    pub fn undo(&mut self, key: &Bytes) {
        self.remove(key);
    }

    /// Replaces the write of `key`, and returns the previous one.
    #[doc(hidden)]
    pub fn insert(&mut self, key: Bytes, write: OwnWrite) -> Option<OwnWrite> {
        match write {
            OwnWrite::Put(value) => {
                let other = self.take_deletion(&key).or_else(|| self.take_lock(&key));
                self.puts.insert(key, value).map(OwnWrite::Put).or(other)
            }
            OwnWrite::Delete => {
                let other = self.take_put(&key).or_else(|| self.take_lock(&key));
                self.deletions.insert(key).map(|_| OwnWrite::Delete).or(other)
            }
            OwnWrite::Lock => {
                let before = self.remove(&key);
                self.locks.insert(key);
                before
            }
        }
    }

    /// The write of `key`.
    #[doc(hidden)]
    pub fn get(&self, key: &[u8]) -> Option<OwnWrite<&Bytes>> {
        let put = self.puts.get(key).map(OwnWrite::Put);
        put.or_else(|| self.deletions.contains(key).then_some(OwnWrite::Delete))
            .or_else(|| self.locks.contains(key).then_some(OwnWrite::Lock))
    }

    /// True if `key` is written or locked.
    #[doc(hidden)]
    pub fn contains_key(&self, key: &[u8]) -> bool {
        self.get(key).is_some()
    }

    /// The number of keys.
    #[doc(hidden)]
    pub fn len(&self) -> usize {
        self.puts.len() + self.deletions.len() + self.locks.len()
    }

    /// True if there is no key.
    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The first key that is written, or if there is none, the first that is only locked.
    #[doc(hidden)]
    pub fn primary(&self) -> Option<&Bytes> {
        let written = self.puts.get_min().map(|(key, _)| key).into_iter().chain(self.deletions.get_min());
        written.min().or_else(|| self.locks.first())
    }

    /// All keys, in no particular order.
    #[doc(hidden)]
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.puts.keys().chain(&self.deletions).chain(&self.locks)
    }

    /// All writes, in the order of their keys.
    #[doc(hidden)]
    pub fn into_sorted(self) -> Vec<(Bytes, OwnWrite)> {
        let mut writes = Vec::with_capacity(self.len());
        writes.extend(self.puts.into_iter().map(|(key, value)| (key, OwnWrite::Put(value))));
        writes.extend(self.deletions.into_iter().map(|key| (key, OwnWrite::Delete)));
        writes.extend(self.locks.into_iter().map(|key| (key, OwnWrite::Lock)));
        // The stable sort merges the three runs.
        writes.sort_by(|(a, _), (b, _)| a.cmp(b));
        writes
    }

    fn remove(&mut self, key: &Bytes) -> Option<OwnWrite> {
        let hiding = self.take_put(key).or_else(|| self.take_deletion(key));
        hiding.inspect(|_| self.uncover(key)).or_else(|| self.take_lock(key))
    }

    fn take_put(&mut self, key: &Bytes) -> Option<OwnWrite> {
        self.puts.remove(key).map(OwnWrite::Put)
    }

    fn take_deletion(&mut self, key: &Bytes) -> Option<OwnWrite> {
        self.deletions.remove(key).map(|_| OwnWrite::Delete)
    }

    fn take_lock(&mut self, key: &Bytes) -> Option<OwnWrite> {
        self.locks.remove(key).then_some(OwnWrite::Lock)
    }

    /// Takes `key`, which no write hides any more, out of the gaps.
    fn uncover(&mut self, key: &Bytes) {
        let mut gaps = self.gaps.lock().clone();
        if let Some(gap) = gaps.around(key) {
            gaps.0.remove(&gap.start);
            let before = (gap.start < *key).then(|| Span { start: gap.start, end: key.clone() });
            let after = self.deletions.get_next(key).map(|next| Span { start: next.clone(), end: gap.end });
            before.into_iter().chain(after).filter(|part| !part.is_empty()).for_each(|part| gaps.add(part));
        }
        self.gaps = Arc::new(Mutex::new(gaps));
    }

    /// The writes so far.
    pub fn view(&self) -> OwnWritesView {
        let (puts, deletions) = (self.puts.clone(), self.deletions.clone());
        OwnWritesView { puts, deletions, gaps: self.gaps.lock().clone(), found_gaps: Arc::clone(&self.gaps) }
    }
}

impl OwnWritesView {
    /// The same writes over another snapshot, to which the gaps do not apply.
    #[must_use]
    pub fn without_gaps(self) -> Self {
        Self { gaps: Gaps::default(), found_gaps: Arc::default(), ..self }
    }

    /// True if anything is written in `span`.
    pub fn touches(&self, span: &Span) -> bool {
        self.puts_in(span).next().is_some() || self.deletions_in(span, 1) > 0
    }

    /// The number of deletions in `span`, up to `max`.
    pub fn deletions_in(&self, span: &Span, max: usize) -> usize {
        if span.is_empty() { 0 } else { self.deletions.range::<_, [u8]>(span.bounds()).take(max).count() }
    }

    /// The part of `span` that a scan reads next, and the rest if there is any. The part has at most `puts_max` puts,
    /// which must be one or more.
    pub fn next_part(&self, span: Span, reverse: bool, puts_max: usize) -> (Span, Option<Span>) {
        let cut = {
            let mut puts = self.puts_in(&span).map(|(key, _)| key);
            let cut = match reverse {
                false => puts.nth(puts_max),
                true => puts.nth_back(puts_max.saturating_sub(1)).filter(|_| puts.next_back().is_some()),
            };
            cut.cloned()
        };
        let Some(cut) = cut else { return (span, None) };
        let (part, rest) = span.split_at(cut, reverse);
        (part, Some(rest))
    }

    /// What has to be read from the snapshot of `span`: all but a gap at which the scan would begin. `None`: nothing.
    pub fn unread(&self, span: &Span, reverse: bool) -> Option<Span> {
        let mut unread = span.clone();
        if reverse {
            if let Some(gap) = self.gaps.before(&span.end) {
                unread.end = Some(gap.start).filter(|start| !start.is_empty())?;
            }
        } else if let Some(gap) = self.gaps.around(&span.start) {
            unread.start = Some(gap.end).filter(|end| !end.is_empty())?;
        }
        Some(unread).filter(|unread| !unread.is_empty())
    }

    /// What the transaction sees in `span`, in ascending order. `rows` are those of the snapshot there, in ascending
    /// order; rows in gaps may be missing.
    pub fn merge(&self, span: &Span, rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Vec<(Bytes, Bytes)> {
        let mut puts = self.puts_in(span).map(|(key, value)| (key.clone(), value.clone())).peekable();
        let mut merged = Vec::new();
        for (key, value) in rows {
            merged.extend(std::iter::from_fn(|| puts.next_if(|(put, _)| *put <= key)));
            if merged.last().is_none_or(|(last, _)| *last != key) && !self.deletions.contains(&key) {
                merged.push((key, value));
            }
        }
        merged.extend(puts);
        merged
    }

    /// Leaves gaps for the deleted among `keys`, which are all keys of the snapshot in `span`, in ascending order.
    pub fn note_gaps<'k>(&self, span: &Span, keys: impl IntoIterator<Item = &'k Bytes>) {
        let add = |start, end: &Bytes| {
            let end = if failpoint::is_on(failpoint::GAP_OVER_LIVE_ROWS) { &span.end } else { end };
            self.found_gaps.lock().add(Span { start, end: end.clone() });
        };
        let mut gap_start = None;
        for (index, key) in keys.into_iter().enumerate() {
            if self.deletions.contains(key) {
                gap_start.get_or_insert_with(|| if index == 0 { span.start.clone() } else { key.clone() });
            } else if let Some(start) = gap_start.take() {
                add(start, key);
            }
        }
        if let Some(start) = gap_start {
            add(start, &span.end);
        }
    }

    fn puts_in(&self, span: &Span) -> impl DoubleEndedIterator<Item = (&Bytes, &Bytes)> {
        (!span.is_empty()).then(|| self.puts.range::<_, [u8]>(span.bounds())).into_iter().flatten()
    }
}

impl Gaps {
    /// The gap that holds `key`.
    fn around(&self, key: &Bytes) -> Option<Span> {
        let (start, end) = self.0.get_prev(key)?;
        (end.is_empty() || end > key).then(|| Span { start: start.clone(), end: end.clone() })
    }

    /// The gap that holds the keys just before the end `bound`.
    fn before(&self, bound: &Bytes) -> Option<Span> {
        let (start, end) =
            if bound.is_empty() { self.0.get_max().map(|(a, b)| (a, b)) } else { self.0.get_prev(bound) }?;
        (later_end(end, bound) == end).then(|| Span { start: start.clone(), end: end.clone() })
    }

    fn add(&mut self, mut gap: Span) {
        if let Some((start, _)) = self.0.get_prev(&gap.start).filter(|(_, end)| end.is_empty() || **end >= gap.start) {
            gap.start = start.clone();
        }
        while let Some((start, end)) = self.0.get_next(&gap.start)
            && (gap.end.is_empty() || *start <= gap.end)
        {
            gap.end = later_end(end, &gap.end).clone();
            let start = start.clone();
            self.0.remove(&start);
        }
        // Copies, since a key may share the memory of a whole page.
        self.0.insert(Bytes::copy_from_slice(&gap.start), Bytes::copy_from_slice(&gap.end));
    }
}

fn later_end<'e>(a: &'e Bytes, b: &'e Bytes) -> &'e Bytes {
    std::cmp::max_by_key(a, b, |end| (end.is_empty(), *end))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_writes_behave_as_one_map() {
        for seed in 0..100 {
            let (mut own, mut model) = (OwnWrites::default(), BTreeMap::new());
            let mut random = fastrand::Rng::with_seed(seed);
            for step in 0..seed * 6 {
                let key = Bytes::from(random.u64(..=seed * 2).to_string());
                assert_eq!(own.contains_key(&key), model.contains_key(&key));
                let put = OwnWrite::Put(step.to_string().into());
                match random.choice([Some(put), Some(OwnWrite::Delete), Some(OwnWrite::Lock), None]).unwrap() {
                    Some(write) => assert_eq!(own.insert(key.clone(), write.clone()), model.insert(key, write)),
                    None => assert_eq!(own.remove(&key), model.remove(&key)),
                }
                let primary = model.iter().min_by_key(|(_, write)| **write == OwnWrite::Lock);
                assert_eq!((own.len(), own.primary()), (model.len(), primary.map(|(key, _)| key)));
            }
            assert!(own.keys().collect::<BTreeSet<_>>().into_iter().eq(model.keys()));
            assert_eq!(own.into_sorted(), Vec::from_iter(model));
        }
    }
}

//! Elements of collections as a transaction knows them: single ones, and stretches of keys of which it knows all.
//! Their keys are those in the cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_client::{Mutation, Pair, ScanRange};

/// What a transaction may know of elements, so that a few of them cannot fill a gateway's memory.
pub(crate) const KNOWN_BYTES_MAX: usize = 64 << 20;
/// What an element costs besides its own bytes.
const ROW_BYTES: usize = 64;

/// The first elements of a range, or the last ones, that a command wants to see.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Span {
    pub(crate) range: ScanRange,
    pub(crate) count: usize,
    /// The last ones first.
    pub(crate) is_reverse: bool,
}

#[derive(Clone, Debug)]
struct Row {
    value: Bytes,
    is_changed: bool,
}

/// The collection elements that a transaction has read: single elements and complete key ranges.
#[derive(Debug, Default)]
pub(crate) struct Elements {
    /// The first page that was read, in key order, for as long as `rows` and `absent` are empty. Most commands need no
    /// more, and no map is built for them.
    page: Vec<Pair>,
    rows: BTreeMap<Bytes, Row>,
    /// Keys without an element, and whether this transaction removes it. They are apart from `rows`, so that a span
    /// does not step over what earlier commands have popped.
    absent: BTreeMap<Bytes, bool>,
    /// Stretches without a gap: the first key of each, and the first one behind it.
    stretches: BTreeMap<Bytes, Bytes>,
    /// Ranges whose elements were only counted.
    counts: BTreeMap<(Bytes, Bytes), usize>,
    bytes: usize,
    /// Bytes of the keys and values that are to be written.
    changed_bytes: usize,
    /// While there is a savepoint: for each key that has changed since, what was to be written to it at that moment.
    undo: Option<BTreeMap<Bytes, Option<Change>>>,
}

/// What is to be written to a key; `None` removes its element.
type Change = Option<Bytes>;

/// The bytes of a key and its value.
fn size(key: &Bytes, value: Option<&Bytes>) -> usize {
    key.len() + value.map_or(0, Bytes::len)
}

impl Elements {
    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.absent.is_empty() && self.stretches.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes > KNOWN_BYTES_MAX
    }

    /// Forgets what was only read, to be read again if need be.
    pub(crate) fn keep_changes(&mut self) {
        self.page = Vec::new();
        self.rows.retain(|_, row| row.is_changed);
        self.absent.retain(|_, is_changed| *is_changed);
        self.stretches.clear();
        self.counts.clear();
        self.bytes = 0;
    }

    /// The value at `key`, `None` inside if there is none; `None` outside if that is not known.
    pub(crate) fn get(&self, key: &Bytes) -> Option<Option<&Bytes>> {
        let in_page = self.page.get(self.place_in_page(key)).filter(|(found, _)| found == key);
        match in_page.map(|(_, value)| value).or_else(|| self.rows.get(key).map(|row| &row.value)) {
            Some(value) => Some(Some(value)),
            None => (self.absent.contains_key(key) || self.stretch_at(key).is_some()).then_some(None),
        }
    }

    /// The number of keys of `page` that lie before `key`.
    fn place_in_page(&self, key: &Bytes) -> usize {
        self.page.partition_point(|(other, _)| other < key)
    }

    /// Moves `page` to `rows`, before anything else is added.
    fn spread_page(&mut self) {
        if !self.page.is_empty() {
            // A map is built from ordered pairs without a search for each.
            let pairs = std::mem::take(&mut self.page).into_iter();
            self.rows = pairs.map(|(key, value)| (key, Row { value, is_changed: false })).collect();
        }
    }

    /// The end of the stretch that has `key` in it.
    fn stretch_at(&self, key: &Bytes) -> Option<&Bytes> {
        self.stretches.range::<Bytes, _>(..=key).next_back().map(|(_, end)| end).filter(|end| *end > key)
    }

    /// The beginning of the stretch that goes up to `end`.
    fn stretch_below(&self, end: &Bytes) -> Option<&Bytes> {
        self.stretches.range::<Bytes, _>(..end).next_back().filter(|(_, behind)| *behind >= end).map(|(start, _)| start)
    }

    /// What `pick` makes of the key and the value of each element that `span` asks for.
    ///
    /// # Errors
    /// What has to be read first.
    pub(crate) fn of_span<T>(&self, span: &Span, pick: impl Fn(&Bytes, &Bytes) -> T) -> Result<Vec<T>, Span> {
        let (mut found, mut range) = (Vec::new(), span.range.clone());
        while range.start < range.end && found.len() < span.count {
            let count = span.count - found.len();
            let end = if span.is_reverse { self.stretch_below(&range.end) } else { self.stretch_at(&range.start) };
            let Some(end) = end else { return Err(Span { range, count, is_reverse: span.is_reverse }) };
            let (start, end) =
                if span.is_reverse { (end.max(&range.start), &range.end) } else { (&range.start, end.min(&range.end)) };
            let page = self.page.get(self.place_in_page(start)..self.place_in_page(end)).unwrap_or_default();
            let page = page.iter().map(|(key, value)| pick(key, value));
            let rows = self.rows.range::<Bytes, _>(start..end).map(|(key, row)| pick(key, &row.value));
            // One of the two is empty.
            if span.is_reverse {
                found.extend(page.rev().take(count));
                found.extend(rows.rev().take(count));
                range.end = start.clone();
            } else {
                found.extend(page.take(count));
                found.extend(rows.take(count));
                range.start = end.clone();
            }
        }
        Ok(found)
    }

    /// The number of elements of a range, if it is known.
    ///
    /// # Errors
    /// `true`: it has to be counted; `false`: read, since elements of it have changed.
    pub(crate) fn count(&self, range: &ScanRange) -> Result<usize, bool> {
        if range.start >= range.end {
            return Ok(0);
        }
        let all = Span { range: range.clone(), count: usize::MAX, is_reverse: false };
        if let Ok(found) = self.of_span(&all, |_, _| ()) {
            return Ok(found.len());
        }
        let is_changed = self.rows.range::<Bytes, _>(&range.start..&range.end).any(|(_, row)| row.is_changed)
            || self.absent.range::<Bytes, _>(&range.start..&range.end).any(|(_, is_changed)| *is_changed);
        let counted = self.counts.get(&(range.start.clone(), range.end.clone()));
        counted.filter(|_| !is_changed).copied().ok_or(!is_changed)
    }

    /// Notes how many elements a range has.
    pub(crate) fn learn_count(&mut self, range: ScanRange, count: usize) {
        self.counts.insert((range.start, range.end), count);
    }

    /// Adds what was read at `key`, unless that is known already.
    pub(crate) fn learn(&mut self, key: Bytes, value: Option<Bytes>) {
        self.spread_page();
        if self.rows.contains_key(&key) || self.absent.contains_key(&key) {
            return;
        }
        self.bytes += size(&key, value.as_ref()) + ROW_BYTES;
        self.insert(key, value, false);
    }

    /// Adds what was read for `span`, and returns what is left of it.
    pub(crate) fn learn_span(&mut self, mut span: Span, pairs: Vec<Pair>) -> Span {
        let is_all = pairs.len() < span.count;
        span.count -= pairs.len().min(span.count);
        let ScanRange { start, end } = span.range.clone();
        let last = pairs.last().map(|(key, _)| key.clone()).filter(|_| !is_all);
        if self.is_empty() {
            self.bytes += pairs.iter().map(|(key, value)| key.len() + value.len() + ROW_BYTES).sum::<usize>();
            self.page = pairs;
            if span.is_reverse {
                self.page.reverse();
            }
        } else {
            pairs.into_iter().for_each(|(key, value)| self.learn(key, Some(value)));
        }
        let (known, left) = match last {
            None => ((start, end.clone()), (end.clone(), end)),
            Some(last) if span.is_reverse => ((last.clone(), end), (start, last)),
            Some(last) => {
                let behind = Bytes::from([&last[..], &[0]].concat());
                ((start, behind.clone()), (behind, end))
            }
        };
        self.cover(known.0, known.1);
        span.range = ScanRange { start: left.0, end: left.1 };
        span
    }

    /// Notes that every element from `start` to `end` is known.
    pub(crate) fn cover(&mut self, mut start: Bytes, mut end: Bytes) {
        while let Some((first, behind)) =
            self.stretches.range::<Bytes, _>(..=&end).next_back().filter(|(_, end)| **end >= start)
        {
            let first = first.clone();
            end = end.max(behind.clone());
            self.stretches.remove(&first);
            start = start.min(first);
        }
        self.stretches.insert(start, end);
    }

    /// Changes an element, or with `None` removes it.
    pub(crate) fn change(&mut self, key: Bytes, value: Option<Bytes>) {
        // What is known not to be there need not be removed.
        let is_needed = value.is_some() || self.get(&key) != Some(None);
        let was_changed = self.forget(&key).is_some();
        self.insert(key, value, is_needed || was_changed);
    }

    /// Forgets the changes from `start` to `end`, which nobody will see.
    pub(crate) fn drop_changes(&mut self, start: &Bytes, end: &Bytes) {
        let puts = self.rows.range::<Bytes, _>(start..end).filter(|(_, row)| row.is_changed).map(|(key, _)| key);
        let deletes = self.absent.range::<Bytes, _>(start..end).filter(|(_, is_changed)| **is_changed);
        for key in puts.chain(deletes.map(|(key, _)| key)).cloned().collect::<Vec<_>>() {
            let value = self.forget(&key).flatten();
            self.insert(key, value, false);
        }
    }

    /// Removes what is known of one key, and returns its change.
    fn forget(&mut self, key: &Bytes) -> Option<Change> {
        self.spread_page();
        let change = match self.rows.remove(key) {
            Some(row) => row.is_changed.then_some(Some(row.value)),
            None => (self.absent.remove(key) == Some(true)).then_some(None),
        };
        self.changed_bytes -= change.as_ref().map_or(0, |value| size(key, value.as_ref()));
        if let Some(undo) = &mut self.undo {
            undo.entry(key.clone()).or_insert_with(|| change.clone());
        }
        change
    }

    /// Adds a key of which nothing is known.
    fn insert(&mut self, key: Bytes, value: Option<Bytes>, is_changed: bool) {
        self.changed_bytes += if is_changed { size(&key, value.as_ref()) } else { 0 };
        match value {
            Some(value) => drop(self.rows.insert(key, Row { value, is_changed })),
            None => drop(self.absent.insert(key, is_changed)),
        }
    }

    pub(super) fn set_savepoint(&mut self) {
        self.undo = Some(BTreeMap::new());
    }

    pub(super) fn release_savepoint(&mut self) {
        self.undo = None;
    }

    /// Undoes the changes since the savepoint, and releases it.
    pub(super) fn roll_back(&mut self) {
        for (key, change) in self.undo.take().unwrap_or_default() {
            self.forget(&key);
            if let Some(value) = change {
                self.insert(key, value, true);
            }
        }
        // What was read beneath a change was not kept, so the stretches have holes now.
        self.keep_changes();
    }

    /// The changes, to be written.
    pub(crate) fn changes(&self) -> impl Iterator<Item = Mutation> {
        let puts = self.rows.iter().filter(|(_, row)| row.is_changed);
        let deletes = self.absent.iter().filter(|(_, is_changed)| **is_changed);
        puts.map(|(key, row)| Mutation::put(key, row.value.clone()))
            .chain(deletes.map(|(key, _)| Mutation::delete(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Bytes {
        format!("{number:02}").into()
    }

    fn read(elements: &mut Elements, store: &BTreeMap<Bytes, Bytes>, span: &Span) -> Vec<Pair> {
        loop {
            match elements.of_span(span, |key, value| (key.clone(), value.clone())) {
                Ok(found) => break found,
                Err(unread) => {
                    let ScanRange { start, end } = unread.range.clone();
                    let mut pairs: Vec<_> = store.range(start..end).map(|(k, v)| (k.clone(), v.clone())).collect();
                    if unread.is_reverse {
                        pairs.reverse();
                    }
                    pairs.truncate(unread.count);
                    elements.learn_span(unread, pairs);
                }
            }
        }
    }

    /// Random spans over a store that is read as far as is asked for give what the store has with the changes over it.
    #[test]
    fn spans_are_what_the_store_has_under_the_changes() {
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..300 {
            let mut rows: BTreeMap<Bytes, Bytes> =
                (0..50).filter(|_| random.bool()).map(|number| (key(number), "old".into())).collect();
            let store = rows.clone();
            let mut elements = Elements::default();
            let mut saved = None;
            for _ in 0..30 {
                match (random.u8(..6), &saved) {
                    (0, None) => {
                        elements.set_savepoint();
                        saved = Some(rows.clone());
                    }
                    (0, Some(_)) => {
                        elements.roll_back();
                        rows = saved.take().unwrap();
                    }
                    _ => {}
                }
                let changed = key(random.usize(..50));
                if random.bool() {
                    if random.bool() {
                        elements.learn(changed.clone(), store.get(&changed).cloned());
                    }
                    let value = random.bool().then(|| Bytes::from("new"));
                    elements.change(changed.clone(), value.clone());
                    match value {
                        Some(value) => drop(rows.insert(changed, value)),
                        None => drop(rows.remove(&changed)),
                    }
                }
                if random.u8(..8) == 0 {
                    elements.keep_changes();
                }
                let (start, end) = (key(random.usize(..50)), key(random.usize(..50)));
                let range = ScanRange { start, end: end.clone() };
                let span = Span { range, count: random.usize(..20), is_reverse: random.bool() };
                let found = read(&mut elements, &store, &span);
                let within = rows.iter().filter(|(key, _)| span.range.start <= **key && **key < end);
                let mut expected: Vec<_> = within.map(|(key, value)| (key.clone(), value.clone())).collect();
                if span.is_reverse {
                    expected.reverse();
                }
                expected.truncate(span.count);
                assert_eq!(found, expected, "{span:?}");
                for key in (0..50).map(key) {
                    assert!(elements.get(&key).is_none_or(|known| known == rows.get(&key)), "{key:?}");
                }
            }
            let bytes = |mutation: Mutation| match mutation.write {
                nokv_client::Write::Put(value) => mutation.key.len() + value.len(),
                _ => mutation.key.len(),
            };
            assert_eq!(elements.changed_bytes(), elements.changes().map(bytes).sum::<usize>());
            let mut written = store;
            for mutation in elements.changes() {
                match mutation.write {
                    nokv_client::Write::Put(value) => drop(written.insert(mutation.key, value)),
                    _ => drop(written.remove(&mutation.key)),
                }
            }
            assert_eq!(written, rows);
        }
    }
}

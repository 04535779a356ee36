//! Collections as commands see them: an entry with a head, and elements beside it. Commands on one element read that
//! alone, however many there are; those on all have a limit.

use bytes::Bytes;
use nokv_client::{Pair, ScanRange};
use nokv_spaces::{Collection as Head, Type, Value};

use crate::limits::budget::Budget;
use crate::redis::exec::elements::{KNOWN_BYTES_MAX, Span};
use crate::redis::exec::view::{Key, Outcome, Scope, Stop, Unread};

/// Elements that one command reads.
pub(crate) const ELEMENTS_MAX: usize = 500_000;

/// A collection in the hands of a command, which puts it back with [`Scope::save`] when it has changed something.
#[derive(Clone, Debug)]
pub(crate) struct Collection {
    name: Bytes,
    type_: Type,
    pub(crate) ends_at_ms: Option<u64>,
    pub(crate) head: Head,
    /// What the keys of its elements begin with.
    prefix: Bytes,
    is_new: bool,
}

impl Collection {
    /// The key of an element in the cluster.
    fn key(&self, part: &[u8]) -> Bytes {
        [&self.prefix, part].concat().into()
    }

    /// The number of elements.
    pub(crate) fn len(&self) -> usize {
        usize::try_from(self.head.count).unwrap_or(usize::MAX)
    }

    /// The elements from one part on and before another; without the latter, up to the last.
    pub(crate) fn range(&self, start: &[u8], end: Option<&[u8]>) -> ScanRange {
        let end = match end {
            Some(end) => self.key(end),
            None => after_prefix(&self.prefix),
        };
        ScanRange { start: self.key(start), end }
    }

    pub(crate) fn too_large(&self) -> Stop {
        Stop::error(format!(
            "ERR the collection has {} elements, and a command can read at most {ELEMENTS_MAX}",
            self.head.count
        ))
    }
}

/// The first key behind all that begin with `prefix`.
pub(crate) fn after_prefix(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while end.pop_if(|last| *last == u8::MAX).is_some() {}
    end.last_mut().into_iter().for_each(|last| *last += 1);
    end.into()
}

const TOO_MUCH: Stop = Stop::Error(std::borrow::Cow::Borrowed(
    "ERR a command can read at most 64 MiB of elements: read the collection in parts",
));
const _: () = assert!(KNOWN_BYTES_MAX == 64 << 20, "the text above names it");

/// Ends the loops of a command over elements that were read already. The whole attempt then fails.
fn check_deadline() -> Outcome<()> {
    Budget::check().map_err(|error| Stop::error(format!("TRYAGAIN {error}")))
}

impl Scope<'_> {
    /// The collection at a key, if there is one.
    pub(crate) fn collection(&self, name: &Bytes, type_: Type) -> Outcome<Option<Collection>> {
        let Some(value) = self.find(name)? else { return Ok(None) };
        if value.type_ != type_ {
            return Err(Stop::WRONG_TYPE);
        }
        self.opened(name, value).map(Some)
    }

    fn opened(&self, name: &Bytes, value: &Value) -> Outcome<Collection> {
        let head = Head::decode(&value.payload).map_err(|damage| Stop::error(format!("ERR {damage}")))?;
        let (type_, ends_at_ms) = (value.type_, value.ends_at_ms);
        let prefix = self.database.elements(name, head.generation);
        Ok(Collection { name: name.clone(), type_, ends_at_ms, head, prefix, is_new: false })
    }

    /// The same, or a new one.
    pub(crate) fn collection_or_new(&self, name: &Bytes, type_: Type) -> Outcome<Collection> {
        self.collection(name, type_)?.map_or_else(|| self.new_collection(name, type_), Ok)
    }

    /// A new one, that will replace whatever is at the key.
    pub(crate) fn new_collection(&self, name: &Bytes, type_: Type) -> Outcome<Collection> {
        let generation = self.view.generation_for(&self.key(name))?;
        let prefix = self.database.elements(name, generation);
        let head = Head { generation, count: 0, first: 0 };
        Ok(Collection { name: name.clone(), type_, ends_at_ms: None, head, prefix, is_new: true })
    }

    fn known(&self, of: &Collection, key: &Bytes) -> Option<Option<Bytes>> {
        let known = self.view.elements.get(key).map(|value| value.cloned());
        known.or_else(|| of.is_new.then_some(None))
    }

    /// The values of elements.
    pub(crate) fn elements<'p>(
        &self,
        of: &Collection,
        parts: impl IntoIterator<Item = &'p [u8]>,
    ) -> Outcome<Vec<Option<Bytes>>> {
        check_deadline()?;
        let (mut found, mut lacked) = (Vec::new(), Vec::new());
        for part in parts {
            // One that no key has room for is not there.
            if of.prefix.len() + part.len() > self.limits.key_bytes {
                found.push(None);
                continue;
            }
            let key = of.key(part);
            match self.known(of, &key) {
                Some(value) => found.push(value),
                None => lacked.push(key),
            }
        }
        match lacked.is_empty() {
            true => Ok(found),
            false if self.view.elements.is_full() => Err(TOO_MUCH),
            false => Err(Stop::Unread(Unread::Elements(lacked))),
        }
    }

    /// The value of one element.
    pub(crate) fn element(&self, of: &Collection, part: &[u8]) -> Outcome<Option<Bytes>> {
        Ok(self.elements(of, [part])?.pop().flatten())
    }

    /// The values of elements that are to be changed; an error if one does not fit a key.
    pub(crate) fn elements_to_change<'p>(
        &self,
        of: &Collection,
        parts: impl IntoIterator<Item = &'p [u8]> + Clone,
    ) -> Outcome<Vec<Option<Bytes>>> {
        self.fits_key(of, parts.clone().into_iter().map(<[u8]>::len))?;
        self.elements(of, parts)
    }

    /// Refuses parts of so many bytes that are too long for a key.
    pub(crate) fn fits_key(&self, of: &Collection, mut bytes: impl Iterator<Item = usize>) -> Outcome<()> {
        let bytes_max = self.limits.key_bytes.saturating_sub(of.prefix.len());
        if bytes.any(|bytes| bytes > bytes_max) {
            return Err(Stop::error(format!("ERR a field or member is longer than {bytes_max} bytes")));
        }
        Ok(())
    }

    /// The first elements of a range, or the last ones.
    pub(crate) fn span(&self, of: &Collection, range: ScanRange, count: usize, is_reverse: bool) -> Outcome<Vec<Pair>> {
        let pair = |key: &Bytes, value: &Bytes| (key.slice(of.prefix.len().min(key.len())..), value.clone());
        self.picked(of, &Span { range, count, is_reverse }, pair)
    }

    /// What `make` makes of the first values of a range.
    pub(crate) fn span_values<T>(
        &self,
        of: &Collection,
        range: ScanRange,
        count: usize,
        make: impl Fn(Bytes) -> T,
    ) -> Outcome<Vec<T>> {
        self.picked(of, &Span { range, count, is_reverse: false }, |_, value| make(value.clone()))
    }

    fn picked<T>(&self, of: &Collection, span: &Span, pick: impl Fn(&Bytes, &Bytes) -> T) -> Outcome<Vec<T>> {
        if of.is_new {
            return Ok(Vec::new());
        }
        check_deadline()?;
        match self.view.elements.of_span(span, pick) {
            Ok(found) if found.len() > ELEMENTS_MAX => Err(of.too_large()),
            Ok(found) => Ok(found),
            Err(_) if self.view.elements.is_full() => Err(TOO_MUCH),
            Err(unread) => Err(Stop::Unread(Unread::Span(unread))),
        }
    }

    /// The number of elements of a range.
    pub(crate) fn count(&self, of: &Collection, range: ScanRange) -> Outcome<usize> {
        if of.is_new {
            return Ok(0);
        }
        match self.view.elements.count(&range) {
            Ok(count) => Ok(count),
            Err(true) => Err(Stop::Unread(Unread::Count(range))),
            Err(false) => Ok(self.span(of, range, usize::MAX, false)?.len()),
        }
    }

    /// All elements of a hash, a set or a list.
    pub(crate) fn all(&self, of: &Collection) -> Outcome<Vec<Pair>> {
        if of.len() > ELEMENTS_MAX {
            return Err(of.too_large());
        }
        self.span(of, of.range(&[], None), usize::MAX, false)
    }

    /// Changes an element, or with `None` removes it. The head is the caller's.
    pub(crate) fn change_element(&mut self, of: &Collection, part: &[u8], value: Option<Bytes>) {
        if !self.view.is_trial {
            self.view.elements.change(of.key(part), value);
        }
    }

    /// Puts an element of a hash or a set, and returns whether it is a new one. It was read before.
    pub(crate) fn put_element(&mut self, of: &mut Collection, part: &[u8], value: Bytes) -> bool {
        let is_new = !matches!(self.known(of, &of.key(part)), Some(Some(_)));
        of.head.count += u64::from(is_new);
        self.change_element(of, part, Some(value));
        is_new
    }

    /// Removes an element of a hash or a set, and returns whether it was there. It was read before.
    pub(crate) fn remove_element(&mut self, of: &mut Collection, part: &[u8]) -> bool {
        let was_there = matches!(self.known(of, &of.key(part)), Some(Some(_)));
        if was_there {
            of.head.count = of.head.count.saturating_sub(1);
            self.change_element(of, part, None);
        }
        was_there
    }

    /// Writes the head of a collection that has changed; the entry goes with its last element.
    pub(crate) fn save(&mut self, of: Collection) {
        if self.view.is_trial {
            return;
        }
        if of.is_new {
            let end = after_prefix(&of.prefix);
            self.view.elements.cover(of.prefix, end);
            self.view.note_created(self.key(&of.name), of.head.generation);
        }
        let Collection { name, type_, ends_at_ms, head, .. } = of;
        let value = Value { type_, ends_at_ms, media_type: None, payload: head.encode() };
        self.change(&name, (head.count > 0).then_some(value));
    }

    /// Drops the changes of elements that nobody will see, since their collection is no longer at the key.
    pub(crate) fn drop_elements(&mut self, key: &Key, new: Option<&Value>) {
        let generation = |value: &Value| {
            let head = (value.type_ != Type::Bytes).then(|| Head::decode(&value.payload).ok());
            head.flatten().map(|head| head.generation)
        };
        let old = self.view.value_of(key).and_then(generation);
        if let Some(old) = old.filter(|old| new.and_then(generation) != Some(*old)) {
            let prefix = key.database.elements(&key.name, old);
            let end = after_prefix(&prefix);
            self.view.elements.drop_changes(&prefix, &end);
        }
    }

    /// About the number of bytes that the elements of an entry have, by the first `samples` of them.
    pub(crate) fn bytes_of_elements(&self, name: &Bytes, value: &Value, samples: usize) -> Outcome<usize> {
        if value.type_ == Type::Bytes {
            return Ok(0);
        }
        let of = self.opened(name, value)?;
        let rows = self.span(&of, of.range(&[], None), samples, false)?;
        let bytes: usize = rows.iter().map(|(part, value)| of.prefix.len() + part.len() + value.len()).sum();
        // A member of a sorted set has two elements.
        let count = of.len() * if value.type_ == Type::SortedSet { 2 } else { 1 };
        Ok(bytes.saturating_mul(count) / rows.len().max(1))
    }

    /// The elements that belong to an entry, to be copied with it.
    pub(crate) fn elements_of(&self, name: &Bytes, value: &Value) -> Outcome<Vec<Pair>> {
        if value.type_ == Type::Bytes {
            return Ok(Vec::new());
        }
        let of = self.opened(name, value)?;
        self.all(&of)
    }

    /// Puts an entry with all that belongs to it, in place of whatever is there. Nothing is changed if it fails.
    pub(crate) fn put_copy(&mut self, name: &Bytes, value: Value, elements: Vec<Pair>) -> Outcome<()> {
        if value.type_ == Type::Bytes {
            self.change(name, Some(value));
            return Ok(());
        }
        let mut of = self.new_collection(name, value.type_)?;
        let old = self.opened(name, &value)?.head;
        (of.head.count, of.head.first, of.ends_at_ms) = (old.count, old.first, value.ends_at_ms);
        elements.into_iter().for_each(|(part, value)| self.change_element(&of, &part, Some(value)));
        self.save(of);
        Ok(())
    }
}

//! Keys by what their values say: an index is read in the order of its values, and each key that it leads to is read as
//! well, as of the same moment. An entry counts only if the key's value still says so.

use std::sync::Arc;

use bytes::Bytes;
use nokv_client::{Client, ScanRange, ShownKey, Timestamp};
use nokv_spaces::{Index, IndexState, IndexedValue};
use serde_json::Value;

use super::area::{Area, common, read_again};
use super::bucket::Bucket;
use super::error::{KvError, Result};
use super::indexes::{Place, places, scalar};
use super::long_numbers::{ADVICE, Exact, is_long, surroundings};
use super::range::{Listing, PAGE_BYTES, Page, behind};
use super::read::get_many;
use crate::waits::WAITS;

/// Entries that are read at once: few at first, since each value may have megabytes, and twice as many while the values
/// are small.
const ENTRIES_AT_FIRST: usize = 4;
const ENTRIES_MAX: usize = 64;
const SMALL_BYTES: usize = 1 << 20;

/// What is asked of an index.
#[derive(Clone, Debug)]
pub(crate) struct Search {
    /// Its name.
    pub(crate) index: String,
    pub(crate) wanted: Wanted,
}

/// Values as people type them: JSON, or text without quotes.
#[derive(Clone, Debug)]
pub(crate) enum Wanted {
    /// This one. `7` is the number as well as the text.
    Equal(String),
    /// From the first on, and before the second. Numbers, if all that is given are.
    Between(Option<String>, Option<String>),
}

/// The next page of what `search` finds; of `listing` counts how much, in which order and behind which key.
pub(crate) async fn find(
    client: &Client,
    bucket: &Arc<Bucket>,
    search: &Search,
    listing: &Listing,
    at: Timestamp,
) -> Result<Page> {
    let client = &client.pinned(&bucket.pin);
    let index = usable(bucket, &search.index, at)?;
    let area = Area::Bucket(bucket.clone());
    let mut candidates = Candidates { index, wanted: &search.wanted, is_reverse: listing.reverse, previous: None };
    let ranges = unread(client, bucket, &mut candidates, listing, at).await?;
    let (mut page, mut bytes, mut at_once) = (Page::default(), 0, ENTRIES_AT_FIRST);
    // Long numbers that share an entry value are all compared before the first of them is returned.
    let (compared, mut tie) = (candidates.previous.as_ref().map(|(value, _)| value.clone()), None);
    let is_range = matches!(search.wanted, Wanted::Between(..));
    for mut range in ranges {
        loop {
            let entries = match listing.reverse {
                true => client.scan_reverse_at(range.clone(), at_once, at).await?,
                false => client.scan_at(range.clone(), at_once, at).await?,
            };
            let Some((last, _)) = entries.last() else { break };
            let decode = |(entry, to): &(Bytes, Bytes)| {
                index
                    .decode(bucket.layout.space, entry, to)
                    .map_err(|damage| KvError::Damaged { key: entry.clone(), damage })
            };
            let found: Vec<_> = entries.iter().map(decode).collect::<Result<_>>()?;
            let keys: Vec<_> = found.iter().map(|(_, key)| key.clone()).collect();
            let mut there = match get_many(client, &area, &keys, at).await {
                Err(KvError::TooLarge(_)) if at_once > 1 => {
                    at_once /= 2;
                    continue;
                }
                there => there?,
            };
            match listing.reverse {
                true => range.end = last.clone(),
                false => range.start = behind(last),
            }
            let is_last = entries.len() < at_once || range.start >= range.end;
            if there.values().map(|entry| entry.value.len()).sum::<usize>() < SMALL_BYTES {
                at_once = (at_once * 2).min(ENTRIES_MAX);
            }
            for (value, key) in found {
                let Some(entry) = there.remove(&key) else { continue };
                if !candidates.accept(&key, &entry.value, value.clone())? {
                    continue;
                }
                if page.items.len() == listing.limit || bytes >= PAGE_BYTES {
                    page.has_more = true;
                    if tie.as_ref() == Some(&value) {
                        continue;
                    }
                    return confirm(client, bucket, index, at).await.map(|()| page);
                }
                tie = (is_range && is_long(&value) && compared.as_ref() != Some(&value)).then_some(value);
                let value = (!listing.keys_only).then_some(entry.value);
                bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
                page.items.push((key, value));
            }
            if is_last {
                break;
            }
        }
    }
    confirm(client, bucket, index, at).await.map(|()| page)
}

/// Fails if the index may have lacked entries that a query has just read it for. Writers stop maintaining it as soon as
/// they learn that it was dropped, and its entries are deleted once no gateway trusts an earlier record.
async fn confirm(client: &Client, bucket: &Bucket, index: &Index, at: Timestamp) -> Result<()> {
    let is_trusted = !client.is_standby() && bucket.read_at.elapsed() < WAITS.trusted;
    if is_trusted && !has_changed(client, bucket, at).await? {
        return Ok(());
    }
    let current = Box::pin(read_again(client, bucket)).await?;
    // Another index may have got its name, and the entries that were read are then deleted.
    let is_same = usable(&current, &index.name, at)?.id == index.id;
    if is_same { Ok(()) } else { Err(KvError::NotReady { index: index.name.clone() }) }
}

/// True if the bucket's record at `at` is a later one than the one that is known.
async fn has_changed(client: &Client, bucket: &Bucket, at: Timestamp) -> Result<bool> {
    if at <= bucket.version {
        return Ok(false);
    }
    let record = client.get_with_version_at(bucket.name.record_key(bucket.layout.space), at).await?;
    Ok(record.is_none_or(|record| record.version != bucket.version))
}

/// The ranges of the entries that earlier pages have not read, in the order of the listing.
async fn unread(
    client: &Client,
    bucket: &Arc<Bucket>,
    candidates: &mut Candidates<'_>,
    listing: &Listing,
    at: Timestamp,
) -> Result<Vec<ScanRange>> {
    let mut ranges = candidates.wanted.ranges(bucket, candidates.index);
    if listing.reverse {
        ranges.reverse();
    }
    let Some(after) = &listing.after else { return Ok(ranges) };
    let rest = rest(client, bucket, candidates, after, at).await?;
    Ok(ranges.iter().map(|range| common(range, &rest)).filter(|range| range.start < range.end).collect())
}

/// Decides on the documents that the entries of a page lead to.
struct Candidates<'a> {
    index: &'a Index,
    wanted: &'a Wanted,
    is_reverse: bool,
    /// The last long number that was accepted.
    previous: Option<(IndexedValue, Exact)>,
}

impl Candidates<'_> {
    /// True if `document` belongs to the result. Fails if the index does not determine its place there.
    fn accept(&mut self, key: &Bytes, document: &[u8], value: IndexedValue) -> Result<bool> {
        if !matches!(&places(document, std::iter::once(self.index))[..], [Place::At(found)] if *found == value) {
            return Ok(false);
        }
        let (Index { name, path, .. }, is_long) = (self.index, is_long(&value));
        let needs_digits = is_long || self.wanted.has_long_number();
        let Some(number) = needs_digits.then(|| Exact::in_document(document, path)).flatten() else { return Ok(true) };
        if !self.wanted.contains(&number) {
            return Ok(false);
        }
        if is_long
            && let Some((value_before, before)) = self.previous.replace((value.clone(), number.clone()))
            && before != number
            && (value_before == value || (number < before) != self.is_reverse)
        {
            return Err(KvError::Invalid(format!(
                "the number at {path:?} of key {:?} is too long for the index {name:?} to sort it among its \
                 neighbours: search with `equals`, or {ADVICE}",
                ShownKey::new(key)
            )));
        }
        Ok(true)
    }
}

/// The index of this name, if it is whole as of `at`.
fn usable<'b>(bucket: &'b Bucket, name: &str, at: Timestamp) -> Result<&'b Index> {
    let wanted = |index: &&Index| index.name == name && index.state != IndexState::Dropped;
    let Some(index) = bucket.indexes.iter().find(wanted) else {
        return Err(KvError::Invalid(format!("index {name:?} not found: GET on the bucket lists its indexes")));
    };
    match index.state {
        IndexState::Ready if at.physical_ms() < bucket.since_ms(index) => {
            Err(KvError::TooEarly { index: name.to_owned() })
        }
        IndexState::Ready => Ok(index),
        IndexState::Filling => Err(KvError::NotReady { index: name.to_owned() }),
        IndexState::Refused | IndexState::Dropped => Err(KvError::Invalid(format!(
            "failed to build the index {name:?}: two keys have the same value, a string is too long, or a document is \
             not valid JSON (long numbers that round to one double are the same value); fix the entries and create \
             the index again; the gateway's log names the keys"
        ))),
    }
}

/// What lies behind the entry of `after`, the last key of the page before. `candidates` go on from that key.
async fn rest(
    client: &Client,
    bucket: &Arc<Bucket>,
    candidates: &mut Candidates<'_>,
    after: &Bytes,
    at: Timestamp,
) -> Result<ScanRange> {
    let (index, is_reverse) = (candidates.index, candidates.is_reverse);
    let area = Area::Bucket(bucket.clone());
    let found = get_many(client, &area, std::slice::from_ref(after), at).await?;
    let value = found.get(after).map(|entry| places(&entry.value, std::iter::once(index)));
    let (Some(last), Some([Place::At(value)])) = (found.get(after), value.as_deref()) else {
        let text = format!(
            "after=\"{}\" is not a key of this index as of `at`: use `next` and `at` from the previous page",
            after.escape_ascii()
        );
        return Err(KvError::Invalid(text));
    };
    candidates.accept(after, &last.value, value.clone())?;
    let (entry, _) = index.entry(bucket.layout.space, value, after);
    let (start, end) = index.entries(bucket.layout.space);
    Ok(if is_reverse { ScanRange { start, end: entry } } else { ScanRange { start: behind(&entry), end } })
}

impl Wanted {
    fn has_long_number(&self) -> bool {
        match self {
            Self::Equal(text) => surroundings(text).is_some(),
            Self::Between(from, to) => [from, to].into_iter().flatten().any(|text| surroundings(text).is_some()),
        }
    }

    fn contains(&self, number: &Exact) -> bool {
        let bound = |text: &Option<String>| text.as_deref().and_then(Exact::parse);
        match self {
            Self::Equal(text) => Exact::parse(text).as_ref() == Some(number),
            Self::Between(from, to) => {
                bound(from).is_none_or(|from| from <= *number) && bound(to).is_none_or(|to| *number < to)
            }
        }
    }

    /// The ranges of the entries, in order. Around a long number they have too many.
    fn ranges(&self, bucket: &Bucket, index: &Index) -> Vec<ScanRange> {
        let of = |value: &IndexedValue| index.entries_of(bucket.layout.space, value);
        match self {
            Self::Equal(text) => {
                let only = |value: IndexedValue| [value.clone(), value];
                let typed = surroundings(text).unwrap_or_else(|| only(value_of(text, index)));
                let mut spans = vec![typed, only(IndexedValue::text(text))];
                spans.dedup();
                spans.iter().map(|[least, most]| ScanRange { start: of(least).0, end: of(most).1 }).collect()
            }
            Self::Between(from, to) => {
                let (first, last) = index.entries(bucket.layout.space);
                let are_texts = [from, to].into_iter().flatten().any(|text| !is_number(text));
                let span = |text: &String| match are_texts {
                    true => [text_of(text), text_of(text)],
                    false => surroundings(text).unwrap_or_else(|| [value_of(text, index), value_of(text, index)]),
                };
                let from = from.as_ref().map(span).map(|[least, _]| least);
                let to = to.as_ref().map(span).map(|[_, most]| most);
                let start = match (&from, &to) {
                    (Some(from), _) => of(from).0,
                    // From the first of its kind on.
                    (None, Some(to)) => of(&to.first_of_its_kind()).0,
                    (None, None) => first,
                };
                let end = match (&from, &to) {
                    (_, Some(to)) => of(to).0,
                    (Some(from), None) => of(&from.behind_its_kind()).0,
                    (None, None) => last,
                };
                vec![ScanRange { start, end }].into_iter().filter(|range| range.start < range.end).collect()
            }
        }
    }
}

fn is_number(text: &str) -> bool {
    matches!(serde_json::from_str(text), Ok(Value::Number(_)))
}

/// A value typed as JSON, or else as text without quotes.
fn value_of(text: &str, index: &Index) -> IndexedValue {
    let typed = serde_json::from_str(text).ok().and_then(|value| scalar(&value, index, || Some(text.to_owned())));
    typed.unwrap_or_else(|| IndexedValue::text(text))
}

/// A text with or without quotes.
fn text_of(text: &str) -> IndexedValue {
    match serde_json::from_str(text) {
        Ok(Value::String(quoted)) => IndexedValue::text(&quoted),
        _ => IndexedValue::text(text),
    }
}

#[cfg(test)]
mod tests {
    use nokv_spaces::{Space, SpaceId};

    use super::*;

    fn found(wanted: &Wanted) -> Vec<String> {
        let (name, path) = (String::new(), String::new());
        let index = Index { id: 1, name, path, is_unique: false, state: IndexState::Ready, since_ms: 0 };
        let bucket = Bucket::of(Space::new(SpaceId(7)), vec![]);
        let ranges = wanted.ranges(&bucket, &index);
        let values = ["null", "true", "-1", "7", "7.5", "10", "\"\"", "\"10\"", "\"7\"", "\"a\"", "\"b\""];
        let is_in = |value: &&str| {
            let (entry, _) = index.entry(bucket.layout.space, &value_of(value, &index), b"key");
            ranges.iter().any(|range| range.start <= entry && entry < range.end)
        };
        values.into_iter().filter(is_in).map(str::to_owned).collect()
    }

    #[test]
    fn values_are_meant_as_they_are_typed() {
        let equal = |text: &str| found(&Wanted::Equal(text.to_owned()));
        assert_eq!(equal("7"), ["7", "\"7\""]);
        assert_eq!(equal("7.0"), ["7"]);
        assert_eq!(equal("\"7\""), ["\"7\""]);
        assert_eq!(equal("a"), ["\"a\""]);
        assert_eq!((equal("null"), equal("true")), (vec!["null".to_owned()], vec!["true".to_owned()]));
        let own = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let between = |from: &str, to: &str| found(&Wanted::Between(own(from), own(to)));
        assert_eq!(between("7", "10"), ["7", "7.5"]);
        assert_eq!(between("7", ""), ["7", "7.5", "10"]);
        assert_eq!(between("", "7"), ["-1"]);
        assert_eq!(between("\"7\"", ""), ["\"7\"", "\"a\"", "\"b\""]);
        assert_eq!(between("", "b"), ["\"\"", "\"10\"", "\"7\"", "\"a\""]);
        assert_eq!(between("10", "a"), ["\"10\"", "\"7\""]);
        assert_eq!(between("", "").len(), 11);
        assert_eq!(between("b", "a"), [""; 0]);
    }
}

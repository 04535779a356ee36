//! Entries of indexes, changed in the transaction that changes the value. Whoever changes a value writes the removal of
//! its old entry, whether that is there or not: so nobody who adds entries for what was there before can add it later.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_client::{Client, ShownKey, Timestamp, Transaction};
use nokv_percolator::failpoint;
use nokv_spaces::{Index, IndexedValue};
use serde_json::Value;

use super::area::Area;
use super::bucket::Bucket;
use super::error::{KvError, Result};
use super::json_text::from_saved;
use super::long_numbers::{ADVICE, Exact, is_long, text_at};
use super::transact::Written;
use crate::testing::failpoints::{FORGET_UNCHANGED_CLAIMS, TRUST_EXPIRED_ENTRIES};

/// Bytes of a text that an index takes.
pub(crate) const TEXT_BYTES_MAX: usize = 1_024;
/// Values that are in memory at once.
const VALUES_AT_ONCE: usize = 30;

/// What an index has of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// Nothing: no JSON, no such member, or one that is a list or an object.
    None,
    /// This.
    At(IndexedValue),
    /// A text that is too long for it.
    TooLong,
    /// A document that is not valid JSON, with the parser's error. It may have a value that a unique index would miss.
    Malformed(String),
}

/// What a key had before a transaction, even if it has expired.
struct Previous {
    places: Vec<Place>,
    has_ttl: bool,
}

/// The places of a value in `indexes`, in their order, however its text was saved.
pub(crate) fn places<'i>(value: &[u8], indexes: impl Iterator<Item = &'i Index>) -> Vec<Place> {
    let parsed = from_saved::<Value>(value);
    let of = |index: &Index| match &parsed {
        Ok(parsed) => match parsed.pointer(&index.path) {
            Some(Value::String(text)) if text.len() > TEXT_BYTES_MAX => Place::TooLong,
            Some(field) => scalar(field, index, || text_at(value, &index.path)).map_or(Place::None, Place::At),
            None => Place::None,
        },
        Err(error) if index.is_unique && begins_like_json(value, &index.path) => Place::Malformed(error.to_string()),
        Err(_) => Place::None,
    };
    indexes.map(of).collect()
}

/// True if `value` begins like a document that `path` can point into. Other text and binary data are not indexed.
fn begins_like_json(value: &[u8], path: &str) -> bool {
    // Without a byte-order mark, and without the zero bytes of UTF-16.
    let unmarked = value.iter().skip_while(|byte| matches!(byte, 0xef | 0xbb | 0xbf | 0xfe | 0xff));
    let mut bytes = unmarked.filter(|byte| **byte != 0 && !byte.is_ascii_whitespace());
    match (bytes.next(), path.split('/').nth(1)) {
        (Some(b'{'), Some(_)) => matches!(bytes.next(), Some(b'"' | b'\'')),
        (Some(b'['), Some(step)) => step.parse::<usize>().is_ok(),
        (Some(b'"'), None) => true,
        _ => false,
    }
}

/// Refuses a value that `index` cannot take.
fn check(place: &Place, Index { name, path, .. }: &Index, key: &Bytes) -> Result<()> {
    Err(KvError::Invalid(match place {
        Place::None | Place::At(_) => return Ok(()),
        Place::TooLong => {
            format!("the string at {path:?} is too long for the index {name:?}: the limit is {TEXT_BYTES_MAX} bytes")
        }
        Place::Malformed(error) => format!(
            "the value of key \"{}\" is not valid JSON, which the index {name:?} requires: {error}",
            ShownKey::new(key)
        ),
    }))
}

/// A JSON value as `index` has it; `None` for lists and objects. `text` returns the value as it was written.
pub(super) fn scalar(value: &Value, index: &Index, text: impl FnOnce() -> Option<String>) -> Option<IndexedValue> {
    Some(match value {
        Value::Null => IndexedValue::null(),
        Value::Bool(value) => IndexedValue::boolean(*value),
        Value::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(number), _) => IndexedValue::integer(number.into()),
            (None, Some(number)) => IndexedValue::integer(number.into()),
            (None, None) if index.id & Index::EXACT != 0 => IndexedValue::float(text()?.trim().parse().ok()?),
            (None, None) => IndexedValue::float(number.as_f64()?),
        },
        Value::String(text) => IndexedValue::text(text),
        Value::Array(_) | Value::Object(_) => return None,
    })
}

/// Changes the entries of all indexes with what a transaction has written of `bucket`, after reading at `now`.
pub(super) async fn maintain(
    client: &Client,
    transaction: &mut Transaction,
    bucket: &Bucket,
    written: &Written<'_>,
    now: Timestamp,
) -> Result<()> {
    let indexes: Vec<&Index> = bucket.maintained(now).collect();
    if indexes.is_empty() || written.is_empty() {
        return Ok(());
    }
    let before = places_before(client, bucket, &indexes, written.keys().copied(), now).await?;
    // The entries of unique indexes that the written keys hold after the transaction, with their documents.
    let mut claimed = BTreeMap::new();
    let document_of = |key: &Bytes| written.get(key).and_then(|entry| Some(entry.as_ref()?.value.clone()));
    let (mut removed, mut added) = (Vec::new(), Vec::new());
    for (key, entry) in written {
        let after = entry.as_ref().map(|entry| places(&entry.value, indexes.iter().copied()));
        let previous = before.get(*key);
        // An expired key may have lost its entries, or never got them from an index build. One that has not expired
        // yet may do so before the commit. Writing the entries again restores them, or causes a write conflict.
        let has_ttl = previous.is_some_and(|previous| previous.has_ttl) && !failpoint::is_on(TRUST_EXPIRED_ENTRIES);
        for (at, index) in indexes.iter().enumerate() {
            let before = previous.and_then(|previous| previous.places.get(at)).unwrap_or(&Place::None);
            let after = after.as_ref().and_then(|places| places.get(at)).unwrap_or(&Place::None);
            check(after, index, key)?;
            if before == after && !has_ttl {
                if let Place::At(value) = after
                    && index.is_unique
                    && !failpoint::is_on(FORGET_UNCHANGED_CLAIMS)
                {
                    claimed.insert(index.entry(bucket.layout.space, value, key).0, document_of(key));
                }
                continue;
            }
            if let Place::At(value) = before {
                removed.push((*index, value.clone(), (*key).clone()));
            }
            if let Place::At(value) = after {
                added.push((*index, value.clone(), (*key).clone()));
            }
        }
    }
    // The keys to which the entries of unique indexes lead, in one read. The commit validates that.
    let unique = removed.iter().chain(&added).filter(|(index, ..)| index.is_unique);
    let unique: Vec<_> = unique.map(|(index, value, key)| index.entry(bucket.layout.space, value, key).0).collect();
    let holders =
        if unique.is_empty() { BTreeMap::new() } else { transaction.batch_get_committed(unique, now).await? };
    for (index, value, key) in removed {
        let entry = index.entry(bucket.layout.space, &value, &key).0;
        if holders.get(&entry).is_none_or(|holder| holder.value == key) {
            transaction.delete(entry)?;
        }
    }
    for (index, value, key) in added {
        let (entry, to) = index.entry(bucket.layout.space, &value, &key);
        // A holder that is written now is either among those that claim values, or gives this one up.
        let rival = match holders.get(&entry).filter(|holder| !written.contains_key(&holder.value)) {
            Some(holder) => document_with(client, bucket, index, &value, &holder.value, now).await?,
            None => None,
        };
        let claim = || claimed.insert(entry.clone(), document_of(&key)).flatten();
        if let Some(rival) = index.is_unique.then(|| rival.or_else(claim)).flatten() {
            return Err(taken(index, &value, [rival, document_of(&key).unwrap_or_default()], key));
        }
        transaction.put(entry, to)?;
    }
    Ok(())
}

/// The error for `key`, if two documents need the entry of `value` in a unique index.
fn taken(Index { name, path, .. }: &Index, value: &IndexedValue, [one, other]: [Bytes; 2], key: Bytes) -> KvError {
    if !is_long(value) || Exact::in_document(&one, path) == Exact::in_document(&other, path) {
        return KvError::Taken { index: name.clone(), key };
    }
    KvError::Invalid(format!(
        "the number at {path:?} of key {:?} is too long for the unique index {name:?} to tell it from that of another \
         key: {ADVICE}",
        ShownKey::new(&key)
    ))
}

/// The places that keys had in `indexes`, of expired entries as well: those have to go with them.
async fn places_before<'k>(
    client: &Client,
    bucket: &Bucket,
    indexes: &[&Index],
    keys: impl Iterator<Item = &'k Bytes>,
    now: Timestamp,
) -> Result<BTreeMap<Bytes, Previous>> {
    let area = Area::Bucket(bucket.clone().into());
    let keys: Vec<_> = keys.collect();
    let mut all = BTreeMap::new();
    for keys in keys.chunks(VALUES_AT_ONCE) {
        let whole_keys: Vec<_> = keys.iter().map(|key| area.key(key)).collect::<Result<_>>()?;
        for (whole_key, found) in client.batch_get_with_versions_at(whole_keys, now).await? {
            let key = area.strip(&whole_key);
            let has_ttl = area.ends(&found.value);
            // At the beginning of time nothing has expired.
            if let Some(entry) = area.entry(&key, found, Timestamp::ZERO)? {
                all.insert(key, Previous { places: places(&entry.value, indexes.iter().copied()), has_ttl });
            }
        }
    }
    Ok(all)
}

/// The document of `key` at `now`, if it has `value`.
pub(super) async fn document_with(
    client: &Client,
    bucket: &Bucket,
    index: &Index,
    value: &IndexedValue,
    key: &Bytes,
    now: Timestamp,
) -> Result<Option<Bytes>> {
    let area = Area::Bucket(bucket.clone().into());
    let Some(found) = client.get_with_version_at(area.key(key)?, now).await? else { return Ok(None) };
    let document = area.entry(key, found, now)?.map(|entry| entry.value);
    Ok(document.filter(|document| places(document, std::iter::once(index)) == [Place::At(value.clone())]))
}

#[cfg(test)]
mod tests {
    use nokv_spaces::IndexState;

    use super::*;

    #[test]
    fn what_is_no_single_value_has_no_place() {
        let place = |value: &str, path: &str| {
            let (name, path) = (String::new(), path.to_owned());
            let index = Index { id: 1, name, path, is_unique: true, state: IndexState::Ready, since_ms: 0 };
            places(value.as_bytes(), std::iter::once(&index)).remove(0)
        };
        let at = Place::At;
        assert_eq!(place(r#"{"a":{"b":"x"}}"#, "/a/b"), at(IndexedValue::text("x")));
        assert_eq!(place(r#"{"a":[1,2.0]}"#, "/a/1"), at(IndexedValue::integer(2)));
        assert_eq!(place("18446744073709551615", ""), at(IndexedValue::integer(u64::MAX.into())));
        assert_eq!(place("\u{feff}{\"a\":\"x\"}\r\n", "/a"), at(IndexedValue::text("x")));
        assert_eq!(place(r#"{"a/b":null}"#, "/a~1b"), at(IndexedValue::null()));
        for (value, path) in [(r#"{"a":[1]}"#, "/a"), (r#"{"a":{}}"#, "/a"), (r#"{"a":1}"#, "/b"), ("no JSON", "")] {
            assert_eq!(place(value, path), Place::None, "{value} {path}");
        }
        assert_eq!(place(&format!("\"{}\"", "x".repeat(TEXT_BYTES_MAX + 1)), ""), Place::TooLong);
        for (value, path) in [("[INFO] started", "/a"), ("{name} is here", "/a"), (r#"{"a":NaN}"#, "")] {
            assert_eq!(place(value, path), Place::None, "{value} {path}");
        }
        let deep = format!(r#"{{"a":1,"b":{}{}}}"#, "[".repeat(200), "]".repeat(200));
        for (value, path) in [
            (r#"{"a":1,"b":"\ud83d"}"#, "/a"),
            ("\u{feff} {\n\"a\":1,\"b\":NaN}", "/a"),
            (r#"{"a":1,"b":1e999}"#, "/a"),
            ("{'a': 1}", "/a"),
            (&deep, "/a"),
            ("[1,Infinity]", "/0"),
            (r#""\ud83d""#, ""),
        ] {
            assert!(matches!(place(value, path), Place::Malformed(_)), "{value} {path}");
        }
    }

    #[test]
    fn a_new_index_has_the_nearest_double_and_an_earlier_one_keeps_its_entries() {
        let place = |id, number: &str| {
            let (name, path) = (String::new(), "/x".to_owned());
            let index = Index { id, name, path, is_unique: true, state: IndexState::Ready, since_ms: 0 };
            places(format!(r#"{{"x": {number} }}"#).as_bytes(), std::iter::once(&index)).remove(0)
        };
        let at = |number: f64| Place::At(IndexedValue::float(number));
        for number in ["99.08701741838819", "99.087017418388186", "99.0870174183882", "9007199254740991.0", "-0"] {
            assert_eq!(place(Index::EXACT | 1, number), at(number.parse().unwrap()), "{number}");
            assert_eq!(place(1, number), at(serde_json::from_str(number).unwrap()), "{number}");
        }
    }
}

//! The keys that may become a region's boundary. A boundary keeps all records of a transactional key in one region.
//!
//! The transactional clients of TiKV and TinyKV decode every boundary, and fail on the regions next to a boundary that
//! is not an encoded key. An encoded key separates raw keys that differ in their first eight bytes. Other raw keys are
//! separated only when their region is too large.
//!
//! Every user sees all boundaries, and the entries of an index contain fields of values. A boundary within an index is
//! therefore no entry, but a beginning that many entries share, and one more byte.

use std::cell::RefCell;

use bytes::Bytes;
use nokv_engine::{Cf, Cursor as _, KeyRange, ReadView, ShownKey};
use nokv_percolator::Key;
use nokv_proto::metapb::Region;
use nokv_raftstore::key_sample::SAMPLED_KEY_BYTES_MAX;
use nokv_raftstore::split_keys::{SizeLimits, SplitKeys, find_split_keys};
use nokv_raftstore::{RegionSize, StoreError};

/// Bytes of a group of an encoded key, its marker included.
const GROUP_BYTES: usize = 9;
/// The marker that another group follows.
const GROUP_FOLLOWS: u8 = 0xff;
/// How the raw keys of API V2 begin in older clusters, which keep them as they are: three bytes say the keyspace, and
/// there are far fewer than 65,536. They stay together: their clients find regions by encoded keys, and could read
/// neither these nor any other key once a plain one is a region's bound.
const RAW_KEYS_OF_V2: &[u8] = b"r\0";

/// True if the transactional clients of TiKV and TinyKV can decode `bound`.
pub(super) fn is_decodable(bound: &[u8]) -> bool {
    bound.is_empty() || Key::decode_encoded(bound).is_ok()
}

/// The first encoded key at or after `bytes`.
fn encoded_from(bytes: &[u8]) -> Bytes {
    Key::encode(&Key::first_from(bytes)).into_encoded()
}

/// The split keys of a region that exceeds `limits`. They are raw keys only if no encoded key separates its data.
pub(super) fn keys_by_size(
    view: &impl ReadView,
    region: &Region,
    limits: &SizeLimits,
) -> Result<SplitKeys, StoreError> {
    if !is_decodable(&region.start_key) || !is_decodable(&region.end_key) {
        return split_keys(view, region, limits, bound_of);
    }
    let found = decodable_keys(view, region, limits)?;
    if !found.keys.is_empty() || !limits.exceeded_by(found.walked) {
        return Ok(found);
    }
    // An uneven split is better than a boundary that clients cannot decode.
    let target = RegionSize { bytes: limits.target.bytes / 4, records: limits.target.records / 4 };
    let uneven = decodable_keys(view, region, &SizeLimits { max: target, target, split_keys_max: 1 })?;
    if uneven.keys.is_empty() {
        return split_keys(view, region, limits, bound_of);
    }
    Ok(SplitKeys { keys: uneven.keys, ..found })
}

/// Like [`find_split_keys`], but a split key within an index is the shortest key in the last quarter of its part.
fn split_keys(
    view: &impl ReadView,
    region: &Region,
    limits: &SizeLimits,
    bound: impl Fn(Cf, &[u8]) -> Option<&[u8]>,
) -> Result<SplitKeys, StoreError> {
    let mut found = find_split_keys(view, region, limits, bound)?;
    let target = RegionSize { bytes: limits.target.bytes / 4 * 3, records: limits.target.records / 4 * 3 };
    let three_quarters = SizeLimits { max: target, target, split_keys_max: 1 };
    let mut part = region.clone();
    for key in &mut found.keys {
        part.end_key = key.clone();
        if index_entry(key).is_some() {
            let earlier = find_split_keys(view, &part, &three_quarters, bound_of)?.keys.pop();
            *key = without_value(key.clone(), earlier.as_ref().unwrap_or(&part.start_key));
        }
        part.start_key = part.end_key.clone();
    }
    Ok(found)
}

/// If `bound` lies among the entries of an index: its user key, and the number of bytes before the indexed value.
fn index_entry(bound: &[u8]) -> Option<(Vec<u8>, usize)> {
    let key = Key::decode_encoded(bound).ok()?;
    let visible = ShownKey::new(&key).visible().len();
    (visible < key.len()).then_some((key, visible))
}

/// Shortens a bound within an index to the beginning that it shares with a distant `earlier` bound, and one more byte.
pub(crate) fn without_value(bound: Bytes, earlier: &[u8]) -> Bytes {
    let Some((mut entry, visible)) = index_entry(&bound) else { return bound };
    let shared = entry.iter().zip(&Key::first_from(earlier)).take_while(|(one, other)| one == other).count();
    entry.truncate(visible.max(shared + 1));
    Key::encode(&entry).into_encoded()
}

/// Like [`find_split_keys`], but every split key is an encoded key.
pub(super) fn decodable_keys(
    view: &impl ReadView,
    region: &Region,
    limits: &SizeLimits,
) -> Result<SplitKeys, StoreError> {
    // The first encoded key after the previous record, if that record is raw.
    let after_previous = RefCell::new(None::<Bytes>);
    let mut found = split_keys(view, region, limits, |cf, key| {
        if cf != Cf::Raw {
            after_previous.take();
            return bound_of(cf, key);
        }
        if after_previous.borrow().as_ref().is_some_and(|encoded| key < encoded) {
            return None;
        }
        let separator = after_previous.replace(Some(encoded_from(&[key, &[0]].concat())));
        separator.and(bound_of(cf, key))
    })?;
    for key in found.keys.iter_mut().filter(|key| !is_decodable(key)) {
        let mut before = view.cursor(Cf::Raw, KeyRange::new(&region.start_key, key))?;
        before.seek_to_last()?;
        let separator = before.key().map(|previous| encoded_from(&[previous, &[0]].concat()));
        drop(before);
        *key = separator.unwrap_or_else(|| encoded_from(key));
    }
    Ok(found)
}

/// The boundary for a split before the record at `key`.
fn bound_of(cf: Cf, key: &[u8]) -> Option<&[u8]> {
    match cf {
        Cf::Default | Cf::Write => Key::split_ts(key).ok().map(|(encoded, _)| encoded),
        Cf::Lock | Cf::RawV2 => Some(key),
        Cf::Raw => Some(key).filter(|key| may_be_bound(key)),
        Cf::Raft => None,
    }
}

/// An encoded key near a requested key, encoded or raw, of which a sample has kept the beginning.
/// `encodes_raw_v2`: the region's; then a raw key of API V2 among them is encoded.
pub(super) fn bound_before(sampled: &[u8], encodes_raw_v2: bool) -> Option<Bytes> {
    let (groups, _) = sampled.as_chunks::<GROUP_BYTES>();
    let looks_encoded = groups.iter().all(|group| group.last() == Some(&GROUP_FOLLOWS)) && !sampled.is_empty();
    if sampled.len() == SAMPLED_KEY_BYTES_MAX && looks_encoded {
        // The beginning of an encoded key is none by itself: the bound is the key that ends where the sample does. It
        // is a good one for plain keys, too, should this be one.
        let user_key: Vec<u8> = groups.iter().flat_map(|group| group.iter().take(8)).copied().collect();
        return Some(Key::encode(&user_key).into_encoded());
    }
    let may_be = |key: &[u8]| may_be_bound(key) || (encodes_raw_v2 && Key::decode_encoded(key).is_ok());
    Some(sampled).filter(|key| !key.is_empty() && may_be(key)).map(encoded_from)
}

fn may_be_bound(raw: &[u8]) -> bool {
    !raw.starts_with(RAW_KEYS_OF_V2) && !goes_through_a_key(raw)
}

/// Whether a raw key, as a bound, would lie among the versions of some encoded key: if it begins with all of that key.
fn goes_through_a_key(raw: &[u8]) -> bool {
    let (groups, _) = raw.as_chunks::<GROUP_BYTES>();
    let following = groups.iter().take_while(|group| group.last() == Some(&GROUP_FOLLOWS)).count();
    let whole = (following + 1) * GROUP_BYTES;
    raw.len() > whole && raw.get(..whole).is_some_and(|encoded| Key::decode_encoded(encoded).is_ok())
}

#[cfg(test)]
mod tests {
    use nokv_engine::{Engine as _, MemoryEngine, WriteBatch};
    use nokv_percolator::Timestamp;

    use super::*;

    #[test]
    fn what_belongs_to_a_key_has_its_bound() {
        let key = Key::encode(b"a key of some length");
        let versioned = key.append_ts(Timestamp(7));
        assert_eq!(bound_of(Cf::Write, &versioned), Some(key.as_encoded()));
        assert_eq!(bound_of(Cf::Default, &versioned), Some(key.as_encoded()));
        assert_eq!(bound_of(Cf::Lock, key.as_encoded()), Some(key.as_encoded()));
        assert_eq!(bound_of(Cf::Write, b"short"), None);
    }

    #[test]
    fn a_shortened_key_gives_a_whole_one_before_it() {
        let whole = Key::encode(&[b'x'; 1_000]);
        let bound = bound_before(&whole.as_encoded()[..SAMPLED_KEY_BYTES_MAX], true).unwrap();
        assert_eq!(Key::decode_encoded(&bound).unwrap(), [b'x'; SAMPLED_KEY_BYTES_MAX / GROUP_BYTES * 8]);
        assert!(bound < *whole.as_encoded());
        let of_raw = bound_before(&[b'r'; SAMPLED_KEY_BYTES_MAX], true).unwrap();
        assert_eq!(Key::decode_encoded(&of_raw).unwrap(), [b'r'; 8]);
        let short = Key::encode(b"a key of some length");
        assert_eq!(bound_before(short.as_encoded(), false).unwrap(), *short.as_encoded());
        assert_eq!(bound_before(&short.append_ts(Timestamp(7)), true), None);
        assert_eq!(bound_before(b"", true), None);
    }

    #[test]
    fn a_raw_key_is_a_bound_unless_it_lies_among_the_versions_of_a_key() {
        for raw in [&b"k"[..], b"a raw key of some length", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff", b""] {
            assert_eq!(bound_of(Cf::Raw, raw), Some(raw));
        }
        let key = Key::encode(b"a key of some length");
        assert_eq!(bound_of(Cf::Raw, key.as_encoded()), Some(key.as_encoded()));
        assert_eq!(bound_of(Cf::Raw, &key.append_ts(Timestamp(7))), None);
    }

    #[test]
    fn raw_keys_of_api_v2_are_parted_where_they_are_encoded() {
        let encoded = Key::encode(b"r\0\0\0user").into_encoded();
        assert_eq!(bound_of(Cf::RawV2, &encoded), Some(&encoded[..]));
        assert_eq!(bound_before(&encoded, true), Some(encoded.clone()));
        assert_eq!(bound_before(&encoded, false), None, "it may be another key as it is");
        assert_eq!(bound_of(Cf::Raw, b"r\0\0\0user"), None);
        assert_eq!([true, false].map(|encodes| bound_before(b"r\0\0\0user", encodes)), [None, None]);
        assert_eq!(bound_of(Cf::Raw, b"r\0\0\x01user"), None, "another keyspace");
        assert_eq!(bound_of(Cf::Raw, b"r\x01"), Some(&b"r\x01"[..]));
    }

    #[test]
    fn a_bound_within_an_index_has_only_the_beginning_of_a_value() {
        const INDEX: &[u8] = b"\xffNK\x04spaceindexid";
        let entry = |number: u32| Key::encode(&[INDEX, format!("\x04{number:04}@example.com").as_bytes()].concat());
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        (0..2_000).for_each(|number| batch.put(Cf::Write, &entry(number).append_ts(Timestamp(7)), b"1"));
        engine.write(&batch, false).unwrap();
        let size = |records| RegionSize { bytes: u64::MAX, records };
        let limits = SizeLimits { max: size(900), target: size(617), split_keys_max: 9 };
        let found = keys_by_size(&engine.view(), &Region::default(), &limits).unwrap();
        let value = |bound: &Bytes| Key::decode_encoded(bound).unwrap().split_off(INDEX.len() + 1);
        assert_eq!(Vec::from_iter(found.keys.iter().map(value)), [b"06", b"12"]);
    }
}

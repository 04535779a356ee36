//! Which keys of a backup are restored, and under which prefix.
//! Replacing a prefix keeps the order of keys, so a range of the backup becomes a range of the cluster.

use bytes::Bytes;
use nokv_backup::{Record, RecordKind, is_before_end, overlap};
use nokv_percolator::Key;
use nokv_proto::nokvpb::{RestoreMapping, RestoreRange};

/// The mapping that restores every key as it is.
pub fn whole_cluster() -> RestoreMapping {
    RestoreMapping { txn: true, raw: true, raw_v2: true, ..RestoreMapping::default() }
}

/// The mapping of the transactional keys below one prefix to another.
pub(super) fn of_prefix(from: Bytes, to: Bytes) -> RestoreMapping {
    RestoreMapping { from, to, txn: true, ..RestoreMapping::default() }
}

/// The prefix of a keyspace's raw (`r`) or transactional (`x`) keys.
pub(super) fn keyspace_prefix(mode: u8, id: u32) -> Bytes {
    let [_, high, middle, low] = id.to_be_bytes();
    Bytes::copy_from_slice(&[mode, high, middle, low])
}

/// The range of the keys that begin with `prefix`.
pub(super) fn prefix_range(prefix: &[u8]) -> RestoreRange {
    let bound = |key: &[u8]| if key.is_empty() { Bytes::new() } else { Key::encode(key).into_encoded() };
    let mut end = prefix.to_vec();
    while end.pop_if(|last| *last == u8::MAX).is_some() {}
    end.last_mut().into_iter().for_each(|last| *last += 1);
    RestoreRange { start: bound(prefix), end: bound(&end) }
}

/// The key under which `record` is restored, if it is.
pub(super) fn restored_key(mapping: &RestoreMapping, record: &Record) -> Option<Bytes> {
    let is_wanted = match record.kind {
        RecordKind::Put | RecordKind::Delete => mapping.txn,
        RecordKind::Raw => mapping.raw,
        RecordKind::RawV2 => mapping.raw_v2,
    };
    let rest = record.key.strip_prefix(&mapping.from[..]).filter(|_| is_wanted)?;
    Some(if mapping.from == mapping.to { record.key.clone() } else { [&mapping.to, rest].concat().into() })
}

/// The range into which a range of the backup is restored, if any of it is.
pub(super) fn restored_range(mapping: &RestoreMapping, range: (&[u8], &[u8])) -> Option<RestoreRange> {
    let (from, to) = (prefix_range(&mapping.from), prefix_range(&mapping.to));
    let (start, end) = overlap(range, (&from.start, &from.end))?;
    if mapping.from == mapping.to {
        return Some(RestoreRange { start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) });
    }
    // `None`: the bound lies after all keys with the prefix.
    let moved = |bound: &[u8]| {
        let key = Key::first_from(bound);
        Some(Key::encode(&[&mapping.to, key.strip_prefix(&mapping.from[..])?].concat()).into_encoded())
    };
    let moved = RestoreRange { start: moved(start)?, end: moved(end).unwrap_or(to.end) };
    (moved.start != moved.end).then_some(moved)
}

/// The parts of sorted `ranges` outside of `done`.
pub(super) fn without(ranges: Vec<RestoreRange>, done: &RestoreRange) -> Vec<RestoreRange> {
    without_all(&ranges, vec![done.clone()])
}

/// The parts of sorted `ranges` outside of all of `done`.
pub(super) fn without_all(ranges: &[RestoreRange], mut done: Vec<RestoreRange>) -> Vec<RestoreRange> {
    done.sort_by(|one, other| one.start.cmp(&other.start));
    let (mut rest, mut from) = (Vec::new(), Bytes::new());
    for RestoreRange { start, end } in done {
        if from < start {
            rest.extend(within(ranges, (&from, &start)));
        }
        if end.is_empty() {
            return rest;
        }
        from = from.max(end);
    }
    rest.extend(within(ranges, (&from, &[])));
    rest
}

/// The parts of sorted `ranges` inside of `bounds`.
pub(super) fn within(ranges: &[RestoreRange], bounds: (&[u8], &[u8])) -> Vec<RestoreRange> {
    let later = ranges.iter().skip(ranges.partition_point(|it| !is_before_end(bounds.0, &it.end)));
    later.map_while(|it| overlap((&it.start, &it.end), bounds).map(owned)).collect()
}

pub(super) fn owned((start, end): (&[u8], &[u8])) -> RestoreRange {
    RestoreRange { start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) }
}

#[cfg(test)]
mod tests {
    use nokv_engine::KeyRange;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// Bounds are encoded keys or arbitrary bytes, as in a backup with raw keys.
    #[test]
    fn a_key_is_in_the_restored_range_exactly_if_it_was_in_the_backups() {
        let mut random = StdRng::seed_from_u64(1);
        let mut bytes = |min: usize, max: usize| -> Vec<u8> {
            (0..random.random_range(min..=max)).map(|_| [0, 1, 0xfe, 0xff][random.random_range(0..4)]).collect()
        };
        let mut inside = 0;
        for round in 0..20_000 {
            let mapping = of_prefix(bytes(1, 2).into(), bytes(1, 9).into());
            let [start, end, key] = [(); 3].map(|()| [&mapping.from[..round % 2], &bytes(0, 3)].concat());
            let bound = |key: Vec<u8>| if round % 3 == 0 { key.into() } else { Key::encode(&key).into_encoded() };
            let (start, end, record) = (bound(start), bound(end), Record::put(key, "", 1, 2));
            let Some(key) = restored_key(&mapping, &record) else { continue };
            let range = restored_range(&mapping, (&start, &end));
            let is_in =
                range.is_some_and(|it| KeyRange::new(&it.start, &it.end).contains(Key::encode(&key).as_encoded()));
            assert_eq!(
                is_in,
                KeyRange::new(&start, &end).contains(&record.position()),
                "{mapping:?} {start:?} {end:?}"
            );
            inside += usize::from(is_in);
        }
        assert!(inside > 500, "{inside}");
    }
}

//! Ranges of user keys, of which an empty end means no upper limit: how a region cuts one, and a small set of them.
//! The set is stored in the standby's record, so it covers more keys rather than grow.

use bytes::Bytes;
use nokv_percolator::Key;
use nokv_proto::metapb::Region;
pub(crate) use nokv_proto::nokvpb::ReplicationRange as Range;

const RANGES_MAX: usize = 32;

/// The first user key behind `region`, if that is before `end`.
pub(crate) fn cut(region: &Region, end: &[u8]) -> Option<Bytes> {
    let behind = Bytes::from(Key::first_from(&region.end_key));
    (!region.end_key.is_empty() && (end.is_empty() || behind.as_ref() < end)).then_some(behind)
}

/// Adds `range` to `ranges`, which are sorted and do not touch.
pub(crate) fn add(ranges: &mut Vec<Range>, range: Range) {
    ranges.insert(ranges.partition_point(|known| known.start_key < range.start_key), range);
    let is_too_many = ranges.len() > RANGES_MAX;
    ranges.dedup_by(|next, last| {
        let joins = is_too_many || last.end_key.is_empty() || next.start_key <= last.end_key;
        if joins && !last.end_key.is_empty() && (next.end_key.is_empty() || next.end_key > last.end_key) {
            last.end_key = next.end_key.clone();
        }
        joins
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: u8, end: u8) -> Range {
        let key = |byte| if byte == 0 { Bytes::new() } else { Bytes::from(vec![byte]) };
        Range { start_key: key(start), end_key: key(end) }
    }

    fn covers(ranges: &[Range], key: u8) -> bool {
        let key = Bytes::from(vec![key]);
        ranges.iter().any(|range| range.start_key <= key && (range.end_key.is_empty() || key < range.end_key))
    }

    #[test]
    fn a_set_covers_exactly_what_was_added() {
        let all: Vec<_> = (0..5).flat_map(|start| (start + 1..6).map(move |end| range(start, end % 5))).collect();
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            for c in &all {
                let (added, mut set) = ([a.clone(), b.clone(), c.clone()], Vec::new());
                added.iter().for_each(|range| add(&mut set, range.clone()));
                assert!((0..7).all(|key| covers(&set, key) == covers(&added, key)), "{added:?}: {set:?}");
                assert!(set.is_sorted_by(|a, b| !a.end_key.is_empty() && a.end_key < b.start_key), "{set:?}");
            }
        }
    }

    #[test]
    fn a_large_set_covers_more_and_stays_small() {
        let mut set = Vec::new();
        for start in (1..200).step_by(2) {
            add(&mut set, range(start, start + 1));
            assert!(set.len() <= RANGES_MAX);
        }
        assert!((1..200).step_by(2).all(|key| covers(&set, key)) && !covers(&set, 200));
    }

    #[test]
    fn a_region_cuts_only_a_range_that_goes_beyond_it() {
        let region = Region { end_key: Key::encode(b"m").into_encoded(), ..Region::default() };
        assert_eq!([cut(&region, b""), cut(&region, b"n")], [Some("m".into()), Some("m".into())]);
        assert_eq!([cut(&region, b"m"), cut(&region, b"c"), cut(&Region::default(), b"")], [None, None, None]);
    }
}

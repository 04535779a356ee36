//! Finds the key at which to split a region that is too busy for any store, so that about half of what it is asked for
//! lies on either side, judged by a sample of the keys. Pure.
//!
//! A split helps only if it keeps helping. Where a load wanders, as when keys are appended, every split key ends up
//! behind it; so a split key has to halve what was asked for last, too, and not only all of the sample. And where the
//! load is on one key, no split can help at all. Whoever requested the split learns which of these it is.

use bytes::Bytes;
use nokv_proto::metapb::Region;
use nokv_raftstore::RegionExt as _;

use super::bounds::{bound_before, without_value};

/// With fewer keys, nothing is known of where the load is.
const SAMPLE_MIN: usize = 16;
/// A split that leaves less than this share of the load on one side, in hundredths, is not worth a region.
const SIDE_PERCENT_MIN: usize = 15;

/// What a sample says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The first key of the right half.
    SplitKey(Bytes),
    /// There are too few keys to judge by.
    Unknown,
    /// No split key would halve it; the text, for people, says why.
    InVain(String),
}

/// Judges by keys in the order in which they were asked for.
pub(super) fn split_key_by_load(sample: &[Vec<u8>], region: &Region) -> Verdict {
    let inside: Vec<&[u8]> = sample.iter().map(Vec::as_slice).filter(|key| region.check_key(key).is_ok()).collect();
    if inside.len() < SAMPLE_MIN {
        return Verdict::Unknown;
    }
    let (earlier, later) = (sorted(inside.get(..inside.len() / 2)), sorted(inside.get(inside.len() / 2..)));
    let mut whole: Vec<Bytes> = inside.iter().filter_map(|key| bound_before(key, region.encodes_raw_v2)).collect();
    whole.sort_unstable();
    whole.dedup();
    // Each candidate is compared with the one that lies an eighth of the sample before it.
    let distant = std::iter::repeat_n(&region.start_key, whole.len().div_ceil(8)).chain(&whole);
    let mut bounds: Vec<Bytes> =
        whole.iter().zip(distant).map(|(bound, distant)| without_value(bound.clone(), distant)).collect();
    bounds.retain(|bound| *bound > region.start_key && region.check_key(bound).is_ok());
    // Of several that are as good, the one with the most on its smaller side over the whole time.
    let worth = |bound: &Bytes| {
        let (one, other) = (smaller_side(&earlier, bound), smaller_side(&later, bound));
        (one.min(other), one + other)
    };
    match bounds.into_iter().max_by_key(worth) {
        Some(best) if worth(&best).0 >= SIDE_PERCENT_MIN => Verdict::SplitKey(best),
        _ => Verdict::InVain(why_not(&inside, &earlier, &later)),
    }
}

fn sorted<'k>(keys: Option<&[&'k [u8]]>) -> Vec<&'k [u8]> {
    let mut keys = keys.unwrap_or_default().to_vec();
    keys.sort_unstable();
    keys
}

/// How much of the load lies on that side of `bound` on which there is less of it, in hundredths.
fn smaller_side(sorted: &[&[u8]], bound: &[u8]) -> usize {
    let left = sorted.partition_point(|key| *key < bound);
    left.min(sorted.len() - left) * 100 / sorted.len().max(1)
}

fn why_not(inside: &[&[u8]], earlier: &[&[u8]], later: &[&[u8]]) -> String {
    let all = sorted(Some(inside));
    let most = all.chunk_by(|one, other| one == other).map(<[_]>::len).max().unwrap_or(0);
    let of = |count: usize| format!("{count} of {} sampled requests", inside.len());
    if most * 2 > inside.len() {
        return format!("{} are for a single key", of(most));
    }
    let is_behind = |one: &[&[u8]], other: &[&[u8]]| match (one.last(), other.get(other.len() / 4)) {
        (Some(last), Some(first)) => last < first,
        _ => false,
    };
    if is_behind(earlier, later) {
        return "the load is sequential: it moves past every candidate split key".to_owned();
    }
    format!("no split key has {SIDE_PERCENT_MIN} % of the load on each side (examined {})", of(inside.len()))
}

#[cfg(test)]
mod tests {
    use nokv_percolator::Key;

    use super::*;

    fn region(start: &'static str, end: &'static str) -> Region {
        Region { id: 1, start_key: start.into(), end_key: end.into(), ..Region::default() }
    }

    fn keys(keys: impl IntoIterator<Item = u32>) -> Vec<Vec<u8>> {
        keys.into_iter().map(|number| format!("k{number:04}").into_bytes()).collect()
    }

    /// Numbers below `bound` in no order, the same each time.
    fn spread(count: u32, bound: u32) -> impl Iterator<Item = u32> {
        (0..count).map(move |number| number * 7_919 % bound)
    }

    fn found(sample: &[Vec<u8>], region: &Region) -> String {
        match split_key_by_load(sample, region) {
            Verdict::SplitKey(key) => String::from_utf8(Key::decode_encoded(&key).unwrap()).unwrap(),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn the_split_key_halves_the_load_and_not_the_keys() {
        let narrow = keys(spread(64, 100).map(|number| 9_000 + number));
        let at = found(&narrow, &region("", ""));
        assert!(("k9040".."k9060").contains(&at.as_str()), "{at}");
        let two = keys((0..64).map(|number| if number % 3 == 0 { 10 } else { 20 }));
        assert_eq!(found(&two, &region("", "")), "k0010", "a third and two thirds");
    }

    #[test]
    fn raw_keys_that_no_encoded_key_separates_are_not_split() {
        let sample: Vec<_> = spread(64, 100).map(|number| format!("account/{number:04}").into_bytes()).collect();
        assert!(matches!(split_key_by_load(&sample, &region("", "")), Verdict::InVain(_)));
    }

    #[test]
    fn an_index_is_split_after_the_beginning_that_its_values_share() {
        const INDEX: &[u8] = b"\xffNK\x04spaceindexid\x04user-";
        let entry = |number: u32| Key::encode(&[INDEX, format!("{number:02}@example.com").as_bytes()].concat());
        let sample: Vec<_> = spread(64, 100).map(|number| entry(number).as_encoded().to_vec()).collect();
        let Verdict::SplitKey(bound) = split_key_by_load(&sample, &region("", "")) else { panic!("it can be split") };
        let rest = Key::decode_encoded(&bound).unwrap().split_off(INDEX.len());
        assert!(matches!(rest[..], [b'3'..=b'6'] | [b'3'..=b'6', _]), "{rest:?}");
    }

    #[test]
    fn one_key_cannot_be_split() {
        let one = keys([7; 40]);
        assert_eq!(found(&one, &region("", "")), "InVain(\"40 of 40 sampled requests are for a single key\")");
        let mostly = keys((0..40).map(|number| if number % 10 == 0 { number } else { 7 }));
        assert_eq!(found(&mostly, &region("", "")), "InVain(\"36 of 40 sampled requests are for a single key\")");
        // A bound at the region's own first key would split nothing off.
        assert!(matches!(split_key_by_load(&one, &region("k0007", "")), Verdict::InVain(_)));
    }

    #[test]
    fn a_load_that_moves_on_is_not_split() {
        let appended = keys(0..64);
        let said = found(&appended, &region("", ""));
        assert_eq!(said, "InVain(\"the load is sequential: it moves past every candidate split key\")");
        // Several that append at once are split between each other.
        let four = keys((0..64).map(|number| number % 4 * 1_000 + number / 4));
        let at = found(&four, &region("", ""));
        assert!(("k1014".."k2001").contains(&at.as_str()), "{at}");
    }

    #[test]
    fn what_is_not_the_regions_any_more_does_not_count() {
        let both = keys(spread(128, 1_000));
        let at = found(&both, &region("k0500", ""));
        assert!(("k0700".."k0800").contains(&at.as_str()), "{at}");
        assert_eq!(split_key_by_load(&both, &region("m", "")), Verdict::Unknown);
        assert_eq!(split_key_by_load(&keys(spread(15, 100)), &region("", "")), Verdict::Unknown);
    }

    #[test]
    fn of_transactions_the_split_key_is_an_encoded_one_however_long_that_is() {
        let long = |number: u32| format!("{number:04}{}", "a very long tail of it ".repeat(40));
        let sample: Vec<Vec<u8>> = spread(64, 100)
            .map(|number| Key::encode(long(number).as_bytes()).as_encoded().to_vec())
            .map(|key| key[..nokv_raftstore::key_sample::SAMPLED_KEY_BYTES_MAX].to_vec())
            .collect();
        let Verdict::SplitKey(bound) = split_key_by_load(&sample, &region("", "")) else { panic!("it can be split") };
        let user_key = Key::decode_encoded(&bound).unwrap();
        let number: u32 = std::str::from_utf8(&user_key[..4]).unwrap().parse().unwrap();
        assert!((40..60).contains(&number), "{number}");
        assert!(bound < *Key::encode(long(number).as_bytes()).as_encoded(), "the key is right of the split key");
        assert!(bound > *Key::encode(long(number - 1).as_bytes()).as_encoded(), "and the one before it left");
    }
}

//! A set of keys, as the ranges that regions cover.
//! An empty end stands for the end of the key space, as in a region.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::RecoveryRange;
use nokv_raftstore::RegionExt as _;
use nokv_raftstore::marks::intersection;

/// Invariant: the ranges, by start, do not overlap.
#[derive(Clone, Debug, Default)]
pub(super) struct Covered(BTreeMap<Bytes, Bytes>);

impl Covered {
    pub(super) fn of<'a>(regions: impl Iterator<Item = &'a Region>) -> Self {
        let mut covered = Self::default();
        regions.for_each(|region| drop(covered.claim(region)));
        covered
    }

    /// The parts of the region's range that are not covered, in order.
    pub(super) fn gaps(&self, region: &Region) -> Vec<RecoveryRange> {
        let (mut gaps, mut at) = (Vec::new(), region.start_key.clone());
        let is_within = |key: &Bytes| region.end_key.is_empty() || *key < region.end_key;
        let first = self.0.range(..=at.clone()).next_back().map_or(&at, |(start, _)| start).clone();
        for (start, end) in self.0.range(first..).take_while(|(start, _)| is_within(start)) {
            if at < *start {
                gaps.push(RecoveryRange { start_key: at.clone(), end_key: start.clone() });
            }
            if end.is_empty() {
                return gaps;
            }
            at = at.max(end.clone());
        }
        gaps.extend(is_within(&at).then(|| RecoveryRange { start_key: at, end_key: region.end_key.clone() }));
        gaps
    }

    /// Adds the region's range, and returns the parts of it that were not covered.
    pub(super) fn claim(&mut self, region: &Region) -> Vec<RecoveryRange> {
        let gaps = self.gaps(region);
        self.0.extend(gaps.iter().map(|gap| (gap.start_key.clone(), gap.end_key.clone())));
        gaps
    }
}

pub(super) fn overlap(one: &Region, other: &Region) -> bool {
    intersection(one.range(), other.range()).is_some()
}

/// A region that has nothing but this range.
pub(super) fn region_of(range: &RecoveryRange) -> Region {
    Region { start_key: range.start_key.clone(), end_key: range.end_key.clone(), ..Region::default() }
}

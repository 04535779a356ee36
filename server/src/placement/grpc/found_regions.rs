//! Regions that are found for one answer, counted as they are: their bounds may be as long as keys may, and there may
//! be very many of them. An answer that would be too large is refused; whoever asked asks for fewer at once.

use nokv_placement::regions::{RegionInfo, RegionMap, ScanBounds};
use nokv_proto::pdpb::{KeyRange, Region};
use nokv_raftstore::StoreId;
use tonic::Status;

use super::wire::{likely_leader, region};
use crate::placement::PlacementError;
use crate::response_memory::{CONTENT_BYTES_MAX, Growing};

/// What a region takes besides its bounds, in parts of an answer.
const PARTS: usize = 4;

/// The regions collected for one response, counted against its size limit.
#[derive(Debug)]
pub(crate) struct FoundRegions {
    answer: Growing,
    regions: Vec<Region>,
    limit: usize,
}

impl FoundRegions {
    /// Room for so many regions; 0 = for all.
    ///
    /// # Errors
    /// Other clients leave no memory for an answer.
    pub(crate) async fn up_to(limit: usize) -> Result<Self, Status> {
        let mut answer = Growing::new(CONTENT_BYTES_MAX);
        answer.room().await.map_err(PlacementError::Region)?;
        Ok(Self { answer, regions: Vec::new(), limit: if limit == 0 { usize::MAX } else { limit } })
    }

    /// Takes the regions of one range in.
    ///
    /// # Errors
    /// They are too large together.
    pub(crate) fn scan(mut self, map: &RegionMap, range: &KeyRange) -> Result<Self, Status> {
        self.take(map, range).map(|_| self)
    }

    /// Takes the regions of several ranges in, from left to right, each once. `Ok(None)` if all keys are to be
    /// contained and some are not.
    ///
    /// # Errors
    /// They are too large together.
    pub(crate) fn scan_all(
        mut self,
        map: &RegionMap,
        ranges: Vec<KeyRange>,
        contain_all: bool,
    ) -> Result<Option<Self>, Status> {
        for range in merged(ranges) {
            let is_covered = self.take(map, &range)?;
            if contain_all && !is_covered {
                return Ok(None);
            }
            if self.regions.len() == self.limit {
                break;
            }
        }
        Ok(Some(self))
    }

    /// Whether all keys of the range are in regions that were taken in, as far as the limit lets look.
    fn take(&mut self, map: &RegionMap, range: &KeyRange) -> Result<bool, Status> {
        // One more: the first may be there already.
        let limit = self.limit.saturating_sub(self.regions.len()).saturating_add(1);
        let bounds = ScanBounds { start: range.start_key.clone(), end: range.end_key.clone(), limit };
        let (mut covered_to, mut is_covered) = (Some(&range.start_key), true);
        for info in map.scan(&bounds) {
            let last = self.regions.last().and_then(|last| last.region.as_ref());
            let is_new = last.is_none_or(|last| last.id != info.id().0);
            if is_new && self.regions.len() == self.limit {
                return Ok(is_covered);
            }
            let (start, end) = info.bounds();
            is_covered &= covered_to.is_some_and(|covered| start <= covered);
            covered_to = (!end.is_empty()).then_some(end);
            if is_new {
                self.push(info)?;
            }
        }
        let ends = covered_to.is_none_or(|covered| !range.end_key.is_empty() && *covered >= range.end_key);
        Ok(is_covered && (ends || self.regions.len() == self.limit))
    }

    fn push(&mut self, info: &RegionInfo) -> Result<(), Status> {
        let (start, end) = info.bounds();
        self.answer.add(PARTS, 2 * (start.len() + end.len()))?;
        self.regions.push(region(info));
        Ok(())
    }

    /// The regions, in their order; `here` is this node's store.
    pub(crate) fn finish(mut self, here: StoreId) -> Vec<Region> {
        for it in &mut self.regions {
            it.leader = it.leader.or_else(|| likely_leader(it.region.as_ref(), here));
        }
        let last = self.regions.last_mut().and_then(|last| last.region.as_mut());
        self.answer.finish(last.map(|region| &mut region.end_key));
        self.regions
    }
}

/// The same keys in ranges that neither overlap nor touch, from left to right.
fn merged(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.sort_unstable_by(|a, b| a.start_key.cmp(&b.start_key));
    let mut merged: Vec<KeyRange> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if last.end_key.is_empty() || range.start_key <= last.end_key => {
                if !last.end_key.is_empty() && (range.end_key.is_empty() || range.end_key > last.end_key) {
                    last.end_key = range.end_key;
                }
            }
            _ => merged.push(range),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use nokv_placement::regions::Report;
    use nokv_proto::metapb;

    use super::*;

    fn range(start: &str, end: &str) -> KeyRange {
        KeyRange {
            start_key: Bytes::copy_from_slice(start.as_bytes()),
            end_key: Bytes::copy_from_slice(end.as_bytes()),
        }
    }

    #[test]
    fn ranges_that_share_a_key_or_a_bound_become_one() {
        let ranges =
            vec![range("m", "p"), range("a", "c"), range("c", "d"), range("b", "c"), range("o", ""), range("x", "z")];
        assert_eq!(merged(ranges), [range("a", "d"), range("m", "")]);
        assert_eq!(merged(vec![range("", ""); 3]), [range("", "")]);
    }

    fn map(bounds: &[&str]) -> RegionMap {
        let mut map = RegionMap::default();
        for (id, pair) in (1..).zip(bounds.windows(2)) {
            let KeyRange { start_key, end_key } = range(pair[0], pair[1]);
            let region_epoch = Some(metapb::RegionEpoch { conf_ver: 1, version: 1 });
            let region = metapb::Region { id, start_key, end_key, region_epoch, ..Default::default() };
            map.take_in(Report { region: region.into(), ..Report::default() }, 0).unwrap();
        }
        map
    }

    #[tokio::test]
    async fn each_region_is_found_once_however_often_it_is_asked_for() {
        let map = map(&["", "c", "f", "k", "p", ""]);
        let ids = |found: Option<FoundRegions>| -> Option<Vec<u64>> {
            Some(found?.finish(StoreId(1)).iter().map(|it| it.region.as_ref().unwrap().id).collect())
        };
        let ask = async |limit, ranges, contain_all| {
            ids(FoundRegions::up_to(limit).await.unwrap().scan_all(&map, ranges, contain_all).unwrap())
        };
        assert_eq!(ask(0, vec![range("", ""); 10_000], true).await, Some(vec![1, 2, 3, 4, 5]));
        let disjoint = || vec![range("a", "b"), range("b1", "b2"), range("g", "h"), range("z", "")];
        assert_eq!(ask(0, disjoint(), true).await, Some(vec![1, 3, 5]));
        assert_eq!(ask(2, disjoint(), true).await, Some(vec![1, 3]));
    }

    #[tokio::test]
    async fn keys_that_no_region_holds_are_noticed_within_the_limit() {
        let mut bounds = map(&["c", "f", "k"]);
        let late = metapb::Region { id: 9, start_key: "p".into(), end_key: "t".into(), ..Default::default() };
        bounds.take_in(Report { region: late.into(), ..Report::default() }, 0).unwrap();
        let contains = async |limit, start, end| {
            let found = FoundRegions::up_to(limit).await.unwrap();
            found.scan_all(&bounds, vec![range(start, end)], true).unwrap().is_some()
        };
        assert!(contains(0, "c", "k").await && contains(0, "d", "e").await && contains(2, "d", "").await);
        assert!(!contains(0, "a", "d").await, "before the first");
        assert!(!contains(0, "d", "q").await, "in between");
        assert!(!contains(0, "q", "").await, "behind the last");
        assert!(!contains(0, "l", "m").await, "nowhere");
    }
}

//! The region cache: regions by start key, each with its presumed leader. If two regions overlap, the region with the
//! newer epoch is kept and the other is evicted entirely.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use nokv_proto::metapb;

use super::directory::Located;

/// The maximum number of cached regions. A full cache is cleared. An entry takes about 300 bytes, and reloading it
/// costs one request.
const REGIONS_MAX: usize = 200_000;

/// A cached region and the state that selects which peer to try next.
#[derive(Clone, Debug)]
pub(crate) struct CachedRegion {
    pub(crate) region: Arc<metapb::Region>,
    /// The peer that is believed to lead, as an index into the region's peers.
    leader: Option<usize>,
    /// The peer to try next while no leader is known.
    next: usize,
    /// The number of attempts since the last success in which a peer neither served the request nor named a leader.
    consecutive_failures: usize,
}

impl CachedRegion {
    pub(crate) fn new(located: Located) -> Self {
        let leader = located.leader.and_then(|leader| position(&located.region, &leader));
        CachedRegion { region: Arc::new(located.region), leader, next: 0, consecutive_failures: 0 }
    }

    /// Returns the region and its leader in the form that a directory uses.
    pub(crate) fn located(&self) -> Located {
        let leader = self.leader.and_then(|index| self.region.peers.get(index)).copied();
        Located { region: self.region.as_ref().clone(), leader }
    }

    /// Returns the peers in the order in which to try them: the presumed leader, then the others in round-robin order.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = &metapb::Peer> {
        let peers = &self.region.peers;
        let rest = (0..peers.len()).map(move |step| (self.next + step) % peers.len());
        let rest = rest.filter(|index| Some(*index) != self.leader);
        self.leader.into_iter().chain(rest).filter_map(|index| peers.get(index))
    }
}

/// The reason why a peer did not serve a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PeerFailure {
    /// The peer is not the leader. The value is the leader, if the peer knows it.
    NotLeader(Option<metapb::Peer>),
    /// The peer is unreachable or did not respond.
    Unreachable,
    /// The store does not have the region, or has a different store id than expected.
    Unknown,
}

/// All cached regions.
#[derive(Debug, Default)]
pub(crate) struct RegionCache {
    regions: BTreeMap<Bytes, CachedRegion>,
}

impl RegionCache {
    /// Returns the region that contains the encoded `key`.
    pub(crate) fn find(&self, key: &[u8]) -> Option<&CachedRegion> {
        let (_, cached) = self.regions.range::<[u8], _>(up_to(key)).next_back()?;
        contains(&cached.region, key).then_some(cached)
    }

    /// Returns the range between the cached regions that surround the uncached `key`.
    pub(crate) fn gap(&self, key: &[u8]) -> (Bound<Bytes>, Bound<Bytes>) {
        let before = self.regions.range::<[u8], _>(up_to(key)).next_back();
        let behind = self.regions.range::<[u8], _>((Excluded(key), Unbounded)).next();
        let start = before.map_or(Unbounded, |(_, before)| Included(before.region.end_key.clone()));
        (start, behind.map_or(Unbounded, |(start, _)| Excluded(start.clone())))
    }

    /// Adds a region, unless it overlaps a newer cached region. Returns true if the region is now in the cache.
    pub(crate) fn insert(&mut self, located: Located) -> bool {
        let region = &located.region;
        let overlapping = self.overlapping(region);
        for start in &overlapping {
            let Some(known) = self.regions.get_mut(start) else { continue };
            if known.region.id == region.id && known.region.as_ref() == region {
                let leader = located.leader.as_ref().and_then(|leader| position(region, leader));
                known.leader = leader.or(known.leader);
                return true;
            }
            if is_older(region, &known.region) {
                return false;
            }
        }
        let mut leader = located.leader;
        for start in overlapping {
            // After a split or a membership change, the leader is probably still on the same store.
            if let Some(old) = self.regions.remove(&start)
                && leader.is_none()
            {
                let believed = old.leader.and_then(|index| old.region.peers.get(index));
                leader = believed.and_then(|believed| on_store(region, believed.store_id));
            }
        }
        if self.regions.len() >= REGIONS_MAX {
            self.regions.clear();
        }
        let start = region.start_key.clone();
        self.regions.insert(start, CachedRegion::new(Located { leader, ..located }));
        true
    }

    /// Adds the region that a directory returned for the uncached `key`. If the region is older than its cached
    /// neighbours, it is trimmed to the gap around `key`. A request to its peers will then return the current regions.
    pub(crate) fn insert_around(&mut self, mut located: Located, key: &[u8]) -> CachedRegion {
        if !self.insert(located.clone()) {
            let before = self.regions.range::<[u8], _>(up_to(key)).next_back().map(|(_, before)| before);
            let behind = self.regions.range::<[u8], _>((Excluded(key), Unbounded)).next();
            let region = &mut located.region;
            if let Some(before) = before {
                region.start_key = before.region.end_key.clone().max(region.start_key.clone());
            }
            if let Some((start, _)) = behind
                && (region.end_key.is_empty() || *start < region.end_key)
            {
                region.end_key = start.clone();
            }
            let known = self.regions.values().any(|known| known.region.id == region.id);
            if let Some(before) = before.filter(|before| known && before.region.end_key == region.start_key) {
                // The cache already has this region at another range. Route to the preceding region instead, with an
                // invalid epoch: its `EpochNotMatch` response will list the current regions around it.
                region.id = before.region.id;
                region.region_epoch = Some(metapb::RegionEpoch::default());
                region.peers = before.region.peers.clone();
                located.leader = before.located().leader;
            }
            self.insert(located.clone());
        }
        self.find(key).cloned().unwrap_or_else(|| CachedRegion::new(located))
    }

    /// Applies an `EpochNotMatch` error: adds the `current` regions and evicts `requested`, unless the store's own
    /// information is stale. The eviction is needed even if no current region overlaps `requested`, because a merged
    /// region is reported as its merge target, which may have been split since.
    pub(crate) fn apply_epoch_not_match(&mut self, requested: &metapb::Region, current: Vec<metapb::Region>) {
        let behind = current.iter().any(|region| region.id == requested.id && is_older(region, requested));
        for region in current {
            self.insert(Located { region, leader: None });
        }
        if !behind && self.entry(requested).is_some_and(|known| known.region.region_epoch == requested.region_epoch) {
            self.forget(requested);
        }
    }

    /// Evicts the cached region that has the id and the start key of `region`.
    pub(crate) fn forget(&mut self, region: &metapb::Region) {
        if self.entry(region).is_some() {
            self.regions.remove(&region.start_key);
        }
    }

    /// Records that `peer` responded as the leader.
    pub(crate) fn succeeded(&mut self, region: &metapb::Region, peer: &metapb::Peer) {
        if let Some(known) = self.entry(region) {
            known.leader = position(&known.region, peer);
            known.consecutive_failures = 0;
        }
    }

    /// Records that `peer` did not serve a request, and selects the next peer to try.
    pub(crate) fn failed(&mut self, region: &metapb::Region, peer: &metapb::Peer, failure: PeerFailure) {
        let Some(known) = self.entry(region) else { return };
        let requested = position(&known.region, peer);
        let peers = known.region.peers.len().max(1);
        if let Some(requested) = requested {
            known.next = (requested + 1) % peers;
        }
        if known.leader == requested {
            known.leader = None;
        }
        if let PeerFailure::NotLeader(Some(leader)) = failure {
            known.leader = position(&known.region, &leader).or_else(|| {
                // The leader is not in the cached peer list, so the list is stale. The leader will return the current
                // region.
                let region = Arc::make_mut(&mut known.region);
                region.peers.push(leader);
                region.peers.len().checked_sub(1)
            });
            return;
        }
        known.consecutive_failures += 1;
        if known.consecutive_failures >= peers {
            // The region may have moved to other stores, so reload it from the directory. A removed peer does not know
            // this, and goes on responding that it is not the leader.
            self.forget(region);
        }
    }

    fn entry(&mut self, region: &metapb::Region) -> Option<&mut CachedRegion> {
        self.regions.get_mut(&region.start_key).filter(|known| known.region.id == region.id)
    }

    /// Returns the start keys of the cached regions that overlap `region`.
    fn overlapping(&self, region: &metapb::Region) -> Vec<Bytes> {
        let mut starts = Vec::new();
        let first: &[u8] = &region.start_key;
        if let Some((start, known)) = self.regions.range::<[u8], _>((Unbounded, Excluded(first))).next_back()
            && contains(&known.region, &region.start_key)
        {
            starts.push(start.clone());
        }
        let behind = self.regions.range::<[u8], _>((Included(first), Unbounded));
        let inside = behind.take_while(|(start, _)| region.end_key.is_empty() || *start < &region.end_key);
        starts.extend(inside.map(|(start, _)| start.clone()));
        starts
    }
}

/// True if the region contains the encoded `key`.
pub(crate) fn contains(region: &metapb::Region, key: &[u8]) -> bool {
    // An empty start key is not compared with `key`. See `KeyRange::contains` for the reason.
    let (start, end) = (&region.start_key[..], &region.end_key[..]);
    (start.is_empty() || key >= start) && (end.is_empty() || key < end)
}

/// Returns the range bounds that cover all keys up to and including `key`.
pub(crate) fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Unbounded, Included(key))
}

fn position(region: &metapb::Region, peer: &metapb::Peer) -> Option<usize> {
    region.peers.iter().position(|member| member.id == peer.id && member.store_id == peer.store_id)
}

fn on_store(region: &metapb::Region, store_id: u64) -> Option<metapb::Peer> {
    region.peers.iter().find(|peer| peer.store_id == store_id).cloned()
}

/// True if `region` is older than the overlapping region `known`. The epoch's `version` grows with every split and
/// merge. Its `conf_ver` is comparable only between two descriptions of the same region.
fn is_older(region: &metapb::Region, known: &metapb::Region) -> bool {
    let (ours, theirs) = (region.region_epoch.unwrap_or_default(), known.region_epoch.unwrap_or_default());
    ours.version < theirs.version
        || (region.id == known.id && ours.version == theirs.version && ours.conf_ver < theirs.conf_ver)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(id: u64, start: &'static str, end: &'static str, version: u64) -> metapb::Region {
        metapb::Region {
            id,
            start_key: Bytes::from_static(start.as_bytes()),
            end_key: Bytes::from_static(end.as_bytes()),
            region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version }),
            peers: (1..=3).map(|store| peer(id, store)).collect(),
            ..Default::default()
        }
    }

    fn peer(region: u64, store_id: u64) -> metapb::Peer {
        metapb::Peer { id: region * 10 + store_id, store_id, ..Default::default() }
    }

    fn insert(cache: &mut RegionCache, region: metapb::Region) -> bool {
        cache.insert(Located { region, leader: None })
    }

    fn ids(cache: &RegionCache) -> Vec<u64> {
        cache.regions.values().map(|known| known.region.id).collect()
    }

    fn first(cache: &RegionCache, key: &[u8]) -> u64 {
        cache.find(key).unwrap().candidates().next().unwrap().store_id
    }

    #[test]
    fn a_split_replaces_its_parent_and_an_old_parent_does_not_come_back() {
        let mut cache = RegionCache::default();
        assert!(insert(&mut cache, region(1, "", "", 1)));
        cache.succeeded(&region(1, "", "", 1), &peer(1, 2));
        assert!(insert(&mut cache, region(2, "m", "", 2)));
        assert_eq!(ids(&cache), [2], "the parent is gone, its left half unknown");
        assert_eq!(cache.find(b"a").map(|known| known.region.id), None);
        assert!(insert(&mut cache, region(1, "", "m", 2)));
        assert_eq!(ids(&cache), [1, 2]);
        assert!(!insert(&mut cache, region(1, "", "", 1)));
        assert_eq!(ids(&cache), [1, 2]);
        assert_eq!(first(&cache, b"z"), 2, "the split region is led where its parent was");
    }

    #[test]
    fn stale_region_is_trimmed_to_the_uncached_range() {
        let mut cache = RegionCache::default();
        insert(&mut cache, region(5, "", "f", 3));
        insert(&mut cache, region(3, "t", "", 3));
        let old = Located { region: region(1, "", "", 1), leader: Some(peer(1, 2)) };
        let found = cache.insert_around(old.clone(), b"m");
        assert_eq!((found.region.start_key.as_ref(), found.region.end_key.as_ref()), (&b"f"[..], &b"t"[..]));
        assert_eq!(ids(&cache), [5, 1, 3]);
        cache.failed(&found.region, &peer(1, 2), PeerFailure::NotLeader(None));
        assert_eq!(first(&cache, b"m"), 3, "its peers are tried in turn like any other's");
        assert!(insert(&mut cache, region(1, "f", "k", 3)));
        let found = cache.insert_around(old, b"m");
        let epoch = found.region.region_epoch.unwrap();
        assert_eq!((found.region.id, epoch.version), (1, 0), "the neighbour is asked for news");
        assert!(insert(&mut cache, region(2, "k", "t", 3)));
        assert_eq!(ids(&cache), [5, 1, 2, 3]);
    }

    #[test]
    fn merged_region_replaces_both_source_regions() {
        let mut cache = RegionCache::default();
        insert(&mut cache, region(1, "", "m", 4));
        insert(&mut cache, region(2, "m", "t", 2));
        insert(&mut cache, region(3, "t", "", 9));
        assert!(insert(&mut cache, region(1, "", "t", 5)));
        assert_eq!(ids(&cache), [1, 3]);
    }

    /// A region was merged into another that no longer holds its keys. A client that kept the cached region would retry
    /// it forever.
    #[test]
    fn epoch_not_match_evicts_the_region_even_without_an_overlapping_replacement() {
        let mut cache = RegionCache::default();
        let merged = region(2, "m", "t", 1);
        insert(&mut cache, merged.clone());
        // The region was merged into region 1, which has since been split again.
        cache.apply_epoch_not_match(&merged, vec![region(1, "", "m", 5)]);
        assert_eq!(ids(&cache), [1]);
        let known = region(3, "t", "", 4);
        insert(&mut cache, known.clone());
        cache.apply_epoch_not_match(&known, vec![region(3, "m", "", 2)]);
        assert_eq!(ids(&cache), [1, 3], "that store is behind");
        cache.apply_epoch_not_match(&known, Vec::new());
        assert_eq!(ids(&cache), [1]);
    }

    #[test]
    fn every_peer_is_tried_in_turn_until_one_leads() {
        let mut cache = RegionCache::default();
        let one = region(1, "", "", 1);
        insert(&mut cache, one.clone());
        let mut tried = Vec::new();
        for _ in 0..3 {
            let store = first(&cache, b"k");
            tried.push(store);
            cache.failed(&one, &peer(1, store), PeerFailure::Unreachable);
        }
        assert_eq!(tried, [1, 2, 3]);
        assert!(cache.find(b"k").is_none(), "where it is now, none of them can say");
        insert(&mut cache, one.clone());
        for store in [1, 2] {
            assert_eq!(first(&cache, b"k"), store);
            cache.failed(&one, &peer(1, store), PeerFailure::NotLeader(None));
        }
        cache.failed(&one, &peer(1, 1), PeerFailure::NotLeader(Some(peer(1, 3))));
        assert_eq!(first(&cache, b"k"), 3);
        cache.succeeded(&one, &peer(1, 3));
        cache.failed(&one, &peer(1, 1), PeerFailure::NotLeader(None));
        assert_eq!(first(&cache, b"k"), 3, "what a follower does not know says nothing about the leader");
    }

    #[test]
    fn a_removed_peer_does_not_keep_a_stale_region_in_the_cache() {
        for hint in [None, Some(peer(1, 1))] {
            let (mut cache, one) = (RegionCache::default(), region(1, "", "", 1));
            insert(&mut cache, one.clone());
            for _ in 0..3 {
                cache.failed(&one, &peer(1, 1), PeerFailure::Unreachable);
                cache.failed(&one, &peer(1, 3), PeerFailure::NotLeader(hint));
            }
            assert!(cache.find(b"k").is_none(), "{hint:?}");
        }
    }

    #[test]
    fn region_is_evicted_if_no_peer_has_it_and_an_unlisted_leader_is_tried() {
        let mut cache = RegionCache::default();
        let one = region(1, "", "", 1);
        insert(&mut cache, one.clone());
        for store in 1..=3 {
            assert!(cache.find(b"k").is_some());
            cache.failed(&one, &peer(1, store), PeerFailure::Unknown);
        }
        assert!(cache.find(b"k").is_none());
        insert(&mut cache, one.clone());
        cache.failed(&one, &peer(1, 1), PeerFailure::NotLeader(Some(peer(1, 4))));
        assert_eq!(first(&cache, b"k"), 4);
    }
}

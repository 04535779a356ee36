//! Who leads what, by what the stores report of their replicas. No key is read, so it needs only `monitor`, and also
//! works where reads are refused. Each key is listed once, whatever has split.

use std::collections::{BTreeMap, BinaryHeap};

use bytes::Bytes;
use nokv_proto::metapb;
use nokv_proto::nokvpb::{RaftRole, RegionOnStore};

/// For each store its replicas by region, or why it has not reported them.
pub(crate) type Reports = BTreeMap<u64, Result<BTreeMap<u64, RegionOnStore>, String>>;

/// One region as its stores have it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SurveyedRegion {
    pub(crate) region: metapb::Region,
    /// In the region's order.
    pub(crate) peers: Vec<(metapb::Peer, PeerState)>,
}

/// What one peer said of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerState {
    /// It serves.
    Leader,
    /// It follows; the store that it believes to lead, if it knows.
    Follower { leader_store: Option<u64> },
    /// It did not answer, or not about this region.
    Unreachable { reason: String },
}

impl SurveyedRegion {
    /// The store that leads.
    pub(crate) fn leader_store(&self) -> Option<u64> {
        self.peers.iter().find(|(_, state)| *state == PeerState::Leader).map(|(peer, _)| peer.store_id)
    }
}

/// All regions in key order. Those that are `known` count only where no store knows better.
pub(crate) fn survey(known: &[metapb::Region], reports: &Reports) -> Vec<SurveyedRegion> {
    let reported = reports.values().flatten().flat_map(BTreeMap::values).filter_map(|it| it.region.as_ref());
    let mut newest = BTreeMap::new();
    for region in known.iter().chain(reported) {
        let best = newest.entry(region.id).or_insert(region);
        if epoch(region) >= epoch(best) {
            *best = region;
        }
    }
    let surveyed = |region: &metapb::Region| SurveyedRegion {
        region: region.clone(),
        peers: region.peers.iter().map(|peer| (*peer, state(reports, region, peer))).collect(),
    };
    in_key_order(newest.into_values().collect()).into_iter().map(surveyed).collect()
}

/// True if some keys are in none of the regions.
pub(crate) fn has_gap(regions: &[SurveyedRegion]) -> bool {
    let open = Bytes::new();
    let ends = [&open].into_iter().chain(regions.iter().map(|it| &it.region.end_key));
    regions.last().is_none_or(|last| !last.region.end_key.is_empty())
        || ends.zip(regions).any(|(end, next)| *end < next.region.start_key)
}

fn replica<'a>(reports: &'a Reports, region: u64, peer: &metapb::Peer) -> Result<&'a RegionOnStore, &'a str> {
    let replicas = reports.get(&peer.store_id).ok_or("its address is not known")?.as_ref().map_err(String::as_str)?;
    replicas.get(&region).filter(|it| it.peer.is_some_and(|own| own.id == peer.id)).ok_or("replica not found")
}

fn state(reports: &Reports, region: &metapb::Region, peer: &metapb::Peer) -> PeerState {
    let own = match replica(reports, region.id, peer) {
        Ok(own) if own.role() == RaftRole::Leader => own,
        Ok(own) => return PeerState::Follower { leader_store: own.leader.map(|leader| leader.store_id) },
        Err(reason) => return PeerState::Unreachable { reason: reason.to_owned() },
    };
    // A hibernated leader has no lease, and may not know that it has lost its followers or has been replaced.
    let term = |peer: &metapb::Peer| replica(reports, region.id, peer).ok().map(|it| it.term);
    if region.peers.iter().any(|other| term(other) > Some(own.term)) {
        PeerState::Follower { leader_store: None }
    } else if own.lease_ms > 0 || nokv_raftstore::has_quorum(region, |peer| term(peer).is_some()) {
        PeerState::Leader
    } else {
        PeerState::Unreachable { reason: "it led last, but no majority responds".to_owned() }
    }
}

/// Of the regions that hold a key, the newest epoch counts.
fn in_key_order(mut regions: Vec<&metapb::Region>) -> Vec<&metapb::Region> {
    regions.sort_by_key(|&region| &region.start_key);
    let mut by_start = regions.iter().enumerate().peekable();
    let (mut ordered, mut begun, mut cursor) = (Vec::new(), BinaryHeap::new(), Bytes::new());
    loop {
        while let Some((at, region)) = by_start.next_if(|(_, region)| region.start_key <= cursor) {
            begun.push((epoch(region), at));
        }
        let Some(&region) = begun.pop().and_then(|(_, at)| regions.get(at)) else {
            let Some((_, behind_gap)) = by_start.peek() else { return ordered };
            cursor = behind_gap.start_key.clone();
            continue;
        };
        if region.end_key.is_empty() || cursor < region.end_key {
            ordered.push(region);
            cursor = region.end_key.clone();
        }
        if region.end_key.is_empty() {
            return ordered;
        }
    }
}

fn epoch(region: &metapb::Region) -> (u64, u64) {
    region.region_epoch.as_ref().map(|epoch| (epoch.version, epoch.conf_ver)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use RaftRole::{Follower, Leader};

    use super::*;

    fn region(id: u64, start: &'static str, end: &'static str, version: u64) -> metapb::Region {
        let peers = (1..=3).map(|id| metapb::Peer { id, store_id: id, ..Default::default() }).collect();
        let region_epoch = Some(metapb::RegionEpoch { version, conf_ver: 1 });
        metapb::Region { id, start_key: start.into(), end_key: end.into(), region_epoch, peers, ..Default::default() }
    }

    /// The first stores have all `regions` with this role, term and lease.
    fn reports(regions: &[metapb::Region], stores: &[(RaftRole, u64, u64)]) -> Reports {
        let reports = stores.iter().enumerate().map(|(at, &(role, term, lease_ms))| {
            let said = RegionOnStore { role: role.into(), term, lease_ms, ..Default::default() };
            let replica = |it: &metapb::Region| {
                (it.id, RegionOnStore { region: Some(it.clone()), peer: Some(it.peers[at]), ..said.clone() })
            };
            Ok(regions.iter().map(replica).collect())
        });
        (1..).zip(reports).collect()
    }

    #[test]
    fn a_leader_needs_the_newest_term_and_a_lease_or_a_majority() {
        let leader = |stores: &[_]| survey(&[], &reports(&[region(1, "", "", 1)], stores))[0].leader_store();
        assert_eq!(leader(&[(Follower, 5, 0), (Leader, 5, 0)]), Some(2));
        assert_eq!(leader(&[(Leader, 5, 0), (Leader, 6, 0)]), Some(2));
        assert_eq!(leader(&[(Leader, 5, 0), (Follower, 6, 0)]), None);
        assert_eq!([0, 100].map(|lease_ms| leader(&[(Leader, 5, lease_ms)])), [None, Some(1)]);
    }

    #[test]
    fn splits_and_merges_replace_what_was_known_and_a_gap_hides_nothing() {
        let listed = |known: &[_], reported: &[_]| {
            let regions = survey(known, &reports(reported, &[(Leader, 5, 1)]));
            (Vec::from_iter(regions.iter().map(|it| it.region.id)), has_gap(&regions))
        };
        let known = [region(2, "m", "", 1), region(1, "", "m", 1)];
        assert_eq!(listed(&known, &[region(7, "", "f", 2), region(1, "f", "m", 2)]), (vec![7, 1, 2], false));
        assert_eq!(listed(&known, &[region(2, "", "", 2)]), (vec![2], false));
        assert_eq!(listed(&known, &[region(1, "", "f", 2)]), (vec![1, 2], true));
        assert_eq!([listed(&[], &known[..1]), listed(&[], &known[1..])], [(vec![2], true), (vec![1], true)]);
    }
}

//! Who leads what, asked from the stores themselves: one harmless read to every peer of every region.
//!
//! A peer that leads answers the read; another says who leads; one with newer metadata hands it over, and the survey
//! goes on with that. Walks the key space from its beginning, so each key is listed once, whatever has split.

use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use nokv_client::{Rpc, Timestamp};
use nokv_percolator::Key;
use nokv_proto::{errorpb, kvrpcpb, metapb};

/// How often newer metadata is followed; more means that stores contradict each other.
const REDIRECTS_MAX: usize = 64;
/// Regions that are asked at the same time.
const CONCURRENT_REGIONS: usize = 128;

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

/// Asks about every region, beginning with what is known of them. `address` gives a store's.
pub(crate) async fn survey(
    rpc: &dyn Rpc,
    mut known: Vec<metapb::Region>,
    address: impl Fn(u64) -> Option<String>,
    timeout: Duration,
) -> Vec<SurveyedRegion> {
    let mut states: BTreeMap<_, Vec<PeerState>> = BTreeMap::new();
    let key = |region: &metapb::Region| (region.id, epoch(region));
    for redirects in 0.. {
        let mut unasked = in_key_order(&known);
        unasked.retain(|region| !states.contains_key(&key(region)));
        let asked = stream::iter(unasked).map(|region| {
            let probes =
                join_all(region.peers.iter().map(|peer| probe(rpc, region, peer, address(peer.store_id), timeout)));
            async move { (key(region), probes.await) }
        });
        let answers: Vec<_> = asked.buffer_unordered(CONCURRENT_REGIONS).collect().await;
        let mut newer = Vec::new();
        for (region, answers) in answers {
            let (peers, regions): (Vec<_>, Vec<_>) = answers.into_iter().unzip();
            states.insert(region, peers);
            newer.extend(regions.into_iter().flatten());
        }
        if redirects == REDIRECTS_MAX || !learn(&mut known, newer.into_iter()) {
            break;
        }
    }
    let surveyed = |region: &metapb::Region| {
        let peers = region.peers.iter().copied().zip(states.remove(&key(region)).unwrap_or_default()).collect();
        SurveyedRegion { region: region.clone(), peers }
    };
    in_key_order(&known).into_iter().map(surveyed).collect()
}

/// Asks one peer; also returns regions that it knows better.
async fn probe(
    rpc: &dyn Rpc,
    region: &metapb::Region,
    peer: &metapb::Peer,
    address: Option<String>,
    timeout: Duration,
) -> (PeerState, Vec<metapb::Region>) {
    let unreachable = |reason: String| (PeerState::Unreachable { reason }, Vec::new());
    let Some(address) = address else { return unreachable(format!("store {} has no address", peer.store_id)) };
    // At timestamp 1 nothing is visible and nothing locked, and a reader at 1 holds up nobody.
    let request = kvrpcpb::GetRequest {
        context: Some(kvrpcpb::Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: Some(*peer),
            ..Default::default()
        }),
        key: first_key(region),
        version: Timestamp(1).0,
        ..Default::default()
    };
    match tokio::time::timeout(timeout, rpc.kv_get(&address, request)).await {
        Err(_) => unreachable(format!("no response within {} s", timeout.as_secs())),
        Ok(Err(error)) => unreachable(error.to_string()),
        Ok(Ok(response)) => match response.region_error {
            None => (PeerState::Leader, Vec::new()),
            Some(error) => refused(*error),
        },
    }
}

fn refused(error: errorpb::Error) -> (PeerState, Vec<metapb::Region>) {
    // Only a leader looks at the key. A region that begins at a plain key has no user key at its start to ask for.
    if error.key_not_in_region.is_some() {
        return (PeerState::Leader, Vec::new());
    }
    if let Some(not_leader) = error.not_leader {
        let leader_store = not_leader.leader.map(|leader| leader.store_id).filter(|store| *store != 0);
        return (PeerState::Follower { leader_store }, Vec::new());
    }
    let newer = error.epoch_not_match.map(|epoch| epoch.current_regions).unwrap_or_default();
    (PeerState::Unreachable { reason: error.message }, newer)
}

/// The first user key that can lie in the region.
fn first_key(region: &metapb::Region) -> Bytes {
    match Key::decode_encoded(&region.start_key) {
        Ok(key) if !key.is_empty() => key.into(),
        // No bound, or one that no key encodes to: the store's answer shows it.
        _ => Bytes::from_static(&[0]),
    }
}

/// The regions from the first key on, up to the first gap. Of those that hold a key, the newest epoch counts.
fn in_key_order(known: &[metapb::Region]) -> Vec<&metapb::Region> {
    let mut by_start = Vec::from_iter(known.iter().enumerate());
    by_start.sort_by_key(|&(_, region)| &region.start_key);
    let mut by_start = by_start.into_iter().peekable();
    let (mut ordered, mut begun, mut cursor) = (Vec::new(), BinaryHeap::new(), Bytes::new());
    loop {
        while let Some((at, region)) = by_start.next_if(|(_, region)| region.start_key <= cursor) {
            begun.push((epoch(region), at));
        }
        let Some(region) = begun.pop().and_then(|(_, at)| known.get(at)) else { return ordered };
        if region.end_key.is_empty() || cursor < region.end_key {
            ordered.push(region);
            cursor = region.end_key.clone();
        }
        if region.end_key.is_empty() {
            return ordered;
        }
    }
}

/// Takes over newer regions; true if there were any.
pub(crate) fn learn(known: &mut Vec<metapb::Region>, newer: impl Iterator<Item = metapb::Region>) -> bool {
    let mut positions: BTreeMap<u64, usize> = known.iter().map(|region| region.id).zip(0..).collect();
    let mut learned = false;
    for region in newer {
        let at = *positions.entry(region.id).or_insert(known.len());
        match known.get_mut(at) {
            Some(old) if epoch(old) >= epoch(&region) => continue,
            Some(old) => *old = region,
            None => known.push(region),
        }
        learned = true;
    }
    learned
}

fn epoch(region: &metapb::Region) -> (u64, u64) {
    region.region_epoch.as_ref().map(|epoch| (epoch.version, epoch.conf_ver)).unwrap_or_default()
}

#[cfg(test)]
#[path = "survey_tests.rs"]
mod tests;

//! The task that finds the groups of stray replicas, which may have left all stores that those replicas know.
//! Placement only says whom to ask. Its map may be stale or of another history, so its word removes nothing.
//! A replica of a merged region that gets no answer is reported in the store's heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_client::PlacementLink;
use nokv_engine::Engine;
use nokv_proto::metapb::Region;
use nokv_proto::pdpb::GetRegionByIdRequest;
use nokv_raftstore::{Raftstore, RegionExt as _, StoreId};
use tonic::Status;

use super::KeptAddresses;
use super::own_health::OwnHealth;

const EVERY: Duration = Duration::from_secs(5);
/// Replicas that are looked up in one round. The others follow in turn.
const ROUND_MAX: usize = 128;
/// A replica is reported once it has asked all stores this many times in a row.
const ASKED_IN_VAIN: usize = 6;

/// By region that placement does not know: how often its replica has asked all stores in vain.
#[derive(Debug, Default)]
struct Unanswered(BTreeMap<u64, usize>);

impl Unanswered {
    fn note(&mut self, region_id: u64, is_accounted_for: bool) {
        if is_accounted_for {
            self.0.remove(&region_id);
        } else {
            *self.0.entry(region_id).or_default() += 1;
        }
    }

    /// Forgets those that are not among `strays`, which are sorted by id. Returns the regions to report.
    fn review(&mut self, strays: &[Arc<Region>]) -> Vec<u64> {
        self.0.retain(|id, _| strays.binary_search_by_key(id, |region| region.id).is_ok());
        self.0.iter().filter(|(_, asked)| **asked >= ASKED_IN_VAIN).map(|(id, _)| *id).take(ROUND_MAX).collect()
    }
}

/// Runs for ever. It calls placement only while the store has stray replicas.
pub(super) async fn check_strays<E: Engine>(
    raftstore: Raftstore<E>,
    link: PlacementLink,
    addresses: Arc<KeptAddresses<E>>,
    health: OwnHealth,
) {
    let (mut last_id, mut unanswered) = (0, Unanswered::default());
    loop {
        tokio::time::sleep(EVERY).await;
        let mut strays = raftstore.stray_replicas();
        health.set_stray_regions(unanswered.review(&strays));
        let done = strays.partition_point(|region| region.id <= last_id);
        strays.rotate_left(done);
        strays.truncate(ROUND_MAX);
        for here in strays {
            last_id = here.id;
            // The heartbeats report it if placement cannot be reached.
            let Ok(placed) = placed_region(&link, here.id).await else { break };
            unanswered.note(here.id, placed.is_some() || raftstore.knows_of_merge(here.region_id()));
            let all = || addresses.entries().into_keys().collect::<Vec<StoreId>>();
            let stores = stores_to_ask(&here, raftstore.store_id(), placed.as_ref()).unwrap_or_else(all);
            if !stores.is_empty() {
                raftstore.ask_stores(here.region_id(), stores);
            }
        }
    }
}

async fn placed_region(link: &PlacementLink, region_id: u64) -> Result<Option<Region>, Status> {
    let response = link.ask(|leader| {
        let header = Some(leader.header());
        let request = GetRegionByIdRequest { header, region_id, ..GetRegionByIdRequest::default() };
        async move { leader.client().get_region_by_id(request).await }
    });
    Ok(response.await?.region)
}

/// The stores that can tell the replica `here`, on `store`, of its end. `None` means all: placement does not know a
/// region that was merged, nor where it was then.
fn stores_to_ask(here: &Region, store: StoreId, placed: Option<&Region>) -> Option<Vec<StoreId>> {
    let placed = placed?;
    let peer_id = |region: &Region| region.peer_on(store).map(|peer| peer.id);
    if placed.epoch().conf_ver <= here.epoch().conf_ver || peer_id(placed) == peer_id(here) {
        return Some(Vec::new());
    }
    Some(placed.peers.iter().map(|peer| StoreId(peer.store_id)).collect())
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::{Peer, RegionEpoch};

    use super::*;

    /// A peer's store is the last digit of its id.
    fn region(conf_ver: u64, peers: &[u64]) -> Region {
        let peers = peers.iter().map(|id| Peer { id: *id, store_id: id % 10, ..Peer::default() }).collect();
        Region { id: 1, region_epoch: Some(RegionEpoch { conf_ver, version: 1 }), peers, ..Region::default() }
    }

    #[test]
    fn stores_are_asked_unless_placement_knows_no_better() {
        let here = region(5, &[11, 12, 13]);
        let asked = |placed: Region| stores_to_ask(&here, StoreId(3), Some(&placed));
        assert_eq!(asked(region(9, &[24, 25])), Some(vec![StoreId(4), StoreId(5)]));
        assert_eq!(asked(region(9, &[23, 24])), Some(vec![StoreId(3), StoreId(4)]), "it has a successor");
        assert_eq!(asked(region(9, &[13, 24])), Some(Vec::new()), "it is a member");
        assert_eq!(asked(region(4, &[11, 12])), Some(Vec::new()), "the map is older");
        assert_eq!(stores_to_ask(&here, StoreId(3), None), None);
    }

    #[test]
    fn a_replica_is_reported_only_while_it_keeps_asking_all_stores() {
        let (mut unanswered, strays) = (Unanswered::default(), [Arc::new(region(5, &[11, 12, 13]))]);
        for is_removed in [false, true, false] {
            for _ in 0..ASKED_IN_VAIN {
                assert!(unanswered.review(&strays).is_empty());
                unanswered.note(1, false);
            }
            assert_eq!(unanswered.review(&strays), [1]);
            if is_removed {
                assert!(unanswered.review(&[]).is_empty());
            } else {
                unanswered.note(1, true);
            }
        }
    }
}

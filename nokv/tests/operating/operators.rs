//! What placement decides by itself reaches a region's leader at once, not with its next heartbeat: here a test speaks
//! for three stores, and says nothing after the first.

use std::time::Duration;

use nokv_proto::metapb::{Peer, Region, RegionEpoch, Store};
use nokv_proto::pdpb::{
    GetMembersRequest, GetRegionRequest, PutStoreRequest, RegionHeartbeatRequest, RequestHeader, StoreHeartbeatRequest,
    StoreStats,
};
use tempfile::TempDir;
use tokio_stream::wrappers::ReceiverStream;

use crate::harness::{Node, until_async};

/// Far beyond anything that should happen.
const WAIT_MAX: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_hears_of_an_operator_without_a_heartbeat() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--status-addr", "off"]);
    node.json(&["put", "apple", "1"]);
    let mut placement = node.pd().await;
    let members = placement.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
    let header = Some(RequestHeader { cluster_id: members.header.unwrap().cluster_id, ..RequestHeader::default() });
    for id in [2, 3, 4] {
        let store = Some(Store { id, address: format!("127.0.0.1:{id}"), ..Store::default() });
        placement.put_store(PutStoreRequest { header: header.clone(), store }).await.unwrap();
        let stats = Some(StoreStats { store_id: id, capacity: 1 << 40, available: 1 << 40, ..StoreStats::default() });
        placement
            .store_heartbeat(StoreHeartbeatRequest { header: header.clone(), stats, ..Default::default() })
            .await
            .unwrap();
    }

    // Region 1 has moved to them, says its new leader.
    let peer = |id| Peer { id: 1_000 + id, store_id: id, ..Peer::default() };
    let region = Region {
        id: 1,
        region_epoch: Some(RegionEpoch { conf_ver: 100, version: 100 }),
        peers: vec![peer(1), peer(2), peer(3)],
        ..Region::default()
    };
    let beat = RegionHeartbeatRequest {
        header,
        region: Some(region),
        leader: Some(peer(2)),
        term: 1_000,
        ..RegionHeartbeatRequest::default()
    };
    let (beats, waiting) = tokio::sync::mpsc::channel(1);
    beats.send(beat).await.unwrap();
    let mut operators = placement.region_heartbeat(ReceiverStream::new(waiting)).await.unwrap().into_inner();
    // Once it is known, the first response that is pushed can only follow the change below.
    until_async("placement has the heartbeat", async || {
        node.pd().await.get_region(GetRegionRequest::default()).await.unwrap().into_inner().leader == Some(peer(2))
    })
    .await;
    let (code, _, said) = node.run(&["store", "remove", "3"]);
    assert_eq!(code, 0, "{said}");
    let pushed =
        tokio::time::timeout(WAIT_MAX, operators.message()).await.expect("nobody has to ask").unwrap().unwrap();
    assert_eq!(pushed.region_id, 1);
    assert_eq!(pushed.change_peer.unwrap().peer.unwrap().store_id, 4, "it takes the place of store 3");
}

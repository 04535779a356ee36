//! NoKV's Go client keeps a region while its peers change.
//! It caches them, and renews them only on `epoch_not_match`.

use nokv_proto::pb::pd_client::PdClient;
use nokv_proto::pb::tiny_kv_client::TinyKvClient;
use nokv_proto::pb::{self, RegionMeta};
use tokio::runtime::{Builder, Runtime};

use super::cluster::Cluster;
use crate::harness::until;

/// The client's route to the only region.
struct Cached {
    runtime: Runtime,
    /// The region, and the store to ask.
    route: Option<(RegionMeta, u64)>,
}

impl Cached {
    fn new() -> Self {
        Self { runtime: Builder::new_current_thread().enable_all().build().unwrap(), route: None }
    }

    /// One attempt of `Get`. Returns the store that has served it.
    fn get(&mut self, cluster: &Cluster) -> Result<u64, String> {
        let url = |store| format!("http://{}", cluster.node(usize::try_from(store).unwrap()).proxy.address);
        let route = &mut self.route;
        self.runtime.block_on(async {
            if route.is_none() {
                let mut placement = PdClient::connect(url(2)).await.unwrap();
                let found = placement.get_region_by_key(pb::GetRegionByKeyRequest::default()).await;
                *route = found.map_err(|it| it.to_string())?.into_inner().region.map(at_first_peer);
            }
            let (region, store) = route.clone().ok_or("no region")?;
            let peer = region.peers.iter().find(|peer| peer.store_id == store).copied();
            assert!(peer.is_some(), "the client would never send again: store {store} is not in {region:?}");
            let region_epoch = pb::RegionEpoch { conf_ver: region.epoch_conf_version, version: region.epoch_version };
            let context =
                pb::Context { region_id: region.id, region_epoch: Some(region_epoch), peer, ..Default::default() };
            let request = Some(pb::GetRequest { key: "key".into(), version: 0 });
            let mut calls = TinyKvClient::connect(url(store)).await.unwrap();
            let answer = calls.kv_get(pb::KvGetRequest { context: Some(context), request }).await;
            let answer = answer.map_err(|it| format!("store {store}: {it}"))?.into_inner();
            let Some(error) = answer.region_error else {
                assert_eq!(answer.response.unwrap().value, "value");
                return Ok(store);
            };
            if let Some(leader) = error.not_leader.and_then(|it| it.leader) {
                *route = Some((region, leader.store_id));
            } else if let Some(current) = &error.epoch_not_match {
                *route = current.regions.iter().find(|it| it.id == region.id).cloned().map(at_first_peer);
            }
            Err(format!("{error:?}"))
        })
    }

    /// Gives the region to `store`, until the client has followed it there.
    fn follow_to(&mut self, cluster: &Cluster, store: u64) {
        until("the client reaches the new leader", || {
            cluster.run(2, &["region", "transfer-leader", "1", &store.to_string()]);
            self.get(cluster).and_then(|served| (served == store).then_some(()).ok_or(format!("at store {served}")))
        });
    }
}

fn at_first_peer(region: RegionMeta) -> (RegionMeta, u64) {
    let store = region.peers[0].store_id;
    (region, store)
}

fn add_third(cluster: &mut Cluster) {
    cluster.add(&["--region-min-mib=0"]);
    cluster.until_status("store 3 has the region", |status| status["stores"][2]["peers"] == 1);
    cluster.until_healthy();
}

fn two_nodes() -> Cluster {
    let mut cluster = Cluster::new();
    (0..2).for_each(|_| cluster.add(&["--region-min-mib=0"]));
    cluster.until_written();
    cluster
}

#[test]
fn it_follows_the_leader_to_a_new_peer() {
    let (mut cluster, mut client) = (two_nodes(), Cached::new());
    client.follow_to(&cluster, 1);
    add_third(&mut cluster);
    client.follow_to(&cluster, 3);
}

#[test]
fn a_split_does_not_send_it_to_a_dead_peer() {
    let (mut cluster, mut client) = (two_nodes(), Cached::new());
    add_third(&mut cluster);
    client.follow_to(&cluster, 3);
    // It is the first peer of both halves.
    cluster.kill(1);
    until("a split", || {
        cluster.run(2, &["region", "split", "1", "m"]);
        let (_, regions, said) = cluster.run(1, &["regions", "--json"]);
        regions.contains(r#""start_key":"m""#).then_some(()).ok_or(regions + &said)
    });
    until("the client reads after the split", || client.get(&cluster));
}

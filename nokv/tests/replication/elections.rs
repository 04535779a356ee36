//! An election in the primary's placement, among nodes that keep running.
//! The history goes on, so the replicator keeps its epoch, and neither cluster is scanned.

use nokv_client::{Client, Options};
use nokv_replication::Site;

use super::clusters::{Cluster, spawn};
use crate::harness::{Node, PATIENCE, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_standby_is_not_trimmed_after_an_election() {
    let (mut east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    let others = ["2", "3"].map(|name| Node::start(&east.data.path().join(name), &["--join", &east.node.address]));
    let status = until("three replicas of everything", || {
        let status = east.node.json(&["cluster", "status"]);
        let is_whole = status["stores"].as_array().unwrap().iter().filter(|it| it["peers"] == 1).count() == 3
            && status["regions_lacking_replicas"] == 0
            && status["placement"]["member_store_ids"].as_array().unwrap().len() == 3;
        if is_whole { Ok(status) } else { Err(status) }
    });
    let nodes = [&east.node, &others[0], &others[1]];
    let options = Options { deadline: PATIENCE, ..Options::default() };
    east.client = Client::connect_to_cluster(nodes.map(|it| it.address.clone()), options);
    let replicator = spawn(&east.with(&west, "start"));
    replicator.prints("streaming:");
    west.catches_up_with(&east).await;
    let standby = Site::connect("west", west.client.clone());
    let followed = async || standby.status().await.unwrap().record.map(|it| (it.epoch, it.source_history));
    let before = followed().await;

    let mut stores = status["stores"].as_array().unwrap().iter();
    let leader = stores.find(|it| it["store_id"] == status["placement"]["leader_store_id"]).unwrap();
    nodes.iter().find(|node| leader["address"] == *node.address).unwrap().kill();
    east.client.put("k", "v").await.unwrap();
    west.catches_up_with(&east).await;
    assert_eq!(followed().await, before);
}

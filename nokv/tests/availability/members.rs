//! Once a cluster reports that nothing is wrong, it survives the losses that it was set up for, and so do the clients
//! that were connected before it grew.

use nokv_client::{Client, Options, PlacementLink};
use tokio::runtime::Runtime;

use super::cluster::Cluster;
use crate::harness::until;

#[test]
fn writes_go_on_without_the_zone_of_the_first_two_nodes() {
    let mut cluster = Cluster::new();
    cluster.add(&["--label", "zone=a", "--location-labels", "zone"]);
    cluster.add(&["--label", "zone=a"]);
    cluster.add(&["--label", "zone=b"]);
    cluster.until_status("three members", |status| status["placement"]["member_store_ids"].get(2).is_some());
    cluster.add(&["--label", "zone=c"]);
    let status = cluster.until_healthy();
    let members = status["placement"]["member_store_ids"].as_array().unwrap();
    assert!(members.len() == 3 && members.contains(&3.into()) && members.contains(&4.into()), "{status}");
    cluster.kill(1);
    cluster.kill(2);
    cluster.until_written();
}

#[test]
fn clients_learn_of_nodes_that_have_just_joined() {
    let (mut cluster, runtime) = (Cluster::new(), Runtime::new().unwrap());
    cluster.add(&[]);
    cluster.until_healthy();
    let first = [cluster.node(1).proxy.address.clone()];
    let client = runtime.block_on(async { Client::connect_to_cluster(first.clone(), Options::default()) });
    let timestamp = || runtime.block_on(client.timestamp()).map_err(|error| error.to_string());
    until("a timestamp", timestamp);
    cluster.add(&[]);
    cluster.add(&[]);
    // TiKV's clients keep the first list of members for a minute.
    let link = PlacementLink::new(first);
    until("the members", || runtime.block_on(link.leader()).map_err(|error| error.to_string()));
    assert_eq!(link.addresses().len(), 3, "{:?}", link.addresses());
    cluster.until_healthy();
    cluster.kill(1);
    until("a timestamp without the first node", timestamp);
}

//! Once a cluster reports that nothing is wrong, it survives the losses that it was set up for, and so do the clients
//! that were connected before it grew.

use std::time::{Duration, Instant};

use nokv_client::{Client, Options, PlacementLink};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::cluster::Cluster;
use crate::harness::{Node, Process, until};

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

/// The `conf_version` of region 1, and the stores of its peers.
fn members(cluster: &Cluster) -> (u64, Vec<u64>) {
    let (_, out, said) = cluster.run(2, &["region", "show", "1", "--json"]);
    let region: Value = serde_json::from_str(&out).expect(&said);
    let stores = region["peers"].as_array().expect(&out).iter().map(|peer| peer["store_id"].as_u64().unwrap());
    (region["epoch"]["conf_version"].as_u64().expect(&out), stores.collect())
}

#[test]
fn placement_lets_an_administrator_move_a_replica_by_hand() {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.add(&[]));
    cluster.until_healthy();
    cluster.add(&[]);
    cluster.until_healthy();
    let (before, _) = members(&cluster);
    let (code, _, said) = cluster.run(2, &["region", "add-peer", "1", "4"]);
    assert!(code == 0 && said.contains("has 4 voters") && said.contains("remove a voter in 60 s"), "{said}");
    let (code, _, said) = cluster.run(2, &["region", "remove-peer", "1", "2"]);
    assert!(code == 0 && said.contains("placement may move"), "{said}");
    let (after, mut stores) = members(&cluster);
    stores.sort_unstable();
    // Add, promote, demote and remove.
    assert_eq!((after - before, stores), (4, vec![1, 3, 4]));
}

#[test]
fn the_status_compares_replicas_with_the_setting_unless_it_has_its_default() {
    let mut cluster = Cluster::new();
    cluster.add(&[]);
    cluster.until_healthy();
    assert_eq!(cluster.run(2, &["cluster", "set", "replicas", "2"]).0, 0);
    let problem = "1 region has too few replicas; 2 replicas need 2 stores, and the cluster has 1";
    cluster.until_status(problem, |status| status["problems"].to_string().contains(problem));
    cluster.add(&[]);
    cluster.until_healthy();
}

#[test]
fn an_empty_store_is_not_gone_while_it_votes_in_placement() {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.add(&[]));
    cluster.until_healthy();
    cluster.add(&[]);
    cluster.until_healthy();
    let succeed = |words: &[&str]| {
        let (code, _, said) = cluster.run(2, words);
        assert_eq!(code, 0, "{said}");
    };
    succeed(&["region", "add-peer", "1", "4"]);
    succeed(&["region", "remove-peer", "1", "3"]);
    // The only successor of store 3 in placement's group is unreachable.
    cluster.node(4).proxy.set_cut(true);
    cluster.until_status("store 4 is unreachable", |status| status["stores"][3]["state"] == "unreachable");
    succeed(&["store", "remove", "3"]);
    // Longer than an empty store needs to become a tombstone.
    let began = Instant::now();
    until("several scheduler ticks", || {
        let (_, out, said) = cluster.run(2, &["store", "show", "3", "--json"]);
        let store: Value = serde_json::from_str(&out).map_err(|_| said)?;
        assert_ne!(store["state"], "gone");
        if began.elapsed() > Duration::from_secs(8) { Ok(()) } else { Err(out) }
    });
    cluster.until_status("the reason", |status| status["problems"].to_string().contains("cannot leave store 3"));
    cluster.node(4).proxy.set_cut(false);
    succeed(&["store", "remove", "3", "--wait"]);
}

#[test]
fn a_member_cannot_take_the_address_of_a_running_member() {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.add(&[]));
    cluster.until_healthy();
    cluster.terminate(3);
    cluster.until_written();
    let [first, second] = [1, 2].map(|store| cluster.node(store).proxy.address.as_str());
    let mut command = Node::command(&cluster.path("store-3"), &["--join", first, "--advertise-addr", second]);
    let (code, log) = Process::spawn(&mut command).wait();
    assert!(code != Some(0) && log.contains("store 2 is running at"), "{log}");
}

//! Many regions are copied to two new nodes under writes; then the node that leads placement is frozen, and thawed.
//! No acknowledged write is lost. How long it takes is measured by `scripts/scenarios/repair.sh` and `failover.sh`.

use std::time::Duration;

use nokv_client::{Client, Options};
use tempfile::TempDir;

use crate::harness::{Node, until};

const REGIONS: usize = 24;

fn key(region: usize) -> String {
    format!("key-{region:03}")
}

/// Writes `value` to every region at once, and reads it back.
async fn write_everywhere(client: &Client, value: &'static str) {
    let write = |region| {
        let client = client.clone();
        tokio::spawn(async move {
            let mut tries = 0;
            // A busy machine may take longer than a lock lives.
            while let Err(error) = client.put(key(region), value).await {
                tries += 1;
                assert!(tries < 5, "{error}");
            }
        })
    };
    for written in (0..REGIONS).map(write).collect::<Vec<_>>() {
        written.await.unwrap();
    }
    expect_everywhere(client, value).await;
}

async fn expect_everywhere(client: &Client, value: &str) {
    for region in 0..REGIONS {
        assert_eq!(client.get(key(region)).await.unwrap().as_deref(), Some(value.as_bytes()), "{}", key(region));
    }
}

#[test]
fn new_replicas_take_over_from_a_frozen_node() {
    let folders = [(); 3].map(|()| TempDir::new().unwrap());
    let first = Node::start(folders[0].path(), &["--region-min-mib", "0"]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let options = Options { deadline: Duration::from_secs(60), ..Options::default() };
    let client = runtime.block_on(async { Client::connect_to_cluster([first.address.clone()], options) });
    runtime.block_on(write_everywhere(&client, "alone"));
    let keys: Vec<String> = (1..REGIONS).map(key).collect();
    let split = ["region", "split", "1", "--timeout", "60"].into_iter().chain(keys.iter().map(String::as_str));
    let (code, _, said) = first.run(&split.collect::<Vec<_>>());
    assert_eq!(code, 0, "{said}");

    let join = |folder: &TempDir| Node::start(folder.path(), &["--join", &first.address]);
    let (second, third) = (join(&folders[1]), join(&folders[2]));
    let leader = until("three replicas of everything", || {
        runtime.block_on(write_everywhere(&client, "joining"));
        let status = first.json(&["cluster", "status"]);
        let stores = status["stores"].as_array().unwrap();
        let is_whole = stores.iter().filter(|store| store["peers"] == REGIONS).count() == 3
            && status["regions_lacking_replicas"] == 0
            && status["placement"]["member_store_ids"].as_array().unwrap().len() == 3;
        let leads = stores.iter().find(|store| store["store_id"] == status["placement"]["leader_store_id"]);
        let at =
            [&first, &second, &third].iter().position(|node| leads.is_some_and(|it| it["address"] == *node.address));
        at.filter(|_| is_whole).ok_or(status)
    });

    let nodes = [&first, &second, &third];
    let addresses = nodes.map(|node| node.address.clone());
    let options = Options { deadline: Duration::from_secs(60), ..Options::default() };
    let client = runtime.block_on(async { Client::connect_to_cluster(addresses, options) });
    runtime.block_on(expect_everywhere(&client, "joining"));
    nodes[leader].signal("STOP");
    runtime.block_on(expect_everywhere(&client, "joining"));
    runtime.block_on(write_everywhere(&client, "frozen"));
    nodes[leader].signal("CONT");
    runtime.block_on(expect_everywhere(&client, "frozen"));
    runtime.block_on(write_everywhere(&client, "thawed"));
}

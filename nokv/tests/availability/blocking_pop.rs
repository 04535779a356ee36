//! A blocking Redis command while only the placement service has no leader.
//! The region can be read meanwhile, but a write waits for its timestamp.

use std::time::Duration;

use super::cluster::Cluster;
use crate::harness::until;
use crate::operating::gateway::Gateway;

#[test]
fn a_worker_that_leaves_while_timestamps_are_unavailable_takes_no_element() {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.add(&[]));
    let placement = usize::try_from(cluster.until_healthy()["placement"]["leader_store_id"].as_u64().unwrap()).unwrap();
    let other = placement % 3 + 1;
    let transfer = ["region", "transfer-leader", "1", &other.to_string()];
    until("another node leads the region", || cluster.run(2, &transfer).0 == 0);
    let gateway = Gateway::start(cluster.running(other));
    let (mut producer, mut worker) = (gateway.connect(), gateway.connect());
    producer.expect(&[("RPUSH jobs a b", ":2")]);
    worker.expect(&[("LLEN jobs", ":2")]);
    cluster.signal(placement, "STOP");
    worker.send("BLPOP jobs 0");
    // A command that is served at once takes its element even if the client has closed its end.
    std::thread::sleep(Duration::from_millis(300));
    drop(worker);
    cluster.signal(placement, "CONT");
    until("the end of the connection", || producer.ask("INFO clients").contains("connected_clients:1\r\n"));
    producer.expect(&[("LRANGE jobs 0 -1", "[a b]")]);
}

//! `nokv cluster status`, `/health` and `nokv store can-stop` while one of three nodes fails in each way.
//! With `--nocapture`, each wait prints how long it took.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::cluster::Cluster;
use crate::harness::until;

fn three_nodes() -> Cluster {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.add(&["--hibernate-after", "1"]));
    cluster.until_healthy();
    cluster
}

fn until_state(cluster: &Cluster, store: usize, states: &[&str]) {
    let is_shown = |status: &Value| states.iter().any(|state| status["stores"][store - 1]["state"] == *state);
    let status = cluster.until_status(&format!("store {store} is {}", states[0]), is_shown);
    assert!(status["problems"].to_string().contains(&format!("store {store} ")), "{status}");
}

/// `broken` is the reason why `store` must keep running.
fn assert_cannot_stop(cluster: &Cluster, store: usize, broken: usize) {
    let (code, answer) = until("can-stop refuses", || {
        let (code, out, said) = cluster.run(2, &["store", "can-stop", &store.to_string(), "--json"]);
        serde_json::from_str::<Value>(&out).map(|answer| (code, answer)).map_err(|_| said)
    });
    assert_eq!((code, &answer["can_stop"]), (1, &false.into()), "{answer}");
    let reasons = answer["reasons"].to_string();
    for part in ["placement would lose quorum", "region 1 would lose quorum", &format!("store {broken} ")] {
        assert!(reasons.contains(part), "{answer}");
    }
}

fn assert_can_stop(cluster: &Cluster, store: usize) {
    let (code, out, said) = cluster.run(2, &["store", "can-stop", &store.to_string(), "--wait", "100"]);
    assert_eq!(code, 0, "{out} {said}");
}

fn is_hibernated(cluster: &Cluster) -> bool {
    (1..=3).all(|store| cluster.page(store, "/status").1["regions"][0]["hibernated"] == true)
}

#[test]
fn a_half_connected_node_is_shown_and_a_hibernated_region_is_no_problem() {
    let cluster = three_nodes();
    // Longer than a follower may stay without a message while its region is active.
    let mut active_at = Instant::now();
    cluster.until_status("nothing is wrong with a hibernated region", |status| {
        if !is_hibernated(&cluster) {
            active_at = Instant::now();
        }
        active_at.elapsed() > Duration::from_secs(4) && status["problems"].get(0).is_none()
    });
    cluster.node(3).proxy.set_cut(true);
    until_state(&cluster, 3, &["unreachable"]);
    assert_cannot_stop(&cluster, 2, 3);
    assert_can_stop(&cluster, 3);
    cluster.node(3).proxy.set_cut(false);
    cluster.until_healthy();
}

#[test]
fn a_node_whose_syncs_hang_is_shown_even_if_it_led_placement() {
    let cluster = three_nodes();
    let leader = usize::try_from(cluster.until_healthy()["placement"]["leader_store_id"].as_u64().unwrap()).unwrap();
    // Placement's leader syncs the bound of its timestamps every few seconds of use.
    cluster.hang_syncs(leader);
    until("/health fails", || {
        cluster.run(1, &["put", "key", "value", "--timeout", "1"]);
        let (code, page) = cluster.page(leader, "/health");
        if code == 503 && page["status"] == "stalled" { Ok(()) } else { Err(page.to_string()) }
    });
    until_state(&cluster, leader, &["stalled"]);
    assert_cannot_stop(&cluster, leader % 3 + 1, leader);
    cluster.until_written();
}

#[test]
fn no_second_node_can_be_stopped_until_the_first_is_back() {
    let mut cluster = three_nodes();
    assert_can_stop(&cluster, 2);
    cluster.terminate(2);
    until_state(&cluster, 2, &["stopping", "silent", "not heard of yet"]);
    cluster.start(2);
    assert_can_stop(&cluster, 3);
    // No heartbeat has been missed yet when the question is asked.
    cluster.kill(3);
    assert_cannot_stop(&cluster, 2, 3);
    until_state(&cluster, 3, &["silent", "not heard of yet"]);
    cluster.until_status("its replica is missed", |status| status["regions_lacking_replicas"] == 1);
    let (code, _, said) = cluster.run(2, &["store", "can-stop", "9"]);
    assert!(code == 1 && said.contains("store 9 not found"), "{said}");
}

/// A firewall rule that is added later often leaves the open connections alone.
#[test]
fn a_node_that_accepts_no_new_connections_is_shown_when_it_needs_a_snapshot() {
    let mut cluster = three_nodes();
    cluster.add(&[]);
    cluster.until_healthy();
    for (command, store) in [("add-peer", "4"), ("remove-peer", "4")] {
        let (code, _, said) = cluster.run(2, &["region", command, "1", store]);
        assert_eq!(code, 0, "{said}");
    }
    cluster.node(4).proxy.forget_target();
    let (code, _, said) = cluster.run(2, &["store", "remove", "3"]);
    assert_eq!(code, 0, "{said}");
    until_state(&cluster, 4, &["unreachable"]);
}

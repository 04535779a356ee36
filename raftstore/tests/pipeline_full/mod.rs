//! A region has more to send than the network takes in one message, or on one link. Its writes must go through all the
//! same, and without much that is sent for nothing. Over a long
//! round trip, they must not wait for each other.

use std::time::Duration;

use nokv_raftstore::message::StoreMessage;
use nokv_raftstore::{Config, RegionError, RegionId, StoreId};
use nokv_transport::memory::MemoryOptions;

use crate::cluster::Cluster;

/// Many writes at once, an entry and a message each; returns how many messages the network refused.
fn write_much(network: MemoryOptions) -> u64 {
    let config = Config { entry_bytes_target: 1, message_bytes_max: 1, ..Config::default() };
    let mut cluster = Cluster::with_network(3, &[], config, network);
    let leader = cluster.elect(1);
    let writes: Vec<_> = (0..200u8).map(|key| cluster.node(leader).put(1, &[key], b"value")).collect();
    cluster.run(Duration::from_secs(2));
    for mut write in writes {
        assert_eq!(write.try_recv(), Ok(Some(Ok(()))));
    }
    cluster.node(leader).refused
}

#[test]
fn no_message_is_larger_than_the_network_takes() {
    assert_eq!(write_much(MemoryOptions { message_bytes_max: 1_000, ..MemoryOptions::default() }), 0);
}

/// What is refused is sent again; were it as much as before, with every answer, ten times as many would be refused.
#[test]
fn what_a_link_refuses_leaves_little_by_little() {
    let refused = write_much(MemoryOptions { queue_messages_max: 8, ..MemoryOptions::default() });
    assert!((1..2_000).contains(&refused), "{refused} messages were refused");
}

/// Clients follow a hint at once, and the transferee would send them back.
#[test]
fn no_leader_is_named_while_a_transferee_catches_up() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let leader = cluster.elect(1);
    let (region, next, (done, _result)) = (RegionId(1), leader % 3 + 1, futures_channel::oneshot::channel());
    cluster.crash(next, 0);
    cluster.node(leader).send(StoreMessage::TransferLeader { region, to: Some(StoreId(next)), done });
    cluster.stabilize();
    let mut write = cluster.node(leader).put(1, b"key", b"value");
    cluster.stabilize();
    assert_eq!(write.try_recv(), Ok(Some(Err(RegionError::NotLeader { region, leader: None }))));
}

/// The writes that 48 clients complete in half a second of virtual time, with a round trip of 2 ms between stores. A
/// client writes again within 0.1 to 0.6 ms of its response.
fn writes_over_distance() -> usize {
    let mut cluster = Cluster::new(3, &[], Config { entries_under_way_max: 1, ..Config::default() });
    let leader = cluster.elect(1);
    let mut clients: Vec<_> = (0..48u8).map(|key| (key, cluster.node(leader).put(1, &[key], b"value"))).collect();
    let mut done = 0;
    for turn in (0..6).cycle().take(5_000) {
        cluster.run(Duration::from_micros(100));
        for (key, write) in clients.iter_mut().filter(|(key, _)| key % 6 == turn) {
            if let Some(outcome) = write.try_recv().expect("every write is answered") {
                assert_eq!(outcome, Ok(()));
                *write = cluster.node(leader).put(1, &[*key], b"value");
                done += 1;
            }
        }
    }
    done
}

#[test]
fn entries_in_flight_follow_the_round_trip() {
    // With one entry in flight, a write takes two round trips.
    let (one_in_flight, writes) = (48 * 500 / 4, writes_over_distance());
    assert!(writes * 10 > one_in_flight * 12, "{writes} writes against {one_in_flight}");
}

#[test]
fn a_follower_stays_deferred_for_stragglers_but_not_for_a_lone_client() {
    let (sync_interval, follower_lag_max) = (Duration::from_millis(5), Duration::from_millis(50));
    let mut cluster = Cluster::new(3, &[], Config { sync_interval, follower_lag_max, ..Config::default() });
    let leader = cluster.elect(1);
    // What follows lies between two ticks: the response to a heartbeat also ends a deferral.
    cluster.run(Duration::from_millis(510));
    let holders = [1, 8, 1, 1, 1, 1u8].map(|count| {
        let writes: Vec<_> = (0..count).map(|key| cluster.node(leader).put(1, &[key], b"value")).collect();
        cluster.run(Duration::from_millis(4));
        for mut write in writes {
            assert_eq!(write.try_recv(), Ok(Some(Ok(()))));
        }
        let last = cluster.node(leader).status(1).last_index;
        cluster.up().filter(|node| node.status(1).last_index == last).count()
    });
    assert_eq!(holders, [3, 2, 2, 2, 3, 3]);
}

#[test]
fn a_write_that_is_refused_extends_no_lease() {
    let config = Config { uncommitted_bytes_max: 100, message_bytes_max: 100, ..Config::default() };
    let (lease, mut cluster) = (config.lease(), Cluster::new(3, &[], config));
    let leader = cluster.elect(1);
    let mut accepted = cluster.node(leader).put(1, b"a", &[0; 100]);
    cluster.stabilize();
    // The acknowledgements wait in its mailbox.
    cluster.node(leader).held = true;
    cluster.run(lease / 2);
    let mut refused = cluster.node(leader).put(1, b"b", &[0; 100]);
    (1..=3).for_each(|store| cluster.node(store).held = store != leader);
    cluster.run(lease * 3 / 4);
    assert!(matches!((accepted.try_recv(), refused.try_recv()), (Ok(Some(Ok(()))), Ok(Some(Err(_))))));
    assert!(cluster.node(leader).lease_view(1).is_none(), "no follower has heard of it for longer than a lease");
}

/// A follower read makes the leader broadcast its commit index, and then waits until the follower has applied it.
#[test]
fn a_broadcast_commit_is_applied_within_a_round_trip_despite_deferral() {
    for has_queued_write in [false, true] {
        let mut cluster =
            Cluster::new(3, &[], Config { follower_lag_max: Duration::from_millis(50), ..Config::default() });
        let leader = cluster.elect(1);
        let write_two = |cluster: &mut Cluster| [0, 1].map(|key| cluster.node(leader).put(1, &[key], b"value"));
        for round in 0..20 {
            for _ in 0..20 + round {
                let _writes = write_two(&mut cluster);
                cluster.run(Duration::from_millis(3));
            }
            let read_index = cluster.node(leader).status(1).committed_index;
            cluster.node(leader).send(StoreMessage::BroadcastCommit(RegionId(1)));
            let _writes = has_queued_write.then(|| write_two(&mut cluster));
            cluster.run(Duration::from_millis(3));
            let applied: Vec<_> = cluster.up().map(|node| node.status(1).applied_index).collect();
            assert!(
                applied.iter().all(|it| *it >= read_index),
                "{has_queued_write}, {round}: {applied:?} of {read_index}"
            );
        }
    }
}

#[test]
fn commit_broadcasts_to_a_hung_follower_do_not_starve_writes() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let leader = cluster.elect(1);
    cluster.run(Duration::from_millis(410));
    cluster.node(leader % 3 + 1).held = true;
    let _first = cluster.node(leader).put(1, b"a", b"value");
    cluster.run(Duration::from_millis(10));
    let node = cluster.node(leader);
    let _second = node.put(1, b"b", b"value");
    let before = node.status(1).last_index;
    for _ in 0..2 {
        node.send(StoreMessage::BroadcastCommit(RegionId(1)));
        node.take_in().expect("a sound disk");
        let mut batch = node.collect().expect("a sound disk");
        node.write(&batch).expect("a sound disk");
        node.finish(&mut batch);
    }
    assert_eq!(node.status(1).last_index, before + 1);
}

//! A store that returns is sent a bounded amount at a time, however many regions it lags in.
//! Entries that are lost on the way do not use up that amount for ever.

use std::time::Duration;

use nokv_engine::failpoint;
use nokv_raftstore::Config;
use nokv_raftstore::message::StoreMessage;
use nokv_transport::StoreId;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::cluster::Cluster;

const VALUE_BYTES: usize = 2_000;
const LIMIT_BYTES: usize = 10 * VALUE_BYTES;
/// Of two stores, each of which may exceed its limit by one message.
const QUEUED_BYTES_MAX: usize = 2 * (LIMIT_BYTES + 2 * VALUE_BYTES);

/// Lets a store catch up that takes in its messages ten times a second, and loses the entries of the first `lossy`
/// rounds. Returns the most bytes of entries that waited for it.
fn catch_up(regions: u8, writes: u8, lossy: usize) -> usize {
    let bounds: Vec<u8> = (2..=regions).collect();
    let splits: Vec<&[u8]> = bounds.chunks(1).collect();
    let (apply_backlog_bytes_max, message_bytes_max) = (8 * LIMIT_BYTES, VALUE_BYTES as u64);
    let mut cluster =
        Cluster::new(3, &splits, Config { apply_backlog_bytes_max, message_bytes_max, ..Config::default() });
    cluster.crash(3, 0);
    let leaders: Vec<_> = (1..=regions).map(|region| (region, cluster.elect(region.into()))).collect();
    for write in 1..=writes {
        for (region, leader) in &leaders {
            drop(cluster.node(*leader).put((*region).into(), &[*region, write], &[7; VALUE_BYTES]));
        }
        cluster.run(Duration::from_millis(5));
    }
    cluster.run(Duration::from_secs(5));

    cluster.start(3);
    cluster.node(3).held = true;
    let mut queued_max = 0;
    for round in 0..lossy + 60 {
        cluster.run(Duration::from_millis(100));
        let node = cluster.node(3);
        let (now, mut queued) = (node.now(), 0);
        while let Some(message) = node.parts.receiver.try_next() {
            if let StoreMessage::Raft(envelope) = &message
                && envelope.message.len() > VALUE_BYTES
            {
                queued += envelope.message.len();
                if round < lossy {
                    continue;
                }
            }
            node.parts.store.handle(message, now).expect("a sound store");
        }
        node.work().expect("a sound store");
        queued_max = queued_max.max(queued);
    }
    assert!((1..=regions).all(|region| cluster.node(3).value(&[region, writes]).is_some()), "it has not caught up");
    assert!(cluster.up().all(|node| node.snapshots_begun == 0));
    queued_max
}

#[test]
fn entries_in_flight_to_a_returning_store_are_bounded() {
    for (regions, writes, lossy) in [(60, 2, 0), (1, 120, 0), (60, 2, 10), (1, 120, 10)] {
        let queued = catch_up(regions, writes, lossy);
        assert!(queued <= QUEUED_BYTES_MAX, "{queued} bytes for {regions} regions, {lossy} lossy rounds");
    }
}

#[test]
fn the_planted_bug_is_found() {
    failpoint::set(Some("catch up without a limit"));
    let queued = catch_up(60, 2, 0);
    failpoint::set(None);
    assert!(queued > QUEUED_BYTES_MAX, "{queued} bytes");
}

#[test]
fn a_late_rejection_of_entries_that_were_acknowledged_since_does_not_stop_a_follower() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    cluster.crash(3, 0);
    let leader = cluster.elect(1);
    for write in 0..4 {
        drop(cluster.node(leader).put(1, &[write], b"missed"));
        cluster.run(Duration::from_secs(1));
    }
    cluster.start(3);
    cluster.node(leader).held = true;
    let mut rejection = None;
    for _ in 0..600 {
        cluster.run(Duration::from_millis(5));
        let node = cluster.node(leader);
        let now = node.now();
        while let Some(message) = node.parts.receiver.try_next() {
            if let StoreMessage::Raft(envelope) = &message
                && let Ok(inner) = Message::parse_from_bytes(&envelope.message)
                && inner.get_msg_type() == MessageType::MsgAppendResponse
                && envelope.from_peer.is_some_and(|peer| peer.store_id == 3)
                && !inner.reject
            {
                let late = Message { reject: true, reject_hint: inner.index - 3, log_term: inner.term, ..inner };
                let mut envelope = envelope.clone();
                envelope.message = late.write_to_bytes().unwrap().into();
                rejection = Some(envelope);
            }
            node.parts.store.handle(message, now).expect("a sound store");
        }
        node.work().expect("a sound store");
    }
    let node = cluster.node(leader);
    node.held = false;
    // The leader probes at the same index again.
    node.send(StoreMessage::Unreachable(StoreId(3)));
    node.send(StoreMessage::Raft(rejection.expect("store 3 has caught up")));
    drop(node.put(1, b"later", b"written"));
    cluster.run(Duration::from_secs(5));
    assert!(cluster.node(3).value(b"later").is_some(), "it has not caught up");
    assert!(cluster.up().all(|node| node.snapshots_begun == 0));
}

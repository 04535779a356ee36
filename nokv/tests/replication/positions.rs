//! Positions of change feeds, and named snapshots, when a cluster's history ends.
//! A consumer is told if it has seen what the cluster has lost, and is not disturbed by a restart or a switchover.

use std::io::Read as _;
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::FutureExt as _;
use nokv_client::{ChangeEvent, Changes, ErrorCode, ScanRange};
use tonic::{Response, Status};

use super::clusters::{Cluster, does, json, refuses, spawn};
use crate::harness::{nokv, until_async};

/// The keys that change, and `!` for an invalidation, until the feed has passed the present.
async fn events(feed: &mut Changes, cluster: &Cluster) -> String {
    let (now, mut events) = (cluster.client.timestamp().await.unwrap(), Vec::new());
    while feed.position().timestamp() < now {
        match feed.next().await.unwrap() {
            ChangeEvent::Change(change) => events.extend(change.key),
            ChangeEvent::Invalidated { .. } => events.push(b'!'),
            _ => {}
        }
    }
    events.dedup();
    String::from_utf8(events).unwrap()
}

fn is_invalidated(cluster: &Cluster, from: impl std::fmt::Display) -> bool {
    does(&cluster.command(&format!("changes --no-follow --from {from}"))).contains("\tinvalidated\t")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_feed_outlives_a_restart_and_is_told_of_an_old_disk_and_a_salvage() {
    let mut cluster = Cluster::start(&[]);
    let mut feed = cluster.client.changes(ScanRange::all(), cluster.client.timestamp().await.unwrap());
    assert_eq!(events(&mut feed, &cluster).await, "");
    cluster.restart_from("node");
    cluster.client.put("a", "kept").await.unwrap();
    assert_eq!(events(&mut feed, &cluster).await, "a");
    let kept = feed.position();

    cluster.copy_disk("node", "copy");
    cluster.client.put("b", "lost").await.unwrap();
    assert_eq!(events(&mut feed, &cluster).await, "b");
    let lost = feed.position();
    cluster.restart_from("copy");
    assert_eq!(events(&mut feed, &cluster).await, "!");
    assert_eq!([kept, lost].map(|from| is_invalidated(&cluster, from)), [false, true]);
    cluster.client.put("c", "new").await.unwrap();
    assert_eq!(events(&mut feed, &cluster).await, "c");

    does(&cluster.command("snapshot create whole"));
    assert_eq!(does(&cluster.command("changes --name mirror --no-follow")), "");
    cluster.node.stop();
    does(&format!("db salvage --dir {0}/copy {0}/salvaged", cluster.data.path().display()));
    cluster.restart_from("salvaged");
    assert!(is_invalidated(&cluster, feed.position().timestamp()) && !is_invalidated(&cluster, "whole"));
    assert!(does(&cluster.command("changes --name mirror --no-follow")).contains("\tinvalidated\t"));
    assert_eq!(cluster.node.until_healthy(&[])["history"]["cause"], "salvage");
    assert!(does(&cluster.command("cluster events")).contains("began: the cluster was salvaged"));
}

/// A replicator whose feed kept the regions of the lost split would never catch up.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_feed_finds_its_regions_after_an_old_disk_has_undone_a_split() {
    let mut cluster = Cluster::start(&[]);
    cluster.client.put("a", "kept").await.unwrap();
    cluster.copy_disk("node", "copy");
    cluster.split("m");
    assert_eq!(cluster.keys().await, ["a"]);
    // It has both regions in its cache, and sends the store no other request, which would correct that.
    let client = cluster.client.clone();
    cluster.restart_from("copy");
    let mut feed = client.changes(ScanRange::all(), cluster.client.timestamp().await.unwrap());
    for key in ["c", "x"] {
        cluster.client.put(key, "new").await.unwrap();
        assert_eq!(events(&mut feed, &cluster).await, key);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_timestamp_and_an_unresolved_change_from_just_after_a_disk_copy_are_invalidated() {
    let mut cluster = Cluster::start(&[]);
    let mut feed = cluster.client.changes(ScanRange::all(), cluster.client.timestamp().await.unwrap());
    assert_eq!(events(&mut feed, &cluster).await, "");
    let resolved = feed.position().timestamp();
    cluster.copy_disk("node", "copy");
    cluster.client.put("a", "lost").await.unwrap();
    let scanned = cluster.client.timestamp().await.unwrap();
    while !matches!(feed.next().await.unwrap(), ChangeEvent::Change(_)) {}
    cluster.restart_from("copy");
    until_async("the clock passes the loss", async || cluster.client.timestamp().await.unwrap() > scanned).await;
    let positions = [resolved.into(), scanned.into(), feed.position()];
    assert_eq!(positions.map(|from| is_invalidated(&cluster, from)), [false, true, true]);

    let before_shutdown = cluster.client.timestamp().await.unwrap();
    cluster.node.stop();
    cluster.restart_from("copy");
    assert!(!is_invalidated(&cluster, before_shutdown));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_declared_rewind_invalidates_named_and_running_feeds_once() {
    let cluster = Cluster::start(&[]);
    let is_told = || does(&cluster.command("changes --name mirror --no-follow")).contains("\tinvalidated\t");
    let mut feed = cluster.client.changes(ScanRange::all(), cluster.client.timestamp().await.unwrap());
    assert!(!is_told() && !is_invalidated(&cluster, "5m"));
    does(&cluster.command("recover rewound --dry-run"));
    assert_eq!(events(&mut feed, &cluster).await, "");
    does(&cluster.command("recover rewound"));
    assert_eq!(events(&mut feed, &cluster).await, "!");
    assert_eq!([is_told(), is_told()], [true, false]);
    assert!(is_invalidated(&cluster, "5m"));
    // A consumer that fails within the first line.
    let mut unread = nokv(&["changes", "--name", "unknown", "--no-follow", "--addr", &cluster.node.address]);
    let mut unread = unread.stdout(Stdio::piped()).spawn().unwrap();
    unread.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    assert!(unread.wait().unwrap().success());
    for (name, expected) in [("mirror", ""), ("unknown", "!")] {
        let named = cluster.client.named_feed(name).await.unwrap();
        let from = named.position().unwrap_or(cluster.client.timestamp().await.unwrap());
        assert_eq!(events(&mut cluster.client.changes(ScanRange::all(), from).named(&named), &cluster).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_on_an_old_disk_ends_the_history_of_a_current_placement() {
    let mut cluster = Cluster::start(&[]);
    let is_told = |it: &Cluster| does(&it.command("changes --name mirror --no-follow")).contains("\tinvalidated\t");
    cluster.client.put("a", "kept").await.unwrap();
    assert!(!is_told(&cluster));
    cluster.copy_disk("node", "copy");
    cluster.restart_from("node");
    cluster.client.put("z", "lost").await.unwrap();
    cluster.split("m");
    assert!(!is_told(&cluster), "a crash loses nothing");

    cluster.restart_store_from("copy");
    cluster.node.logs("older copy of its disk");
    // Placement has to forget the split.
    assert_eq!(cluster.keys().await, ["a"]);
    assert_eq!([is_told(&cluster), is_told(&cluster)], [true, false]);
    does(&cluster.command("recover rewound"));
    assert!(is_told(&cluster));
    cluster.restart_from("copy");
    cluster.client.put("z", "new").await.unwrap();
    assert!(!is_told(&cluster));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_position_survives_a_switchover_and_a_failover_unless_it_is_in_the_lost_tail() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    does(&west.command("snapshot create overwritten"));
    let replicator = spawn(&east.with(&west, "start --overwrite"));
    replicator.prints("streaming:");
    for (cluster, effect) in [(&east, "stops following"), (&west, "copied again")] {
        assert!(does(&cluster.command("recover rewound --dry-run")).contains(effect));
    }
    let mut feed = east.client.changes(ScanRange::all(), east.client.timestamp().await.unwrap());
    assert_eq!(events(&mut feed, &east).await, "");
    east.client.put("a", "kept").await.unwrap();
    does(&east.command("snapshot create kept"));
    does(&east.with(&west, "switchover"));
    assert!(!is_invalidated(&west, feed.position().timestamp()));
    refuses(&west.command("get a --at overwritten"), "has lost its data");
    let mut feed = west.client.changes(ScanRange::all(), feed.position().timestamp()).resuming(feed.position());
    assert_eq!(events(&mut feed, &west).await, "a");
    let kept = feed.position();

    east.catches_up_with(&west).await;
    replicator.kill();
    west.client.put("b", "lost").await.unwrap();
    does(&west.command("snapshot create lost"));
    assert_eq!(events(&mut feed, &west).await, "b");
    does(&east.command("replication promote --accept-loss"));
    let positions = [kept, feed.position(), kept.timestamp().into()];
    assert_eq!(positions.map(|from| is_invalidated(&east, from)), [false, true, true]);
    does(&east.command("get a --at kept"));
    does(&east.with(&west, "rejoin --accept-loss --no-save"));
    assert_eq!(json(&west.command("snapshot list"))[0]["invalidated_by"], "rejoin");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_transaction_outlives_a_crash_but_conflicts_with_a_loss() {
    let mut cluster = Cluster::start(&[]);
    let client = cluster.client.clone();
    cluster.copy_disk("node", "copy");
    client.put("read", "lost").await.unwrap();
    let mut open = Vec::new();
    for (key, begun) in
        [("a", client.begin_pessimistic().await), ("b", client.begin().await), ("c", client.begin().await)]
    {
        let mut transaction = begun.unwrap();
        let value = transaction.get("read").await.unwrap().unwrap();
        transaction.put(key, value).unwrap();
        open.push(transaction);
    }
    let read_at = client.timestamp().await.unwrap();
    // A write of placement shows that they did not begin just after a copy of the disk.
    does(&cluster.command("snapshot create later"));
    cluster.restart_from("node");
    open.pop().unwrap().commit().await.unwrap();

    cluster.restart_from("copy");
    does(&cluster.command("recover rewound"));
    // Stores check only transactions that are older than a second.
    let is_old = async || cluster.client.timestamp().await.unwrap() > read_at.later(3_000);
    until_async("the transactions are old", is_old).await;
    assert_eq!(client.get("read").await, Ok(None));
    for transaction in open {
        assert_eq!(transaction.commit().await.map_err(|it| it.code()), Err(ErrorCode::Aborted));
    }
    cluster.client.put("new", "1").await.unwrap();
    assert_eq!(cluster.keys().await, ["new"]);
}

/// A two-way replicator waits for a distant feed only until the other has an event.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_feed_advances_for_a_consumer_that_never_waits_for_a_round_trip() {
    let cluster = Cluster::start(&[]);
    let mut feed = cluster.client.changes(ScanRange::prefix("k"), cluster.client.timestamp().await.unwrap());
    cluster.client.put("k", "v").await.unwrap();
    let has_arrived = async || matches!(feed.next().now_or_never(), Some(Ok(ChangeEvent::Change(_))));
    until_async("the change arrives", has_arrived).await;
}

/// It also reads the space's record, at its start and before each resolved timestamp.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_feed_of_a_space_advances_for_a_consumer_that_never_waits_for_a_round_trip() {
    let cluster = Cluster::start(&[]);
    let space = cluster.client.space("carts").await.unwrap();
    let from = cluster.client.timestamp().await.unwrap();
    let mut feed = space.changes("", from);
    let is_resolved = async || matches!(feed.next().now_or_never(), Some(Ok(ChangeEvent::Resolved(_))));
    until_async("a resolved timestamp arrives", is_resolved).await;
    assert!(feed.position().timestamp() > from);
}

/// A forwarded port resets each connection while its node restarts. A refusal would end a feed for good.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_request_to_placement_outlasts_connections_that_keep_breaking() {
    let (cluster, calls) = (Cluster::start(&[]), AtomicU32::new(0));
    let call = cluster.client.call_placement("look up history", |_| {
        let is_down = calls.fetch_add(1, Ordering::Relaxed) < 4;
        std::future::ready(if is_down { Err(Status::unknown("connection reset")) } else { Ok(Response::new(())) })
    });
    call.await.unwrap();
}

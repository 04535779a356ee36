//! The change feed of a real node: through the client and `nokv changes`, across splits, range deletions, garbage
//! collection and restarts.

use std::io::Read as _;
use std::process::Stdio;
use std::time::Duration;

use nokv_client::{ChangeEvent, Changes, Client, ErrorCode, ScanRange, Sharding};
use nokv_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use nokv_proto::pdpb::{RequestHeader, SplitRegionsRequest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, nokv, until_async};

async fn destroy(node: &Node, start: &'static str, end: &'static str) {
    let mut tikv = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let request = UnsafeDestroyRangeRequest { start_key: start.into(), end_key: end.into(), context: None };
    assert_eq!(tikv.unsafe_destroy_range(request).await.unwrap().into_inner(), Default::default());
}

/// A line for each event until the feed has passed the present; each change once.
async fn drain(changes: &mut Changes, client: &Client) -> Vec<String> {
    let (now, mut lines) = (client.timestamp().await.unwrap(), Vec::new());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let change =
        |it: &nokv_client::Change| format!("{}={:?}", text(&it.key), it.value.as_ref().map(|value| value.len()));
    loop {
        let line = match changes.next().await.unwrap() {
            ChangeEvent::Resolved(resolved) if resolved >= now => return lines,
            ChangeEvent::Resolved(_) => continue,
            ChangeEvent::Change(one) => change(&one),
            ChangeEvent::Transaction(all) => all.iter().map(change).collect::<Vec<_>>().join(" "),
            ChangeEvent::RangeDeleted { range, .. } => format!("deleted {}..{}", text(&range.start), text(&range.end)),
            ChangeEvent::Invalidated { range, .. } => format!("invalid {}..{}", text(&range.start), text(&range.end)),
            other => panic!("{other:?}"),
        };
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
}

#[tokio::test]
async fn a_feed_shows_transactions_across_a_split_and_misses_no_range_deletion() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--gc-life", "0"]);
    let client = node.client();
    let from = client.put("a0", "before").await.unwrap();
    client.put("a1", vec![7; 3 << 20]).await.unwrap();
    let mut changes = client.changes(ScanRange::new("a", "n"), from).in_transactions(64 << 20);
    assert_eq!(drain(&mut changes, &client).await, ["a1=Some(3145728)"]);

    let cluster_id = node.pd().await.get_members(nokv_proto::pdpb::GetMembersRequest::default()).await.unwrap();
    let header =
        Some(RequestHeader { cluster_id: cluster_id.into_inner().header.unwrap().cluster_id, ..Default::default() });
    let split_keys = vec![nokv_percolator::Key::encode(b"g").into_encoded()];
    let split = node.pd().await.split_regions(SplitRegionsRequest { header, split_keys, ..Default::default() }).await;
    assert_eq!(split.unwrap().into_inner().finished_percentage, 100);
    let mut transaction = client.begin().await.unwrap();
    transaction.delete("a1").unwrap();
    transaction.put("m", "12").unwrap();
    transaction.put("z", "outside").unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(drain(&mut changes, &client).await, ["a1=None m=Some(2)"]);

    let before = client.timestamp().await.unwrap();
    destroy(&node, "h", "zz").await;
    assert_eq!(drain(&mut changes, &client).await, ["deleted h..n"]);
    let mut resumed = client.changes(ScanRange::new("a", "n"), before);
    assert_eq!(drain(&mut resumed, &client).await, ["invalid h..n"]);

    client.collect_garbage(client.timestamp().await.unwrap()).await.unwrap();
    let mut late = client.changes(ScanRange::all(), from);
    assert_eq!(late.next().await.unwrap_err().code(), ErrorCode::SnapshotTooOld);
    assert_eq!(
        client.changes(ScanRange::new("b", "a"), from).next().await.unwrap_err().code(),
        ErrorCode::InvalidInput
    );
}

#[tokio::test]
async fn a_space_shows_its_own_keys_and_values_until_it_is_dropped() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &[]);
    let client = node.client();
    let (space, from) = (client.space("carts").await.unwrap(), client.timestamp().await.unwrap());
    space.put_with_ttl("ann", "3 books", Duration::from_secs(3_600)).await.unwrap();
    client.put("plain", "1").await.unwrap();
    let mut changes = space.changes("", from);
    assert_eq!(drain(&mut changes, &client).await, ["ann=Some(7)"]);
    let from = from.to_string();
    let printed = |flags: &[&str]| node.run(&[&["changes", "--no-follow", "--from", &from], flags].concat());
    assert_eq!(printed(&["--space", "carts"]).1.split_once('\t').unwrap().1, "put\tann\t3 books\n");
    assert_eq!(printed(&[]).1.split_once('\t').unwrap().1, "put\tplain\t1\n");
    assert_eq!(printed(&["--space", "cards"]).0, 1);
    client.drop_space("carts").await.unwrap();
    let dropped = client.timestamp().await.unwrap();
    let ended = loop {
        if let Err(error) = changes.next().await {
            break error;
        }
    };
    assert_eq!(ended.code(), ErrorCode::SpaceDropped);
    assert!(changes.position().timestamp() < dropped);
    client.space("carts").await.unwrap().put("bob", "1").await.unwrap();
    let (_, resumed, _) = printed(&["--space", "carts"]);
    assert_eq!(Vec::from_iter(resumed.lines().map(|it| it.split('\t').nth(1).unwrap())), ["invalidated", "put"]);
}

#[tokio::test]
async fn a_sharded_space_shows_a_prefix_from_all_shards_and_no_deletion_that_spares_some() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &[]);
    let client = node.client();
    let sharding = Sharding::function("length", |key| key.len() as u64).with_shards(4);
    let (space, from) = (client.sharded_space("carts", sharding).await.unwrap(), client.timestamp().await.unwrap());
    let mut transaction = client.begin().await.unwrap();
    for key in ["ann", "a", "al", "bob", "b"] {
        transaction.space(&space).put(key, "1").unwrap();
    }
    transaction.commit().await.unwrap();
    // A feed needs no function.
    let without = client.space("carts").await.unwrap();
    let [mut some, mut all] = ["a", ""].map(|prefix| without.changes(prefix, from).in_transactions(1 << 20));
    assert_eq!(drain(&mut some, &client).await, ["a=Some(1) al=Some(1) ann=Some(1)"]);
    assert_eq!(drain(&mut all, &client).await, ["a=Some(1) al=Some(1) ann=Some(1) b=Some(1) bob=Some(1)"]);

    let [start_key, end_key] = [b"am", b"az"].map(|key| space.layout().key_in(Some(3), key));
    let mut tikv = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    tikv.unsafe_destroy_range(UnsafeDestroyRangeRequest { start_key, end_key, context: None }).await.unwrap();
    let events = drain(&mut some, &client).await;
    assert!(!events.is_empty() && events.iter().all(|event| event.starts_with("invalid a")), "{events:?}");
}

#[tokio::test]
async fn a_named_feed_resumes_after_garbage_collection_and_a_restart() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--gc-life", "0"]);
    let read = |node: &Node| -> Vec<String> {
        let (code, out, said) = node.run(&["changes", "--name", "mirror", "--no-follow", "--json", "--transactions"]);
        assert_eq!(code, 0, "{said}");
        let events = out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        events.filter(|it| it["type"] != "resolved").map(|it| format!("{} {}", it["type"], it["value"])).collect()
    };
    let client = node.client();
    client.put("k", "0").await.unwrap();
    assert_eq!(read(&node), [""; 0]);
    client.put("k", "1").await.unwrap();
    let deleted = client.delete("k").await.unwrap();
    assert!(client.collect_garbage(client.timestamp().await.unwrap()).await.unwrap().safe_point < deleted);
    // An open stream does not delay a graceful shutdown.
    let mut open = client.changes(ScanRange::all(), deleted);
    drain(&mut open, &client).await;
    tokio::task::spawn_blocking(move || node.stop()).await.unwrap();

    let node = Node::start(dir.path(), &["--gc-life", "0"]);
    // A consumer that fails within the last line.
    let mut feed = nokv(&["changes", "--name", "mirror", "--no-follow", "--transactions", "--addr", &node.address]);
    let mut feed = feed.stdout(Stdio::piped()).spawn().unwrap();
    feed.stdout.take().unwrap().read_exact(&mut format!("{deleted}\tput\tk\t1\n4").into_bytes()).unwrap();
    assert!(feed.wait().unwrap().success());
    assert_eq!(read(&node), [r#""put" "1""#, r#""delete" null"#]);
    assert_eq!(read(&node), [""; 0]);
    let forget = || node.run(&["changes", "--name", "mirror", "--forget"]).0;
    assert_eq!([forget(), forget()], [0, 1]);
    let client = node.client();
    let now = client.timestamp().await.unwrap();
    assert_eq!(client.collect_garbage(now).await.unwrap().safe_point, now);
}

#[tokio::test]
async fn an_expired_feed_resumes_until_garbage_collection_has_passed_it_and_is_then_invalidated() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &[]);
    let client = node.client();
    let read = |name: &str| {
        let out = node.does(&["changes", "--name", name, "--no-follow", "--transactions"]);
        Vec::from_iter(out.lines().map(|line| line.split('\t').nth(1).unwrap().to_owned()))
    };
    for (passes_position, expected) in [(false, "put"), (true, "invalidated")] {
        let position = client.timestamp().await.unwrap();
        for holder in ["feed/mirror", "feed/forgotten"] {
            client.hold_versions(holder, position, Duration::from_secs(1)).await.unwrap();
        }
        let written = client.put("k", "1").await.unwrap();
        until_async("the positions expire", async || node.json(&["cluster", "status"])["holders"][0].is_null()).await;
        let safe_point = if passes_position { written } else { position };
        assert_eq!(client.collect_garbage(safe_point).await.unwrap().safe_point, safe_point);
        assert_eq!(read("mirror"), [expected]);
        assert_eq!(read("mirror"), [""; 0]);
    }
    node.does(&["changes", "--name", "forgotten", "--forget"]);
    assert_eq!(read("forgotten"), [""; 0]);
}

#[tokio::test]
async fn a_catch_up_continues_where_the_reader_of_its_output_has_paused() {
    // More than all buffers on the way hold.
    const KEYS: usize = 96;
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &[]);
    let client = node.client();
    let from = client.put("a", "1").await.unwrap().to_string();
    for number in 0..KEYS {
        client.put(format!("k{number}"), vec![b'v'; 256 << 10]).await.unwrap();
    }
    let mut feed = nokv(&["changes", "--from", &from, "--no-follow", "--addr", &node.address]);
    let mut feed = feed.stdout(Stdio::piped()).spawn().unwrap();
    feed.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    // Longer than the node waits for the response to a keepalive.
    tokio::time::sleep(Duration::from_secs(7)).await;
    let output = feed.wait_with_output().unwrap();
    assert_eq!((output.status.code(), String::from_utf8(output.stdout).unwrap().lines().count()), (Some(0), KEYS));
}

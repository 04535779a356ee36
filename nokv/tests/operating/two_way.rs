//! A two-way space between two real clusters: the commands, conflicts, a killed replicator, lost positions, a merge
//! function, and what is refused.

use std::time::Duration;

use bytes::Bytes;
use nokv_client::{ChangeEvent, Client, Options, ScanRange, Space};
use nokv_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_replication::two_way::{Conflict, Entry, TwoWay};
use nokv_spaces::parts_of;
use nokv_spaces::two_way::{Progress, Records};
use tempfile::TempDir;

use crate::harness::{Node, Process, nokv, until_async};

struct Site {
    node: Node,
    client: Client,
    _dir: TempDir,
}

impl Site {
    fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let node = Node::start(dir.path(), &["--gc-life", "0"]);
        let options = Options { deadline: Duration::from_secs(60), ..Options::default() };
        Self { client: Client::connect_to_cluster([node.address.clone()], options), node, _dir: dir }
    }

    /// Runs `nokv two-way` against this cluster and `peer`.
    fn run(&self, peer: &Site, words: &[&str]) -> (i32, String, String) {
        self.node.run(&[&["two-way"], words, &["--peer-addr", &peer.node.address]].concat())
    }

    #[track_caller]
    fn assert_refused(&self, peer: &Site, words: &[&str], reason: &str) {
        let (code, _, error) = self.run(peer, words);
        assert!(code == 1 && error.contains(reason), "{words:?}: {code} {error}");
    }

    /// The number of keys that are stored in a range.
    async fn stored(&self, (start, end): (Bytes, Bytes)) -> usize {
        self.client.scan(ScanRange { start, end }, usize::MAX).await.unwrap().len()
    }
}

/// `nokv two-way run`; dropping it is `kill -9`.
fn replicate(one: &Site, other: &Site) -> Process {
    let words = ["two-way", "run", "carts", "--addr", &one.node.address, "--peer-addr", &other.node.address];
    Process::spawn(&mut nokv(&words))
}

async fn until_both_hold(spaces: [&Space; 2], expected: &str) {
    for space in spaces {
        let holds = async || {
            let (mut entries, mut words) = (space.iter(), Vec::new());
            while let Some((key, value)) = entries.next().await.transpose().unwrap() {
                words.push(format!("{}={}", key.escape_ascii(), value.escape_ascii()));
            }
            words.join(" ") == expected
        };
        until_async(expected, holds).await;
    }
}

async fn conflicts(space: &TwoWay) -> [u64; 2] {
    space.status().await.map(|status| status.unwrap().conflicts)
}

#[tokio::test]
async fn the_last_write_wins_across_a_killed_replicator_a_lost_position_and_a_deleted_range() {
    let (east, west) = (Site::start(), Site::start());
    // The ids of the space differ between the clusters.
    west.client.space("other").await.unwrap();
    let create = ["create", "carts", "--shard-by", "hash", "--shards", "2"];
    assert_eq!([east.run(&west, &create).0, west.run(&east, &create).0], [0, 0]);
    let (a, b) = (east.client.space("carts").await.unwrap(), west.client.space("carts").await.unwrap());
    assert_eq!(east.node.json(&["space", "list"])[0]["two_way"], true);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, r#"{"key": "ann", "value": "0"}"#).unwrap();
    let (code, _, error) = east.node.run(&["load", "--space", "carts", file.path().to_str().unwrap()]);
    assert!(code != 0 && error.contains("a two-way space cannot be loaded"), "{error}");
    let carts = TwoWay::new("carts", east.client.clone(), west.client.clone());
    east.assert_refused(&west, &["status", "carts", "--json"], "the lag is unknown");
    let replicator = replicate(&east, &west);
    for key in ["ann", "bob", "eve"] {
        a.put(key, "1").await.unwrap();
    }
    until_both_hold([&a, &b], "ann=1 bob=1 eve=1").await;
    until_async("a position", async || carts.status().await.iter().all(|it| it.as_ref().unwrap().lag.is_some())).await;
    for site in [&east, &west] {
        site.node.until_job("two-way", |job| job["subject"] == "space carts" && job["owner"].is_string());
    }
    drop(replicator);
    until_async("the lag is noted", async || {
        east.run(&west, &["status", "carts"]).2.contains("a replicator is running")
    })
    .await;

    let mut changes = b.changes("bob", west.client.timestamp().await.unwrap());
    a.delete("ann").await.unwrap();
    a.put("bob", "2").await.unwrap();
    a.put_with_ttl("eve", "2", Duration::from_millis(1)).await.unwrap();
    let written = east.client.timestamp().await.unwrap().physical_ms();
    until_async("a later moment", async || west.client.timestamp().await.unwrap().physical_ms() > written).await;
    b.put("ann", "3").await.unwrap();
    b.delete("bob").await.unwrap();
    let deletion = loop {
        if let ChangeEvent::Change(change) = changes.next().await.unwrap() {
            break change;
        }
    };
    assert_eq!((deletion.value, b.get("bob").await.unwrap()), (None, None));
    for site in [&east, &west] {
        // Neither may take what the other cluster has not seen, and the feeds cannot resume.
        assert_eq!(site.client.sweep_spaces().await.unwrap(), 0);
        site.client.collect_garbage(site.client.timestamp().await.unwrap()).await.unwrap();
    }
    let replicators = [replicate(&west, &east), replicate(&east, &west)];
    until_both_hold([&a, &b], "ann=3").await;
    for (site, space) in [(&east, a.layout().space), (&west, b.layout().space)] {
        let left =
            async || (site.stored(space.prefix_range(&[])).await, site.stored(Records::of(space).stamps()).await);
        until_async("tombstones are removed", async || matches!(left().await, (1, 0 | 1))).await;
    }
    assert_eq!(conflicts(&carts).await, [2, 0]);
    let status: serde_json::Value = serde_json::from_str(&east.run(&west, &["status", "carts", "--json"]).1).unwrap();
    assert_eq!((&status["conflicts"], &status["clusters"][0]["conflicts"]), (&2.into(), &2.into()), "{status}");

    let (start_key, end_key) = b.layout().space.prefix_range(&[]);
    let mut tikv = TikvClient::connect(format!("http://{}", west.node.address)).await.unwrap();
    tikv.unsafe_destroy_range(UnsafeDestroyRangeRequest { start_key, end_key, context: None }).await.unwrap();
    until_both_hold([&b, &a], "ann=3").await;

    drop(replicators);
    east.client.drop_space("carts").await.unwrap();
    east.node.until_job("two-way", |job| job["state"] != "running");
    west.node.until_job("two-way", |job| job["state"] == "running");
}

#[tokio::test]
async fn a_write_that_the_position_has_passed_is_found_and_repaired() {
    let (east, west) = (Site::start(), Site::start());
    let carts = TwoWay::new("carts", east.client.clone(), west.client.clone());
    carts.create(None).await.unwrap();
    let (a, b) = (east.client.space("carts").await.unwrap(), west.client.space("carts").await.unwrap());
    let replicator = replicate(&east, &west);
    let verify = |flags: &[&str]| {
        let words = ["replication", "verify", "--space", "carts", "--timeout", "60", "--peer-addr", &west.node.address];
        east.node.run(&[&words, flags].concat())
    };
    carts.check_repair().await.unwrap();
    drop(replicator);
    // As release 0.3 leaves it after a failover.
    a.put("lost", "4").await.unwrap();
    let (key, resolved) = (Records::of(a.layout().space).progress_key(), east.client.timestamp().await.unwrap());
    let progress = Progress::decode(&east.client.get(&key).await.unwrap().unwrap()).unwrap();
    east.client.put(key, Progress { resolved, pass: None, ..progress }.encode()).await.unwrap();
    let _replicator = replicate(&east, &west);
    let (code, out, _) = verify(&[]);
    assert!(code == 1 && out.contains("missing  lost"), "{out}");
    assert_eq!((verify(&["--repair"]).0, b.get("lost").await.unwrap()), (0, Some("4".into())));
}

#[tokio::test]
async fn a_merge_is_committed_once_and_a_dropped_half_is_replaced() {
    let (east, west) = (Site::start(), Site::start());
    let join = |conflict: &Conflict| {
        let [first, second] = [&conflict.first, &conflict.second].map(|it| it.entry.clone().unwrap_or(Entry::new("-")));
        Some(Entry::new([conflict.key.clone(), first.value, second.value].concat()))
    };
    let open = |one: &Site, other: &Site| TwoWay::new("tags", one.client.clone(), other.client.clone());
    open(&east, &west).with_merge("join", join).create(None).await.unwrap();
    east.assert_refused(&west, &["run", "tags"], "the merge function \"join\", not by last write wins");
    let (a, b) = (east.client.space("tags").await.unwrap(), west.client.space("tags").await.unwrap());
    a.put("k", "a").await.unwrap();
    b.put("k", "b").await.unwrap();
    a.put("l", "a").await.unwrap();
    b.delete("l").await.unwrap();
    // The order of creation decides which is first.
    let tags = open(&west, &east).with_merge("join", join);
    let run = || {
        let tags = tags.clone();
        tokio::spawn(async move { tags.run(drop).await.unwrap_err() })
    };
    let replicators = [run(), run()];
    until_both_hold([&a, &b], "k=kab l=la-").await;
    assert_eq!(conflicts(&tags).await, [0, 2]);

    west.client.drop_space("tags").await.unwrap();
    for replicator in replicators {
        // It finds out when it stores its position, or when it opens the space again.
        let error = replicator.await.unwrap().to_string();
        assert!(error.contains("was dropped") || error.contains("\"tags\" not found"), "{error}");
    }
    east.node.until_job("two-way", |job| job["state"] != "running");
    assert_eq!(a.get("k").await.unwrap().unwrap(), "kab", "the drop has changed the other cluster");
    west.client.sweep_spaces().await.unwrap();
    for part in parts_of(b.layout().space) {
        assert_eq!(west.stored(part.prefix_range(&[])).await, 0);
    }
    let again = open(&east, &west).with_merge("join", join);
    assert!(again.create(None).await.unwrap_err().to_string().contains("paired with another cluster"));
    again.replace_second().await.unwrap();
    let b = west.client.space("tags").await.unwrap();
    // A write that the new peer accepts before the copy arrives is a conflict too.
    b.put("k", "c").await.unwrap();
    // Too large to merge, and together too large for one read.
    for space in [&a, &b] {
        for key in ["x", "y", "z"] {
            space.put(key, vec![b'.'; 3 << 20]).await.unwrap();
        }
    }
    let replicator = run();
    until_async("other keys are replicated", async || b.get("k").await.unwrap().unwrap() == "kkabc").await;
    for space in [&a, &b] {
        for key in ["x", "y", "z"] {
            space.put(key, "").await.unwrap();
        }
    }
    until_async("smaller values are merged", async || conflicts(&tags).await[1] >= 6).await;
    until_async("all keys are copied", async || b.get("l").await.unwrap().is_some()).await;
    replicator.abort();

    west.client.space("plain").await.unwrap();
    east.assert_refused(&west, &["create", "plain"], "was not created for two-way replication");
    assert_eq!(east.client.spaces().await.unwrap(), ["tags"]);
    east.assert_refused(&west, &["run", "missing"], "not found");
    east.assert_refused(&west, &["status", "missing"], "not found");
    east.assert_refused(&east, &["create", "twice"], "the same cluster");
    assert_eq!(east.client.spaces().await.unwrap(), ["tags"]);
    assert_eq!(east.run(&west, &["create", "carts"]).0, 0);
    east.assert_refused(&west, &["create", "carts", "--shard-by", "tag"], "other sharding");
}

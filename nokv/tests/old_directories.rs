//! Directories written by released versions open, whole, and go on. `data/format-1.tar.gz` was written by b73cffa: one
//! node that is a whole cluster, two regions, a named snapshot, then a value replaced and another removed. How raw keys
//! of API V2 are kept is a fact of the cluster from its beginning on, so that is shown here as well.
//!
//! `data/formats-2-3.tar.gz` was written by 6e9c5a3. `stopped` and `killed` are one node after SIGTERM and after
//! `kill -9`, with a user and a named snapshot; `embedded` is a directory of `nokv db put`. Each has the same keys.
//!
//! `data/sharded.tar.gz` is a stopped node of release 0.3 with a space for each method of sharding.
//!
//! `data/release-0.4.tar.gz` was written by f17ef914: one node after `kill -9`, with the jobs of a backup and of the
//! restore of `from/` as `copy/`, a value within its commit record, a space, a keyspace, a user and a named snapshot.

use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use nokv_proto::kvrpcpb::{ApiVersion, Context, RawGetRequest, RawGetResponse, RawPutRequest, RawPutResponse};
use nokv_proto::pdpb::GetRegionRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tonic::transport::Channel;

use crate::harness::{Node, run, until};

/// What a command says of the node's cluster; it must succeed.
fn ask(node: &Node, words: &[&str]) -> String {
    node.does(words).trim_end().to_owned()
}

pub fn unpack(name: &str, dir: &Path) {
    let archive = format!("{}/tests/data/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let unpacked = Command::new("tar").args(["xzf", &archive, "-C"]).arg(dir).status().unwrap();
    assert!(unpacked.success());
}

/// A client of raw keys, and the context for one of them, as TiKV's clients find it.
async fn raw_client(node: &Node, key: &str) -> (TikvClient<Channel>, Context) {
    let region_key = nokv_percolator::Key::encode(key.as_bytes()).into_encoded();
    let asked = GetRegionRequest { region_key, ..Default::default() };
    let found = node.pd().await.get_region(asked).await.unwrap().into_inner();
    let region = found.region.unwrap();
    let (region_epoch, peer) = (region.region_epoch, region.peers.first().copied());
    let context = Context { region_id: region.id, region_epoch, peer, ..Context::default() };
    (TikvClient::connect(format!("http://{}", node.address)).await.unwrap(), context)
}

async fn put_v2(node: &Node, key: &str, ttl: u64) -> Result<RawPutResponse, tonic::Status> {
    let (mut client, context) = raw_client(node, key).await;
    let context = Some(Context { api_version: ApiVersion::V2.into(), ..context });
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::from_static(b"value"));
    Ok(client.raw_put(RawPutRequest { context, key, value, ttl, ..Default::default() }).await?.into_inner())
}

/// The key as clients of API V1 and V2 see it.
async fn get_both(node: &Node, key: &str) -> [RawGetResponse; 2] {
    let (mut client, context) = raw_client(node, key).await;
    let mut found = [RawGetResponse::default(), RawGetResponse::default()];
    for (version, found) in [ApiVersion::V1, ApiVersion::V2].into_iter().zip(&mut found) {
        let context = Some(Context { api_version: version.into(), ..context.clone() });
        let key = Bytes::copy_from_slice(key.as_bytes());
        *found = client.raw_get(RawGetRequest { context, key, ..Default::default() }).await.unwrap().into_inner();
    }
    found
}

#[tokio::test]
async fn raw_keys_of_api_v2_stay_as_they_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    unpack("format-1", dir.path());
    let found = RawGetResponse { value: Bytes::from_static(b"value"), ..Default::default() };
    let missing = RawGetResponse { not_found: true, ..Default::default() };
    for (workdir, is_older) in [("one", true), ("new", false)] {
        let workdir = dir.path().join(workdir);
        let node = Node::start(&workdir, &["--status-addr", "off"]);
        node.run(&["get", "--raw", "r"]); // It waits until there is a leader.
        assert_eq!(put_v2(&node, "r\0\0\0key", 0).await.unwrap(), RawPutResponse::default());
        assert_eq!(put_v2(&node, "r\0\0\0ends", 1_000).await.is_err(), is_older);
        // It is killed here, and starts again.
        drop(node);
        let node = Node::start(&workdir, &["--status-addr", "off"]);
        node.run(&["get", "--raw", "r"]);
        let plain = if is_older { &found } else { &missing };
        assert_eq!(get_both(&node, "r\0\0\0key").await, [plain.clone(), found.clone()]);
        let ends = if is_older { &missing } else { &found };
        assert_eq!(get_both(&node, "r\0\0\0ends").await[1], *ends);
    }
}

#[test]
fn a_directory_of_format_1_opens_whole_and_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    unpack("format-1", dir.path());
    let workdir = dir.path().join("one");
    // Twice: what this version makes of it opens as well.
    for value in ["new", "newer"] {
        let node = Node::start(&workdir, &["--status-addr", "off"]);
        assert_eq!(ask(&node, &["get", "apple"]), "1");
        assert_eq!(ask(&node, &["get", "plum"]), value);
        let (code, out, _) = node.run(&["get", "zebra"]);
        assert_eq!((code, out.as_str()), (1, ""), "it was removed");
        assert!(ask(&node, &["snapshot", "list"]).contains("before-the-change"));
        let then = "471305168309714944";
        assert_eq!(
            (ask(&node, &["get", "plum", "--at", then]), ask(&node, &["get", "zebra", "--at", then])),
            ("old".into(), "2".into())
        );
        assert_eq!(ask(&node, &["regions"]).lines().count(), 3, "a heading and two regions");
        ask(&node, &["put", "plum", "newer"]);
    }
}

#[test]
fn a_directory_of_release_0_2_keeps_its_format_until_the_upgrade_is_finished() {
    let dir = tempfile::tempdir().unwrap();
    unpack("formats-2-3", dir.path());
    let workdir = dir.path().join("stopped");
    let marker = || std::fs::read_to_string(workdir.join("NOKV")).unwrap();
    let check = || run(&["db", "check", "--dir", workdir.to_str().unwrap()]).0;
    let node = Node::start(&workdir, &["--status-addr", "off"]);
    until("the store registers", || {
        let status = node.json(&["cluster", "upgrade", "status"]);
        assert_eq!(status["cluster_version"], "0.2");
        if status["upgrading_to"] == "0.5" { Ok(()) } else { Err(status) }
    });
    assert_eq!(marker(), "nokv engine, format 2\n");
    let create_sharded = || node.run(&["space", "create", "orders", "--shard-by", "hash"]);
    let (code, _, said) = create_sharded();
    assert!(code != 0 && said.contains("a sharded space requires cluster version 0.3"), "{said}");
    for _ in 0..2 {
        assert_eq!(ask(&node, &["cluster", "upgrade", "finish"]), "cluster version: 0.5");
        assert_eq!(marker(), "nokv engine, format 2, requires NoKV 0.5 or later\n");
    }
    assert_eq!(create_sharded().0, 0);
    let marker_file = std::fs::File::open(workdir.join("NOKV")).unwrap();
    assert!(marker_file.try_lock_shared().is_err(), "the new marker is locked by the node");
    node.stop();
    assert_eq!(check(), 0);
    let node = Node::start(&workdir, &["--status-addr", "off"]);
    assert_eq!(node.json(&["cluster", "status"])["cluster_version"], "0.5");
    assert_eq!(ask(&node, &["get", "apple"]), "red");
}

#[test]
fn keys_of_sharded_spaces_are_found_where_release_0_3_has_stored_them() {
    let dir = tempfile::tempdir().unwrap();
    unpack("sharded", dir.path());
    let node = Node::start(&dir.path().join("stopped"), &["--status-addr", "off"]);
    let keys = ["a", "alice/1", "bob/2", "cart:{carol}", "orders:{dave}:3"];
    for space in ["hash", "prefix", "delimiter", "tag"] {
        assert_eq!(ask(&node, &["scan", "--space", space]), keys.map(|key| format!("{key}\t{space}")).join("\n"));
        assert_eq!(keys.map(|key| ask(&node, &["get", "--space", space, key])), [space; 5]);
    }
}

#[test]
fn a_directory_of_release_0_4_keeps_its_data_jobs_and_history_across_the_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    unpack("release-0.4", dir.path());
    let workdir = dir.path().join("killed");
    let (inline, large) = ("i".repeat(1_000), "v".repeat(5_000));
    let pair = |prefix| format!("{prefix}/apple\tred\n{prefix}/inline\t{inline}");
    let rows = format!("{}\n{}\nlarge\t{large}\nplum\tnew\nzebra\tlast", pair("copy"), pair("from"));
    let (snapshot, restored_at) = ("471606328009162752", "471606328324521984");
    for version in ["0.4", "0.5"] {
        let (code, _, error) = run(&["db", "check", "--dir", workdir.to_str().unwrap()]);
        assert_eq!(code, 0, "{error}");
        let node = Node::start(&workdir, &["--status-addr", "off"]);
        assert_eq!(ask(&node, &["scan"]), rows);
        assert_eq!(ask(&node, &["get", "--raw", "raw"]), "value");
        assert_eq!(ask(&node, &["get", "--space", "orders", "1"]), "sent");
        assert_eq!(ask(&node, &["get", "plum", "--at", snapshot]), "old");
        let (code, _, error) = node.run(&["get", "copy/apple", "--at", snapshot]);
        assert!(code == 1 && error.contains(restored_at), "a restored key has no earlier state: {error}");
        for (kind, name) in [("snapshot", "kept"), ("keyspace", "shop"), ("user", "ann")] {
            assert!(ask(&node, &[kind, "list"]).contains(name), "{kind}");
        }
        assert!(ask(&node, &["cluster", "events"]).contains("gc-life changed from 10m to 1h"));
        for (kind, id) in [("backup", 3_085), ("restore", 4_110)] {
            node.until_job(kind, |job| job["id"] == id && job["state"] == "done");
        }
        // The status warns of the old snapshot.
        let status = node.json(&["cluster", "status"]);
        assert_eq!([&status["cluster_version"], &status["history"]["id"]], [version, "2188a46875efe553"]);
        until("the upgrade is finished", || node.run(&["cluster", "upgrade", "finish"]).1 == "cluster version: 0.5\n");
        ask(&node, &["put", "zebra", "last"]);
    }
}

#[test]
fn directories_of_formats_2_and_3_open_whole_and_go_on() {
    let dir = tempfile::tempdir().unwrap();
    unpack("formats-2-3", dir.path());
    let rows = format!("apple\tred\nlarge\t{}\npear\tgreen", "v".repeat(5_000));
    let embedded = nokv_embedded::Db::open(dir.path().join("embedded")).unwrap();
    assert_eq!(embedded.get("pear").unwrap().unwrap(), "green");
    embedded.close().unwrap();
    for name in ["stopped", "killed", "embedded"] {
        let workdir = dir.path().join(name);
        for _ in 0..2 {
            let (code, _, error) = run(&["db", "check", "--dir", workdir.to_str().unwrap()]);
            assert_eq!(code, 0, "{name}: {error}");
            let node = Node::start(&workdir, &["--status-addr", "off"]);
            assert_eq!(ask(&node, &["scan"]), rows, "{name}");
            assert_eq!(ask(&node, &["snapshot", "list"]).contains("kept"), name != "embedded");
            assert_eq!(ask(&node, &["user", "list"]).contains("ann"), name != "embedded");
            ask(&node, &["put", "pear", "green"]);
        }
    }
}

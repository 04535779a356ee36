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
//!
//! `data/release-0.5.tar.gz` was written by release 0.5. `killed` and `promoted` are single nodes after `kill -9`.
//!
//! - `killed` has a backup policy for `/mnt/backups/sample`, the expired feed `mirror`, the account `shop` with a
//!   unique index on numbers, and the user of the deleted account `bank`. The stored size of its region includes 3 MiB
//!   of values that were deleted.
//! - `location` is the location of that policy. `apple` is `backup` in the owner's backup, `log` at the end of the log,
//!   and `guest` in the backup of a restored cluster, which precedes the end of the log.
//! - `promoted` was a standby, and was promoted while its primary, `primary.invalid`, was down.
//!
//! A node dials its former address when it starts, so both nodes ran at 127.0.35.1, which no test uses.

use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use nokv_proto::kvrpcpb::{ApiVersion, Context, RawGetRequest, RawGetResponse, RawPutRequest, RawPutResponse};
use nokv_proto::pdpb::GetRegionRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::harness::{ANY_PORT, Certificates, Gateway, Node, get, request, run, until};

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

/// Starts a node in `dir/name`. Its only backup location is `dir/location`, whatever its schedule says.
fn start_confined(dir: &Path, name: &str, flags: &[&str]) -> Node {
    let location = dir.join("location");
    let confined = ["--status-addr", "off", "--backup-location", location.to_str().unwrap()];
    Node::start(&dir.join(name), &[&confined, flags].concat())
}

/// Checks the index in the sample of release 0.5. Its numbers are adjacent doubles, and an index of an earlier release
/// rounds the first to the second.
fn assert_index_is_exact(node: &Node) {
    let (http, items) = (node.serves("http"), "/accounts/shop/buckets/items/kv");
    for (price, key) in [("12.584630094163247", "exact"), ("12.584630094163249", "next")] {
        let (status, body) = get(&http, &format!("{items}?index=price&equals={price}&keys_only=true"));
        assert_eq!(status, 200, "{body}");
        assert_eq!(serde_json::from_str::<Value>(&body).unwrap()["items"], json!([{ "key": key }]), "{price}");
        let duplicate = request(&http, "PUT", &format!("{items}/again"), &[], format!(r#"{{"price":{price}}}"#));
        assert_eq!(duplicate.json()["type"], "taken", "{duplicate:?}");
    }
}

#[test]
fn a_directory_of_release_0_5_keeps_its_size_index_expired_feed_and_backup_policy() {
    let dir = tempfile::tempdir().unwrap();
    unpack("release-0.5", dir.path());
    let workdir = dir.path().join("killed");
    let (code, _, error) = run(&["db", "check", "--dir", workdir.to_str().unwrap()]);
    assert_eq!(code, 0, "{error}");
    let node = start_confined(dir.path(), "killed", &["--http", ANY_PORT]);
    // Without the stored size, the node would count the region, and find less than 1 MiB.
    until("the stored size is reported", || {
        let (_, body) = node.get("/pd/api/v1/regions");
        let regions: Value = serde_json::from_str(&body).unwrap_or_default();
        if regions["regions"][0]["approximate_size"] == 3 { Ok(()) } else { Err(body) }
    });
    assert_eq!(ask(&node, &["scan"]), "apple\tlog\npear\tgreen");
    assert_eq!(node.json(&["cluster", "status"])["cluster_version"], "0.5");
    let marker = std::fs::read_to_string(workdir.join("NOKV")).unwrap();
    assert_eq!(marker, "nokv engine, format 2, requires NoKV 0.5 or later\n");
    assert_index_is_exact(&node);
    for (feed, has_expired) in [("mirror", true), ("new", false)] {
        let events = ask(&node, &["changes", "--name", feed, "--no-follow", "--json"]);
        assert_eq!(events.contains("invalidated"), has_expired, "{feed}: {events}");
    }
    // Only the location of a policy replaces the node's own as the default.
    let (code, _, error) = node.run(&["backup", "list"]);
    assert!(code == 1 && error.contains("file:///mnt/backups/sample is not allowed"), "{error}");
}

#[test]
fn accounts_of_release_0_5_keep_their_roles_and_a_deleted_one_passes_nothing_on() {
    let dir = tempfile::tempdir().unwrap();
    unpack("release-0.5", dir.path());
    let certificates = Certificates::new();
    certificates.cert(&["create-client", "shop"]);
    let certs_dir = certificates.directory();
    let node = start_confined(dir.path(), "killed", &["--certs-dir", &certs_dir]);
    let run_as = |user: &str, words: &[&str]| node.run(&[words, &["--certs-dir", &certs_dir, "--user", user]].concat());
    let does_as = |user: &str, words: &[&str]| {
        let (code, out, error) = run_as(user, words);
        if code == 0 { Ok(out) } else { Err(error) }
    };
    until("the node serves", || does_as("ann", &["get", "apple"]));

    // The role `deleted:bank` keeps the former user, which has a token, out of a new account of that name.
    let gateway = Gateway::with(&node.address, &["--certs-dir", &certs_dir, "--user", "ann"]);
    let created = gateway.ask("PUT", "/accounts/bank", &[], "");
    assert!(created.status == 201 && created.text().contains("tokens from a deleted account"), "{created:?}");
    let users = does_as("ann", &["user", "list"]).unwrap();
    assert!(users.contains("account:shop") && !users.contains("account:bank"), "{users}");

    does_as("ann", &["user", "create", "ann", "--role", "root"]).unwrap();
    until("access control is enabled", || does_as("ann", &["auth", "enable"]));
    until("other keys are denied", || run_as("shop", &["get", "apple"]).2.contains("permission denied"));
    let item = does_as("shop", &["get", "--bucket", "shop/items", "exact"]).unwrap();
    assert_eq!(item.trim_end(), r#"{"price":12.584630094163247}"#);
}

#[test]
fn a_promoted_standby_of_release_0_5_reports_its_unfenced_primary() {
    let dir = tempfile::tempdir().unwrap();
    unpack("release-0.5", dir.path());
    let node = start_confined(dir.path(), "promoted", &[]);
    assert_eq!(ask(&node, &["scan"]), "apple\tred\npear\tgreen");
    let problems = || node.json(&["cluster", "status"])["problems"].to_string();
    let before = problems();
    assert!(before.contains("cluster 6252781549483215093, is not fenced"), "{before}");
    ask(&node, &["replication", "stop"]);
    let after = problems();
    assert!(!after.contains("is not fenced"), "{after}");
}

#[test]
fn a_location_of_release_0_5_restores_the_newest_data_of_its_owner_by_default() {
    let dir = tempfile::tempdir().unwrap();
    unpack("release-0.5", dir.path());
    let node = start_confined(dir.path(), "new", &["--http", ANY_PORT]);
    // The file `policy` selects the end of the log. Without the guest's claims, the history would be ambiguous.
    ask(&node, &["restore"]);
    assert_eq!(ask(&node, &["scan"]), "apple\tlog\npear\tgreen");
    assert_index_is_exact(&node);
    for (value, backup) in [("backup", "471636675319037952"), ("guest", "471636676014505984")] {
        ask(&node, &["restore", "--prefix", "apple", "--as", value, "--backup", backup]);
        assert_eq!(ask(&node, &["get", value]), value);
    }
    ask(&node, &["backup", "verify"]);
}

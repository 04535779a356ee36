//! Expired entries leave the disk whichever protocols are served, under one lease that gateways of release 0.2 share.
//! A cluster without spaces gets no record of it.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::blocking::Client;
use nokv_client::expiry::{EntriesOnly, sweep};
use nokv_client::{ErrorCode, Options, ScanRange};
use nokv_proto::gateway::accounts_client::AccountsClient;
use nokv_proto::gateway::kv_client::KvClient;
use nokv_proto::gateway::{CreateAccountRequest, CreateBucketRequest, PutKeyRequest};
use nokv_proto::nokvpb::{Job, job};
use nokv_spaces::{AccountId, Database, Directory, Kind, Space, Value};
use serde_json::json;
use tempfile::TempDir;

use crate::harness::{Gateway, Node, request, until};

/// The key of the lease, as release 0.2 writes it.
const LEASE: &[u8] = b"\xffNK\0\0\0\0\0\xfe";

fn start(dir: &TempDir, interval: &str) -> (Node, Client) {
    start_with(dir, interval, &[])
}

fn start_with(dir: &TempDir, interval: &str, flags: &[&str]) -> (Node, Client) {
    let node = Node::start(dir.path(), &[&["--status-addr", "off", "--expiry-interval", interval], flags].concat());
    let options = Options { deadline: Duration::from_secs(60), ..Options::default() };
    let client = Client::connect_to_cluster([node.address.clone()], options).unwrap();
    (node, client)
}

/// Stored rows of spaces and buckets, expired or not.
fn rows(client: &Client) -> Vec<(Bytes, Bytes)> {
    client.scan(ScanRange::prefix(b"\xffNK"), usize::MAX).unwrap()
}

/// The stored keys that end in `-entry`.
fn entries(client: &Client) -> Vec<Bytes> {
    rows(client).into_iter().map(|(key, _)| key).filter(|key| key.ends_with(b"-entry")).collect()
}

fn wait_for_entries(client: &Client, count: usize) {
    until("expired entries are deleted", || {
        let left = entries(client).len();
        if left == count { Ok(()) } else { Err(json!(left)) }
    });
}

/// Writes keys with their times to live into a bucket, over the node's own port.
fn put_over_grpc(node: &Node, keys: &[(&'static str, u32)]) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (url, account, bucket) = (format!("http://{}", node.address), "shop".to_owned(), "carts".to_owned());
        let mut accounts = AccountsClient::connect(url.clone()).await.unwrap();
        accounts.create_account(CreateAccountRequest { account: account.clone() }).await.unwrap();
        let create = CreateBucketRequest { account: account.clone(), bucket: bucket.clone(), ..Default::default() };
        accounts.create_bucket(create).await.unwrap();
        let mut kv = KvClient::connect(url).await.unwrap();
        for (key, seconds) in keys {
            let (account, bucket, ttl_seconds) = (account.clone(), bucket.clone(), (*seconds).into());
            let put = PutKeyRequest { key: (*key).into(), ttl_seconds, account, bucket, ..PutKeyRequest::default() };
            kv.put_key(put).await.unwrap();
        }
    });
}

/// The holder of the lease, and its end in milliseconds.
fn lease(client: &Client) -> (u64, u64) {
    let record = client.get(LEASE).unwrap().unwrap();
    let number = |at: usize| u64::from_be_bytes(record[at..at + 8].try_into().unwrap());
    (number(1), number(9))
}

#[test]
fn a_node_without_listeners_deletes_expired_entries_in_every_region() {
    let dir = TempDir::new().unwrap();
    let (node, client) = start(&dir, "1");
    put_over_grpc(&node, &[("a-entry", 1), ("m-entry", 3_600), ("r-entry", 1), ("r-entry", 3_600), ("z-entry", 1)]);
    let middle = entries(&client).into_iter().find(|key| key.ends_with(b"m-entry")).unwrap();
    let middle: String = middle.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(node.run(&["region", "split", "1", &format!("hex:{middle}"), "--timeout", "60"]).0, 0);
    wait_for_entries(&client, 2);
    let left = entries(&client);
    assert!(left[0].ends_with(b"m-entry") && left[1].ends_with(b"r-entry"), "{left:?}");
}

#[test]
fn the_lease_of_another_holder_is_respected_until_it_expires() {
    let dir = TempDir::new().unwrap();
    let (node, client) = start(&dir, "3600");
    client.space("sessions").unwrap().put_with_ttl("a-entry", "1", Duration::from_millis(1)).unwrap();
    let until_ms = client.begin().unwrap().start_ts().physical_ms() + 10_000;
    client.put(LEASE, [&[1][..], &7u64.to_be_bytes(), &until_ms.to_be_bytes()].concat()).unwrap();
    drop((client, node));
    let (_node, client) = start(&dir, "1");
    wait_for_entries(&client, 0);
    let (holder, end_ms) = lease(&client);
    assert!(holder != 7 && end_ms >= until_ms + 60_000, "holder {holder} until {end_ms}, after {until_ms}");
}

#[test]
fn a_full_disk_stops_neither_a_new_runner_nor_its_deletions() {
    let dir = TempDir::new().unwrap();
    let (node, client) = start_with(&dir, "3600", &["--redis", "127.0.0.1:0"]);
    let mut redis = TcpStream::connect(node.serves("redis")).unwrap();
    redis.write_all(b"SET lasting 1\r\n").unwrap();
    redis.read_exact(&mut [0; 5]).unwrap();
    let spaces = rows(&client).into_iter().filter_map(|(key, _)| Space::containing(&key));
    let database = Database::new(spaces.into_iter().find(|space| space.kind == Kind::Database).unwrap().id);
    let mut transaction = client.begin().unwrap();
    // The full disk rejects the summary of these, and the count of the database.
    for number in 0..200_u8 {
        transaction.put(database.entry(&[number]), Value::bytes("1".into(), None).encode()).unwrap();
    }
    transaction.put(database.entry(b"expired"), Value::bytes("1".into(), Some(1)).encode()).unwrap();
    transaction.put([&database.elements(b"gone", 1)[..], b"orphan-entry"].concat(), "1").unwrap();
    transaction.commit().unwrap();
    drop((client, redis));
    node.stop();

    let (node, client) = start_with(&dir, "1", &["--disk-reserve-mib", "4000000000"]);
    assert_eq!(client.put("plain", "1").unwrap_err().code(), ErrorCode::DiskFull);
    let (spaces, sweeper) = ([database.space()], node.client());
    let swept = tokio::runtime::Runtime::new().unwrap().block_on(sweep(&sweeper, &spaces, &EntriesOnly)).unwrap();
    assert!(swept.values().all(Result::is_ok), "{swept:?}");
    // Only the runner deletes orphans.
    wait_for_entries(&client, 0);
    assert_eq!(client.get(database.entry(b"expired")).unwrap(), None);
}

#[test]
fn a_cluster_without_spaces_gets_no_lease() {
    let dir = TempDir::new().unwrap();
    let (node, client) = start(&dir, "3600");
    client.put("plain", "1").unwrap();
    // A Redis listener makes its first attempt at once, and a graceful shutdown waits for that attempt.
    let gateway = Gateway::with(&node.address, &["--redis", "127.0.0.1:0"]);
    assert_eq!(gateway.ask("GET", "/kv/plain", &[], "").status, 200);
    gateway.stop();
    assert_eq!(rows(&client), []);
}

#[test]
fn a_bucket_that_cannot_be_swept_is_logged_and_shown_in_the_job() {
    let dir = TempDir::new().unwrap();
    let (node, client) = start(&dir, "3600");
    put_over_grpc(&node, &[]);
    let (key, _) = rows(&client).into_iter().find(|(key, _)| key.ends_with(b"carts")).unwrap();
    client.put(key, "damaged").unwrap();
    let gateway = Gateway::with(&node.address, &["--redis", "127.0.0.1:0"]);
    gateway.logs("failed to sweep a bucket");
    node.until_job("expiry", |job| job["error"].is_string() && job["owner"].is_string());
    gateway.stop();
    node.until_job("expiry", |job| job["state"] == "done");
}

#[tokio::test]
async fn a_sweep_ends_the_abandoned_job_of_a_finished_index() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &["--expiry-interval", "3600", "--http", "127.0.0.1:0"]);
    let (json, body) = (["Content-Type: application/json"], r#"{"indexes": [{"name": "all", "path": ""}]}"#);
    assert_eq!(request(&node.serves("http"), "PUT", "/accounts/shop/buckets/carts", &json, body).status, 201);
    let client = nokv_client::Client::connect_to_cluster([node.address.clone()], Options::default());
    let account = client.get(Directory::ACCOUNTS.key("shop")).await.unwrap().unwrap();
    let directory = Directory::of(AccountId(Directory::ACCOUNTS.space(&account).unwrap().id.0), Kind::Space);
    let record = client.get(directory.key("carts")).await.unwrap().unwrap();
    let (space, indexes) = directory.space_with_indexes(&record).unwrap();
    let (kind, (start_key, end_key)) = (job::Kind::IndexBuild.into(), indexes[0].entries(space));
    let job = Job { kind, object_id: indexes[0].id, start_key, end_key, owner: "test".to_owned(), ..Job::default() };
    let owner = client.job_owner(job);
    owner.acquire().await.unwrap();
    owner.give_up().await;
    let _gateway = Gateway::with(&node.address, &["--expiry-interval", "1"]);
    node.until_job("index-build", |job| job["state"] != "running");
}

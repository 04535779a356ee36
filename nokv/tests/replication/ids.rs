//! Ids and times when a cluster's history is replaced, while its gateways and clients keep running.
//! A name leads to its own entries or to an error, and no id is given out twice.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use nokv_client::{
    Client, ErrorCode, Options, OracleError, PlacementDirectory, PlacementLink, PlacementOracle, StreamRpc, Timestamp,
    TimestampOracle,
};
use nokv_spaces::{AccountId, Directory};

use super::clusters::{Cluster, does, spawn};
use crate::harness::{Gateway, Node, PATIENCE, finish, request, reserved_address, until_async};

const PORTS: &[&str] = &["--redis", "127.0.0.1:0", "--http", "127.0.0.1:0"];

/// Sends commands that are separated by semicolons. Returns the lines of the replies, without the lengths of strings.
fn redis(address: &str, commands: &str) -> String {
    let (mut socket, mut replies) = (TcpStream::connect(address).unwrap(), String::new());
    socket.write_all(format!("{commands};QUIT;").replace(';', "\r\n").as_bytes()).unwrap();
    socket.read_to_string(&mut replies).unwrap();
    let lines = replies.strip_suffix("+OK\r\n").unwrap().lines();
    lines.filter(|line| !line.starts_with('$') || *line == "$-1").collect::<Vec<_>>().join(" ")
}

/// A program's own oracle, written for release 0.3: it reports no history.
struct OwnOracle(PlacementOracle);

impl TimestampOracle for OwnOracle {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        self.0.timestamps(count)
    }

    fn is_standby(&self) -> bool {
        self.0.is_standby()
    }
}

fn client_with_own_oracle(node: &Node) -> Client {
    let (link, rpc) = (PlacementLink::new([node.address.clone()]), Arc::new(StreamRpc::default()));
    let directory = Arc::new(PlacementDirectory::new(link.clone(), rpc.clone()));
    let oracle = Arc::new(OwnOracle(PlacementOracle::new(link)));
    Client::new(rpc, oracle, directory, Options { deadline: PATIENCE, ..Options::default() })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn redis_commands_that_change_nothing_create_no_database() {
    let cluster = Cluster::start(PORTS);
    let port = cluster.node.serves("redis");
    let reads = "GET a;DBSIZE;WATCH a;MULTI;GET a;EXEC;FLUSHDB;FLUSHALL;\
                 EVAL_RO \"redis.call('SELECT', 2) return redis.call('GET', 'a')\" 0";
    assert_eq!(redis(&port, reads), "$-1 :0 +OK +OK +QUEUED *1 $-1 +OK +OK $-1");
    let idle = "DEL a;SET a 1 XX;EXPIRE a 5;BLPOP a 0.05;WATCH a;MULTI;LPOP a;FLUSHDB;EXEC;\
                EVAL \"redis.call('SELECT', 2) return redis.call('DEL', 'a')\" 0";
    assert_eq!(redis(&port, idle), ":0 $-1 :0 *-1 +OK +OK +QUEUED +QUEUED *2 $-1 +OK :0");
    let mut waiting = Vec::new();
    for count in 1..=2 {
        let address = port.clone();
        waiting.push(std::thread::spawn(move || redis(&address, "SELECT 3;BLPOP jobs 60")));
        until_async("it waits", async || redis(&port, "INFO clients").contains(&format!("blocked_clients:{count}")))
            .await;
    }
    assert_eq!(cluster.client.get(Directory::last_id_key(AccountId::NONE)).await, Ok(None));

    let other = Gateway::with(&cluster.node.address, &["--redis", "127.0.0.1:0"]);
    assert_eq!(redis(&other.redis, "WATCH a;SET a 1;MULTI;SET a 2;EXEC"), "+OK +OK +OK +QUEUED *-1");
    assert_eq!(redis(&port, "GETDEL a"), "1");
    assert_eq!(redis(&other.redis, "SELECT 3;RPUSH jobs x y"), "+OK :2");
    assert_eq!(Vec::from_iter(waiting.into_iter().map(|it| it.join().unwrap())), ["+OK *2 jobs x", "+OK *2 jobs y"]);
    let two_databases = "MULTI;SELECT 4;SET a 1 NX;SELECT 5;DEL a;EXEC";
    assert!(redis(&port, two_databases).ends_with("*4 +OK +OK +OK :0"));
    assert_eq!(redis(&other.redis, "SELECT 4;GET a"), "+OK 1");
}

/// Its timestamps stand still, so the deletion never grows old by them.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_standby_without_a_replicator_refuses_to_create_a_bucket_that_was_just_deleted() {
    let (east, west) = (Cluster::start(PORTS), Cluster::start(PORTS));
    let ask = |site: &Cluster, method| request(&site.node.serves("http"), method, "/accounts/a/buckets/b", &[], "");
    let replicator = spawn(&east.with(&west, "start"));
    replicator.prints("streaming:");
    // The second creation waits, so that the standby can look for the last deletion above its initial copy.
    assert_eq!(["PUT", "DELETE", "PUT", "DELETE"].map(|method| ask(&east, method).status), [201, 204, 201, 204]);
    west.catches_up_with(&east).await;
    replicator.kill();
    let refusal = ask(&west, "PUT").text();
    assert!(refusal.contains("read_only"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn names_are_looked_up_again_on_an_overwritten_cluster() {
    let (east, west) = (Cluster::start(PORTS), Cluster::start(PORTS));
    let put = |site: &Cluster, bucket: &str| {
        for (path, body) in [("", ""), ("/kv/k", bucket)] {
            let path = format!("/accounts/shop/buckets/{bucket}{path}");
            assert!(request(&site.node.serves("http"), "PUT", &path, &[], body).status < 300);
        }
    };
    // The same ids have other names at the two sites.
    let port = west.node.serves("redis");
    redis(&east.node.serves("redis"), "SELECT 1;SET k one;SELECT 0;SET k zero");
    redis(&port, "SET k old;SELECT 1;SET k old");
    east.client.space("salaries").await.unwrap().put("k", "secret").await.unwrap();
    put(&east, "cards");
    put(&east, "carts");
    // These clients allocate no timestamp from now on, so only the store can tell them.
    let (scratch, pinned) = (west.node.client().space("scratch").await.unwrap(), west.node.client().in_one_history());
    put(&west, "carts");
    assert_eq!(pinned.get("k").await, Ok(None));

    let replicator = spawn(&east.with(&west, "start --overwrite"));
    replicator.prints("streaming:");
    west.catches_up_with(&east).await;
    let get = || request(&west.node.serves("http"), "GET", "/accounts/shop/buckets/carts/kv/k", &[], "");
    let found = (
        redis(&port, "GET k;SELECT 1;GET k"),
        Some(get()).filter(|first| first.status != 503).unwrap_or_else(get).text(),
        scratch.get("k").await.map_err(|error| error.code()),
        pinned.get("k").await.map_err(|error| error.code()),
    );
    assert_eq!(
        found,
        ("zero +OK one".into(), "carts".into(), Err(ErrorCode::SpaceDropped), Err(ErrorCode::HistoryEnded))
    );

    // A standby that catches up does not repeat the wait of a deletion, which lets caches expire.
    replicator.kill();
    assert_eq!(request(&east.node.serves("http"), "DELETE", "/accounts/shop/buckets/carts", &[], "").status, 204);
    put(&east, "carts");
    assert_eq!(get().text(), "carts");
    let _replicator = spawn(&east.with(&west, "run"));
    west.catches_up_with(&east).await;
    assert_eq!(get().text(), "carts");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_standby_serves_unused_databases_and_its_promotion_leaves_lost_ids_and_its_time_behind() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(PORTS));
    east.client.space("kept").await.unwrap();
    let replicator = spawn(&east.with(&west, "start"));
    replicator.prints("streaming:");
    west.catches_up_with(&east).await;
    replicator.kill();
    let lost = east.client.space("lost").await.unwrap().layout().space.id;
    let keyspace = |site: &Cluster, name| site.node.json(&["keyspace", "create", name])["id"].as_u64().unwrap();
    let lost_keyspace = keyspace(&east, "lost");
    let (port, kept) = (west.node.serves("redis"), west.client.space("kept").await.unwrap());
    let own = client_with_own_oracle(&west.node).space("kept").await.unwrap();
    let timed = west.client.in_one_history();
    timed.timestamp().await.unwrap();
    let digest = redis(&port, "SCRIPT LOAD \"return 7\"");
    let on_standby = redis(&port, &format!("EVALSHA_RO {digest} 0;MULTI;GET a;EXEC;GET a;SET a 1"));

    does(&west.command("replication promote --accept-loss"));
    let now_ms = west.client.timestamp().await.unwrap().physical_ms();
    let expiry = redis(&port, "SET a 1 PX 600000;PEXPIRETIME a");
    let is_new = [
        expiry.strip_prefix("+OK :").unwrap().parse::<u64>().unwrap() >= now_ms + 600_000,
        west.client.space("new").await.unwrap().layout().space.id.0 > lost.0 + 1,
        keyspace(&west, "new") > lost_keyspace,
    ];
    assert_eq!(is_new, [true; 3], "the time, a space and a keyspace; {on_standby}");
    assert!(on_standby.starts_with(":7 +OK +QUEUED *1 $-1 $-1 -READONLY"), "{on_standby}");
    assert_eq!(timed.put("k", "v").await.unwrap_err().code(), ErrorCode::HistoryEnded);
    kept.put("k", "v").await.unwrap();
    own.put("k", "w").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_gateway_outlives_a_restart_and_notices_an_old_disk() {
    let (folder, address) = (tempfile::tempdir().unwrap(), reserved_address());
    let [data, copy] = ["data", "copy"].map(|name| folder.path().join(name));
    let start = |directory| Node::start(directory, &["--addr", &address, "--redis", "127.0.0.1:0"]);
    let node = start(&data);
    let gateway = Gateway::with(&address, &["--redis", "127.0.0.1:0", "--timeout", "60"]);
    let pinned = node.client().in_one_history();
    pinned.put("k", "v").await.unwrap();
    node.stop();
    assert_eq!(finish(Command::new("cp").arg("-a").args([&data, &copy])).0, 0);

    let node = start(&data);
    pinned.put("k", "w").await.unwrap();
    let region = node.json(&["regions"])[0]["id"].to_string();
    node.does(&["region", "split", &region, "m"]);
    let reader = node.client();
    assert_eq!((reader.get("k").await, reader.get("n").await), (Ok(Some("w".into())), Ok(None)));
    assert_eq!(redis(&gateway.redis, "SET k lost"), "+OK");
    let latest = pinned.timestamp().await.unwrap();
    node.stop();

    let node = start(&copy);
    // Clients refuse timestamps that go back, whatever the history.
    let client = node.client();
    until_async("the clock passes the lost history", async || client.timestamp().await.unwrap() > latest).await;
    assert_eq!(redis(&gateway.redis, "SET k kept"), "+OK");
    assert_eq!(redis(&node.serves("redis"), "SELECT 5;GET k;SELECT 0;GET k"), "+OK $-1 +OK kept");
    assert_eq!(pinned.get("k").await.unwrap_err().code(), ErrorCode::HistoryEnded);
    assert_eq!((reader.get("n").await, reader.get("k").await), (Ok(None), Ok(Some("v".into()))), "the split is undone");
}

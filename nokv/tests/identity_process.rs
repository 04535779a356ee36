//! A node is who its directory says, within one cluster, as real processes show it: machines are emptied, exchanged and
//! copied, and whoever listens at a familiar address is not taken for who was there.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

#[allow(dead_code, reason = "each test program uses another part of it")]
mod process;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use nokv_client::{Client, GrpcRpc, Options, Rpc as _, Transport};
use nokv_proto::kvrpcpb::{Context, GcRequest, GetRequest};
use nokv_proto::nokvpb::{RegionAtRequest, StandbyStepRequest, SubscribeRequest};
use serde_json::Value;
use tempfile::TempDir;

/// Far beyond anything that should happen.
const TIMEOUT: Duration = Duration::from_secs(120);
/// However full this machine's disk is.
const ANY_DISK: [&str; 2] = ["--min-free-percent", "0"];

/// A node as a process, killed when it is dropped.
struct Node {
    child: Child,
    address: String,
    /// What it logs, line by line, until it ends.
    log: Receiver<String>,
}

impl Node {
    /// Starts it and does not wait for anything.
    fn begin(address: &str, workdir: &Path, flags: &[&str]) -> Node {
        let workdir = workdir.to_str().unwrap();
        let serve = ["serve", "--workdir", workdir, "--addr", address, "--status-addr", "off"];
        let mut command = process::nokv(&[&serve[..], flags].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (sender, log) = channel();
        let outputs: [Box<dyn std::io::Read + Send>; 2] =
            [Box::new(child.stdout.take().unwrap()), Box::new(child.stderr.take().unwrap())];
        for output in outputs {
            let sender = sender.clone();
            std::thread::spawn(move || {
                let lines = BufReader::new(output).lines().map_while(Result::ok);
                // Nobody may listen any more.
                lines.for_each(|line| drop(sender.send(line)));
            });
        }
        Node { child, address: address.to_owned(), log }
    }

    /// Starts it and waits until it serves.
    fn start(address: &str, workdir: &Path, flags: &[&str]) -> Node {
        let node = Node::begin(address, workdir, flags);
        node.says("ready:");
        node
    }

    /// Waits for a line of its log.
    fn says(&self, words: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        let mut before = Vec::new();
        loop {
            match self.log.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) if line.contains(words) => return line,
                Ok(line) => before.push(line),
                Err(_) => panic!("it never said {words:?}, but:\n{}", before.join("\n")),
            }
        }
    }

    fn run(&self, words: &[&str]) -> (i32, String, String) {
        process::run(&[&words[..1], &["--addr", &self.address, "--timeout", "3"], &words[1..]].concat())
    }

    fn does(&self, words: &[&str]) -> String {
        let (code, out, err) = self.run(words);
        assert_eq!(code, 0, "{words:?}: {out} {err}");
        out
    }

    fn status(&self) -> Result<Value, Value> {
        let (_, out, said) = process::run(&["cluster", "status", "--addr", &self.address, "--json"]);
        serde_json::from_str(&out).map_err(|_| Value::String(said))
    }

    /// Waits until it ends by itself.
    fn ends(mut self) -> i32 {
        self.child.wait().unwrap().code().unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        crate::process::end(&mut self.child);
    }
}

fn until<T>(what: &str, mut look: impl FnMut() -> Result<T, Value>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match look() {
            Ok(found) => return found,
            Err(seen) if Instant::now() >= deadline => panic!("{what}: {seen}"),
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// Addresses that were free a moment ago: nodes that come back must be where they were.
fn free_addresses<const COUNT: usize>() -> [String; COUNT] {
    let held: Vec<_> = (0..COUNT).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    std::array::from_fn(|at| held[at].local_addr().unwrap().to_string())
}

fn folders<const COUNT: usize>() -> [TempDir; COUNT] {
    std::array::from_fn(|_| TempDir::new().unwrap())
}

/// Waits until data and placement are on three nodes each.
fn until_whole(node: &Node) -> Value {
    until("three replicas and three hosts of placement", || {
        let status = node.status()?;
        let members = status["placement"]["member_store_ids"].as_array().map_or(0, Vec::len);
        let is_whole = members == 3 && status["regions_lacking_replicas"] == 0;
        let is_quiet = status["operators"].as_array().is_some_and(Vec::is_empty);
        if is_whole && is_quiet { Ok(status) } else { Err(status) }
    })
}

/// Empties a node's directory, as a new disk would be.
fn empty(workdir: &Path) {
    std::fs::remove_dir_all(workdir).unwrap();
    std::fs::create_dir(workdir).unwrap();
}

#[test]
fn placement_can_spare_its_first_host_once_three_are_shown() {
    let ([at_one, at_two, at_three], [one, two, three]) = (free_addresses(), folders());
    let join = ["--join", at_one.as_str()];
    let first = Node::start(&at_one, one.path(), &ANY_DISK);
    let second = Node::start(&at_two, two.path(), &join);
    let _third = Node::start(&at_three, three.path(), &join);
    until("three hosts of placement", || {
        let status = first.status()?;
        let members = status["placement"]["member_store_ids"].as_array().map_or(0, Vec::len);
        if members == 3 { Ok(()) } else { Err(status) }
    });
    drop(first);
    until("the others to decide", || second.status());
}

#[test]
fn an_emptied_first_node_gives_no_acknowledged_write_away() {
    let ([at_one, at_two, at_three], [one, two, three]) = (free_addresses(), folders());
    let join = ["--join", at_one.as_str()];
    let first = Node::start(&at_one, one.path(), &ANY_DISK);
    let second = Node::start(&at_two, two.path(), &join);
    let third = Node::start(&at_three, three.path(), &join);
    let cluster = until_whole(&first)["cluster_id"].clone();
    first.does(&["put", "balance", "100"]);
    drop(second);
    until("250 on two of three", || match first.run(&["put", "balance", "250"]) {
        (0, _, _) => Ok(()),
        (_, _, said) => Err(said.into()),
    });
    drop((first, third));
    empty(one.path());

    // The one that missed the last write, and the emptied one, by their old commands.
    let second = Node::start(&at_two, two.path(), &join);
    let first = Node::start(&at_one, one.path(), &ANY_DISK);
    assert!(first.says("fatal:").contains("--join"));
    assert_eq!(first.ends(), 1);
    // Neither data nor placement has a quorum.
    let (code, out, said) = second.run(&["get", "balance"]);
    assert!(code != 0 && out.is_empty(), "{code}: {out} {said}");
    second.status().unwrap_err();
    // It gets the same error again, without anybody there to ask.
    let again = Node::begin(&at_one, one.path(), &ANY_DISK);
    again.says("--initial-cluster");
    assert_eq!(again.ends(), 1);

    let _third = Node::start(&at_three, three.path(), &join);
    let balance = until("an answer", || match second.run(&["get", "balance"]) {
        (0, out, _) => Ok(out),
        (_, _, said) => Err(said.into()),
    });
    assert_eq!(balance, "250\n");
    assert_eq!(until("placement", || second.status())["cluster_id"], cluster);

    // Empty, and with its cluster's address, it takes the place of the store that is gone: in one step.
    empty(one.path());
    let first = Node::start(&at_one, one.path(), &["--join", &at_two]);
    until("the new store to have all that the old one had", || {
        let status = first.status()?;
        let stores = status["stores"].as_array().unwrap();
        let up = stores.iter().filter(|store| store["state"] == "well" && store["peers"] == 1).count();
        if up == 3 { Ok(()) } else { Err(status) }
    });
    assert_eq!(first.does(&["get", "balance"]), "250\n");
}

#[test]
fn an_emptied_store_of_a_topology_file_gives_nothing_away_either() {
    let (addresses, folders): ([String; 3], [TempDir; 3]) = (free_addresses(), folders());
    let store = |at: usize| serde_json::json!({ "store_id": at + 1, "addr": addresses[at] });
    let peer = |at: usize| serde_json::json!({ "store_id": at + 1, "peer_id": 101 + 100 * at });
    let topology = serde_json::json!({
        "stores": [store(0), store(1), store(2)],
        "regions": [{
            "id": 1, "start_key": "-", "end_key": "-", "epoch": { "version": 1, "conf_version": 1 },
            "peers": [peer(0), peer(1), peer(2)], "leader_store_id": 1
        }]
    });
    let elsewhere = TempDir::new().unwrap();
    let file = elsewhere.path().join("topology.json");
    std::fs::write(&file, topology.to_string()).unwrap();
    let file = file.to_str().unwrap();
    let start = |at: usize| {
        let id = (at + 1).to_string();
        Node::start(&addresses[at], folders[at].path(), &["--config", file, "--store-id", &id])
    };
    let run = |words: &[&str]| {
        let flags = ["--config", file, "--raw", "--timeout", "3"];
        process::run(&[&words[..1], &flags, &words[1..]].concat())
    };
    let put = |value: &str| {
        until("a quorum", || match run(&["put", "balance", value]) {
            (0, _, _) => Ok(()),
            (_, _, said) => Err(said.into()),
        });
    };
    let (first, second, third) = (start(0), start(1), start(2));
    put("100");
    drop(second);
    put("250");
    drop((first, third));
    empty(folders[0].path());

    // Nobody is there yet who knows that it was here before.
    let first = start(0);
    let second = start(1);
    assert!(first.says("fatal:").contains("previously ran with another data directory"));
    assert_eq!(first.ends(), 1);
    let (code, out, said) = run(&["get", "balance"]);
    assert!(code != 0 && out.is_empty(), "{code}: {out} {said}");
    let third = start(2);
    let balance = until("an answer", || match run(&["get", "balance"]) {
        (0, out, _) => Ok(out),
        (_, _, said) => Err(said.into()),
    });
    assert_eq!(balance, "250\n");
    drop((second, third));
}

#[test]
fn nodes_are_started_together_and_find_each_other_wherever_they_are() {
    let (old, new, folders): ([String; 3], [String; 3], [TempDir; 3]) = (free_addresses(), free_addresses(), folders());
    // Those that join come first.
    let join = ["--join", old[0].as_str()];
    let others = [1, 2].map(|at| Node::begin(&old[at], folders[at].path(), &join));
    assert!(others[0].says("waiting to join the cluster").contains(&old[0]));
    let first = Node::start(&old[0], folders[0].path(), &ANY_DISK);
    others.iter().for_each(|node| drop(node.says("ready:")));
    let whole = until_whole(&first);
    first.does(&["put", "apple", "1"]);
    drop((first, others));

    // All of them have moved; one new address is enough.
    let moved = |addresses: &[&String; 3], value: &str| {
        let join = ["--join", addresses[0].as_str()];
        let flags: [&[&str]; 3] = [&[], &join, &join];
        let nodes: Vec<Node> = (0..3).map(|at| Node::start(addresses[at], folders[at].path(), flags[at])).collect();
        until("all of them to be up, and known where they are", || {
            let status = nodes[2].status()?;
            let stores = status["stores"].as_array().unwrap();
            let at_home =
                stores.iter().filter(|it| it["state"] == "well" && addresses.iter().any(|at| it["address"] == **at));
            if at_home.count() == 3 { Ok(()) } else { Err(status) }
        });
        let known = until("the value", || match nodes[1].run(&["get", "apple"]) {
            (0, out, _) => Ok(out),
            (_, _, said) => Err(said.into()),
        });
        assert_eq!(known, format!("{value}\n"));
        nodes
    };
    let nodes = moved(&[&new[0], &new[1], &new[2]], "1");
    nodes[2].does(&["put", "apple", "2"]);
    assert_eq!(nodes[0].status().unwrap()["cluster_id"], whole["cluster_id"]);
    drop(nodes);
    // Two have exchanged their addresses, and nobody says so.
    drop(moved(&[&new[0], &new[2], &new[1]], "2"));
}

#[test]
fn strangers_and_copies_at_familiar_addresses_disturb_nobody() {
    let ([at_one, at_two, at_three, at_four], folders) = (free_addresses(), folders::<5>());
    let join = ["--join", at_one.as_str()];
    let first = Node::start(&at_one, folders[0].path(), &ANY_DISK);
    let second = Node::start(&at_two, folders[1].path(), &join);
    let third = Node::start(&at_three, folders[2].path(), &join);
    let ours = until_whole(&first)["cluster_id"].clone();
    first.does(&["put", "apple", "ours"]);

    // A cluster of somebody else's, in use, comes to where the third node was.
    let stranger = Node::start(&at_four, folders[3].path(), &[]);
    stranger.does(&["put", "apple", "theirs"]);
    let theirs = stranger.status().unwrap()["cluster_id"].clone();
    assert_ne!(ours, theirs);
    drop((stranger, third));
    let stranger = Node::start(&at_three, folders[3].path(), &[]);
    assert!(stranger.says("rejected the raft connection of a node").contains("cluster"));
    // The third node moves, and starts by its old flags.
    let third = Node::start(&at_four, folders[2].path(), &join);
    until("the third node to be known at its new address", || {
        let status = second.status()?;
        let moved = status["stores"].as_array().unwrap().iter().any(|it| it["address"] == *at_four);
        if moved { Ok(()) } else { Err(status) }
    });
    assert_eq!(third.does(&["get", "apple"]), "ours\n");
    assert_eq!(stranger.does(&["get", "apple"]), "theirs\n");
    assert_eq!(stranger.status().unwrap()["cluster_id"], theirs);
    drop(stranger);

    // The third node's directory is copied while it is down, and started beside it.
    drop(third);
    let copied = std::process::Command::new("cp").arg("-r").arg(folders[2].path()).arg(folders[4].path()).status();
    assert!(copied.unwrap().success());
    let copy = std::fs::read_dir(folders[4].path()).unwrap().next().unwrap().unwrap().path();
    let third = Node::start(&at_four, folders[2].path(), &join);
    let copy = Node::begin(&at_three, &copy, &join);
    assert!(copy.says("the same directory identity").contains(&at_four));
    assert_eq!(copy.ends(), 1);
    assert_eq!(third.does(&["get", "apple"]), "ours\n");
}

#[test]
fn a_store_that_has_left_says_so_and_takes_no_part() {
    let ([at_one, at_two], folders) = (free_addresses(), folders::<2>());
    let one_replica = [&ANY_DISK[..], &["--replicas", "1", "--region-min-mib", "0"]].concat();
    let first = Node::start(&at_one, folders[0].path(), &one_replica);
    let second = Node::start(&at_two, folders[1].path(), &["--join", &at_one, "--store-id", "2"]);
    let (code, out, said) = process::run(&["store", "remove", "2", "--wait", "--addr", &at_one]);
    assert_eq!(code, 0, "{out} {said}");
    assert!(second.says("placement rejected this store").contains("permanently removed"));
    second.says("no longer a member of the cluster");
    drop(first);
}

/// Both clusters have a store 1 that leads a region 1, so only the cluster id tells them apart.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_refused_by_another_cluster_at_its_address_and_finds_its_own() {
    let ([address, moved], [ours, theirs]) = (free_addresses(), folders());
    Node::start(&address, theirs.path(), &ANY_DISK).does(&["put", "--raw", "apple", "theirs"]);
    let node = Node::start(&address, ours.path(), &ANY_DISK);
    let clients = [Transport::Unary, Transport::Stream].map(|transport| {
        let options = Options { transport, deadline: TIMEOUT, ..Options::default() };
        Client::connect_to_cluster([address.clone(), moved.clone()], options)
    });
    for client in &clients {
        client.raw_put("apple", "ours").await.unwrap();
    }
    let cluster_id = node.status().unwrap()["cluster_id"].as_u64().unwrap();
    drop(node);

    let stranger = Node::start(&address, theirs.path(), &ANY_DISK);
    assert_eq!(stranger.does(&["get", "--raw", "apple"]), "theirs\n");
    for client in clients.iter().map(|client| client.with_deadline(Duration::from_secs(2))) {
        let (read, written) = tokio::join!(client.raw_get("apple"), client.raw_put("apple", "misplaced"));
        assert!(read.is_err() && written.is_err(), "{read:?}, {written:?}");
    }
    assert_eq!(stranger.does(&["get", "--raw", "apple"]), "theirs\n");
    assert_every_service_refuses(&address, cluster_id).await;

    let _node = Node::start(&moved, ours.path(), &ANY_DISK);
    for client in &clients {
        assert_eq!(client.raw_get("apple").await.unwrap().unwrap(), "ours");
    }
}

async fn assert_every_service_refuses(address: &str, cluster_id: u64) {
    let (rpc, context) = (GrpcRpc::default(), || Some(Context { cluster_id, ..Default::default() }));
    let get = rpc.kv_get(address, GetRequest { context: context(), ..Default::default() });
    let gc = rpc.kv_gc(address, GcRequest { context: context(), ..Default::default() });
    let step = rpc.standby_step(address, StandbyStepRequest { context: context(), ..Default::default() });
    let mut feed = rpc.subscribe(address, 1, SubscribeRequest { context: context(), ..Default::default() });
    for error in [
        get.await.unwrap().region_error,
        gc.await.unwrap().region_error,
        step.await.unwrap().region_error,
        feed.next().await.unwrap().unwrap().region_error,
    ] {
        assert!(error.as_ref().is_some_and(|error| error.store_not_match.is_some()), "{error:?}");
    }
    let refused = rpc.region_in_cluster(address, cluster_id, RegionAtRequest::default()).await.unwrap_err();
    assert!(refused.to_string().contains("cluster id mismatch"), "{refused}");
}

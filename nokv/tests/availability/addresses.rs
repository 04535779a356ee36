//! Addresses that lead to the wrong node, or to another cluster. A proxy stands for a name: a new target affects only
//! new connections, as a new DNS record does.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::failpoints::KEEP_WRONG_CONNECTION;
use nokv_client::{Client, ErrorCode, Options, Topology, Transport};
use nokv_engine::failpoint;
use nokv_proto::nokvpb::RegionsRequest;
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{RequestHeader, TsoRequest};
use nokv_transport::Recipient;
use nokv_transport::unary::{ConnectionTimes, UnaryChannel};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tonic::transport::Endpoint;

use super::proxy::Proxy;
use crate::harness::{Gateway, Node, PATIENCE, Process, Tso, nokv, reserved_address, run, until, until_async};

/// The deadline of an operation that is expected to fail.
const SHORT: Duration = Duration::from_millis(700);

/// A node, and the name that it advertises.
struct Named {
    node: Node,
    name: Proxy,
    _folder: TempDir,
}

impl Named {
    fn start(flags: &[&str]) -> Self {
        let (name, folder, address) = (Proxy::new(), TempDir::new().unwrap(), reserved_address());
        name.forward_to(&address);
        let flags = [&["--addr", &address, "--advertise-addr", &name.address], flags].concat();
        Self { node: Node::start(folder.path(), &flags), name, _folder: folder }
    }

    /// A cluster of one node, whose key `owner` has a value.
    fn owned_by(owner: &str) -> Self {
        let named = Self::start(&["--replicas", "1"]);
        named.node.does(&["put", "owner", owner, "--timeout", "60"]);
        named
    }

    /// Store 2 of this node's cluster, which gets no replica.
    fn second(&self) -> Self {
        Self::start(&["--join", &self.name.address, "--store-id", "2"])
    }

    /// Breaks the connections, as a restart does, and points the name at another node.
    fn lose_name_to(&self, other: &Self) {
        self.name.set_cut(true);
        self.name.forward_to(&other.node.address);
        self.name.set_cut(false);
    }

    fn regain_name(&self) {
        self.name.forward_to(&self.node.address);
    }
}

/// Writes a topology whose only region is on the first store, and returns its path.
fn topology_file(folder: &TempDir, addresses: &[&str]) -> String {
    let stores = addresses.iter().zip(1_u64..).map(|(at, id)| serde_json::json!({ "store_id": id, "addr": at }));
    let topology = serde_json::json!({
        "stores": Vec::from_iter(stores),
        "regions": [{
            "id": 1, "start_key": "-", "end_key": "-", "epoch": { "version": 1, "conf_version": 1 },
            "peers": [{ "store_id": 1, "peer_id": 1 }],
        }],
    });
    let file = folder.path().join("topology.json");
    std::fs::write(&file, topology.to_string()).unwrap();
    file.to_str().unwrap().to_owned()
}

/// Runs a command that must fail, until it has had the time to find the `reason`.
fn is_refused(line: &str, reason: &str) {
    until(line, || {
        let (code, out, said) = run(&Vec::from_iter(line.split(' ').chain(["--timeout", "1"])));
        assert_ne!(code, 2, "{line}: {said}");
        if code == 1 && said.contains(reason) { Ok(()) } else { Err(out + &said) }
    });
}

/// A client's own raw key, and the values that it may have.
struct Register {
    client: Client,
    key: String,
    possible: BTreeSet<u64>,
}

impl Register {
    /// Reads and writes. Either may fail, but neither may contradict the model. Returns whether both succeeded.
    async fn step(&mut self, value: u64, deadline: Duration) -> bool {
        let client = self.client.with_deadline(deadline);
        let (read, owner) = tokio::join!(client.raw_get(&self.key), client.get("owner"));
        assert!(owner.iter().all(|it| it.as_deref() == Some(b"ours")), "{owner:?}");
        if let Ok(found) = &read {
            let found = found.as_ref().map_or(0, |it| str::from_utf8(it).unwrap().parse().unwrap());
            assert!(self.possible.contains(&found), "{}: {found} is not in {:?}", self.key, self.possible);
        }
        let written = client.raw_put(&self.key, value.to_string()).await;
        match &written {
            Ok(()) => self.possible = BTreeSet::from([value]),
            Err(error) if error.code() == ErrorCode::Undetermined => drop(self.possible.insert(value)),
            Err(error) => assert_eq!(error.code(), ErrorCode::Unavailable, "{error}"),
        }
        read.is_ok() && owner.is_ok() && written.is_ok()
    }
}

#[tokio::test]
async fn clients_follow_exchanged_names_and_never_use_another_cluster() {
    let (first, stranger) = (Named::owned_by("ours"), Named::owned_by("theirs"));
    let (second, mut random) = (first.second(), StdRng::seed_from_u64(1));
    let mut registers = [Transport::Unary, Transport::Stream].map(|transport| Register {
        client: Client::connect_to_cluster([first.name.address.clone()], Options { transport, ..Options::default() }),
        key: format!("{transport:?}"),
        possible: BTreeSet::from([0]),
    });
    let mut step = async |value, deadline| join_all(registers.iter_mut().map(|it| it.step(value, deadline))).await;
    assert_eq!(step(1, PATIENCE).await, [true; 2]);
    let mut mistakes = [(&second, &first), (&stranger, &first), (&second, &stranger), (&stranger, &stranger)];
    mistakes.shuffle(&mut random);
    for (at_first, at_second) in mistakes {
        first.lose_name_to(at_first);
        second.lose_name_to(at_second);
        step(random.random(), SHORT).await;
        first.regain_name();
        second.regain_name();
        assert_eq!(step(random.random(), PATIENCE).await, [true; 2]);
    }
    for key in ["Unary", "Stream"] {
        assert_eq!(stranger.node.client().raw_get(key).await.unwrap(), None);
    }

    failpoint::set(Some(KEEP_WRONG_CONNECTION));
    first.lose_name_to(&second);
    second.lose_name_to(&first);
    step(2, 3 * SHORT).await;
    first.regain_name();
    second.regain_name();
    assert_ne!(step(3, 3 * SHORT).await, [true; 2], "the planted bug goes unnoticed");
}

#[test]
fn a_gateway_is_ready_only_while_its_own_cluster_answers() {
    let (first, stranger) = (Named::owned_by("ours"), Named::owned_by("theirs"));
    let second = first.second();
    first.name.forget_target();
    let gateway = Gateway::with(&first.name.address, &["--timeout", "1"]);
    let probe = |path| gateway.ask("GET", path, &["Authorization: nonsense"], "");
    assert_eq!((probe("/livez").status, probe("/readyz").status), (200, 503));
    assert_eq!(probe("/readyz").text(), "not ready\n");
    assert!(gateway.logs("the gateway is not ready").contains(&first.name.address));
    for wrong in [None, Some(&second), Some(&stranger)] {
        if let Some(wrong) = wrong {
            first.lose_name_to(wrong);
            until("it is not ready", || probe("/readyz").status == 503);
            assert_eq!((probe("/livez").status, gateway.ask("GET", "/kv/owner", &[], "").status), (200, 503));
        }
        first.regain_name();
        until("it is ready", || probe("/readyz").status == 200);
        until("it reads", || gateway.ask("GET", "/kv/owner", &[], "").text() == "ours");
    }
}

#[test]
fn a_gateway_with_a_topology_file_and_a_timestamp_server_stay_with_their_cluster() {
    let (ours, stranger, folder) = (Named::owned_by("ours"), Named::owned_by("theirs"), TempDir::new().unwrap());
    let (file, url) = (topology_file(&folder, &[&ours.name.address]), format!("http://{}", ours.node.address));
    let mut command = nokv(&["gateway", "--http", &reserved_address(), "--tso", &url, "--timeout", "1", "--config"]);
    let (gateway, tso) = (Gateway::spawn(command.arg(file)), Tso::serving(&["--addr", &ours.name.address]));
    let has_timestamp = || tso.try_get("GET", "/tso").is_some_and(|(status, _)| status == 200);
    let serves = || has_timestamp() && gateway.ask("GET", "/kv/owner", &[], "").text() == "ours";
    until("both serve", serves);
    ours.lose_name_to(&stranger);
    assert!(!has_timestamp());
    assert_eq!(gateway.ask("GET", "/kv/owner", &[], "").status, 503);
    ours.regain_name();
    until("both serve again", serves);
}

#[tokio::test]
async fn clients_of_a_topology_stay_with_the_cluster_of_most_stores() {
    let (ours, stranger, folder) = (Named::owned_by("ours"), Named::owned_by("theirs"), TempDir::new().unwrap());
    let (second, third) = (ours.second(), Proxy::new());
    let stores = [(1_u64, &ours.name), (2, &second.name), (3, &third)].map(|(id, name)| (id, name.address.clone()));
    let url = format!("http://{}", ours.node.address);
    let connect = || Client::connect(Topology::new(stores.clone(), []).unwrap(), &url, Options::default()).unwrap();
    let mut clients =
        vec![connect(), Client::connect_to([ours.name.address.clone()], &url, Options::default()).unwrap()];
    for client in &clients {
        assert_eq!(client.with_deadline(PATIENCE).get("owner").await.unwrap().unwrap(), "ours", "a store is down");
    }
    third.forward_to(&second.node.address);
    ours.lose_name_to(&stranger);
    clients.push(connect());
    for client in &clients {
        client.with_deadline(SHORT).get("owner").await.unwrap_err();
    }
    let file = topology_file(&folder, &[&ours.name.address, &second.name.address, &third.address]);
    let get = || run(&["get", "owner", "--config", &file, "--tso", &url, "--timeout", "2"]).1;
    assert_eq!(get(), "");
    ours.regain_name();
    until("the command reads", || get() == "ours\n");
    for client in &clients {
        assert_eq!(client.with_deadline(PATIENCE).get("owner").await.unwrap().unwrap(), "ours");
    }
}

#[test]
fn a_lone_store_must_know_the_others_unless_its_port_is_forwarded() {
    let (lone, folder, down) = (Named::owned_by("theirs"), TempDir::new().unwrap(), [Proxy::new(), Proxy::new()]);
    let addresses = [&lone.name, &down[0], &down[1]].map(|it| it.address.as_str());
    for stores in [2, 3] {
        let file = topology_file(&folder, &addresses[..stores]);
        for command in ["put a 1 --raw", "regions", "snapshot list"] {
            is_refused(&format!("{command} --config {file}"), "may belong to another cluster");
        }
    }
    assert_eq!(lone.node.run(&["get", "a", "--raw"]).1, "");
    // It does not advertise this address.
    let file = topology_file(&folder, &[&lone.node.address, addresses[1], addresses[2]]);
    let (code, _, said) = run(&["put", "a", "1", "--raw", "--config", &file, "--timeout", "60"]);
    assert_eq!(code, 0, "{said}");
}

#[test]
fn a_command_that_began_while_all_stores_were_down_does_not_change_a_stranger() {
    let (stranger, folder, down) = (Named::owned_by("theirs"), TempDir::new().unwrap(), [Proxy::new(), Proxy::new()]);
    let file = topology_file(&folder, &[&stranger.name, &down[0], &down[1]].map(|it| it.address.as_str()));
    // The name leads to a listener that closes each connection, until the command has given up on all stores twice.
    let closing = TcpListener::bind("127.0.0.1:0").unwrap();
    stranger.name.forward_to(&closing.local_addr().unwrap().to_string());
    std::thread::scope(|scope| {
        let split = scope.spawn(|| run(&["region", "split", "1", "m", "--config", &file, "--timeout", "60"]));
        closing.incoming().take(3).for_each(drop);
        stranger.regain_name();
        drop(closing);
        let (code, _, said) = split.join().unwrap();
        assert!(code == 1 && said.contains("may belong to another cluster"), "{code}: {said}");
    });
}

#[tokio::test]
async fn clients_use_only_the_cluster_that_they_name() {
    let (stranger, address, folder) = (Named::owned_by("theirs"), reserved_address(), TempDir::new().unwrap());
    let (stores, name) = (format!("1={address}"), Proxy::new());
    let flags = ["--addr", &address, "--store-id", "1", "--initial-cluster", &stores, "--cluster-name", "shop"];
    let ours = Node::start(&folder.path().join("store"), &flags);
    ours.does(&["put", "a", "ours", "--raw", "--timeout", "60"]);
    name.forward_to(&stranger.node.address);
    let file = topology_file(&folder, &[&name.address]);
    let ways = [("--config", file.as_str()), ("--addr", name.address.as_str())];
    for (flag, value) in ways {
        for command in ["put a 1 --raw", "regions", "doctor"] {
            is_refused(&format!("{command} {flag} {value} --cluster-name shop"), "the node's --cluster-name is");
        }
    }
    let topology = Topology::new([(1, name.address.clone())], []).unwrap().with_cluster_name("shop");
    let client = Client::connect(topology, &format!("http://{address}"), Options::default()).unwrap();
    client.with_deadline(SHORT).raw_put("a", "1").await.unwrap_err();
    assert_eq!(stranger.node.client().raw_get("a").await.unwrap(), None);
    name.forward_to(&address);
    assert_eq!(client.with_deadline(PATIENCE).raw_get("a").await.unwrap().unwrap(), "ours");
    for (flag, value) in ways {
        assert_eq!(run(&["get", "a", "--raw", flag, value, "--cluster-name", "shop", "--timeout", "60"]).1, "ours\n");
    }
}

#[test]
fn addresses_of_two_clusters_are_refused() {
    let (ours, theirs, name) = (Named::owned_by("ours"), Named::owned_by("theirs"), Proxy::new());
    name.forward_to(&theirs.node.address);
    // It accepts connections, and never answers.
    let silent = TcpListener::bind(reserved_address()).unwrap();
    let all = format!("{},{},{}", ours.name.address, name.address, silent.local_addr().unwrap());
    for command in ["get owner", "put --raw a 1", "cluster status", "regions", "doctor", "snapshot list"] {
        // On a busy machine, one cluster may answer too late to count.
        until(command, || {
            let (code, out, said) = run(&Vec::from_iter(command.split(' ').chain(["--addr", &all, "--json"])));
            let said = out + &said;
            let is_clear = ["cluster_mismatch", &ours.name.address, &name.address].iter().all(|it| said.contains(it));
            if code == 1 && is_clear { Ok(()) } else { Err(said) }
        });
    }
    let gateway = until("a gateway waits", || {
        let gateway = Gateway::start(&all);
        if gateway.ask("GET", "/readyz", &[], "").status == 503 { Ok(gateway) } else { Err("ready") }
    });
    gateway.logs("different clusters");
    name.forward_to(&ours.node.address);
    until("it reads", || gateway.ask("GET", "/kv/owner", &[], "").text() == "ours");
    assert_eq!(run(&["get", "owner", "--addr", &all]).1, "ours\n");
}

#[test]
fn a_gateway_waits_for_the_cluster_that_it_names() {
    let (stranger, address, folder) = (Named::owned_by("theirs"), reserved_address(), TempDir::new().unwrap());
    let flags = ["--addr", &address, "--join", &address, "--cluster-name", "shop"];
    let _node = Process::spawn(&mut Node::command(folder.path(), &flags));
    let gateway = Gateway::with(&format!("{address},{}", stranger.name.address), &["--cluster-name", "shop"]);
    assert_eq!(["/livez", "/readyz"].map(|path| gateway.ask("GET", path, &[], "").status), [200, 503]);
    let (code, _, said) = run(&["cluster", "init", "--addr", &address, "--cluster-name", "shop", "--timeout", "60"]);
    assert_eq!(code, 0, "{said}");
    until("it is ready", || gateway.ask("GET", "/readyz", &[], "").status == 200);
    assert_eq!(gateway.ask("GET", "/kv/owner", &[], "").status, 404);
}

#[test]
fn commands_and_placement_do_not_take_a_store_of_another_cluster_for_theirs() {
    let (ours, theirs) = (Named::owned_by("ours"), Named::owned_by("theirs"));
    let (second, stranger) = (ours.second(), theirs.second());
    ours.node.does(&["store", "settings", "2"]);
    second.lose_name_to(&stranger);
    for command in [&["store", "settings", "2"][..], &["stats"], &["doctor"]] {
        let (code, out, said) = ours.node.run(command);
        assert!(code != 0 && format!("{out}{said}").contains("another cluster"), "{command:?}: {out} {said}");
    }
    let is_unreachable = || ours.node.json(&["cluster", "status"])["problems"].to_string().contains("unreachable");
    until("placement notices", is_unreachable);
    second.regain_name();
    until("placement reaches it again", || !is_unreachable());
}

#[tokio::test]
async fn a_channel_between_nodes_checks_each_new_connection() {
    let first = Named::owned_by("ours");
    let (second, recipient) = (first.second(), Recipient { cluster_id: 0, store_id: 1 });
    let times = ConnectionTimes { connect_timeout: PATIENCE, ..ConnectionTimes::default() };
    let mut client = AdminClient::new(UnaryChannel::to(recipient, &first.name.address, times, None).unwrap());
    let mut ask = async || client.regions(RegionsRequest::default()).await.map(|it| it.get_ref().store_id);
    assert_eq!(ask().await.unwrap(), 1);
    first.lose_name_to(&second);
    // The first call may be the one that finds the old connection broken.
    ask().await.unwrap_err();
    assert!(Recipient::is_refusal(&ask().await.unwrap_err()));
    first.regain_name();
    assert_eq!(ask().await.unwrap(), 1);
}

#[tokio::test]
async fn a_client_that_never_dials_again_by_itself_is_made_to() {
    let (address, folder) = (reserved_address(), TempDir::new().unwrap());
    let advertised = format!("localhost:{}", address.rsplit_once(':').unwrap().1);
    let first = Node::start(folder.path(), &["--addr", &address, "--advertise-addr", &advertised]);
    let cluster_id = first.json(&["cluster", "status", "--timeout", "60"])["cluster_id"].as_u64().unwrap();
    for wrong in [Named::start(&["--join", &address]), Named::owned_by("theirs")] {
        let name = Proxy::new();
        name.forward_to(&wrong.node.address);
        let endpoint = Endpoint::from_shared(format!("http://{}", name.address)).unwrap();
        let mut client = PdClient::new(endpoint.origin(format!("http://{advertised}").parse().unwrap()).connect_lazy());
        let mut timestamp = async || {
            let header = Some(RequestHeader { cluster_id, ..RequestHeader::default() });
            let requests = futures_util::stream::iter([TsoRequest { header, count: 1, ..TsoRequest::default() }]);
            client.tso(requests).await?.into_inner().message().await
        };
        timestamp().await.unwrap_err();
        name.forward_to(&address);
        until_async("it reaches the leader", timestamp).await.unwrap();
    }
}

#[test]
fn an_error_behind_a_forwarded_port_names_the_advertised_address() {
    let Named { node, name, _folder } = Named::owned_by("ours");
    let advertised = name.address.clone();
    drop(name);
    for command in ["get owner", "get --raw owner", "cluster status", "backup list"] {
        let (code, _, said) = node.run(&Vec::from_iter(command.split(' ').chain(["--timeout", "2"])));
        assert!(code == 1 && said.contains(&advertised) && said.contains("forwarded port"), "{command}: {said}");
    }
}

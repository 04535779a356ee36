//! A node is who its directory says, within one cluster, as real processes show it: machines are emptied, exchanged and
//! copied, and whoever listens at a familiar address is not taken for who was there.

use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt as _;
use nokv_client::{Client, GrpcRpc, Options, Rpc as _, Transport};
use nokv_proto::kvrpcpb::{Context, GcRequest, GetRequest};
use nokv_proto::nokvpb::{RegionAtRequest, StandbyStepRequest, SubscribeRequest};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, PATIENCE, Process, reserved_addresses, run, until};

/// Starts a node and does not wait for anything.
fn begin(address: &str, workdir: &Path, flags: &[&str]) -> Process {
    Process::spawn(Node::command(workdir, flags).args(["--addr", address, "--status-addr", "off"]))
}

fn start(address: &str, workdir: &Path, flags: &[&str]) -> Node {
    Node::ready(begin(address, workdir, flags))
}

fn status_of(node: &Node) -> Result<Value, Value> {
    Ok(node.try_json(&["cluster", "status"])?)
}

fn folders<const COUNT: usize>() -> [TempDir; COUNT] {
    std::array::from_fn(|_| TempDir::new().unwrap())
}

/// Waits until data and placement are on three nodes each.
fn until_whole(node: &Node) -> Value {
    until("three replicas and three hosts of placement", || {
        let status = status_of(node)?;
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
    let ([at_one, at_two, at_three], [one, two, three]) = (reserved_addresses(), folders());
    let join = ["--join", at_one.as_str()];
    let first = start(&at_one, one.path(), &[]);
    let second = start(&at_two, two.path(), &join);
    let _third = start(&at_three, three.path(), &join);
    until("three hosts of placement", || {
        let status = status_of(&first)?;
        let members = status["placement"]["member_store_ids"].as_array().map_or(0, Vec::len);
        if members == 3 { Ok(()) } else { Err(status) }
    });
    drop(first);
    until("the others to decide", || status_of(&second));
}

#[test]
fn an_emptied_first_node_gives_no_acknowledged_write_away() {
    let ([at_one, at_two, at_three], [one, two, three]) = (reserved_addresses(), folders());
    let join = ["--join", at_one.as_str()];
    let first = start(&at_one, one.path(), &[]);
    let second = start(&at_two, two.path(), &join);
    let third = start(&at_three, three.path(), &join);
    let cluster = until_whole(&first)["cluster_id"].clone();
    first.does(&["put", "balance", "100"]);
    drop(second);
    until("250 on two of three", || match first.run(&["put", "balance", "250", "--timeout", "3"]) {
        (0, _, _) => Ok(()),
        (_, _, said) => Err(said),
    });
    drop((first, third));
    empty(one.path());

    // The one that missed the last write, and the emptied one, by their old commands.
    let second = start(&at_two, two.path(), &join);
    // It ends as soon as the second reaches it, which may be before its ready line.
    let first = begin(&at_one, one.path(), &[]);
    assert!(first.logs("fatal:").contains("--join"));
    assert_eq!(first.wait().0, Some(1));
    // Neither data nor placement has a quorum.
    let (code, out, said) = second.run(&["get", "balance", "--timeout", "3"]);
    assert!(code != 0 && out.is_empty(), "{code}: {out} {said}");
    status_of(&second).unwrap_err();
    // It gets the same error again, without anybody there to ask.
    let again = begin(&at_one, one.path(), &[]);
    again.logs("--initial-cluster");
    assert_eq!(again.wait().0, Some(1));

    let _third = start(&at_three, three.path(), &join);
    let balance = until("an answer", || match second.run(&["get", "balance", "--timeout", "3"]) {
        (0, out, _) => Ok(out),
        (_, _, said) => Err(said),
    });
    assert_eq!(balance, "250\n");
    assert_eq!(until("placement", || status_of(&second))["cluster_id"], cluster);

    // Empty, and with its cluster's address, it takes the place of the store that is gone: in one step.
    empty(one.path());
    let first = start(&at_one, one.path(), &["--join", &at_two]);
    until("the new store to have all that the old one had", || {
        let status = status_of(&first)?;
        let stores = status["stores"].as_array().unwrap();
        let up = stores.iter().filter(|store| store["state"] == "well" && store["peers"] == 1).count();
        if up == 3 { Ok(()) } else { Err(status) }
    });
    assert_eq!(first.does(&["get", "balance"]), "250\n");
}

#[test]
fn an_emptied_store_of_a_topology_file_gives_nothing_away_either() {
    let (addresses, folders): ([String; 3], [TempDir; 3]) = (reserved_addresses(), folders());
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
        start(&addresses[at], folders[at].path(), &["--config", file, "--store-id", &id])
    };
    let run = |words: &[&str]| {
        let flags = ["--config", file, "--raw", "--timeout", "3"];
        run(&[&words[..1], &flags, &words[1..]].concat())
    };
    let put = |value: &str| {
        until("a quorum", || match run(&["put", "balance", value]) {
            (0, _, _) => Ok(()),
            (_, _, said) => Err(said),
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
    assert!(first.logs("fatal:").contains("previously ran with another data directory"));
    assert_eq!(first.wait().0, Some(1));
    let (code, out, said) = run(&["get", "balance"]);
    assert!(code != 0 && out.is_empty(), "{code}: {out} {said}");
    let third = start(2);
    let balance = until("an answer", || match run(&["get", "balance"]) {
        (0, out, _) => Ok(out),
        (_, _, said) => Err(said),
    });
    assert_eq!(balance, "250\n");
    drop((second, third));
}

#[test]
fn nodes_are_started_together_and_find_each_other_wherever_they_are() {
    let (old, new, folders): ([String; 3], [String; 3], [TempDir; 3]) =
        (reserved_addresses(), reserved_addresses(), folders());
    // Those that join come first.
    let join = ["--join", old[0].as_str()];
    let others = [1, 2].map(|at| begin(&old[at], folders[at].path(), &join));
    assert!(others[0].logs("waiting to join the cluster").contains(&old[0]));
    let first = start(&old[0], folders[0].path(), &[]);
    let others = others.map(Node::ready);
    let whole = until_whole(&first);
    first.does(&["put", "apple", "1"]);
    drop((first, others));

    // All of them have moved; one new address is enough.
    let moved = |addresses: &[&String; 3], value: &str| {
        let join = ["--join", addresses[0].as_str()];
        let flags: [&[&str]; 3] = [&[], &join, &join];
        let nodes: Vec<Node> = (0..3).map(|at| start(addresses[at], folders[at].path(), flags[at])).collect();
        until("all of them to be up, and known where they are", || {
            let status = status_of(&nodes[2])?;
            let stores = status["stores"].as_array().unwrap();
            let at_home =
                stores.iter().filter(|it| it["state"] == "well" && addresses.iter().any(|at| it["address"] == **at));
            if at_home.count() == 3 { Ok(()) } else { Err(status) }
        });
        let known = until("the value", || match nodes[1].run(&["get", "apple", "--timeout", "3"]) {
            (0, out, _) => Ok(out),
            (_, _, said) => Err(said),
        });
        assert_eq!(known, format!("{value}\n"));
        nodes
    };
    let nodes = moved(&[&new[0], &new[1], &new[2]], "1");
    nodes[2].does(&["put", "apple", "2"]);
    assert_eq!(status_of(&nodes[0]).unwrap()["cluster_id"], whole["cluster_id"]);
    drop(nodes);
    // Two have exchanged their addresses, and nobody says so.
    drop(moved(&[&new[0], &new[2], &new[1]], "2"));
}

#[test]
fn strangers_and_copies_at_familiar_addresses_disturb_nobody() {
    let ([at_one, at_two, at_three, at_four], folders) = (reserved_addresses(), folders::<5>());
    let join = ["--join", at_one.as_str()];
    let first = start(&at_one, folders[0].path(), &[]);
    let second = start(&at_two, folders[1].path(), &join);
    let third = start(&at_three, folders[2].path(), &join);
    let ours = until_whole(&first)["cluster_id"].clone();
    first.does(&["put", "apple", "ours"]);

    // A cluster of somebody else's, in use, comes to where the third node was.
    let stranger = start(&at_four, folders[3].path(), &[]);
    stranger.does(&["put", "apple", "theirs"]);
    let theirs = status_of(&stranger).unwrap()["cluster_id"].clone();
    assert_ne!(ours, theirs);
    drop((stranger, third));
    let stranger = start(&at_three, folders[3].path(), &[]);
    assert!(stranger.logs("rejected the raft connection of a node").contains("cluster"));
    // The third node moves, and starts by its old flags.
    let third = start(&at_four, folders[2].path(), &join);
    until("the third node to be known at its new address", || {
        let status = status_of(&second)?;
        let moved = status["stores"].as_array().unwrap().iter().any(|it| it["address"] == *at_four);
        if moved { Ok(()) } else { Err(status) }
    });
    assert_eq!(third.does(&["get", "apple"]), "ours\n");
    assert_eq!(stranger.does(&["get", "apple"]), "theirs\n");
    assert_eq!(status_of(&stranger).unwrap()["cluster_id"], theirs);
    drop(stranger);

    // The third node's directory is copied while it is down, and started beside it.
    drop(third);
    let copied = std::process::Command::new("cp").arg("-r").arg(folders[2].path()).arg(folders[4].path()).status();
    assert!(copied.unwrap().success());
    let copy = std::fs::read_dir(folders[4].path()).unwrap().next().unwrap().unwrap().path();
    let third = start(&at_four, folders[2].path(), &join);
    let copy = begin(&at_three, &copy, &join);
    assert!(copy.logs("the same directory identity").contains(&at_four));
    assert_eq!(copy.wait().0, Some(1));
    assert_eq!(third.does(&["get", "apple"]), "ours\n");
}

#[test]
fn a_store_that_has_left_says_so_and_takes_no_part() {
    let ([at_one, at_two], folders) = (reserved_addresses(), folders::<2>());
    let one_replica = ["--replicas", "1", "--region-min-mib", "0"];
    let first = start(&at_one, folders[0].path(), &one_replica);
    let second = start(&at_two, folders[1].path(), &["--join", &at_one, "--store-id", "2"]);
    let (code, out, said) = run(&["store", "remove", "2", "--wait", "--addr", &at_one]);
    assert_eq!(code, 0, "{out} {said}");
    assert!(second.logs("placement rejected this store").contains("permanently removed"));
    second.logs("no longer a member of the cluster");
    drop(first);
}

/// Both clusters have a store 1 that leads a region 1, so only the cluster id tells them apart.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_refused_by_another_cluster_at_its_address_and_finds_its_own() {
    let ([address, moved], [ours, theirs]) = (reserved_addresses(), folders());
    start(&address, theirs.path(), &[]).does(&["put", "--raw", "apple", "theirs"]);
    let node = start(&address, ours.path(), &[]);
    let clients = [Transport::Unary, Transport::Stream].map(|transport| {
        let options = Options { transport, deadline: PATIENCE, ..Options::default() };
        Client::connect_to_cluster([address.clone(), moved.clone()], options)
    });
    for client in &clients {
        client.raw_put("apple", "ours").await.unwrap();
    }
    let cluster_id = status_of(&node).unwrap()["cluster_id"].as_u64().unwrap();
    drop(node);

    let stranger = start(&address, theirs.path(), &[]);
    assert_eq!(stranger.does(&["get", "--raw", "apple"]), "theirs\n");
    for client in clients.iter().map(|client| client.with_deadline(Duration::from_secs(2))) {
        let (read, written) = tokio::join!(client.raw_get("apple"), client.raw_put("apple", "misplaced"));
        assert!(read.is_err() && written.is_err(), "{read:?}, {written:?}");
    }
    assert_eq!(stranger.does(&["get", "--raw", "apple"]), "theirs\n");
    assert_every_service_refuses(&address, cluster_id).await;

    let _node = start(&moved, ours.path(), &[]);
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

#[test]
fn a_store_on_an_old_disk_is_no_part_of_a_quorum_until_it_is_accepted() {
    let ([at_one, at_two, at_three], folders) = (reserved_addresses(), folders::<4>());
    let join = ["--join", at_one.as_str()];
    let as_two = ["--join", at_one.as_str(), "--store-id", "2"];
    let two = || (start(&at_one, folders[0].path(), &[]), start(&at_two, folders[1].path(), &as_two));
    let ((first, second), third) = (two(), start(&at_three, folders[2].path(), &join));
    until_whole(&first);
    third.stop();
    let copied = std::process::Command::new("cp").arg("-rT").arg(folders[2].path()).arg(folders[3].path()).status();
    assert!(copied.unwrap().success());
    let third = start(&at_three, folders[2].path(), &join);
    let is_up = |status: Value| status["stores"].as_array().unwrap().iter().all(|it| it["condition"] == "up");
    until("it has registered, and will take a receipt", || status_of(&first).is_ok_and(is_up));
    third.stop();
    // Leaders that remember its log would notice the copy by themselves.
    drop((first, second));
    let (first, second) = two();
    first.does(&["put", "k", "1", "--timeout", "60"]);

    let third = start(&at_three, folders[3].path(), &join);
    third.logs("older copy of its disk");
    drop(second);
    until("placement has a leader", || status_of(&first));
    assert_ne!(first.run(&["put", "k", "2", "--timeout", "5"]).0, 0);
    first.does(&["recover", "rewound", "--without", "2", "--timeout", "60"]);
    first.does(&["put", "j", "3", "--timeout", "60"]);
}

#[test]
fn old_disks_are_not_accepted_beside_a_store_with_newer_commits() {
    mix_disks(0, "commits on store 1 are missing on stores ");
}

#[test]
fn old_disks_are_not_accepted_after_their_log_has_outgrown_the_newer_one() {
    mix_disks(60, "the disks are of different ages");
}

/// Two of three nodes go back, and take `writes` before the third returns.
fn mix_disks(writes: usize, refusal: &str) {
    let (addresses, current, old) = (reserved_addresses::<3>(), folders::<3>(), folders::<3>());
    let join = ["--join", addresses[0].as_str()];
    let node =
        |at: usize, disks: &[TempDir]| start(&addresses[at], disks[at].path(), if at == 0 { &[] } else { &join });
    let [first, second, third] = [0, 1, 2].map(|at| node(at, &current));
    until_whole(&first);
    drop((second, third));
    for at in [1, 2] {
        let copied = std::process::Command::new("cp").arg("-rT").arg(current[at].path()).arg(old[at].path()).status();
        assert!(copied.unwrap().success());
    }
    let others = [1, 2].map(|at| node(at, &current));
    for _ in 0..10 {
        first.does(&["put", "k", "new", "--timeout", "60"]);
    }
    until("all replicas have the commits", || first.run(&["region", "check", "--all"]).0 == 0);
    first.stop();
    drop(others);

    let elect = || {
        let nodes = [1, 2].map(|at| node(at, &old));
        until("the old disks elect a leader", || nodes[0].run(&["scan"]).0 == 0);
        nodes
    };
    // They keep placement only with a higher term than the first node has.
    drop(elect());
    drop(elect());
    let [second, third] = elect();
    for _ in 0..writes {
        second.does(&["put", "j", "astray", "--timeout", "60"]);
    }
    let refuses = |why: &str| {
        until(why, || {
            let (code, _, errors) = second.run(&["recover", "rewound", "--timeout", "2"]);
            assert_ne!(code, 0);
            if code == 1 && errors.contains(why) { Ok(()) } else { Err(errors) }
        });
    };
    refuses("may have newer commits: store 1");
    let first = node(0, &current);
    for node in [&first, &second, &third] {
        node.logs("placement was started from older disks");
    }
    assert!(second.run(&["cluster", "status"]).1.contains("older disks than store 1"));
    assert_ne!(second.run(&["put", "--raw", "k", "astray", "--timeout", "2"]).0, 0);
    refuses(refusal);
    assert!(!second.run(&["cluster", "status"]).1.contains("from old disks"));

    drop(first);
    second.does(&["recover", "rewound", "--without", "1", "--timeout", "60"]);
    let first = node(0, &current);
    first.logs("one that was given up");
    second.does(&["put", "k", "later", "--timeout", "60"]);
}

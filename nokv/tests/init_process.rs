//! One command line for every node, and `nokv cluster init`, with real processes.
//! Whatever happens to disks and addresses, there is one cluster.

use std::fs;
use std::path::PathBuf;

use nokv_engine::{FileLogOptions, FileRaftLog, RecoveredLog, RocksEngine, RocksOptions};
use nokv_proto::accesspb::{AccessTable, User};
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_raftstore::{StoreId, StoreIdent, bootstrap_as};
use nokv_server::access::Access;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Certificates, Node, Process, finish, get, reserved_address, reserved_addresses, run, until};

/// Addresses and directories for four nodes. The first is the founder.
struct Site {
    addresses: [String; 4],
    list: String,
    flags: String,
    root: TempDir,
}

impl Site {
    fn new(listed: usize, flags: &str) -> Self {
        let mut addresses = reserved_addresses();
        addresses.sort();
        Self { list: addresses[..listed].join(","), addresses, flags: flags.to_owned(), root: TempDir::new().unwrap() }
    }

    fn directory(&self, at: usize) -> PathBuf {
        self.root.path().join(at.to_string())
    }

    fn begin_with(&self, at: usize, flags: &str) -> Process {
        let flags = format!("--addr {} {flags}", self.addresses[at]);
        Process::spawn(&mut Node::command(&self.directory(at), &flags.split_whitespace().collect::<Vec<_>>()))
    }

    fn begin(&self, at: usize) -> Process {
        self.begin_with(at, &format!("--join {} {}", self.list, self.flags))
    }

    fn lose_disk(&self, at: usize, node: &Process) {
        node.kill();
        fs::remove_dir_all(self.directory(at)).unwrap();
    }

    /// A command at one node: its exit code and all that it prints.
    fn run(&self, at: usize, line: &str) -> (i32, String) {
        let line = format!("{line} --addr {}", self.addresses[at]);
        let (code, out, err) = run(&line.split_whitespace().collect::<Vec<_>>());
        (code, out + &err)
    }

    #[track_caller]
    fn says(&self, at: usize, line: &str, code: i32, words: &str) -> String {
        let said = self.run(at, line);
        assert!(said.0 == code && said.1.contains(words), "{line}: {said:?}");
        said.1
    }

    #[track_caller]
    fn until_says(&self, at: usize, line: &str, words: &str) {
        until(line, || match self.run(at, line) {
            (_, said) if said.contains(words) => Ok(()),
            (_, said) => Err(said),
        });
    }

    #[track_caller]
    fn init(&self, at: usize, flags: &str) -> Value {
        let said = self.says(at, &format!("cluster init --json {} {flags}", self.flags), 0, "cluster_id");
        serde_json::from_str(said.lines().next().unwrap()).unwrap()
    }
}

#[test]
fn concurrent_inits_create_one_cluster_that_outlives_each_of_its_disks() {
    let site = &Site::new(3, "--cluster-name shop");
    let nodes = [0, 1, 2].map(|at| site.begin(at));
    let inits = std::thread::scope(|scope| {
        [0, 1, 2].map(|at| scope.spawn(move || site.init(at, ""))).map(|it| it.join().unwrap())
    });
    let cluster = &inits[0]["cluster_id"];
    assert!(inits.iter().all(|it| it["cluster_id"] == *cluster), "{inits:?}");
    assert_eq!(inits.iter().filter(|it| it["created"] == true).count(), 1, "{inits:?}");
    let mut nodes = nodes.map(Node::ready);
    nodes[0].does(&["put", "balance", "100"]);
    for (at, node) in nodes.iter_mut().enumerate() {
        site.lose_disk(at, node);
        assert_eq!(site.init((at + 1) % 3, "")["cluster_id"], *cluster, "a repeat with one node down");
        let emptied = site.begin(at);
        assert_eq!(site.init(at, "")["cluster_id"], *cluster);
        *node = Node::ready(emptied);
        until("the old store is replaced", || {
            let status = node.try_json(&["cluster", "status"])?;
            let gone = status["stores"].as_array().into_iter().flatten().filter(|it| it["state"] == "gone").count();
            if gone == at + 1 && status["problems"][0].is_null() { Ok(()) } else { Err(status.to_string()) }
        });
        site.says(at, &format!("store can-stop {} --wait 100", site.addresses[(at + 1) % 3]), 0, "can be stopped");
        assert_eq!(node.does(&["get", "balance"]), "100\n");
    }
}

#[test]
fn a_waiting_node_is_live_and_says_what_it_waits_for() {
    let (site, status) = (Site::new(1, ""), reserved_address());
    let node = site.begin_with(0, &format!("--join {} --status-addr {status}", site.list));
    node.logs("waiting to join");
    site.says(0, "health", 0, "ok");
    assert_eq!(["/livez", "/health", "/readyz"].map(|path| get(&status, path).0), [200, 200, 503]);
    std::thread::scope(|scope| {
        for line in ["health --ready", "get k", "put k v", "cluster status"] {
            let site = &site;
            scope.spawn(move || site.says(0, &format!("{line} --timeout 2"), 1, "nokv cluster init"));
        }
    });
    site.says(0, "cluster init --cluster-name other --timeout 2", 1, "has --cluster-name \"\"");
    site.says(0, "cluster init --root-user ann", 1, "requires TLS");
    node.stop();
    site.begin_with(0, "--cluster-name shop").logs("requires --join");
    let blanks = site.addresses.join(" ");
    Process::spawn(&mut Node::command(&site.directory(0), &["--join", &blanks])).logs("by commas");

    let node = site.begin(0);
    assert_eq!(site.init(0, "")["created"], true);
    site.says(0, "cluster init --root-user ann", 1, "without access control");
    site.says(0, "put k value", 0, "");
    node.kill();
    assert_eq!(Node::ready(site.begin(0)).does(&["get", "k"]), "value\n");
}

#[test]
fn an_emptied_founder_waits_while_the_others_are_paused_or_strangers_have_their_addresses() {
    let (site, other) = (Site::new(3, ""), Site::new(1, ""));
    let [first, second, third] = [0, 1, 2].map(|at| site.begin(at));
    let cluster = site.init(0, "")["cluster_id"].clone();
    site.lose_disk(0, &first);
    second.signal("STOP");
    third.signal("STOP");
    let first = site.begin(0);
    first.logs("waiting to join");
    site.says(0, "cluster init --timeout 6", 1, "timed out");
    drop((second, third));

    // A node of another cluster listens where the second did, under a name of its own.
    let name = site.addresses[1].replace("127.0.0.1", "localhost");
    let stranger = Node::ready(other.begin_with(0, &format!("--addr {} --advertise-addr {name}", site.addresses[1])));
    first.logs("do not match the list");
    let third = Node::ready(site.begin(2));
    site.until_says(0, "cluster init --timeout 3", "nokv recover");
    site.until_says(0, "health --ready", "which exists");
    site.says(2, &format!("store settings {}", third.address), 0, "log-level");
    assert!(run(&["cluster", "init", "--addr", &third.status, "--timeout", "3"]).2.contains("status port"));
    assert_eq!(stranger.json(&["store", "list"]).as_array().unwrap().len(), 1);
    site.until_says(1, "cluster status", "no problems found");
    drop(stranger);

    let _second = site.begin(1);
    assert_eq!(site.init(0, "")["cluster_id"], cluster);
    assert!(!third.has_ended());
}

#[test]
fn nodes_outside_the_list_join_by_name_leave_by_address_and_prevent_a_second_cluster() {
    let site = Site::new(1, "--cluster-name shop");
    let [first, _second, _third, fourth] = [0, 1, 2, 3].map(|at| site.begin(at));
    let cluster = site.init(1, "")["cluster_id"].clone();
    let (fourth, at_four) = (Node::ready(fourth), &site.addresses[3]);
    site.says(1, &format!("store can-stop {} --wait 100", site.addresses[0]), 0, "can be stopped");
    site.says(0, &format!("store set {at_four} block-cache-mib 32"), 0, "to 32");
    site.says(0, &format!("store remove {at_four} --wait"), 0, "has been removed");
    site.says(0, &format!("store show {at_four}"), 0, "gone");
    site.says(0, &format!("store remove {}", reserved_address()), 1, "not found");
    drop(fourth);
    let removed = site.begin(3);
    assert!(removed.logs("permanently removed").contains("empty directory"));
    site.lose_disk(3, &removed);
    site.begin_with(3, &format!("--join {} --cluster-name bank", site.list)).logs("has --cluster-name");

    site.says(1, &format!("store can-stop {} --wait 100", site.addresses[0]), 0, "can be stopped");
    site.lose_disk(0, &first);
    let _first = site.begin(0);
    assert_eq!(site.init(0, "")["cluster_id"], cluster);
}

#[test]
fn a_repeat_succeeds_on_a_cluster_that_was_shrunk_to_two_nodes() {
    let site = Site::new(3, "");
    let [_first, _second, third] = [0, 1, 2].map(|at| site.begin(at));
    let cluster = site.init(0, "")["cluster_id"].clone();
    site.says(0, "cluster set replicas 2", 0, "");
    site.until_says(0, &format!("store remove {} --wait", site.addresses[2]), "has been removed");
    drop(third);
    site.until_says(0, "cluster init --timeout 10", "needs three nodes");
    let repeat = site.init(1, "");
    assert!(repeat["cluster_id"] == cluster && repeat["created"] == false && repeat["stores"] == 2, "{repeat}");
}

/// A site with certificates for `ann` and `bob`, and a command line as one of them.
fn secured(listed: usize) -> (Site, impl Fn(&str, &str) -> String) {
    let certificates = Certificates::new();
    certificates.cert(&["create-client", "bob"]);
    let site = Site::new(listed, &format!("--certs-dir {}", certificates.directory()));
    (site, move |user, line| format!("{line} --certs-dir {} --user {user}", certificates.directory()))
}

#[test]
fn access_control_is_on_from_the_first_request_and_a_repeat_changes_nothing() {
    let (site, by) = secured(3);
    let _nodes = [0, 1, 2].map(|at| site.begin(at));
    site.says(0, &by("bob", "cluster init --root-user bob"), 1, "node certificate");
    std::thread::scope(|scope| {
        let init = scope.spawn(|| site.init(2, "--root-user ann"));
        while !init.is_finished() {
            assert_ne!(site.run(0, &by("bob", "put k early --timeout 2")).0, 0);
        }
        assert_eq!(init.join().unwrap()["access_control"], true);
    });
    site.says(1, &by("ann", "put k v"), 0, "");
    site.init(1, "--root-user bob");
    site.says(1, &by("bob", "get k"), 1, "denied");
    site.says(1, &by("ann", "auth disable"), 0, "off");
    assert_eq!(site.init(0, "--root-user bob")["access_control"], false);
    assert!(!site.says(0, &by("ann", "user list"), 0, "ann").contains("bob"));
}

#[test]
fn a_node_without_placement_does_not_turn_access_control_off_for_another() {
    let (site, by) = secured(1);
    let first = Node::ready(site.begin_with(0, &site.flags));
    drop(Node::ready(site.begin(1)));
    // As if it had ended before it first fetched the users.
    Access::store_first_table(&site.directory(1), None).unwrap();
    site.lose_disk(0, &first);
    let _stranger = Node::ready(site.begin_with(0, &format!("--no-placement {}", site.flags)));
    let second = Node::ready(site.begin(1));
    site.says(1, &by("bob", "cluster status --timeout 3"), 1, "has not loaded the cluster's permissions");
    assert!(!second.log().contains("updated permissions"));
}

/// The directories are those of a founder that ended before, and just after, it wrote its identity.
#[test]
fn an_interrupted_founder_has_created_all_or_nothing() {
    for has_identity in [false, true] {
        let (site, by) = secured(1);
        let directory = site.directory(0);
        site.begin(0).logs("waiting to join");
        let users = vec![User { name: "ann".into(), roles: vec!["root".into()], limits: None }];
        let table = AccessTable { revision: 1, enabled: true, users, ..AccessTable::default() };
        Access::store_first_table(&directory, Some(&table)).unwrap();
        if has_identity {
            let engine = RocksEngine::open(&directory, &RocksOptions::default()).unwrap();
            let log = RecoveredLog::read(directory.join("raft-log")).unwrap();
            let log = FileRaftLog::resume(log, &FileLogOptions::default(), engine.clone()).unwrap();
            let region = Region {
                id: 1,
                region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
                peers: vec![Peer { id: 1, store_id: 1, ..Peer::default() }],
                encodes_raw_v2: true,
                ..Region::default()
            };
            bootstrap_as(&engine, &log, &StoreIdent { cluster: 7, ..StoreIdent::new(StoreId(1), 5) }, &[region])
                .unwrap();
        }
        let _node = site.begin(0);
        let init = site.init(0, "");
        assert!((init["cluster_id"] == 7) == has_identity && init["access_control"] == has_identity, "{init}");
        site.says(0, &by("ann", "put k v"), 0, "");
        site.says(0, &by("bob", "get k"), i32::from(has_identity), "");
    }
}

#[test]
fn a_first_node_that_became_a_second_cluster_says_so() {
    let site = Site::new(1, "");
    let first = Node::ready(site.begin_with(0, ""));
    let others = [1, 2].map(|at| Node::ready(site.begin(at)));
    site.says(1, "store can-stop 1 --wait 100", 0, "can be stopped");
    others.iter().for_each(|node| node.signal("STOP"));
    site.lose_disk(0, &first);
    let first = Node::ready(site.begin_with(0, ""));
    first.does(&["put", "order", "paid"]);
    others.iter().for_each(|node| node.signal("CONT"));
    first.logs("rejected the raft connection");
    site.until_says(0, "health --ready", "cluster mismatch");
    for line in ["cluster status", "health --ready", "doctor"] {
        site.says(0, line, 1, "cluster mismatch");
    }
    assert_eq!(first.does(&["get", "order"]), "paid\n");
    drop(first);

    // The operator declares the new cluster to be intended.
    let first = Node::ready(site.begin(0));
    first.logs("rejected the raft connection");
    site.until_says(0, "cluster status", "no problems found");
    site.until_says(0, "health --ready", ": ok");
}

#[test]
fn a_listed_node_whose_directory_was_started_alone_says_so_and_the_others_stay_ready() {
    let site = Site::new(3, "");
    drop(Node::ready(site.begin_with(0, "")));
    drop(Node::ready(site.begin_with(2, "")));
    // One after the other: the second would not choose between two clusters.
    let _nodes = [0, 1, 2].map(|at| Node::ready(site.begin(at)));
    for line in ["health --ready", "cluster status"] {
        site.until_says(2, line, "with the same --join list");
    }
    site.until_says(0, "health --ready", ": ok");
    site.until_says(1, "health --ready", ": ok");
}

#[test]
fn the_local_cluster_script_refuses_another_number_of_nodes() {
    let workdir = TempDir::new().unwrap();
    let [address, status] = reserved_addresses();
    fs::write(workdir.path().join("addresses"), format!("store-1 {address} {status}\n")).unwrap();
    let mut script =
        std::process::Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/run_local_cluster.sh"));
    let (code, _, said) =
        finish(script.args(["--nodes", "2", "--workdir"]).arg(workdir.path()).env("NOKV_BIN", "/bin/false"));
    assert!(code == 2 && said.contains("was created with --nodes 1"), "{code}: {said}");
}

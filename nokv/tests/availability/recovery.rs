//! `nokv recover`: one node of three survives with all of its data, the cluster grows again, and the lost nodes are
//! stopped when they return. A range without any replica is created empty only on request.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;

use nokv_client::{Client, Options, PlacementLeader, PlacementLink, Timestamp};
use nokv_placement::recovery::{Recovery, recover};
use nokv_proto::kvrpcpb::{BatchRollbackRequest, Context, UnsafeDestroyRangeRequest};
use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::recovery_fence_client::RecoveryFenceClient;
use nokv_proto::nokvpb::{ChangeRecoveryRequest, Fence, FencedStore, InspectStoreRequest, InstallFenceRequest};
use nokv_proto::pdpb::{AllocIdRequest, GetRegionRequest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_server::maintenance::{Calls, Coordinator};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::cluster::Cluster;
use crate::harness::{finish, nokv, run, until};

const KEYS: [&str; 4] = ["apple", "kiwi", "plum", "zest"];

/// Runs a command whose first `command` words are its name; returns its JSON.
fn try_run(cluster: &Cluster, command: usize, line: &str) -> Result<Value, String> {
    let words: Vec<_> = line.split(' ').chain(["--json", "--timeout", "60"]).collect();
    let (code, out, said) = cluster.run(command, &words);
    if code == 0 { Ok(serde_json::from_str(&out).unwrap()) } else { Err(out + &said) }
}

#[track_caller]
fn assert_refused(result: Result<Value, String>, text: &str) {
    let said = result.unwrap_err();
    assert!(said.contains(text), "{said}");
}

fn recover_placement(cluster: &Cluster, store: usize, flags: &str) -> Result<Value, String> {
    let workdir = cluster.path(&format!("store-{store}"));
    let words = ["recover", "placement", "--json", "--workdir", workdir.to_str().unwrap()];
    let (code, out, said) = run(&Vec::from_iter(words.into_iter().chain(flags.split(' '))));
    if code == 0 { Ok(serde_json::from_str(&out).unwrap()) } else { Err(said) }
}

fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.add(flags));
    cluster.until_status("three members", |status| status["placement"]["member_store_ids"].get(2).is_some());
    cluster.until_healthy();
    cluster
}

/// Creates a directory with the certificates of a new CA, of a node and of the client `ann`.
fn certificates(cluster: &Cluster, name: &str) -> String {
    let (certs, key) = (cluster.path(name).display().to_string(), cluster.path(name).with_extension("key"));
    for command in [&["create-ca"][..], &["create-node", "127.0.0.1"], &["create-client", "ann"]] {
        let flags = ["--certs-dir", &certs, "--ca-key", key.to_str().unwrap()];
        assert_eq!(run(&[&["cert"], command, &flags].concat()).0, 0);
    }
    certs
}

fn put(cluster: &Cluster, key: &str, value: &str) {
    until("a write", || try_run(cluster, 1, &format!("put {key} {value}")));
}

fn get(cluster: &Cluster, key: &str) -> String {
    cluster.run(1, &["get", key, "--timeout", "60"]).1.trim().to_owned()
}

fn regions(cluster: &Cluster) -> Vec<Value> {
    until("the regions", || try_run(cluster, 1, "regions")).as_array().unwrap().clone()
}

/// Store 3 has applied everything that the leader of each region has committed.
fn until_replicated(cluster: &Cluster) {
    until("store 3 has caught up", || {
        let applied = |store| -> Vec<Value> {
            let regions = cluster.page(store, "/status").1["regions"].as_array().unwrap().clone();
            regions.iter().map(|it| json!([it["id"], it["applied_index"].as_u64().unwrap()])).collect()
        };
        let all = [1, 2, 3].map(applied);
        if all[0] == all[2] && all[1] == all[2] { Ok(()) } else { Err(format!("{all:?}")) }
    });
}

/// Without ids, no region can be split.
fn allocates_ids(cluster: &Cluster) -> bool {
    let (runtime, link) = (Runtime::new().unwrap(), PlacementLink::new([cluster.node(3).proxy.address.clone()]));
    let allocate = |leader: PlacementLeader| async move {
        leader.client().alloc_id(AllocIdRequest { header: Some(leader.header()), count: 1 }).await
    };
    until("a response", || runtime.block_on(link.ask(allocate)).map_err(|status| status.to_string())).id != 0
}

/// Leaves a rollback record whose timestamp is centuries ahead, as any writer can.
fn roll_back_in_the_future(cluster: &Cluster) {
    let (runtime, link) = (Runtime::new().unwrap(), PlacementLink::new([cluster.node(3).proxy.address.clone()]));
    let locate = |leader: PlacementLeader| async move {
        leader.client().get_region(GetRegionRequest { header: Some(leader.header()), ..Default::default() }).await
    };
    let roll_back = async || -> Result<(), Box<dyn std::error::Error>> {
        let found = link.ask(locate).await?;
        let (region, peer) = found.region.zip(found.leader).ok_or("no leader")?;
        let context =
            Context { region_id: region.id, region_epoch: region.region_epoch, peer: Some(peer), ..Context::default() };
        let (context, keys) = (Some(context), vec!["a".into()]);
        let address = format!("http://{}", cluster.node(peer.store_id as usize).proxy.address);
        let channel = tonic::transport::Endpoint::from_shared(address)?.connect().await?;
        let request = BatchRollbackRequest { context, start_version: 1 << 62, keys, ..Default::default() };
        let response = TikvClient::new(channel).kv_batch_rollback(request).await?.into_inner();
        if response == Default::default() { Ok(()) } else { Err(format!("{response:?}").into()) }
    };
    until("a rollback", || runtime.block_on(roll_back()).map_err(|error| error.to_string()));
}

/// Stores 1 and 2 are gone; afterwards store 3 serves alone.
fn recover_on_store_3(cluster: &mut Cluster) {
    let status = try_run(cluster, 2, "recover status").unwrap();
    assert_eq!((&status["has_majority"], &status["most_advanced_store_id"]), (&json!(false), &json!(3)), "{status}");
    assert_refused(recover_placement(cluster, 3, "--lost 1,2 --lost-are-off"), "in use");
    cluster.kill(3);
    assert_refused(recover_placement(cluster, 3, "--lost 1,2"), "--lost-are-off");
    assert_refused(recover_placement(cluster, 3, "--lost 1 --lost-are-off"), "neither running nor named as lost");
    assert_refused(recover_placement(cluster, 3, "--lost 1,2,3 --lost-are-off"), "which is named as lost");
    assert_refused(recover_placement(cluster, 3, "--lost 1,2,9 --lost-are-off"), "store 9 not found");
    let [stopped, own] = [1, 3].map(|store| format!("--lost 1,2 --addr {}", cluster.node(store).proxy.address));
    assert_refused(recover_placement(cluster, 3, &format!("{stopped} --lost-are-off")), "no surviving store responds");
    let preview = recover_placement(cluster, 3, &format!("{own} --dry-run")).unwrap();
    assert!(preview["dry_run"] == true && preview.to_string().contains("keep store 3"), "{preview}");
    let done = recover_placement(cluster, 3, "--lost 1,2 --lost-are-off").unwrap();
    assert_eq!((&done["recovery_number"], &done["surviving_store_ids"]), (&json!(1), &json!([3])));
    assert_refused(recover_placement(cluster, 3, "--lost 1,2 --lost-are-off"), "needs no recovery");
    cluster.start(3);

    let file = cluster.path("plan.json");
    let plan = try_run(cluster, 2, &format!("recover plan --out {}", file.display())).unwrap();
    assert_eq!((plan["regions"].as_array().unwrap().len(), &plan["lost_ranges"]), (3, &json!([])), "{plan}");
    cluster.until_status("it is paused", |status| status["problems"].to_string().contains("recovery 1 is in progress"));
    assert!(!allocates_ids(cluster));
    let apply = format!("recover apply {} --lost-are-off", file.display());
    let edits = [("recovery_number", json!(2), "outdated"), ("regions", json!([]), "outdated")];
    for (field, value, why) in edits.into_iter().chain([("cluster_id", json!("1"), "another cluster")]) {
        let mut edited = plan.clone();
        edited[field] = value;
        std::fs::write(&file, edited.to_string()).unwrap();
        assert_refused(try_run(cluster, 2, &apply), why);
    }
    std::fs::write(&file, [0xff, 0xfe, b'{', 0]).unwrap();
    assert_refused(try_run(cluster, 2, &apply), "UTF-16");
    std::fs::write(&file, format!("\u{feff}{plan}")).unwrap();
    let report = try_run(cluster, 2, &apply).unwrap();
    let recovered = report["regions"].as_array().unwrap();
    assert!(recovered.len() == 3 && recovered.iter().all(|it| it["newest_commit"] != 0), "{report}");
    try_run(cluster, 2, &apply).unwrap();
    assert!(allocates_ids(cluster));
    cluster.until_status("too few stores", |status| status["problems"].to_string().contains("1 of 3 replicas"));
}

#[test]
fn one_node_of_three_is_recovered_and_the_lost_ones_are_stopped_when_they_return() {
    let (mut cluster, runtime) = (start(&[]), Runtime::new().unwrap());
    let addresses = [1, 2, 3].map(|store| cluster.node(store).proxy.address.clone());
    let options = Options { deadline: Duration::from_secs(2), ..Options::default() };
    let client = runtime.block_on(async { Client::connect_to_cluster(addresses.clone(), options) });
    let timestamp = || -> Timestamp {
        until("a timestamp", || runtime.block_on(client.timestamp()).map_err(|error| error.to_string()))
    };
    KEYS.iter().for_each(|key| put(&cluster, key, "before"));
    until("a split", || match regions(&cluster).as_slice() {
        [only] => try_run(&cluster, 2, &format!("region split {} h q", only["id"])).map(drop),
        _ => Ok(()),
    });
    until_replicated(&cluster);
    assert_refused(try_run(&cluster, 2, "recover plan --lost 2"), "store 2 is named as lost, but is running");
    // The client keeps the regions in its cache across the recovery.
    let read = |key| until("a read", || runtime.block_on(client.get(key)).map_err(|error| error.to_string())).unwrap();
    assert_eq!(KEYS.map(read), ["before"; 4]);
    let before = timestamp();
    cluster.kill(1);
    cluster.kill(2);

    recover_on_store_3(&mut cluster);
    assert_eq!(KEYS.map(read), ["before"; 4]);
    let after = timestamp();
    assert!(after.physical_ms() >= before.physical_ms() + 60_000, "{before:?}, {after:?}");
    KEYS.iter().for_each(|key| put(&cluster, key, "after"));

    // Without the survivor, the lost nodes are a majority of the old cluster. A client that knows better refuses them.
    cluster.kill(3);
    cluster.start(1);
    cluster.start(2);
    assert_eq!(get(&cluster, KEYS[0]), "before");
    assert!(runtime.block_on(client.timestamp()).is_err());
    cluster.start(3);
    assert_eq!([1, 2].map(|store| cluster.until_exited(store)), [1, 1]);
    assert!(timestamp() > after);
    let workdir = cluster.path("store-1");
    let (code, _, said) = run(&["serve", "--addr", "127.0.0.1:0", "--workdir", workdir.to_str().unwrap()]);
    assert!(code == 1 && said.contains("recovered without this store"), "{said}");

    let join = format!("--join={}", addresses[2]);
    (0..2).for_each(|_| cluster.add(&[&join]));
    cluster.until_status("three members", |status| status["placement"]["member_store_ids"].get(2).is_some());
    cluster.until_healthy();
    cluster.kill(3);
    assert_eq!(KEYS.map(|key| get(&cluster, key)), ["after"; 4]);
}

/// Runs the last command that `output` shows, and returns its output.
fn run_printed(output: &str) -> Result<String, String> {
    let line = output.split('`').rfind(|part| part.starts_with("nokv recover ")).unwrap();
    let (code, out, said) = run(&Vec::from_iter(line.split(' ').skip(1)));
    if code == 0 { Ok(out) } else { Err(format!("{line}: {said}")) }
}

#[test]
fn the_printed_commands_recover_one_node_of_three() {
    let mut cluster = start(&[]);
    put(&cluster, "key", "before");
    until_replicated(&cluster);
    let [first, _, survivor] = [1, 2, 3].map(|store| cluster.node(store).proxy.address.clone());
    let status = || run(&["recover", "status", "--addr", &survivor]).1;
    until("store 3 names the other stores", || status().contains("All known stores respond"));
    (1..=2).for_each(|store| cluster.kill(store));
    let shown = status();
    assert!(shown.contains(&format!("not responding: store 1 at {first}")) && shown.contains("--lost 1,2"), "{shown}");
    cluster.kill(3);
    let rebuilt = run_printed(&shown).unwrap();
    cluster.start(3);
    assert!(until("the recovery", || run_printed(&rebuilt)).contains("recovery 1 is complete"));
    assert!(run_printed(&rebuilt).unwrap_err().contains("may already be complete"));
    assert_eq!(get(&cluster, "key"), "before");
}

#[test]
fn the_recovery_of_placement_asks_the_nodes_in_nokv_addr() {
    let mut cluster = start(&[]);
    [1, 3].into_iter().for_each(|store| cluster.kill(store));
    cluster.node(2).proxy.forget_target();
    let workdir = cluster.path("store-3");
    let words = ["recover", "placement", "--lost", "1,2", "--dry-run", "--workdir", workdir.to_str().unwrap()];
    let (lost, moved) = (&cluster.node(1).proxy.address, &cluster.running(2).address);
    let (code, _, said) = finish(nokv(&words).env("NOKV_ADDR", format!("{lost},{moved}")));
    assert!(code == 1 && said.contains("store 2 is named as lost, but is running"), "{said}");
    let (code, _, said) = finish(nokv(&words).env("NOKV_ADDR", lost));
    assert_eq!(code, 0, "{said}");
}

#[test]
fn the_plan_names_a_log_backup_that_has_more_than_the_survivor() {
    let location = tempfile::TempDir::new().unwrap();
    let mut cluster = start(&["--backup-location", &format!("file://{}", location.path().display())]);
    put(&cluster, "early", "1");
    try_run(&cluster, 3, "backup log start --flush-interval 1s").unwrap();
    try_run(&cluster, 2, "backup create").unwrap();
    until_replicated(&cluster);
    cluster.kill(3);
    let late = until("a write", || try_run(&cluster, 1, "put late 1"))["commit_ts"].as_u64();
    let log_end = || try_run(&cluster, 2, "backup list").ok()?["windows"][0]["to"].as_u64();
    until("the log has the write", || log_end() >= late);
    (1..=2).for_each(|store| cluster.kill(store));
    recover_placement(&cluster, 3, "--lost 1,2 --lost-are-off").unwrap();
    cluster.start(3);

    let file = cluster.path("plan.json").display().to_string();
    for words in [&["recover", "plan", "--out", &file][..], &["recover", "apply", "--dry-run"][..]] {
        until("the advice", || {
            let (_, out, said) = cluster.run(2, words);
            let to = out.split(" --to ").nth(1).and_then(|rest| rest.split('`').next()?.parse::<u64>().ok());
            if to >= late && out.contains("the survivors may lack") { Ok(()) } else { Err(out + &said) }
        });
    }
}

#[test]
fn reads_from_before_a_restore_or_a_range_deletion_stay_refused() {
    let (backups, runtime) = (tempfile::TempDir::new().unwrap(), Runtime::new().unwrap());
    let mut cluster = start(&["--backup-location", &format!("file://{}", backups.path().display())]);
    KEYS.iter().for_each(|key| put(&cluster, key, "before"));
    try_run(&cluster, 2, "backup create").unwrap();
    let at = until("a write", || try_run(&cluster, 1, "put plum newer"))["commit_ts"].as_u64().unwrap();
    until("a deletion", || try_run(&cluster, 1, "delete plum"));
    try_run(&cluster, 1, "restore --prefix plum").unwrap();
    until("a range deletion", || {
        for store in 1..=3 {
            let request = UnsafeDestroyRangeRequest { start_key: "k".into(), end_key: "l".into(), context: None };
            let mut client =
                runtime.block_on(TikvClient::connect(format!("http://{}", cluster.node(store).proxy.address))).unwrap();
            runtime.block_on(client.unsafe_destroy_range(request)).map_err(|status| status.to_string())?;
        }
        if get(&cluster, "kiwi").is_empty() { Ok(()) } else { Err("the key exists".to_owned()) }
    });
    until_replicated(&cluster);
    (1..=3).for_each(|store| cluster.kill(store));
    recover_placement(&cluster, 3, "--lost 1,2 --lost-are-off").unwrap();
    cluster.start(3);
    let [plan, export] = ["plan.json", "export"].map(|name| cluster.path(name).display().to_string());
    until("a plan", || try_run(&cluster, 2, &format!("recover plan --out {plan}")));
    try_run(&cluster, 2, &format!("recover apply {plan} --lost-are-off")).unwrap();

    assert_eq!(get(&cluster, "plum"), "before");
    assert_refused(try_run(&cluster, 1, &format!("get plum --at {at}")), "snapshot_too_old");
    assert_refused(try_run(&cluster, 1, &format!("export {export} --prefix k --at {at}")), "snapshot_too_old");
    try_run(&cluster, 1, &format!("export {export} --prefix a --at {at}")).unwrap();
}

#[test]
fn a_range_without_a_replica_is_created_empty_only_on_request() {
    let mut cluster = start(&["--replicas", "1"]);
    put(&cluster, "key", "before");
    let lost = regions(&cluster)[0]["peers"][0]["store_id"].as_u64().unwrap();
    let (file, other) = (cluster.path("plan.json"), lost % 3 + 1);
    let plan =
        |cluster: &Cluster, lost| try_run(cluster, 2, &format!("recover plan --lost {lost} --out {}", file.display()));
    cluster.kill(lost as usize);
    cluster.until_status("it names the command", |status| status["problems"].to_string().contains("nokv recover"));
    assert_refused(plan(&cluster, other), "is named as lost, but is running");
    assert_refused(plan(&cluster, 9), "store 9 not found");
    assert_refused(plan(&cluster, 9), "stores 1, 2, 3");
    assert_eq!(plan(&cluster, lost).unwrap()["lost_ranges"], json!(["- .. -"]));

    let apply = format!("recover apply {}", file.display());
    assert_refused(try_run(&cluster, 2, &apply), "--lost-are-off");
    assert_refused(try_run(&cluster, 2, &format!("{apply} --lost-are-off")), "--accept-loss");
    let preview = try_run(&cluster, 2, &format!("{apply} --accept-loss --dry-run")).unwrap();
    assert_eq!(preview["ranges_to_create_empty"], 1, "{preview}");
    let report = try_run(&cluster, 2, &format!("{apply} --lost-are-off --accept-loss")).unwrap();
    assert_eq!(report["regions"][0]["created_empty"], true, "{report}");
    put(&cluster, "other", "after");
    let rows = try_run(&cluster, 1, "scan").unwrap().to_string();
    assert!(rows.contains("after") && !rows.contains("before"), "{rows}");
    assert_refused(plan(&cluster, lost), "no region has lost its majority");
}

/// Records recovery 1 in placement.
fn begin_without_store_1(cluster: &Cluster, surviving_store_ids: Vec<u64>) {
    let (runtime, link) = (Runtime::new().unwrap(), PlacementLink::new([cluster.node(3).proxy.address.clone()]));
    let address = cluster.node(1).proxy.address.clone();
    let lost = vec![FencedStore { store_id: 1, address, ..FencedStore::default() }];
    let fence = &Fence { cluster_id: 0, number: 1, lost, surviving_store_ids };
    let begin = |leader: PlacementLeader| async move {
        let fence = Some(Fence { cluster_id: leader.cluster_id, ..fence.clone() });
        let request = ChangeRecoveryRequest { step: Step::Begin.into(), fence, ..Default::default() };
        RecoveryFenceClient::new(leader.channel()).change_recovery(request).await
    };
    until("a recovery", || runtime.block_on(link.ask(begin)).map_err(|status| status.to_string()));
}

/// The fence is that of a placement which was rebuilt from a replica without the record of store 9.
#[test]
fn a_recovery_needs_every_survivor_of_the_last_fence() {
    let mut cluster = start(&["--replicas", "1"]);
    cluster.kill(1);
    begin_without_store_1(&cluster, vec![2, 3, 9]);

    let plan = format!("recover plan --out {}", cluster.path("plan.json").display());
    let missing = "neither running nor named as lost: store 9 (its address is unknown";
    assert_refused(try_run(&cluster, 2, &plan), missing);
    assert_eq!(try_run(&cluster, 2, &format!("{plan} --lost 9")).unwrap()["lost_store_ids"], json!([1, 9]));
    (2..=3).for_each(|store| cluster.kill(store));
    assert_refused(recover_placement(&cluster, 3, "--lost 2 --dry-run"), missing);
    recover_placement(&cluster, 3, "--lost 2,9 --dry-run").unwrap();
}

/// The fence is that of an interrupted `recover placement`, which knew nothing of store 2.
#[test]
fn a_recovery_is_not_continued_beside_a_survivor_that_it_excludes() {
    let (mut cluster, runtime) = (start(&[]), Runtime::new().unwrap());
    (1..=2).for_each(|store| cluster.kill(store));
    let address = &cluster.node(3).proxy.address;
    let link = PlacementLink::new([address.clone()]);
    runtime.block_on(async {
        let mut client = RecoveryFenceClient::new(link.dial(address).unwrap());
        let last = client.inspect_store(InspectStoreRequest::default()).await.unwrap().into_inner().fence.unwrap();
        let lost = vec![FencedStore { store_id: 1, ..FencedStore::default() }];
        let fence = Some(Fence { number: 1, lost, surviving_store_ids: vec![3], ..last });
        client.install_fence(InstallFenceRequest { store_id: 3, fence }).await.unwrap();
    });
    cluster.kill(3);
    cluster.start(2);
    assert_refused(recover_placement(&cluster, 3, "--lost 1 --dry-run"), "recovery 1 has begun without store 2");
}

/// Four stores, of which the last cannot be reached at its recorded address.
fn with_store_4_cut_off() -> Cluster {
    let mut cluster = start(&[]);
    cluster.add(&[]);
    cluster.until_status("four stores", |status| status["stores"].get(3).is_some());
    cluster.node(4).proxy.set_cut(true);
    cluster
}

fn plan_without_store_4(cluster: &Cluster, flags: &str) -> Result<Value, String> {
    try_run(cluster, 2, &format!("recover plan --out {} --lost 4 {flags}", cluster.path("plan.json").display()))
}

#[test]
fn a_store_that_runs_at_an_unregistered_address_is_not_given_up() {
    let cluster = with_store_4_cut_off();
    let (address, recorded) = (&cluster.running(4).address, &cluster.node(4).proxy.address);
    let said = format!("store 4 is running at {address}, but has not registered that address; at {recorded}: ");
    assert_refused(plan_without_store_4(&cluster, &format!("--addr {address}")), &said);
}

#[test]
fn no_store_is_given_up_while_a_named_node_refuses_the_client() {
    let (cluster, mut secure) = (with_store_4_cut_off(), Cluster::new());
    secure.add(&["--certs-dir", &certificates(&secure, "certs")]);
    let address = &secure.running(1).address;
    let plan = |flags: &str| plan_without_store_4(&cluster, &format!("--addr {address}{flags}"));
    assert_refused(plan(""), &format!("store 4 may be running at {address}"));
    assert_refused(plan(&format!(" --reassigned {address}")), "no region has lost its majority");
}

#[test]
fn no_store_is_given_up_while_a_program_has_the_named_address_of_a_store_that_was_lost_before() {
    let mut cluster = with_store_4_cut_off();
    cluster.kill(1);
    begin_without_store_1(&cluster, vec![2, 3, 4]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    cluster.node(1).proxy.forward_to(&listener.local_addr().unwrap().to_string());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().take(100_000).flatten() {
            drop(stream.read(&mut [0; 4096]).and_then(|_| stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")));
        }
    });
    let address = &cluster.node(1).proxy.address;
    let plan = |flags: &str| plan_without_store_4(&cluster, &format!("--addr {address}{flags}"));
    assert_refused(plan(""), &format!("store 4 may be running at {address}"));
    assert_eq!(plan(&format!(" --reassigned {address}")).unwrap()["lost_store_ids"], json!([1, 4]));
}

#[test]
fn a_run_that_continues_after_the_recovery_executes_no_step() {
    let (mut cluster, runtime) = (start(&["--replicas", "1"]), Runtime::new().unwrap());
    let lost = regions(&cluster)[0]["peers"][0]["store_id"].as_u64().unwrap();
    cluster.kill(lost as usize);
    let file = cluster.path("plan.json").display().to_string();
    let finish = |cluster: &Cluster| {
        until("a plan", || try_run(cluster, 2, &format!("recover plan --lost {lost} --out {file}")));
        try_run(cluster, 2, &format!("recover apply {file} --lost-are-off --accept-loss")).unwrap();
    };
    let survivor = cluster.node(lost as usize % 3 + 1).proxy.address.clone();
    let coordinator = Coordinator {
        link: PlacementLink::new([survivor.clone()]),
        named_addresses: Vec::new(),
        timeout: Duration::from_secs(60),
        is_occupied: |_| Box::pin(async { false }),
        range_text: |range| format!("{range:?}"),
    };
    let situation = until("a plan", || runtime.block_on(coordinator.plan(&[lost], &[])).map_err(|it| it.to_string()));
    let calls = Calls { situation: &situation, on_step: &|step| panic!("{step:?}") };
    finish(&cluster);
    put(&cluster, "key", "after");

    // It was suspended after its fence.
    let recovery = Recovery { stores: situation.plan.surviving_store_ids.clone(), lost: vec![lost], accept_loss: true };
    let error = runtime.block_on(recover(&calls, &recovery)).unwrap_err().to_string();
    assert!(error.contains("another run has finished it"), "{error}");

    // It was suspended before its fence, so it pauses placement again.
    cluster.add(&[&format!("--join={survivor}")]);
    cluster.until_status("store 4", |it| it["stores"].as_array().unwrap().iter().any(|it| it["store_id"] == 4));
    let error = runtime.block_on(situation.apply(&calls, true, 7, || {}, std::future::pending())).unwrap_err();
    assert!(error.to_string().contains("store 4 has joined"), "{error}");
    finish(&cluster);
    assert_eq!(get(&cluster, "key"), "after");
}

#[test]
fn a_restore_that_was_writing_does_not_go_on_after_a_recovery() {
    let location = tempfile::TempDir::new().unwrap();
    let mut cluster =
        start(&["--replicas", "1", "--backup-location", &format!("file://{}", location.path().display())]);
    put(&cluster, "old/1", "first");
    let full = try_run(&cluster, 2, "backup create --hold-for 1h").unwrap()["id"].to_string();
    put(&cluster, "old/2", "second");
    try_run(&cluster, 2, "backup create --incremental").unwrap();
    let file = location.path().join(format!("backups/{full}/data")).read_dir().unwrap().next().unwrap().unwrap().path();
    let (intact, restore) = (std::fs::read(&file).unwrap(), "restore --prefix old/ --as new/");
    std::fs::write(&file, "").unwrap();
    assert_refused(try_run(&cluster, 1, restore), "is damaged");
    std::fs::write(&file, intact).unwrap();

    let lost = regions(&cluster)[0]["peers"][0]["store_id"].as_u64().unwrap();
    cluster.kill(lost as usize);
    let plan = cluster.path("plan.json").display().to_string();
    until("a plan", || try_run(&cluster, 2, &format!("recover plan --lost {lost} --out {plan}")));
    try_run(&cluster, 2, &format!("recover apply {plan} --lost-are-off --accept-loss")).unwrap();
    assert_refused(try_run(&cluster, 1, "restore --resume"), "the restore was aborted");
    try_run(&cluster, 1, restore).unwrap();
    assert_eq!(["new/1", "new/2"].map(|key| get(&cluster, key)), ["first", "second"]);
}

#[test]
fn a_recovery_needs_a_lost_majority_and_a_decision_on_whatever_is_in_doubt() {
    let mut cluster = start(&[]);
    put(&cluster, "key", "before");
    roll_back_in_the_future(&cluster);
    until_replicated(&cluster);
    let cluster_id = cluster.until_healthy()["cluster_id"].to_string();
    let file = cluster.path("plan.json");
    let (plan, apply) =
        (format!("recover plan --out {}", file.display()), format!("recover apply {} --lost-are-off", file.display()));

    cluster.kill(1);
    assert_refused(try_run(&cluster, 2, &format!("{plan} --lost 1")), "no region has lost its majority");
    let minority = json!({
        "cluster_id": cluster_id, "recovery_number": 1, "lost_store_ids": [1], "surviving_store_ids": [2, 3],
        "healthy_regions": 1, "regions": [], "lost_ranges": [],
    });
    std::fs::write(&file, minority.to_string()).unwrap();
    assert_refused(try_run(&cluster, 2, &apply), "no region has lost its majority");

    // At the address of store 2 is a node of a new cluster, and then one whose certificate has another CA.
    cluster.kill(2);
    let (mut other, address) = (Cluster::new(), cluster.node(2).proxy.address.clone());
    other.add(&[]);
    other.until_written();
    cluster.node(2).proxy.forward_to(&other.node(1).proxy.address);
    assert_refused(try_run(&cluster, 2, "recover status"), "different clusters");
    cluster.kill(3);
    let mut secure = Cluster::new();
    let [certs, wrong] = ["certs", "wrong"].map(|name| certificates(&secure, name));
    secure.add(&["--certs-dir", &certs]);
    cluster.node(2).proxy.forward_to(&secure.node(1).proxy.address);
    let mut flags = format!("--lost 1,2 --lost-are-off --certs-dir {wrong} --user ann");
    assert_refused(recover_placement(&cluster, 3, &flags), &format!("--reassigned {address}"));
    flags.push_str(&format!(" --reassigned {address}"));
    assert_refused(recover_placement(&cluster, 3, &flags), "more than an hour in the future");
    let done = recover_placement(&cluster, 3, &format!("{flags} --future-timestamps ignore")).unwrap();
    assert!(done["timestamp_bound_ms"].as_u64().unwrap() < 1 << 43, "{done}");
    assert!(done["unreachable"][&address].as_str().unwrap().contains("certificate"), "{done}");
    cluster.node(2).proxy.forget_target();
    cluster.start(3);

    // A node that brings its own id can join during a recovery.
    cluster.add(&[&format!("--join={}", cluster.node(3).proxy.address)]);
    until("the new store is a survivor", || {
        let planned = try_run(&cluster, 2, &plan)?;
        if planned["surviving_store_ids"] == json!([3, 4]) { Ok(()) } else { Err(planned.to_string()) }
    });
    let words: Vec<_> = plan.split(' ').chain(["--lost", "1", "--timeout", "60"]).collect();
    assert!(cluster.run(2, &words).1.contains("already declared lost: store 2"));
    interrupt(&cluster, &apply);
    try_run(&cluster, 2, &apply).unwrap();
    assert_eq!(get(&cluster, "key"), "before");
}

/// Sends SIGINT to `apply` after its first line of progress. It may have finished by then.
fn interrupt(cluster: &Cluster, apply: &str) {
    let words: Vec<_> = apply.split(' ').chain(["--timeout", "60", "--addr", &cluster.node(3).proxy.address]).collect();
    let mut child = nokv(&words).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let (mut progress, mut said) = (BufReader::new(child.stderr.take().unwrap()), String::new());
    progress.read_line(&mut said).unwrap();
    assert!(Command::new("kill").args(["-INT", &child.id().to_string()]).status().unwrap().success());
    progress.read_to_string(&mut said).unwrap();
    let code = child.wait().unwrap().code();
    assert!(code == Some(0) || (code == Some(3) && said.contains("run the command again")), "{code:?}: {said}");
}

//! Scripts that were written before the last renames still work: every command and flag, JSON field, exit code, page
//! and metric as it was then. What breaks here is mended in the program, by an alias, and never by a change of a line.
//!
//! The commands that change regions are tested with a cluster that changes nothing by itself: see `wire`.

use std::net::TcpListener;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Node, Tso, get, run, until};

/// Each of them may stand alone, but for those that say where the store is and whom it joins.
const SERVE_FLAGS: &str = "--store-id 1 --scope host --status-addr 127.0.0.1:0 --block-cache-mib 64 \
    --write-buffer-mib 4 --blob-value-min-kib 8 --raft-loops 2 --rpc-threads 2 --region-max-mib 96 --hibernate-after 5 \
    --placement --label zone=a --label host=b --location-labels zone,host --replicas 2 --store-down-after 600 \
    --min-free-percent 0 --region-min-mib 0 --hot-flow-kib 0 --gc-life 0 --move-pause 0 --log-format json \
    --log-level warning";

/// A store as `nokv store` and `nokv cluster status` have it.
const STORE: &str = "store_id address version labels state silent_ms peers leaders bytes pending_peers capacity_bytes \
    available_bytes drain_left drain_from write_bytes read_bytes lookups load";
const OPERATOR: &str = "region_id kind reason steps at age_ms left_ms outcome why";

const METRICS: &str = "nokv_gc_batch_bytes_total nokv_gc_records_removed_total nokv_gc_records_seen_total \
    nokv_gc_regions_due nokv_gc_regions_given_up_total nokv_gc_regions_total nokv_gc_safe_point_ms \
    nokv_raft_lease_reads_total nokv_raft_log_write_synced_seconds nokv_raft_log_write_unsynced_seconds \
    nokv_raft_messages_refused_total nokv_raft_quorum_reads_total nokv_raft_round_messages \
    nokv_raft_settled_reads_total nokv_region_applied_index nokv_region_committed_index nokv_region_last_index \
    nokv_region_leader nokv_region_term nokv_regions nokv_regions_asleep nokv_regions_led nokv_regions_without_leader \
    nokv_request_seconds nokv_requests_total nokv_rocksdb_background_errors nokv_rocksdb_blob_bytes \
    nokv_rocksdb_block_cache_bytes nokv_rocksdb_block_cache_pinned_bytes nokv_rocksdb_compaction_pending_bytes \
    nokv_rocksdb_compactions_running nokv_rocksdb_delayed_write_bytes_per_second nokv_rocksdb_flushes_running \
    nokv_rocksdb_keys_estimate nokv_rocksdb_level0_files nokv_rocksdb_oldest_view_unix_seconds \
    nokv_rocksdb_table_bytes nokv_rocksdb_views nokv_rocksdb_write_buffer_bytes nokv_rocksdb_write_stopped \
    nokv_transport_accepted_streams_total nokv_transport_connect_failures_total nokv_transport_connected \
    nokv_transport_connects_total nokv_transport_dropped_messages_total nokv_transport_image_sent_bytes_total \
    nokv_transport_images_failed_total nokv_transport_images_received_total nokv_transport_images_sent_total \
    nokv_transport_queued_bytes nokv_transport_queued_messages nokv_transport_received_batches_total \
    nokv_transport_received_messages_total nokv_transport_refused_streams_total nokv_transport_sent_batches_total \
    nokv_transport_sent_bytes_total nokv_transport_sent_messages_total nokv_transport_streams_broken_total \
    nokv_transport_streams_stalled_total nokv_writes_under_way nokv_writes_under_way_bytes";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Each of `fields` is there, of a list's first entry.
#[track_caller]
fn assert_has(value: &Value, fields: &str) {
    let one = value.get(0).unwrap_or(value);
    for field in words(fields) {
        assert!(one.get(field).is_some(), "{field} is not in {value}");
    }
}

/// Runs a line of a script, in which `@` stands for how the cluster is reached; it ends with `exit`, and prints JSON
/// with these fields.
#[track_caller]
fn script(line: &str, reach: &str, exit: i32, fields: &str) -> Value {
    let line = line.replacen('@', reach, 1);
    let (code, out, err) = run(&words(&line));
    assert_eq!(code, exit, "{line}: {out} {err}");
    let printed = if out.is_empty() { &err } else { &out };
    let value = if fields.is_empty() { Value::Null } else { serde_json::from_str(printed).unwrap() };
    assert_has(&value, fields);
    value
}

#[test]
fn keys_are_read_and_written() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(&folder.path().join("store"), &words(SERVE_FLAGS));
    let tso = Tso::start(&folder.path().join("tso"), &["--log-format", "terminal", "--log-level", "debug"]);
    let file = folder.path().join("value");
    std::fs::write(&file, "from a file").unwrap();
    let (file, tso) = (file.display(), &tso.address);
    let reach = format!("--addr {},{} --scope host --timeout 60", node.address, node.address);
    let done = |line: &str, fields: &str| script(line, &reach, 0, fields);

    let first = done("put @ --json apple 1", "ok commit_ts")["commit_ts"].clone();
    done(&format!("put apple @ --json --value-file {file}"), "ok commit_ts");
    done("put apple 2 --raw @ --json", "ok commit_ts");
    done("put @ hex:7a hex:32", "");
    assert_eq!(done("get @ --json apple", "key found value")["value"], "from a file");
    assert_eq!(done(&format!("get apple --at {first} @ --json"), "")["value"], Value::Null);
    done("get apple --bytes @", "");
    done("get apple --raw @", "");
    assert_eq!(script("get none @ --json", &reach, 1, "key found value")["found"], false);
    let scanned = done("scan @ --json a zz --limit 1", "pairs next");
    assert_has(&scanned["pairs"], "key value");
    done(&format!("scan - - --at {first} @"), "");
    done("scan --raw @", "");
    done(&format!("scan @ --tso http://{tso}"), "");
    let ended = done("txn @ --json put a 1 -- delete b -- get a", "start_ts commit_ts writes reads");
    assert_has(&ended["reads"], "key value");
    done("delete apple @ --json", "ok commit_ts");
    done("delete apple --raw @ --json", "ok commit_ts");

    done("snapshot create before @ --json", "name timestamp");
    done("snapshot list @ --json", "name timestamp");
    done("snapshot drop before @ --json", "name dropped");
    let report = "safe_point regions locks_committed locks_rolled_back";
    done(&format!("gc --safe-point {first} @ --json"), report);
    done("gc --before 1s @ --json", report);

    let regions = done("regions @ --json", "id start_key end_key epoch leader_store_id peers");
    assert_has(&regions[0]["epoch"], "version conf_version");
    assert_has(&regions[0]["peers"], "store_id peer_id state says_leader_store_id reason");
}

#[test]
fn stores_come_and_go() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(&folder.path().join("1"), &words(SERVE_FLAGS));
    let join = |store: u64, flags: &str| {
        let flags = format!("--store-id {store} --status-addr off --join {} {flags}", node.address);
        Node::start(&folder.path().join(store.to_string()), &words(&flags))
    };
    let reach = format!("--addr {} --timeout 60", node.address);
    let done = |line: &str, fields: &str| script(line, &reach, 0, fields);
    done("put a 1 @", "");
    let _second = join(2, "");
    // The second replica, which placement sees to.
    until("an operator that has ended", || {
        let list = done("operator list --ended 5 @ --json", "under_way ended");
        if list["ended"].get(0).is_some() { Ok(()) } else { Err(list) }
    });
    assert_has(&done("operator list @ --json", "under_way ended")["ended"], OPERATOR);
    done("snapshot create before @", "");
    let (code, status, _) = run(&words(&format!("cluster status {reach} --json")));
    let status: Value = serde_json::from_str(&status).unwrap();
    assert_eq!(code, i32::from(status["problems"].get(0).is_some()), "{status}");
    assert_has(
        &status,
        "cluster_id placement stores regions regions_without_leader regions_lacking_replicas operators ended \
         safe_point holders snapshots problems",
    );
    assert_has(&status["placement"], "leader_store_id member_store_ids");
    assert_has(&status["stores"], STORE);
    assert_has(&status["ended"], "kind outcome count");
    assert_has(&status["snapshots"], "name timestamp");
    assert_eq!(done("store show 1 @ --json", STORE)["state"], "well");
    let gone = |store: u64| done(&format!("store remove {store} --wait @ --json"), "store_id state");
    let _third = join(3, "--no-placement");
    assert_eq!(gone(2)["state"], "gone");
    assert_eq!(done("store list --all @ --json", STORE)[1]["state"], "gone");
    script("store remove 3 @ --json", &reach, 1, "error advice kind");
    let _fourth = join(4, "--no-placement");
    assert_eq!(done("store remove 3 @ --json", "store_id state")["state"], "leaving");
    assert_eq!(done("store cancel-remove 1 @ --json", "store_id state")["state"], "up");

    pages_are_there(&node);
}

fn pages_are_there(node: &Node) {
    let page = |address: &str, path: &str, fields: &str| {
        let (status, body) = get(address, path);
        assert_eq!(status, 200, "{path}: {body}");
        let page: Value = serde_json::from_str(&body).unwrap();
        assert_has(&page, fields);
        page
    };
    page(&node.status, "/health", "status");
    page(&node.status, "/digest?region=1", "region applied_index records bytes digest");
    let status = page(&node.status, "/status", "store_id version addr auto_split regions");
    let region = "id start_key end_key epoch peers role leader term applied_index committed_index last_index asleep \
                  lease_ms approximate_bytes approximate_records merging_into";
    assert_has(&status["regions"], region);

    page(&node.address, "/tso?batch=2", "timestamp count");
    page(&node.address, "/pd/api/v1/version", "version branch hash");
    page(&node.address, "/pd/api/v1/health", "name member_id client_urls health");
    let members = page(&node.address, "/pd/api/v1/members", "header members leader etcd_leader");
    assert_has(&members["members"], "name member_id peer_urls client_urls");
    let stores = page(&node.address, "/pd/api/v1/stores", "count stores");
    assert_has(&stores["stores"][0]["store"], "id address version state_name labels");
    let load = "capacity available leader_count region_count region_size silent_ms";
    assert_has(&stores["stores"][0]["status"], load);
    let regions = page(&node.address, "/pd/api/v1/regions", "count regions");
    let region = "id start_key end_key epoch peers leader written_bytes read_bytes written_keys read_keys \
                  approximate_size approximate_keys";
    assert_has(&regions["regions"], region);

    let (_, metrics) = get(&node.status, "/metrics");
    for name in words(METRICS) {
        assert!(metrics.contains(&format!("# TYPE {name} ")), "{name} is not in\n{metrics}");
    }
}

/// A topology of one store, at the same address for the host and for containers.
fn topology(folder: &Path, address: &str, tso: Option<&str>) -> String {
    let file = folder.join(format!("{}.json", address.replace(':', "-")));
    let mut topology = json!({
        "max_retries": 5,
        "stores": [{"store_id": 1, "addr": address, "docker_addr": address}],
        "regions": [{"id": 1, "peers": [{"store_id": 1, "peer_id": 1}]}],
    });
    if let Some(tso) = tso {
        topology["tso"] = json!({"listen_addr": "127.0.0.1:0", "advertise_url": tso});
    }
    std::fs::write(&file, topology.to_string()).unwrap();
    file.display().to_string()
}

#[test]
fn a_cluster_is_described_by_a_file() {
    let folder = TempDir::new().unwrap();
    // Nobody speaks there: it keeps the port for this test.
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let other = other.local_addr().unwrap().to_string();
    let file = topology(folder.path(), &other, Some(&format!("http://{other}")));
    let recovered = "--recover-bound-ms 1000";
    let tso = Tso::start(&folder.path().join("tso"), &words(&format!("--config {file} {recovered}")));
    let url = format!("http://{}", tso.address);
    let start = |name: &str, flags: String| Node::start(&folder.path().join(name), &words(&flags));
    let node = start("1", format!("--config {file} --store-id 1 --scope docker --tso {url}"));
    let file = topology(folder.path(), &node.address, Some(&url));
    for reach in [format!("--config {file} --scope docker"), format!("--config {file} --tso {url}")] {
        script("txn @ put a 1", &reach, 0, "");
    }
    drop(node);
    start("2", format!("--store-id 2 --no-placement --tso {url}"));
    start("3", format!("--store-id 3 --peer 4={other}"));
    start("5", format!("--store-id 5 --initial-cluster 5={other}"));

    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../raft_config.example.json");
    let reach = format!("--config {example}");
    let store = "store_id addr listen_addr docker_addr docker_listen_addr";
    script("config stores @ --json", &reach, 0, store);
    let regions = script("config regions @ --json", &reach, 0, "id start_key end_key epoch peers leader_store_id");
    assert_has(&regions[0]["peers"], "store_id peer_id");
    script("config tso @ --json", &reach, 0, "listen_addr advertise_url");
    script("config check @ --json", &reach, 0, "ok stores regions findings");
    let wrong = folder.path().join("wrong.json");
    std::fs::write(&wrong, r#"{"stores": [], "regions": []}"#).unwrap();
    let findings = script("config check @ --json", &format!("--config {}", wrong.display()), 1, "ok findings");
    assert_has(&findings["findings"], "line field problem");
}

#[test]
fn exit_codes_say_whether_something_happened() {
    let folder = TempDir::new().unwrap();
    // It takes connections and never answers: after a second the file is believed, and the write is sent.
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let file = topology(folder.path(), &mute.local_addr().unwrap().to_string(), None);
    let reach = format!("--config {file} --timeout 3 --json");
    let error = |line: &str, exit: i32| script(line, &reach, exit, "error advice kind")["kind"].clone();
    assert_eq!(error("get a --raw @", 1), "error");
    assert_eq!(error("put a 1 @", 2), "usage");
    assert_eq!(error("put a 1 --raw @", 3), "undetermined");
    assert_eq!(run(&["get", "--no-such-flag"]).0, 2);
}

#[test]
fn benchmarks_run() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(&folder.path().join("store"), &["--status-addr", "off"]);
    let (target, id, page) = (format!("nokv:{}", node.address), node.id(), folder.path().join("page.html"));
    let flags = format!(
        "--threads 1 --target {target} --vs {target} --workload raw-put --vs-workload txn-put --clients 1 \
         --connections 1 --keys 10 --key-bytes 16 --value-bytes 8 --distribution uniform --rows 2 --rate 100 \
         --seconds 1 --warmup-seconds 0 --turns 1 --no-load --pids {id} --vs-pids {id} --seed 1 --html {}",
        page.display()
    );
    let report = script("bench run @ --json", &flags, 0, "targets ratios");
    let figures = "target workload clients turns_per_second per_second errors errors_by_text retries p50_us p95_us \
                   p99_us p999_us max_us client_cpu_us servers_cpu_us written_per_value_byte load_average \
                   steal_percent timeline percentiles";
    assert_has(&report["targets"], figures);
    assert_has(&report["ratios"], "clients throughput p50 p99");
    let flags = format!(
        "--threads 1 --dir {} --clients 1 --value-bytes 8 --keys 10 --only raft --seconds 1",
        folder.path().display()
    );
    script("bench limits @ --json", &flags, 0, "cores clients value_bytes seconds limits");
}

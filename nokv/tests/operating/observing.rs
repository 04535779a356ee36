//! What operators observe on a real node: the values of its metrics, its slow requests, and its log file.
//! The alerts on them are checked by `scripts/scenarios/prometheus.sh`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::SystemTime;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{ANY_PORT, Gateway, Node, get, nokv, serve, until};

#[track_caller]
fn does(node: &Node, line: &str) -> String {
    let (code, out, said) = node.run(&format!("{line} --timeout 60").split(' ').collect::<Vec<_>>());
    assert_eq!(code, 0, "{line}: {said}");
    out
}

#[track_caller]
fn metric(text: &str, series: &str) -> f64 {
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')).expect(series).parse().unwrap()
}

fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
}

fn until_logged(file: &Path, words: &str) {
    until(words, || {
        let log = fs::read_to_string(file).unwrap_or_default();
        if log.contains(words) { Ok(()) } else { Err(log) }
    });
}

#[test]
fn metrics_show_what_the_node_has_done() {
    let (folder, before) = (TempDir::new().unwrap(), now());
    let location = format!("file://{}", folder.path().join("backups").display());
    let node = Node::start(&folder.path().join("data"), &["--backup-location", &location, "--gc-life", "7200"]);
    // It has neither certificates nor a log file to reload.
    node.signal("HUP");
    for line in ["put a 1 --raw", "put b 2 --raw", "get a --raw", "snapshot create before", "backup create"] {
        does(&node, line);
    }
    let text = get(&node.status, "/metrics").1;
    let value = |series: &str| metric(&text, series);
    for series in ["process_start_time_seconds", "nokv_clock_unix_seconds", "nokv_backup_last_success_unix_seconds"] {
        assert!((before.floor()..now() + 3.0).contains(&value(series)), "{series}: {text}");
    }
    for (series, expected) in [
        (concat!("nokv_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\"}"), 1.0),
        ("nokv_placement_leader", 1.0),
        ("nokv_placement_stores{state=\"down\"}", 0.0),
        ("nokv_placement_regions", 1.0),
        ("nokv_placement_gc_life_seconds", 7_200.0),
        ("nokv_log_dropped_total", 0.0),
    ] {
        assert_eq!(value(series), expected, "{series}");
    }
    for series in [
        "process_cpu_seconds_total",
        "process_resident_memory_bytes",
        "process_open_fds",
        "nokv_placement_timestamps_total",
        "nokv_placement_safe_point_hold_age_seconds{holder=\"before\",kind=\"snapshot\"}",
        "nokv_write_stage_seconds_sum{stage=\"disk\"}",
        "nokv_write_stage_seconds_sum{stage=\"apply\"}",
    ] {
        assert!(value(series) > 0.0, "{series}");
    }
    assert!(value("nokv_write_stage_seconds_count{stage=\"latch\"}") >= 2.0);
    assert!(value("nokv_disk_bytes{kind=\"free\"}") < value("nokv_disk_bytes{kind=\"total\"}"));
}

#[test]
fn a_slow_request_is_listed_and_logged_and_sighup_reopens_the_log() {
    let folder = TempDir::new().unwrap();
    let [data, log, moved, value] = ["data", "node.log", "moved.log", "value"].map(|name| folder.path().join(name));
    let flags = ["--slow-request-ms", "1", "--log-file", log.to_str().unwrap(), "--log-format", "json"];
    let node = Node::start(&data, &flags);
    until_logged(&log, "store started");
    fs::rename(&log, &moved).unwrap();
    node.signal("HUP");
    until_logged(&log, "reopened the log file");

    fs::write(&value, vec![b'v'; 1 << 20]).unwrap();
    let found = until("a write of a mebibyte takes a millisecond", || {
        does(&node, &format!("put line\nbreak --raw --value-file {}", value.display()));
        let slow = node.json(&["slow", "--limit", "1000"]);
        let is_put = |it: &&Value| it["call"] == "RawPut" && it["outcome"] == "ok";
        slow["requests"].as_array().unwrap().iter().find(is_put).cloned().ok_or(slow)
    });
    let fields = ["store_id", "key", "keys", "bytes", "user"].map(|field| found[field].clone());
    assert_eq!(json!(fields), json!([1, r"line\nbreak", 1, (1 << 20) + 10, ""]));
    assert!(found["disk_us"].as_u64() > Some(0) && found["disk_us"].as_u64() < found["total_us"].as_u64(), "{found}");
    assert!(does(&node, "slow --limit 1000").lines().any(|line| line.ends_with(r"  line\nbreak")));
    assert_eq!(does(&node, "slow --limit 1").lines().count(), 2);
    assert!(node.run(&["slow", "--store", "9"]).2.contains("store 9 not found"));
    node.stop();
    let lines = fs::read_to_string(&log).unwrap();
    let records: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(records.iter().any(|it| it["msg"] == "slow request" && it["key"] == found["key"]), "{lines}");
}

#[test]
fn a_node_that_cannot_start_says_why_also_in_its_log_file() {
    let folder = TempDir::new().unwrap();
    let fails = |log: &Path| {
        let flags = ["--addr", "127.0.0.1:0", "--log-file", log.to_str().unwrap()];
        let output = serve(&folder.path().join("file/data"), &flags).output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8(output.stderr).unwrap()
    };
    fs::write(folder.path().join("file"), "").unwrap();
    assert!(fails(&folder.path().join("missing/node.log")).contains("its directory must exist"));
    let (log, said) = (folder.path().join("node.log"), fails(&folder.path().join("node.log")));
    assert!(said.contains("file/data") && fs::read_to_string(log).unwrap().ends_with(&said), "{said}");
}

#[test]
fn a_node_starts_on_an_empty_disk_with_its_logs_in_the_data_directory() {
    let folder = TempDir::new().unwrap();
    let start = |data: &Path| {
        let [log, audit] = ["node.log", "audit.log"].map(|name| data.join(name));
        Node::start(data, &["--log-file", log.to_str().unwrap(), "--audit-log", audit.to_str().unwrap()])
    };
    let [empty, missing, foreign] = ["empty", "missing", "foreign"].map(|name| folder.path().join(name));
    fs::create_dir(&empty).unwrap();
    for data in [empty, missing] {
        let node = start(&data);
        does(&node, "put a 1");
        node.stop();
        assert!(fs::read_to_string(data.join("node.log")).unwrap().contains("store started"));
        assert_eq!(start(&data).does(&["get", "a"]), "1\n");
        for flag in ["--log-file", "--audit-log"] {
            let log = data.join("20260131.log");
            // Without the check, the port in use ends the node.
            let taken = std::net::TcpListener::bind(ANY_PORT).unwrap();
            let address = taken.local_addr().unwrap().to_string();
            let output = serve(&data, &["--addr", &address, flag, log.to_str().unwrap()]).output().unwrap();
            assert!(String::from_utf8_lossy(&output.stderr).contains("RocksDB's") && !log.exists(), "{output:?}");
        }
    }

    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("letter.txt"), "dear").unwrap();
    let log = foreign.join("node.log");
    let output = serve(&foreign, &["--addr", ANY_PORT, "--log-file", log.to_str().unwrap()]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("not empty") && !foreign.join("NOKV").exists());
}

#[test]
fn a_gateway_survives_sighup_and_counts_redis_commands() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &[]);
    does(&node, "put a 1");
    let mut command = nokv(&["gateway", "--addr", &node.address, "--timeout", "60"]);
    let gateway = Gateway::spawn(command.args(["--redis", ANY_PORT, "--http", ANY_PORT]));
    gateway.signal("HUP");
    let mut redis = TcpStream::connect(&gateway.redis).unwrap();
    redis.write_all(b"SET k v\r\nINCR k\r\nNOSUCH\r\nQUIT\r\n").unwrap();
    redis.read_to_string(&mut String::new()).unwrap();
    let text = get(&gateway.address, "/metrics").1;
    for (series, expected) in [
        ("nokv_gateway_redis_commands_total{command=\"set\"}", 1.0),
        ("nokv_gateway_redis_commands_total{command=\"incr\"}", 1.0),
        ("nokv_gateway_redis_errors_total", 2.0),
        ("nokv_gateway_connections{protocol=\"http\"}", 1.0),
    ] {
        assert_eq!(metric(&text, series), expected, "{series}");
    }
    assert!(metric(&text, "nokv_gateway_redis_seconds_count") > 0.0 && !text.contains("nosuch"), "{text}");
}

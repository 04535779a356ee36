//! A directory that a program has written to without a server becomes a node's: with all of its data, and with
//! timestamps that go on above its own. What could not go well is refused, and changes nothing.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use nokv_engine::{EmbeddedRecord, Engine as _, MemoryEngine, RocksEngine, RocksOptions};
use nokv_percolator::{CommitBy, Key, Mutation, MutationOp, Prewrite, Timestamp};
use tempfile::TempDir;

use crate::harness::{Node, Tso, serve};

const DAY_MS: u64 = 86_400_000;

/// A directory in which a key was committed by a clock that was a day ahead.
fn embedded(workdir: &Path) -> EmbeddedRecord {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let then_ms = u64::try_from(now.as_millis()).unwrap() + DAY_MS;
    let prewrite = Prewrite {
        mutations: vec![Mutation {
            key: Key::encode(b"apple"),
            op: MutationOp::Put("red".into()),
            assertion: Default::default(),
            guard: Default::default(),
        }],
        primary: "apple".into(),
        start_ts: Timestamp::compose(then_ms, 1),
        ttl_ms: 0,
        txn_size: 1,
        min_commit_ts: Timestamp::compose(then_ms, 2),
        for_update_ts: Timestamp::ZERO,
        commit_by: CommitBy::OnePhase,
        assertion_level: Default::default(),
    };
    let mut batch = prewrite.execute(&MemoryEngine::new().view()).unwrap().batch;
    let record = EmbeddedRecord { serves: false, bound_ms: then_ms + 3_000, safe_point: 5 };
    record.put(&mut batch);
    open(workdir).write(&batch, true).unwrap();
    record
}

fn open(workdir: &Path) -> RocksEngine {
    RocksEngine::open(workdir, &RocksOptions::default()).unwrap()
}

#[test]
fn a_directory_goes_on_as_a_node_above_its_timestamps() {
    let dir = TempDir::new().unwrap();
    let record = embedded(dir.path());
    let mut last = record.bound_ms << 18;
    for (was, becomes) in [("red", "green"), ("green", "blue")] {
        let node = Node::start(dir.path(), &["--status-addr", "off"]);
        assert_eq!(node.run(&["get", "apple"]).1.trim_end(), was);
        let committed = node.json(&["put", "apple", becomes])["commit_ts"].as_u64().unwrap();
        assert!(committed > last, "{committed} after {last}");
        last = committed;
        // It is killed here, and starts again.
    }
    let kept = EmbeddedRecord::load(&open(dir.path())).unwrap();
    assert_eq!(kept, Some(EmbeddedRecord { serves: true, ..record }));
}

#[test]
fn what_could_lose_its_data_is_refused_and_changes_nothing() {
    let dir = TempDir::new().unwrap();
    let (workdir, clock) = (dir.path().join("data"), dir.path().join("tso"));
    let record = embedded(&workdir);
    let tso = Tso::start(&clock, &[]);
    let behind = format!("http://{}", tso.address);
    for (flags, why) in [
        (&["--join", "127.0.0.1:1"][..], "without --join"),
        (&["--store-id", "1", "--initial-cluster", "1=127.0.0.1:1,2=127.0.0.1:2"], "join them to it"),
        (&["--store-id", "1", "--peer", "2=127.0.0.1:2"], "join them to it"),
        (&["--tso", &behind], "behind the timestamps in the directory"),
    ] {
        let ended = serve(&workdir, &[&["--addr", "127.0.0.1:0", "--status-addr", "off"], flags].concat()).output();
        let ended = ended.unwrap();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert!(!ended.status.success() && said.contains(why) && said.contains("nothing was changed"), "{said}");
        assert_eq!(EmbeddedRecord::load(&open(&workdir)).unwrap(), Some(record));
    }
    let node = Node::start(&workdir, &["--status-addr", "off"]);
    assert_eq!(node.run(&["get", "apple"]).1.trim_end(), "red");
}

//! The growth suite's row of the expiry sweep: the bytes that a restarted node reads for a few expired entries,
//! compared with a sweep that reads everything. `--nocapture` prints them.
#![cfg(target_os = "linux")]

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use nokv_client::Mutation;
use nokv_client::expiry::{EntriesOnly, sweep};
use nokv_spaces::{Space, Value};
use tempfile::TempDir;

use super::expiry_model::{DATABASE, FLAGS, SPACE, split};
use crate::harness::Node;

/// The bytes that each thread of a process has read, but for those that compact its tables and its Raft log.
pub fn bytes_read(process: u32) -> BTreeMap<PathBuf, u64> {
    let of_thread = |path: PathBuf| {
        let file = |name: &str| std::fs::read_to_string(path.join(name)).ok();
        file("comm").filter(|name| !name.starts_with("rocksdb:") && !name.starts_with("raft-log"))?;
        let bytes: u64 = file("io")?.lines().find_map(|line| line.strip_prefix("rchar: "))?.parse().unwrap();
        Some((path, bytes))
    };
    std::fs::read_dir(format!("/proc/{process}/task")).unwrap().filter_map(|it| of_thread(it.ok()?.path())).collect()
}

/// The bytes that the node reads for a sweep, which must delete `expired` entries.
async fn cost(node: &Node, space: Space, expired: u64) -> u64 {
    let (client, before) = (node.client(), bytes_read(node.id()));
    let swept = sweep(&client, &[space], &EntriesOnly).await.unwrap().remove(&space).unwrap().unwrap();
    assert_eq!(swept.removed, expired);
    bytes_read(node.id()).iter().map(|(thread, bytes)| bytes - before.get(thread).unwrap_or(&0)).sum()
}

async fn measure(space: Space, keys: u64, changes: u64) {
    let key = |number: u64| {
        let name = format!("key{number:09}");
        if space == SPACE { SPACE.key(name.as_bytes()) } else { DATABASE.entry(name.as_bytes()) }
    };
    let put = |number, ends_at_ms| {
        let payload: Bytes = (0..25).flat_map(|_| rand::random::<u64>().to_le_bytes()).collect();
        Mutation::put(key(number), Value::bytes(payload, ends_at_ms).encode())
    };
    let dir = TempDir::new().unwrap();
    let restart = |node: Node| {
        node.stop();
        Node::start(dir.path(), FLAGS)
    };
    let mut node = Node::start(dir.path(), FLAGS);
    let client = node.client();
    for part in 1..changes {
        split(&node, &key(part * keys / changes)).await;
    }
    for first in (0..keys).step_by(1_000) {
        client.write_together((first..first + 1_000).map(|number| put(number, None)).collect()).await.unwrap();
    }
    client.drain().await;
    node = restart(node);
    let all = cost(&node, space, 0).await;
    assert!(all > keys * 100, "only {all} bytes were counted");
    for (place, step) in [("all regions", keys / changes), ("one region", keys / changes / changes)] {
        // The store learns which keys are old when it is first asked for changes.
        cost(&node, space, 0).await;
        for change in 0..changes {
            node.client().write_together(vec![put(change * step + step / 2, Some(1))]).await.unwrap();
        }
        node = restart(node);
        let few = cost(&node, space, changes).await;
        println!("{:?}, {changes} of {keys} keys in {place}: {few} of {all} bytes", space.kind);
        assert!(few * 20 < all, "{few} of {all} bytes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_sweep_reads_what_has_changed() {
    measure(DATABASE.space(), 100_000, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "takes minutes"]
async fn a_sweep_reads_what_has_changed_among_a_million_keys() {
    measure(SPACE, 1_000_000, 20).await;
    measure(DATABASE.space(), 1_000_000, 20).await;
}

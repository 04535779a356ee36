//! The growth suite's row of `export`, `scan`, `count` and `delete --prefix`: the bytes that a restarted node reads
//! for a few keys, compared with a count of all.
#![cfg(target_os = "linux")]

use bytes::Bytes;
use nokv_client::{Mutation, Sharding};
use nokv_spaces::Value;
use tempfile::TempDir;

use super::expiry_growth::bytes_read;
use super::expiry_model::FLAGS;
use crate::harness::Node;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn commands_with_a_prefix_read_only_its_keys() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), FLAGS);
    let client = node.client();
    let space = client.sharded_space("s", Sharding::hash().with_shards(2)).await.unwrap();
    let put = |number: u32| {
        let payload: Bytes = (0..25).flat_map(|_| rand::random::<u64>().to_le_bytes()).collect();
        Mutation::put(
            space.layout().key(format!("{number:05}").as_bytes()).unwrap(),
            Value::bytes(payload, None).encode(),
        )
    };
    for first in (0..20_000).step_by(1_000) {
        client.write_together((first..first + 1_000).map(put).collect()).await.unwrap();
    }
    client.drain().await;
    node.stop();
    let node = Node::start(dir.path(), FLAGS);
    let cost = |command: &str| -> u64 {
        let before = bytes_read(node.id());
        node.does(&Vec::from_iter(format!("{command} --space s --timeout 120").split(' ')));
        bytes_read(node.id()).iter().map(|(thread, bytes)| bytes - before.get(thread).unwrap_or(&0)).sum()
    };
    cost("get 00000");
    let few = [
        "export /dev/null --prefix 0100",
        "export /dev/null --format csv --prefix 0200",
        "count --prefix 0500",
        "scan --reverse --keys-only --prefix 1500",
        "delete --prefix 1000",
    ]
    .map(cost);
    let all = cost("count");
    assert!(few.iter().all(|few| few * 5 < all), "{few:?} of {all} bytes");
}

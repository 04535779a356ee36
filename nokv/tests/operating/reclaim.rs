//! An idle node returns the disk space of a few large values that were deleted, by keys or by range.
//! `scripts/scenarios/reclaim.sh` shows the same with 300 MiB.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::time::{Duration, Instant};

use nokv_client::blocking::Client;
use nokv_client::{Options, Timestamp};
use nokv_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use nokv_proto::tikvpb::tikv_client::TikvClient;

use crate::harness::Node;

const KEYS: u64 = 50;
const VALUE_BYTES: u64 = 100_000;

/// A value that does not compress.
fn value(key: u64) -> Vec<u8> {
    let word = |at: u64| {
        let mut hasher = DefaultHasher::new();
        (key, at).hash(&mut hasher);
        hasher.finish().to_le_bytes()
    };
    (0..VALUE_BYTES / 8).flat_map(word).collect()
}

/// Size of the tables, blob files and write-ahead logs in and below `path`.
fn data_bytes(path: &Path) -> u64 {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().map(|entry| data_bytes(&entry.path())).sum();
    }
    let is_data = path.extension().is_some_and(|it| it == "sst" || it == "blob" || it == "log");
    path.metadata().ok().filter(|_| is_data).map_or(0, |file| file.len())
}

#[test]
fn an_idle_node_returns_the_space_of_deleted_values() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(folder.path(), &[]);
    let client = Client::connect_to_cluster([node.address.clone()], Options::default()).unwrap();
    let library = client.client().clone();
    client.put("stays", value(0)).unwrap();
    for key in 0..KEYS {
        client.put(format!("by key/{key}"), value(key)).unwrap();
        client.put(format!("by range/{key}"), value(KEYS + key)).unwrap();
    }
    let wait_for = |bytes_max: u64| {
        let began = Instant::now();
        while data_bytes(folder.path()) > bytes_max {
            assert!(began.elapsed() < Duration::from_secs(120), "{} bytes stay", data_bytes(folder.path()));
            std::thread::sleep(Duration::from_millis(100));
        }
    };
    let (full, each) = (data_bytes(folder.path()), KEYS * VALUE_BYTES);
    assert!(full > 2 * each, "{full}");

    // `Client::delete_range` deletes key by key.
    let (start_key, end_key) = ("by range/".into(), "by range0".into());
    let request = UnsafeDestroyRangeRequest { start_key, end_key, ..Default::default() };
    let mut store = client.block_on(TikvClient::connect(format!("http://{}", node.address))).unwrap();
    assert_eq!(client.block_on(store.unsafe_destroy_range(request)).unwrap().into_inner(), Default::default());
    wait_for(full - each * 9 / 10);
    for key in 0..KEYS {
        client.delete(format!("by key/{key}")).unwrap();
    }
    let now = client.block_on(library.timestamp()).unwrap();
    client.block_on(library.collect_garbage(Timestamp(now.0 - 1))).unwrap();
    wait_for(full - 2 * each * 9 / 10);
    assert_eq!(client.get("stays").unwrap().unwrap(), value(0));
}

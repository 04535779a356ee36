//! What `nokv db salvage` reads itself: the files of a raft log, its entries, and RocksDB's manifest.
//! Checksums reject nearly every changed file, so the input is also put behind valid ones.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use bytes::Bytes;
use nokv_engine::rocks_manifest::Manifest;
use nokv_engine::{MemoryEngine, raft_log_file, salvage_raft_log};
use nokv_raftstore::salvage::Replay;
use protobuf::Message as _;
use raft::eraftpb::Entry;

/// The region and the index of the entries; above the index of a new region.
const ENTRY: (u64, u64) = (7, 100);

/// A file of a raft log, the payload of one of its records, the data of an entry, or a manifest.
pub fn files(input: &[u8]) {
    static DIRECTORY: OnceLock<tempfile::TempDir> = OnceLock::new();
    let directory = DIRECTORY.get_or_init(|| tempfile::tempdir().expect("a directory for temporary files"));
    for file in [input, &raft_log_file(input)] {
        replay(&salvage(directory.path(), file));
    }
    replay(&BTreeMap::from([(ENTRY, entry(input).into())]));
    let manifest = Manifest::decode(input);
    assert_eq!(Manifest::decode(&manifest.encode()), manifest);
}

fn salvage(directory: &Path, file: &[u8]) -> BTreeMap<(u64, u64), Bytes> {
    let written = std::fs::write(directory.join("1.raft"), file);
    written.and_then(|()| salvage_raft_log(directory, |_, _| true)).unwrap_or_default()
}

fn replay(entries: &BTreeMap<(u64, u64), Bytes>) {
    let _ = Replay::default().apply(entries, &MemoryEngine::new());
}

fn entry(data: &[u8]) -> Vec<u8> {
    Entry { data: data.to_vec().into(), ..Entry::default() }.write_to_bytes().unwrap_or_default()
}

/// The payload of a record that appends one entry.
fn append(entry: &[u8]) -> Vec<u8> {
    let (group, first, length) = (ENTRY.0.to_le_bytes(), ENTRY.1.to_le_bytes(), (entry.len() as u32).to_le_bytes());
    [&[1][..], &group, &first, &1u32.to_le_bytes(), &length, entry].concat()
}

/// Examples of [`files`].
pub fn examples() -> Vec<Vec<u8>> {
    let data = crate::wire::log_entry_examples();
    let payloads: Vec<_> = data.iter().map(|data| append(&entry(data))).collect();
    let (file, manifest) = (raft_log_file(&payloads.concat()), Manifest::default().without_table(0, 1, 9).encode());
    let directory = tempfile::tempdir().expect("a directory for temporary files");
    assert!(salvage(directory.path(), &file).contains_key(&ENTRY), "the examples are valid");
    data.into_iter().chain(payloads).chain([file, manifest]).collect()
}

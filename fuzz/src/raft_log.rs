//! The files of a Raft log, as a store reads them when it starts.
//! Checksums reject nearly every changed file, so the input is also put behind valid ones.

use std::sync::OnceLock;

use nokv_engine::{RecoveredLog, raft_log_file};

/// The groups of the examples.
const GROUPS: [u64; 2] = [7, 8];

/// A file of a Raft log, or the payload of its only record.
pub fn files(input: &[u8]) {
    for file in [input, &raft_log_file(input)] {
        let Some(log) = recover(file) else { continue };
        for (first, last) in GROUPS.into_iter().filter_map(|group| log.bounds(group)) {
            // Every entry has its length in the file.
            assert!(first <= last && last - first < file.len() as u64 / 4, "{}", input.escape_ascii());
        }
    }
}

fn recover(file: &[u8]) -> Option<RecoveredLog> {
    static DIRECTORY: OnceLock<tempfile::TempDir> = OnceLock::new();
    let directory = DIRECTORY.get_or_init(|| tempfile::tempdir().expect("a directory for temporary files"));
    let log = directory.path().join("raft");
    if !log.exists() {
        let created =
            std::fs::create_dir(&log).and_then(|()| std::fs::write(log.join("NOKV"), "nokv raft log, format 1\n"));
        created.expect("a temporary directory is writable");
    }
    // A new file, because ext4 flushes one that is overwritten.
    let _ = std::fs::remove_file(log.join("000001.raft"));
    std::fs::write(log.join("000001.raft"), file).expect("a temporary directory is writable");
    RecoveredLog::read(log).ok()
}

/// An operation of a record, as `docs/design/on-disk.md` shows it.
fn op(tag: u8, group: u64, rest: &[&[u8]]) -> Vec<u8> {
    [&[tag][..], &group.to_le_bytes(), &rest.concat()].concat()
}

/// Examples of [`files`].
pub fn examples() -> Vec<Vec<u8>> {
    let [one, other] = GROUPS;
    let entry = b"\x02\0\0\0ab";
    let entries = |tag, group, first: u64| op(tag, group, &[&first.to_le_bytes(), &2u32.to_le_bytes(), entry, entry]);
    let (append, state) = (|first| entries(1, one, first), op(2, one, &[entry]));
    let (compact, remove) = (op(3, one, &[&6u64.to_le_bytes()]), op(4, other, &[&9u64.to_le_bytes()]));
    let moved = [entries(5, other, 8), entries(5, other, 6), remove].concat();
    let whole = [append(5), append(7), append(8), state.clone(), compact, moved.clone()].concat();
    let file = raft_log_file(&whole);
    assert_eq!(recover(&file).and_then(|log| log.bounds(one)), Some((6, 9)), "the examples are valid");
    vec![append(5), state, moved, whole, file]
}

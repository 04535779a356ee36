//! What a store costs on disk: the space of deleted values comes back, short runs leave few files, and values are not
//! read without need. `scripts/scenarios/reclaim.sh` shows the first with 300 MiB.

use std::path::Path;
use std::time::{Duration, Instant};

use nokv_embedded::{Db, Durability};

const KEYS: u32 = 100;
const VALUE_BYTES: usize = 100_000;
const LOAD_BYTES: u64 = KEYS as u64 * VALUE_BYTES as u64;

/// Sizes of the tables, blob files and write-ahead logs.
fn data_files(directory: &Path) -> Vec<u64> {
    let files = std::fs::read_dir(directory).unwrap().flatten();
    let is_data = |path: &Path| path.extension().is_some_and(|it| it == "sst" || it == "blob" || it == "log");
    files.filter(|file| is_data(&file.path())).filter_map(|file| Some(file.metadata().ok()?.len())).collect()
}

/// A value that does not compress.
fn value(key: u32) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(key.into()).fill(&mut value);
    value
}

fn open(directory: &Path) -> Db {
    Db::builder(directory).durability(Durability::Buffered).sweep_interval(Duration::from_millis(50)).open().unwrap()
}

/// Calls `meanwhile` ten times a second until nine tenths of the load are gone from the disk.
fn wait_for_space(directory: &Path, mut meanwhile: impl FnMut()) {
    let began = Instant::now();
    loop {
        let bytes: u64 = data_files(directory).iter().sum();
        if bytes < LOAD_BYTES / 10 {
            return;
        }
        assert!(began.elapsed() < Duration::from_secs(150), "{bytes} of {LOAD_BYTES} bytes stay");
        meanwhile();
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn the_space_of_a_few_large_values_comes_back_while_small_ones_are_written() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    (0..KEYS).for_each(|key| _ = db.put(key.to_be_bytes(), value(key)).unwrap());
    db.compact::<&str>(..).unwrap();
    (1..KEYS).for_each(|key| _ = db.delete(key.to_be_bytes()).unwrap());
    wait_for_space(folder.path(), || _ = db.put("small", vec![7; 300]).unwrap());
    assert_eq!(db.get(0u32.to_be_bytes()).unwrap().unwrap(), value(0));
    assert_eq!((db.snapshot().iter().count(), db.stats().unwrap().failure), (2, None));
}

#[test]
fn the_space_of_a_dropped_space_comes_back_by_itself() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    let files = db.space("files").unwrap();
    (0..KEYS).for_each(|key| _ = files.put(key.to_be_bytes(), value(key)).unwrap());
    db.drop_space("files").unwrap();
    wait_for_space(folder.path(), || ());
}

#[test]
fn compact_rewrites_the_files_of_large_values() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    (0..KEYS).for_each(|key| _ = db.put(key.to_be_bytes(), value(key)).unwrap());
    db.compact::<&str>(..).unwrap();
    (0..KEYS).filter(|key| key % 10 != 0).for_each(|key| _ = db.delete(key.to_be_bytes()).unwrap());
    db.compact::<&str>(..).unwrap();
    let bytes = db.stats().unwrap().bytes;
    assert!(bytes < LOAD_BYTES / 8, "{bytes} bytes for {}", LOAD_BYTES / 10);
    assert!((0..KEYS).step_by(10).all(|key| db.get(key.to_be_bytes()).unwrap().unwrap() == value(key)));
}

#[test]
fn short_runs_leave_few_files() {
    let folder = tempfile::tempdir().unwrap();
    for key in 0..80u32 {
        Db::open(folder.path()).unwrap().put(key.to_be_bytes(), vec![7; 5_000]).unwrap();
    }
    let files = data_files(folder.path()).len();
    // At most 17 each: tables of values, of commit records and of the store's own records, and blob files.
    assert!(files <= 70, "{files} files");
    assert_eq!(Db::open(folder.path()).unwrap().snapshot().iter().count(), 80);
}

/// Bytes that this thread has read from files.
#[cfg(target_os = "linux")]
fn bytes_read() -> u64 {
    let figures = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    figures.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

#[test]
#[cfg(target_os = "linux")]
fn neither_a_sweep_nor_a_scan_of_keys_reads_values_that_cannot_have_expired() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    for key in 0..KEYS / 2 {
        db.space("files").unwrap().put(key.to_be_bytes(), value(key)).unwrap();
        db.space("cache").unwrap().put_with_ttl(key.to_be_bytes(), value(key), Duration::from_secs(3_600)).unwrap();
    }
    db.space("sessions").unwrap().put_with_ttl("alice", "1", Duration::from_millis(1)).unwrap();
    db.compact::<&str>(..).unwrap();
    drop(db);

    let db = open(folder.path());
    let before = bytes_read();
    db.sweep_spaces().unwrap();
    for name in ["files", "cache"] {
        assert_eq!(db.space(name).unwrap().iter().keys().map(Result::unwrap).count(), KEYS as usize / 2);
    }
    let read = bytes_read() - before;
    assert!(read < LOAD_BYTES / 20, "{read} bytes were read");
    assert_eq!(db.space("files").unwrap().iter().count(), KEYS as usize / 2);
    assert!(bytes_read() - before > LOAD_BYTES / 4, "reading values is counted");
}

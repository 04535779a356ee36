//! Disk space of deleted data comes back: by itself while the store is idle, and at once on request. Small files are
//! merged. What was not deleted stays.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nokv_engine::{Cf, Engine, KeyRange, ReadView, RocksEngine, RocksOptions, WriteBatch};

const INTERVAL: Duration = Duration::from_millis(5);
const LOAD_BYTES: usize = 8 << 20;

/// Sizes of the tables, blob files and write-ahead logs.
fn data_files(directory: &Path) -> Vec<u64> {
    let files = std::fs::read_dir(directory).unwrap().flatten();
    let is_data = |path: &Path| path.extension().is_some_and(|it| it == "sst" || it == "blob" || it == "log");
    files.filter(|file| is_data(&file.path())).filter_map(|file| Some(file.metadata().ok()?.len())).collect()
}

/// How keys are deleted.
#[derive(Clone, Copy, Debug)]
enum Deletion {
    All,
    NineOfTen,
    Range,
    /// Many ranges, each of nine keys.
    Ranges,
}

/// An engine and what it must hold.
struct Loaded {
    engine: RocksEngine,
    directory: tempfile::TempDir,
    cf: Cf,
    keys: u32,
    model: BTreeMap<u32, Vec<u8>>,
}

fn options() -> RocksOptions {
    RocksOptions { write_buffer_bytes: 2 << 20, ..RocksOptions::default() }
}

impl Loaded {
    fn new(cf: Cf, value_bytes: usize, random: &mut fastrand::Rng) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &options()).unwrap();
        let keys = (LOAD_BYTES / value_bytes) as u32;
        let mut order: Vec<u32> = (0..keys).collect();
        if random.bool() {
            random.shuffle(&mut order);
        }
        let mut model = BTreeMap::new();
        for key in order {
            let (mut value, mut batch) = (vec![0; value_bytes], WriteBatch::new());
            random.fill(&mut value);
            batch.put(cf, &key.to_be_bytes(), &value);
            engine.write(&batch, false).unwrap();
            model.insert(key, value);
        }
        Self { engine, directory, cf, keys, model }
    }

    fn delete(&mut self, how: Deletion) {
        let mut batch = WriteBatch::new();
        let ranges: Vec<(u32, u32)> = match how {
            Deletion::All => vec![(0, self.keys)],
            Deletion::Range => vec![(1, self.keys - 1)],
            Deletion::NineOfTen | Deletion::Ranges => (0..self.keys).step_by(10).map(|at| (at + 1, at + 10)).collect(),
        };
        for (start, end) in ranges {
            if matches!(how, Deletion::Range | Deletion::Ranges) {
                batch.delete_range(self.cf, &start.to_be_bytes(), &end.to_be_bytes());
            } else {
                (start..end).for_each(|key| batch.delete(self.cf, &key.to_be_bytes()));
            }
            (start..end).for_each(|key| drop(self.model.remove(&key)));
        }
        self.engine.write(&batch, false).unwrap();
    }

    /// Bytes on disk beyond the values that are left.
    fn surplus(&self) -> u64 {
        let live: usize = self.model.values().map(Vec::len).sum();
        data_files(self.directory.path()).iter().sum::<u64>().saturating_sub(live as u64)
    }

    fn wait_for_space(&self, case: &str) {
        let began = Instant::now();
        while self.surplus() > LOAD_BYTES as u64 / 16 {
            assert!(began.elapsed() < Duration::from_secs(120), "{case}: {} bytes stay", self.surplus());
            std::thread::sleep(INTERVAL);
        }
        self.check();
    }

    fn check(&self) {
        for key in 0..self.keys {
            let found = self.engine.get(self.cf, &key.to_be_bytes()).unwrap();
            assert!(found.as_deref() == self.model.get(&key).map(Vec::as_slice), "key {key}");
        }
    }
}

/// Calls `test` with a fresh engine for each way to delete and each place that values can be in.
fn for_each_case(test: impl Fn(Loaded, Deletion, &str)) {
    let mut random = fastrand::Rng::with_seed(1);
    for how in [Deletion::All, Deletion::NineOfTen, Deletion::Range, Deletion::Ranges] {
        for value_bytes in [2_000, 100_000] {
            let cf = [Cf::Default, Cf::Write, Cf::Raw, Cf::RawV2][random.usize(..4)];
            let cf = if value_bytes > 4_096 && cf == Cf::Write { Cf::Default } else { cf };
            test(Loaded::new(cf, value_bytes, &mut random), how, &format!("{how:?}, {value_bytes} bytes, {cf:?}"));
        }
    }
}

#[test]
fn an_idle_engine_returns_the_space_of_what_was_deleted() {
    for_each_case(|mut loaded, how, case| {
        loaded.engine.reclaim_when_idle(INTERVAL).unwrap();
        loaded.delete(how);
        loaded.wait_for_space(case);
    });
}

#[test]
fn deletions_of_an_earlier_process_are_reclaimed_too() {
    for_each_case(|mut loaded, how, case| {
        loaded.delete(how);
        let Loaded { engine, directory, cf, keys, model } = loaded;
        drop(engine);
        let engine = RocksEngine::open(directory.path(), &options()).unwrap();
        engine.reclaim_when_idle(INTERVAL).unwrap();
        Loaded { engine, directory, cf, keys, model }.wait_for_space(case);
    });
}

#[test]
fn a_compaction_on_request_returns_the_space_at_once() {
    for_each_case(|mut loaded, how, case| {
        loaded.delete(how);
        loaded.engine.compact(loaded.cf, KeyRange::ALL);
        let figures = loaded.engine.cf_statistics(loaded.cf).unwrap();
        let (left, live) =
            (figures.table_bytes + figures.blob_bytes, loaded.model.values().map(Vec::len).sum::<usize>());
        assert!(left < (live + LOAD_BYTES / 100) as u64, "{case}: {left} bytes for {live}");
        loaded.check();
    });
}

#[test]
fn a_view_keeps_what_it_sees_and_the_space_comes_back_after_it() {
    let mut loaded = Loaded::new(Cf::Raw, 100_000, &mut fastrand::Rng::with_seed(2));
    let (view, before) = (loaded.engine.view(), loaded.model.clone());
    loaded.delete(Deletion::Range);
    loaded.engine.reclaim_when_idle(INTERVAL).unwrap();
    loaded.engine.compact(Cf::Raw, KeyRange::ALL);
    assert!(before.iter().all(|(key, value)| view.get(Cf::Raw, &key.to_be_bytes()).unwrap().unwrap() == *value));
    drop(view);
    loaded.wait_for_space("after the view");
}

#[test]
fn an_engine_that_is_reclaiming_closes_and_opens_again() {
    for delay in 0..6 {
        let mut loaded = Loaded::new(Cf::Default, 100_000, &mut fastrand::Rng::with_seed(delay.into()));
        loaded.delete(Deletion::NineOfTen);
        loaded.engine.reclaim_when_idle(Duration::from_millis(1)).unwrap();
        // Only to meet the thread at different steps.
        std::thread::sleep(INTERVAL * delay);
        if delay % 2 == 0 {
            loaded.engine.close().unwrap();
        }
        let Loaded { engine, directory, cf, keys, model } = loaded;
        drop(engine);
        let engine = RocksEngine::open(directory.path(), &options()).unwrap();
        Loaded { engine, directory, cf, keys, model }.check();
    }
}

#[test]
fn small_tables_and_blob_files_are_merged() {
    let directory = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
    for key in 0..100u8 {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, &[key], &[key; 5_000]);
        engine.write(&batch, false).unwrap();
        engine.flush().unwrap();
        engine.merge_small_files();
        let figure = |name: &str| engine.text_property(Cf::Raw, name).unwrap().unwrap().parse::<u32>().unwrap();
        let tables: u32 = (0..7).map(|level| figure(&format!("rocksdb.num-files-at-level{level}"))).sum();
        let blob_files = figure("rocksdb.num-blob-files");
        assert!(tables <= 16 && blob_files <= 16, "{tables} tables and {blob_files} blob files after {key} flushes");
    }
    assert!((0..100u8).all(|key| engine.get(Cf::Raw, &[key]).unwrap().unwrap() == [key; 5_000].as_slice()));
}

/// As when a replica leaves the store: whole tables are in the range, and an older blob file is still in use.
#[test]
fn the_large_values_of_a_cleared_range_are_reclaimed() {
    let directory = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
    let mut random = fastrand::Rng::with_seed(3);
    for keys in [0..1u32, 1..80] {
        let mut batch = WriteBatch::new();
        for key in keys.clone() {
            let mut value = vec![0; 100_000];
            random.fill(&mut value);
            batch.put(Cf::Default, &key.to_be_bytes(), &value);
        }
        engine.write(&batch, false).unwrap();
        engine.compact(Cf::Default, KeyRange::new(&keys.start.to_be_bytes(), &[]));
    }
    let model = [(0, engine.get(Cf::Default, &[0; 4]).unwrap().unwrap().to_vec())].into();
    engine.clear_range(KeyRange::new(&1u32.to_be_bytes(), &[])).unwrap();
    engine.reclaim_when_idle(INTERVAL).unwrap();
    Loaded { engine, directory, cf: Cf::Default, keys: 80, model }.wait_for_space("cleared");
}

/// An engine with 8 MiB of large values, written in random order, whose reclaimer never finds it idle.
fn with_busy_reclaimer(engine: &RocksEngine, test: impl FnOnce()) {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // Locks stay in memory, so this load leads to no flush and no compaction of values.
        scope.spawn(|| {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Lock, b"busy", &[0; 300 << 10]);
            batch.delete(Cf::Lock, b"busy");
            batch.put(Cf::Write, b"busy", b"");
            while !is_done.load(Ordering::Relaxed) {
                engine.write(&batch, false).unwrap();
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        engine.reclaim_when_idle(Duration::from_millis(200)).unwrap();
        let result = std::panic::catch_unwind(AssertUnwindSafe(test));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}

#[test]
fn a_busy_engine_returns_the_space_of_large_values_in_a_deleted_range() {
    let mut loaded = Loaded::new(Cf::Default, 100_000, &mut fastrand::Rng::with_seed(4));
    loaded.engine.flush().unwrap();
    with_busy_reclaimer(&loaded.engine.clone(), || {
        loaded.delete(Deletion::Ranges);
        let began = Instant::now();
        while loaded.engine.cf_statistics(Cf::Default).unwrap().blob_bytes > LOAD_BYTES as u64 / 4 {
            assert!(began.elapsed() < Duration::from_secs(120), "the blob files stay");
            std::thread::sleep(INTERVAL);
        }
        loaded.check();
    });
}

#[test]
fn a_busy_engine_returns_the_space_of_dead_values_behind_old_live_values() {
    let directory = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
    let (mut random, mut value) = (fastrand::Rng::with_seed(1), vec![0; 8 << 10]);
    let mut write_file = |keys: Vec<[u8; 2]>| {
        let mut batch = WriteBatch::new();
        for key in keys {
            random.fill(&mut value);
            batch.put(Cf::Default, &key, &value);
        }
        engine.write(&batch, false).unwrap();
        engine.flush().unwrap();
    };
    (0..40).for_each(|file| write_file(vec![[0, file]]));
    engine.compact(Cf::Default, KeyRange::ALL);
    // Each of these files keeps one live value of 32.
    (100..124).for_each(|file| write_file((0..31).chain([file]).map(|key| [1, key]).collect()));
    let blob_bytes = || engine.cf_statistics(Cf::Default).unwrap().blob_bytes;
    let before = blob_bytes();
    with_busy_reclaimer(&engine, || {
        let began = Instant::now();
        while blob_bytes() > before / 2 {
            assert!(began.elapsed() < Duration::from_secs(120), "{} of {before} bytes stay", blob_bytes());
            std::thread::sleep(INTERVAL);
        }
    });
}

#[test]
fn compactions_copy_no_large_value_while_none_is_dead() {
    let directory = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
    let blob_files = || {
        let paths = std::fs::read_dir(directory.path()).unwrap().flatten().map(|file| file.path());
        BTreeSet::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == "blob")))
    };
    let mut written = BTreeSet::new();
    for flush in 0..8u8 {
        let mut batch = WriteBatch::new();
        // The tables overlap, so that a compaction must merge them.
        [0, 255].into_iter().for_each(|first| batch.put(Cf::Default, &[first, flush], &[flush; 5_000]));
        engine.write(&batch, false).unwrap();
        engine.flush().unwrap();
        written.extend(blob_files());
        while engine.cf_statistics(Cf::Default).unwrap().level0_files >= 4 {
            std::thread::sleep(INTERVAL);
        }
    }
    written.extend(blob_files());
    assert_eq!(written.len(), 8, "one blob file for each flush: {written:?}");
}

#[test]
fn clearing_a_range_keeps_the_key_that_directly_follows_its_last_key() {
    let directory = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open(directory.path(), &RocksOptions::default()).unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, b"k", b"left");
    batch.put(Cf::Raw, b"k\0", b"right");
    engine.write(&batch, false).unwrap();
    // RocksDB deletes whole files only below level 0.
    engine.compact(Cf::Raw, KeyRange::ALL);
    engine.clear_range(KeyRange::new(b"", b"k\0")).unwrap();
    let values = [&b"k"[..], b"k\0"].map(|key| engine.get(Cf::Raw, key).unwrap());
    assert_eq!(values, [None, Some("right".into())]);
}

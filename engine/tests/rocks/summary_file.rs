//! Summaries outlive compactions, restarts and kills.
//! A file that does not account for every write is ignored.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use nokv_engine::{Cf, Engine as _, KeyRange, RocksEngine, RocksOptions, Wanted};

use super::summaries::{compare, ingest, key, put, versioned, write};

const KEYS: usize = 10 * 512;

fn open(directory: &Path) -> RocksEngine {
    RocksEngine::open(directory, &RocksOptions::default()).unwrap()
}

/// The records that a search for changes skips.
fn skipped(engine: &RocksEngine) -> Result<usize, String> {
    compare(&engine.view(), KeyRange::ALL, Wanted::After(5), || true)
}

/// A closed database whose keys are old and summarized.
fn summarized() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    write(&engine, |batch| (0..KEYS as u64).for_each(|number| batch.put(Cf::Write, &versioned(number, 5), &[0x11])));
    assert_eq!((skipped(&engine), skipped(&engine)), (Ok(0), Ok(KEYS)));
    directory
}

/// Restarts with the file as it was before `work`, as after a kill.
fn killed_after(work: impl FnOnce(&RocksEngine)) -> Result<usize, String> {
    let (directory, began) = (summarized(), Instant::now());
    let path = directory.path().join("SUMMARIES");
    let (earlier, engine) = (fs::read(&path).unwrap(), open(directory.path()));
    let saved = loop {
        let file = fs::read(&path).unwrap();
        if file.len() == earlier.len() && file != earlier {
            break file;
        }
        assert!(began.elapsed() < Duration::from_secs(120), "it is never saved");
        std::thread::sleep(Duration::from_millis(20));
    };
    work(&engine);
    drop(engine);
    fs::write(path, saved).unwrap();
    skipped(&open(directory.path()))
}

#[test]
fn a_compaction_and_a_restart_lose_nothing() {
    let directory = summarized();
    let engine = open(directory.path());
    put(&engine, 700, 9);
    engine.flush().unwrap();
    engine.compact(Cf::Write, KeyRange::ALL);
    drop(engine);
    assert_eq!(skipped(&open(directory.path())), Ok(KEYS - 512));
}

#[test]
fn after_a_kill_the_log_completes_the_file() {
    let work = |engine: &RocksEngine| {
        write(engine, |batch| batch.put(Cf::Default, &versioned(3_000, 8), b"value"));
        write(engine, |batch| batch.delete(Cf::Write, &versioned(701, 5)));
        put(engine, 700, 9);
    };
    assert_eq!(killed_after(work), Ok(KEYS - 512));
    #[cfg(feature = "failpoints")]
    {
        nokv_engine::failpoint::set(Some(nokv_engine::failpoint::SUMMARIES_MISS_LOG));
        assert!(killed_after(work).is_err());
    }
}

#[test]
fn writes_that_the_log_does_not_show_are_not_missed() {
    assert_eq!(killed_after(|engine| ingest(engine, 9_000, 9)), Ok(0));
    let behind_a_range_deletion = |engine: &RocksEngine| {
        write(engine, |batch| {
            batch.delete_range(Cf::Write, &key(1), &key(2));
            batch.put(Cf::Write, &versioned(700, 9), &[0x11]);
        });
    };
    assert_eq!(killed_after(behind_a_range_deletion), Ok(0));
    let flushed = |engine: &RocksEngine| {
        put(engine, 700, 9);
        engine.flush().unwrap();
        put(engine, 3_000, 9);
    };
    killed_after(flushed).unwrap();
}

#[test]
fn an_opening_that_keeps_no_summaries_voids_the_file() {
    let directory = summarized();
    write(&open(directory.path()), |batch| batch.put(Cf::Raft, &nokv_engine::raft_keys::store_ident_key(), b"node"));
    put(&RocksEngine::open_embedded(directory.path(), &RocksOptions::default()).unwrap(), 700, 9);
    assert_eq!(skipped(&open(directory.path())), Ok(0));
}

#[test]
fn a_damaged_or_foreign_file_is_ignored() {
    let damages: [fn(&mut Vec<u8>); 4] = [
        |file| *file = fs::read(summarized().path().join("SUMMARIES")).unwrap(),
        |file| *file.iter_mut().nth_back(5).unwrap() ^= 1,
        |file| file.truncate(200),
        Vec::clear,
    ];
    let directory = summarized();
    let path = directory.path().join("SUMMARIES");
    for damage in damages {
        let mut file = fs::read(&path).unwrap();
        damage(&mut file);
        fs::write(&path, file).unwrap();
        assert_eq!(skipped(&open(directory.path())), Ok(0));
    }
}

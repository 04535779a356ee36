//! A sync fails: what it was to write may be lost for good, whatever a later sync says. The engine must end all
//! writing, loudly, and what was acknowledged must be there after a restart, be it by a cut of the power.

use std::thread;
use std::time::{Duration, Instant};

use nokv_engine::{Cf, Engine as _, Error, RocksEngine, WriteBatch};

use crate::disk::{Cut, Disk};
use crate::record::{Event, Recording};
use crate::steps;

const STEPS: u64 = 700;
/// Numbers of the syncs that fail, one in each run.
const FAILING: [u64; 12] = [30, 31, 32, 33, 57, 90, 133, 140, 141, 180, 211, 260];

#[test]
fn a_failed_sync_ends_all_writing_and_loses_nothing_acknowledged() {
    let mut struck = 0;
    for failing in FAILING {
        let directory = tempfile::tempdir().unwrap();
        let recording = Recording::begin(directory.path(), Some(failing));
        let engine = RocksEngine::open(directory.path(), &steps::options()).unwrap();
        let ended = steps::perform(&engine, STEPS, &recording);
        let again = nokv_engine::Engine::write(&engine, &nokv_engine::WriteBatch::new(), true);
        drop(engine);
        let events = recording.end();
        let Some(at) = events.iter().position(|event| matches!(event, Event::SyncFailed { .. })) else { continue };
        struck += 1;
        let failed = &events[at];
        let error = ended.expect_err(&format!("{failed:?}, and the engine went on to the end"));
        assert!(matches!(error, Error::Disk(_)), "{failed:?}: {error}");
        // An import may fail alone: it is prepared aside, in a directory that it makes if need be.
        let in_import = events[..at].iter().rev().find_map(|event| match event {
            Event::Begun(step) => Some(steps::is_import(*step)),
            _ => None,
        });
        let root = std::path::Path::new("");
        let of_import = matches!(failed, Event::SyncFailed { path } if path.starts_with("imports") || path == root);
        let aside = in_import == Some(true) && of_import;
        assert!(again.is_err() || aside, "{failed:?}: it writes again");

        let (mut disk, mut acknowledged) = (Disk::default(), 0);
        for event in &events {
            disk.happen(event);
            if let Event::Acknowledged(step) = event {
                acknowledged = step + 1;
            }
        }
        for cut in [Cut::Worst, Cut::Any, Cut::Best] {
            let left = tempfile::tempdir().unwrap();
            disk.leave(cut, &mut fastrand::Rng::with_seed(failing), left.path());
            let count = steps::recover(left.path());
            let count = count.unwrap_or_else(|wrong| panic!("{failed:?}, then {cut:?}: {wrong}"));
            assert!(count >= acknowledged, "{failed:?}, then {cut:?}: {count} of {acknowledged} steps");
        }
    }
    assert!(struck > FAILING.len() / 2, "only {struck} syncs failed: there were no more");
}

#[test]
fn a_shutdown_after_a_failed_background_sync_of_the_manifest_leaves_a_database_that_opens() {
    for closes in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let recording = Recording::begin(directory.path(), None);
        let engine = RocksEngine::open(directory.path(), &steps::options()).unwrap();
        let mut batch = WriteBatch::new();
        (0..100).for_each(|key| batch.put(Cf::Raw, &[key], &[7; 1_000]));
        engine.write(&batch, true).unwrap();
        let acknowledged = steps::read(&engine);

        // The write buffer is full, so the next write starts a flush. No later write notices that the flush fails.
        let writer = thread::current().id();
        recording.fail_next_sync(move |path| {
            thread::current().id() != writer && path.to_string_lossy().starts_with("MANIFEST-")
        });
        batch.clear();
        batch.delete(Cf::Raw, b"absent");
        // The write fails if the flush has already failed.
        let _ = engine.write(&batch, false);
        let began = Instant::now();
        while engine.statistics().unwrap().background_errors == 0 {
            assert!(began.elapsed() < Duration::from_secs(120), "no flush failed");
            thread::sleep(Duration::from_millis(1));
        }
        if closes {
            // Closing may report the failure or succeed, because the write-ahead log has all writes.
            let _ = engine.close();
        }
        drop(engine);

        let (mut disk, left) = (Disk::default(), tempfile::tempdir().unwrap());
        recording.end().iter().for_each(|event| disk.happen(event));
        disk.leave(Cut::Worst, &mut fastrand::Rng::with_seed(0), left.path());
        let engine = RocksEngine::open(left.path(), &steps::options()).unwrap();
        assert_eq!(steps::read(&engine), acknowledged, "closes: {closes}");
    }
}

#[test]
fn an_import_whose_sync_fails_is_not_left_behind() {
    let outcomes = [0, 1, 2, 3].map(|failing| {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), &steps::options()).unwrap();
        let importer = engine.importer("one").unwrap();
        let recording = Recording::begin(directory.path(), Some(failing));
        let finished = importer.finish();
        recording.end();
        (finished.is_ok(), engine.imports().unwrap().len())
    });
    assert_eq!(outcomes, [(false, 0), (false, 0), (false, 0), (true, 1)]);
}

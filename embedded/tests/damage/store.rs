//! The damage suite on an embedded directory. It has tables and blob files of three runs, tables of an import, and
//! synced commits that are in the log only.

use std::collections::BTreeMap;
use std::path::Path;

use nokv_embedded::{Db, Error};
use nokv_engine::{Cf, Engine as _, RocksEngine, RocksOptions, WriteBatch};
use nokv_percolator::{Key, Timestamp, WriteKind, WriteRecord};

use super::files::Files;
use super::judge::{self, Outcome, Subject};
use super::matrix::{Case, Damage, Ending, History, draw};

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// What was acknowledged: before the watermark was last written back, and in all.
struct Store {
    earlier: Pairs,
    all: Pairs,
}

/// Commits small values one by one, and some that go to blob files.
fn commit(db: &Db, step: usize, pairs: &mut Pairs) {
    let mut random = fastrand::Rng::with_seed(step as u64);
    for number in 0..20 {
        let bytes = if number % 7 == 3 { random.usize(4_100..6_000) } else { random.usize(1..400) };
        let (key, value) = (format!("key {number:02} {step}"), (0..bytes).map(|_| random.u8(..)).collect::<Vec<_>>());
        db.put(&key, value.clone()).unwrap();
        pairs.insert(key.into(), value);
    }
}

/// Imports enough to be loaded as tables.
fn import(db: &Db, pairs: &mut Pairs) {
    let (source, mut export) = (Db::in_memory().unwrap(), Vec::new());
    for number in 0..12u8 {
        // The commit record of the first is as long as a large value.
        let bytes = if number == 0 { 250 } else { 100_000 };
        let (key, value) = (format!("loaded {number:02}"), vec![number; bytes]);
        source.put(&key, value.clone()).unwrap();
        pairs.insert(key.into(), value);
    }
    source.snapshot().iter().export(&mut export).unwrap();
    db.import(&export[..]).unwrap();
}

fn history() -> (History, Store) {
    let folder = tempfile::tempdir().unwrap();
    let (directory, mut all) = (folder.path(), Pairs::new());
    for step in 0..2 {
        commit(&Db::open(directory).unwrap(), step, &mut all);
    }
    let oldest = Files::read(directory);
    let db = Db::open(directory).unwrap();
    commit(&db, 2, &mut all);
    let older = Files::at_rest(directory);
    // It syncs the watermark.
    import(&db, &mut all);
    let (written_back, earlier) = (Files::at_rest(directory), all.clone());
    commit(&db, 3, &mut all);
    let killed = Files::at_rest(directory);
    db.close().unwrap();
    (History { oldest, older, written_back, killed, stopped: Files::read(directory) }, Store { earlier, all })
}

fn contents(db: &Db) -> Result<Pairs, Error> {
    db.snapshot().iter().map(|pair| pair.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
}

impl Subject for Store {
    fn open(&self, directory: &Path) -> Outcome {
        let read = || -> Result<Pairs, Error> {
            let db = Db::open(directory)?;
            let pairs = contents(&db)?;
            db.delete("it takes commits")?;
            db.close().map(|()| pairs)
        };
        let is_within = |part: &Pairs, all: &Pairs| part.iter().all(|(key, value)| all.get(key) == Some(value));
        match read() {
            Ok(found) if found == self.all => Outcome::Intact,
            Ok(found) if is_within(&self.earlier, &found) && is_within(&found, &self.all) => Outcome::LostLatest,
            Ok(found) => Outcome::Wrong(format!("{} of {} keys are there", found.len(), self.all.len())),
            Err(error) => Outcome::Refused(error.to_string()),
        }
    }

    fn check(&self, directory: &Path) -> Result<(), String> {
        Db::open_read_only(directory).and_then(|db| db.verify()).map_err(|error| error.to_string())
    }

    fn salvage(&self, directory: &Path, to: &Path, _: &Case) -> Result<bool, String> {
        let report = nokv_embedded::salvage(directory, to).map_err(|error| error.to_string())?;
        let found = super::salvage::contents(to).map_err(|error| error.to_string())?;
        let is_damaged = found.iter().any(|(key, value)| self.all.get(key) != Some(value));
        let mut missing = self.all.keys().filter(|key| !found.contains_key(*key));
        if is_damaged || missing.any(|key| !super::salvage::is_reported(&report, key)) {
            return Err(format!("{} of {} keys, damaged: {is_damaged}; {report:?}", found.len(), self.all.len()));
        }
        Ok(found == self.all)
    }
}

#[test]
fn a_damaged_directory_has_all_commits_or_is_refused() {
    let (history, store) = history();
    for kind in ["*.sst", "*.blob", "*.log"] {
        assert!(history.killed.of_kind(kind).next().is_some(), "the sample has no {kind}");
    }
    // The logs after every ending; the other files, which do not depend on it, after one.
    let is_kept = |case: &Case| {
        let is_log = case.file.ends_with(".log") || case.file.starts_with("MANIFEST");
        is_log || case.ending == [Ending::Shutdown, Ending::Kill][draw(case.damage) % 2]
    };
    judge::run(&store, history.cases(|cases| cases.into_iter().filter(is_kept).collect()), 2);
}

/// Versions that keep no watermark leave such a directory.
#[test]
fn without_a_watermark_missing_files_are_refused_all_the_same() {
    let (mut history, store) = history();
    history.stopped.0.remove("SYNCED");
    let intact = history.stopped;
    let case = |file: &String| {
        let (file, mut damaged) = (file.clone(), intact.clone());
        damaged.0.remove(&file);
        Case { ending: Ending::Shutdown, damage: Damage::Missing, file, intact: intact.clone(), damaged }
    };
    judge::run(&store, intact.0.keys().map(case).collect(), 2);
}

#[test]
fn a_checkpoint_whose_manifest_is_shortened_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let (db, copy) = (Db::open(folder.path().join("data")).unwrap(), folder.path().join("copy"));
    commit(&db, 0, &mut Pairs::new());
    db.checkpoint(&copy).unwrap();
    let files = Files::read(&copy);
    let name = files.of_kind("MANIFEST-*").next().unwrap();
    let manifest = std::fs::File::options().write(true).open(copy.join(name)).unwrap();
    for size in (0..files.0[name].size).rev().step_by(29) {
        manifest.set_len(size as u64).unwrap();
        let opened = Db::open(&copy).map(drop);
        assert!(matches!(&opened, Err(Error::Corrupt(text)) if text.contains(name)), "{size}: {opened:?}");
    }
}

#[test]
fn a_salvaged_directory_with_longer_inline_values_requires_release_0_4() {
    for bytes in [255, 256] {
        let (folder, value, mut batch) = (tempfile::tempdir().unwrap(), vec![7; bytes], WriteBatch::new());
        let [from, to] = ["data", "new"].map(|name| folder.path().join(name));
        Db::open(&from).unwrap().close().unwrap();
        let engine = RocksEngine::open_embedded(&from, &RocksOptions::default()).unwrap();
        let record = WriteRecord::commit(WriteKind::Put, Timestamp(1), Some(&value));
        batch.put(Cf::Write, &Key::encode(b"key").append_ts(Timestamp(2)), &record.encode());
        engine.write(&batch, true).unwrap();
        engine.close().unwrap();
        drop(engine);
        nokv_embedded::salvage(&from, &to).unwrap();
        assert_eq!(std::fs::read_to_string(to.join("NOKV")).unwrap().contains("0.4"), bytes > 255);
        assert_eq!(super::salvage::contents(&to).unwrap(), Pairs::from([(b"key".to_vec(), value)]));
    }
}

#[test]
fn no_bit_of_the_format_marker_costs_data() {
    let (history, store) = history();
    let Some(marker) = history.stopped.0.get("NOKV").filter(|marker| marker.used.ends_with(b"3\n")) else { panic!() };
    // One bit turns this format into each of the others.
    let case = |digit: u8| {
        let mut damaged = history.stopped.clone();
        damaged.0.get_mut("NOKV").unwrap().used[marker.size - 2] = digit;
        let (ending, damage, intact) = (Ending::Shutdown, Damage::BitFlipped, history.stopped.clone());
        Case { ending, damage, file: "NOKV".to_owned(), intact, damaged }
    };
    judge::run(&store, (0..8).map(|bit| case(b'3' ^ (1 << bit))).collect(), 2);
}

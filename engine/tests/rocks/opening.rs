//! Opening: refusals, and their texts.
//! A directory of another program is left alone.

use std::fs;
use std::path::Path;

use nokv_engine::{
    Cf, CfStatistics, Cursor as _, Engine, Error, KeyRange, ReadView as _, RocksEngine, RocksOptions, WriteBatch,
    raft_keys,
};
use rocksdb::{DB, Options};

use crate::rocks::child::{Running, Task};

fn open(directory: &Path) -> Result<RocksEngine, Error> {
    RocksEngine::open(directory, &RocksOptions::default())
}

fn reason(result: Result<RocksEngine, Error>, directory: &Path) -> String {
    match result {
        Err(Error::Open { path, reason }) => {
            assert_eq!(path, directory.display().to_string());
            reason
        }
        other => panic!("{other:?}"),
    }
}

fn assert_in_use(result: Result<RocksEngine, Error>, directory: &Path) {
    let text = result.expect_err("it is open already").to_string();
    let expected = format!("engine: cannot open {}: in use by another process (", directory.display());
    assert!(text.starts_with(&expected), "{text}");
}

#[test]
fn a_missing_directory_is_made() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("a/b");
    drop(open(&directory).unwrap());
    open(&directory).unwrap();
}

#[test]
fn an_operators_file_named_archive_does_not_prevent_opening_or_closing() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()).unwrap());
    // RocksDB looks for old write-ahead logs in a subdirectory of this name.
    fs::write(directory.path().join("archive"), "notes").unwrap();
    open(directory.path()).unwrap().close().unwrap();
    assert_eq!(fs::read(directory.path().join("archive")).unwrap(), b"notes");
}

#[test]
fn a_directory_in_use_by_another_process_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut child = Running::start(Task::Hold, directory.path(), None);
    assert!(child.line("open").is_some());
    assert_in_use(open(directory.path()), directory.path());
    child.kill("");
    open(directory.path()).unwrap();
}

#[test]
fn a_directory_in_use_by_this_process_is_refused_until_the_last_view_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    let view = engine.view();
    assert_in_use(open(directory.path()), directory.path());
    drop(engine);
    assert_in_use(open(directory.path()), directory.path());
    drop(view);
    open(directory.path()).unwrap();
}

#[test]
fn a_directory_with_other_files_is_refused_and_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("letter.txt"), "dear").unwrap();
    let reason = reason(open(directory.path()), directory.path());
    assert!(reason.contains("choose an empty directory (this one contains \""), "{reason}");
    let names: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["letter.txt"]);
}

#[test]
fn a_directory_of_another_format_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("NOKV"), "nokv engine, format 4\n").unwrap();
    let reason = reason(open(directory.path()), directory.path());
    assert!(reason.contains("another version of NoKV") && reason.contains("format 4"), "{reason}");
}

/// Nodes of before begin a cluster in a directory without an identity: they must not read one that has data.
#[test]
fn an_embedded_directory_has_a_format_that_older_nodes_refuse_and_this_one_reads() {
    let directory = tempfile::tempdir().unwrap();
    let open_embedded = || RocksEngine::open_embedded(directory.path(), &RocksOptions::default());
    let marker = || fs::read_to_string(directory.path().join("NOKV")).unwrap();
    drop(open_embedded().unwrap());
    assert_eq!(marker(), "nokv engine, format 3\n");
    drop(open(directory.path()).unwrap());
    drop(open_embedded().unwrap());
    assert_eq!(marker(), "nokv engine, format 3\n", "it stays one");
}

#[test]
fn a_directory_of_a_node_is_opened_as_embedded_only_to_see_whose_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let open_embedded = || RocksEngine::open_embedded(directory.path(), &RocksOptions::default());
    let engine = open(directory.path()).unwrap();
    assert_eq!(fs::read_to_string(directory.path().join("NOKV")).unwrap(), "nokv engine, format 2\n");
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raft, &raft_keys::store_ident_key(), b"identity");
    drop(engine);
    assert!(reason(open_embedded(), directory.path()).contains("created by a server that never used it"));
    open(directory.path()).unwrap().write(&batch, true).unwrap();
    open_embedded().unwrap();
}

/// The program that made it can go on with it, should an upgrade be taken back.
#[test]
fn a_directory_of_the_first_format_stays_one() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("NOKV"), "nokv engine, format 1\n").unwrap();
    for _ in 0..2 {
        let engine = open(directory.path()).unwrap();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, b"key", b"value");
        engine.write(&batch, true).unwrap();
        engine.flush().unwrap();
        engine.clear_range(KeyRange::ALL).unwrap();
        let view = engine.view();
        let mut cursor = view.cursor(Cf::RawV2, KeyRange::ALL).unwrap();
        cursor.seek_to_last().unwrap();
        assert_eq!((cursor.key(), engine.get(Cf::RawV2, b"key").unwrap()), (None, None));
        assert_eq!(engine.cf_statistics(Cf::RawV2).unwrap(), CfStatistics::default());
        batch.put(Cf::RawV2, b"key", b"value");
        assert!(matches!(engine.write(&batch, false), Err(Error::Corrupt { .. })), "never lost in silence");
        assert_eq!(engine.get(Cf::Raw, b"key").unwrap(), None, "whole or not at all");
    }
    let families = DB::list_cf(&Options::default(), directory.path()).unwrap();
    assert_eq!(families, ["default", "lock", "write", "raw", "raft"]);
}

#[test]
fn a_first_opening_that_was_cut_short_is_made_good() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("NOKV.tmp"), "nokv en").unwrap();
    open(directory.path()).unwrap();
}

#[test]
fn a_file_where_the_directory_should_be_is_refused() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("file");
    fs::write(&path, "").unwrap();
    assert!(!reason(open(&path), &path).is_empty());
}

#[test]
fn a_missing_file_is_corruption() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Write, b"key", b"value");
    engine.write(&batch, true).unwrap();
    engine.flush().unwrap();
    drop(engine);
    let tables = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
    let table = tables.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).last().unwrap();
    fs::remove_file(table).unwrap();
    let result = open(directory.path());
    assert!(matches!(result, Err(Error::CorruptFile(_))), "{result:?}");
}

#[test]
fn a_damaged_table_is_corruption_where_it_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    for key in 0..100u8 {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, &[key], &[key; 100]);
        engine.write(&batch, false).unwrap();
    }
    engine.flush().unwrap();
    drop(engine);
    let tables = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
    for table in tables.filter(|path| path.extension().is_some_and(|extension| extension == "sst")) {
        let mut bytes = fs::read(&table).unwrap();
        bytes[20] ^= 0xff;
        fs::write(&table, bytes).unwrap();
    }
    let engine = open(directory.path()).unwrap();
    let result = engine.get(Cf::Write, &[1]);
    assert!(matches!(result, Err(Error::CorruptFile(_))), "{result:?}");
}

#[test]
fn imports_go_on_after_their_folder_was_removed() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    fs::remove_dir(directory.path().join("imports")).unwrap();
    assert_eq!(engine.imports().unwrap(), [""; 0]);
    engine.importer("one").unwrap().finish().unwrap();
    assert_eq!(engine.imports().unwrap(), ["one"]);
}

/// Ingests an import after `change` was made to its folder, and a restart. Returns whether its last key is there.
fn ingest_after(change: impl Fn(&Path)) -> Result<bool, Error> {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    let mut importer = engine.importer("one").unwrap();
    Cf::DATA.into_iter().for_each(|cf| importer.add(cf, b"k", b"v").unwrap());
    importer.finish().unwrap();
    change(&directory.path().join("imports/one"));
    drop(engine);
    let engine = open(directory.path()).unwrap();
    engine.ingest("one", &[KeyRange::new(b"a", b"z")])?;
    engine.discard_import("one")?;
    assert_eq!(fs::read_dir(directory.path().join("imports")).unwrap().count(), 0);
    Ok(engine.get(Cf::RawV2, b"k")?.is_some())
}

/// Returns how many entries of `folder` it has removed.
fn remove_entries(folder: &Path, is_removed: fn(&Path) -> bool) -> usize {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).filter(|path| is_removed(path));
    entries.map(|path| fs::remove_file(&path).or_else(|_| fs::remove_dir(&path)).unwrap()).count()
}

#[test]
fn an_import_that_has_lost_tables_is_refused() {
    let is_first: fn(&Path) -> bool = |path| path.to_string_lossy().ends_with("-000000.sst");
    for is_removed in [is_first, Path::is_file, Path::exists] {
        let refused = ingest_after(|import| assert_ne!(remove_entries(import, is_removed), 0));
        assert!(matches!(refused, Err(Error::Corrupt { .. })), "{refused:?}");
    }
    assert!(ingest_after(|import| fs::write(import.join("._2-000000.sst"), "of macOS").unwrap()).unwrap());
    let as_of_release_0_3 = |import: &Path| {
        remove_entries(import, Path::is_dir);
        fs::remove_dir(import.with_extension("counted")).unwrap();
    };
    assert!(ingest_after(as_of_release_0_3).unwrap());
}

#[test]
fn an_import_that_loses_a_table_while_it_is_written_does_not_finish() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path()).unwrap();
    let mut importer = engine.importer("one").unwrap();
    let (unfinished, value) = (directory.path().join("imports/one.tmp"), vec![0; 1 << 20]);
    // The queue to the thread that writes tables is bounded.
    let removed = (0..=u8::MAX).any(|key| {
        importer.add(Cf::Default, &[key], &value).unwrap();
        remove_entries(&unfinished, Path::is_file) > 0
    });
    assert!(removed && importer.finish().is_err());
    assert_eq!(fs::read_dir(directory.path().join("imports")).unwrap().count(), 0);
}

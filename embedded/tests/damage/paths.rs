//! Paths that are derived from the user's, or kept for later; the lock; what a new file system has in its root.
//! One test changes the working directory, so all others in this program use absolute paths.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use nokv_embedded::{Db, Error, RocksOptions};

use super::files::Files;

#[test]
fn a_checkpoint_touches_nothing_beside_its_destination() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    fs::create_dir(path("backup.tmp")).unwrap();
    fs::write(path("backup.tmp/notes.txt"), "mine").unwrap();
    let db = Db::open(path("index.tmp")).unwrap();
    db.put("key", "value").unwrap();
    db.checkpoint(path("backup/")).unwrap();
    assert_eq!(fs::read(path("backup.tmp/notes.txt")).unwrap(), b"mine");
    db.checkpoint(path("index")).unwrap();
    std::os::unix::fs::symlink("nowhere", path("link")).unwrap();
    assert!(matches!(db.checkpoint(path("link")), Err(Error::Open { .. })));
    db.close().unwrap();
    for name in ["index.tmp", "index", "backup"] {
        assert_eq!(Db::open(path(name)).unwrap().get("key").unwrap().unwrap(), "value", "{name}");
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 5, "nothing is left over");
}

#[test]
fn a_relative_path_does_not_follow_the_working_directory() {
    let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::create_dir(second.path().join("data")).unwrap();
    let before = std::env::current_dir().unwrap();
    std::env::set_current_dir(first.path()).unwrap();
    let small = RocksOptions { write_buffer_bytes: 64 << 10, ..RocksOptions::default() };
    let db = Db::builder("data").rocks(small).open().unwrap();
    assert_eq!(Db::open("data").unwrap_err(), Error::InUse { path: "data".to_owned() });
    std::env::set_current_dir(second.path()).unwrap();
    for key in 0..40u8 {
        db.put([key], vec![key; 20_000]).unwrap();
    }
    db.checkpoint(first.path().join("copy")).unwrap();
    db.close().unwrap();
    std::env::set_current_dir(before).unwrap();
    assert_eq!(Files::read(&second.path().join("data")).0.len(), 0);
    for name in ["data", "copy"] {
        assert_eq!(Db::open(first.path().join(name)).unwrap().snapshot().iter().map(Result::unwrap).count(), 40);
    }
}

#[test]
fn the_lock_ends_with_the_last_handle_while_other_threads_start_programs() {
    let (folder, is_over) = (tempfile::tempdir().unwrap(), AtomicBool::new(false));
    let refused = std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::process::Command::new("true").current_dir("/").status().unwrap();
                }
            });
        }
        let refused: Vec<Error> = (0..40).filter_map(|_| Db::open(folder.path()).err()).collect();
        is_over.store(true, Ordering::Relaxed);
        refused
    });
    assert_eq!(refused, []);
}

#[test]
fn the_root_of_a_new_file_system_counts_as_empty() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("lost+found")).unwrap();
    Db::open(folder.path()).unwrap().put("key", "value").unwrap();
    assert_eq!(Db::open(folder.path()).unwrap().get("key").unwrap().unwrap(), "value");
}

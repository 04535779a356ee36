//! What the errors advise can be done: the data of a node that does not start is exported, and served again.
//! Directories of released versions, which have no watermarks, are refused where their parts do not fit together.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use super::files::Files;
use super::node::{Suspect, binary, db};
use crate::harness::until;

fn flip(file: &Path, at: u64) {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(file).unwrap(), [0]);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
}

/// The error of a start, which must fail and change nothing.
fn refusal(workdir: &Path) -> String {
    let before = Files::read(workdir);
    let Err(error) = Suspect::start(workdir, None, &[]) else { panic!("it starts") };
    assert_eq!(before.differences(&Files::read(workdir)), [] as [&str; 0], "{error}");
    error
}

#[test]
fn the_data_of_a_node_that_does_not_start_is_exported_and_served_again() {
    let folder = tempfile::tempdir().unwrap();
    let [workdir, export, restored] = ["data", "export", "restored"].map(|name| folder.path().join(name));
    // As on a new disk.
    fs::create_dir_all(workdir.join("lost+found")).unwrap();
    db(&workdir, &["put", "apple", "red"]).unwrap();
    let node = Suspect::start(&workdir, None, &[]).unwrap();
    node.ask(&["put", "pear", "green"]).unwrap();
    node.stop();

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let flags = ["serve", "--status-addr", "off", "--addr", &taken.local_addr().unwrap().to_string()];
    assert!(super::node::run(&[&flags[..], &["--workdir", workdir.to_str().unwrap()]].concat()).is_err());
    assert_eq!(db(&workdir, &["get", "pear"]).unwrap(), "green\n", "a failed start is no crash");

    // In the head of the file, and in its first record.
    let files = Files::read(&workdir);
    let oldest = files.of_kind("raft-log/*.raft").next().unwrap();
    for at in [10, 4_120] {
        flip(&workdir.join(oldest), at);
        let error = refusal(&workdir);
        assert!(error.contains(oldest.trim_start_matches("raft-log/")) && error.contains("nokv db export"), "{error}");
        flip(&workdir.join(oldest), at);
    }
    flip(&workdir.join(oldest), 10);
    assert_eq!(db(&workdir, &["scan"]).unwrap(), "apple\tred\npear\tgreen\n");

    // As after a crash.
    fs::remove_file(workdir.join("STOPPED")).unwrap();
    let words = ["export", export.to_str().unwrap(), "--allow-incomplete"];
    assert!(db(&workdir, &words[..2]).unwrap_err().contains("--allow-incomplete"));
    db(&workdir, &words).unwrap();
    db(&restored, &["import", export.to_str().unwrap()]).unwrap();
    assert_eq!(Suspect::start(&restored, None, &[]).unwrap().ask(&["scan"]).unwrap(), "apple\tred\npear\tgreen\n");
}

#[test]
fn an_export_says_when_writes_are_only_in_the_raft_log() {
    for (is_flushed, flags, warning) in [
        (true, &["--allow-incomplete"][..], "Raft log entries are not applied to the database"),
        (false, &[], "has lost the store identity"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let workdir = folder.path().join("data");
        if is_flushed {
            Suspect::start(&workdir, None, &[]).unwrap().stop();
        }
        // It is killed when it is dropped.
        Suspect::start(&workdir, None, &[]).unwrap().ask(&["put", "pear", "green"]).unwrap();
        // The manual's repair of a damaged write-ahead log.
        for log in Files::read(&workdir).of_kind("*.log") {
            fs::write(workdir.join(log), []).unwrap();
        }
        fs::remove_file(workdir.join("SYNCED")).unwrap();
        let mut export = Command::new(binary());
        export.args(["db", "export", "--dir"]).args([&workdir, &folder.path().join("export")]).args(flags);
        let said = String::from_utf8(export.output().unwrap().stderr).unwrap();
        assert!(said.contains(warning), "{said}");
    }
}

#[test]
fn a_directory_of_a_released_version_is_refused_without_any_of_its_parts() {
    let folder = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/formats-2-3.tar.gz");
    assert!(Command::new("tar").args(["xzf", archive, "-C"]).arg(folder.path()).status().unwrap().success());
    let (workdir, aside) = (folder.path().join("stopped"), folder.path().join("aside"));
    for name in ["CURRENT", "placement", "placement/CURRENT", "raft-log", "raft-log/000003.raft"] {
        fs::rename(workdir.join(name), &aside).unwrap();
        let error = refusal(&workdir);
        assert!(error.contains(name.rsplit(['/', '.']).next().unwrap()), "{name}: {error}");
        fs::rename(&aside, workdir.join(name)).unwrap();
    }
    flip(&workdir.join("raft-log/000003.raft"), 10);
    assert!(refusal(&workdir).contains("000003.raft"));
}

#[test]
fn a_low_limit_of_open_files_is_named_at_the_start() {
    let (folder, mut command) = (tempfile::tempdir().unwrap(), Command::new("sh"));
    command.args(["-c", "ulimit -n 200 && exec \"$0\" \"$@\"", &binary()]);
    let node = Suspect::start_by(command, folder.path(), None, &[]).unwrap();
    until("the log is written", || node.log().contains("store started"));
    let log = node.log();
    assert!(log.lines().any(|line| line.contains("open file limit") && line.contains("200")), "{log}");
    let error = nokv_engine::Error::Disk("IO error: While open a file: Too many open files".to_owned()).to_string();
    assert!(error.contains("ulimit -n") && !error.contains("disk failed"), "{error}");
    let error = nokv_engine::Error::Disk("raft log 1.log: Permission denied".to_owned()).to_string();
    assert!(error.contains("chown -R") && !error.contains("disk failed"), "{error}");
}

//! `nokv backup enable`, `status` and `disable`, and the defaults of `nokv restore`: the drills of the manual, and the
//! mistakes with locations, keys, retention periods and clocks that must not cost data.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use nokv_backup::log::Segment;
use nokv_backup::{DirectoryTarget, Manifest, Part, Storage};
use nokv_percolator::Timestamp;
use serde_json::Value;
use tempfile::TempDir;

use super::checks::refuses;
use super::jobs::{does, put, until_logged, words};
use crate::harness::{Node, until};

/// A directory for nodes, and the path of an empty directory for backups in it.
fn site() -> (TempDir, String) {
    let dir = TempDir::new().unwrap();
    let backups = dir.path().join("backups");
    fs::create_dir(&backups).unwrap();
    let path = backups.to_str().unwrap().to_owned();
    (dir, path)
}

fn start(dir: &TempDir, name: &str, flags: &[&str]) -> Node {
    let node = Node::start(&dir.path().join(name), flags);
    does(&node, "backup schedule show");
    node
}

fn enable(path: &str) -> String {
    format!("backup enable {path} --keep 7d --flush-interval 1s")
}

/// The standard error of a command that must succeed.
#[track_caller]
fn notes(node: &Node, line: &str) -> String {
    let (code, out, err) = node.run(&words(line));
    assert_eq!(code, 0, "{line}: {out}{err}");
    err
}

fn keys(node: &Node) -> Vec<String> {
    node.does(&words("scan")).lines().map(|line| line.split('\t').next().unwrap().to_owned()).collect()
}

fn complete(node: &Node) -> Vec<Value> {
    let list = does(node, "backup list");
    list["backups"].as_array().unwrap().iter().filter(|it| it["state"] == "complete").cloned().collect()
}

/// Makes at least four scheduled full backups, and removes the schedule.
fn fill(node: &Node) -> Vec<Value> {
    does(node, "backup schedule set --every 1s --keep 1d");
    until("four backups", || complete(node).len() >= 4);
    does(node, "backup schedule set --every 1d --keep 1d");
    until("the last backup", || does(node, "backup schedule show")["last_backup"].is_u64());
    does(node, "backup schedule remove");
    complete(node)
}

/// Waits until a node reads the named pipe `file`: only then can it be opened for writing.
fn until_read(file: &Path) -> File {
    until("a reader", || OpenOptions::new().write(true).custom_flags(nix::libc::O_NONBLOCK).open(file))
}

#[test]
fn a_copy_of_a_running_location_restores_the_newest_data_once_it_is_enabled() {
    let (dir, path) = site();
    let (first, copy) = (start(&dir, "first", &[]), format!("{path}-copy"));
    put(&first, "a");
    does(&first, &enable(&path));
    // The copy fails if a temporary file is renamed meanwhile.
    until("a copy", || Command::new("cp").args(["-rT", &path, &copy]).status().unwrap().success());
    put(&first, "b");
    does(&first, &enable(&copy));
    drop(first);

    let second = start(&dir, "second", &[]);
    notes(&second, &format!("restore {copy}"));
    assert_eq!(keys(&second), ["a", "b"]);
}

#[test]
fn a_copy_that_replaces_its_location_restores_the_newest_data_after_a_take_over() {
    let (dir, path) = site();
    let (first, copy) = (start(&dir, "first", &[]), format!("{path}-copy"));
    put(&first, "a");
    does(&first, &enable(&path));
    until("a copy", || Command::new("cp").args(["-rT", &path, &copy]).status().unwrap().success());
    until_logged(&first, put(&first, "b"));
    does(&first, "backup log stop");
    fs::rename(&path, dir.path().join("former")).unwrap();
    fs::rename(&copy, &path).unwrap();
    does(&first, &format!("{} --take-over", enable(&path)));
    drop(first);

    let second = start(&dir, "second", &[]);
    notes(&second, &format!("restore {path}"));
    assert_eq!(keys(&second), ["a", "b"]);
}

/// Starts a node that cannot write to a read-only directory, even if the test runs as root.
fn start_unprivileged(dir: &TempDir) -> Node {
    if dir.path().metadata().unwrap().uid() != 0 {
        return start(dir, "data", &[]);
    }
    let (serve, mut command) = (Node::command(&dir.path().join("data"), &[]), Command::new("setpriv"));
    command.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override"]).arg(serve.get_program());
    let node = Node::spawn(command.args(serve.get_args()).env("NOKV_ADDR", ""));
    does(&node, "backup schedule show");
    node
}

fn set_mode(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[test]
fn an_unwritable_location_does_not_stop_the_log_and_a_stopped_log_is_a_problem() {
    let (dir, path) = site();
    let (node, new) = (start_unprivileged(&dir), format!("{path}-new"));
    does(&node, &enable(&path));
    fs::create_dir(&new).unwrap();
    set_mode(&new, 0o555);
    for line in [format!("{} --dry-run", enable(&new)), enable(&new)] {
        let (code, _, error) = node.run(&words(&line));
        assert!(code == 1 && error.contains("probe-"), "{line}: {code}: {error}");
    }
    assert_eq!(node.json(&words("backup status"))["log_state"], "running");
    does(&node, "backup log stop");
    let (code, status, _) = node.run(&words("cluster status"));
    assert!(code == 1 && status.contains("the log backup is stopped"), "{status}");
}

#[test]
fn enable_shortens_the_retention_even_if_the_log_cannot_start() {
    let (dir, path) = site();
    let (node, shorter) = (start_unprivileged(&dir), enable(&path).replace("--keep 7d", "--keep 1d"));
    does(&node, &enable(&path));
    does(&node, "backup log stop");
    let markers = fs::read_dir(format!("{path}/log")).unwrap().next().unwrap().unwrap().path().join("markers");
    set_mode(&markers, 0o555);
    let (code, _, error) = node.run(&words(&shorter));
    set_mode(&markers, 0o755);
    assert!(code == 3 && error.contains("--keep is changed"), "{code}: {error}");
    assert_eq!(does(&node, "backup schedule show")["schedule"]["keep_s"], 86_400);
    does(&node, &shorter);
}

#[test]
fn all_data_is_lost_twice_and_a_restore_without_options_loses_nothing() {
    let (dir, path) = site();
    let first = start(&dir, "first", &[]);
    assert_eq!(first.run(&words("backup status")).0, 1);
    put(&first, "a");
    let status = first.does(&words(&enable(&path)));
    assert!(status.starts_with("restorable:  from ") && status.ends_with("no problems found\n"), "{status}");
    let written = put(&first, "b");
    until("the status", || first.json(&words("backup status"))["restorable"][0]["to"].as_u64() >= Some(written));
    drop(first);

    let second = start(&dir, "second", &[]);
    assert!(notes(&second, &format!("restore {path}")).contains("--take-over"));
    assert_eq!(keys(&second), ["a", "b"]);
    refuses(&second, &enable(&path), "belongs to cluster");
    does(&second, &format!("{} --take-over", enable(&path)));
    put(&second, "c");
    does(&second, "backup disable");
    assert_eq!(second.json(&words("backup status"))["log_state"], "stopped");
    drop(second);

    let third = start(&dir, "third", &[]);
    does(&third, &format!("restore {path}"));
    assert_eq!(keys(&third), ["a", "b", "c"]);
}

#[test]
fn a_mistaken_deletion_is_undone_to_the_original_keys() {
    let (dir, path) = site();
    let node = start(&dir, "data", &[]);
    does(&node, &enable(&path));
    let [_, before] = ["orders/1", "orders/2"].map(|key| put(&node, key));
    does(&node, "delete --prefix orders/");
    until_logged(&node, put(&node, "orders/3"));
    let later = dir.path().join("later.nokv");
    node.does(&words(&format!("export {} --prefix orders/", later.display())));
    does(&node, "delete --prefix orders/");
    does(&node, &format!("restore --prefix orders/ --to {before}"));
    node.does(&words(&format!("load {}", later.display())));
    assert_eq!(keys(&node), ["orders/1", "orders/2", "orders/3"]);
    let written = put(&node, "orders/4");
    until("the restored keys are backed up", || {
        let status = node.json(&words("backup status"));
        status["restorable"].as_array().unwrap().last().unwrap()["to"].as_u64() >= Some(written)
    });
}

#[test]
fn enable_rejects_an_unsuitable_directory_and_a_period_below_the_interval() {
    let (dir, path) = site();
    let node = start(&dir, "data", &[]);
    refuses(&node, &enable(&format!("{path}/missing")), "does not exist");
    refuses(&node, &enable(dir.path().to_str().unwrap()), "is not empty");
    refuses(&node, &format!("backup create --location {}/data", dir.path().display()), "inside a data directory");
    refuses(&node, &enable("backups"), "expected an absolute path");
    refuses(&node, &format!("backup enable {path} --keep 6m"), "m means minutes");
    does(&node, &format!("{} --dry-run", enable(&path)));
    assert_eq!(Path::new(&path).read_dir().unwrap().count(), 0);
    let listed = start(&dir, "listed", &["--backup-location", &format!("{path}/own")]);
    refuses(&listed, &enable(&path), "is not allowed");
}

#[test]
fn the_folders_of_another_program_are_neither_listed_nor_deleted() {
    let (dir, path) = site();
    let (node, data) = (start(&dir, "data", &[]), Path::new(&path).join("backups/20250101/data"));
    fs::create_dir_all(&data).unwrap();
    fs::write(data.join("dump"), "of another program").unwrap();
    for command in ["backup delete 20250101", "backup list", "backup create", "backup log start"] {
        refuses(&node, &format!("{command} --location {path}"), "is not empty");
    }
    refuses(&node, &format!("restore {path}"), "is not empty");
    assert!(data.join("dump").exists());
}

#[test]
fn enable_begins_anew_in_an_emptied_location_and_fails_if_a_problem_remains() {
    let (dir, path) = site();
    let (node, rarely) = (start(&dir, "data", &[]), format!("backup enable {path} --keep 7d --flush-interval 60s"));
    does(&node, &rarely);
    // Nothing is being written after the first upload.
    until_logged(&node, node.json(&words("backup log status"))["start"].as_u64().unwrap() + 1);
    fs::rename(&path, dir.path().join("former")).unwrap();
    fs::create_dir_all(&path).unwrap();
    let written = put(&node, "a");
    let status = does(&node, &format!("{} --take-over", enable(&path)));
    assert!(status["restorable"][0]["from"].as_u64() > Some(written), "{status}");
    let written = put(&node, "b");
    until("the log", || node.json(&words("backup status"))["restorable"][0]["to"].as_u64() >= Some(written));

    fs::rename(Path::new(&path).join("log"), dir.path().join("log")).unwrap();
    until("the problem", || node.run(&words("backup status")).0 == 1);
    let (code, out, err) = node.run(&words(&enable(&path)));
    assert!(code == 3 && out.contains("problem: "), "{code}: {out}{err}");
}

#[test]
fn a_restore_from_the_first_allowed_location_names_another_that_has_newer_data() {
    let (dir, path) = site();
    let [one, two] = ["one", "two"].map(|name| format!("{path}/{name}"));
    let flags = ["--backup-location", one.as_str(), "--backup-location", two.as_str()];
    let [old, new] = ["old", "new"].map(|name| start(&dir, name, &flags));
    put(&old, "a");
    does(&old, "backup create");
    does(&old, &enable(&two));
    assert!(notes(&new, "restore --dry-run").contains(&format!("{two} has newer data")));
    assert!(!notes(&new, &format!("restore {one} --dry-run")).contains("has newer data"));
}

#[test]
fn a_restore_from_an_older_location_names_the_later_log_and_the_newer_folder() {
    let (dir, path) = site();
    let flags = ["--backup-location", path.as_str()];
    let first = start(&dir, "first", &flags);
    does(&first, "backup log start --flush-interval 1s");
    put(&first, "a");
    does(&first, "backup create");
    until_logged(&first, put(&first, "b"));
    drop(first);

    let second = start(&dir, "second", &flags);
    for line in ["restore --dry-run", "restore"] {
        assert!(notes(&second, line).contains("the log backup continues to"), "{line}");
    }
    assert_eq!(keys(&second), ["a"]);
    does(&second, &format!("backup schedule set --every 1d --keep 7d --location {path}/own"));
    let own = until("a backup", || does(&second, "backup schedule show")["last_backup"].as_u64().ok_or("none"));
    assert_eq!(complete(&second)[0]["id"], own, "the cluster's own location is the default");

    let third = start(&dir, "third", &flags);
    for line in ["backup list", "restore --to latest --dry-run"] {
        assert!(notes(&third, line).contains(&format!("{path}/own has newer")), "{line}");
    }
}

#[test]
fn a_rehearsal_writes_beside_the_owner_and_neither_deletes_nor_replaces_its_backups() {
    let (dir, path) = site();
    let [owner, rehearsal, new] =
        ["owner", "rehearsal", "new"].map(|it| start(&dir, it, &["--backup-location", &path]));
    put(&owner, "a");
    let first = does(&owner, "backup create")["id"].clone();
    does(&rehearsal, "restore");
    put(&rehearsal, "test");
    does(&rehearsal, "backup log start --flush-interval 1s");
    refuses(&new, "restore --to latest", "which has no backup");
    does(&rehearsal, "backup log stop");
    assert!(notes(&rehearsal, "backup create").contains("belongs to cluster"));
    let rehearsed = complete(&rehearsal)[1]["id"].clone();
    refuses(&rehearsal, &format!("backup delete {first}"), "--take-over");
    // The owner may be lost, or only between two backups.
    for line in ["restore", "restore --to latest"] {
        refuses(&new, line, "(the owner)");
    }
    put(&owner, "b");
    assert!(!notes(&owner, "backup create").contains("belongs to cluster"));
    does(&owner, &format!("backup delete {first}"));
    refuses(&new, &format!("restore --to {rehearsed}"), "choose with --history");
    assert!(notes(&new, "restore").contains("this restore uses history"));
    assert_eq!(keys(&new), ["a", "b"]);
    does(&rehearsal, &format!("backup delete {rehearsed}"));
}

#[test]
fn a_new_history_and_a_new_log_get_a_backup_at_once_and_the_newest_history_is_restored() {
    let (dir, path) = site();
    let node = start(&dir, "data", &["--backup-location", &path]);
    put(&node, "a");
    does(&node, "backup schedule set --every 1d --keep 7d");
    until("the first backup", || complete(&node).len() == 1);
    put(&node, "b");
    node.does(&words("recover rewound"));
    until("a backup of the new history", || complete(&node).len() >= 2);
    does(&node, "backup log start --flush-interval 1s");
    until("a backup that the log continues", || does(&node, "backup list")["windows"][0].is_object());

    let (backups, new) = (complete(&node), start(&dir, "new", &["--backup-location", &path]));
    let generation = node.json(&words("cluster status"))["history"]["id"].as_str().unwrap().to_owned();
    let chosen = |flags: &str| does(&new, &format!("restore --dry-run{flags}"))["backup"].clone();
    assert_eq!(chosen(&format!(" --history {}", backups[0]["history"])), backups[0]["id"]);
    for flags in [String::new(), format!(" --history {generation}")] {
        assert_eq!(chosen(&flags), backups[backups.len() - 1]["id"], "{flags}");
    }
}

#[test]
fn a_node_that_joins_needs_no_flag_and_one_with_another_key_is_reported() {
    let (dir, path) = site();
    let first = start(&dir, "first", &["--backup-location", &path]);
    put(&first, "a");
    does(&first, "backup schedule set --every 1d --keep 7d");
    until("the first backup", || complete(&first).len() == 1);
    let _second = start(&dir, "second", &["--join", &first.address]);
    does(&first, "backup create");
    let key = dir.path().join("key");
    fs::write(&key, "5".repeat(64)).unwrap();
    let _third = start(&dir, "third", &["--join", &first.address, "--backup-key-file", key.to_str().unwrap()]);
    for line in ["backup status", "cluster status"] {
        until(line, || {
            let (code, out, _) = first.run(&words(line));
            code == 1 && out.contains("a store cannot use the backup location")
        });
    }
}

#[test]
fn a_changed_or_missing_key_stops_the_backups_and_is_reported() {
    let (dir, path) = site();
    let [kept, other] = ["1", "2"].map(|digit| {
        let file = dir.path().join(digit);
        fs::write(&file, digit.repeat(64)).unwrap();
        file.to_str().unwrap().to_owned()
    });
    let node = start(&dir, "data", &["--backup-key-file", &kept]);
    let fingerprint = does(&node, &enable(&path))["key_fingerprint"].as_str().unwrap().to_owned();
    drop(node);
    for flags in [vec!["--backup-key-file", other.as_str()], vec![]] {
        let node = start(&dir, "data", &flags);
        refuses(&node, "backup create", &format!("is written with key {fingerprint}"));
        let (code, out, _) = node.run(&words("backup status"));
        assert!(code == 1 && out.contains(&fingerprint) && out.starts_with("restorable:  unknown\n"), "{out}");
    }
    let node = start(&dir, "data", &["--backup-key-file", &kept]);
    until_logged(&node, put(&node, "a"));
    does(&node, "backup verify");
}

#[test]
fn a_shorter_retention_period_is_previewed_keeps_two_full_backups_and_leaves_events() {
    let (dir, path) = site();
    let node = start(&dir, "data", &["--backup-location", &path]);
    put(&node, "a");
    let ids = |backups: &[Value]| Vec::from_iter(backups.iter().map(|it| it["id"].clone()));
    let all = ids(&fill(&node));
    let ((expired, kept), shorten) = (all.split_at(all.len() - 2), "backup schedule set --every 1d --keep 1s");
    // A full backup that is due would let retention delete one more.
    let outside = &all[..all.len() - 1];
    until("the preview", || does(&node, &format!("{shorten} --dry-run"))["backups"].as_array().unwrap() == outside);
    refuses(&node, &format!("backup enable {path} --every 1s --keep 1s"), "add --yes");
    assert_eq!(ids(&complete(&node)), all);
    assert!(notes(&node, shorten).contains(&format!("retention can delete {} backups", outside.len())));
    until("retention", || ids(&complete(&node)) == kept);
    until("the events", || {
        let events = node.does(&words("cluster events --kind backup"));
        expired.iter().all(|id| events.contains(&format!("backup {id} in file://{path} deleted by retention")))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_made_while_a_store_verifies_a_file_for_retention() {
    let (dir, path) = site();
    let node = start(&dir, "data", &["--backup-location", &path]);
    let large = Vec::from_iter(std::iter::repeat_with(rand::random::<u8>).take(1_500_000));
    node.client().put("large", large).await.unwrap();
    let backups = fill(&node);
    let data = Path::new(&path).join(format!("backups/{}/data", backups[backups.len() - 2]["id"]));
    let (file, aside) = (data.read_dir().unwrap().next().unwrap().unwrap().path(), dir.path().join("aside"));
    fs::rename(&file, &aside).unwrap();
    nix::unistd::mkfifo(&file, nix::sys::stat::Mode::S_IRWXU).unwrap();
    does(&node, "backup schedule set --every 1d --keep 1s");
    let pipe = until_read(&file);
    does(&node, "backup create");
    assert_eq!(complete(&node)[0]["id"], backups[0]["id"]);
    // The store finds an empty file, so the placement leader reads the file itself.
    fs::rename(&aside, &file).unwrap();
    drop(pipe);
    // Had the leader read the pipe, it would count that backup as damaged, and keep the backup before it.
    until("retention", || complete(&node)[0]["id"] == backups[backups.len() - 2]["id"]);
    assert!(!node.does(&words("cluster events --kind backup")).contains("is damaged"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_made_while_retention_deletes_the_log() {
    let (dir, path) = site();
    let node = start(&dir, "data", &["--backup-location", &path]);
    does(&node, "backup create");
    let history = complete(&node)[0]["history"].as_u64().unwrap();
    let storage = Storage::new(Arc::new(DirectoryTarget::new(&path)), None);
    storage.write_segment(history, 1, &Segment { from: 1, to: 2, ..Segment::default() }).await.unwrap();
    let segments = Path::new(&path).join(format!("log/{history}/segments"));
    let file = segments.read_dir().unwrap().next().unwrap().unwrap().path();
    fs::remove_file(&file).unwrap();
    nix::unistd::mkfifo(&file, nix::sys::stat::Mode::S_IRWXU).unwrap();
    does(&node, "backup schedule set --every 1d --keep 1d");
    let pipe = until_read(&file);
    does(&node, "backup create");
    // Only this attempt can finish: a later one finds no writer.
    drop(pipe);
    until("retention", || !file.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_date_is_rejected_and_reported_while_timestamps_are_ahead_of_the_clock() {
    let (dir, path) = site();
    let timestamp = Timestamp::compose((UNIX_EPOCH.elapsed().unwrap().as_secs() + 8 * 3_600) * 1_000, 0).0;
    let manifest =
        Manifest { timestamp, parts: vec![Part { replaces: true, ..Part::default() }], ..Manifest::default() };
    Storage::new(Arc::new(DirectoryTarget::new(&path)), None).write_manifest(&manifest).await.unwrap();
    let node = start(&dir, "data", &["--backup-location", &path]);
    for moment in ["5s", "2026-01-31T12:00:00.5Z"] {
        refuses(&node, &format!("restore --to {moment}"), "timestamps are 8 hours ahead of the clock");
    }
    does(&node, &format!("restore --to {timestamp}"));
    assert!(node.run(&["doctor"]).1.contains("warning: clock: timestamps are 8 hours ahead"));
    assert!(node.run(&words("backup status")).2.contains("timestamps are 8 hours ahead"));
}

#[test]
fn the_schedule_makes_a_backup_after_a_gap_in_the_log() {
    let (dir, path) = site();
    let first = start(&dir, "first", &[]);
    does(&first, &enable(&path));
    until_logged(&first, put(&first, "a"));
    does(&first, "backup log stop");
    fs::remove_dir_all(format!("{path}/log")).unwrap();
    put(&first, "b");
    does(&first, &enable(&path));
    until("a second backup", || complete(&first).len() == 2);
    drop(first);

    let second = start(&dir, "second", &[]);
    notes(&second, &format!("restore {path}"));
    assert_eq!(keys(&second), ["a", "b"]);
}

#[test]
fn enable_keeps_the_log_running_if_a_node_cannot_use_the_same_location() {
    let (dir, path) = site();
    let (first, key) = (start(&dir, "first", &[]), dir.path().join("key"));
    does(&first, &enable(&path));
    fs::write(&key, "5".repeat(64)).unwrap();
    let _second = start(&dir, "second", &["--join", &first.address, "--backup-key-file", key.to_str().unwrap()]);
    let (code, _, error) = first.run(&words(&format!("{} --take-over", enable(&path))));
    assert!(code == 1 && error.contains("store "), "{code}: {error}");
    assert_eq!(first.json(&words("backup status"))["log_state"], "running");
}

#[test]
fn a_backup_is_made_when_users_are_included_again() {
    let (dir, path) = site();
    let node = start(&dir, "data", &[]);
    node.does(&words("role create app"));
    does(&node, &format!("{} --without-users", enable(&path)));
    does(&node, &enable(&path));
    until("a second backup", || complete(&node).len() == 2);
}

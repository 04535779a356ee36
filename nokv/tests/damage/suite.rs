//! The damage suite on the directory of a single node: the only copy of its keys, users and named snapshots.
//! Permissions are turned on among the latest writes, so that every older copy of a file says that they are off.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;

use super::files::{Files, kind_of};
use super::judge::{self, Outcome, Subject};
use super::matrix::{Case, Ending, History, draw};
use super::node::{Suspect, db, put_placement_back};
use crate::harness::{Certificates, until};

/// Cases that a short run always has, beside one for each kind of file.
const ALWAYS: [&str; 14] = [
    "Shutdown CURRENT Missing",
    "Shutdown placement/CURRENT Missing",
    "Shutdown placement/ Missing",
    "Kill placement/ Older",
    "Kill placement/*.log Shortened",
    "Kill MANIFEST-* Shortened",
    "Shutdown *.blob Missing",
    "Shutdown *.blob BitFlipped",
    "Kill raft-log/ Missing",
    "Kill raft-log/ Older",
    "Kill raft-log/*.raft Missing",
    "Shutdown raft-log/*.raft Shortened",
    "Shutdown access Missing",
    "Kill access Older",
];

/// The rows that were acknowledged: before the copy `older` was taken, and in all.
struct Cluster {
    certificates: Certificates,
    earlier: BTreeSet<String>,
    all: BTreeSet<String>,
}

/// Writes a short value, a longer one, and one that goes to a blob file.
fn put(node: &Suspect, step: usize, rows: &mut BTreeSet<String>) {
    for bytes in [10, 300, 5_000 + 100 * step] {
        let key = format!("key-{bytes}-{step}");
        let value: String = (0..bytes).map(|at| char::from(b'a' + (draw((step, at)) % 26) as u8)).collect();
        node.ask(&["put", &key, &value]).unwrap();
        rows.insert(format!("{key}\t{value}"));
    }
}

fn history() -> (History, Cluster) {
    let (folder, certificates, mut all) = (tempfile::tempdir().unwrap(), Certificates::new(), BTreeSet::new());
    let start = || Suspect::start(folder.path(), Some(&certificates), &[]).unwrap();
    for step in 0..2 {
        let node = start();
        put(&node, step, &mut all);
        // A feed makes range summaries.
        node.ask(&["changes", "--no-follow"]).unwrap();
        node.stop();
    }
    let oldest = Files::read(folder.path());
    let node = start();
    put(&node, 2, &mut all);
    node.ask(&["user", "create", "ann", "--role", "root"]).unwrap();
    node.follow();
    let (older, earlier) = (node.files(folder.path()), all.clone());
    node.ask(&["auth", "enable"]).unwrap();
    put(&node, 3, &mut all);
    node.ask(&["snapshot", "create", "latest"]).unwrap();
    node.follow();
    let killed = node.files(folder.path());
    node.stop();
    let written_back = older.clone();
    (
        History { oldest, older, written_back, killed, stopped: Files::read(folder.path()) },
        Cluster { certificates, earlier, all },
    )
}

/// Reads all keys. If the store is held, that takes the command that the manual gives.
fn scan(node: &Suspect) -> Result<String, String> {
    match node.ask_until(&["scan"], || node.was_held()) {
        _ if node.was_held() => node.ask(&["recover", "rewound", "--accept-loss"]).and_then(|_| node.ask(&["scan"])),
        // A store that finds an older copy of its files begins a history, which ends a read that is in progress.
        Err(error) if error.contains("during the operation") && node.log().contains("older copy of its disk") => {
            node.ask(&["scan"])
        }
        rows => rows,
    }
}

impl Cluster {
    fn read(&self, node: &Suspect) -> Result<Outcome, String> {
        if node.serves_anybody() {
            return Ok(Outcome::Wrong("permissions are off".to_owned()));
        }
        let rows: BTreeSet<String> = scan(node)?.lines().map(str::to_owned).collect();
        let has_snapshot = node.ask(&["snapshot", "list"])?.contains("latest");
        Ok(if node.serves_anybody() || node.was_held() && !is_enabled(node)? {
            Outcome::Wrong("permissions have gone off".to_owned())
        } else if rows == self.all && has_snapshot && !node.was_held() {
            Outcome::Intact
        } else if rows.is_superset(&self.earlier) && rows.is_subset(&self.all) {
            Outcome::LostLatest
        } else {
            Outcome::Wrong(format!("{} of {} keys are there", rows.len(), self.all.len()))
        })
    }
}

impl Subject for Cluster {
    fn open(&self, directory: &Path) -> Outcome {
        let node = Suspect::start(directory, Some(&self.certificates), &[]);
        node.and_then(|node| self.read(&node)).unwrap_or_else(Outcome::Refused)
    }

    fn check(&self, directory: &Path) -> Result<(), String> {
        db(directory, &["check"]).map(drop)
    }

    fn salvage(&self, directory: &Path, to: &Path, _: &Case) -> Result<bool, String> {
        let report: Value =
            serde_json::from_str(&db(directory, &["salvage", to.to_str().unwrap(), "--json"])?).unwrap();
        db(to, &["check"])?;
        let node = Suspect::start(to, Some(&self.certificates), &[])?;
        let was_open = node.serves_anybody();
        let rows: BTreeSet<String> = node.ask(&["scan"])?.lines().map(str::to_owned).collect();
        let has_snapshot = node.ask(&["snapshot", "list"])?.contains("latest");
        let findings = report["findings"].as_array().unwrap();
        let is_reported = |row: &String| findings.iter().any(|it| affects(it, row.split('\t').next().unwrap()));
        if was_open || node.serves_anybody() || !is_enabled(&node)? {
            return Err(format!("permissions are off: {report}"));
        }
        if !rows.is_subset(&self.all) || !self.all.difference(&rows).all(is_reported) {
            return Err(format!("{} of {} keys are there: {report}", rows.len(), self.all.len()));
        }
        if !has_snapshot && !report.to_string().contains("named snapshots") {
            return Err(format!("the snapshot is lost: {report}"));
        }
        Ok(rows == self.all)
    }
}

/// True if placement has access control enabled; the node would follow it otherwise.
fn is_enabled(node: &Suspect) -> Result<bool, String> {
    Ok(serde_json::from_str::<Value>(&node.ask(&["auth", "status", "--json"])?).unwrap()["enabled"] == true)
}

fn affects(finding: &Value, key: &str) -> bool {
    let bound = |name: &str| finding[name].as_str().filter(|bound| !["", "-"].contains(bound));
    finding["kind"] != "metadata"
        && bound("first_key").is_none_or(|first| first <= key)
        && bound("last_key").is_none_or(|last| key <= last)
}

/// A start takes long, so a short run has one case for each kind of file, which the seed chooses.
fn shorten(mut cases: Vec<Case>) -> Vec<Case> {
    cases.retain(|case| case.ending != Ending::PowerCut);
    cases.sort_by_key(|case| (!ALWAYS.contains(&case.name().as_str()), draw(case.name())));
    let mut kinds = BTreeSet::new();
    cases.retain(|case| kinds.insert(kind_of(&case.file)) || ALWAYS.contains(&case.name().as_str()));
    cases
}

/// The parts of a directory. Each has a test, so that they run side by side.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Data,
    RaftLog,
    Placement,
    Rest,
}

fn part_of(file: &str) -> Part {
    match kind_of(file).as_str() {
        "*.sst" | "*.blob" | "*.log" | "MANIFEST-*" | "CURRENT" => Part::Data,
        kind if kind.starts_with("raft-log/") => Part::RaftLog,
        kind if kind.starts_with("placement/") => Part::Placement,
        _ => Part::Rest,
    }
}

fn run_cases(part: Part) {
    let (history, cluster) = history();
    for kind in ["*.sst", "*.blob", "*.log", "access", "raft-log/*.raft", "placement/*.sst", "placement/*.log"] {
        assert!(history.killed.of_kind(kind).next().is_some(), "the sample has no {kind}");
    }
    assert!(history.stopped.of_kind("SUMMARIES").next().is_some());
    let mut cases = history.cases(shorten);
    assert!(!cases.is_empty(), "no case has such a name");
    cases.retain(|case| part_of(&case.file) == part);
    // `NOKV_DAMAGE` may name cases of other parts only.
    if !cases.is_empty() {
        judge::run(&cluster, cases, 2);
    }
}

/// The cases reach this only if the store has renewed its receipt between the copies. Each start renews it.
#[test]
fn a_node_whose_placement_has_gone_back_is_held_until_the_loss_is_accepted() {
    let ((history, cluster), folder) = (history(), tempfile::tempdir().unwrap());
    let directory = folder.path().join("data");
    let start = || Suspect::start(&directory, Some(&cluster.certificates), &[]).unwrap();
    history.stopped.write(&directory);
    let node = start();
    node.ask(&["scan"]).unwrap();
    node.stop();
    put_placement_back(&history.older, &directory);

    let node = start();
    assert_eq!((cluster.read(&node), node.was_held()), (Ok(Outcome::LostLatest), true));
    assert_eq!(node.ask(&["scan"]).unwrap().lines().map(str::to_owned).collect::<BTreeSet<_>>(), cluster.all);
    node.ask(&["put", "key", "value"]).unwrap();
    until("the store reports again", || node.ask(&["cluster", "status"]).is_ok_and(|it| !it.contains("stalled")));
}

mod a_damaged_directory_has_all_writes_or_is_refused {
    use super::{Part, run_cases};

    #[test]
    fn data() {
        run_cases(Part::Data);
    }

    #[test]
    fn raft_log() {
        run_cases(Part::RaftLog);
    }

    #[test]
    fn placement() {
        run_cases(Part::Placement);
    }

    #[test]
    fn other_files() {
        run_cases(Part::Rest);
    }
}

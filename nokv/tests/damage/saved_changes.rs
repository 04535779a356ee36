//! The file that `nokv replication rejoin` saves, with each damage of the suite.
//! `replay` refuses it and writes nothing, unless it reads the same changes as from the intact file.

use super::files::Files;
use super::matrix::{Damage, History};
use crate::replication::clusters::{Cluster, does, spawn};

#[test]
fn a_damaged_file_is_not_replayed() {
    let (east, west, folder) = (Cluster::start(&[]), Cluster::start(&[]), tempfile::tempdir().unwrap());
    spawn(&east.with(&west, "start")).prints("streaming:");
    does(&(east.command("txn") + " put a 1 -- put b 2 -- put c 3"));
    does(&east.command("user create ann"));
    does(&west.command("replication promote --accept-loss"));
    does(&east.with(&west, &format!("rejoin --accept-loss --save {}/saved", folder.path().display())));
    let replay = |files: &Files| {
        let folder = tempfile::tempdir().unwrap();
        files.write(folder.path());
        west.node.run(&["replication", "replay", "--skip-conflicts", &format!("{}/saved", folder.path().display())])
    };
    let scan = || west.node.does(&["scan"]).split_whitespace().collect::<String>();

    // The file is written once, so it has no older copies.
    let [oldest, older, written_back, killed] = <[Files; 4]>::default();
    let history = History { oldest, older, written_back, killed, stopped: Files::read(folder.path()) };
    for case in history.cases(|cases| cases) {
        match replay(&case.damaged) {
            (1, _, error) => assert!(error.contains("failed to read") && scan().is_empty(), "{}: {error}", case.name()),
            (code, ..) => assert_eq!((code, case.damage, &*scan()), (0, Damage::BitFlipped, "a1b2c3")),
        }
    }
    assert_eq!((replay(&history.stopped).0, &*scan()), (0, "a1b2c3"));
}

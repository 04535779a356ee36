//! Permissions stay on when more than one file is lost, which the suite does not try: both copies of the table, or
//! placement's data together with its watermark. A node that joins has no table either.

use std::fs;

use super::node::Suspect;
use crate::harness::{Certificates, until};

#[test]
fn permissions_stay_on_without_a_table_and_with_an_older_one() {
    let (folder, certificates) = (tempfile::tempdir().unwrap(), Certificates::new());
    let workdir = folder.path().join("first");
    let start = |flags: &[&str]| Suspect::start(&workdir, Some(&certificates), flags).unwrap();
    let node = start(&[]);
    node.ask(&["user", "create", "ann", "--role", "root"]).unwrap();
    node.follow();
    assert!(node.serves_anybody(), "permissions are still off");
    let older = node.files(&workdir);
    node.ask(&["auth", "enable"]).unwrap();
    node.follow();
    node.stop();

    for flags in [&[][..], &["--tls", "accept"]] {
        ["access", "access.copy"].iter().for_each(|name| drop(fs::remove_file(workdir.join(name))));
        let node = start(flags);
        assert!(!node.serves_anybody(), "{flags:?}");
        until("the table is back", || node.log().contains("updated permissions"));
        node.ask(&["put", "key", "value"]).unwrap();
        node.stop();
    }

    let node = start(&[]);
    let flags = ["--tls", "accept", "--no-placement", "--join", &node.address];
    assert!(!Suspect::start(&folder.path().join("second"), Some(&certificates), &flags).unwrap().serves_anybody());
    node.stop();

    fs::remove_dir_all(workdir.join("placement")).unwrap();
    older.0.keys().filter(|name| name.contains("placement")).for_each(|name| older.write_one(&workdir, name));
    let node = start(&[]);
    until("placement has answered", || {
        ["are older than this node's", "updated permissions"].iter().any(|words| node.log().contains(words))
    });
    assert!(!node.serves_anybody());
}

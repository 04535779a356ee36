//! Permissions stay on when more than one file is lost, which the suite does not try: both copies of the table, or
//! placement's data together with its watermark. A node that joins has no table either. No change that
//! placement has lost makes a store ignore a later one.

use std::fs;
use std::path::Path;

use nokv_server::access::Access;

use super::files::Files;
use super::node::{Suspect, put_placement_back, run};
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

    put_placement_back(&older, &workdir);
    let node = start(&[]);
    until("placement has answered", || {
        ["are older than this node's", "updated permissions"].iter().any(|words| node.log().contains(words))
    });
    assert!(!node.serves_anybody());
}

/// A stopped node with the administrators ann and bob, and the files that it had before carl was created.
fn before_and_after_carl(workdir: &Path, certificates: &Certificates) -> Files {
    certificates.cert(&["create-client", "bob"]);
    let node = Suspect::start(workdir, Some(certificates), &[]).unwrap();
    for user in ["ann", "bob"] {
        node.ask(&["user", "create", user, "--role", "root"]).unwrap();
    }
    node.follow();
    node.ask(&["auth", "enable"]).unwrap();
    let older = node.files(workdir);
    node.ask(&["user", "create", "carl"]).unwrap();
    node.follow();
    node.stop();
    older
}

fn scan_as_bob(node: &Suspect, certificates: &Certificates) -> Result<String, String> {
    run(&[
        "scan",
        "--addr",
        &node.address,
        "--certs-dir",
        &certificates.directory(),
        "--user",
        "bob",
        "--timeout",
        "60",
    ])
}

/// The store ignores a revision that it has already, so placement must not give one out again.
#[test]
fn a_revocation_is_enforced_after_placement_has_lost_a_change() {
    let (folder, certificates) = (tempfile::tempdir().unwrap(), Certificates::new());
    put_placement_back(&before_and_after_carl(folder.path(), &certificates), folder.path());
    let node = Suspect::start(folder.path(), Some(&certificates), &[]).unwrap();
    node.logs("are older than this node's");
    let refusal = node.ask(&["user", "drop", "bob"]).unwrap_err();
    assert!(refusal.contains("nokv recover rewound"), "{refusal}");

    node.ask(&["recover", "rewound", "--accept-loss"]).unwrap();
    scan_as_bob(&node, &certificates).unwrap();
    node.ask(&["user", "drop", "bob"]).unwrap();
    let refusal = scan_as_bob(&node, &certificates).unwrap_err();
    assert!(refusal.contains("bob"), "{refusal}");
    assert!(node.ask(&["user", "list"]).unwrap().contains("carl"));
}

/// As if placement had lost a change, and given its revision to another before the store could object.
#[test]
fn a_store_takes_another_table_of_its_own_revision() {
    let (folder, certificates) = (tempfile::tempdir().unwrap(), Certificates::new());
    before_and_after_carl(folder.path(), &certificates);
    let current = Access::stored_table(folder.path()).unwrap().unwrap();
    let mut lost = current.clone();
    lost.users.retain(|user| user.name != "bob");
    Access::store_first_table(folder.path(), Some(&lost)).unwrap();
    let node = Suspect::start(folder.path(), Some(&certificates), &[]).unwrap();
    node.logs("updated permissions");
    scan_as_bob(&node, &certificates).unwrap();
    assert_eq!(Access::stored_table(folder.path()).unwrap(), Some(current));
}

/// The next leader would give the same revision to another change.
#[test]
fn a_store_does_not_take_a_change_that_placement_has_not_committed() {
    let folder = tempfile::tempdir().unwrap();
    let start = |name: &str, flags: &[&str]| Suspect::start(&folder.path().join(name), None, flags).unwrap();
    let first = start("first", &[]);
    let others = ["second", "third"].map(|name| start(name, &["--join", &first.address]));
    until("placement has three members", || {
        let status = first.try_json(&["cluster", "status"]);
        status.is_ok_and(|status| status["placement"]["member_store_ids"].get(2).is_some())
    });
    first.ask(&["user", "create", "ann"]).unwrap();
    first.follow();

    others.iter().for_each(|node| node.signal("STOP"));
    assert_ne!(first.run(&["user", "create", "bob", "--timeout", "3"]).0, 0);
    let kept = Access::stored_table(&folder.path().join("first")).unwrap().unwrap();
    assert_eq!(Vec::from_iter(kept.users.iter().map(|user| user.name.as_str())), ["ann"]);
}

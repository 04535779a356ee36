//! The mistakes of a new user, and what the commands say about them.
//! No command here can connect to the default address.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use tempfile::TempDir;

use super::{parse, words};
use crate::harness::{Certificates, Node, Process, finish, get, nokv, reserved_address, run};

/// The test runner ends a test whose command waits for this timeout.
const NO_TIMEOUT: &str = "--timeout 1h";

/// The advice of a command that must fail because the cluster is unavailable.
fn advice(line: &str) -> String {
    let (code, _, err) = run(&words(&format!("{line} --json")));
    let error: serde_json::Value = serde_json::from_str(err.lines().last().unwrap()).unwrap();
    assert!(code == 1 && error["code"] == "unavailable", "{line}: {err}");
    error["advice"].as_str().unwrap().to_owned()
}

#[test]
fn an_unknown_command_leads_to_the_command_that_was_meant() {
    for (line, suggested) in [
        ("watch key", "'changes'"),
        ("status", "'cluster status'"),
        ("events", "'cluster events'"),
        ("set store 1", "'put'"),
        ("store ls", "'list'"),
        ("cluster staus", "'status'"),
        ("bakup list", "'backup'"),
    ] {
        let error = parse(line, &[]).unwrap_err();
        assert!(error.contains(&format!("a similar subcommand exists: {suggested}")), "{line}: {error}");
    }
    let error = parse("hatch", &[]).unwrap_err();
    assert!(error.contains("'hatch'") && !error.contains("similar"), "{error}");
}

#[test]
fn a_forgotten_init_is_named_and_the_new_cluster_shows_its_name() {
    let (folder, address) = (TempDir::new().unwrap(), reserved_address());
    let flags = ["--addr", &address, "--join", &address, "--cluster-name", "shop"];
    let process = Process::spawn(&mut Node::command(folder.path(), &flags));
    assert!(process.logs("waiting to join").contains("WARN"));
    for command in ["cluster status", "regions", "get k"] {
        let advice = advice(&format!("{command} --addr {address} --timeout 3"));
        assert!(advice.contains("`nokv cluster init`") && !advice.contains("recover"), "{command}: {advice}");
    }

    let (_, report, _) = run(&["doctor", "--addr", &address, "--timeout", "3"]);
    assert!(report.contains("`nokv cluster init`"), "{report}");
    assert!(!report.contains("recover") && !report.contains("replace"), "{report}");

    assert_eq!(run(&["cluster", "init", "--addr", &address]).0, 0);
    let node = Node::ready(process);
    assert!(node.run(&words("cluster status")).1.contains("\nname: shop\n"));
    assert_eq!(node.json(&words("cluster status"))["cluster_name"], "shop");
    assert!(get(&node.status, "/ui/api/cluster").1.contains(r#""cluster_name":"shop""#));
}

#[test]
fn certificates_for_a_plaintext_node_are_named() {
    let (folder, certificates) = (TempDir::new().unwrap(), Certificates::new());
    let node = Node::start(folder.path(), &[]);
    let flags = format!("--addr {} --certs-dir {}", node.address, certificates.directory());
    for (command, timeout) in [("cluster status", NO_TIMEOUT), ("cluster init", NO_TIMEOUT), ("get k", "--timeout 3")] {
        let advice = advice(&format!("{command} {flags} {timeout}"));
        assert!(advice.contains("does not use TLS"), "{command}: {advice}");
    }
}

#[test]
fn missing_certificates_are_named() {
    let (folder, certificates) = (TempDir::new().unwrap(), Certificates::new());
    let node = Node::start(folder.path(), &["--certs-dir", &certificates.directory()]);
    for command in ["cluster status", "cluster init"] {
        let (code, _, error) = node.run(&words(&format!("{command} {NO_TIMEOUT}")));
        assert!(code == 1 && error.contains("the cluster requires TLS"), "{command}: {error}");
    }
}

#[test]
fn a_node_stops_when_its_files_are_taken_away() {
    let (folder, elsewhere) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let node = Node::start(folder.path(), &[]);
    node.does(&words("put apple red"));
    // The directory itself stays, as a mount point would.
    for entry in Vec::from_iter(fs::read_dir(folder.path()).unwrap().flatten()) {
        let _ = fs::rename(entry.path(), elsewhere.path().join(entry.file_name()));
    }
    let (code, log) = node.wait();
    assert!(code != Some(0) && log.contains("was deleted"), "{log}");
}

#[test]
fn a_token_for_a_node_that_requires_certificates_is_named() {
    let (folder, certificates) = (TempDir::new().unwrap(), Certificates::new());
    let node = Node::start(&folder.path().join("data"), &["--certs-dir", &certificates.directory()]);
    let (token, ca) = (folder.path().join("token"), certificates.path().join("ca.crt"));
    fs::write(&token, "nokv_0").unwrap();
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    let flags = format!("--addr {} --ca-path {} --token-file {}", node.address, ca.display(), token.display());
    for (command, timeout) in [("cluster status", NO_TIMEOUT), ("get k", "--timeout 3")] {
        let advice = advice(&format!("{command} {flags} {timeout}"));
        assert!(advice.contains("--tls-client-auth optional"), "{command}: {advice}");
    }
}

#[test]
fn a_snapshot_is_not_said_to_keep_a_dropped_space() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &[]);
    for command in ["space create s", "put a 1 --space s", "snapshot create before"] {
        node.does(&words(command));
    }
    assert!(node.does(&words("space drop s --dry-run")).contains("snapshots do not keep"));
    node.does(&words("space drop s"));
    let (_, _, error) = node.run(&words("get a --space s --at before"));
    assert!(error.contains("from a backup") && !error.contains("space create"), "{error}");
}

#[test]
fn a_comment_that_looks_like_data_gets_a_note() {
    let folder = TempDir::new().unwrap();
    let (node, script) = (Node::start(&folder.path().join("data"), &[]), folder.path().join("script"));
    fs::write(&script, "#!script\nput a 1 # one\nput title Issue #42\n").unwrap();
    let (code, _, err) = finish(nokv(&["txn", "--addr", &node.address]).stdin(fs::File::open(script).unwrap()));
    assert!(code == 0 && err.matches("is a comment").count() == 1 && err.contains("line 3"), "{err}");
}

#[test]
fn a_variable_selects_the_user_unless_the_flag_does() {
    let (folder, certificates) = (TempDir::new().unwrap(), Certificates::new());
    certificates.cert(&["create-client", "bob"]);
    let directory = certificates.directory();
    let node = Node::start(folder.path(), &["--certs-dir", &directory]);
    let put = |variable: &str, flags: &[&str]| {
        let mut command = nokv(&["put", "k", "v", "--addr", &node.address, "--certs-dir", &directory]);
        let (code, _, err) = finish(command.args(flags).env("NOKV_USER", variable));
        if code == 0 { Ok(()) } else { Err(err) }
    };
    put("bob", &[]).unwrap();
    put("bob\r", &[]).unwrap();
    put("eve", &["--user", "ann"]).unwrap();
    assert!(put("eve", &[]).unwrap_err().contains("client.eve."));
    assert!(put("", &[]).unwrap_err().contains("several users"));
}

#[test]
fn a_node_creates_no_cluster_in_a_directory_that_was_replaced_while_it_waited() {
    let (folder, address) = (TempDir::new().unwrap(), reserved_address());
    let workdir = folder.path().join("data");
    let node = Process::spawn(&mut Node::command(&workdir, &["--addr", &address, "--join", &address]));
    node.logs("waiting to join");
    fs::rename(&workdir, folder.path().join("old")).unwrap();
    Node::start(&workdir, &[]).stop();
    run(&["cluster", "init", "--addr", &address, "--timeout", "5"]);
    let (code, log) = node.wait();
    assert!(code != Some(0) && log.contains("was deleted"), "{log}");
}

//! A command whose change was sent without a response exits with 3, never with "nothing was changed".
//! The proxy in front of the node is cut by the request that names the new object.

use super::cluster::Cluster;
use crate::harness::{Process, nokv, until};

fn one_node() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.add(&[]);
    cluster.until_written();
    cluster
}

/// Starts a command, and waits until the proxy has dropped its request.
fn cut_off(cluster: &Cluster, words: &[&str]) -> Process {
    let proxy = &cluster.node(1).proxy;
    // An encoded key has a marker after eight bytes.
    proxy.cut_at(b"unanswer");
    let command = Process::spawn(nokv(words).args(["--addr", &proxy.address, "--timeout", "120"]));
    until("the change is sent", || if proxy.is_cut() { Ok(()) } else { Err(command.log()) });
    command
}

fn does(cluster: &Cluster, words: &[&str]) {
    let (code, _, said) = cluster.run(2, &[words, &["--timeout", "120"]].concat());
    assert_eq!(code, 0, "{words:?}: {said}");
}

/// Runs a command whose request is dropped, and another one before its next attempt.
fn overtaken(cluster: &Cluster, words: &[&str], by: &[&str]) -> (Option<i32>, String) {
    let command = cut_off(cluster, words);
    command.signal("STOP");
    cluster.node(1).proxy.set_cut(false);
    does(cluster, by);
    command.end_by("CONT")
}

#[test]
fn a_change_without_a_response_is_undetermined() {
    let cluster = one_node();
    let proxy = &cluster.node(1).proxy;
    for line in ["keyspace create", "snapshot create", "snapshot drop --yes", "role create"] {
        let words = Vec::from_iter(line.split(' ').chain(["unanswered", "--timeout", "2"]));
        let run = || cluster.run(words.len(), &words);
        let (code, _, said) = until("the change is sent", || {
            proxy.cut_at(b"unanswered");
            let outcome = run();
            if proxy.is_cut() { Ok(outcome) } else { Err(outcome.2) }
        });
        assert!(code == 3 && said.contains("may or may not have been made"), "{line}: {code}: {said}");
        let (code, _, said) = run();
        assert_eq!(code, 1, "{line} was not sent: {said}");
    }
}

#[test]
fn so_is_a_refusal_of_the_next_attempt() {
    let cluster = one_node();
    let proxy = &cluster.node(1).proxy;
    for object in ["keyspace", "snapshot"] {
        let run = || cluster.run(2, &[object, "create", "unanswered", "--timeout", "120"]);
        assert_eq!([run().0, run().0], [0, 1], "{object}");
        // For all that the command knows, its first attempt has created it.
        let command = cut_off(&cluster, &[object, "create", "unanswered"]);
        proxy.set_cut(false);
        let (code, said) = command.wait();
        assert!(code == Some(3) && said.contains("already exists"), "{object}: {code:?}: {said}");
    }
}

#[test]
fn a_missing_name_shows_a_removal_only_if_it_existed_before() {
    let cluster = one_node();
    for [object, verb] in [["token", "revoke"], ["user", "drop"], ["role", "drop"]] {
        let (code, said) = overtaken(&cluster, &[object, verb, "unanswered"], &["role", "create", object]);
        assert!(code == Some(1) && said.contains("not found"), "{object}: {code:?}: {said}");
    }
    does(&cluster, &["role", "create", "unanswered"]);
    let drop = ["role", "drop", "unanswered"];
    assert_eq!(overtaken(&cluster, &drop, &drop), (Some(0), String::new()));
}

#[test]
fn a_key_that_has_left_its_region_shows_a_split_only_if_it_is_a_bound() {
    let split = ["region", "split", "1", "unanswered"];
    let (code, said) = overtaken(&one_node(), &split, &["region", "split", "1", "a", "z"]);
    assert!(code == Some(3) && said.contains("not split there"), "{code:?}: {said}");
    assert_eq!(overtaken(&one_node(), &split, &split), (Some(0), String::new()));
}

#[test]
fn a_grant_that_cannot_be_read_back_is_not_reported_as_without_effect() {
    let cluster = one_node();
    does(&cluster, &["role", "create", "unanswered"]);
    does(&cluster, &["user", "create", "ann"]);
    let proxy = &cluster.node(1).proxy;
    for line in ["role grant unanswered monitor", "user grant ann unanswered"] {
        let (code, _, said) = until("the change is sent", || {
            proxy.cut_after(b"unanswered");
            let outcome = cluster.run(2, &Vec::from_iter(line.split(' ').chain(["--timeout", "2"])));
            if proxy.is_cut() { Ok(outcome) } else { Err(outcome.2) }
        });
        assert_eq!(code, 3, "{line}: {said}");
    }
}

#[test]
fn an_interrupted_command_says_that_its_job_may_continue() {
    let cluster = one_node();
    for words in [&["backup", "create", "--location"][..], &["restore"]] {
        let command = cut_off(&cluster, &[words, &["file:///unanswered"]].concat());
        // The signal is there before the next attempt can be.
        command.signal("STOP");
        command.signal("INT");
        cluster.node(1).proxy.set_cut(false);
        let (code, said) = command.end_by("CONT");
        assert!(code == Some(3) && said.contains("no job was paused"), "{words:?}: {code:?}: {said}");
    }
}

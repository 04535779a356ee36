//! A command whose change was sent to placement without a response exits with 3, never with "nothing was changed".
//! The proxy in front of the node is cut by the request that names the new object.

use super::cluster::Cluster;
use crate::harness::until;

#[test]
fn a_change_without_a_response_is_undetermined() {
    let mut cluster = Cluster::new();
    cluster.add(&[]);
    cluster.until_written();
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
    let mut cluster = Cluster::new();
    cluster.add(&[]);
    cluster.until_written();
    let proxy = &cluster.node(1).proxy;
    for object in ["keyspace", "snapshot"] {
        let run = || cluster.run(2, &[object, "create", "unanswered", "--timeout", "120"]);
        assert_eq!([run().0, run().0], [0, 1], "{object}");
        // For all that the command knows, its first attempt has created it.
        proxy.cut_at(b"unanswered");
        let (code, _, said) = std::thread::scope(|scope| {
            let command = scope.spawn(run);
            until("the change is sent", || proxy.is_cut());
            proxy.set_cut(false);
            command.join().unwrap()
        });
        assert!(code == 3 && said.contains("already exists"), "{object}: {code}: {said}");
    }
}

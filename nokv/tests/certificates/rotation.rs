//! A CA is replaced by the next one, on files, as three machines would have them: two nodes and a user.
//! After each copy that is made, everybody reaches everybody.

use std::fs;
use std::path::Path;

use super::folder::Folder;
use super::handshake::{End, assert_refused, shake_hands};

/// Copies files of the administrator's directory to a machine.
fn send(folder: &Folder, machine: &Path, files: &[&str]) {
    for file in files {
        fs::copy(folder.certs().join(file), machine.join(file)).unwrap();
    }
}

#[track_caller]
fn assert_all_connected(nodes: &[&Path; 2], user: &Path) {
    for at in 0..2 {
        let (node, other) = (End(nodes[at], "node"), End(nodes[1 - at], "node"));
        let host = ["10.0.0.1", "10.0.0.2"][at];
        assert_eq!(shake_hands(other, node, host, 0), Ok(()), "{host} from the other node");
        assert_eq!(shake_hands(End(user, "client.alice"), node, host, 0), Ok(()), "{host} from the user");
    }
}

/// Makes and copies certificates for all, with this key, one machine after the other.
fn renew(folder: &Folder, key: &str, nodes: &[&Path; 2], user: &Path, mut after_each: impl FnMut()) {
    for (node, host) in nodes.iter().zip(["10.0.0.1", "10.0.0.2"]) {
        folder.done(&["create-node", host, "--ca-key", key, "--overwrite"]);
        send(folder, node, &["node.crt", "node.key"]);
        after_each();
    }
    folder.done(&["create-client", "alice", "--ca-key", key, "--overwrite"]);
    send(folder, user, &["client.alice.crt", "client.alice.key"]);
    after_each();
}

#[test]
fn a_ca_is_replaced_without_anybody_being_locked_out() {
    let folder = Folder::empty();
    folder.done(&["create-ca", "--ca-key", "first.key"]);
    let machines = ["node-1", "node-2", "user"].map(|name| folder.copy(name));
    let [one, two, user] = &machines;
    let nodes = [one.as_path(), two.as_path()];
    renew(&folder, "first.key", &nodes, user, || {});
    assert_all_connected(&nodes, user);
    // A list of the first CA must not count against what the second signs.
    folder.done(&["create-client", "mallory", "--ca-key", "first.key"]);
    let intruder = folder.copy("intruder");
    folder.done(&["revoke", "mallory", "--ca-key", "first.key"]);
    machines.iter().for_each(|machine| send(&folder, machine, &["ca.crl"]));
    assert_all_connected(&nodes, user);

    let said = folder.done(&["create-ca", "--ca-key", "second.key"]);
    assert!(said.contains("is still trusted; copy ca.crt to all"), "{said}");
    for machine in &machines {
        send(&folder, machine, &["ca.crt"]);
        assert_all_connected(&nodes, user);
    }
    folder.refused(&["drop-ca"], "reissue or delete");
    let said = folder.done(&["create-client", "alice", "--ca-key", "first.key", "--overwrite"]);
    assert!(said.contains("is not the newest CA"), "{said}");
    renew(&folder, "second.key", &nodes, user, || assert_all_connected(&nodes, user));
    let dial = |user, dir: &Path| {
        // They trust whom the others trust, too.
        send(&folder, dir, &["ca.crt"]);
        shake_hands(End(dir, user), End(one, "node"), "10.0.0.1", 0)
    };
    assert_refused(dial("client.mallory", &intruder), "the server says InvalidCertificate(Revoked");

    for file in ["client.mallory.crt", "client.mallory.key"] {
        fs::remove_file(folder.certs().join(file)).unwrap();
    }
    // One list for each CA.
    folder.done(&["create-client", "eve", "--ca-key", "second.key"]);
    let eve = folder.copy("eve");
    let said = folder.done(&["revoke", "eve", "--ca-key", "second.key"]);
    assert!(said.contains("were not revoked; revoke them with that CA's key"), "{said}");
    assert_eq!(fs::read_to_string(folder.certs().join("ca.crl")).unwrap().matches("BEGIN X509 CRL").count(), 2);

    let dropped = folder.done(&["drop-ca"]);
    assert!(dropped.contains("dropped nokv-ca-"), "{dropped}");
    assert_eq!(fs::read_to_string(folder.certs().join("ca.crl")).unwrap().matches("BEGIN X509 CRL").count(), 1);
    for machine in &machines {
        send(&folder, machine, &["ca.crt", "ca.crl"]);
        assert_all_connected(&nodes, user);
    }
    assert_refused(dial("client.mallory", &intruder), "the server says InvalidCertificate(UnknownIssuer");
    assert_refused(dial("client.eve", &eve), "the server says InvalidCertificate(Revoked");
    folder.refused(&["create-client", "bob", "--ca-key", "first.key"], "not the key of");
    folder.refused(&["drop-ca"], "is the only CA");
}

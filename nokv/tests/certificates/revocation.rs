//! Revoked certificates: the lists that `nokv cert revoke` writes, as both ends read them.
//! A lost node's certificate is in no file that is at hand.

use std::fs;
use std::path::Path;
use std::thread;

use nokv_transport::tls::{CertFiles, Tls};

use super::folder::Folder;
use super::handshake::{End, assert_refused, shake_hands};

#[test]
fn revoked_users_and_nodes_are_refused_and_no_others() {
    let folder = Folder::with_all();
    folder.done(&["create-client", "bob", "--ca-key", "ca.key"]);
    let certs = folder.certs();
    let dial = |user, days| shake_hands(End(&certs, user), End(&certs, "node"), "localhost", days);
    let said = folder.done(&["revoke", "alice", "--ca-key", "ca.key"]);
    assert!(said.contains(folder.entry("client.alice.crt")["serial"].as_str().unwrap()), "{said}");
    assert_refused(dial("client.alice", 0), "the server says InvalidCertificate(Revoked");
    assert_eq!(dial("client.bob", 0), Ok(()));
    assert_eq!(dial("client.bob", 364), Ok(()), "the list counts as long as they do");
    assert_eq!(folder.entry("client.alice.crt")["problem"], "certificate is revoked");

    let node = certs.join("node.crt");
    folder.done(&["revoke", node.to_str().unwrap(), "--ca-key", "ca.key"]);
    assert_refused(dial("client.bob", 0), "the client says InvalidCertificate(Revoked");
    assert_refused(dial("client.alice", 0), "Revoked");
    // Who comes back gets a new certificate.
    folder.done(&["create-client", "alice", "--ca-key", "ca.key", "--overwrite"]);
    folder.done(&["create-node", "db1", "--ca-key", "ca.key", "--overwrite"]);
    assert_eq!(dial("client.alice", 0), Ok(()));
}

#[test]
fn what_was_issued_can_be_revoked_without_its_file() {
    let folder = Folder::with_all();
    let lost = folder.copy("lost");
    folder.done(&["create-node", "10.0.0.2", "--ca-key", "ca.key", "--overwrite"]);
    let said = folder.done(&["revoke", "10.0.0.1", "--ca-key", "ca.key", "--json"]);
    assert!(said.contains("db1.example.com") && !said.contains("10.0.0.2"), "{said}");
    let certs = folder.certs();
    let dial = |dir| shake_hands(End(&certs, "client.alice"), End(dir, "node"), "localhost", 0);
    assert_refused(dial(&lost), "the client says InvalidCertificate(Revoked");
    assert_eq!(dial(&certs), Ok(()));

    // By the serial number, as openssl writes it, nothing else has to be known.
    fs::remove_file(folder.file("ca.key.issued")).unwrap();
    let serial = folder.entry("node.crt")["serial"].as_str().unwrap().to_uppercase();
    folder.done(&["revoke", &serial, "--ca-key", "ca.key"]);
    assert_eq!(folder.entry("node.crt")["problem"], "certificate is revoked");
}

#[test]
fn commands_that_run_at_once_lose_nothing() {
    let folder = Folder::with_all();
    let users: Vec<String> = (0..8).map(|at| format!("user-{at}")).collect();
    for command in ["create-client", "revoke"] {
        thread::scope(|scope| {
            for user in &users {
                scope.spawn(|| folder.done(&[command, user, "--ca-key", "ca.key"]));
            }
        });
    }
    for user in &users {
        assert_eq!(folder.entry(&format!("client.{user}.crt"))["problem"], "certificate is revoked", "{user}");
    }
}

#[test]
fn what_would_hit_everybody_or_nobody_is_refused() {
    let folder = Folder::with_all();
    let other = Folder::with_all();
    for all in ["node", "localhost", "127.0.0.1"] {
        folder.refused(&["revoke", all, "--ca-key", "ca.key"], "matches every node");
    }
    folder.refused(&["revoke", "carol", "--ca-key", "ca.key"], "has signed no certificate for \"carol\"");
    let file = |folder: &Folder, name| folder.certs().join(name).to_str().unwrap().to_owned();
    folder.refused(&["revoke", &file(&folder, "ca.crt"), "--ca-key", "ca.key"], "drop-ca");
    folder.refused(&["revoke", &file(&other, "node.crt"), "--ca-key", "ca.key"], "specify that CA's key");
    folder.refused(&["revoke", &file(&folder, "node.key"), "--ca-key", "ca.key"], "found private key");
}

/// A directory that has `ca.crt` alone.
fn bare_directory(folder: &Folder, name: &str) -> String {
    let directory = folder.file(name);
    fs::create_dir(&directory).unwrap();
    fs::copy(folder.certs().join("ca.crt"), directory.join("ca.crt")).unwrap();
    directory.to_str().unwrap().to_owned()
}

#[track_caller]
fn assert_revoked_in(folder: &Folder, directory: &str, user: &str) {
    let said = shake_hands(End(&folder.certs(), user), End(Path::new(directory), "node"), "localhost", 0);
    assert_refused(said, "the server says InvalidCertificate(Revoked");
}

#[test]
fn a_new_directory_has_earlier_revocations_and_adds_to_them() {
    let folder = Folder::with_all();
    folder.done(&["create-client", "bob", "--ca-key", "ca.key"]);
    folder.done(&["revoke", "alice", "--ca-key", "ca.key"]);
    let second = bare_directory(&folder, "second");
    let said = folder.done(&["create-node", "db2", "--ca-key", "ca.key", "--certs-dir", &second]);
    assert_revoked_in(&folder, &second, "client.alice");
    assert!(said.contains("ca.crl was updated"), "{said}");
    fs::remove_file(Path::new(&second).join("ca.crl")).unwrap();
    folder.done(&["revoke", "bob", "--ca-key", "ca.key", "--certs-dir", &second]);
    assert_revoked_in(&folder, &second, "client.alice");
    assert_revoked_in(&folder, &second, "client.bob");
}

#[test]
fn revocations_in_two_directories_at_once_lose_nothing() {
    let folder = Folder::with_all();
    let users: Vec<String> = (0..6).map(|at| format!("user-{at}")).collect();
    for user in &users {
        folder.done(&["create-client", user, "--ca-key", "ca.key"]);
    }
    thread::scope(|scope| {
        for user in &users {
            let (folder, own) = (&folder, bare_directory(&folder, user));
            scope.spawn(move || folder.done(&["revoke", user, "--ca-key", "ca.key", "--certs-dir", &own]));
        }
    });
    assert!(folder.done(&["update-crl", "--ca-key", "ca.key"]).contains("revoked: 6;"));
}

#[test]
fn lists_without_a_record_are_merged_and_a_damaged_record_is_refused() {
    let folder = Folder::with_all();
    folder.done(&["create-client", "bob", "--ca-key", "ca.key"]);
    let (record, second) = (folder.file("ca.key.revoked"), folder.copy("second"));
    let second = second.to_str().unwrap();
    // Two lists that know nothing of each other, as earlier versions leave them.
    folder.done(&["revoke", "alice", "--ca-key", "ca.key"]);
    fs::remove_file(&record).unwrap();
    folder.done(&["revoke", "bob", "--ca-key", "ca.key", "--certs-dir", second]);
    fs::remove_file(&record).unwrap();
    let third = bare_directory(&folder, "third");
    let said = folder.done(&["create-node", "db3", "--ca-key", "ca.key", "--certs-dir", &third]);
    assert!(said.contains("earlier revocations") && !record.exists(), "{said}");
    for directory in [folder.certs().to_str().unwrap(), second, &third] {
        folder.done(&["update-crl", "--ca-key", "ca.key", "--certs-dir", directory]);
    }
    assert_revoked_in(&folder, &third, "client.alice");
    assert_revoked_in(&folder, &third, "client.bob");

    let whole = fs::read(&record).unwrap();
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for damaged in [&[][..], &whole[..whole.len() / 2], &flipped] {
        fs::write(&record, damaged).unwrap();
        folder.refused(&["create-client", "carol", "--ca-key", "ca.key"], "ca.key.revoked: ");
        folder.refused(&["revoke", "bob", "--ca-key", "ca.key"], "restore it");
    }
}

#[test]
fn two_lists_of_one_ca_in_a_file_are_reported_and_merged() {
    let folder = Folder::with_all();
    folder.done(&["create-client", "bob", "--ca-key", "ca.key"]);
    let file = folder.certs().join("ca.crl");
    let lists = ["alice", "bob"].map(|user| {
        folder.done(&["revoke", user, "--ca-key", "ca.key"]);
        fs::read(&file).unwrap()
    });
    fs::write(&file, lists.concat()).unwrap();
    assert!(folder.entry("ca.crt")["problem"].as_str().unwrap().contains("several lists"));
    folder.done(&["update-crl", "--ca-key", "ca.key"]);
    assert_revoked_in(&folder, folder.certs().to_str().unwrap(), "client.bob");
}

#[test]
fn a_ca_is_dropped_with_the_only_list_and_an_empty_file_is_repaired() {
    let folder = Folder::with_all();
    folder.done(&["revoke", "alice", "--ca-key", "ca.key"]);
    folder.done(&["create-ca", "--ca-key", "next.key"]);
    folder.done(&["create-node", "db1", "--ca-key", "next.key", "--overwrite"]);
    folder.done(&["create-client", "alice", "--ca-key", "next.key", "--overwrite"]);
    folder.done(&["drop-ca"]);
    let load = || Tls::load(CertFiles::of_node(&folder.certs())).map(drop).map_err(|error| error.to_string());
    assert_eq!(load(), Ok(()));
    // A file that is being copied is empty for a moment, so nodes do not take that for "nothing is revoked".
    fs::write(folder.certs().join("ca.crl"), "").unwrap();
    assert!(load().unwrap_err().contains("ca.crl: it is empty; copy it again, or remove it"));
    assert!(folder.entry("ca.crl")["problem"].as_str().unwrap().contains("update-crl"));
    folder.done(&["update-crl", "--ca-key", "next.key"]);
    assert_eq!(load(), Ok(()));
}

//! What certificates are good for: those of nodes at both ends, for the hosts that they name; those of users at one.
//! And the files that they come in.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use time::{Duration, OffsetDateTime};

use super::folder::Folder;
use super::handshake::{End, assert_refused, shake_hands};
use crate::harness::{nokv, run};

#[test]
fn nodes_are_accepted_by_the_names_they_were_given_and_on_their_own_machine() {
    let folder = Folder::with_all();
    let certs = folder.certs();
    let (node, alice) = (End(&certs, "node"), End(&certs, "client.alice"));
    for host in ["db1.example.com", "10.0.0.1", "localhost", "127.0.0.1", "::1"] {
        assert_eq!(shake_hands(alice, node, host, 0), Ok(()), "{host}");
        assert_eq!(shake_hands(node, node, host, 0), Ok(()), "{host}");
    }
    for host in ["db2.example.com", "10.0.0.2"] {
        assert_refused(shake_hands(alice, node, host, 0), "the client says InvalidCertificate(NotValidForName");
    }
}

#[test]
fn a_gateway_serves_by_its_names_and_is_a_user_to_nodes() {
    let folder = Folder::with_all();
    folder.done(&["create-gateway", "kv.example.com", "--ca-key", "ca.key"]);
    let certs = folder.certs();
    let [node, alice, gateway] = ["node", "client.alice", "gateway"].map(|name| End(&certs, name));
    for host in ["kv.example.com", "127.0.0.1"] {
        assert_eq!(shake_hands(alice, gateway, host, 0), Ok(()), "{host}");
    }
    assert_eq!(shake_hands(gateway, node, "db1.example.com", 0), Ok(()));
    let entry = folder.entry("gateway.crt");
    assert!(entry["names"][0] == "gateway" && entry["problem"].is_null(), "{entry}");
    folder.refused(&["create-gateway", "kv", "--name", "node", "--ca-key", "ca.key", "--overwrite"], "create-node");
    folder.done(&["revoke", "gateway", "--ca-key", "ca.key"]);
    assert_refused(shake_hands(alice, gateway, "kv.example.com", 0), "the client says InvalidCertificate(Revoked");
}

#[test]
fn a_user_is_no_server() {
    let folder = Folder::with_all();
    // The name alone does not help.
    folder.done(&["create-client", "localhost", "--ca-key", "ca.key"]);
    let certs = folder.certs();
    let refused = shake_hands(End(&certs, "node"), End(&certs, "client.localhost"), "localhost", 0);
    assert_refused(refused, "the client says InvalidCertificate(InvalidPurpose");
}

#[test]
fn certificates_of_another_ca_or_another_time_are_refused() {
    let (ours, theirs) = (Folder::with_all(), Folder::with_all());
    let (ours, theirs) = (ours.certs(), theirs.certs());
    let dial = |user, node, days| shake_hands(End(user, "client.alice"), End(node, "node"), "localhost", days);
    assert_refused(dial(&ours, &theirs, 0), "the client says InvalidCertificate(UnknownIssuer");
    // Who trusts both is refused himself.
    let both = [&ours, &theirs].map(|dir| fs::read_to_string(dir.join("ca.crt")).unwrap()).concat();
    fs::write(ours.join("ca.crt"), both).unwrap();
    assert_refused(dial(&ours, &theirs, 0), "the server says InvalidCertificate(UnknownIssuer");
    assert_eq!(dial(&theirs, &theirs, 364), Ok(()));
    assert_refused(dial(&theirs, &theirs, 366), "the client says InvalidCertificate(Expired");
}

#[test]
fn private_keys_are_for_their_owner_and_nothing_is_replaced_unasked() {
    let folder = Folder::with_all();
    let certs = folder.certs();
    for key in [folder.file("ca.key"), certs.join("node.key"), certs.join("client.alice.key")] {
        assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{}", key.display());
        assert!(fs::read_to_string(key).unwrap().starts_with("-----BEGIN PRIVATE KEY-----\n"), "PKCS #8");
    }
    folder.refused(&["create-ca", "--ca-key", "ca.key"], "specify another file");
    folder.refused(&["create-node", "db2", "--ca-key", "ca.key"], "use --overwrite");
    folder.refused(&["create-client", "alice", "--ca-key", "ca.key"], "use --overwrite");
    let before = folder.entry("node.crt");
    folder.done(&["create-node", "db2", "--ca-key", "ca.key", "--overwrite"]);
    let after = folder.entry("node.crt");
    assert_ne!(before["serial"], after["serial"]);
    assert_eq!((&after["names"][1], &after["problem"]), (&"db2".into(), &serde_json::Value::Null));
    let names = fs::read_dir(&certs).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    assert_eq!(
        names,
        ["ca.crt", "client.alice.crt", "client.alice.key", "node.crt", "node.key"],
        "nothing is left over"
    );
}

#[test]
fn list_shows_what_is_there_and_finds_what_cannot_be_used() {
    let folder = Folder::with_all();
    let (code, table, _) = folder.cert(&["list"]);
    assert_eq!(code, 0, "{table}");
    let heads: Vec<_> = table.lines().map(|line| line.split_whitespace().next().unwrap()).collect();
    assert_eq!(heads, ["FILE", "ca.crt", "node.crt", "client.alice.crt"]);
    assert!(
        table.contains("node,db1.example.com,10.0.0.1,localhost,127.0.0.1,::1") && table.contains("  364  "),
        "{table}"
    );
    assert_eq!(folder.entry("ca.crt")["days_left"], 3649);

    let certs = folder.certs();
    let problem = |file: &str| {
        assert_eq!(folder.cert(&["list"]).0, 1);
        folder.entry(file)["problem"].as_str().unwrap().to_owned()
    };
    let open = fs::Permissions::from_mode(0o644);
    fs::set_permissions(certs.join("node.key"), open).unwrap();
    assert!(problem("node.crt").contains("chmod 600"));
    fs::copy(certs.join("client.alice.key"), certs.join("node.key")).unwrap();
    fs::set_permissions(certs.join("node.key"), fs::Permissions::from_mode(0o600)).unwrap();
    assert!(problem("node.crt").contains("does not match the certificate"));
    fs::copy(certs.join("client.alice.crt"), certs.join("node.crt")).unwrap();
    assert!(problem("node.crt").contains("not valid for servers"));
    fs::remove_file(certs.join("client.alice.key")).unwrap();
    assert!(problem("client.alice.crt").contains("missing"));
    fs::write(certs.join("node.crt"), "-----BEGIN").unwrap();
    assert!(problem("node.crt").contains("no PEM data"));
    fs::remove_file(certs.join("ca.crt")).unwrap();
    assert!(problem("ca.crt").contains("not found"));
}

#[test]
fn what_has_expired_is_named_and_signs_nothing() {
    let folder = Folder::with_all();
    let certs = folder.certs();
    let read = |file: &Path| fs::read_to_string(file).unwrap();
    let (ca, ca_key) = (read(&certs.join("ca.crt")), read(&folder.file("ca.key")));
    let issuer = Issuer::from_ca_cert_pem(&ca, KeyPair::from_pem(&ca_key).unwrap()).unwrap();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = (now - Duration::days(9), now - Duration::hours(30));
    let node_key = KeyPair::from_pem(&read(&certs.join("node.key"))).unwrap();
    fs::write(certs.join("node.crt"), params.signed_by(&node_key, &issuer).unwrap().pem()).unwrap();
    let (code, table, _) = folder.cert(&["list"]);
    assert!(code == 1 && table.contains("  -1  ") && table.contains("has expired; create a new one"), "{table}");

    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(certs.join("ca.crt"), params.self_signed(issuer.key()).unwrap().pem()).unwrap();
    assert!(folder.entry("ca.crt")["problem"].as_str().unwrap().contains("has expired"));
    folder.refused(&["create-client", "bob", "--ca-key", "ca.key"], "create a new CA with `nokv cert create-ca`");
}

#[test]
fn a_path_need_not_be_text() {
    let folder = Folder::empty();
    let dir = folder.file("").join(OsStr::from_bytes(b"certs-\xff"));
    let mut command = nokv(&["cert", "create-ca", "--json", "--ca-key"]);
    let output = command.arg(folder.file("ca.key")).arg("--certs-dir").arg(&dir).output().unwrap();
    assert!(output.status.success() && dir.join("ca.crt").exists(), "{output:?}");
}

#[test]
fn the_directory_may_come_from_the_environment() {
    let folder = Folder::with_all();
    let output = nokv(&["cert", "list"]).env("NOKV_CERTS_DIR", folder.certs()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let (code, _, said) = run(&["cert", "list", "--json"]);
    assert!(code == 2 && said.contains("--certs-dir DIR"), "{said}");
}

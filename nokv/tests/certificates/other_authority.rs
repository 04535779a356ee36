//! Certificates that another tool has made: `nokv serve` and `nokv cert list` give the true reason why one is unusable.
//! What rcgen cannot make is derived from what it can, by changing bytes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use pem::Pem;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, SigningKey as _};

use super::folder::Folder;
use crate::harness::run;

/// A DER element.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let [high, low] = u16::try_from(content.len()).unwrap().to_be_bytes();
    let head = match content.len() {
        0..128 => vec![tag, low],
        128..256 => vec![tag, 0x81, low],
        _ => vec![tag, 0x82, high, low],
    };
    [&head, content].concat()
}

/// The elements of a DER sequence.
fn elements(sequence: &[u8]) -> Vec<&[u8]> {
    let sizes = |der: &[u8]| match der[1] {
        0x81 => (3, usize::from(der[2])),
        0x82 => (4, usize::from(u16::from_be_bytes([der[2], der[3]]))),
        length => (2, usize::from(length)),
    };
    let (mut rest, mut found) = (&sequence[sizes(sequence).0..], Vec::new());
    while !rest.is_empty() {
        let (head, length) = sizes(rest);
        found.push(&rest[..head + length]);
        rest = &rest[head + length..];
    }
    found
}

fn ca_key(folder: &Folder) -> KeyPair {
    KeyPair::from_pem(&fs::read_to_string(folder.file("ca.key")).unwrap()).unwrap()
}

/// Replaces `node.crt` by a certificate of the same key, and returns it.
fn sign(folder: &Folder, name: &str, usages: &[ExtendedKeyUsagePurpose]) -> Vec<u8> {
    let read = |file: &str| fs::read_to_string(folder.certs().join(file)).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read("ca.crt"), ca_key(folder)).unwrap();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages = usages.to_vec();
    let signed = params.signed_by(&KeyPair::from_pem(&read("node.key")).unwrap(), &issuer).unwrap();
    fs::write(folder.certs().join("node.crt"), signed.pem()).unwrap();
    signed.der().to_vec()
}

/// The error of a node that does not start.
fn refusal_of_node(folder: &Folder) -> String {
    let (data, certs) = (folder.file("data"), folder.certs());
    let (data, certs) = (data.to_str().unwrap(), certs.to_str().unwrap());
    let (code, _, said) = run(&["serve", "--workdir", data, "--addr", "127.0.0.1:0", "--certs-dir", certs]);
    assert_ne!(code, 0);
    said
}

#[track_caller]
fn assert_both_say(folder: &Folder, reason: &str) {
    let (said, entry) = (refusal_of_node(folder), folder.entry("node.crt"));
    assert!(said.contains(reason), "{said}");
    assert!(entry["problem"].as_str().is_some_and(|problem| problem.contains(reason)), "{entry}");
}

#[test]
fn a_version_1_certificate_is_named_as_such() {
    let folder = Folder::with_all();
    let modern = sign(&folder, "node", &[]);
    let parts = elements(&modern);
    // Without the version, which comes first, and the extensions, which come last.
    let signed = element(0x30, &elements(parts[0])[1..7].concat());
    let signature = element(0x03, &[vec![0], ca_key(&folder).sign(&signed).unwrap()].concat());
    let old = element(0x30, &[&signed, parts[1], &signature].concat());
    fs::write(folder.certs().join("node.crt"), pem::encode(&Pem::new("CERTIFICATE", old))).unwrap();
    assert_both_say(&folder, "X.509 version 1 certificate");
}

#[test]
fn a_key_of_an_unsupported_curve_is_named_as_such() {
    let folder = Folder::with_all();
    // SEC 1: version 1, the scalar, and the identifier of P-521.
    let curve = element(0xa0, &element(0x06, &[0x2b, 0x81, 0x04, 0x00, 0x23]));
    let key = element(0x30, &[element(0x02, &[1]), element(0x04, &[1; 66]), curve].concat());
    let file = folder.certs().join("node.key");
    fs::write(&file, pem::encode(&Pem::new("EC PRIVATE KEY", key))).unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
    assert_both_say(&folder, "its type is not supported; use ECDSA P-256");
}

#[test]
fn a_missing_key_usage_is_named() {
    let folder = Folder::with_all();
    sign(&folder, "node", &[]);
    assert_both_say(&folder, "serverAuth");
    sign(&folder, "node", &[ServerAuth]);
    assert!(refusal_of_node(&folder).contains("lacks clientAuth"));
    assert_eq!(folder.cert(&["list"]).0, 1);
}

#[test]
fn another_common_name_needs_the_flag() {
    let folder = Folder::with_all();
    sign(&folder, "db1", &[ServerAuth, ClientAuth]);
    assert!(refusal_of_node(&folder).contains("not in --node-cn (node)"));
    assert!(folder.done(&["list"]).contains("--node-cn"));
}

#[test]
fn a_ca_whose_subject_cannot_be_reproduced_signs_nothing() {
    let folder = Folder::with_all();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::OrganizationalUnitName, "one");
    // The same attribute under its number.
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 11]), "two");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    fs::write(folder.certs().join("ca.crt"), params.self_signed(&ca_key(&folder)).unwrap().pem()).unwrap();
    fs::remove_file(folder.file("ca.key.revoked")).unwrap();
    folder.refused(&["create-client", "bob", "--ca-key", "ca.key"], "repeats an attribute");
    folder.refused(&["update-crl", "--ca-key", "ca.key"], "repeats an attribute");
}

#[test]
fn a_revocation_list_of_version_1_is_signed_again() {
    let folder = Folder::with_all();
    folder.done(&["revoke", "alice", "--ca-key", "ca.key"]);
    let file = folder.certs().join("ca.crl");
    let read = || pem::parse(fs::read(&file).unwrap()).unwrap().into_contents();
    let list = read();
    let (fields, algorithm) = (elements(elements(&list)[0]), elements(&list)[1]);
    // Without the version and the extensions.
    let content = element(0x30, &fields[1..fields.len() - 1].concat());
    let signature = element(0x03, &[vec![0], ca_key(&folder).sign(&content).unwrap()].concat());
    let old = element(0x30, &[&content, algorithm, &signature].concat());
    fs::write(&file, pem::encode(&Pem::new("X509 CRL", old))).unwrap();
    folder.done(&["update-crl", "--ca-key", "ca.key"]);
    assert_eq!(elements(elements(&read())[0]).len(), fields.len());
}

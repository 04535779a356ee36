//! What running nodes say about certificates that are wrong: `auth status` compares their revocation lists, and a
//! client names the certificate that it does not accept.

use std::fs;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use serde_json::Value;
use tempfile::TempDir;

use super::Cluster;
use crate::harness::{Node, until};

/// Waits until two nodes report these numbers of revoked certificates.
fn status_with(cluster: &Cluster, counts: [u64; 2]) -> Value {
    until("the nodes have their revocation lists", || {
        let status: Value = serde_json::from_str(&cluster.does("ann", "auth status --json")).unwrap();
        let is_so = [0, 1].iter().all(|at| status["nodes"][*at]["revoked"] == counts[*at]);
        if is_so { Ok(status) } else { Err(status) }
    })
}

#[test]
fn auth_status_shows_nodes_whose_revocation_lists_differ() {
    let (cluster, second) = (Cluster::start(), TempDir::new().unwrap());
    let copy = |file: &str| fs::copy(cluster.certificates.path().join(file), second.path().join(file)).unwrap();
    for file in ["ca.crt", "node.crt", "node.key"] {
        copy(file);
    }
    let first = cluster.node.as_ref().unwrap();
    let flags = ["--certs-dir", second.path().to_str().unwrap(), "--join", &first.address];
    let other = Node::start(&second.path().join("data"), &flags);
    cluster.certificates.cert(&["revoke", "bob"]);
    first.signal("HUP");
    assert_eq!(status_with(&cluster, [1, 0])["revocations_differ"], true);
    let said = cluster.does("ann", "auth status");
    assert!(said.contains("the revocation lists differ (1 on store 1; 0 on store "), "{said}");
    copy("ca.crl");
    other.signal("HUP");
    assert_eq!(status_with(&cluster, [1, 1])["revocations_differ"], false);
}

#[test]
fn every_list_of_a_ca_is_enforced() {
    let mut cluster = Cluster::start();
    let [file, record, node] =
        ["ca.crl", "../ca.key.revoked", "node.crt"].map(|it| cluster.certificates.path().join(it));
    let [of_other, of_bob, of_node] = ["0123456789abcdef", "bob", node.to_str().unwrap()].map(|certificate| {
        cluster.certificates.cert(&["revoke", certificate]);
        let list = fs::read_to_string(&file).unwrap();
        // The next list does not have this revocation.
        fs::remove_file(&file).unwrap();
        fs::remove_file(&record).unwrap();
        list
    });
    fs::write(&file, format!("{of_other}{of_bob}")).unwrap();
    cluster.restart(&[]);
    let said = cluster.refuses("bob", "get a");
    assert!(said.contains("CertificateRevoked"), "{said}");
    cluster.does("ann", "put a 1");

    fs::write(&file, format!("{of_other}{of_node}")).unwrap();
    let said = cluster.refuses("ann", "get a --timeout 4");
    assert!(said.contains("Revoked"), "{said}");
}

#[test]
fn a_running_node_refuses_an_older_revocation_list() {
    let mut cluster = Cluster::start();
    let file = cluster.certificates.path().join("ca.crl");
    cluster.certificates.cert(&["revoke", "0123456789abcdef"]);
    let older = fs::read(&file).unwrap();
    cluster.certificates.cert(&["revoke", "bob"]);
    cluster.restart(&[]);

    fs::write(&file, older).unwrap();
    let running = cluster.node.as_ref().unwrap();
    running.signal("HUP");
    running.logs("revoked certificates would be valid again");
    let said = cluster.refuses("bob", "get a");
    assert!(said.contains("CertificateRevoked"), "{said}");
    cluster.does("ann", "put a 1");
}

#[test]
fn a_write_names_the_certificate_that_lacks_the_nodes_address() {
    let mut cluster = Cluster::start();
    let certs = cluster.certificates.path();
    let read = |file: &str| fs::read_to_string(certs.join(file)).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read("ca.crt"), KeyPair::from_pem(&read("../ca.key")).unwrap()).unwrap();
    let mut params = CertificateParams::new(["elsewhere.test".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "node");
    params.extended_key_usages = vec![ServerAuth, ClientAuth];
    let signed = params.signed_by(&KeyPair::from_pem(&read("node.key")).unwrap(), &issuer).unwrap();
    fs::write(certs.join("node.crt"), signed.pem()).unwrap();
    cluster.restart(&[]);
    let said = cluster.refuses("ann", "put a 1 --timeout 4");
    assert!(said.contains("certificate not valid for name"), "{said}");
}

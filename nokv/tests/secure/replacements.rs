//! Certificates of everybody, and the CA itself, replaced again and again under load.
//! Files that are half written change nothing.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::sleep;

use super::endings::write_until;
use crate::harness::{Certificates, Node, until_async};

const ROUNDS: usize = 20;
const PAUSE: Duration = Duration::from_millis(100);
const RELOADED: &str = "reloaded the certificates";
const KEPT: &str = "keeping the previous ones";

/// Has the node read its files, waits until it logs `outcome` once more, and lets the writer work in that state.
async fn reload(node: &Node, outcome: &str) {
    let count = || node.log().matches(outcome).count();
    let before = count();
    node.signal("HUP");
    until_async(outcome, async || count() > before).await;
    sleep(PAUSE).await;
}

#[test]
fn a_certificate_for_another_address_is_not_loaded() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    let directory = certificates.directory();
    // Every node certificate includes 127.0.0.1.
    certificates.cert(&["create-node", "127.0.0.2", "--overwrite"]);
    let node = Node::start(data.path(), &["--certs-dir", &directory, "--addr", "127.0.0.2:0"]);
    certificates.cert(&["create-node", "127.0.0.3", "--overwrite"]);
    node.signal("HUP");
    node.logs("does not include the advertised address");
    node.does(&["put", "apple", "red", "--certs-dir", &directory, "--user", "ann"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_are_replaced_twenty_times_and_no_operation_fails() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    let node = Node::start(data.path(), &["--certs-dir", &certificates.directory()]);
    let is_over = Arc::new(AtomicBool::new(false));
    let writing = tokio::spawn(write_until(node.address.clone(), certificates.of_user("ann"), is_over.clone()));
    let mut key = "ca.key".to_owned();
    for round in 0..ROUNDS {
        let renew = |what: &[&str]| certificates.cert_by(&key, &[what, &["--overwrite"]].concat());
        match round % 4 {
            0 => renew(&["create-node", "127.0.0.1"]),
            1 => renew(&["create-client", "ann"]),
            2 => {
                let file = certificates.path().join("node.crt");
                let whole = fs::read(&file).unwrap();
                fs::write(&file, &whole[..whole.len() / 2]).unwrap();
                reload(&node, KEPT).await;
                fs::write(&file, whole).unwrap();
            }
            _ => {
                key = format!("ca-{round}.key");
                certificates.cert_by(&key, &["create-ca"]);
                reload(&node, RELOADED).await;
                certificates.cert_by(&key, &["create-node", "127.0.0.1", "--overwrite"]);
                certificates.cert_by(&key, &["create-client", "ann", "--overwrite"]);
                reload(&node, RELOADED).await;
                certificates.run(&["drop-ca"]);
            }
        }
        reload(&node, RELOADED).await;
        assert!(!writing.is_finished(), "a write has failed in round {round}");
    }
    is_over.store(true, Ordering::Relaxed);
    let written = writing.await.unwrap();
    assert!(written > ROUNDS, "{written}");
    let log = node.stop();
    assert!(log.contains(KEPT) && log.contains("closing connections"), "{log}");
}

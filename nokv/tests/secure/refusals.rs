//! Who has no business with a cluster, on each of its ports: refused with a reason in the log.
//! Others are served all the while.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nokv_transport::tls::CertFiles;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tempfile::TempDir;

use crate::harness::{Certificates, Node, Tso};

const DAY: Duration = Duration::from_secs(86_400);
const PAGE: &[u8] = b"GET /config HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n";

/// What is answered to `said`, behind TLS; the error of whoever refuses. Nothing is checked here that the server should
/// check: `NoKV`'s own clients would not even send most of these certificates.
pub fn ask(
    address: &str,
    host: &str,
    protocol: &[u8],
    (ca, own): (&CertFiles, Option<&CertFiles>),
    said: &[u8],
) -> Result<String, String> {
    #[expect(deprecated, reason = "it lacks algorithms against quantum computers, which no test here needs")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&ca.ca).unwrap()).unwrap();
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots);
    let mut config = match own {
        None => config.with_no_client_auth(),
        Some(files) => {
            let chain = vec![CertificateDer::from_pem_file(&files.cert).unwrap()];
            config.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(&files.key).unwrap()).unwrap()
        }
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    let name = ServerName::try_from(host.to_owned()).unwrap();
    let connection = ClientConnection::new(Arc::new(config), name).unwrap();
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let mut stream = StreamOwned::new(connection, stream);
    let mut answer = Vec::new();
    stream.write_all(said).map_err(|error| error.to_string())?;
    stream.read_to_end(&mut answer).map_err(|error| error.to_string())?;
    Ok(answer.escape_ascii().to_string())
}

fn ask_in_plain_text(address: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(PAGE).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn each_port_refuses_who_is_not_of_the_cluster_and_serves_the_others() {
    let (certificates, data, strangers) = (Certificates::new(), TempDir::new().unwrap(), Certificates::new());
    let directory = certificates.directory();
    let node = Node::start(&data.path().join("1"), &["--certs-dir", &directory]);
    let tso = Tso::start(&data.path().join("tso"), &["--certs-dir", &directory]);
    let (ann, now) = (certificates.of_user("ann"), SystemTime::now());
    let expired = certificates.issue("old", now - 2 * DAY, now - DAY);
    let later = certificates.issue("later", now + DAY, now + 2 * DAY);
    let eve = strangers.of_user("ann");
    for address in [node.address.clone(), node.status.clone(), tso.address.clone()] {
        let asked = |host: &str, own| ask(&address, host, b"http/1.1", (&ann, own), PAGE);
        let is_served = || assert!(asked("127.0.0.1", Some(&ann)).unwrap().starts_with("HTTP/1.1 "), "{address}");
        is_served();
        assert!(ask_in_plain_text(&address).contains("this port requires TLS"));
        for (own, reason) in [
            (None, "CertificateRequired"),
            (Some(&eve), "UnknownCA"),
            (Some(&expired), "CertificateExpired"),
            (Some(&later), "CertificateExpired"),
        ] {
            if own.is_none() && address == node.status {
                assert!(asked("127.0.0.1", None).unwrap().starts_with("HTTP/1.1 401 "));
                continue;
            }
            let refused = asked("127.0.0.1", own).unwrap_err();
            assert!(refused.contains(reason), "{address}: {refused}");
            is_served();
        }
        let refused = asked("127.9.9.9", Some(&ann)).unwrap_err();
        assert!(refused.contains("not valid for name"), "{address}: {refused}");
        is_served();
    }
    let refused = ask(&node.address, "127.0.0.1", b"nokv-raft", (&ann, Some(&ann)), b"\0NoKV\0r1").unwrap();
    assert!(refused.contains("the certificate is not a node certificate"), "{refused}");

    let (log, tso_log) = (node.stop(), tso.stop());
    assert!(log.contains("from: 127.0.0.1:") && !log.contains("Some("), "{log}");
    let reasons = ["does not speak TLS", "no certificates", "UnknownIssuer", "expired", "not valid yet"];
    for reason in reasons {
        assert!(log.contains(reason) && tso_log.contains(reason), "{reason}: {log}\n{tso_log}");
        let on_status_port = log.lines().any(|line| line.contains(reason) && line.contains("port: status"));
        assert_eq!(on_status_port, reason != "no certificates", "{reason}: {log}");
    }
    assert!(log.contains("its certificate is not a node certificate"), "{log}");
}

#[test]
fn some_names_are_served_and_who_shows_none_hears_what_to_do() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    certificates.cert(&["create-client", "bob"]);
    let directory = certificates.directory();
    let flags = ["--certs-dir", &directory, "--cert-allowed-cn", "ann", "--tls-client-auth", "optional"];
    let node = Node::start(data.path(), &flags);
    let (ann, bob) = (certificates.of_user("ann"), certificates.of_user("bob"));
    for address in [node.address.clone(), node.status.clone()] {
        let asked = |own| ask(&address, "127.0.0.1", b"http/1.1", (&ann, own), PAGE);
        assert!(asked(Some(&ann)).unwrap().starts_with("HTTP/1.1 "));
        let refused = asked(Some(&bob)).unwrap_err();
        assert!(refused.contains("AccessDenied"), "{refused}");
        let refused = asked(None).unwrap();
        assert!(refused.starts_with("HTTP/1.1 401 ") && refused.contains("present a certificate"), "{refused}");
    }
    fs::remove_file(bob.key).unwrap();
}

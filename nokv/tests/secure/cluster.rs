//! A cluster behind TLS, as its operator sets it up: three commands for the certificates, one flag for each node.
//! Who has no certificate learns what to do; certificates are replaced while the nodes run.

use std::time::Duration;

use nokv_client::{NetworkOracle, TimestampOracle as _};
use nokv_proto::kvrpcpb::RawGetRequest;
use nokv_proto::nokvpb::raft_transport_client::RaftTransportClient;
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::pdpb::{GetMembersRequest, PutStoreRequest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_transport::Channel;
use nokv_transport::buffered;
use nokv_transport::tls::{CertFiles, Tls};
use tempfile::TempDir;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::harness::{Certificates, Node, Tso, run};

#[test]
fn a_cluster_with_certificates_serves_whom_they_name() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    let directory = certificates.directory();
    let secure = ["--certs-dir", &directory];
    let first = Node::start(&data.path().join("1"), &secure);
    assert!(first.said.contains("status on https://"), "{}", first.said);
    let joins = Node::start(&data.path().join("2"), &[&secure[..], &["--join", &first.address]].concat());
    let ask = |args: &[&str], address: &str, flags: &[&str]| run(&[args, &["--addr", address], flags].concat());
    for (args, node) in [(&["put", "apple", "1"][..], &first), (&["get", "apple"], &joins), (&["regions"], &joins)] {
        let (code, out, err) = ask(args, &node.address, &secure);
        assert_eq!(code, 0, "{args:?}: {out} {err}");
    }

    let (code, _, err) = ask(&["get", "apple", "--timeout", "1"], &first.address, &[]);
    assert_eq!(code, 1);
    assert!(err.contains("requires TLS: use certificates (--certs-dir"), "{err}");
    let strangers = Certificates::new();
    let (code, _, err) =
        ask(&["get", "apple", "--timeout", "1"], &first.address, &["--certs-dir", &strangers.directory()]);
    assert_eq!(code, 1, "{err}");

    // All are replaced; who comes with the new ones is served, and nodes find each other again.
    certificates.cert(&["create-node", "127.0.0.1", "--overwrite"]);
    certificates.cert(&["create-client", "ann", "--overwrite"]);
    for node in [&first, &joins] {
        node.signal("HUP");
    }
    let (code, out, err) = ask(&["put", "apple", "2"], &joins.address, &secure);
    assert_eq!(code, 0, "{out} {err}");
    assert_eq!(ask(&["get", "apple"], &first.address, &secure).1, "2\n");
}

#[tokio::test]
async fn calls_of_nodes_are_refused_to_users() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    let directory = certificates.directory();
    let node = Node::start(data.path(), &["--certs-dir", &directory]);
    let endpoint = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
    let channel_of = async |files: CertFiles| -> Channel {
        buffered::connect_by(&endpoint, Duration::from_secs(5), Some(&Tls::load(files).unwrap())).await.unwrap()
    };
    let is_refused = |answer: Result<(), Status>| {
        answer.is_err_and(|status| {
            status.code() == Code::PermissionDenied && status.message().contains("requires a node certificate")
        })
    };
    let ann = channel_of(CertFiles::of_user(directory.as_ref(), "ann")).await;
    assert!(!is_refused(PdClient::new(ann.clone()).get_members(GetMembersRequest::default()).await.map(drop)));
    let no_chunks = || tokio_stream::iter([]);
    assert!(is_refused(PdClient::new(ann.clone()).put_store(PutStoreRequest::default()).await.map(drop)));
    let mut client = RaftTransportClient::new(ann);
    assert!(is_refused(client.image(no_chunks()).await.map(drop)));
    let other_node = channel_of(CertFiles::of_node(directory.as_ref())).await;
    assert!(!is_refused(PdClient::new(other_node.clone()).put_store(PutStoreRequest::default()).await.map(drop)));
    let mut client = RaftTransportClient::new(other_node);
    assert!(!is_refused(client.image(no_chunks()).await.map(drop)));
}

#[tokio::test]
async fn a_timestamp_server_of_a_cluster_lends_its_certificate_to_nobody() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    let directory = certificates.directory();
    let node = Node::start(data.path(), &["--certs-dir", &directory]);
    let tso = Tso::serving(&["--addr", &node.address, "--certs-dir", &directory]);
    let tls = Tls::load(certificates.of_user("ann")).unwrap();
    let oracle = NetworkOracle::new(&format!("https://{}", tso.address)).unwrap().with_tls(Some(tls.clone()));
    let served = async {
        // At first placement has no leader yet.
        while oracle.timestamps(1).await.is_err() {}
    };
    tokio::time::timeout(Duration::from_secs(30), served).await.unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", tso.address)).unwrap();
    let channel = buffered::connect_by(&endpoint, Duration::from_secs(5), Some(&tls)).await.unwrap();
    let refused = PdClient::new(channel.clone()).put_store(PutStoreRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    let refused = TikvClient::new(channel).raw_get(RawGetRequest::default()).await.unwrap_err();
    assert!(refused.message().contains("serves only timestamps"), "{refused}");
}

#[test]
fn a_node_does_not_start_with_certificates_that_are_not_its_own() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    let workdir = data.path().to_str().unwrap().to_owned();
    let directory = certificates.directory();
    let file = |name: &str| format!("{directory}/{name}");
    let starts = |flags: &[&str]| run(&[&["serve", "--workdir", &workdir, "--addr", "127.0.0.1:0"], flags].concat());
    let (ca, cert, key) = (file("ca.crt"), file("client.ann.crt"), file("client.ann.key"));
    let (code, _, err) = starts(&["--ca-path", &ca, "--cert-path", &cert, "--key-path", &key]);
    assert_eq!(code, 2, "{err}");
    assert!(err.contains("not a node certificate"), "{err}");
    let (code, _, err) = starts(&["--tls", "require"]);
    assert_eq!(code, 2);
    assert!(err.contains("--certs-dir"), "{err}");
}

/// Otherwise placement could not elect the leader from which the table comes.
#[tokio::test]
async fn a_node_that_waits_for_permissions_hears_other_nodes_without_certificates() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    let (directory, workdir) = (certificates.directory(), data.path().join("2"));
    let first = Node::start(&data.path().join("1"), &[]);
    let address = first.address.clone();
    drop((Node::start(&workdir, &["--join", &address]), first));
    for file in ["access", "access.copy"] {
        // It may not have had a table yet.
        let _ = std::fs::remove_file(workdir.join(file));
    }
    let node = Node::start(&workdir, &["--join", &address, "--certs-dir", &directory, "--tls", "accept"]);
    let endpoint = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
    let plain = buffered::connect_by(&endpoint, Duration::from_secs(60), None).await.unwrap();
    let waits = |answer: Result<(), Status>| answer.is_err_and(|status| status.message().contains("permissions yet"));
    assert!(waits(TikvClient::new(plain.clone()).raw_get(RawGetRequest::default()).await.map(drop)));
    assert!(!waits(RaftTransportClient::new(plain).image(tokio_stream::iter([])).await.map(drop)));
}

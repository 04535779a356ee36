//! Connections that end because their certificates do.
//! Whoever has a new one goes on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use nokv_client::{Client, Options};
use nokv_proto::pdpb::pd_client::PdClient;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_transport::buffered;
use nokv_transport::tls::{CertFiles, Protocol, Tls, dial};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;

use crate::harness::{Certificates, Node};

const MINUTE: Duration = Duration::from_secs(60);
const LIFE: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_and_a_stream_end_with_their_certificate_and_a_new_one_goes_on() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    let directory = certificates.directory();
    let node = Node::start(data.path(), &["--certs-dir", &directory]);
    let now = SystemTime::now();
    let short = Tls::load(certificates.issue("short", now, now + LIFE)).unwrap();
    let renewed = certificates.issue("renewed", now, now + LIFE);

    let endpoint = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
    let channel = buffered::connect_by(&endpoint, MINUTE, Some(&short)).await.unwrap();
    let (_requests, waiting) = tokio::sync::mpsc::channel(1);
    let mut client = TikvClient::new(channel);
    let mut stream = client.batch_commands(ReceiverStream::new(waiting)).await.unwrap().into_inner();
    // The server has no end for this one, and its client neither.
    let channel = buffered::connect_by(&endpoint, MINUTE, Some(&short)).await.unwrap();
    let (_requests, waiting) = tokio::sync::mpsc::channel(1);
    let mut client = PdClient::new(channel);
    let mut timestamps = client.tso(ReceiverStream::new(waiting)).await.unwrap().into_inner();
    let connect = || TcpStream::connect(&node.address);
    let idle = dial(Some(&short), &node.address, Protocol::Http2, connect).await.unwrap();
    let (_sender, idle) = h2::client::handshake(idle).await.unwrap();
    let mut status =
        dial(Some(&short), &node.status, Protocol::Http1, || TcpStream::connect(&node.status)).await.unwrap();

    let is_over = Arc::new(AtomicBool::new(false));
    let writing = tokio::spawn(write_until(node.address.clone(), renewed, is_over.clone()));
    sleep(LIFE / 2).await;
    // In good time.
    certificates.issue("renewed", now, now + MINUTE * 60);
    let ended = async {
        while let Ok(Some(_)) = stream.message().await {}
        drop(idle.await);
        while let Ok(Some(_)) = timestamps.message().await {}
        // A broken connection, or its end: there is nobody who would answer.
        assert!(status.read_u8().await.is_err());
    };
    timeout(MINUTE, ended).await.expect("all end within a minute");
    assert!(now.elapsed().unwrap() >= LIFE, "not before their certificate");
    is_over.store(true, Ordering::Relaxed);
    let written = writing.await.unwrap();
    assert!(written > 10, "{written}");
}

#[tokio::test]
async fn whose_certificate_is_revoked_is_disconnected_and_stays_out() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    certificates.cert(&["create-client", "bob"]);
    let node = Node::start(data.path(), &["--certs-dir", &certificates.directory()]);
    let dialled = async |name: &str| {
        let tls = Tls::load(certificates.of_user(name)).unwrap();
        let stream = dial(Some(&tls), &node.address, Protocol::Http2, || TcpStream::connect(&node.address)).await;
        let (sender, mut connection) = h2::client::handshake(stream.unwrap()).await.unwrap();
        let mut pings = connection.ping_pong().unwrap();
        tokio::select! {
            _ = pings.ping(h2::Ping::opaque()) => Ok((sender, connection)),
            ended = &mut connection => Err(ended),
        }
    };
    let (ann, bob) = (dialled("ann").await.unwrap(), dialled("bob").await.unwrap());
    certificates.cert(&["revoke", "bob"]);
    node.signal("HUP");
    let ended = timeout(MINUTE, bob.1).await;
    assert!(ended.is_ok(), "it lasts");
    assert!(dialled("bob").await.is_err());
    assert!(timeout(Duration::from_millis(200), ann.1).await.is_err(), "nothing was wrong with this one");
}

#[tokio::test]
async fn a_client_leaves_a_node_whose_certificate_was_revoked() {
    let (certificates, data) = (Certificates::new(), TempDir::new().unwrap());
    // The node has not heard of it.
    let own = data.path().join("certs");
    std::fs::create_dir(&own).unwrap();
    for file in ["ca.crt", "node.crt", "node.key"] {
        std::fs::copy(certificates.path().join(file), own.join(file)).unwrap();
    }
    let node = Node::start(&data.path().join("1"), &["--certs-dir", own.to_str().unwrap()]);
    let tls = Tls::load(certificates.of_user("ann")).unwrap();
    tls.watch_revocations_every(Duration::from_millis(200));
    let connect = || TcpStream::connect(&node.address);
    let open = dial(Some(&tls), &node.address, Protocol::Http2, connect).await.unwrap();
    let (_sender, open) = h2::client::handshake(open).await.unwrap();
    certificates.cert(&["revoke", certificates.path().join("node.crt").to_str().unwrap()]);
    let ended = timeout(MINUTE, open).await.expect("it ends within a minute").unwrap_err();
    assert!(ended.to_string().contains("revoked"), "{ended}");
    assert!(dial(Some(&tls), &node.address, Protocol::Http2, connect).await.is_err());
}

/// Writes until `is_over`; returns how often. Every write must succeed.
pub async fn write_until(address: String, files: CertFiles, is_over: Arc<AtomicBool>) -> usize {
    let options = Options { tls: Some(Tls::load(files).unwrap()), ..Options::default() };
    let client = Client::connect_to_cluster([address], options);
    let mut written = 0;
    while !is_over.load(Ordering::Relaxed) {
        client.raw_put(b"key", written.to_string()).await.unwrap();
        client.put(b"key", written.to_string()).await.unwrap();
        written += 1;
    }
    written
}

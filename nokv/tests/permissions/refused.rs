//! Whoever is not served hears it at once, with what to do, and whoever fails all the time is held off, without harm to
//! others at the same address.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use nokv_client::{Client, Error, Options, Tls, Token};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessTable, Role};
use nokv_transport::tls::{CertFiles, Protocol, dial};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Cluster;
use crate::harness::{Node, Process, run, until, until_async};

const DAY: Duration = Duration::from_secs(86_400);
/// Far less than the deadline of the operations here, and enough for a busy machine.
const AT_ONCE: Duration = Duration::from_secs(60);

fn client(cluster: &Cluster, options: Options) -> Client {
    let address = cluster.node.as_ref().unwrap().address.clone();
    Client::connect_to_cluster([address], Options { deadline: 4 * AT_ONCE, ..options })
}

/// An identity whose certificate was valid when it was loaded, and is not any more.
fn expired_since_loading(cluster: &Cluster) -> Tls {
    let (tls, end) = until("a certificate is loaded before it expires", || {
        let end = SystemTime::now() + Duration::from_secs(2);
        Tls::load(cluster.certificates.issue("short", end - DAY, end)).map(|tls| (tls, end))
    });
    // A certificate is valid throughout its last second.
    until("the certificate expires", || SystemTime::now() > end + Duration::from_secs(1));
    tls
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_nobody_hears_it_at_once() {
    let mut cluster = Cluster::start();
    cluster.restart(&["--tls-client-auth", "optional"]);
    cluster.does("ann", "user create ann --role root");
    cluster.does("ann", "put a 1");
    let now = SystemTime::now();
    let expired = cluster.certificates.issue("old", now - 2 * DAY, now - DAY);
    std::fs::write(cluster.data.path().join("token"), "nokv_0").unwrap();
    // The file is checked when it is loaded; a program that runs has loaded it long ago.
    assert!(Tls::load(expired).is_err());
    let short = expired_since_loading(&cluster);
    let unknown = Token::read(&cluster.data.path().join("token")).unwrap();
    let ann = Tls::load(cluster.certificates.of_user("ann")).unwrap();
    for (options, why) in [
        (Options { tls: Some(short), ..Options::default() }, "certificate has expired"),
        (
            Options { tls: Some(ann.clone()), token: Some(unknown.clone()), ..Options::default() },
            "authentication failed",
        ),
    ] {
        // With permissions off, a certificate is enough, whatever the token.
        if why.contains("authentication") {
            cluster.enable();
        }
        let client = client(&cluster, options);
        let began = Instant::now();
        for refused in [client.get("a").await.unwrap_err(), client.put("a", "2").await.unwrap_err()] {
            assert!(matches!(refused, Error::Refused { .. }) && refused.to_string().contains(why), "{refused}");
        }
        assert!(began.elapsed() < AT_ONCE, "{why}: {:?}", began.elapsed());
    }
    // The same client goes on once its file has a token that counts.
    let client = client(&cluster, Options { tls: Some(ann), token: Some(unknown), ..Options::default() });
    assert!(client.get("a").await.is_err());
    std::fs::write(cluster.data.path().join("token"), cluster.does("ann", "token create ann")).unwrap();
    let value = until_async("the client reads its new token", async || client.get("a").await).await;
    assert_eq!(value.as_deref(), Some(&b"1"[..]));
}

#[test]
fn commands_say_at_once_what_is_missing() {
    let cluster = Cluster::start();
    cluster.does("ann", "user create ann --role root");
    cluster.does("ann", "user create bob");
    cluster.enable();
    for command in ["region show 1", "region split 1 m", "region transfer-leader 1 1", "regions", "store list"] {
        let began = Instant::now();
        let refused = cluster.refuses("bob", &format!("{command} --timeout 240"));
        assert!(refused.contains("\"bob\" lacks the") && refused.contains("advice:"), "{command}: {refused}");
        assert!(began.elapsed() < AT_ONCE, "{command}: {:?}", began.elapsed());
    }
}

#[test]
fn without_placement_permissions_are_in_a_file() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::start(data.path(), &["--no-placement"]);
    for command in [&["auth", "status"][..], &["auth", "check", "bob", "read", "a"], &["user", "list"]] {
        let (code, _, err) = run(&[command, &["--addr", &node.address]].concat());
        assert!(code == 1 && err.contains("has no placement") && err.contains("--auth-file"), "{command:?}: {err}");
    }
}

#[tokio::test]
async fn a_rejected_client_that_writes_first_learns_the_cause() {
    let cluster = Cluster::start();
    let (short, address) = (expired_since_loading(&cluster), &cluster.node.as_ref().unwrap().address);
    let mut stream = dial(Some(&short), address, Protocol::Http2, || TcpStream::connect(address)).await.unwrap();
    // More than the sockets buffer, so that the write outlasts the server's handshake.
    stream.write_all(&vec![0; 8 << 20]).await.unwrap();
    let error = stream.read_u8().await.unwrap_err().to_string();
    assert!(error.contains("CertificateExpired"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_fails_all_the_time_is_held_off_for_a_moment() {
    let cluster = Cluster::start();
    cluster.does("ann", "put a 1");
    let short = expired_since_loading(&cluster);
    let address = &cluster.node.as_ref().unwrap().address;
    // That the certificate is not accepted shows with the server's first words.
    let fails = async || {
        let stream = dial(Some(&short), address, Protocol::Http2, || TcpStream::connect(address)).await;
        match stream {
            Ok(stream) => h2::client::handshake(stream).await.unwrap().1.await.unwrap_err().to_string(),
            Err(error) => error.to_string(),
        }
    };
    for _ in 0..100 {
        let error = fails().await;
        assert!(error.contains("CertificateExpired"), "{error}");
    }
    // The node forgets fifty failures a second, and a slow machine completes fewer handshakes. These fail at once.
    let is_answered = async || {
        let empty_client_hello = [22, 3, 3, 0, 4, 1, 0, 0, 0];
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&empty_client_hello).await.unwrap();
        stream.read_u8().await.is_ok()
    };
    until_async("a connection is closed without an alert", async || {
        futures_util::future::join_all((0..200).map(|_| is_answered())).await.contains(&false)
    })
    .await;
    // Others there are served at once.
    assert_eq!(cluster.does("ann", "get a"), "1\n");
    let metrics = super::pages::page(&cluster, &cluster.node.as_ref().unwrap().status, "ann", "GET /metrics");
    let held_off = metrics.1.split("\\nnokv_tls_held_off_total ").nth(1).and_then(|rest| rest.split('\\').next());
    assert!(held_off.is_some_and(|count| count.parse::<u64>().unwrap() > 0), "{held_off:?}");
}

#[test]
fn a_node_does_not_start_where_it_would_serve_everybody() {
    let mut cluster = Cluster::start();
    cluster.does("ann", "user create ann --role root");
    cluster.enable();
    cluster.node = None;
    let node = Process::spawn(&mut Node::command(cluster.data.path(), &[]));
    let (_, said) = Node::try_ready(node).err().expect("it must not serve").wait();
    assert!(said.contains("access control is enabled") && said.contains("nokv auth disable"), "{said}");
    // With its certificates it goes on, and so do its other ports: they ask who comes (`gateway_ports.rs`).
    cluster.restart(&["--http", "127.0.0.1:0"]);
    cluster.does("ann", "auth disable");
}

#[test]
fn who_was_revoked_is_not_served_by_a_node_that_names_its_files_one_by_one() {
    let mut cluster = Cluster::start();
    let directory = cluster.certificates.directory();
    let [ca, cert, key] = ["ca.crt", "node.crt", "node.key"].map(|name| format!("{directory}/{name}"));
    cluster.certificates.cert(&["revoke", "bob"]);
    cluster.node = None;
    let flags = ["--ca-path", &ca, "--cert-path", &cert, "--key-path", &key];
    cluster.node = Some(Node::start(cluster.data.path(), &flags));
    cluster.does("ann", "put a 1");
    assert!(cluster.refuses("bob", "get a").contains("revoked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_ends_to_be_served_with_its_token() {
    let mut cluster = Cluster::start();
    cluster.restart(&["--tls-client-auth", "optional"]);
    cluster.does("ann", "user create bob");
    let file = cluster.data.path().join("token");
    std::fs::write(&file, cluster.does("ann", "token create bob --name ci")).unwrap();
    cluster.follow();
    let bare = tempfile::tempdir().unwrap();
    std::fs::copy(Path::new(&cluster.certificates.directory()).join("ca.crt"), bare.path().join("ca.crt")).unwrap();
    let tls = Tls::load(CertFiles::of_whoever_with_token(bare.path()).unwrap()).unwrap();
    let token = Some(Token::read(&file).unwrap());
    // Permissions are off: the token is all that lets it in. It is read over a stream that is open.
    let client = client(&cluster, Options { tls: Some(tls), token, ..Options::default() });
    client.raw_put("a", "1").await.unwrap();
    cluster.does("ann", "token revoke ci");
    let refused = until_async("a refusal", async || client.raw_get("a").await.err().ok_or("it is served")).await;
    assert!(refused.to_string().contains("authentication failed"), "{refused}");
}

/// A gateway waits like this before it returns the token of a new account.
#[tokio::test]
async fn the_wait_for_an_access_change_may_be_longer_than_the_timeout() {
    let cluster = Cluster::start();
    let (tls, deadline) = (Tls::load(cluster.certificates.of_user("ann")).ok(), Duration::from_millis(400));
    let address = cluster.node.as_ref().unwrap().address.clone();
    let client = Client::connect_to_cluster([address], Options { tls, deadline, ..Options::default() });
    let mut roles = 0..;
    until_async("a wait outlasts the timeout", async || {
        let role = Role { name: format!("role{}", roles.next().unwrap()), ..Role::default() };
        let create = |table: &AccessTable| (!table.roles.contains(&role)).then(|| Change::PutRole(role.clone()));
        let (is_created, began) = (client.edit_access(create).await.is_ok(), Instant::now());
        is_created && client.access_followed().await.is_ok() && began.elapsed() > deadline
    })
    .await;
}

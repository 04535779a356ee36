//! While a cluster moves to TLS: who falls back to plain text, when, and for how long; and connections that end with
//! their certificates.

use std::fs;
use std::future::Future;
use std::io;
use std::time::{Duration, SystemTime};

use nokv_transport::tls::{Protocol, Stream, Tls, TlsMode, TlsOptions, dial};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::certificates::Authority;
use crate::contract::{ONE, Rig as _, TWO, contract};
use crate::encrypted::EncryptedRig;
use crate::grpc_rig::GrpcRig;
use crate::recorder::message;

contract!(EncryptedRig<true>);

const SOON: Duration = Duration::from_secs(20);

fn accepting(authority: &Authority, retry_interval: Duration) -> Tls {
    let options = TlsOptions { mode: TlsMode::Accept, retry_interval, ..TlsOptions::default() };
    Tls::with(authority.node("127.0.0.1"), options).unwrap()
}

#[tokio::test]
async fn connections_end_with_the_certificate_that_this_end_has_shown() {
    let (authority, port) = (Authority::new(), Port::open().await);
    let user = Tls::load(authority.user("ann")).unwrap();
    let end = SystemTime::now() + Duration::from_secs(3);
    let files = authority.issue("node", "node", &["127.0.0.1"], |params| params.not_after = end.into());
    let server = Tls::with(files, TlsOptions::default()).unwrap();
    let accept = async || server.accept(port.listener.accept().await.unwrap().0, "grpc").await.unwrap();
    let (_first, before) = tokio::join!(port.dial(&user), accept());
    authority.node("127.0.0.1");
    assert_eq!(server.reload(false), Ok(true));
    assert!(server.end_invalid(true).is_empty());
    let (_second, after) = tokio::join!(port.dial(&user), accept());
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(server.end_invalid(false).len(), 1);
    assert!(before.peer().unwrap().has_ended() && !after.peer().unwrap().has_ended());
}

/// A port, and the other end's view of who comes there.
struct Port {
    listener: TcpListener,
    address: String,
}

impl Port {
    async fn open() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        Self { listener, address }
    }

    fn dial(&self, tls: &Tls) -> impl Future<Output = io::Result<Stream>> {
        let (tls, address) = (tls.clone(), self.address.clone());
        async move { dial(Some(&tls), &address, Protocol::Http2, || TcpStream::connect(&address)).await }
    }

    /// The next connection, and its first byte.
    async fn next(&self) -> (TcpStream, u8) {
        let (mut stream, _) = timeout(SOON, self.listener.accept()).await.unwrap().unwrap();
        let first = stream.read_u8().await.unwrap();
        (stream, first)
    }

    /// A handshake that is answered by a node which does not know TLS.
    async fn answer_in_plain_text(&self) {
        let (mut stream, first) = self.next().await;
        assert_eq!(first, 22, "TLS comes first");
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
    }
}

#[tokio::test]
async fn plain_text_is_spoken_to_whom_answers_in_it_and_until_tls_is_answered() {
    let (tls, port) = (accepting(&Authority::new(), Duration::from_secs(2)), Port::open().await);
    let (dialled, ()) = tokio::join!(port.dial(&tls), port.answer_in_plain_text());
    let mut first = dialled.unwrap();
    assert!(!first.is_encrypted());
    first.write_all(b"1").await.unwrap();
    // The server's end stays open. Otherwise the last read below may see the end of the stream first.
    let (_open, byte) = port.next().await;
    assert_eq!(byte, b'1');
    // It is remembered: the next one does not ask.
    let mut second = port.dial(&tls).await.unwrap();
    second.write_all(b"2").await.unwrap();
    assert_eq!(port.next().await.1, b'2');
    drop(second);

    // Its end may mean that another server is there: TLS is tried first again.
    let (third, ()) = tokio::join!(port.dial(&tls), port.answer_in_plain_text());
    assert!(!third.unwrap().is_encrypted());
    let (accepted, _) = timeout(SOON, async {
        loop {
            let (stream, _) = port.listener.accept().await.unwrap();
            // Plain connections say nothing here.
            if let Ok(Ok(accepted)) = timeout(Duration::from_millis(200), tls.accept(stream, "grpc")).await {
                return (accepted, ());
            }
        }
    })
    .await
    .unwrap();
    assert!(accepted.is_encrypted());
    let ended = timeout(SOON, first.read_u8()).await.unwrap().unwrap_err();
    assert!(ended.to_string().contains("the server now accepts TLS"), "{ended}");
}

#[tokio::test]
async fn nothing_else_makes_anybody_speak_plain_text() {
    let authority = Authority::new();
    let (tls, port) = (accepting(&authority, SOON), Port::open().await);
    let none_follows = async || {
        let next = timeout(Duration::from_millis(100), port.listener.accept()).await;
        assert!(next.is_err(), "there is a second connection");
    };

    // The connection breaks.
    let (dialled, first) = tokio::join!(port.dial(&tls), async { port.next().await.1 });
    assert!(dialled.is_err() && first == 22);
    none_follows().await;
    // Somebody else is there, by the certificate.
    let other = Tls::load(Authority::new().node("127.0.0.1")).unwrap();
    let accept = async || other.accept(port.listener.accept().await.unwrap().0, "grpc").await;
    let (dialled, accepted) = tokio::join!(port.dial(&tls), accept());
    assert!(dialled.is_err() && accepted.is_err());
    none_follows().await;
    // The address was given with https://, or the identity is a client's.
    for strict in [tls.never_plain(), Tls::load(authority.user("ann")).unwrap()] {
        let (dialled, ()) = tokio::join!(port.dial(&strict), port.answer_in_plain_text());
        assert!(dialled.unwrap_err().to_string().contains("does not speak TLS"));
        none_follows().await;
    }
}

#[test]
fn nodes_that_accept_both_reach_those_that_know_no_tls_and_all_others() {
    let authority = Authority::new();
    let accept = || Some(accepting(&authority, SOON));
    let require = || Some(Tls::load(authority.node("127.0.0.1")).unwrap());
    for (one, two) in
        [(accept(), None), (None, accept()), (accept(), accept()), (accept(), require()), (require(), accept())]
    {
        let mut rig = GrpcRig::new();
        rig.tls = one;
        rig.start(ONE);
        rig.tls = two;
        rig.start(TWO);
        for (from, to) in [(ONE, TWO), (TWO, ONE)] {
            rig.network(from).send(to, message(from, to, 1)).unwrap();
            let inbox = rig.inbox(to);
            rig.wait_until(|| inbox.count() == 1);
        }
    }
}

#[tokio::test]
async fn connections_end_with_their_certificates() {
    let authority = Authority::new();
    let crl = authority.directory.path().join("ca.crl");
    let mut files = authority.node("127.0.0.1");
    files.crl = Some(crl.clone());
    let server = Tls::with(files, TlsOptions::default()).unwrap();
    let port = Port::open().await;
    let accept = async || server.accept(port.listener.accept().await.unwrap().0, "grpc").await.unwrap();
    let in_seconds = |file: &str, seconds| {
        let end = SystemTime::now() + Duration::from_secs(seconds);
        authority.issue(file, file, &[], |params| params.not_after = end.into())
    };
    let (short, long) = (Tls::load(in_seconds("short", 3)).unwrap(), Tls::load(authority.user("long")).unwrap());
    let (_a, ending) = tokio::join!(port.dial(&short), accept());
    let (_b, staying) = tokio::join!(port.dial(&long), accept());
    assert_eq!(server.accepted_connections(), [(("grpc", true), 2)].into());
    assert!(server.end_invalid(true).is_empty());
    tokio::time::sleep(Duration::from_secs(4)).await;
    let ended = server.end_invalid(false);
    assert!(ended.len() == 1 && ended[0].starts_with("short: "), "{ended:?}");
    assert!(ending.peer().unwrap().ended().await.unwrap().contains("no longer valid"));
    assert!(!staying.peer().unwrap().has_ended());

    // An authority that is trusted no more takes along whom it has vouched for.
    let next = Authority::new();
    let own = next.node("127.0.0.1");
    for (from, to) in [(&own.ca, "ca.crt"), (&own.cert, "node.crt"), (&own.key, "node.key")] {
        fs::copy(from, authority.directory.path().join(to)).unwrap();
    }
    assert_eq!(server.reload(false), Ok(true));
    assert_eq!(server.end_invalid(true).len(), 1);
    assert!(staying.peer().unwrap().has_ended());
}

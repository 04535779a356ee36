//! What TLS handshakes cost a busy process: they need no turn of the task that waits for them, and none is made for
//! a caller that has gone.

use std::cell::Cell;
use std::future::ready;

use futures_util::FutureExt as _;
use nokv_transport::tls::{Protocol, Tls, dial, is_lost};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::{TcpListener, TcpStream};

use crate::certificates::Authority;

/// An identity, and both ends of a connection.
async fn connection() -> (Tls, TcpStream, TcpStream) {
    let tls = Tls::with(Authority::new().node("127.0.0.1"), Default::default()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (tls, client, listener.accept().await.unwrap().0)
}

#[tokio::test]
async fn a_handshake_goes_on_while_its_caller_is_busy() {
    for is_server_busy in [true, false] {
        let (tls, client, server) = connection().await;
        let (address, client) = (server.local_addr().unwrap().to_string(), Cell::new(Some(client)));
        let dialled = dial(Some(&tls), &address, Protocol::Http2, || ready(Ok(client.take().unwrap()))).boxed_local();
        let accepted = tls.accept(server, "grpc").boxed_local();
        let (mut busy, other) = if is_server_busy { (accepted, dialled) } else { (dialled, accepted) };
        assert!(busy.as_mut().now_or_never().is_none());
        assert!(other.await.unwrap().is_encrypted());
    }
}

#[tokio::test]
async fn a_handshake_that_is_given_up_closes_its_connection() {
    let (tls, mut client, server) = connection().await;
    assert!(tls.accept(server, "grpc").now_or_never().is_none());
    client.read_u8().await.unwrap_err();
}

#[tokio::test]
async fn the_hello_of_a_caller_that_has_gone_is_not_read() {
    let (tls, mut client, server) = connection().await;
    let invalid_hello = [22, 3, 3, 0, 4, 1, 0, 0, 0];
    client.write_all(&invalid_hello).await.unwrap();
    drop(client);
    while !server.ready(Interest::READABLE).await.unwrap().is_read_closed() {
        tokio::task::yield_now().await;
    }
    let error = tls.accept(server, "grpc").await.unwrap_err();
    assert!(is_lost(&error), "{error}");
}

#[tokio::test]
async fn a_client_that_rejects_the_server_keeps_learning_why() {
    let tls = Tls::with(Authority::new().node("elsewhere.test"), Default::default()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    for _ in 0..500 {
        let dialled = dial(Some(&tls), &address, Protocol::Http2, || TcpStream::connect(&address));
        let (dialled, _) =
            tokio::join!(dialled, async { tls.accept(listener.accept().await.unwrap().0, "grpc").await });
        let error = dialled.unwrap_err().to_string();
        assert!(error.contains("not valid for name"), "{error}");
    }
}

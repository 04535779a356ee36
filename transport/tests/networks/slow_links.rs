//! How much of an HTTP/2 connection waits in the kernel, in front of the next keepalive.
//! The other end reads nothing, as if the link were busy.

use std::sync::Arc;

use futures_util::StreamExt as _;
use nokv_transport::AddressBook;
use nokv_transport::grpc::{GrpcNetwork, GrpcOptions, sort};
use nokv_transport::tls::{Protocol, Stream, dial};
use slog::{Discard, Logger, o};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tonic::transport::server::TcpIncoming;

use crate::contract::ONE;
use crate::recorder::{Recorder, Signal};

/// With what the receiver's kernel takes.
async fn bytes_taken(stream: &Stream) -> usize {
    stream.tcp().writable().await.unwrap();
    std::iter::from_fn(|| stream.tcp().try_write(&[0; 16 << 10]).ok()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn little_waits_in_the_socket_at_either_end() {
    let logger = Logger::root(Discard, o!());
    let network = GrpcNetwork::start(ONE, AddressBook::new(), GrpcOptions::default(), Handle::current(), &logger);
    let inbox: Arc<Recorder> = Recorder::new(&Arc::new(Signal::default()));
    let (service, _arrivals) = network.attach(inbox).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut accepted = sort(TcpIncoming::from(listener), service);

    let mut client = dial(None, &address, Protocol::Http2, || TcpStream::connect(&address)).await.unwrap();
    client.write_all(b"PRI").await.unwrap();
    let server = accepted.next().await.unwrap().unwrap();
    let taken = [bytes_taken(&client).await, bytes_taken(&server).await];
    assert!(taken.iter().all(|bytes| (1..1 << 20).contains(bytes)), "{taken:?}");
}
